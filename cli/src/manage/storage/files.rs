//! Disks that are sparse files.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use palisade_os::child;

use super::{Disk, Pool, Space};
use crate::manage::durable::{self, with_path};

/// For a copy that shares its blocks.
const REFLINK_TIMEOUT: Duration = Duration::from_secs(60);

/// For a copy of every byte.
const FULL_COPY_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

pub fn space(directory: &Path) -> Result<Space, String> {
    durable::create_dirs(directory).map_err(with_path(directory))?;
    let found = nix::sys::statvfs::statvfs(directory).map_err(|e| format!("{}: {e}", directory.display()))?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    Ok(Space { free: bytes(found.blocks_available()), total: bytes(found.blocks()) })
}

pub fn disk(path: &Path) -> Option<Disk> {
    let (directory, name) = (path.parent()?.to_owned(), path.file_name()?.to_str()?.to_owned());
    Some(Disk { pool: Pool::Files { directory }, name })
}

pub fn bytes(path: &Path) -> Result<Option<u64>, String> {
    match fs::metadata(path) {
        Ok(found) => Ok(Some(found.len())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(with_path(path)(e)),
    }
}

/// Whether the path is a regular file that is one hole.
pub fn is_blank(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.blocks() == 0)
}

/// Makes a file, or makes it larger. Its new part reads as zeroes.
pub fn create(path: &Path, bytes: u64) -> Result<(), String> {
    let file = File::options().create(true).truncate(false).write(true).mode(0o600).open(path);
    file.and_then(|file| file.set_len(bytes).and_then(|()| file.sync_all())).map_err(with_path(path))?;
    durable::sync_parent(path).map_err(with_path(path))
}

/// A full copy, where there is free space for it.
pub fn copy(path: &Path, label: &str) -> Result<String, String> {
    let used = fs::metadata(path).map_err(with_path(path))?.blocks() * 512;
    let directory = path.parent().ok_or("the file has no parent directory")?;
    let free = space(directory)?.free;
    if free < used {
        return Err(format!(
            "not enough space for a copy: {} has {} MiB free, {} MiB needed",
            directory.display(),
            free >> 20,
            used >> 20
        ));
    }
    cp(path, label, "--sparse=always", FULL_COPY_TIMEOUT)
}

/// A copy that shares its blocks is made at once. Any other would hold up the volume's writes until it is written.
pub fn snapshot(path: &Path, label: &str) -> Result<String, String> {
    cp(path, label, "--reflink=always", REFLINK_TIMEOUT)
        .map_err(|why| format!("cannot create a reflink copy of {}: {why}", path.display()))
}

fn cp(path: &Path, label: &str, how: &str, timeout: Duration) -> Result<String, String> {
    let program = palisade_os::program::find("cp").map_err(|e| e.to_string())?;
    let copy = path.with_added_extension(label);
    // cp overwrites. Creating the file first makes sure that it is ours to fill, and to remove after a failure.
    let file =
        File::options().create_new(true).write(true).mode(0o600).open(&copy).map_err(with_path(&copy))?;
    let name = copy.to_string_lossy().into_owned();
    let copied = match child::Command::new(&program, [how, "--", &path.to_string_lossy(), &name]).run(timeout)
    {
        Ok(output) if output.success() => {
            file.sync_all().and_then(|()| durable::sync_parent(&copy)).map_err(with_path(&copy))
        }
        Ok(output) => Err(output.reason()),
        Err(error) => Err(error.to_string()),
    };
    if copied.is_err() {
        let _ = durable::remove(&copy);
    }
    copied.map(|()| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_never_replaces_or_removes_another_file() {
        let pool = tempfile::tempdir().unwrap();
        let at = |name: &str| pool.path().join(name);
        fs::write(at("web"), "new").unwrap();
        fs::write(at("web.old"), "precious").unwrap();
        std::os::unix::fs::symlink(at("elsewhere"), at("web.link")).unwrap();
        for label in ["old", "link"] {
            snapshot(&at("web"), label).unwrap_err();
            copy(&at("web"), label).unwrap_err();
        }
        assert_eq!(fs::read_to_string(at("web.old")).unwrap(), "precious");
        assert!(at("web.link").is_symlink() && !at("elsewhere").exists());
        assert_eq!(fs::read_to_string(copy(&at("web"), "v1.2").unwrap()).unwrap(), "new");
        assert!(at("web.v1.2").exists());
    }
}
