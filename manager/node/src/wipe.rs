//! What this node checks before it destroys a disk. A decision may be old when it arrives: the node was down, a plan had
//! slow steps, or the system disks were rolled back and the pools were not.
//!
//! | The disk goes because | It must be | And now |
//! | --- | --- | --- |
//! | the volume is deleted | as the command has [`Seen`] it | |
//! | the replica leaves, or was replaced | of a [generation](crate::generations) that the command knew | [all other replicas are current](check_spare) |
//! | a creation or a restore is resumed or undone | without [`Contents::Data`] | |

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use palisade_metadata::{Superblock, UUID_JUST_CREATED};
use palisade_ui::text::listed;
use palisade_volume::storage::snapshots::Tag;
use palisade_volume::storage::{self, Disk};
use serde::{Deserialize, Serialize};

use crate::reports::Reports;
use crate::restore::blocks::MARKER;
use crate::{generations, intent, leftover, tasks};

/// A copy as a command found it when it decided to delete the volume. What it could not read is `None`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Seen {
    pub identity: Option<String>,
    pub generations: Option<BTreeSet<u64>>,
}

/// The volume on its other nodes. The sender reads it for each attempt, because a task opens no session. It is never stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Remainder {
    pub reports: Reports,
    pub snapshots: Vec<Tag>,
}

/// What a disk says of itself, whatever the records of its node say.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contents {
    /// It is missing, or no Primary has used it.
    Blank,
    /// A restore has begun to overwrite it, and has not finished.
    HalfRestored,
    Data,
}

impl Seen {
    /// Fails if this node's copy is another volume, or has been written since.
    pub fn check(&self, volume: &str) -> Result<()> {
        let found = self.identity.as_ref().and_then(|_| leftover::identity(volume));
        ensure!(
            found.is_none() || found == self.identity,
            "'{volume}' is no longer the volume that the command was for; it was not removed"
        );
        match &self.generations {
            Some(known) if !generations::is_among(volume, known)? => Err(written_since(volume)),
            _ => Ok(()),
        }
    }
}

/// Why a deletion leaves this node's copy.
pub fn written_since(volume: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "'{volume}' may have been written here after the command; run 'palisade volume delete {volume}' on {0} to delete it anyway, or 'palisade node forget {0} --volume {volume}' to keep it",
        palisade_os::hostname()
    )
}

/// Fails unless the volume has replicas that `stay`, and all of them are current.
pub fn check_spare(volume: &str, reports: Option<&Reports>, stay: impl Fn(&str) -> bool) -> Result<()> {
    let (current, others) = reports.map_or_default(|reports| reports.copies(stay));
    if !others.is_empty() {
        bail!("'{volume}' has no current copy on {}", listed(others));
    }
    ensure!(!current.is_empty(), "no other replica of '{volume}' is known to be current");
    Ok(())
}

/// This node's disk of a volume, which an interrupted command may have left without a resource file.
pub fn disk_path(volume: &str) -> Option<PathBuf> {
    let recorded = || intent::read(volume).ok()??.disk.as_ref().map(Disk::path);
    tasks::own_disk_path(volume).ok().flatten().or_else(recorded)
}

pub fn contents(volume: &str) -> Contents {
    let Some(path) = disk_path(volume) else { return Contents::Blank };
    let mut start = [0; MARKER.len()];
    if File::open(&path).and_then(|mut disk| disk.read_exact(&mut start)).is_ok() && start == MARKER {
        Contents::HalfRestored
    } else if storage::superblock(&path).as_ref().is_some_and(may_be_written) {
        Contents::Data
    } else {
        Contents::Blank
    }
}

/// Only a roster tells a volume that was initialized from one that was also used.
fn may_be_written(superblock: &Superblock) -> bool {
    match generations::ancestry(superblock) {
        Some(ancestry) => ancestry.has_writes(),
        None => ![0, UUID_JUST_CREATED].contains(&generations::current(superblock)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_control::{
        ConnectionState, ConnectionStatus, DeviceStatus, DiskState, PeerDeviceStatus, ReplicationState,
        ResourceStatus, Role,
    };
    use palisade_volume::config::layout::Member;

    const NAMES: [&str; 3] = ["alice", "bob", "dave"];

    /// Three connected replicas with these disks. `None` is a node that is down.
    fn reports(disks: [Option<DiskState>; 3]) -> Reports {
        let state = |own: usize| {
            let mut state = ResourceStatus::new("web".to_owned(), own as i32, Role::Secondary);
            state.devices.push(DeviceStatus::new(0, 100, disks[own]?));
            state.connections.extend((0..3).filter(|id| *id != own).filter_map(|id| {
                let name = NAMES[id].to_owned();
                Some(ConnectionStatus {
                    peer_devices: vec![PeerDeviceStatus::new(0, ReplicationState::Established, disks[id]?)],
                    ..ConnectionStatus::new(id as i32, name, ConnectionState::Connected, Role::Secondary)
                })
            }));
            Some((NAMES[own].to_owned(), Some(state)))
        };
        let member = |id: usize| Member {
            host: NAMES[id].to_owned(),
            id: id as u32,
            address: [10, 0, 0, 1].into(),
            port: 7790,
            disk: Some("/dev/vg0/web".into()),
            is_async: false,
        };
        Reports {
            members: (0..3).map(member).collect(),
            states: (0..3).filter_map(state).collect(),
            lost_disks: [].into(),
        }
    }

    #[test]
    fn a_copy_is_spare_only_while_all_that_stay_are_current() {
        let (good, resyncs) = (Some(DiskState::UpToDate), Some(DiskState::Inconsistent));
        let refusal = |reports: Option<&Reports>| {
            check_spare("web", reports, |node| node != "bob").err().map_or_default(|why| why.to_string())
        };
        let changed = |change: fn(&mut Reports)| {
            let mut reports = reports([good; 3]);
            change(&mut reports);
            refusal(Some(&reports))
        };
        assert_eq!(refusal(Some(&reports([good, None, good]))), "");
        assert_eq!(changed(|reports| drop(reports.states.remove("alice"))), "", "its peers speak for it");

        let without_alice = "'web' has no current copy on alice";
        assert_eq!(refusal(Some(&reports([resyncs, good, good]))), without_alice);
        assert_eq!(refusal(Some(&reports([None, good, good]))), without_alice);
        assert_eq!(changed(|reports| reports.lost_disks = ["alice".to_owned()].into()), without_alice);
        let without_quorum = changed(|reports| {
            reports.states.values_mut().flatten().for_each(|one| one.devices[0].quorum = false);
        });
        assert_eq!(without_quorum, "'web' has no current copy on alice, dave");
        assert_eq!(refusal(None), "no other replica of 'web' is known to be current");
    }
}
