//! Executes one task on this node. Every task is idempotent.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use palisade_control::{DeviceStatus, DiskState, restart};
use palisade_os::Deadline;
use palisade_os::file::{self, PRIVATE};
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::{self, Layout, Member, disk_bytes, own_path};
use palisade_volume::config::{self, is_local};
use palisade_volume::storage::{Disk, pool_mounts};

use crate::message::{Change, DiskSpace, IntentRecord, Task};
use crate::state::is_up_to_date;
use crate::tool::{self, POLL_INTERVAL};
use crate::{filesystem, intent, inventory, remove, seed, split_brain, tls};

/// The data generation of new metadata.
const JUST_CREATED: &str = "0000000000000004:";

/// `/etc/drbd.conf` where there is none.
const CONFIGURATION: &str = "include \"drbd.d/*.res\";\n";

const TIEBREAKER_REJECTS: &str =
    "palisade-tiebreaker rejects the configuration; see 'palisade-tiebreaker check'";

/// Tasks without an answer of their own.
pub fn execute(task: Task) -> Result<()> {
    match task {
        // A note that is there knows how far this node came.
        Task::RecordIntent(record) => match intent::read(&record.layout.name)? {
            Some(_) => Ok(()),
            // Several volumes may be provisioned at once, without the node's lock.
            None => create_main_file().and_then(|()| intent::write(&record)),
        },
        Task::Provision { name, starts_at_boot } => {
            provision(&name)?;
            if starts_at_boot { tool::start_at_boot(&name) } else { Ok(()) }
        }
        Task::Commit { name } => {
            let mut record = intent::require(&name)?;
            record.is_committed = true;
            intent::write(&record)
        }
        Task::InitialSync { name, assume_clean } => initial_sync(&name, assume_clean),
        Task::Adjust { name, text } => {
            let (path, before) = file(&name)?;
            if before != text {
                file::edit(&path, &text)?;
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
        Task::Down { name } => tool::drbdadm(&["down", &name]).map(drop),
        Task::Remove { name, data, seen } => {
            seen.unwrap_or_default().check(&name).and_then(|()| remove::run(&name, data))
        }
        Task::GrowDisk { name, bytes } => own_disk(&name)?.grow(disk_bytes(bytes)),
        Task::SetSize { name, bytes } => {
            let (path, before) = file(&name)?;
            let after = edit::with_size(&name, &before, bytes)?;
            if after == before { Ok(()) } else { Ok(file::edit(&path, &after)?) }
        }
        Task::Resize { name, assume_clean, assume_space } => {
            let flags = [(assume_clean, "--assume-clean"), (assume_space, "--assume-peer-has-space")];
            let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag);
            tool::drbdadm(&["resize", &name].into_iter().chain(flags).collect::<Vec<_>>()).map(drop)
        }
        Task::CycleConnection { name, peer } => tool::cycle_connection(&name, &peer),
        Task::TlsCertificate { authority, certificate } => tls::files::install(&authority, &certificate),
        Task::CheckSnapshot { name, label } => check_snapshot(&name, &label),
        Task::Promote { name, force } => tool::promote(&name, force),
        Task::Demote { name } => split_brain::demote(&name),
        Task::Reconnect { name, peer } => split_brain::reconnect(&name, &peer),
        Task::CheckFilesystem { name, kind, at } => filesystem::check(&name, &kind, at.as_deref()),
        Task::Format { name, kind, is_new } => filesystem::format(&name, &kind, is_new),
        Task::Mount { name, at } => filesystem::mount(&name, &at),
        Task::CheckMounted { name, at } => filesystem::check_mounted(&name, &at),
        Task::Finish { name, is_in_cluster } => {
            if !is_in_cluster {
                tool::start_at_boot(&name)?;
            }
            intent::remove(&name)
        }
        task => Err(anyhow!("unexpected request: {task:?}")),
    }
}

/// Creates the recorded disk, unless it exists.
pub fn create_disk(record: &mut IntentRecord) -> Result<()> {
    if let Some(disk) = &record.disk {
        if record.has_foreign_disk()? {
            bail!("{} was not created by this command; refusing to overwrite it", disk.path().display());
        }
        disk.create(disk_bytes(record.layout.bytes), record.claim.as_deref())?;
        if record.claim.take().is_some() {
            intent::write(record)?;
        }
    }
    Ok(())
}

fn create_main_file() -> Result<()> {
    if palisade_conf::default_file("/etc", &palisade_conf::FileSource).is_none() {
        file::replace(Path::new("/etc/drbd.conf"), CONFIGURATION, PRIVATE)?;
    }
    Ok(())
}

fn provision(name: &str) -> Result<()> {
    let mut record = intent::require(name)?;
    create_disk(&mut record)?;
    seed::seal(&mut record)?;
    let path = inventory::file_of(name);
    let is_joining = record.change == Change::Join;
    if is_joining && let Some(member) = gets_a_disk(&record) {
        let (path, text) = file(name)?;
        file::edit(&path, edit::apply(name, &text, &[Edit::PutMember(member)])?)?;
    } else if is_joining && let Some((path, text)) = copy_without_this_node(&record) {
        let section = edit::section(name, &record.text)?.to_owned();
        file::edit(&path, edit::apply(name, &text, &[Edit::Restore(section)])?)?;
    } else if !file::exists(&path) && self::file(name).is_err() {
        file::replace(&path, &record.text, PRIVATE)?;
    } else if !has_words(&record) {
        bail!("{} already exists with different contents", path.display());
    }
    create_main_file()?;
    if config::configuration()?.is_none_or(|config| config.resource(name).is_none()) {
        bail!(inventory::NOT_INCLUDED);
    }
    // Otherwise it would find the file at the next boot, and then take the engine's port or refuse to start.
    if tool::reload_tiebreaker().context(TIEBREAKER_REJECTS)? && tool::tiebreaker_serves(name) {
        return Ok(());
    }
    // An attached disk has its metadata, whatever the record says.
    if record.disk.is_some() && !record.has_metadata && !is_attached(name)? {
        let peers = format!("--max-peers={}", layout::PEERS_MAX);
        tool::drbdadm(&["create-md", "--force", &peers, name])?;
        record.has_metadata = true;
        intent::write(&record)?;
    }
    tool::drbdadm(&["adjust", name]).map(drop)
}

/// This node's new section, if it is a diskless member that becomes a replica.
fn gets_a_disk(record: &IntentRecord) -> Option<Member> {
    let name = &record.layout.name;
    let own = |layout: Layout| layout.members.into_iter().find(|member| is_local(&member.host));
    let (now, wanted) =
        (own(edit::read(name, &file(name).ok()?.1).ok()?)?, own(edit::read(name, &record.text).ok()?)?);
    (now.disk.is_none() && wanted.disk.is_some() && now.id == wanted.id).then_some(wanted)
}

/// The file in which this node has the resource as it was before this node joined.
fn copy_without_this_node(record: &IntentRecord) -> Option<(PathBuf, String)> {
    let (path, text) = file(&record.layout.name).ok()?;
    let found = edit::read(&record.layout.name, &text).ok()?;
    let is_outside = !found.members.iter().any(|member| is_local(&member.host));
    (is_outside && found.members == record.layout.members).then_some((path, text))
}

/// Whether the file of the volume is the recorded one. A member that joins may have its own comments.
fn has_words(record: &IntentRecord) -> bool {
    let name = &record.layout.name;
    let words = |text: &str| edit::words(name, text).ok();
    fs::read(inventory::file_of(name)).is_ok_and(|found| found == record.text.as_bytes())
        || record.change == Change::Join
            && file(name).is_ok_and(|(_, text)| words(&text) == words(&record.text))
}

/// Makes all replicas of a new volume current. Where their disks may differ, the others are resynced from this one.
fn initial_sync(name: &str, assume_clean: bool) -> Result<()> {
    let volume = format!("{name}/0");
    // A generation that is not the one of new metadata stands for data.
    let is_new = match tool::state(name)? {
        // get-gi prints one line for each peer.
        Some(state) if state.connections.is_empty() => !is_up_to_date(&state),
        _ => tool::drbdadm(&["get-gi", &volume])?.starts_with(JUST_CREATED),
    };
    if !is_new {
        return Ok(());
    }
    if assume_clean {
        return tool::drbdadm(&["new-current-uuid", "--clear-bitmap", &volume]).map(drop);
    }
    tool::drbdadm(&["primary", "--force", name])?;
    tool::demote_within(name, tool::NEW_DEVICE_TIMEOUT)
}

/// The file of a volume, and what it says.
pub fn file(name: &str) -> Result<(PathBuf, String)> {
    let config = config::configuration()?;
    let resource = config.as_ref().and_then(|config| config.resource(name));
    let path =
        PathBuf::from(resource.with_context(|| format!("resource '{name}' is not configured"))?.at.file());
    let text = palisade_conf::text::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok((path, text))
}

/// The disk that this node has for a volume.
pub fn own_disk(name: &str) -> Result<Disk> {
    Disk::at(&own_disk_path(name)?.with_context(|| format!("this node has no disk for '{name}'"))?)
}

pub fn own_disk_path(name: &str) -> Result<Option<PathBuf>> {
    let config = config::configuration()?;
    let resource = config.as_ref().and_then(|config| config.resource(name));
    Ok(own_path(&Layout::of(resource.with_context(|| format!("resource '{name}' is not configured"))?)?))
}

/// Fails if this node has a disk of the volume, and its pool is not mounted or has shut down.
pub fn check_pool(name: &str) -> Result<()> {
    own_disk_path(name).ok().flatten().map_or(Ok(()), |disk| pool_mounts::check_usable(&disk))
}

pub fn disk_space(name: &str) -> Result<DiskSpace> {
    let disk = own_disk(name)?;
    let state = tool::state(name)?.with_context(|| format!("'{name}' is not up"))?;
    let statistics = state.devices.first().and_then(|device| device.statistics);
    Ok(DiskSpace {
        pool: disk.pool.to_string(),
        free: disk.pool.space()?.free,
        is_zeroed: disk.pool.is_zeroed()?,
        bytes: disk.bytes()?.unwrap_or(0),
        allocated: disk.allocated()?,
        growth_obstacle: disk.growth_obstacle()?,
        volume_bytes: statistics.map_or(0, |statistics| statistics.size * 1024),
    })
}

pub fn is_attached(name: &str) -> Result<bool> {
    let has_disk = |device: &DeviceStatus| device.disk_state != DiskState::Diskless;
    Ok(tool::state(name)?.is_some_and(|state| state.devices.iter().any(has_disk)))
}

pub fn resume(name: &str) -> Result<()> {
    // If the engine has just crashed, the next one starts suspended.
    let deadline = Deadline::after(palisade_export::takeover_timeout());
    loop {
        match tool::drbdadm(&["resume-io", name]) {
            Err(_) if restart::is_possible(name) && !deadline.is_over() => deadline.sleep(POLL_INTERVAL),
            result => return result.map(drop),
        }
    }
}

/// Fails if anything has the name of the snapshot, or if a resource is configured to use it as a disk.
fn check_snapshot(name: &str, label: &str) -> Result<()> {
    let disk = own_disk(name)?;
    let snapshot = disk.snapshot_of(label);
    if snapshot.exists()? || !inventory::users(config::configuration()?.as_ref(), &snapshot.path()).is_empty()
    {
        bail!("{} already exists; choose another label", snapshot.path().display());
    }
    disk.check_snapshot()
}
