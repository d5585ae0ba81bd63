//! File changes that survive a power cut: the file and its directory are synced before a function returns.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

/// Mode of files that may contain a secret.
pub const PRIVATE: u32 = 0o600;
/// Mode of files that every user may read.
pub const PUBLIC: u32 = 0o644;

/// Prefixes an error with its path.
pub fn with_path(path: &Path) -> impl Fn(io::Error) -> String {
    move |e| format!("{}: {e}", path.display())
}

/// Whether the name is taken, also by a dangling symlink.
pub fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

/// Syncs the directory entry of `path`.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

/// Creates a directory and its missing parents.
pub fn create_dirs(directory: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = directory.ancestors().take_while(|path| !exists(path)).collect();
    fs::create_dir_all(directory)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Creates or replaces a file atomically.
pub fn write(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    replace(path, text, mode, None).map_err(with_path(path))
}

/// Changes the text of an administrator's file atomically. Its mode, its owner and a symlink to it stay.
pub fn edit(path: &Path, text: &str) -> Result<(), String> {
    let target = fs::canonicalize(path).map_err(with_path(path))?;
    let old = fs::metadata(&target).map_err(with_path(path))?;
    replace(&target, text, old.mode() & 0o7777, Some((old.uid(), old.gid()))).map_err(with_path(path))
}

fn replace(path: &Path, text: &str, mode: u32, owner: Option<(u32, u32)>) -> io::Result<()> {
    create_dirs(parent(path))?;
    let new = parent(path).join(format!(".{}.new", path.file_name().unwrap_or_default().to_string_lossy()));
    // Left by a power cut.
    let _ = fs::remove_file(&new);
    let mut file = File::options().create_new(true).write(true).mode(PRIVATE).open(&new)?;
    file.write_all(text.as_bytes())?;
    if let Some((user, group)) = owner {
        fchown(&file, Some(user), Some(group))?;
    }
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_parent(path)
}

/// Removes a file, if it exists.
pub fn remove(path: &Path) -> Result<(), String> {
    match fs::remove_file(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(path)).map_err(with_path(path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_keeps_mode_and_symlink() {
        let home = tempfile::tempdir().unwrap();
        let (file, link) = (home.path().join("a/b/file"), home.path().join("link"));
        write(&file, "old", 0o640).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        edit(&link, "new").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o7777, 0o640);
        remove(&file).unwrap();
        remove(&file).unwrap();
        assert!(link.is_symlink() && exists(&link) && !exists(&file));
    }
}
