//! The scalar states of a resource, and the [`Facts`] that do not change with them.
//!
//! A change goes: copy, modify, `sanitize.rs`, is it allowed (`allowed.rs`), become current (`spec/state-machine.md` §2). What
//! follows from a change that became current is in `effects.rs`.

use crate::config::{Fencing, OnNoData, OnNoQuorum};
use crate::disk_event::DiskEvent;
use crate::rule::Rules;
use crate::tables::fencing;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use std::collections::BTreeSet;

/// A map of the few peers and volumes of a resource. The core walks through these maps many times for each input, and adds
/// or removes an entry only when an administrator does.
pub type Map<K, V> = litemap::LiteMap<K, V>;

/// Reasons for a resync to pause (`spec/state-machine.md` §11.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pause {
    /// The local administrator.
    pub user: bool,
    /// The peer asked for it.
    pub peer: bool,
    /// Another connection of this volume resyncs.
    pub other_connection: bool,
    /// This node would be source but is itself Inconsistent.
    pub inconsistent: bool,
    /// Another volume of this host is resynced before (`resync-after`).
    pub other_volume: bool,
}

impl Pause {
    /// Whether the resync may not run.
    #[must_use]
    pub fn any(self) -> bool {
        self.user || self.peer || self.after()
    }
    /// What the peer is told as `aftr_isp` (`spec/state-machine.md` §1.6).
    #[must_use]
    pub fn after(self) -> bool {
        self.other_connection || self.inconsistent || self.other_volume
    }
}

/// State of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnStates {
    /// Connection state.
    pub cstate: ConnState,
    /// The peer's role, Unknown while not connected.
    pub peer_role: Role,
}

/// State of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DevStates {
    /// Own disk.
    pub disk: DiskState,
    /// Whether the volume has quorum (true while quorum is off).
    pub quorum: bool,
    /// Its resyncs wait for another volume of this host (`resync-after`).
    pub lets_other_volume_first: bool,
}

/// State of a volume towards a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PdStates {
    /// Replication state.
    pub repl: ReplState,
    /// The peer's disk as this node believes it.
    pub pdsk: DiskState,
    /// Why a resync is paused.
    pub pause: Pause,
    /// The peer says it has quorum.
    pub peer_quorum: bool,
    /// I/O is frozen until this lost peer is fenced or back (`spec/state-machine.md` §14.3, §14.5).
    pub awaits_fencing: bool,
    /// This absent peer has no disk whose state could say that it is fenced.
    pub fenced_client: bool,
}

impl DevStates {
    /// Something happened to the own disk. Its state changes by nothing else.
    fn disk_event(&mut self, event: DiskEvent) {
        self.disk = event.leads_to(self.disk);
    }
}

impl PdStates {
    /// Whether a Primary has to fence the peer before it continues without it.
    pub(crate) fn needs_fencing(&self) -> bool {
        !self.fenced_client && !fencing::settled(self.repl, self.pdsk)
    }

    /// Something happened to the peer's disk. Its state changes by nothing else.
    pub(crate) fn disk_event(&mut self, event: DiskEvent) {
        self.pdsk = event.leads_to(self.pdsk);
    }
}

/// All scalar states of a resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct State {
    /// Own role.
    pub role: Role,
    /// Frozen by the administrator.
    pub susp_user: bool,
    /// Frozen because no data is accessible.
    pub susp_nod: bool,
    /// Frozen until a lost peer is fenced.
    pub susp_fen: bool,
    /// Frozen for lack of quorum.
    pub susp_quorum: bool,
    /// A forced demotion fails all I/O until the last opener is gone.
    pub fail_io: bool,
    /// Connections.
    pub conns: Map<NodeId, ConnStates>,
    /// Volumes.
    pub devs: Map<VolumeNr, DevStates>,
    /// Volumes per peer.
    pub pds: Map<(NodeId, VolumeNr), PdStates>,
}

impl Default for State {
    /// No volume, no peer, Secondary.
    fn default() -> Self {
        Self {
            role: Role::Secondary,
            susp_user: false,
            susp_nod: false,
            susp_fen: false,
            susp_quorum: false,
            fail_io: false,
            conns: Map::new(),
            devs: Map::new(),
            pds: Map::new(),
        }
    }
}

impl State {
    /// A volume lacks quorum. A new one does not count: it has nothing to protect yet, and must not freeze the others.
    pub(crate) fn short_of_quorum(&self, is_new: impl Fn(&VolumeNr) -> bool) -> bool {
        self.devs.iter().any(|(v, d)| !d.quorum && !is_new(v))
    }

    /// Whether I/O is frozen for any reason.
    #[must_use]
    pub fn suspended(&self) -> bool {
        self.susp_user || self.susp_nod || self.susp_fen || self.susp_quorum
    }

    /// Own disk of a volume.
    #[must_use]
    pub fn disk(&self, v: VolumeNr) -> DiskState {
        self.devs.get(&v).map_or(DiskState::Diskless, |d| d.disk)
    }

