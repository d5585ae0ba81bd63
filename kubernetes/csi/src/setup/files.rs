//! Copies a tree of files below a prefix. It replaces only those that it has written itself.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use anyhow::{Result, ensure};
use palisade_os::file::{self, failed};
use sha2::{Digest, Sha256};
use walkdir::WalkDir;

/// One absolute path on each line.
const MANIFEST: &str = "lib/palisade/installed-files";
/// Every version of those files, in the format of sha256sum.
const DIGESTS: &str = "lib/palisade/installed-digests";

/// Whether a file is as [`install`] has written it.
pub fn is_own(prefix: &Path, path: &Path) -> Result<bool> {
    Ok(read_lines(&prefix.join(DIGESTS))?.contains(&digest(path, path)?))
}

/// Removes the list of files to uninstall, because they belong to another installation now.
pub fn disown(prefix: &Path) -> Result<()> {
    Ok(file::remove(&prefix.join(MANIFEST))?)
}

/// Returns how many files it has written.
pub fn install(tree: &Path, prefix: &Path) -> Result<usize> {
    let lists = [MANIFEST, DIGESTS].map(|name| prefix.join(name));
    let (mut paths, mut digests) = (read_lines(&lists[0])?, read_lines(&lists[1])?);
    paths.extend(lists.iter().map(|path| path.display().to_string()));
    let mut copies = Vec::new();
    for source in WalkDir::new(tree).min_depth(1) {
        let source = source?;
        let target = prefix.join(source.path().strip_prefix(tree)?);
        if !source.file_type().is_dir() {
            ensure!(
                !file::exists(&target) || digests.contains(&digest(&target, &target)?),
                "{} was not installed by this chart, or has changed; move it away, or install Palisade's package",
                target.display()
            );
            paths.insert(target.display().to_string());
            digests.insert(digest(source.path(), &target)?);
            copies.push((source.into_path(), target));
        }
    }
    // First, so that the next attempt recognises the files of an interrupted one.
    for (list, lines) in lists.iter().zip([paths, digests]) {
        write(list, (Vec::from_iter(lines).join("\n") + "\n").as_bytes(), file::PUBLIC)?;
    }
    copies.iter().map(|(source, target)| copy(source, target).map(usize::from)).sum()
}

fn read_lines(path: &Path) -> Result<BTreeSet<String>> {
    let text =
        file::exists(path).then(|| fs::read_to_string(path)).transpose().map_err(failed("read", path))?;
    Ok(text.unwrap_or_default().lines().map(str::to_owned).collect())
}

/// The line of [`DIGESTS`] for a file or link that is installed as `target`.
fn digest(path: &Path, target: &Path) -> Result<String> {
    let link = path.read_link().map(|link| link.into_os_string().into_encoded_bytes());
    let contents = link.or_else(|_| fs::read(path)).map_err(failed("read", path))?;
    Ok(format!("{}  {}", palisade_os::hex(&Sha256::digest(contents)), target.display()))
}

fn copy(path: &Path, target: &Path) -> Result<bool> {
    let Ok(link) = path.read_link() else {
        let mode = path.metadata().map_err(failed("read", path))?.mode();
        return write(target, &fs::read(path).map_err(failed("read", path))?, mode);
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

    /// A later release recognises its files by these lines.
    #[test]
    fn a_digest_is_a_line_of_sha256sum() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "abc").unwrap();
        assert_eq!(
            digest(file.path(), "sbin/a".as_ref()).unwrap(),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad  sbin/a"
        );
    }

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

        assert!(is_own(&prefix, &prefix.join("sbin/a")).unwrap());
        put(&prefix, "sbin/a", "make install");
        assert!(!is_own(&prefix, &prefix.join("sbin/a")).unwrap());
        install(&tree, &prefix).unwrap_err();
        assert_eq!(read("sbin/a"), "make install");
    }
}
