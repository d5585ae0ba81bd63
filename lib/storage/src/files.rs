//! Disks that are sparse files. Every change is synced before its function returns.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use palisade_os::file::{self, PRIVATE, failed};
use rustix::fs::{AtFlags, CWD, FallocateFlags, Mode, OFlags, XattrFlags};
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
    Ok(Space { free: bytes(found.blocks_available()), total: bytes(found.blocks()), ..Space::default() })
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

/// As [`reflink`], but the copy appears only when it is complete and has the extended attribute.
pub fn reflink_with_attribute(path: &Path, target: &Path, name: &str, value: &str) -> Result<()> {
    let failure = |e: Errno| failed("create", target)(e.into());
    let copy = unnamed(target.parent().unwrap_or(Path::new("/"))).map_err(failure)?;
    rustix::fs::fsetxattr(&copy, name, value.as_bytes(), XattrFlags::empty()).map_err(failure)?;
    share(path, &copy)?;
    let link = format!("/proc/self/fd/{}", copy.as_raw_fd());
    rustix::fs::linkat(CWD, link, CWD, target, AtFlags::SYMLINK_FOLLOW).map_err(failure)?;
    Ok(file::sync_parent(target)?)
}

/// Creates an empty file. Fails if the name is taken.
pub fn create_new(path: &Path) -> Result<File> {
    let created = File::options().create_new(true).write(true).mode(PRIVATE).open(path);
    let created = created.map_err(failed("create", path))?;
    file::sync_parent(path)?;
    Ok(created)
}

/// Makes an empty file share all blocks of the one at `path`.
pub fn share(path: &Path, target: &File) -> Result<()> {
    let origin = File::open(path).map_err(failed("open", path))?;
    let shared =
        rustix::fs::ioctl_ficlone(target, origin).map_err(Into::into).and_then(|()| target.sync_all());
    Ok(shared.map_err(failed("reflink", path))?)
}

/// Whether the files in a directory can share blocks.
pub fn has_reflinks(directory: &Path) -> bool {
    unnamed(directory).and_then(|one| rustix::fs::ioctl_ficlone(one, unnamed(directory)?)).is_ok()
}

fn unnamed(directory: &Path) -> rustix::io::Result<File> {
    rustix::fs::open(directory, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::from(PRIVATE))
        .map(File::from)
}

/// Frees a range of a file or device, which then reads as zeroes. Returns whether that was possible. The caller syncs.
pub fn punch_hole(file: &File, at: u64, bytes: u64) -> bool {
    rustix::fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, bytes).is_ok()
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
    let copy = create_new(target)?;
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
