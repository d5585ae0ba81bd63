//! Parts of a database that are outside its volume, and so are neither replicated nor backed up.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use palisade_os::{file, mounts};

/// An `.isl` file has one path.
const LINK_BYTES_MAX: u64 = 4096;

/// Describes the first such part on the volume that is mounted at `root`. It reads from it, and so hangs while I/O is suspended.
pub fn find(root: &Path) -> Option<String> {
    let (link, target) = links(root).find(|(_, target)| !is_replicated(target))?;
    Some(format!("{} points to {}, which is not on a volume", link.display(), target.display()))
}

/// Any volume counts, because an administrator may have added a second one to the service.
fn is_replicated(path: &Path) -> bool {
    let Some(mount) = mounts::containing(path) else { return false };
    let nodes = fs::read_dir("/dev").into_iter().flatten().flatten();
    let mut volumes = nodes.filter(|node| node.file_name().as_encoded_bytes().starts_with(b"drbd"));
    volumes.any(|node| {
        node.path()
            .metadata()
            .is_ok_and(|found| found.file_type().is_block_device() && mount.is_on(found.rdev()))
    })
}

/// Each link with its target: the tablespaces and the log of PostgreSQL, and the tables with a `DATA DIRECTORY` of MariaDB.
fn links(root: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
    let tables = entries(root.join("mysql")).flat_map(move |schema| entries(schema.path()));
    let is_link = |entry: &fs::DirEntry| {
        entry.file_type().is_ok_and(|kind| kind.is_symlink()) || is_innodb_link(&entry.path())
    };
    let found =
        entries(root.join("postgresql/pg_tblspc")).chain(tables).filter(is_link).map(|entry| entry.path());
    found.chain([root.join("postgresql/pg_wal")]).filter_map(|link| {
        let target = match is_innodb_link(&link) {
            true => file::read_text(&link, LINK_BYTES_MAX)?.trim_end().into(),
            false => link.read_link().ok()?,
        };
        let target = link.parent()?.join(target);
        Some((link, target))
    })
}

fn is_innodb_link(path: &Path) -> bool {
    path.extension() == Some(OsStr::new("isl"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn every_kind_of_link_is_found_and_no_plain_file() {
        let directory = tempfile::tempdir().unwrap();
        let at = |path: &str| directory.path().join(path);
        for path in ["postgresql/pg_tblspc/16390", "mysql/shop"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        fs::write(at("mysql/shop/plain.ibd"), "").unwrap();
        fs::write(at("mysql/shop/orders.isl"), "/fast/shop/orders.ibd\n").unwrap();
        symlink("/fast/old.MYD", at("mysql/shop/old.MYD")).unwrap();
        symlink("/fast/space", at("postgresql/pg_tblspc/16384")).unwrap();
        symlink("../wal", at("postgresql/pg_wal")).unwrap();
        let mut found = Vec::from_iter(links(directory.path()).map(|(_, target)| target));
        let mut expected =
            ["/fast/old.MYD", "/fast/shop/orders.ibd", "/fast/space"].map(PathBuf::from).to_vec();
        expected.push(at("postgresql/../wal"));
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
    }
}
