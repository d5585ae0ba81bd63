//! Removes a volume from this node: its disk, its section of the configuration and its unit link, and nothing else.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use palisade_api::holders;
use palisade_conf::{Config, HostIdentity, HostKind, Resource};
use palisade_control::{EngineRecord, socket_path, vhost};
use palisade_export::{Orphan, users_of_dead};
use palisade_metadata::newer::Newer;
use palisade_metadata::note;
use palisade_os::file;
use palisade_os::lock::Lock;
use palisade_ui::text::listed;
use palisade_volume::config::layout::{self, Layout};
use palisade_volume::config::{self, edit};
use palisade_volume::storage::Disk;

use crate::message::{Change, IntentRecord};
use crate::snapshot::{attach, schedule};
use crate::{degraded, intent, inventory, merge, restore, tasks, tool};

/// Fails if the volume cannot be removed with its data, or if another resource needs it. Returns the path of a disk that
/// the configuration names and that would not be removed.
pub fn check(name: &str) -> Result<Option<PathBuf>> {
    let config = config::configuration()?;
    let Some(record) = plan(name, true, config.as_ref())? else { return Ok(None) };
    check_others(&record, config.as_ref())?;
    check_users_without_engine(name, record.layout.minor)?;
    match &record.disk {
        Some(disk) => disk.check_remove().map(|()| None),
        None => Ok(layout::own_path(&record.layout)),
    }
}

/// Fails if the engine has died and the volume still has users. No status shows those.
fn check_users_without_engine(name: &str, minor: u32) -> Result<()> {
    let left = EngineRecord::read(&EngineRecord::path(&socket_path(name)));
    let has_guest = left.ok().flatten().is_some_and(|left| !left.guests.is_empty());
    ensure!(
        !Orphan::find(minor).is_some_and(|device| has_guest || device.is_used()),
        "'{name}' is in use, and its device waits for a new engine; stop its users, and retry"
    );
    if tool::state(name)?.is_some() {
        return Ok(());
    }
    let users = users_of_dead(minor);
    ensure!(
        users.is_empty(),
        "the engine of '{name}' has died, but its device is still in use: {}; stop those users, and retry",
        listed(users.iter().map(ToString::to_string))
    );
    ensure!(
        !has_guest,
        "the engine of '{name}' died under a guest; stop the guest, run 'palisade drbdadm up {name}', and retry"
    );
    Ok(())
}

/// Removes what there is of the volume. Without `data`, only a volume that was begun and holds none.
pub fn run(name: &str, data: bool) -> Result<()> {
    let config = config::configuration()?;
    match plan(name, data, config.as_ref())? {
        Some(record) => execute(&record, config),
        // A restore as a new volume is recorded before the volume is.
        None if data => forget_records(name),
        None => Ok(()),
    }
}

/// Removes what this node stores about the snapshots, backups, restores, merges and missing nodes of a volume.
fn forget_records(name: &str) -> Result<()> {
    degraded::forget(name)?;
    schedule::store(name, None)?;
    crate::backup::forget(name)?;
    merge::record::forget(name)?;
    restore::record::forget(name)
}

/// Removes the volume from this node, but leaves its disk. Returns the path of that disk.
pub fn all_but_disk(name: &str) -> Result<Option<PathBuf>> {
    let config = config::configuration()?;
    let Some(record) = plan(name, true, config.as_ref())? else { return Ok(None) };
    let disk = record.disk.as_ref().map(Disk::path);
    execute(&IntentRecord { disk: None, ..record }, config).map(|()| disk)
}

fn execute(record: &IntentRecord, config: Option<Config>) -> Result<()> {
    let name = &record.layout.name;
    check_others(record, config.as_ref())?;
    intent::write(record)?;
    let runs = tool::take_down(name)?;
    tool::remove_boot_links(name)?;
    if config.is_some_and(|config| config.resource(name).is_some()) {
        let (path, text) = tasks::file(name)?;
        match edit::without_resource(name, &text)? {
            Some(rest) => file::edit(&path, &rest)?,
            // An include that names the file would fail without it.
            None if path.extension().is_none_or(|end| end != "res") => file::edit(&path, "")?,
            None => file::remove(&path)?,
        }
    } else if !record.text.is_empty()
        && fs::read(inventory::file_of(name)).is_ok_and(|text| text == record.text.as_bytes())
    {
        // It was written, and drbd.conf does not include it.
        file::remove(&inventory::file_of(name))?;
    }
    match &record.disk {
        Some(disk) => {
            attach::detach_all(disk, name)?;
            record
                .seed
                .iter()
                .filter(|_| !record.is_committed)
                .try_for_each(|seed| seed.delete_copies(disk))?;
            disk.remove()?;
            note::LocationHint::of(None, Some(record.layout.minor)).remove();
        }
        None if !runs => drop(tool::reload_tiebreaker()?),
        None => {}
    }
    // Another volume of that name has a past of its own.
    let _ = file::remove(&note::history_of(name));
    for file_of in [note::checkpoints_of, note::scrub_of, note::digests_of, note::undo_of] {
        let _ = file::remove(&file_of(record.layout.minor));
    }
    let _ = Newer::write(record.layout.minor, None);
    let _ = palisade_metadata::vote_file::remove(&palisade_metadata::vote_file::path_of(name));
    remove_runtime_files(name);
    if record.is_committed {
        set_guest_users_aside(name)?;
    }
    holders::release(name)?;
    forget_records(name)?;
    intent::remove(name)
}

