//! The state of a service that is outside its volume: behind a link or a mount, named by a setting, or in a file that it has open.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use palisade_os::mounts::{self, Mount};
use palisade_os::{Deadline, file};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;

use super::container::Container;
use super::in_cluster::Service;
use super::kind::Kind;
use super::requirements::Question;
use super::{files, mariadb, open_files, postgresql_conf};
use crate::message::Facts;
use crate::{cib, tool};

/// The meta attribute for [`Service::data_outside_on`].
pub const ATTRIBUTE: &str = "palisade-data-outside";

/// An `.isl` file has one path.
const LINK_BYTES_MAX: u64 = 4096;

/// The directories without which it loses data. Others, such as that of its messages, may be anywhere.
const POSTGRESQL_PARTS: [&str; 6] = ["base", "global", "pg_multixact", "pg_twophase", "pg_wal", "pg_xact"];

/// How long a report waits for the programs of a database.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

const PROCEDURE: &str = "see 'State outside the volume' in services-reference.md";

/// State that is not on the volume.
#[derive(Debug, thiserror::Error)]
#[error("{what}; {remedy}")]
pub struct Part {
    pub what: String,
    pub remedy: String,
}

/// A mounted volume.
struct Volume<'a> {
    root: &'a Path,
    device: u64,
    /// Judges the other file systems.
    is_covered: &'a dyn Fn(&Mount) -> bool,
}

/// Returns the first part that a failover leaves behind, for the volume that is mounted at `root`. It reads from that volume,
/// and so hangs while I/O is suspended.
pub fn left_behind(root: &Path) -> Option<Part> {
    let cib = stored_cib();
    let is_covered =
        |mount: &Mount| is_volume(mount) && fails_over_with(cib.as_ref(), root, &mount.mount_point);
    let volume = Volume::at(root, &is_covered)?;
    volume.linked().or_else(|| {
        let (service, question) = service_at(cib.as_ref()?, root)?;
        volume.configured(cib.as_ref()?, &service, &question).or_else(|| volume.open(&question.kind))
    })
}

/// The same for a snapshot or a backup, which also lacks what is on a second volume. It runs no program, and so reads no settings.
pub fn not_copied(root: &Path) -> Option<String> {
    let volume = Volume::at(root, &|_| false)?;
    let open = || volume.open(&service_at(&stored_cib()?, root)?.1.kind);
    volume.linked().or_else(open).map(|part| part.what)
}

/// Fails if a database would use anything outside the volume at `root`. It could be the data of another server, so this precedes
/// the first start. `postgresql` is the directory of its programs, unless it is MariaDB.
pub fn check_database(root: &Path, postgresql: Option<&str>) -> Result<()> {
    let Some(volume) = Volume::at(root, &is_volume) else { return Ok(()) };
    let deadline = Deadline::after(tool::COMMAND_TIMEOUT);
    let part = match postgresql {
        Some(programs) => volume.of_postgresql(programs, None, deadline)?,
        None => volume.of_mariadb(Some(&mariadb::option_file(root)), Vec::new(), deadline)?,
    };
    part.or_else(|| volume.linked()).map_or(Ok(()), |part| Err(part.into()))
}

