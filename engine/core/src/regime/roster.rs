//! The answers of [`crate::roster`].

use super::interface::{Regime, Share};
use crate::connection::HandshakeResult;
use crate::core::Core;
use crate::core::tags::Todo;
use crate::device::Device;
use crate::handshake::{Occasion, Outcome};
use crate::io::{BlockOp, BlockResult};
use crate::roster::Completion;
use crate::rule::Rule;
use crate::state::is_target;
use crate::twopc::state::Transaction;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};

pub(super) struct ByRoster;

impl Regime for ByRoster {
    fn compares_generations(&self) -> bool {
        false
    }

    fn infers_by(&self, _: &Core, _: Rule) -> bool {
        false
    }

    fn handshake(&self, core: &mut Core, n: NodeId, v: VolumeNr, _: DiskState, _: Occasion) -> Outcome {
        core.fork_veto(n, v).map_or(Ok(HandshakeResult::established()), Err)
    }

    fn may_unfence(&self, core: &Core, n: NodeId, v: VolumeNr) -> bool {
        core.roster_allows_unfence(n, v)
    }

    fn invalidate(&self, core: &mut Core, v: VolumeNr) {
        core.forget_generations(v);
    }

    fn has_owner(&self) -> bool {
        true
    }

    fn share(&self, core: &Core, n: NodeId, v: VolumeNr) -> Share {
        match core.st.repl(n, v) {
            _ if core.is_fed(n, v) => Share::Data,
            ReplState::WFBitMapS | ReplState::SyncSource | ReplState::PausedSyncS => Share::OutOfSync,
            _ => Share::Nothing,
        }
    }

    fn writes_own_disk(&self, core: &Core, v: VolumeNr) -> bool {
        core.is_fed(core.me, v)
    }

    fn complete_write(&self, core: &mut Core, id: u64) {
        let Some((v, confirmed)) = core.writes.get(id).and_then(|r| Some((r.vnr, r.confirmed_by(core.me)?)))
        else {
            return;
        };
        match core.completion(v, confirmed) {
            Completion::Done => core.complete(id, BlockResult::Done),
            Completion::Fails => core.complete(id, BlockResult::IoError),
            Completion::Again => {
                core.issue_again(id);
                core.todo(Todo::Kick(v));
                core.todo(Todo::KickPeers(v));
            }
        }
    }

    /// A flush waits for every node that has unflushed writes. So all have confirmed it, unless one was lost.
    fn complete_flush(&self, core: &mut Core, id: u64) {
        let Some(f) = core.flushes.get(id).filter(|f| !f.local_pending && f.peers.is_empty()) else { return };
        let (v, block) = (f.vnr, f.block);
        let confirmed = if f.lost { NodeMask::EMPTY } else { core.reachable() };
        core.flushes.end(id);
        match core.completion(v, confirmed) {
            Completion::Done => core.finish_block(v, block, BlockResult::Done),
            Completion::Fails => core.finish_block(v, block, BlockResult::IoError),
            Completion::Again => {
                core.requeue(v, block, BlockOp::Flush);
                core.todo(Todo::Kick(v));
            }
        }
    }

    fn lost_peer_looks_equal(&self, _: &Core, _: VolumeNr) -> bool {
        false
    }

    fn clears_marks_by_hearsay(&self) -> bool {
        false
    }

    fn orders_resyncs(&self) -> bool {
        true
    }

    fn resync_is_due(&self, core: &Core, n: NodeId, v: VolumeNr, to: ReplState) -> bool {
        is_target(to) && core.is_to_resync_from(n, v)
    }

    fn prepare_marks(&self, core: &mut Core, n: NodeId, v: VolumeNr) {
        // Nothing else says that a new disk lacks everything: a crash may have lost the marks of its attach.
        if core.devs.get(&v).is_some_and(Device::is_blank) {
            core.set_all_bits(v, None);
        }
        if is_target(core.st.repl(n, v)) {
            core.add_verify_marks(n, v);
        }
    }

    fn close_resync(&self, core: &mut Core, n: NodeId, v: VolumeNr) {
        core.close_resync(n, v);
    }

    fn resync_falls_short(&self, core: &Core, n: NodeId, v: VolumeNr, _: bool) -> bool {
        // A learner falls behind without a new roster, so it never takes the generation of the holders.
        core.has_caught_up_with(n, v) || core.is_learner(core.me, v)
    }

    fn sends_growth(
        &self,
        core: &Core,
        n: NodeId,
        v: VolumeNr,
        _: &Transaction,
        _: NodeMask,
    ) -> Option<bool> {
        core.source_of_growth(n, v).map(|source| source == core.me)
    }
}
