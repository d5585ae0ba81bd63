//! What differs between a volume with a roster and one without. `facts.rs` asks for quorum and disk states.

use crate::core::Core;
use crate::handshake::{Occasion, Outcome};
use crate::rule::Rule;
use crate::twopc::state::Transaction;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};

pub(crate) trait Regime {
    // ----- who has current data -----

    /// Whether generation identifiers say which disk is newer. Otherwise they are only kept true.
    fn compares_generations(&self) -> bool;

    /// Whether a rule applies that makes up for what those identifiers do not say.
    fn infers_by(&self, core: &Core, rule: Rule) -> bool;

    /// Whether a peer may connect or attach, and in which state the two begin.
    fn handshake(
        &self,
        core: &mut Core,
        n: NodeId,
        v: VolumeNr,
        pdsk: DiskState,
        occasion: Occasion,
    ) -> Outcome;

    /// Whether the fence against a peer that is UpToDate again may be lifted.
    fn may_unfence(&self, core: &Core, n: NodeId, v: VolumeNr) -> bool;

    /// Gives up the data of a disk that has no source to resync from yet.
    fn invalidate(&self, core: &mut Core, v: VolumeNr);

    // ----- writes -----

    /// Whether only one node writes to the disks, and waits for every current one.
    fn has_owner(&self) -> bool;

    /// What a connected peer gets of a write.
    fn share(&self, core: &Core, n: NodeId, v: VolumeNr) -> Share;

    /// Whether the Primary's own disk gets it.
    fn writes_own_disk(&self, core: &Core, v: VolumeNr) -> bool;

    /// Completes, fails or repeats a write, unless it has to wait.
    fn complete_write(&self, core: &mut Core, id: u64);

    /// The same for a flush.
    fn complete_flush(&self, core: &mut Core, id: u64);

    /// Whether a flush has to leave a lost peer behind first.
    fn lost_peer_looks_equal(&self, core: &Core, v: VolumeNr) -> bool;

    /// Whether a third node's word that two disks are equal clears their marks.
    fn clears_marks_by_hearsay(&self) -> bool;

    // ----- resyncs -----

    /// Whether a leader begins and ends each resync, and may continue it from another source. Otherwise each pair decides.
    fn orders_resyncs(&self) -> bool;

    /// Whether a resync that this node has queued is still wanted.
    fn resync_is_due(&self, core: &Core, n: NodeId, v: VolumeNr, to: ReplState) -> bool;

    /// Marks what a resync needs that no handshake has prepared.
    fn prepare_marks(&self, core: &mut Core, n: NodeId, v: VolumeNr);

    /// The resync from a peer has nothing left to fetch.
    fn close_resync(&self, core: &mut Core, n: NodeId, v: VolumeNr);

    /// Whether the disk may be stale after that resync. `was_unstable`: a Primary may have written past it.
    fn resync_falls_short(&self, core: &Core, n: NodeId, v: VolumeNr, was_unstable: bool) -> bool;

    /// Whether this node or the peer sends the space that a resize has added; `None` if neither does.
    fn sends_growth(
        &self,
        core: &Core,
        n: NodeId,
        v: VolumeNr,
        resize: &Transaction,
        primaries: NodeMask,
    ) -> Option<bool>;
}

/// What a peer gets of a write (`spec/wire-protocol.md` §9.1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Share {
    Data,
    OutOfSync,
    Nothing,
}
