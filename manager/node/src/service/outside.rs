//! Parts of a database that are outside its volume.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use palisade_os::file;
use palisade_os::mounts::{self, Mount};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;

use super::in_cluster::Service;
use crate::cib;
use crate::message::Facts;

/// The meta attribute for [`Service::data_outside_on`].
pub const ATTRIBUTE: &str = "palisade-data-outside";

/// An `.isl` file has one path.
const LINK_BYTES_MAX: u64 = 4096;

/// The directories without which it loses data. Others, such as that of its messages, may be anywhere.
const POSTGRESQL_PARTS: [&str; 6] = ["base", "global", "pg_multixact", "pg_twophase", "pg_wal", "pg_xact"];

/// Describes the first part that a failover leaves behind, for the volume that is mounted at `root`. It reads from that volume,
/// and so hangs while I/O is suspended.
pub fn left_behind(root: &Path) -> Option<String> {
    find(root, |mount| is_volume(mount) && fails_over_with(root, &mount.mount_point))
}

/// The same for a snapshot or a backup, which also lacks what is on a second volume.
pub fn not_copied(root: &Path) -> Option<String> {
    find(root, |_| false)
}

/// The same for the unmounted volume of a service, as it was last recorded.
pub fn recorded(cib: &Cib, name: &str) -> Option<String> {
    let node = Service::find(cib, name).ok()?.data_outside_on?;
    Some(format!("'{name}' had data outside its volume when {node} last checked it"))
}

/// Chooses among the findings of a volume's nodes. One that has it mounted knows better than the record.
pub fn among(facts: &[(String, Facts)]) -> Option<(&String, &String)> {
    let is_mounted = facts.iter().any(|(_, facts)| facts.is_mounted);
    let mut informed = facts.iter().filter(|(_, facts)| facts.is_mounted == is_mounted);
    informed.find_map(|(node, facts)| Some((node, facts.data_outside.as_ref()?)))
}

/// `is_covered` judges the other file systems.
fn find(root: &Path, is_covered: impl Fn(&Mount) -> bool) -> Option<String> {
    let own = mounts::containing(root)?.device;
    let is_safe = |mount: &Mount| mount.device == own || is_covered(mount);
    let mut all = mounts::current().into_iter().flatten();
    if let Some(mount) = all.find(|mount| holds_data(root, &mount.mount_point) && !is_safe(mount)) {
        return Some(format!(
            "{} is a mount point, and so is not on this volume",
            mount.mount_point.display()
        ));
    }
    let (link, target) =
        links(root).find(|(_, target)| !mounts::containing(target).as_ref().is_some_and(is_safe))?;
    let state = if target.exists() { "is not on this volume" } else { "is missing on this node" };
    Some(format!("{} points to {}, which {state}", link.display(), target.display()))
}

/// Whether a database on the volume at `root` keeps its data at a path.
fn holds_data(root: &Path, path: &Path) -> bool {
    let Ok(inside) = path.strip_prefix(root.join("postgresql")) else {
        return path.starts_with(root.join("mysql"));
    };
    let is_part = |first: &OsStr| first == "pg_tblspc" || POSTGRESQL_PARTS.iter().any(|part| first == *part);
    inside.iter().next().is_none_or(is_part) && inside.iter().all(|name| name != "pgsql_tmp")
}

/// Whether the group that mounts `root` also mounts `other`. Without such a group, the administrator mounts both.
fn fails_over_with(root: &Path, other: &Path) -> bool {
    let Some(cib) = cib::stored_cib().and_then(|text| Cib::parse(&text).ok()) else { return true };
    let mounts = |group: &Element, at: &Path| {
        group.named("primitive").any(|one| cib.parameter(one, "directory").is_some_and(|path| at == path))
    };
    let mut all = cib.configuration("resources").into_iter().flat_map(Element::walk);
    all.find(|one| one.name == "group" && mounts(one, root)).is_none_or(|group| mounts(group, other))
}

fn is_volume(mount: &Mount) -> bool {
    let nodes = fs::read_dir("/dev").into_iter().flatten().flatten();
    let mut volumes = nodes.filter(|node| node.file_name().as_encoded_bytes().starts_with(b"drbd"));
    volumes.any(|node| {
        node.path()
            .metadata()
            .is_ok_and(|found| found.file_type().is_block_device() && mount.is_on(found.rdev()))
    })
}

/// Each link with its target: a database, a table, a tablespace or one of [`POSTGRESQL_PARTS`], and anything of MariaDB, such as a table
/// with a `DATA DIRECTORY`.
fn links(root: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
    let (postgresql, mariadb) = (root.join("postgresql"), root.join("mysql"));
    let tables = entries(mariadb.clone()).flat_map(move |schema| entries(schema.path()));
    let databases = || entries(postgresql.join("base")).filter(|entry| entry.file_name() != "pgsql_tmp");
    let relations = databases().flat_map(move |database| entries(database.path()));
    let of_postgresql = entries(postgresql.join("pg_tblspc")).chain(databases()).chain(relations);
    let all = of_postgresql.chain(entries(mariadb.clone())).chain(tables);
    let is_link = |entry: &fs::DirEntry| {
        entry.file_type().is_ok_and(|kind| kind.is_symlink()) || is_innodb_link(entry.file_name().as_ref())
    };
    let parts = POSTGRESQL_PARTS.map(|part| postgresql.join(part));
    let found = all.filter(is_link).map(|entry| entry.path());
    [postgresql, mariadb].into_iter().chain(parts).chain(found).filter_map(|link| {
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
    fn only_the_directories_with_data_must_be_on_the_volume() {
        let holds = |path: &str| holds_data("/srv/db".as_ref(), &Path::new("/srv/db").join(path));
        for path in ["postgresql", "postgresql/pg_wal", "postgresql/base/5", "mysql", "mysql/shop"] {
            assert!(holds(path), "{path}");
        }
        for path in ["", "postgresql/log", "postgresql/base/pgsql_tmp", "mysql-dumps", "/srv/other/mysql"] {
            assert!(!holds(path), "{path}");
        }
    }

    #[test]
    fn every_kind_of_link_is_found_and_no_plain_file() {
        let directory = tempfile::tempdir().unwrap();
        let at = |path: &str| directory.path().join(path);
        for path in ["postgresql/pg_tblspc/16390", "postgresql/base/1", "mysql/shop"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        fs::write(at("mysql/shop/plain.ibd"), "").unwrap();
        fs::write(at("mysql/shop/orders.isl"), "/fast/shop/orders.ibd\n").unwrap();
        symlink("/fast/old.MYD", at("mysql/shop/old.MYD")).unwrap();
        symlink("/fast/space", at("postgresql/pg_tblspc/16384")).unwrap();
        symlink("../wal", at("postgresql/pg_wal")).unwrap();
        symlink("/fast/16385", at("postgresql/base/16385")).unwrap();
        symlink("/fast/table", at("postgresql/base/1/16397")).unwrap();
        symlink("/fast/archive", at("mysql/archive")).unwrap();
        symlink("/tmp", at("postgresql/base/pgsql_tmp")).unwrap();
        symlink("/var/log", at("postgresql/log")).unwrap();
        let mut found = Vec::from_iter(links(directory.path()).map(|(_, target)| target));
        let mut expected = [
            "/fast/old.MYD",
            "/fast/shop/orders.ibd",
            "/fast/space",
            "/fast/16385",
            "/fast/table",
            "/fast/archive",
        ]
        .map(PathBuf::from)
        .to_vec();
        expected.push(at("postgresql/../wal"));
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
    }
}
