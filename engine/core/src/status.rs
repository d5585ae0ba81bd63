//! A snapshot of everything visible, for the control plane.

pub use crate::roster::{Lag, RosterState, RosterView};
pub use crate::verify::state::{VerifyEnd, VerifyStatus};

use crate::connection::Connection;
use crate::core::Core;
use crate::resync::is_syncing;
use crate::state::State;
use crate::tables::uuid::UuidSet;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::UuidFlags;
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use std::ops::Range;

/// The resource.
#[derive(Clone, Debug)]
pub struct Status {
    /// Own role.
    pub role: Role,
    /// All states.
    pub state: State,
    /// Volumes.
    pub devices: Vec<DeviceStatus>,
    /// Connections.
    pub connections: Vec<ConnectionStatus>,
}

/// A volume.
#[derive(Clone, Debug)]
pub struct DeviceStatus {
    /// Volume number.
    pub vnr: VolumeNr,
    /// Minor.
    pub minor: u32,
    /// Own disk.
    pub disk: DiskState,
    /// Intentionally diskless.
    pub client: bool,
    /// `None` if this core does not offer the roster.
    pub roster: Option<RosterState>,
    /// The asynchronous replicas under that roster.
    pub lags: Vec<Lag>,
    /// Has quorum.
    pub quorum: bool,
    /// Size, KiB.
    pub size_kib: u64,
    /// Read, KiB.
    pub read_kib: u64,
    /// Written, KiB.
    pub written_kib: u64,
    /// Journal writes.
    pub al_writes: u64,
    /// Bitmap writes.
    pub bm_writes: u64,
    /// Requests of the front end in progress.
    pub upper_pending: u32,
    /// Operations of the backing device in progress.
    pub lower_pending: u32,
    /// Current UUID (or the exposed one while diskless).
    pub current_uuid: u64,
    /// Bitmap UUIDs by node id; empty while diskless.
    pub bitmap_uuids: Vec<u64>,
    /// History UUIDs; empty while diskless.
    pub history_uuids: Vec<u64>,
    /// Device flags of the metadata.
    pub md_flags: u32,
    /// Per-peer flags of the metadata by node id; empty while diskless.
    pub md_peer_flags: Vec<u32>,
}

/// What a connection waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitsFor {
    /// The demotion of this node: others went on without it, and its disk has to be resynced.
    OwnDemotion,
    /// The demotion of the peer, for the same reason.
    PeerDemotion,
    /// The return of the peer, which may have newer data: no current data is within reach.
    PeerData,
}

impl WaitsFor {
    /// As the status shows it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::OwnDemotion => "own-demotion",
            Self::PeerDemotion => "peer-demotion",
            Self::PeerData => "peer-data",
        }
    }
}

/// A connection.
#[derive(Clone, Debug)]
pub struct ConnectionStatus {
    /// Peer.
    pub peer: NodeId,
    /// Name.
    pub name: String,
    /// Connection state.
    pub cstate: ConnState,
    /// What a connection waits for whose peer is there.
    pub waits_for: Option<WaitsFor>,
    /// The connection was refused because the two disks have unrelated data.
    pub unrelated: bool,
    /// This node is waiting to connect with `--discard-my-data`.
    pub discard_pending: bool,
    /// Peer's role.
    pub peer_role: Role,
    /// Agreed protocol version, 0 when there is no link.
    pub apv: u32,
    /// Application data in flight, KiB.
    pub ap_in_flight_kib: u64,
    /// Resync data in flight, KiB.
    pub rs_in_flight_kib: u64,
    /// Volumes.
    pub peer_devices: Vec<PeerDeviceStatus>,
}

/// A volume towards a peer.
#[derive(Clone, Debug)]
pub struct PeerDeviceStatus {
    /// Volume.
    pub vnr: VolumeNr,
    /// Replication state.
    pub repl: ReplState,
    /// Peer's disk.
    pub pdsk: DiskState,
    /// Intentionally diskless peer.
    pub client: bool,
    /// Reasons of a paused resync: user, peer, dependency.
    pub pause: crate::state::Pause,
    /// Received from the peer, KiB.
    pub received_kib: u64,
    /// Sent to the peer, KiB.
    pub sent_kib: u64,
    /// Out of sync, KiB.
    pub out_of_sync_kib: u64,
    /// Writes awaiting the peer's acknowledgement.
    pub pending: u32,
    /// Writes of the peer that this node has not acknowledged.
    pub unacked: u32,
    /// Out of sync at the start of the resync, KiB.
    pub resync_total_kib: u64,
    /// Done in the running or last resync, KiB.
    pub resync_done_kib: u64,
    /// Milliseconds since the resync began; 0 when none runs.
    pub resync_ms: u64,
    /// Failed in this resync, KiB.
    pub resync_failed_kib: u64,
    /// Equal by checksum in this resync, KiB.
    pub resync_equal_kib: u64,
    /// Progress of a running online verify.
    pub verify: Option<VerifyStatus>,
    /// How the last one ended that this core has seen.
    pub last_verify: Option<VerifyEnd>,
    /// Blocks that a verify has marked are still out of sync.
    pub has_verify_marks: bool,
    /// Bitmap UUID towards the peer.
    pub bitmap_uuid: u64,
    /// Current UUID that the peer showed last; 0 before that.
    pub peer_uuid: u64,
    /// No Primary beyond the peer can change its data unseen.
    pub stable: bool,
}

