//! What an engine remembers of its resource's past: since when states last, when this node was Primary, and what the last
//! verify found. The kernel's DRBD remembers none of it.

use std::collections::BTreeMap;
use std::io::{self};
use std::path::Path;

use palisade_os::file;
use serde::{Deserialize, Serialize};

use crate::{
    ConnectionState, ConnectionStatus, DiskState, LagStatus, ReplicationState, ResourceStatus, Role,
};

/// How many times as Primary are remembered.
const TERMS_MAX: usize = 16;

/// Thirty peers with a thousand volumes each stay below.
const BYTES_MAX: u64 = 4 << 20;

/// The past of a resource on one node. All times are seconds since 1970 by the clock of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct History {
    /// Since when the node has its role.
    pub role_since: u64,
    /// State of each volume's disk, and since when.
    pub disks: BTreeMap<u16, (DiskState, u64)>,
    /// Peers by node id.
    pub peers: BTreeMap<i32, PeerHistory>,
    /// When this node was Primary, the oldest first.
    pub primary: Vec<Term>,
    /// What was last known of the asynchronous replicas, by volume and node id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lags: BTreeMap<u16, BTreeMap<i32, LagStatus>>,
}

/// What is remembered of a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PeerHistory {
    /// Its name. Another node may get its ID later.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Both nodes replicate to each other.
    pub together: bool,
    /// Since when they do, or do not.
    pub since: u64,
    /// The last verify of each volume.
    pub verified: BTreeMap<u16, Verified>,
    /// When the connection has failed recently. A disconnect by either node is no failure, nor is an upgrade.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<u64>,
}

impl PeerHistory {
    /// How long a failure is remembered.
    pub const RECENT_SECONDS: u64 = 600;

    /// How often the connection has failed in that time.
    #[must_use]
    pub fn recent_failures(&self, now: u64) -> usize {
        self.failures.iter().filter(|at| now.saturating_sub(**at) < Self::RECENT_SECONDS).count()
    }
}

/// A time as Primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Term {
    /// When it began.
    pub from: u64,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<u64>,
    /// The engine was lost as Primary: it ended at some moment before `until`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
}

/// How a verify ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Verified {
    /// When it ended.
    pub at: u64,
    /// It came to its end. Otherwise it was interrupted.
    pub complete: bool,
    /// KiB that differed.
    pub differed: u64,
}

/// How soon the file has to have what has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Nothing has changed that the next engine should know.
    None,
    /// It is enough if the file has it in the end.
    Later,
    /// Who lost whom: that may be asked for after a power failure, but must not slow down the failover that follows.
    Soon,
    /// Who was Primary, which `split-brain` commands rely on.
    Now,
}

impl History {
    /// What the engine of a resource left. `None` without a file, or with one that cannot be read.
    #[must_use]
    pub fn read(path: &Path) -> Option<Self> {
        let text = file::read_text(path, BYTES_MAX)?;
        serde_json::from_str(&text).ok()
    }

    /// Replaces the file. With `lasts` it is on stable storage then.
    ///
    /// # Errors
    /// Of the file system.
    pub fn write(&self, path: &Path, lasts: bool) -> io::Result<()> {
        let text = serde_json::to_string(self)?;
        if lasts {
            return Ok(file::replace(path, text, file::PUBLIC)?);
        }
        path.parent().map_or(Ok(()), file::create_dirs)?;
        Ok(file::replace_unsynced(path, text, file::PUBLIC)?)
    }

    /// What a new engine goes on with: states of the past engine are over.
    #[must_use]
    pub fn after_a_restart(mut self, now: u64) -> Self {
        if let Some(term) = self.primary.last_mut().filter(|term| term.until.is_none()) {
            (term.until, term.lost) = (Some(now), true);
        }
        for peer in self.peers.values_mut().filter(|peer| peer.together) {
            (peer.together, peer.since) = (false, now);
        }
        Self { role_since: now, disks: BTreeMap::new(), ..self }
    }

