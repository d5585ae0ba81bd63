//! Parts of a database that are outside its volume, and so are neither replicated nor backed up.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use palisade_os::{file, mounts};

use crate::problem::{Level, Problem, problem};

pub const OUTSIDE: &str = "data outside the volume";

/// An `.isl` file has one path.
const LINK_BYTES_MAX: u64 = 4096;

/// Examines the volume that is mounted at `root`. It reads from it, and so hangs while I/O is suspended.
///
/// `devices` are the replicated ones of this node: an administrator may have added a second volume to the service.
pub fn outside(name: &str, root: &Path, devices: &[u64]) -> Option<Problem> {
    let is_replicated = |path: &Path| {
        mounts::containing(path).is_some_and(|mount| devices.iter().any(|device| mount.is_on(*device)))
    };
    let (link, target) = links(root).find(|(_, target)| !is_replicated(target))?;
    let text = format!(
        "{} points to {}, which is not on a volume. That data is not replicated or backed up, and a failover \
         leaves it behind. Move it below {}.",
        link.display(),
        target.display(),
        root.display()
    );
    Some(problem(Level::Weak, name, OUTSIDE, text, Vec::new()))
}

/// Each link with its target: the tablespaces and the log of PostgreSQL, and the tables with a `DATA DIRECTORY` of MariaDB.
fn links(root: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
    let tables = entries(root.join("mariadb")).flat_map(move |schema| entries(schema.path()));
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
        for path in ["postgresql/pg_tblspc/16390", "mariadb/shop"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        fs::write(at("mariadb/shop/plain.ibd"), "").unwrap();
        fs::write(at("mariadb/shop/orders.isl"), "/fast/shop/orders.ibd\n").unwrap();
        symlink("/fast/old.MYD", at("mariadb/shop/old.MYD")).unwrap();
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
