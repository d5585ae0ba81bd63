//! Creates the file system and the data directory of a service. It never overwrites or removes data that is there.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use palisade_os::file::{self, failed};
use palisade_os::{child, mounts};
use serde::{Deserialize, Serialize};

use super::kind::Kind;
use super::owner::{self, Owner};
use super::pg_hba::{self, Access};
use super::{mariadb, outside, requirements, selinux};
use crate::example::params::Address;
use crate::{filesystem, tasks, tool};

/// A data directory has this name until it is complete, so a directory of this name is never the user's.
const UNFINISHED: &str = ".palisade-unfinished";

/// The user and group ID that an NFS server gives a client's root.
const SQUASHED_ID: &str = "65534";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Preparation {
    pub name: String,
    pub kind: Kind,
    pub fstype: String,
    /// This very command has created the volume.
    pub is_new: bool,
    /// The directory of PostgreSQL's programs.
    pub postgresql: Option<String>,
    pub address: Option<Address>,
    /// Always true. Release 0.3.0 returns no remark otherwise.
    pub wants_remark: bool,
    /// The files with these IDs are given to the user of the service.
    #[serde(default)]
    pub former_owner: Option<Owner>,
    /// Where the service mounts the volume.
    #[serde(default)]
    pub mount: Option<String>,
}

/// The type of the file system on this node's disk. Only the Primary could read the volume itself.
pub fn filesystem_on_disk(name: &str) -> Result<Option<String>> {
    let disk = tasks::own_disk_path(name)?.with_context(|| format!("this node has no disk for '{name}'"))?;
    let args = ["-p", "-u", "filesystem", "-o", "value", "-s", "TYPE", "--", &disk.to_string_lossy()];
    let found = child::Command::new("blkid", args).run(tool::COMMAND_TIMEOUT)?;
    Ok(Some(found.stdout.trim().to_owned()).filter(|kind| found.success() && !kind.is_empty()))
}

fn work_directory(name: &str) -> PathBuf {
    palisade_control::runtime_dir().join("prepare").join(name)
}

/// Returns what the administrator should know, if anything.
pub fn prepare(preparation: &Preparation) -> Result<Option<String>> {
    let Preparation { name, fstype, is_new, .. } = preparation;
    let root = work_directory(name);
    let work = || {
        unmount(&root)?;
        tool::drbdadm(&["primary", name])?;
        filesystem::format(name, fstype, *is_new)?;
        filesystem::mount(name, &root.to_string_lossy())?;
        if let Some(former) = preparation.former_owner {
            former.pass_on(&root, &preparation.kind)?;
        }
        let remark = fill(&root, preparation)?;
        selinux::label_data(&root, &preparation.kind).map(|()| remark)
    };
    let done = work();
    let released = release(name).and_then(|()| tool::demote(name));
    done.and_then(|remark| released.map(|()| remark))
}

/// Unmounts and demotes a volume that [`prepare`] has left mounted.
pub fn release(name: &str) -> Result<()> {
    let root = work_directory(name);
    if filesystem::is_mount_point(&root) {
        unmount(&root)?;
        tool::demote(name)?;
    }
    let _ = fs::remove_dir(root);
    Ok(())
}

/// Unmounts the work directory, and before that the mount of [`mount_in_place`].
fn unmount(root: &Path) -> Result<()> {
    let Some(own) = mounts::containing(root).filter(|_| filesystem::is_mount_point(root)) else {
        return Ok(());
    };
    let mut all = mounts::current()?.into_iter().filter(|one| one.device == own.device && one.id != own.id);
    all.try_for_each(|one| filesystem::unmount(&one.mount_point))?;
    filesystem::unmount(root)
}

/// The links and the settings of a database have absolute paths, so it is checked where it will run.
fn mount_in_place(preparation: &Preparation) -> Result<&Path> {
    let at = preparation.mount.as_deref().context("the service has no mount point")?;
    if !file::exists(at.as_ref()) {
        // Whatever the umask, the server must be able to enter the parents.
        tool::run("install", &["-d", "--", at])?;
    }
    filesystem::mount(&preparation.name, at).map(|()| at.as_ref())
}

fn fill(root: &Path, preparation: &Preparation) -> Result<Option<String>> {
    let done = match &preparation.kind {
        Kind::Postgresql => return fill_postgresql(root, preparation),
        Kind::Mariadb => return fill_mariadb(mount_in_place(preparation)?),
        Kind::Nfs if !file::exists(&root.join("export")) => {
            // As /tmp, for every user. A client's root is squashed to the owner: with `fs.protected_regular`, it could not
            // open its own files in a sticky directory of another user.
            let directory = root.join("export");
            let args = [
                "-d",
                "--mode=1777",
                "-o",
                SQUASHED_ID,
                "-g",
                SQUASHED_ID,
                "--",
                &directory.to_string_lossy(),
            ];
            tool::run("install", &args).map(drop)
        }
        Kind::Unit(unit) => owner::hand_to_unit(root, unit, preparation.mount.as_deref()),
        Kind::Container(container) => container.create_directory(root),
        _ => Ok(()),
    };
    done.map(|()| None)
}

fn fill_postgresql(root: &Path, preparation: &Preparation) -> Result<Option<String>> {
    let programs = preparation.postgresql.as_deref().context("PostgreSQL is not installed")?;
    data_directory(root, "postgresql", "postgres", "postgresql.conf", |new| {
        initdb(new, programs, preparation)
    })?;
    let found = file::read_text(&root.join("postgresql/PG_VERSION"), 64).unwrap_or_default();
    let installed = requirements::release(&preparation.kind, Some(programs))?.unwrap_or_default();
    if found.trim() != installed {
        bail!(
            "the volume has data of PostgreSQL '{}', but {installed} is installed; upgrade the data first",
            found.trim()
        );
    }
    outside::check_database(mount_in_place(preparation)?, Some(programs))?;
    admit_clients(root, preparation)
}