    /// Takes the states of this moment.
    pub fn pass(&mut self, status: &ResourceStatus, now: u64) -> Urgency {
        let mut urgency = Urgency::None;
        if self.is_primary() != (status.role == Role::Primary) || self.role_since == 0 {
            self.role_since = now;
            if let Some(term) = self.primary.last_mut().filter(|term| term.until.is_none()) {
                (term.until, urgency) = (Some(now), Urgency::Now);
            } else if status.role == Role::Primary {
                self.primary.push(Term { from: now, until: None, lost: false });
                urgency = Urgency::Now;
            }
            let forgotten = self.primary.len().saturating_sub(TERMS_MAX);
            self.primary.drain(..forgotten);
        }
        let disk = |device: &crate::DeviceStatus| (device.volume, device.disk_state);
        let disks: BTreeMap<u16, DiskState> = status.devices.iter().map(disk).collect();
        let old = std::mem::take(&mut self.disks);
        let since = |volume: &u16, state: DiskState| {
            old.get(volume).filter(|(was, _)| *was == state).map_or(now, |(_, since)| *since)
        };
        self.disks = disks.into_iter().map(|(v, state)| (v, (state, since(&v, state)))).collect();
        // An engine that begins has no peers yet: those of the file stay.
        for connection in &status.connections {
            let peer = self.peers.entry(connection.peer_node_id).or_default();
            if peer.name != connection.name && !connection.name.is_empty() {
                if !peer.name.is_empty() {
                    *peer = PeerHistory::default();
                }
                peer.name.clone_from(&connection.name);
            }
            let together = are_together(connection);
            if peer.together != together || peer.since == 0 {
                urgency = urgency.max(if peer.together { Urgency::Soon } else { Urgency::Later });
                (peer.together, peer.since) = (together, now);
            }
        }
        urgency
    }

    /// Remembers the lags of this moment. It is urgent that a replica has got its first time, or has lost it.
    pub fn note_lags(&mut self, status: &ResourceStatus) -> Urgency {
        let mut urgency = Urgency::None;
        for (volume, roster) in &status.obstacles.rosters {
            let known = self.lags.entry(*volume).or_default();
            known.retain(|node, _| !roster.holders.contains(node));
            for lag in &roster.lags {
                let has_time = |lag: &LagStatus| lag.complete_at.is_some();
                if known.insert(lag.node, *lag).is_none_or(|old| has_time(&old) != has_time(lag)) {
                    urgency = Urgency::Soon;
                }
            }
        }
        urgency
    }

    /// Fills in what only the past can tell: since when a replica has lacked writes.
    pub fn complete_lags(&self, status: &mut ResourceStatus, now: u64) {
        for (volume, roster) in &mut status.obstacles.rosters {
            for lag in &mut roster.lags {
                let Some(known) = self.lags.get(volume).and_then(|known| known.get(&lag.node)) else {
                    continue;
                };
                lag.restored |= known.restored && lag.complete_at.is_none();
                if lag.restored {
                    continue;
                }
                // That it once lacked nothing says nothing about now.
                lag.bytes = lag.bytes.or(known.bytes.filter(|bytes| *bytes > 0));
                lag.complete_at = lag.complete_at.or(known.complete_at);
                lag.seconds = lag.seconds.or(lag.complete_at.map(|at| now.saturating_sub(at)));
            }
        }
    }

    /// Notes the connections that have just failed. Their states do not last until [`Self::pass`].
    pub fn note_failures(&mut self, step: &ResourceStatus, now: u64) {
        use ConnectionState::{BrokenPipe, NetworkFailure, ProtocolError, Timeout};
        let failed = step.connections.iter().filter(|one| {
            matches!(one.connection_state, Timeout | BrokenPipe | NetworkFailure | ProtocolError)
        });
        for connection in failed {
            let peer = self.peers.get_mut(&connection.peer_node_id);
            if let Some(peer) = peer.filter(|peer| peer.together && peer.failures.last() != Some(&now)) {
                peer.failures.retain(|at| (0..PeerHistory::RECENT_SECONDS).contains(&now.wrapping_sub(*at)));
                peer.failures.push(now);
            }
        }
    }

    fn is_primary(&self) -> bool {
        self.primary.last().is_some_and(|term| term.until.is_none())
    }
}