impl Core {
    /// Everything visible.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status_in(&self.st)
    }

    /// Everything visible, as if these states were in force still: those of an [`Output::States`](crate::io::Output).
    #[must_use]
    pub fn status_in(&self, st: &State) -> Status {
        let devices = self
            .devs
            .values()
            .map(|d| {
                let l = d.ldev.as_ref();
                let peers = l.map_or(&[][..], |l| &l.sb.peers);
                DeviceStatus {
                    vnr: d.vnr,
                    minor: d.minor,
                    disk: st.disk(d.vnr),
                    client: d.client,
                    roster: self.roster_state(d.vnr),
                    lags: self.lags(d.vnr),
                    quorum: st.quorum(d.vnr),
                    size_kib: d.size / 2,
                    read_kib: d.read_sectors / 2,
                    written_kib: d.written_sectors / 2,
                    al_writes: d.al_writes,
                    bm_writes: d.bm_writes,
                    upper_pending: d.app_pending,
                    lower_pending: d.disk_ios,
                    current_uuid: d.current_uuid(),
                    bitmap_uuids: peers.iter().map(|p| p.bitmap_uuid).collect(),
                    history_uuids: l.map_or_default(|l| l.sb.history.to_vec()),
                    md_flags: l.map_or(0, |l| l.sb.flags.bits()),
                    md_peer_flags: peers.iter().map(|p| p.flags.bits()).collect(),
                }
            })
            .collect();
        let connections = self.conns.values().map(|c| self.connection_status(c, st)).collect();
        Status { role: st.role, state: st.clone(), devices, connections }
    }

    /// Which part of a range of sectors a peer may lack; without `peer`, any of them. Runs from the start of the range on, as
    /// length and whether they may be lacking. There are at most `runs_max`, so they may end before the range does. Empty
    /// without a disk.
    #[must_use]
    pub fn out_of_sync(
        &self,
        v: VolumeNr,
        peer: Option<NodeId>,
        sectors: Range<u64>,
        runs_max: usize,
    ) -> Vec<(u64, bool)> {
        let Some(l) = self.attached(v) else { return Vec::new() };
        let words: Vec<&[u64]> = self
            .conns
            .keys()
            .filter(|n| peer.is_none_or(|peer| peer == **n))
            .filter_map(|n| l.slot(*n))
            .map(|s| l.bitmap.words(s))
            .collect();
        let bits = l.bitmap.bits_touching(sectors.clone());
        let mut runs: Vec<(u64, bool)> = Vec::new();
        let mut at = sectors.start;
        let mut bit = bits.start;
        while bit < bits.end {
            let word = words.iter().fold(0, |or, w| or | w.get((bit / 64) as usize).copied().unwrap_or(0));
            let lacking = word >> (bit % 64) & 1 == 1;
            // Mostly all of a word is alike.
            let alike = bit.is_multiple_of(64) && matches!(word, 0 | u64::MAX);
            let next = if alike { bits.end.min(bit + 64) } else { bit + 1 };
            let end = l.bitmap.sectors_of_bits(bit..next).end.min(sectors.end);
            let full = runs.len() >= runs_max;
            match runs.last_mut() {
                Some(last) if last.1 == lacking => last.0 += end - at,
                _ if full => break,
                _ => runs.push((end - at, lacking)),
            }
            (at, bit) = (end, next);
        }
        runs
    }

    fn waits_for(&self, c: &Connection, states: &State) -> Option<WaitsFor> {
        if self.devs.keys().any(|v| self.is_deposed(*v)) {
            return Some(WaitsFor::OwnDemotion);
        }
        let demotion = if c.link.is_up() { self.waits_for_demotion(c, states) } else { None };
        demotion.or_else(|| self.may_have_newer_data(c, states).then_some(WaitsFor::PeerData))
    }

    /// The own disk is whole, but may be behind this peer's, which cannot be asked.
    fn may_have_newer_data(&self, c: &Connection, states: &State) -> bool {
        let unsure = |v: VolumeNr| {
            matches!(states.disk(v), DiskState::Consistent | DiskState::Outdated)
                && states.pdsk(c.peer, v) == DiskState::DUnknown
        };
        c.diskful
            && !states.connected(c.peer)
            && self.devs.keys().any(|v| !states.data_accessible(*v) && unsure(*v))
    }

    /// A Primary never becomes the target of a resync: it is demoted first.
    fn waits_for_demotion(&self, c: &Connection, states: &State) -> Option<WaitsFor> {
        if states.connected(c.peer) {
            return self.lost_all_data(c.peer, states);
        }
        let given_up = |v: &VolumeNr| states.disk(*v) == DiskState::Outdated && !states.quorum(*v);
        let told = || self.peer_devices(c.peer).filter_map(|(v, p)| Some((v, &p.told.of_disk()?.set)));
        let diskless = |v, theirs| self.attached(v).is_none() && self.went_on(v, theirs);
        let by_peer = || told().any(|(v, theirs)| diskless(v, theirs));
        // The only replica has been promoted, and does not connect to a second Primary.
        let replaced = || {
            let has_no_data = |v: &VolumeNr| self.depends_on_only_peer(states.disk(*v));
            c.peer_role_hint == Role::Primary
                && !c.net.two_primaries
                && self.vnrs_without_roster().iter().any(has_no_data)
        };
        if states.role == Role::Primary && (by_peer() || replaced() || self.devs.keys().any(given_up)) {
            return Some(WaitsFor::OwnDemotion);
        }
        let is_behind = |v: VolumeNr, theirs: &UuidSet| {
            self.uuid_set(v).is_some_and(|own| own.went_on_from(theirs.current))
        };
        let behind = told().any(|(v, theirs)| is_behind(v, theirs));
        (c.peer_role_hint == Role::Primary && behind).then_some(WaitsFor::PeerDemotion)
    }

    /// A Primary without a disk worked on data that is in no disk any more, as far as anybody here knows. Those that are
    /// there are older, and are not put in its place while it runs.
    fn lost_all_data(&self, n: NodeId, states: &State) -> Option<WaitsFor> {
        let older = |d| matches!(d, DiskState::Inconsistent | DiskState::Outdated | DiskState::Consistent);
        let lost = |v: &&VolumeNr| !states.data_accessible(**v);
        let mut volumes = self.devs.keys().filter(lost);
        let own = |v: &VolumeNr| states.disk(*v) == DiskState::Diskless && older(states.pdsk(n, *v));
        let peers = |v: &VolumeNr| states.pdsk(n, *v) == DiskState::Diskless && older(states.disk(*v));
        match (states.role, states.peer_role(n)) {
            (Role::Primary, _) => volumes.any(own).then_some(WaitsFor::OwnDemotion),
            (_, Role::Primary) => volumes.any(peers).then_some(WaitsFor::PeerDemotion),
            _ => None,
        }
    }

    fn connection_status(&self, c: &Connection, states: &State) -> ConnectionStatus {
        let n = c.peer;
        let in_flight = c.sent_epochs.writes().filter_map(|id| self.writes.get(id));
        let ap: u64 = in_flight.map(|r| u64::from(r.len)).sum();
        let targets = self.peer_devices(n).filter_map(|(_, p)| p.link.target.as_ref());
        let rs: u64 = targets.map(|t| t.pace.in_flight()).sum();
        let peer_devices = self
            .peer_devices(n)
            .map(|(v, p)| {
                let l = self.attached(v);
                let oos = l.and_then(|l| l.slot(n).map(|s| l.bitmap.out_of_sync_sectors(s))).unwrap_or(0);
                let per_bit = l.map_or(8, |l| l.bitmap.sectors_per_bit());
                let st = states.pds.get(&(n, v));
                let since_start = is_syncing(states.repl(n, v)).then(|| self.now.since(p.resync_start));
                PeerDeviceStatus {
                    vnr: v,
                    repl: states.repl(n, v),
                    pdsk: states.pdsk(n, v),
                    client: !c.diskful,
                    pause: st.map_or_default(|s| s.pause),
                    received_kib: p.received / 2,
                    sent_kib: p.sent_sectors / 2,
                    out_of_sync_kib: oos / 2,
                    pending: p.link.pending,
                    unacked: p.link.unacked,
                    resync_total_kib: p.resync_total_bits * per_bit / 2,
                    resync_done_kib: p.resync_done_sectors / 2,
                    resync_ms: since_start.map_or(0, |d| d.as_millis() as u64),
                    resync_failed_kib: p.resync_failed_bits * per_bit / 2,
                    resync_equal_kib: p.resync_equal_sectors / 2,
                    verify: p.verify.status(self.now),
                    last_verify: p.verify.last,
                    has_verify_marks: self.verify_found(n, v) > 0,
                    bitmap_uuid: l.map_or(0, |l| l.sb.peers[n.idx()].bitmap_uuid),
                    peer_uuid: p.told.of_disk().map_or(0, |u| u.set.current),
                    stable: p.told.of_disk().is_some_and(|u| u.flags.contains(UuidFlags::STABLE)),
                }
            })
            .collect();
        ConnectionStatus {
            peer: n,
            name: c.name.clone(),
            cstate: states.cstate(n),
            waits_for: self.waits_for(c, states),
            unrelated: c.unrelated && states.cstate(n) == ConnState::StandAlone,
            discard_pending: c.discard_my_data && !states.connected(n),
            peer_role: states.peer_role(n),
            apv: if c.link.is_up() { c.apv } else { 0 },
            ap_in_flight_kib: ap / 1024,
            rs_in_flight_kib: rs / 2,
            peer_devices,
        }
    }
}