/// Keeps the users that may connect to a volume from the next one of its name. An administrator may have written the file,
/// so it is not deleted.
pub fn set_guest_users_aside(name: &str) -> Result<()> {
    let path = vhost::user_file(name);
    if file::exists(&path) {
        let aside = path.with_added_extension("old");
        file::remove(&aside).and_then(|()| file::rename(&path, &aside))?;
    }
    Ok(())
}

/// Platforms never reuse a name, so these would pile up until the next boot.
fn remove_runtime_files(name: &str) {
    palisade_control::restart::forget(name);
    let socket = palisade_control::socket_path(name);
    let lock = palisade_control::lock_path(&socket);
    // The engine may still be exiting. One that was killed has left its sockets.
    if let Ok(_locked) = Lock::take(&lock, Duration::from_secs(1)) {
        let files = fs::read_dir(palisade_control::runtime_dir()).into_iter().flatten().flatten();
        let exports = files.filter(|file| is_export_socket(name, &file.file_name().to_string_lossy()));
        for path in exports.map(|file| file.path()).chain([socket, lock]) {
            let _ = file::remove(&path);
        }
    }
}

/// `web.0.nbd` belongs to `web`, and `web.0.0.nbd` to `web.0`.
fn is_export_socket(name: &str, file: &str) -> bool {
    let rest = file.strip_prefix(name).and_then(|rest| rest.strip_prefix('.')?.split_once('.'));
    matches!(rest, Some((volume, "nbd" | "vhost")) if volume.parse::<u16>().is_ok())
}

/// What there is to remove; `None` if there is nothing.
fn plan(name: &str, data: bool, config: Option<&Config>) -> Result<Option<IntentRecord>> {
    match intent::read(name)? {
        Some(begun) if !data && begun.change != Change::Delete && begun.is_committed => {
            Err(anyhow!("'{name}' may contain data; use 'palisade volume delete' to remove it"))
        }
        Some(begun) => {
            let disk = if begun.has_foreign_disk()? { None } else { begun.disk.clone() };
            Ok(Some(IntentRecord { change: Change::Delete, disk, ..begun }))
        }
        None if !data => Ok(None),
        None => {
            let Some(resource) = config.and_then(|config| config.resource(name)) else { return Ok(None) };
            let layout = Layout::of(resource)?;
            let mut disk = layout::own_path(&layout).map(|path| disk_at(&path)).transpose()?.flatten();
            if !tasks::is_attached(name)?
                && disk.as_ref().is_some_and(|disk| lacks_metadata(resource, &disk.path()))
            {
                disk = None;
            }
            Ok(Some(IntentRecord {
                has_metadata: true,
                is_committed: true,
                ..IntentRecord::new(Change::Delete, layout, String::new(), disk)
            }))
        }
    }
}

/// `None` if the disk is gone, or is in no pool. An inactive logical volume has no path either, but LVM knows it.
fn disk_at(path: &Path) -> Result<Option<Disk>> {
    match Disk::at(path) {
        Err(_) if !path.exists() || Disk::is_outside_pools(path) => Ok(None),
        disk => disk.map(Some),
    }
}

/// Whether a file at the path of a detached disk is something else: it should end with metadata, and does not.
fn lacks_metadata(resource: &Resource, path: &Path) -> bool {
    inventory::is_metadata_internal(resource) && path.is_file() && !inventory::has_metadata(path)
}

fn check_others(record: &IntentRecord, config: Option<&Config>) -> Result<()> {
    let name = &record.layout.name;
    if let Some(path) = record.disk.as_ref().map(Disk::path)
        && let Some(other) = inventory::users(config, &path).into_iter().find(|other| other != name)
    {
        bail!("{} is also used by resource '{other}'", path.display());
    }
    let mut others = config.into_iter().flat_map(Config::resources).filter(|other| other.name != *name);
    match others.find(|other| refers_to(other, &record.layout)) {
        Some(other) => Err(anyhow!(
            "'{}' refers to '{name}' in {}; remove that reference first",
            other.name,
            other.at.file()
        )),
        None => Ok(()),
    }
}

/// Whether a resource is stacked on another one, or resyncs after it.
fn refers_to(resource: &Resource, layout: &Layout) -> bool {
    let name = &layout.name;
    let host = palisade_os::hostname();
    let view = resource.view_as(&HostIdentity { name: host, addresses: Vec::new() }).ok();
    let volumes = view.iter().flat_map(|view| &view.volumes);
    let mut after = volumes.filter_map(|volume| volume.attach_options.value("resync-after"));
    after.any(|minor| minor == layout.minor.to_string())
        || resource
            .body
            .hosts
            .iter()
            .any(|host| matches!(&host.kind, HostKind::Stacked { lower, .. } if lower == name))
}
