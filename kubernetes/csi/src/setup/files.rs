//! Copies a tree of files below a prefix. It replaces only those that its manifest lists.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use palisade_os::file::{self, failed};
use walkdir::{DirEntry, WalkDir};

/// One absolute path on each line.
const MANIFEST: &str = "lib/palisade/installed-files";

pub fn is_installed(prefix: &Path) -> bool {
    file::exists(&prefix.join(MANIFEST))
}

/// Returns how many files it has written.
pub fn install(tree: &Path, prefix: &Path) -> Result<usize> {
    let manifest = prefix.join(MANIFEST);
    let mut own = BTreeSet::from([manifest.clone()]);
    if is_installed(prefix) {
        own.extend(
            fs::read_to_string(&manifest).map_err(failed("read", &manifest))?.lines().map(PathBuf::from),
        );
    }
    let mut copies = Vec::new();
    for source in WalkDir::new(tree).min_depth(1) {
        let source = source?;
        let target = prefix.join(source.path().strip_prefix(tree)?);
        if !source.file_type().is_dir() {
            let is_new = own.insert(target.clone());
            ensure!(
                !is_new || !file::exists(&target),
                "{} was not installed by this chart; move it away, or install Palisade's package",
                target.display()
            );
            copies.push((source, target));
        }
    }
    // First, so that the next attempt recognises the files of an interrupted one.
    let lines: Vec<_> = own.iter().map(|path| path.to_string_lossy()).collect();
    write(&manifest, (lines.join("\n") + "\n").as_bytes(), file::PUBLIC)?;
    copies.iter().map(|(source, target)| copy(source, target).map(usize::from)).sum()
}

fn copy(source: &DirEntry, target: &Path) -> Result<bool> {
    let path = source.path();
    let Ok(link) = path.read_link() else {
        return write(target, &fs::read(path).map_err(failed("read", path))?, source.metadata()?.mode());
    };
    if target.read_link().is_ok_and(|old| old == link) {
        return Ok(false);
    }
    target.parent().into_iter().try_for_each(file::create_dirs)?;
    file::remove(target)?;
    symlink(link, target).map_err(failed("create", target))?;
    file::sync_parent(target)?;
    Ok(true)
}

/// An equal file stays: replacing a program makes its processes count as old, and the disk may be full.
fn write(target: &Path, contents: &[u8], mode: u32) -> Result<bool> {
    let differs = !fs::read(target).is_ok_and(|old| old == contents);
    if differs {
        file::replace(target, contents, mode)?;
    }
    Ok(differs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_files_are_replaced() {
        let work = tempfile::tempdir().unwrap();
        let (tree, prefix) = (work.path().join("tree"), work.path().join("prefix"));
        let put = |root: &Path, name, text| file::replace(&root.join(name), text, 0o755).unwrap();
        let read = |name| fs::read_to_string(prefix.join(name)).unwrap();
        put(&tree, "sbin/a", "1");
        symlink("a", tree.join("sbin/link")).unwrap();
        assert_eq!([(); 2].map(|()| install(&tree, &prefix).unwrap()), [2, 0]);

        put(&tree, "sbin/a", "2");
        put(&tree, "sbin/b", "2");
        put(&prefix, "sbin/b", "foreign");
        assert!(install(&tree, &prefix).unwrap_err().to_string().contains("sbin/b was not installed"));
        assert_eq!(["sbin/link", "sbin/b"].map(read), ["1", "foreign"]);

        fs::remove_file(prefix.join("sbin/b")).unwrap();
        assert_eq!(install(&tree, &prefix).unwrap(), 2);
        assert_eq!(["sbin/link", "sbin/b"].map(read), ["2", "2"]);
    }
}
