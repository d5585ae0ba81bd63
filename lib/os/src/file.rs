//! Replaces and removes files atomically: a reader sees the old contents or the new, never a part. [`overwrite`] is atomic
//! only across a power cut.
//!
//! The new contents go to `.NAME.new` beside the file. The name is fixed, so that the next write cleans up after a crash.
//! Callers must therefore not write one path concurrently.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// Mode of files that may contain a secret.
pub const PRIVATE: u32 = 0o600;
/// Mode of files that every user may read.
pub const PUBLIC: u32 = 0o644;
/// Suffix of a file that is still being written.
pub const TEMPORARY_SUFFIX: &str = ".new";

/// The smallest unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// A failed operation on a file.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}: {source}", path.display())]
pub struct FileError {
    /// The operation, as a verb.
    pub action: &'static str,
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub source: io::Error,
}

impl From<FileError> for io::Error {
    fn from(error: FileError) -> Self {
        Self::new(error.source.kind(), error)
    }
}

/// Adds the operation and the path to an error: `fs::read(path).map_err(failed("read", path))`.
pub fn failed<'a>(action: &'static str, path: &'a Path) -> impl Fn(io::Error) -> FileError + 'a {
    move |source| FileError { action, path: path.to_owned(), source }
}

/// Whether the name is in use, also by a dangling symlink.
#[must_use]
pub fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// The text of a file, up to `bytes_max`. `None` if it cannot be read, or is not UTF-8.
#[must_use]
pub fn read_text(path: &Path, bytes_max: u64) -> Option<String> {
    io::read_to_string(File::open(path).ok()?.take(bytes_max)).ok()
}

