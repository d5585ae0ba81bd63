//! Disks that are sparse files.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_cluster::child;

use super::{Disk, Pool, Space};
use crate::durable::{self, about};

/// For a copy that shares its blocks.
const COPY_MAX: Duration = Duration::from_secs(60);

/// For a copy of every byte.
const WHOLE_COPY_MAX: Duration = Duration::from_secs(4 * 3600);

pub fn space(directory: &Path) -> Result<Space, String> {
    durable::create_dirs(directory).map_err(about(directory))?;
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
        Err(e) => Err(about(path)(e)),
    }
}

/// Whether the path is a regular file that is one hole.
pub fn is_blank(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.blocks() == 0)
}

/// Makes a file, or makes it larger. Its new part reads as zeroes.
pub fn make(path: &Path, bytes: u64) -> Result<(), String> {
    let file = File::options().create(true).truncate(false).write(true).mode(0o600).open(path);
    file.and_then(|file| file.set_len(bytes).and_then(|()| file.sync_all())).map_err(about(path))?;
    durable::sync_parent(path).map_err(about(path))
}

/// A copy of its own, where there is room for it.
pub fn copy(path: &Path, label: &str) -> Result<String, String> {
    let used = fs::metadata(path).map_err(about(path))?.blocks() * 512;
    let directory = path.parent().ok_or("the file has no folder")?;
    let free = space(directory)?.free;
    if free < used {
        return Err(format!(
            "{} has {} MiB free, and a copy needs {}",
            directory.display(),
            free >> 20,
            used >> 20
        ));
    }
    let copy = format!("{}.{label}", path.display());
    let program = child::find_program("cp").map_err(|e| e.to_string())?;
    let words = ["--sparse=always", "--", &path.to_string_lossy(), &copy];
    let output = child::run(&program, &words, &[], WHOLE_COPY_MAX).map_err(|e| e.to_string())?;
    if output.success() {
        return Ok(copy);
    }
    let _ = fs::remove_file(&copy);
    Err(format!("cp: {}", output.reason()))
}

/// A copy that shares its blocks is made at once. Any other would hold up the volume's writes until it is written.
pub fn snapshot(path: &Path, label: &str) -> Result<String, String> {
    let copy = PathBuf::from(format!("{}.{label}", path.display()));
    let program = child::find_program("cp").map_err(|e| e.to_string())?;
    let from_to = [path.to_string_lossy().into_owned(), copy.to_string_lossy().into_owned()];
    let output = child::run(&program, &["--reflink=always", "--", &from_to[0], &from_to[1]], &[], COPY_MAX)
        .map_err(|e| e.to_string())?;
    if output.success() {
        return Ok(from_to[1].clone());
    }
    let _ = fs::remove_file(&copy);
    Err(format!("the file system below {} cannot share blocks: {}", path.display(), output.reason()))
}