    /// Whether a volume has quorum.
    #[must_use]
    pub fn quorum(&self, v: VolumeNr) -> bool {
        self.devs.get(&v).is_some_and(|d| d.quorum)
    }

    /// Connection state.
    #[must_use]
    pub fn cstate(&self, n: NodeId) -> ConnState {
        self.conns.get(&n).map_or(ConnState::StandAlone, |c| c.cstate)
    }

    /// Whether the handshake with the peer is finished.
    #[must_use]
    pub fn connected(&self, n: NodeId) -> bool {
        self.cstate(n) == ConnState::Connected
    }

    /// The peer's role.
    #[must_use]
    pub fn peer_role(&self, n: NodeId) -> Role {
        self.conns.get(&n).map_or(Role::Unknown, |c| c.peer_role)
    }

    /// Replication state.
    #[must_use]
    pub fn repl(&self, n: NodeId, v: VolumeNr) -> ReplState {
        self.pds.get(&(n, v)).map_or(ReplState::Off, |p| p.repl)
    }

    /// The peer's disk.
    #[must_use]
    pub fn pdsk(&self, n: NodeId, v: VolumeNr) -> DiskState {
        self.pds.get(&(n, v)).map_or(DiskState::DUnknown, |p| p.pdsk)
    }

    /// The peer's disk is in this state, and nothing is resynced or verified between the two.
    pub(crate) fn rests_beside(&self, n: NodeId, v: VolumeNr, pdsk: DiskState) -> bool {
        self.pds.get(&(n, v)).is_some_and(|p| p.repl == ReplState::Established && p.pdsk == pdsk)
    }

    /// Peers of a volume with their states.
    pub fn peers_of(&self, v: VolumeNr) -> impl Iterator<Item = (NodeId, &PdStates)> + '_ {
        self.pds.iter().filter(move |((_, pv), _)| *pv == v).map(|((n, _), p)| (*n, p))
    }

    pub(crate) fn peers_of_mut(&mut self, v: VolumeNr) -> impl Iterator<Item = (NodeId, &mut PdStates)> {
        self.pds.iter_mut().filter(move |((_, pv), _)| *pv == v).map(|((n, _), p)| (*n, p))
    }

    /// Connected peers.
    #[must_use]
    pub fn connected_mask(&self) -> NodeMask {
        let connected = self.conns.iter().filter(|(_, c)| c.cstate == ConnState::Connected);
        connected.fold(NodeMask::EMPTY, |m, (n, _)| m.with(*n))
    }

    /// Connected Primary peers.
    #[must_use]
    pub fn primary_peers(&self) -> NodeMask {
        let is_primary = |c: &ConnStates| c.cstate == ConnState::Connected && c.peer_role == Role::Primary;
        let primaries = self.conns.iter().filter(|(_, c)| is_primary(c));
        primaries.fold(NodeMask::EMPTY, |m, (n, _)| m.with(*n))
    }

    /// UpToDate data of the volume can be reached: own disk or a connected peer's.
    #[must_use]
    pub fn data_accessible(&self, v: VolumeNr) -> bool {
        self.disk(v) == DiskState::UpToDate || self.peer_has_data(v)
    }

    /// Connected peers with UpToDate data.
    pub(crate) fn peers_with_data(&self, v: VolumeNr) -> impl Iterator<Item = NodeId> + '_ {
        let has = |p: &PdStates| p.pdsk == DiskState::UpToDate && p.repl >= ReplState::Established;
        self.peers_of(v).filter(move |(n, p)| has(p) && self.connected(*n)).map(|(n, _)| n)
    }

    pub(crate) fn peer_has_data(&self, v: VolumeNr) -> bool {
        self.peers_with_data(v).next().is_some()
    }

    /// The volume is, or is about to be, resynced from somebody.
    pub(crate) fn is_sync_target(&self, v: VolumeNr) -> bool {
        self.peers_of(v).any(|(_, p)| is_target(p.repl) || p.repl == ReplState::Behind)
    }

    /// The same for every volume.
    #[must_use]
    pub fn all_data_accessible(&self) -> bool {
        self.devs.keys().all(|v| self.data_accessible(*v))
    }

    /// Something happened to the own disk of a volume.
    pub(crate) fn disk_event(&mut self, v: VolumeNr, event: DiskEvent) {
        if let Some(d) = self.devs.get_mut(&v) {
            d.disk_event(event);
        }
    }

    /// The cluster goes on without this node.
    pub(crate) fn left_behind(&mut self) {
        for (_, d) in self.devs.iter_mut() {
            d.disk_event(DiskEvent::LeftBehind);
        }
    }

    pub(crate) fn set_cstate(&mut self, n: NodeId, to: ConnState) {
        if let Some(c) = self.conns.get_mut(&n) {
            c.cstate = to;
        }
    }

    pub(crate) fn set_repl(&mut self, n: NodeId, v: VolumeNr, to: ReplState) {
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.repl = to;
        }
    }

    /// Something happened to a peer's disk.
    pub(crate) fn peer_disk_event(&mut self, n: NodeId, v: VolumeNr, event: DiskEvent) {
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.disk_event(event);
        }
    }

    /// Something happened to all disks of a peer.
    pub(crate) fn peer_disks_event(&mut self, n: NodeId, event: DiskEvent) {
        for (_, p) in self.pds.iter_mut().filter(|((m, _), _)| *m == n) {
            p.disk_event(event);
        }
    }

    /// The node is Primary or sees no Primary (`spec/state-machine.md` §9.7).
    #[must_use]
    pub fn stable(&self) -> bool {
        self.role == Role::Primary || self.primary_peers().is_empty()
    }
}