/// A directory in which an image keeps state, and which each start of its container would find empty.
pub fn of_image(container: &Container) -> Option<Part> {
    let is_lost = |path: &PathBuf| {
        *path != Path::new(&container.data) && !open_files::is_scratch(path) && !path.starts_with("/var/log")
    };
    let path = container.declared_volumes().ok()?.into_iter().find(is_lost)?;
    Some(Part {
        what: format!(
            "the image {} has a VOLUME at {}, which is not on this volume",
            container.image,
            path.display()
        ),
        remedy: "use that directory as --data, or an image without it".to_owned(),
    })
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

fn stored_cib() -> Option<Cib> {
    Cib::parse(&cib::stored_cib()?).ok()
}

fn service_at(cib: &Cib, root: &Path) -> Option<(Service, Question)> {
    let root = root.canonicalize().ok()?;
    let is_here =
        |one: &Service| one.mount.as_ref().is_some_and(|at| fs::canonicalize(at).is_ok_and(|at| at == root));
    // Services on other nodes may have the same mount point.
    let is_own = |one: &Service| one.replicas.iter().any(|node| palisade_volume::config::is_local(node));
    let service = Service::all(cib).into_iter().filter(is_own).find(is_here)?;
    service.question(cib).ok().map(|question| (service, question))
}

impl<'a> Volume<'a> {
    fn at(root: &'a Path, is_covered: &'a dyn Fn(&Mount) -> bool) -> Option<Self> {
        Some(Self { root, device: mounts::containing(root)?.device, is_covered })
    }

    fn is_safe(&self, mount: &Mount) -> bool {
        mount.device == self.device || (self.is_covered)(mount)
    }

    /// Whether it has a file, or would have it once that is created.
    fn has(&self, path: &Path) -> bool {
        path.ancestors().find_map(mounts::containing).is_some_and(|mount| self.is_safe(&mount))
    }

    fn linked(&self) -> Option<Part> {
        let root = self.root;
        let mut all = mounts::current().into_iter().flatten();
        let what =
            if let Some(mount) = all.find(|one| holds_data(root, &one.mount_point) && !self.is_safe(one)) {
                format!("{} is a mount point, and so is not on this volume", mount.mount_point.display())
            } else {
                let (link, target) = links(root).find(|(_, target)| !target.exists() || !self.has(target))?;
                let state = if target.exists() { "is not on this volume" } else { "is missing on this node" };
                format!("{} points to {}, which {state}", link.display(), target.display())
            };
        Some(self.to_move(what))
    }

    fn open(&self, kind: &Kind) -> Option<Part> {
        let path = open_files::first_unsafe(kind, self.root, &|mount| self.is_safe(mount))?;
        Some(self.to_move(format!("its program writes to {}, which is not on this volume", path.display())))
    }

    fn to_move(&self, what: String) -> Part {
        Part {
            what,
            remedy: format!(
                "move it below {} while the program is stopped; {PROCEDURE}",
                self.root.display()
            ),
        }
    }

    /// A program that cannot answer has other problems, which are reported as such.
    fn configured(&self, cib: &Cib, service: &Service, question: &Question) -> Option<Part> {
        let deadline = Deadline::after(REPORT_TIMEOUT);
        let config = service.parameter(cib, "config").map(Path::new);
        match &question.kind {
            Kind::Postgresql => {
                let own = config.and_then(|path| {
                    self.named(vec![("config".to_owned(), path.into())], self.root, "the CIB")
                });
                own.or_else(|| {
                    self.of_postgresql(question.postgresql.as_ref()?, Some(&service.name), deadline).ok()?
                })
            }
            Kind::Mariadb => {
                let arguments = service.parameter(cib, "additional_parameters").and_then(shlex::split);
                let part = self.of_mariadb(config, arguments.unwrap_or_default(), deadline).ok().flatten();
                if config.is_some_and(|path| self.has(path)) {
                    return part;
                }
                let (what, then) = match part {
                    Some(Part { what, remedy }) => (what, format!(", and then {remedy}")),
                    None => ("MariaDB reads its options from each node's own disk".to_owned(), String::new()),
                };
                Some(Part { what, remedy: format!("run 'palisade service convert {}'{then}", service.name) })
            }
            Kind::Unit(unit) => self.of_unit(unit),
            Kind::Container(container) => of_image(container),
            _ => None,
        }
    }

    /// Names all the settings whose path is outside. A relative one starts at `base`.
    fn named(&self, mut settings: Vec<(String, PathBuf)>, base: &Path, source: &str) -> Option<Part> {
        settings.retain(|(_, path)| path.starts_with("~") || !self.has(&base.join(path)));
        let all = Vec::from_iter(settings.iter().map(|(name, path)| format!("{name} ({})", path.display())));
        let (verb, pronoun) = if all.len() == 1 { ("is", "it") } else { ("are", "them") };
        (!all.is_empty()).then(|| Part {
            what: format!("{} {verb} not on this volume", all.join(", ")),
            remedy: format!("change {pronoun} in {source}, and move the files; {PROCEDURE}"),
        })
    }

    fn of_postgresql(
        &self,
        programs: &str,
        service: Option<&str>,
        deadline: Deadline,
    ) -> Result<Option<Part>> {
        let data = self.root.join("postgresql");
        let mut paths = postgresql_conf::Server { programs, data: &data }.paths(service, deadline)?;
        // Every replica and every backup has these.
        paths.retain(|(_, path)| !path.starts_with(files::ROOT));
        Ok(self.named(paths, &data, &data.join("postgresql.conf").to_string_lossy()))
    }

    fn of_mariadb(
        &self,
        config: Option<&Path>,
        arguments: Vec<String>,
        deadline: Deadline,
    ) -> Result<Option<Part>> {
        let options = mariadb::Options::effective(config, arguments, deadline)?;
        let own = config.filter(|path| self.has(path));
        let paths = [options.paths(), own.map_or_default(mariadb::includes)].concat();
        let source =
            own.map_or_else(|| mariadb::option_file(self.root), Path::to_owned).display().to_string();
        let unsynced = options.leaves_commits_unsynced().then(|| Part {
            what: "sync_binlog is not 1, so the last commits are only in this node's memory".to_owned(),
            remedy: format!("set 'sync_binlog = 1' in {source}, and restart the service"),
        });
        Ok(self.named(paths, &self.root.join("mysql"), &source).or(unsynced))
    }

    /// Many units declare a state directory that their configuration replaces, so only one with files counts.
    fn of_unit(&self, unit: &str) -> Option<Part> {
        let args = ["show", "--value", "--property=StateDirectory", "--", &format!("{unit}.service")];
        let shown = tool::run("systemctl", &args).ok()?;
        let leads_here = |path: &Path| self.root.starts_with(path) || self.has(path);
        let has_state = |path: &PathBuf| {
            fs::read_dir(path).into_iter().flatten().flatten().any(|entry| !leads_here(&entry.path()))
        };
        let all = shown.split_whitespace().map(|name| Path::new("/var/lib").join(name));
        let paths = all.filter(has_state).map(|path| ("StateDirectory".to_owned(), path));
        self.named(paths.collect(), self.root, &format!("{unit}.service"))
    }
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
fn fails_over_with(cib: Option<&Cib>, root: &Path, other: &Path) -> bool {
    let Some(cib) = cib else { return true };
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
