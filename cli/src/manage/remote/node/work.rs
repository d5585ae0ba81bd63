//! Carries out one task on this node. Each can be repeated: what is done already is left as it is.

use std::fs;
use std::path::{Path, PathBuf};

use palisade_control::{DeviceStatus, DiskState};

use super::{filesystem, look, note, remove, tool};
use crate::manage::durable::{self, PRIVATE};
use crate::manage::remote::message::{Room, Task};
use crate::manage::remote::nodes::is_own;
use crate::manage::split_brain::side;
use crate::manage::storage::Disk;
use crate::manage::tls;
use crate::manage::volume::edit;
use crate::manage::volume::layout::{Layout, disk_bytes};

/// The data generation of new metadata.
const JUST_CREATED: &str = "0000000000000004:";

/// `/etc/drbd.conf` where there is none.
const CONFIGURATION: &str = "include \"drbd.d/*.res\";\n";

/// Tasks without an answer of their own.
pub fn carry_out(task: Task) -> Result<(), String> {
    match task {
        // A note that is there knows how far this node came.
        Task::Begin(noted) => match note::read(&noted.layout.name)? {
            Some(_) => Ok(()),
            None => note::write(&noted),
        },
        Task::Make { name } => make(&name),
        Task::Keep { name } => {
            let mut noted = note::need(&name)?;
            noted.is_kept = true;
            note::write(&noted)
        }
        Task::First { name, equal } => first(&name, equal),
        Task::Adjust { name, text } => {
            let (path, before) = file(&name)?;
            if before != text {
                durable::edit(&path, &text)?;
            }
            if tool::state(&name)?.is_none() && own_disk_path(&name)?.is_none() && tool::reload_tiebreaker()?
            {
                return Ok(());
            }
            tool::drbdadm(&["adjust", &name]).map(drop)
        }
        Task::ForgetPeer { name, id } => {
            // A slot that stays taken costs nothing but a place.
            let _ = tool::drbdsetup(&["forget-peer", &name, &id.to_string()]);
            Ok(())
        }
        Task::Remove { name, data } => remove::run(&name, data),
        Task::Grow { name, bytes } => own_disk(&name)?.grow(disk_bytes(bytes)),
        Task::SetSize { name, bytes } => {
            let (path, before) = file(&name)?;
            let after = edit::with_size(&name, &before, bytes)?;
            if after == before { Ok(()) } else { durable::edit(&path, &after) }
        }
        Task::Resize { name, equal } => {
            let clean: &[&str] = if equal { &["--", "--assume-clean"] } else { &[] };
            tool::drbdadm(&[clean, &["resize", &name]].concat()).map(drop)
        }
        Task::TlsCertificate { authority, certificate } => tls::side::take(&authority, &certificate),
        Task::CheckSnapshot { name, label } => check_snapshot(&name, &label),
        Task::Demote { name } => side::demote(&name),
        Task::GiveUp { name, peer } => side::give_up(&name, &peer),
        Task::Rejoin { name, peer } => side::rejoin(&name, &peer),
        Task::CheckFilesystem { name, kind, at } => filesystem::check(&name, &kind, at.as_deref()),
        Task::Format { name, kind, is_new } => filesystem::format(&name, &kind, is_new),
        Task::Mount { name, at } => filesystem::mount(&name, &at),
        Task::End { name } => {
            tool::systemctl("enable", &name)?;
            note::forget(&name)
        }
        task => Err(format!("this is no task for here: {task:?}")),
    }
}