/// What sanitizing needs to know besides the states.
#[derive(Clone, Debug)]
pub(crate) struct PdFacts {
    pub fencing: Fencing,
    /// The loss of the peer freezes I/O: resource-and-stonith, and a protocol that waits for the peer.
    pub freezes: bool,
    pub two_primaries: bool,
    /// The peer is configured with a bitmap (may have a disk).
    pub diskful: bool,
    /// Metadata flags of the peer's slot.
    pub md_fencing: bool,
    pub md_outdated: bool,
    pub md_seen: bool,
    /// UUIDs of the peer are known and its current equals the own current.
    pub same_current: bool,
    pub uuids_received: bool,
    /// The peer depends on no Primary, or on this one only.
    pub peer_stable: bool,
    pub got_stable: bool,
    pub bits: u64,
    /// As the peer last told.
    pub peer_bits: u64,
    /// This node is the peer's sync target, and requests of that resync are in progress.
    pub resync_active: bool,
    pub reconciliation: bool,
    /// The result of an attach negotiation with this peer is awaited.
    pub negotiating: bool,
    /// Both nodes have the same verify-alg.
    pub verify_alg: bool,
    /// The peer is taken for Inconsistent, and may be promoted when it is lost: it lacks only what a resize added, or has
    /// got the last block of its resync and not said so yet.
    pub may_be_whole: bool,
    /// A resync with the peer copies only added space to a holder, and leaves the disk states as they are.
    pub grows_holder: bool,
    /// The peer is Outdated by the roster, and has not reported that it knows.
    pub unaware_of_removal: bool,
    /// The peer was lost as a Primary, and nobody has fenced it since.
    pub left_as_primary: bool,
}

/// See [`PdFacts`].
pub(crate) struct Facts<'a> {
    pub rules: &'a Rules,
    pub pd: Map<(NodeId, VolumeNr), PdFacts>,
    /// The metadata says CONSISTENT / WAS_UP_TO_DATE.
    pub md_consistent: Map<VolumeNr, (bool, bool)>,
    pub openers_rw: Map<VolumeNr, u32>,
    pub openers_ro: Map<VolumeNr, u32>,
    /// Volumes that are meant to be without a disk.
    pub clients: BTreeSet<VolumeNr>,
    pub on_no_quorum: OnNoQuorum,
    pub on_no_data: OnNoData,
    /// Whether a volume has quorum in the given state.
    pub quorum: &'a dyn Fn(&State, VolumeNr) -> bool,
    /// Judges the disks of a volume by its roster; false if it has none.
    pub judge_by_roster: &'a dyn Fn(&mut State, VolumeNr) -> bool,
    /// Whether the metadata knows a node without connection object that has the flag FENCING and not OUTDATED: it may
    /// have newer data than an own disk that is Consistent.
    pub unknown_fencing_peers: Map<VolumeNr, bool>,
    /// Volumes that never had data or were just added.
    pub new_volumes: BTreeSet<VolumeNr>,
}

impl Facts<'_> {
    pub(crate) fn grows_holder(&self, n: NodeId, v: VolumeNr) -> bool {
        self.pd.get(&(n, v)).is_some_and(|x| x.grows_holder)
    }
}

/// How a change is done (`spec/state-machine.md` §2).
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Options {
    /// An event, not a request: no soft rules.
    pub hard: bool,
    /// A forced demotion: those who have the device open do not stop it.
    pub ignore_openers: bool,
    /// A forced promotion: a lost Primary that could not be fenced does not stop it.
    pub ignore_lost_primary: bool,
}

pub(crate) fn is_target(r: ReplState) -> bool {
    matches!(
        r,
        ReplState::StartingSyncT
            | ReplState::WFBitMapT
            | ReplState::WFSyncUUID
            | ReplState::SyncTarget
            | ReplState::PausedSyncT
    )
}

pub(crate) fn is_verify(r: ReplState) -> bool {
    matches!(r, ReplState::VerifyS | ReplState::VerifyT)
}

/// The peer has a copy of the data.
pub(crate) fn is_replica(disk: DiskState) -> bool {
    disk > DiskState::Failed && disk != DiskState::DUnknown
}
