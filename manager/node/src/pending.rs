//! Lists the pending changes that this node knows, and applies those that are meant for it.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use palisade_conf::hostnames_equal;
use palisade_control::{ConnectionState, DiskState, Role};
use palisade_os::file;
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::disk_bytes;
use palisade_volume::config::{self, is_local};
use palisade_volume::storage::Disk;
use palisade_volume::storage::snapshots::Snapshot;
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::action::{self, Action, Pending, Update};
use crate::listing::{self, Listing};
use crate::message::{Change, IntentRecord};
use crate::state::is_in_use;
use crate::wipe::{self, Contents, Remainder, Seen};
use crate::{backup, generations, intent, leftover, manager, options, remove, rename, restore, tasks, tool};

/// Those of release 0.2.0. `palisade-pending.service` runs while this directory has files.
const CHANGES: Store = Store("/var/lib/palisade/pending");

/// The IDs of the changes that this node has applied. A holder that was down may offer one of them again.
const APPLIED: &str = "/var/lib/palisade/applied";
const APPLIED_MAX: usize = 4096;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Answer: a [`Listing`].
    Survey,
    /// Stores a change of release 0.2.0, or removes it if no node lacks it.
    Store(Box<Pending>),
    /// Answer: what the administrator should know, if anything.
    Apply(Box<Pending>),
    /// Records the change with this ID as applied.
    Skip(String),
    /// Connects to a peer if the connection is StandAlone.
    Reconnect { volume: String, peer: String },
    /// Answer: the generations that the local copy of this volume knows.
    Generations(String),
    /// Answer: the [`Contents`] of the local copy of this volume.
    Contents(String),
    /// Answer: the identity of the local copy of this volume, if there is one.
    Identity(String),
    /// Answer: the deleted volumes of this name that the node knows.
    Deletions(String),
}

pub fn execute(task: Task) -> Result<Value> {
    match task {
        Task::Survey => {
            // If it does not start, the other nodes have the changes too, and 'palisade status' warns.
            let _ = manager::is_set_up().then(manager::start);
            return Ok(serde_json::to_value(listing())?);
        }
        Task::Generations(volume) => return Ok(generations::read(&volume)?.into()),
        Task::Contents(volume) => return Ok(serde_json::to_value(wipe::contents(&volume))?),
        Task::Identity(volume) => return Ok(leftover::identity(&volume).into()),
        Task::Deletions(volume) => return Ok(serde_json::to_value(leftover::deletions(Some(&volume)))?),
        Task::Apply(change) => return Ok(apply_once(&change)?.into()),
        Task::Store(change) if change.nodes.is_empty() => remove(&change)?,
        Task::Store(change) => store(&change)?,
        Task::Skip(id) => record_applied([id])?,
        Task::Reconnect { volume, peer } => reconnect(&volume, &peer)?,
    }
    Ok(Value::Null)
}

fn listing() -> Listing {
    let record = manager::peek(&palisade_api::call::changes()).unwrap_or_default();
    let is_recorded = |id: &String| record.version::<palisade_record::change::Change>(id).is_some();
    Listing { applied: applied().into_iter().filter(is_recorded).collect(), record, files: in_files() }
}

/// The changes that this node knows, oldest first.
pub fn all() -> Vec<Pending> {
    listing::combine(&[(palisade_os::hostname(), listing())])
}

/// The changes of release 0.2.0.
pub fn in_files() -> Vec<Pending> {
    CHANGES.all()
}

pub fn damaged_records() -> Vec<Damaged> {
    CHANGES.damaged::<Pending>(
        "copy it from another node, or remove it and let 'palisade doctor' compare the nodes when all are up",
    )
}

pub fn store(change: &Pending) -> Result<()> {
    CHANGES.write(&change.id, change)
}

pub fn remove(change: &Pending) -> Result<()> {
    CHANGES.remove(&change.id)
}