fn make(name: &str) -> Result<(), String> {
    let mut noted = note::need(name)?;
    if let Some(disk) = &noted.disk {
        if noted.has_foreign_disk()? {
            return Err(format!(
                "{} was created by something else, and stays as it is",
                disk.path().display()
            ));
        }
        disk.make(disk_bytes(noted.layout.bytes), noted.claim.as_deref())?;
        if noted.claim.take().is_some() {
            note::write(&noted)?;
        }
    }
    let path = look::file_of(name);
    if !durable::exists(&path) {
        durable::write(&path, &noted.text, PRIVATE)?;
    } else if !fs::read(&path).is_ok_and(|found| found == noted.text.as_bytes()) {
        return Err(format!("{} is there already, with another text", path.display()));
    }
    if palisade_conf::default_file("/etc", &palisade_conf::FileSource).is_none() {
        durable::write(Path::new("/etc/drbd.conf"), CONFIGURATION, PRIVATE)?;
    }
    if look::configuration()?.is_none_or(|config| config.resource(name).is_none()) {
        return Err(
            "drbd.conf does not include /etc/drbd.d/*.res: add 'include \"drbd.d/*.res\";'".to_owned()
        );
    }
    // A volume that runs has its metadata, whatever the note says.
    if noted.disk.is_some() && !noted.is_made && tool::state(name)?.is_none() {
        let peers = format!("--max-peers={}", crate::manage::volume::layout::PEERS_MAX);
        tool::drbdadm(&["create-md", "--force", &peers, name])?;
        noted.is_made = true;
        note::write(&noted)?;
    }
    tool::drbdadm(&["adjust", name]).map(drop)
}

/// Makes all replicas of a new volume current. Where their disks may differ, the others are resynced from this one.
fn first(name: &str, equal: bool) -> Result<(), String> {
    let volume = format!("{name}/0");
    // A generation that is not the one of new metadata stands for data.
    if !tool::drbdadm(&["get-gi", &volume])?.starts_with(JUST_CREATED) {
        return Ok(());
    }
    if equal {
        return tool::drbdadm(&["new-current-uuid", "--clear-bitmap", &volume]).map(drop);
    }
    tool::drbdadm(&["primary", "--force", name])?;
    tool::drbdadm(&["secondary", name]).map(drop)
}

/// The file of a volume, and what it says.
pub fn file(name: &str) -> Result<(PathBuf, String), String> {
    let config = look::configuration()?;
    let resource = config.as_ref().and_then(|config| config.resource(name));
    let path = PathBuf::from(resource.ok_or_else(|| format!("there is no '{name}'"))?.at.file());
    let text = fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
    Ok((path, text))
}

/// The disk that this node has for a volume.
pub fn own_disk(name: &str) -> Result<Disk, String> {
    Disk::at(&own_disk_path(name)?.ok_or_else(|| format!("this node has no disk of '{name}'"))?)
}

fn own_disk_path(name: &str) -> Result<Option<PathBuf>, String> {
    let config = look::configuration()?;
    let resource = config.as_ref().and_then(|config| config.resource(name));
    Ok(own_path(&Layout::of(resource.ok_or_else(|| format!("there is no '{name}'"))?)?))
}

/// The disk of this node, as the configuration has it.
pub fn own_path(layout: &Layout) -> Option<PathBuf> {
    layout.members.iter().find(|member| is_own(&member.host))?.disk.clone()
}

pub fn room(name: &str) -> Result<Room, String> {
    let disk = own_disk(name)?;
    let state = tool::state(name)?.ok_or_else(|| format!("'{name}' does not run"))?;
    let statistics = state.devices.first().and_then(|device| device.statistics);
    Ok(Room {
        pool: disk.pool.to_string(),
        free: disk.pool.space()?.free,
        is_zeroed: disk.pool.is_zeroed()?,
        bytes: disk.bytes()?.unwrap_or(0),
        volume_bytes: statistics.map_or(0, |statistics| statistics.size * 1024),
    })
}

pub fn is_attached(name: &str) -> Result<bool, String> {
    let has_disk = |device: &DeviceStatus| device.disk_state != DiskState::Diskless;
    Ok(tool::state(name)?.is_some_and(|state| state.devices.iter().any(has_disk)))
}

pub fn resume(name: &str) -> Result<(), String> {
    tool::drbdadm(&["resume-io", name]).map(drop)
}

/// Fails if anything has the name of the snapshot, or if a resource is configured to use it as a disk.
fn check_snapshot(name: &str, label: &str) -> Result<(), String> {
    let snapshot = own_disk(name)?.snapshot_of(label);
    if snapshot.exists()? || !look::users(look::configuration()?.as_ref(), &snapshot.path()).is_empty() {
        return Err(format!(
            "{} is there already, and stays as it is; choose another label",
            snapshot.path().display()
        ));
    }
    Ok(())
}
