//! Disks that are sparse files. Every change is synced before its function returns.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use palisade_os::file::{self, PRIVATE, failed};
use rustix::fs::XattrFlags;
use rustix::io::Errno;

use crate::tool::{self, COMMAND_TIMEOUT};
use crate::{Result, Space, StorageError};

/// For a copy of every byte.
const FULL_COPY_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

const ATTRIBUTE_BYTES_MAX: usize = 1024;

/// The space of the file system that contains a directory. Creates the directory if it is missing.
pub fn space(directory: &Path) -> Result<Space> {
    file::create_dirs(directory)?;
    let found = nix::sys::statvfs::statvfs(directory).map_err(|e| failed("stat", directory)(e.into()))?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    Ok(Space { free: bytes(found.blocks_available()), total: bytes(found.blocks()), metadata_percent: None })
}

/// The size of a file; `None` if it does not exist.
pub fn bytes(path: &Path) -> Result<Option<u64>> {
    match fs::metadata(path) {
        Ok(found) => Ok(Some(found.len())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(failed("stat", path)(e).into()),
    }
}

/// The bytes that a file occupies.
pub fn allocated(path: &Path) -> Result<u64> {
    Ok(fs::metadata(path).map_err(failed("stat", path))?.blocks() * 512)
}

/// Whether the path is a regular file that is one hole.
pub fn is_blank(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.blocks() == 0)
}

/// Creates a file, or sets the size of an existing one. The new part reads as zeroes.
pub fn create(path: &Path, bytes: u64) -> Result<()> {
    let file = File::options().create(true).truncate(false).write(true).mode(PRIVATE).open(path);
    file.and_then(|file| file.set_len(bytes).and_then(|()| file.sync_all()))
        .map_err(failed("write", path))?;
    Ok(file::sync_parent(path)?)
}

/// Copies every allocated block, if there is space for them. `target` must not exist.
pub fn copy(path: &Path, target: &Path) -> Result<()> {
    let needed = allocated(path)?;
    let directory = target.parent().unwrap_or(Path::new("/"));
    let free = space(directory)?.free;
    if free < needed {
        return Err(StorageError::NoSpace { directory: directory.to_owned(), free, needed });
    }
    cp(path, target, "--sparse=always", FULL_COPY_TIMEOUT)
}

/// Creates a copy that shares its blocks, which is instant. `target` must not exist.
pub fn reflink(path: &Path, target: &Path) -> Result<()> {
    cp(path, target, "--reflink=always", COMMAND_TIMEOUT)
        .map_err(|source| StorageError::Reflink { path: path.to_owned(), source: source.into() })
}

/// Sets an extended attribute. Returns false if the file system has none.
pub fn set_attribute(path: &Path, name: &str, value: &str) -> Result<bool> {
    let file = File::open(path).map_err(failed("open", path))?;
    match rustix::fs::fsetxattr(&file, name, value.as_bytes(), XattrFlags::empty()) {
        Err(Errno::NOTSUP) => return Ok(false),
        result => result.map_err(|e| failed("set an attribute of", path)(e.into()))?,
    }
    file.sync_all().map_err(failed("sync", path))?;
    Ok(true)
}

/// The text of an extended attribute, if the file has it.
pub fn attribute(path: &Path, name: &str) -> Option<String> {
    let mut value = [0; ATTRIBUTE_BYTES_MAX];
    let length = rustix::fs::lgetxattr(path, name, &mut value[..]).ok()?;
    String::from_utf8(value.get(..length)?.to_vec()).ok()
}

fn cp(path: &Path, target: &Path, how: &str, timeout: Duration) -> Result<()> {
    // cp overwrites. Creating the file first makes sure that it is ours to fill, and to remove after a failure.
    let copy = File::options().create_new(true).write(true).mode(PRIVATE).open(target);
    let copy = copy.map_err(failed("create", target))?;
    let fill = || {
        let args = [how, "--", &path.to_string_lossy(), &target.to_string_lossy()];
        tool::checked("cp", &args, tool::run("cp", &args, timeout)?)?;
        copy.sync_all().map_err(failed("sync", target))?;
        Ok(file::sync_parent(target)?)
    };
    fill().inspect_err(|_| drop(file::remove(target)))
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
            let target = at("web").with_added_extension(label);
            reflink(&at("web"), &target).unwrap_err();
            copy(&at("web"), &target).unwrap_err();
        }
        assert_eq!(fs::read_to_string(at("web.old")).unwrap(), "precious");
        assert!(at("web.link").is_symlink() && !at("elsewhere").exists());
        copy(&at("web"), &at("web.v1.2")).unwrap();
        assert_eq!(fs::read_to_string(at("web.v1.2")).unwrap(), "new");
    }
}