/// Has systemd deliver the changes in files. Without it, the next command does.
pub fn start_retries() {
    if tool::has_systemd() && !in_files().is_empty() {
        let _ = tool::run("systemctl", &["start", "--no-block", "palisade-pending.service"]);
    }
}

fn applied() -> Vec<String> {
    let text = file::read_text(APPLIED.as_ref(), 64 * APPLIED_MAX as u64).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn record_applied(ids: impl IntoIterator<Item = String>) -> Result<()> {
    let mut applied = applied();
    applied.extend(ids);
    applied.drain(..applied.len().saturating_sub(APPLIED_MAX));
    Ok(file::replace(Path::new(APPLIED), applied.join("\n") + "\n", file::PRIVATE)?)
}

fn apply_once(change: &Pending) -> Result<Option<String>> {
    if applied().contains(&change.id) {
        return Ok(None);
    }
    // At boot, a pool may be mounted later than this runs.
    change.action.volume().map(tasks::check_pool).transpose()?;
    let remark = match &change.action {
        // A record from a backup has changes for volumes that are long gone.
        _ if is_for_namesake(change) => None,
        // A later volume of this name must not inherit them.
        Action::Snapshots { volume, .. }
        | Action::Backups { volume, .. }
        | Action::CopyBackups { volume, .. }
            if !is_configured(volume)? =>
        {
            None
        }
        Action::CopyBackups { volume, .. } => bail!(
            "no reachable replica has the new settings; wait for one, or repeat 'palisade backup set {volume}' with its options"
        ),
        Action::Unknown { .. } => {
            bail!("a later release has made this change; upgrade Palisade on all nodes")
        }
        Action::Update(update) => apply(update, change.remainder.as_ref())?,
        Action::Delete { volume, before, .. } if is_only_begun(volume, before)? => {
            ensure!(wipe::contents(volume) != Contents::Data, wipe::written_since(volume));
            forget_service_command(volume)?;
            remove::run(volume, false).map(|()| None)?
        }
        Action::Delete { volume, before, generations } => {
            if checked_file(volume, &[before])?.is_some() || is_being_removed(volume)? {
                Seen { identity: None, generations: generations.clone() }.check(volume)?;
            }
            let state = tool::state(volume)?;
            let mut peers = state.iter().flat_map(|state| &state.connections);
            if let Some(user) = peers.find(|peer| peer.peer_role == Role::Primary) {
                bail!("'{volume}' is in use on {}; unmount it or stop its users there", user.name);
            }
            // Its peers are gone, so its users would wait forever, and could not even be killed.
            if state.is_some_and(|state| state.role == Role::Primary && state.suspended_quorum)
                && is_configured(volume)?
            {
                tool::drbdsetup(&["secondary", "--force", volume])?;
            }
            forget_service_command(volume)?;
            leave(volume, false)?
        }
        Action::Rename(change) => rename::apply(change).map(|()| None)?,
        Action::DeleteDisk(stale) => stale.apply(change).map(|()| None)?,
        Action::Join(_) => bail!("a node cannot add itself to a volume"),
        Action::Snapshots { volume, change } => crate::snapshot::apply(volume, change)?,
        Action::Restore { volume, change } => restore::record::apply(volume, change).map(|()| None)?,
        Action::EndRecovery { volume } => backup::recover::BEGUN.remove(volume).map(|()| None)?,
        Action::Backups { volume, settings } => backup::settings::store(volume, settings.as_ref())?,
        Action::LeaveCluster { key, members } => crate::cluster::leave(key.as_deref(), members)?,
    };
    record_applied(change.reverts.iter().chain([&change.id]).cloned())?;
    Ok(remark)
}

fn is_for_namesake(Pending { action, identity, .. }: &Pending) -> bool {
    let is_other =
        |name| tasks::file(name).is_ok_and(|(_, text)| edit::is_namesake(name, &text, identity.as_deref()));
    action.volume().is_some_and(is_other)
}

/// Whether this node was creating the volume with these words, and had not come as far as any data. It may have no file yet.
fn is_only_begun(volume: &str, words: &[String]) -> Result<bool> {
    Ok(intent::read(volume)?.is_some_and(|begun| {
        begun.change == Change::Create
            && !begun.is_committed
            && edit::words(volume, &begun.text).is_ok_and(|own| own == words)
    }))
}

fn is_configured(volume: &str) -> Result<bool> {
    Ok(config::configuration()?.is_some_and(|config| config.resource(volume).is_some()))
}

/// The text of a volume's file; `None` if this node does not have the volume. Fails unless it has the expected words.
fn checked_file(volume: &str, expected: &[&Vec<String>]) -> Result<Option<String>> {
    if !is_configured(volume)? {
        return Ok(None);
    }
    let (path, text) = tasks::file(volume)?;
    if !expected.contains(&&edit::words(volume, &text)?) {
        bail!(
            "{} is not the file that this change was made for; make the change by hand if it is still wanted, then run 'palisade node forget {} --volume {volume}'",
            path.display(),
            palisade_os::hostname()
        );
    }
    Ok(Some(text))
}

fn apply(update: &Update, remainder: Option<&Remainder>) -> Result<Option<String>> {
    let name = &update.volume;
    let text = checked_file(
        name,
        &Vec::from_iter(update.also_before.iter().chain([&update.before, &update.after])),
    )?;
    if !update.members.iter().any(|member| is_local(member)) {
        let before = crate::snapshot::list(name).ok();
        let has_disk = wipe::disk_path(name).is_some();
        let objection =
            (has_disk && !update.keeps_disk).then(|| check_needless(update, remainder).err()).flatten();
        let kept = leave(name, update.keeps_disk || objection.is_some())?;
        let remark = kept.map(|kept| objection.map_or_default(|why| format!("{why:#}, so ")) + &kept);
        let snapshots = before.and_then(|(disk, snapshots)| kept_snapshots(name, &disk, &snapshots));
        return Ok(remark.into_iter().chain(snapshots).reduce(|one, other| format!("{one}; {other}")));
    }
    // A node that was reinstalled gets the current file from `palisade node replace`.
    let Some(old) = text else { return Ok(None) };
    let is_edited = edit::words(name, &old)? == update.after;
    let own = update.own_edits.iter().find(|(node, _)| is_local(node));
    let edits = own.map_or(&update.edits, |(_, edits)| edits);
    let new = if is_edited { old.clone() } else { edit::apply(name, &old, edits)? };
    let state = tool::state(name)?;
    // Before the file changes: after a crash, it must still tell which nodes to forget.
    for gone in edit::read(name, &old)?.members.iter().filter(|member| !update.members.contains(&member.host))
    {
        forget(name, &gone.host, gone.id, state.is_some());
    }
    let is_attached = state
        .as_ref()
        .is_some_and(|state| state.devices.iter().all(|one| one.disk_state != DiskState::Diskless));
    let size = action::new_size(edits);
    if let Some(bytes) = size
        && tasks::own_disk_path(name)?.is_some()
    {
        // First, so that a pool without space costs no replica.
        tasks::own_disk(name)?.grow(disk_bytes(bytes))?;
        // A node cannot resize on its own, but an attach finds the larger disk.
        if is_attached {
            tool::drbdadm(&["detach", name])?;
        }
    }
    if new != old {
        // Otherwise a new resync rate would make an interrupted join start over.
        if let Some(begun) =
            intent::read(name)?.filter(|begun| begun.text == old && edits.iter().all(options::is_tuning))
        {
            intent::write(&IntentRecord { text: new.clone(), ..begun })?;
        }
        file::edit(&tasks::file(name)?.0, &new)?;
    }
    match state {
        None => drop(tool::reload_tiebreaker()?),
        // An earlier attempt to grow it may have left the disk detached.
        Some(_) if is_attached || size.is_some() => drop(tool::drbdadm(&["adjust", name])?),
        // A disk that has failed, or was detached on purpose, stays detached.
        Some(_) => drop(tool::drbdadm(&["adjust", "--skip-disk", name])?),
    }
    if update.edits.iter().any(|edit| matches!(edit, Edit::RemoveServiceOptions)) {
        forget_service_command(name)?;
        tool::systemctl("enable", name)?;
        tool::queue_job("start", name)?;
    }
    Ok(None)
}

/// Fails if the volume may still need the disk of this node, which leaves it.
fn check_needless(update: &Update, remainder: Option<&Remainder>) -> Result<()> {
    let name = &update.volume;
    if let Some(known) = &update.generations {
        ensure!(generations::is_among(name, known)?, "'{name}' may have been written here after the command");
    }
    wipe::check_spare(name, remainder.map(|remainder| &remainder.reports), |node| !is_local(node))
}

/// Names the snapshots that outlive the replica, because no command shows or deletes them afterwards.
fn kept_snapshots(volume: &str, disk: &Disk, before: &[Snapshot]) -> Option<String> {
    let left = disk.snapshots().ok()?;
    let kept = before.iter().filter(|one| left.iter().any(|other| other.is_same(one)));
    let names = Vec::from_iter(kept.map(|one| one.name.as_str())).join(", ");
    (!names.is_empty()).then(|| {
        format!("these snapshots were kept, and no longer belong to '{volume}'; remove those that you do not need: {names}")
    })
}

/// This node may have failed during the command that another node has finished.
fn forget_service_command(name: &str) -> Result<()> {
    crate::service::execute(crate::service::Task::RemoveIntent(name.to_owned())).map(drop)
}

/// A peer that stays in the metadata counts for quorum and limits the size. Both steps fail if they were done before, or if
/// the peer has never connected.
fn forget(volume: &str, host: &str, id: u32, is_up: bool) {
    if is_up {
        for verb in ["del-peer", "forget-peer"] {
            let _ = tool::drbdsetup(&[verb, volume, &id.to_string()]);
        }
    } else {
        let _ = tool::drbdadm(&["forget-peer", "--force", &format!("{volume}:{host}")]);
    }
}

fn is_being_removed(volume: &str) -> Result<bool> {
    Ok(intent::read(volume)?.is_some_and(|record| record.change == Change::Delete))
}

fn leave(volume: &str, keeps_disk: bool) -> Result<Option<String>> {
    // Without its file, only the rest of an interrupted removal belongs to this volume.
    if tasks::file(volume).is_err() && !is_being_removed(volume)? {
        return Ok(None);
    }
    if tool::after_probes(|| tool::state(volume))?.as_ref().is_some_and(is_in_use) {
        if keeps_disk && !matches!(tasks::own_disk_path(volume), Ok(None)) {
            bail!(
                "'{volume}' is still in use on this removed node, and no other node has what it wrote since; copy what you need, then unmount it or stop its users there"
            );
        }
        bail!("'{volume}' is in use; unmount it or stop its users there");
    }
    let kept =
        if keeps_disk { remove::all_but_disk(volume)? } else { remove::run(volume, true).map(|()| None)? };
    tool::queue_job("stop", volume)?;
    Ok(kept.map(|disk| format!("{} was kept; remove it if you do not need its old data", disk.display())))
}

fn reconnect(volume: &str, peer: &str) -> Result<()> {
    let peers = tool::state(volume)?.map_or_default(|state| state.connections);
    let is_given_up = peers.iter().any(|one| {
        hostnames_equal(&one.name, peer)
            && one.connection_state == ConnectionState::StandAlone
            && !one.split_brain
    });
    if is_given_up {
        tool::drbdadm(&["connect", &format!("{volume}:{peer}")])?;
    }
    Ok(())
}