/// Creates or replaces a file, and creates missing parents. The result survives a power cut.
///
/// # Errors
/// The file system fails. The file then has its old contents or its new ones.
pub fn replace(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<(), FileError> {
    create_dirs(parent(path))?;
    replace_with(path, contents.as_ref(), mode, File::sync_all)?;
    sync_parent(path)
}

/// As [`replace`], but writes in place if the file keeps its length and fits in one sector. That takes one flush and changes no
/// metadata. The file's name must already be on stable storage. A concurrent reader may see a part, so include a checksum.
///
/// # Errors
/// As for [`replace`].
pub fn overwrite(path: &Path, contents: &[u8], mode: u32) -> Result<(), FileError> {
    // A second hard link may be a backup, which must not change.
    let fits = |old: &fs::Metadata| old.is_file() && old.nlink() == 1 && old.len() == contents.len() as u64;
    if contents.len() <= SECTOR_BYTES
        && path.symlink_metadata().is_ok_and(|old| fits(&old))
        && let Ok(mut file) = File::options().write(true).open(path)
    {
        return file.write_all(contents).and_then(|()| file.sync_data()).map_err(failed("write", path));
    }
    replace(path, contents, mode)
}

/// As [`replace`], for state that need not survive a power cut: nothing is synced, and the directory must exist.
///
/// # Errors
/// The file system fails. The file is then unchanged.
pub fn replace_unsynced(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<(), FileError> {
    replace_with(path, contents.as_ref(), mode, |_| Ok(())).map(drop)
}

/// As [`replace`], for an administrator's file: it keeps its mode and its owner, and a symlink to it stays.
///
/// # Errors
/// The file does not exist, or as for [`replace`].
pub fn edit(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), FileError> {
    let target = fs::canonicalize(path).map_err(failed("edit", path))?;
    let old = fs::metadata(&target).map_err(failed("edit", path))?;
    replace_with(&target, contents.as_ref(), PRIVATE, |file| {
        fchown(file, Some(old.uid()), Some(old.gid()))?;
        file.set_permissions(old.permissions())?;
        file.sync_all()
    })?;
    sync_parent(&target)
}

/// As [`replace_unsynced`], but calls `prepare` before the new file becomes visible, and returns that file.
///
/// # Errors
/// The file system or `prepare` fails. The file is then unchanged.
#[expect(clippy::disallowed_methods, reason = "the one place")]
pub fn replace_with(
    path: &Path,
    contents: &[u8],
    mode: u32,
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> Result<File, FileError> {
    let mut name = OsString::from(".");
    name.extend([path.file_name().unwrap_or_default(), TEMPORARY_SUFFIX.as_ref()]);
    let temporary = path.with_file_name(name);
    let _ = fs::remove_file(&temporary);
    let write = || {
        let mut file = File::options().create_new(true).write(true).mode(PRIVATE).open(&temporary)?;
        file.write_all(contents)?;
        if mode != PRIVATE {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        prepare(&file)?;
        fs::rename(&temporary, path)?;
        Ok(file)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary))).map_err(failed("write", path))
}

/// Renames a file within its directory. Fails if the new name is taken. It stays renamed after a power cut.
#[expect(clippy::disallowed_methods, reason = "the one place")]
pub fn rename(path: &Path, new: &Path) -> Result<(), FileError> {
    if exists(new) {
        return Err(failed("create", new)(ErrorKind::AlreadyExists.into()));
    }
    fs::rename(path, new).map_err(failed("rename", path))?;
    sync_parent(new)
}

/// Removes a file if it exists. It stays removed after a power cut.
pub fn remove(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Ok(()) => sync_parent(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed("remove", path)(error)),
    }
}

/// Creates a directory and its missing parents. They survive a power cut.
pub fn create_dirs(directory: &Path) -> Result<(), FileError> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !exists(path);
    let missing: Vec<&Path> = directory.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(directory).map_err(failed("create", directory))?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Syncs the directory that contains `path`, which makes a creation, rename or removal durable.
pub fn sync_parent(path: &Path) -> Result<(), FileError> {
    let directory = parent(path);
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed("sync", directory))
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_keeps_mode_and_symlink() {
        let home = tempfile::tempdir().unwrap();
        let (file, link) = (home.path().join("a/b/file"), home.path().join("link"));
        replace(&file, "old", 0o640).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        edit(&link, "new").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o7777, 0o640);
        remove(&file).unwrap();
        remove(&file).unwrap();
        assert!(link.is_symlink() && exists(&link) && !exists(&file));
    }

    #[test]
    fn a_failure_leaves_the_old_file_and_nothing_else() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("file");
        replace(&file, "old", PUBLIC).unwrap();
        let error = replace_with(&file, b"new", PUBLIC, |_| Err(io::Error::other("full"))).unwrap_err();
        assert_eq!(error.to_string(), format!("cannot write {}: full", file.display()));
        assert_eq!(fs::read_to_string(&file).unwrap(), "old");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }

    #[test]
    fn only_one_sector_of_unchanged_length_is_overwritten_in_place() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("file");
        for (old, new, in_place) in [(512, 512, true), (513, 513, false), (9, 8, false), (8, 9, false)] {
            replace(&file, "o".repeat(old), PUBLIC).unwrap();
            let opened = File::open(&file).unwrap();
            overwrite(&file, "n".repeat(new).as_bytes(), PUBLIC).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), "n".repeat(new));
            assert_eq!(opened.metadata().unwrap().nlink() == 1, in_place, "{old} to {new} bytes");
        }
    }

    #[test]
    fn an_overwrite_spares_a_linked_file() {
        let home = tempfile::tempdir().unwrap();
        let [foreign, hard, soft] = ["foreign", "hard", "soft"].map(|name| home.path().join(name));
        fs::write(&foreign, "foreign").unwrap();
        fs::hard_link(&foreign, &hard).unwrap();
        std::os::unix::fs::symlink("foreign", &soft).unwrap();
        for link in [hard, soft] {
            overwrite(&link, b"changed", PUBLIC).unwrap();
            assert_eq!(
                [&link, &foreign].map(|path| fs::read_to_string(path).unwrap()),
                ["changed", "foreign"]
            );
        }
    }

    #[test]
    fn a_symlink_at_the_temporary_name_is_not_followed() {
        let home = tempfile::tempdir().unwrap();
        let (file, foreign) = (home.path().join("file"), home.path().join("foreign"));
        fs::write(&foreign, "foreign").unwrap();
        std::os::unix::fs::symlink(&foreign, home.path().join(".file.new")).unwrap();
        replace_unsynced(&file, "new", PRIVATE).unwrap();
        assert_eq!([file, foreign].map(|path| fs::read_to_string(path).unwrap()), ["new", "foreign"]);
    }
}
