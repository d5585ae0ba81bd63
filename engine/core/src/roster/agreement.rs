//! What a node keeps of one volume's agreement.

use super::peer::Seat;
use crate::ldev::Changes;
use crate::state::Map;
use crate::types::{NodeId, NodeMask, Time};
use palisade_roster::{Leader, Ledger, Mode, Roster, Term, Version};
use std::collections::BTreeMap;

/// A volume's part in the agreement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Agreement {
    pub(super) mode: Mode,
    /// `None` while there is neither a disk nor a state file.
    pub(super) vote: Option<Vote>,
    /// `None` if the caller keeps none.
    pub(super) file: Option<StateFile>,
    pub(super) witness: Witness,
    /// The exchange with itself.
    pub(super) own: Seat,
    /// The newest decided roster that it has heard of. It stays true when the link that brought it is lost.
    pub(super) decided: Option<Roster>,
    /// The peers whose roster had diverged from this node's when they last met.
    pub(super) diverged: NodeMask,
    /// The peer whose branch an administrator has chosen over this node's.
    pub(super) chosen: Option<NodeId>,
    pub(super) lead: Option<Leader>,
    /// When the ancestry gets a step for recent writes.
    pub(super) next_step: Time,
    /// This Primary has started requests, so its users must never see another Primary's data.
    pub(super) used: bool,
    /// This Primary has users that have seen the data of that promotion, and is not elected yet.
    pub(super) continues: Option<u64>,
    /// See [`crate::Core::inherit`].
    pub(super) inherited: Option<u64>,
    /// The roster on which this node was elected for those users. No other node has led as long as it is the newest.
    pub(super) continued_from: Option<Version>,
    /// The promotion of that election, until this node starts a request in it.
    pub(super) unused_promotion: Option<u64>,
    /// This Primary can no longer keep that promise, and fails its I/O until it is demoted.
    pub(super) deposed: bool,
    /// Every voter is to answer an order with at least this serial.
    pub(super) confirm_from: u64,
    /// The orders of this Primary ask for a lease until then.
    pub(super) reads_until: Time,
    /// See [`palisade_wire::RosterReport::rest`].
    pub(super) rest: u64,
    /// What this Secondary's reader has seen, from its first read until it closes the device.
    pub(super) reading: Option<Reading>,
    /// When the read that waits for the holders fails.
    pub(super) read_deadline: Option<Time>,
    /// No peer is pinged for a reader before this time.
    pub(super) next_ping: Time,
    /// The roster whose holders this node sees agree.
    pub(super) agreed: Option<Version>,
    /// The first id that is later than the last local write, and the id of the last local flush that succeeded.
    pub(super) written: u64,
    pub(super) flushed: u64,
    /// The mark up to which this node, a sync target, has everything; 0 for none.
    pub(super) filled: u64,
    /// The last peer whose orders this node has obeyed as those of a Primary, and its term.
    pub(super) last_primary: Option<(NodeId, Term)>,
    /// Since when a steward has been needed.
    pub(super) needs_steward: Option<Time>,
    /// Since when this Primary has needed the vote of a connected peer that has none.
    pub(super) lacks_vote: Option<Time>,
    /// It has disconnected that peer, to have it fenced.
    pub(super) shuns_peer: bool,
    /// No founding and no resync starts before this time.
    pub(super) pause_until: Time,
    /// A peer was deleted, and its successor may be configured until then.
    pub(super) awaits_successor: Time,
    /// When the founding is given up.
    pub(super) founding_deadline: Time,
    /// A founding has failed here, and none is accepted before this time.
    pub(super) unready_until: Time,
    /// See [`palisade_wire::ReportFlags::INCONSISTENT`].
    pub(super) inconsistent: bool,
    pub(super) rollback: Rollback,
    /// The peers that have had a roster of another lineage.
    pub(super) foreign: NodeMask,
    /// Until then, a resync from before the founding waits for its order.
    pub(super) awaits_first_order: Time,
    /// When the backlog is sampled next.
    pub(super) next_lag: Time,
    /// When the step has to run even if nothing happens.
    pub(super) wake: Option<Time>,
}

impl Agreement {
    pub(crate) fn is_in_force(&self) -> bool {
        self.mode.has_roster()
    }
}

/// A volume's entry in the file that the caller writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StateFile {
    /// What it holds once the changes are stored.
    pub(super) ledger: Option<Ledger>,
    pub(super) changes: Changes,
    /// The change that is being written.
    pub(super) writing: Option<u64>,
    /// When to retry after a failure.
    pub(super) retry: Option<Time>,
}

/// This node's vote. It is replaced when the ledger moves.
#[derive(Clone, Debug)]
pub(crate) struct Vote {
    pub in_file: bool,
    /// `None` if there is no roster.
    pub ledger: Option<Ledger>,
    /// What may be reported. It is on stable storage, except for the latest steps of the ancestry.
    pub stored: Ledger,
    /// The change of the superblock or the file that has the ledger, and the last one that answers wait for.
    pub(super) latest: u64,
    pub(super) awaited: u64,
    /// The disk has at least this serial, or may not be trusted. The state file keeps it as what the node has seen of itself.
    pub disk_serial: u32,
    pub(super) incarnation: u64,
    /// See [`palisade_wire::ReportFlags::CRASHED`].
    pub crashed: bool,
    /// The promotion whose roster the store had when it was opened.
    pub opened_in: Option<u64>,
    /// Until every peer has checked this store: how many steps it has waited, and when the last one began.
    pub unwitnessed: Option<(u32, Time)>,
    /// Who has a lease, and until when. After a restart anybody may have one.
    pub lease: (Option<NodeId>, Time),
}

/// What a node knows of serials.
#[derive(Clone, Debug, Default)]
pub(crate) struct Witness {
    /// Only its `seen` is used. It outlasts a disk.
    pub(super) memory: Ledger,
    /// The highest serial of this node that a peer has seen.
    pub(super) own: u32,
    /// Sectors written to the disk when the serial last advanced.
    pub(super) written: u64,
    /// When to look for something to store.
    pub(super) due: Option<Time>,
    /// For each lost peer, its incarnation and the extents that were last written while it was connected.
    pub(super) last_extents: BTreeMap<NodeId, (u64, Vec<u32>)>,
    /// Every replica was restored, and this one has resumed voting.
    pub rolled_back: bool,
    /// This disk was restored, and has not been current since. That outlasts its readmission.
    pub is_stale: bool,
}

impl Witness {
    pub fn seen(&self, n: NodeId) -> u32 {
        self.memory.seen(n)
    }

    pub fn recall(&mut self, ledger: &Ledger) {
        NodeId::all().for_each(|n| self.memory.witness(n, ledger.seen(n)));
    }

    /// The ledger with what was seen of the others.
    pub fn added_to(&self, mut ledger: Ledger, me: NodeId) -> Ledger {
        NodeId::all().filter(|n| *n != me).for_each(|n| ledger.witness(n, self.seen(n)));
        ledger
    }
}

/// Identifies the data that a reader has seen.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    /// The [`palisade_wire::RosterReport::rest`] of each holder that had this data.
    pub(super) rests: Map<NodeId, u64>,
    /// The promotion of the last roster whose holders agreed on it.
    pub(super) promotion: u64,
}

/// How far the return to the image has come. The node has no connections meanwhile.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Rollback {
    #[default]
    Idle,
    /// Everything is being marked: the sources have cleared their marks for the blocks that are about to be reverted.
    Marking,
    Running,
    Ended {
        ok: bool,
    },
}

/// Why a command that says which data counts dissolves the roster.
pub(crate) const OVERRIDDEN: &str = "overridden by an administrator";