/// A peer that connects to compare its data only is not together with this node.
fn are_together(connection: &ConnectionStatus) -> bool {
    let replicates = |state| state != ReplicationState::Off;
    connection.connection_state == ConnectionState::Connected
        && (connection.peer_devices.is_empty()
            || connection.peer_devices.iter().any(|device| replicates(device.replication_state)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(role: &str, connection: &str, replication: &str) -> ResourceStatus {
        let text = format!(
            r#"[{{"name": "r0", "role": "{role}", "devices": [{{"volume": 0, "minor": 0, "disk-state": "UpToDate"}}],
                "connections": [{{"peer-node-id": 1, "connection-state": "{connection}", "peer-role": "Secondary",
                "peer_devices": [{{"volume": 0, "replication-state": "{replication}", "peer-disk-state": "UpToDate"}}]}}]}}]"#
        );
        ResourceStatus::read_all(&text).unwrap().remove(0)
    }

    #[test]
    fn times_begin_with_their_states() {
        let mut history = History::default();
        let steps = [
            (10, "Secondary", "Connecting", "Off", Urgency::Later),
            (20, "Secondary", "Connected", "Off", Urgency::None),
            (21, "Secondary", "Connected", "Established", Urgency::Later),
            (30, "Primary", "Connected", "SyncSource", Urgency::Now),
            (40, "Primary", "Unconnected", "Off", Urgency::Soon),
            (45, "Primary", "Connecting", "Off", Urgency::None),
            (50, "Secondary", "StandAlone", "Off", Urgency::Now),
        ];
        for (now, role, connection, replication, urgency) in steps {
            assert_eq!(history.pass(&status(role, connection, replication), now), urgency, "{now}");
        }
        assert_eq!(history.primary, [Term { from: 30, until: Some(50), lost: false }]);
        assert_eq!((history.role_since, history.disks[&0]), (50, (DiskState::UpToDate, 10)));
        assert_eq!((history.peers[&1].together, history.peers[&1].since), (false, 40));

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/r0.history");
        assert_eq!(History::read(&path), None);
        history.write(&path, true).unwrap();
        assert_eq!(History::read(&path), Some(history));
        std::fs::write(&path, "{").unwrap();
        assert_eq!(History::read(&path), None);
    }

    #[test]
    fn a_node_does_not_inherit_the_past_of_its_id() {
        let (mut history, mut status) = (History::default(), status("Secondary", "Connecting", "Off"));
        for (name, now, since) in [("bob", 10, 10), ("bob", 20, 10), ("dave", 30, 30)] {
            status.connections[0].name = name.to_owned();
            history.pass(&status, now);
            assert_eq!(history.peers[&1].since, since);
        }
    }

    #[test]
    fn a_killed_engine_ended_before_the_next_one_began() {
        let mut history = History::default();
        history.pass(&status("Primary", "Connected", "Established"), 10);
        let mut history = history.after_a_restart(100);
        assert_eq!(history.primary, [Term { from: 10, until: Some(100), lost: true }]);
        assert_eq!((history.peers[&1].together, history.peers[&1].since), (false, 100));
        history.pass(&status("Secondary", "Connecting", "Off"), 101);
        assert_eq!((history.role_since, history.primary.len()), (100, 1));
    }

    #[test]
    fn a_restored_replica_forgets_its_time_until_it_is_current() {
        let (mut history, mut status) = (History::default(), status("Secondary", "Connecting", "Off"));
        for (complete_at, restored, expected) in [
            (Some(10), false, (Some(10), false, Urgency::Soon)),
            (None, false, (Some(10), false, Urgency::None)),
            (None, true, (None, true, Urgency::Soon)),
            (None, false, (None, true, Urgency::None)),
            (Some(20), false, (Some(20), false, Urgency::Soon)),
        ] {
            let lags = vec![LagStatus { complete_at, restored, ..LagStatus::default() }];
            status.obstacles.rosters.insert(0, crate::RosterStatus { lags, ..Default::default() });
            history.complete_lags(&mut status, 30);
            let lag = *status.lags().next().unwrap();
            assert_eq!((lag.complete_at, lag.restored, history.note_lags(&status)), expected);
        }
    }

    #[test]
    fn only_the_last_terms_are_kept() {
        let mut history = History::default();
        for now in 1..100 {
            let role = if now % 2 == 0 { "Primary" } else { "Secondary" };
            history.pass(&status(role, "Connecting", "Off"), now);
        }
        assert_eq!(history.primary.len(), TERMS_MAX);
        assert_eq!(history.primary.last().unwrap(), &Term { from: 98, until: Some(99), lost: false });
    }
}