/// Unless the volume has options, it gets those of this node.
fn fill_mariadb(root: &Path) -> Result<Option<String>> {
    let (path, mut remark) = (mariadb::option_file(root), None);
    if !file::exists(&path) {
        let mut options = mariadb::Options::configured(None)?;
        // Data that exists may need the files at the old paths.
        let moved = if has_data(&root.join("mysql")) { Vec::new() } else { options.relocate() };
        options.sync_by_default();
        options.store(root)?;
        if let Err(why) = outside::check_database(root, None) {
            // The administrator may change this node's options instead, and try again.
            file::remove(&path)?;
            bail!("{why}. That file does not exist yet, so this node's options in /etc apply");
        }
        let moved = moved.iter().map(|name| format!("; {name} is now in the data directory"));
        remark = Some(format!("copied MariaDB's options to {}{}", path.display(), moved.collect::<String>()));
    } else {
        outside::check_database(root, None)?;
    }
    data_directory(root, "mysql", "mysql", "mysql", |new| {
        let (options, data) =
            (format!("--defaults-file={}", path.display()), format!("--datadir={}", new.display()));
        tool::run_to_end("mariadb-install-db", &[&options, "--user=mysql", "--skip-test-db", &data]).map(drop)
    })?;
    Ok(remark)
}

fn has_data(directory: &Path) -> bool {
    file::exists(directory) && !fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none())
}

/// Creates the directory `name` with `initialise`, unless it is there. One that has data must contain `proof`.
#[expect(clippy::disallowed_methods, reason = "renames a directory, and replaces at most an empty one")]
fn data_directory(
    root: &Path,
    name: &str,
    user: &str,
    proof: &str,
    initialise: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let (path, (uid, gid)) = (root.join(name), owner::ids(user)?);
    if has_data(&path) {
        if !path.join(proof).exists() {
            bail!(
                "'{name}' on the volume has data, but no '{proof}'; refusing to change it. Mount the volume, and complete or rename it"
            );
        }
        let found = fs::metadata(&path).map_err(failed("read", &path))?.uid();
        if found != uid {
            bail!(
                "'{name}' on the volume belongs to user ID {found}, but {user} is {uid}; mount the volume and run chown -R"
            );
        }
        return Ok(());
    }
    let new = root.join(UNFINISHED);
    if file::exists(&new) {
        fs::remove_dir_all(&new).map_err(failed("remove", &new))?;
    }
    fs::DirBuilder::new().mode(0o700).create(&new).map_err(failed("create", &new))?;
    chown(&new, Some(uid), Some(gid)).map_err(failed("chown", &new))?;
    // It may have failed because the volume is full.
    initialise(&new).inspect_err(|_| drop(fs::remove_dir_all(&new)))?;
    tool::run_to_end("sync", &["-f", &new.to_string_lossy()])?;
    Ok(fs::rename(&new, &path).map_err(failed("create", &path))?)
}

fn initdb(directory: &Path, programs: &str, preparation: &Preparation) -> Result<()> {
    let initdb = format!("{programs}/initdb");
    // C.UTF-8 sorts the same on every node, whatever its locales. The caller syncs once.
    let options = [
        "--locale=C.UTF-8",
        "--auth-local=peer",
        "--auth-host=scram-sha-256",
        "--data-checksums",
        "--no-sync",
    ];
    let command =
        ["-u", "postgres", "--", "env", "--chdir=/", &initdb, "--pgdata", &directory.to_string_lossy()];
    tool::run_to_end("runuser", &[&command[..], &options].concat())?;
    let append = |name: &str, text: String| append_to(&directory.join(name), &text);
    if let Some(address) = preparation.address {
        append("pg_hba.conf", format!("{}\n", pg_hba::own_line(&address.network())))?;
    }
    // Before a crash recovery, one syncfs is seconds faster than an fsync of each file.
    let release = requirements::release(&preparation.kind, Some(programs))?;
    if release.and_then(|release| release.parse().ok()).is_some_and(|release: u32| release >= 14) {
        append("postgresql.conf", "recovery_init_sync_method = syncfs\n".to_owned())?;
    }
    // The resource agent discards the server's standard error.
    append(
        "postgresql.conf",
        format!("log_destination = 'syslog'\nsyslog_ident = 'postgresql-{}'\n", preparation.name),
    )
}

/// Only PostgreSQL has the network of its clients on the volume; the other kinds get it from the cluster.
fn admit_clients(root: &Path, preparation: &Preparation) -> Result<Option<String>> {
    let Some(address) = preparation.address else { return Ok(None) };
    let (path, network) = (root.join("postgresql/pg_hba.conf"), address.network());
    // An earlier service on this volume may have had other settings.
    pg_hba::enforce(&path, &[], false)?;
    // With `hba_file`, the rules are elsewhere.
    let Ok(text) = fs::read(&path) else { return Ok(None) };
    Ok(match pg_hba::access(&String::from_utf8_lossy(&text), &network) {
        Access::Decided => None,
        Access::Moved if !path.is_symlink() => {
            append_to(&path, &format!("\n{}\n", pg_hba::own_line(&network)))?;
            Some(format!("pg_hba.conf now also admits {network}, with a password"))
        }
        Access::Moved | Access::Restricted => Some(format!("warning: {}", pg_hba::missing_rule(&network))),
    })
}

fn append_to(path: &Path, text: &str) -> Result<()> {
    let appended =
        fs::File::options().append(true).open(path).and_then(|mut file| file.write_all(text.as_bytes()));
    Ok(appended.map_err(failed("write", path))?)
}
