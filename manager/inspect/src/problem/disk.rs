//! Problems of a local disk.

use palisade_control::{ConnectionStatus, DeviceStatus, DiskState, PeerDeviceStatus, ReplicationState, Role};
use palisade_os::human;

use super::{Diagnosis, Level, Problem, is_given_up, is_paused, names, problem};

impl Diagnosis<'_> {
    /// A disk that was detached again, because its attach found a split brain. The nodes have to meet with both disks
    /// attached before one side can be discarded.
    fn split_brain_at_attach(&self, device: &DeviceStatus) -> Option<Problem> {
        let peer = self.peer(*self.0.obstacles.split_brain_at_attach.get(&device.volume)?)?;
        let (name, who) = (&self.0.name, &peer.name);
        let about = format!("{name}/{}", device.volume);
        let text = format!(
            "Split brain: the local disk has diverged from the disk on {who}, so it was detached again. The \
             commands below attach it while the nodes are disconnected, and discard nothing. Then run \
             'palisade explain {name}' to see how to choose a side."
        );
        let demote = (self.0.role == Role::Primary).then(|| format!("palisade drbdadm secondary {name}"));
        let steps = [
            format!("palisade drbdadm disconnect {name}"),
            format!("palisade drbdadm attach {about}"),
            format!("palisade drbdadm connect {name}"),
        ];
        // Every peer that saw the split brain has dropped its connection, not only the one that is named.
        let peers =
            self.0.connections.iter().map(|peer| format!("{}# palisade drbdadm adjust {name}", peer.name));
        let remedy = demote.into_iter().chain(steps).chain(peers).collect();
        Some(problem(Level::Bad, &about, &format!("split brain with {who}"), text, remedy))
    }

    /// A disk that was not attached, because the volume has grown without it.
    pub(super) fn outgrown(&self, device: &DeviceStatus) -> Option<Problem> {
        let (name, bytes) = (&self.0.name, *self.0.obstacles.outgrown.get(&device.volume)?);
        let text = format!(
            "The local disk is too small for the volume's {}, as after a restore from before it was grown.",
            human::size(bytes)
        );
        let remedy = vec![
            format!("palisade volume grow {name} {}K   # extends the disk and attaches it", bytes / 1024),
            format!(
                "palisade drbdadm adjust {name}   # only if you extend it yourself, to the size of the other disks"
            ),
        ];
        Some(problem(Level::Bad, &format!("{name}/{}", device.volume), "disk too small", text, remedy))
    }

    /// What gives a node its disk back.
    pub(super) fn attach(&self, volume: u16, on: &str) -> Vec<String> {
        let name = &self.0.name;
        vec![
            format!(
                "{on}palisade drbdadm create-md {name}/{volume}   # only if the disk is new or has no valid metadata"
            ),
            format!("{on}palisade drbdadm adjust {name}"),
            format!("{on}palisade doctor   # only if that fails: reports a missing backing disk"),
        ]
    }

    pub(super) fn disk(&self, device: &DeviceStatus) -> Option<Problem> {
        if let Some(refused) = self.split_brain_at_attach(device).or_else(|| self.outgrown(device)) {
            return Some(refused);
        }
        let (name, volume) = (&self.0.name, device.volume);
        let about = format!("{name}/{volume}");
        let is_told = self.has_lost_all_data() || self.no_data().is_some();
        let hangs = device.statistics.is_some_and(|counters| counters.blocked_lower);
        match device.disk_state {
            state if hangs && !matches!(state, DiskState::Diskless | DiskState::Failed) => {
                let text = "The local disk has not completed a request for several seconds, and I/O is \
                     stalled. Check the kernel log for the cause. Set 'disk-timeout' to detach a hung disk \
                     automatically.";
                let has_copy =
                    self.replicas(volume).any(|(_, replica)| replica.peer_disk_state == DiskState::UpToDate);
                let detach = has_copy.then(|| {
                    format!(
                        "palisade drbdadm detach --force {about}   # only if it does not recover: I/O \
                         continues on the peers"
                    )
                });
                Some(problem(Level::Bad, &about, "disk not responding", text.into(), Vec::from_iter(detach)))
            }
            DiskState::Diskless | DiskState::Failed if !device.client && !is_told => {
                let goes_on = if self.is_current_somewhere(device) && self.has_quorum() {
                    " I/O continues through the peers, with one replica missing."
                } else {
                    ""
                };
                let text = format!("The local disk has failed, was detached or is new.{goes_on}");
                Some(problem(Level::Bad, &about, "disk lost", text, self.attach(volume, "")))
            }
            DiskState::Inconsistent if !self.is_current_somewhere(device) => {
                let (text, remedy) = self.no_current_disk(device);
                Some(problem(Level::Bad, &about, "disk Inconsistent", text, remedy))
            }
            DiskState::Inconsistent | DiskState::Outdated | DiskState::Consistent
                if self.is_left_alone(device) =>
            {
                let text = format!(
                    "The local disk is {} and no resync is running. Reconnect to compare it with the peers.",
                    device.disk_state
                );
                let connect = ["disconnect", "connect"].map(|verb| format!("palisade drbdadm {verb} {name}"));
                let mut remedy = Vec::from(connect);
                if self.is_current_somewhere(device) {
                    // Both have writes of their own, and a Primary without a disk works on the other's.
                    remedy.push(format!(
                        "palisade drbdadm invalidate {about}   # only if that did not help: discards data \
                         that only this disk has"
                    ));
                } else {
                    remedy.push(format!(
                        "palisade drbdadm primary --force {name}   # only if that did not help, and this \
                         replica has the newest data"
                    ));
                }
                Some(problem(Level::Weak, &about, "disk not UpToDate", text, remedy))
            }
            _ => None,
        }
    }

    /// A state that passes by itself, such as the exchange of bitmaps. Without a problem, the disk would be called UpToDate.
    pub(super) fn settling(&self, device: &DeviceStatus) -> Option<Problem> {
        use ReplicationState::{StartingSyncS, StartingSyncT, WFBitMapS, WFBitMapT, WFSyncUUID};
        let mut states = self.replicas(device.volume).map(|(_, replica)| replica.replication_state);
        let (short, rest) = if states
            .any(|state| matches!(state, StartingSyncS | StartingSyncT | WFBitMapS | WFBitMapT | WFSyncUUID))
        {
            ("resync starting", ", and a resync is starting")
        } else if !device.client && device.disk_state != DiskState::UpToDate {
            ("disk not UpToDate", "")
        } else {
            return None;
        };
        let text = format!("The local disk is {}{rest}.", device.disk_state);
        Some(problem(Level::Busy, &format!("{}/{}", self.0.name, device.volume), short, text, Vec::new()))
    }

    /// All nodes are connected, and none is a source for this disk.
    fn is_left_alone(&self, device: &DeviceStatus) -> bool {
        let rests = |(_, replica): (_, &PeerDeviceStatus)| {
            replica.replication_state == ReplicationState::Established && !replica.resync_suspended.any()
        };
        self.away().is_empty() && self.replicas(device.volume).all(rests)
    }

    /// An Inconsistent disk, and no current one is connected.
    fn no_current_disk(&self, device: &DeviceStatus) -> (String, Vec<String>) {
        let name = &self.0.name;
        let away = self.away();
        // A disk that is older, but whole: its node says so, or its resync waits for the newer one.
        let is_whole = |replica: &PeerDeviceStatus| {
            matches!(replica.peer_disk_state, DiskState::Outdated | DiskState::Consistent)
                || replica.replication_state == ReplicationState::PausedSyncS
        };
        let theirs = self.replicas(device.volume).find(|(_, replica)| is_whole(replica));
        let own = self.replicas(device.volume).any(|(_, replica)| is_paused(replica));
        let on = theirs.map_or_else(String::new, |(peer, _)| format!("{}# ", peer.name));
        let mut remedy = self.meet(&away);
        // A peer that was refused or disconnected is not lost, and a Primary had its data from there until then.
        let is_alive =
            |peer: &&ConnectionStatus| is_given_up(peer) || peer.waits_for.as_deref() == Some("own-demotion");
        if away.iter().any(is_alive) || !away.is_empty() && self.0.role == Role::Primary {
            let text = format!(
                "The local disk is Inconsistent and no connected peer is UpToDate. It will resync when one \
                 of these peers reconnects: {}.",
                names(&away)
            );
            return (text, remedy);
        }
        let has_lost_disk = |replica: &PeerDeviceStatus| {
            matches!(replica.peer_disk_state, DiskState::Diskless | DiskState::Failed) && !replica.peer_client
        };
        let detached = self.replicas(device.volume).filter(|(_, replica)| has_lost_disk(replica));
        let detached: Vec<&ConnectionStatus> = detached.map(|(peer, _)| peer).collect();
        if !detached.is_empty() {
            let who = names(&detached);
            let text = format!(
                "The local disk is Inconsistent and no connected peer is UpToDate. The data may be on a \
                 detached disk on {who}."
            );
            remedy
                .extend(detached.iter().map(|peer| format!("{}# palisade drbdadm adjust {name}", peer.name)));
            let lost = names(&[detached, away].concat());
            remedy.push(format!(
                "{on}palisade drbdadm primary --force {name}   # only if the disk on {lost} \
                 is new or permanently lost"
            ));
            return (text, remedy);
        }
        let is_client = |replica: &PeerDeviceStatus| replica.volume == device.volume && replica.peer_client;
        let away: Vec<_> = away.into_iter().filter(|peer| !peer.peer_devices.iter().any(is_client)).collect();
        let (text, when) = match (away.is_empty(), theirs.is_some() || own) {
            (true, false) => {
                let text = "The local disk has no data yet, and neither does any peer.";
                (text.to_owned(), "on one node: the source of the initial sync".to_owned())
            }
            (true, true)
                if theirs.is_some_and(|(_, replica)| replica.peer_disk_state == DiskState::Consistent) =>
            {
                let text =
                    "No node is UpToDate. A peer's replica is consistent, but may lack the newest writes.";
                (text.to_owned(), "discards writes that this replica is missing".to_owned())
            }
            (true, true) => {
                let text =
                    "The newest data is incomplete and no node is UpToDate. An older replica is consistent.";
                (text.to_owned(), "discards the newer data".to_owned())
            }
            (false, _) => {
                let away = names(&away);
                let text = format!(
                    "The local disk is Inconsistent and no connected peer is UpToDate. A disconnected peer \
                     may have the data: {away}."
                );
                (text, format!("only if these peers and their newer data are permanently lost: {away}"))
            }
        };
        remedy.push(format!("{on}palisade drbdadm primary --force {name}   # {when}"));
        (text, remedy)
    }
}
