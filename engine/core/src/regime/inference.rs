//! The answers of [`crate::inference`].

use super::interface::{Regime, Share};
use crate::core::Core;
use crate::core::tags::Todo;
use crate::disk_event::DiskEvent;
use crate::handshake::{Occasion, Outcome};
use crate::inference::equal::EqualBits;
use crate::inference::objections::Objection;
use crate::io::BlockResult;
use crate::resync::state::Ending;
use crate::rule::Rule;
use crate::state::is_target;
use crate::tables::uuid::{is_generation, same};
use crate::twopc::state::Transaction;
use crate::types::{NodeId, NodeMask, VolumeNr};
use crate::write::writes::Verdict;
use palisade_wire::enums::{DiskState, ReplState};

pub(super) struct ByInference;

impl Regime for ByInference {
    fn compares_generations(&self) -> bool {
        true
    }

    fn infers_by(&self, core: &Core, rule: Rule) -> bool {
        core.follows(rule)
    }

    fn handshake(
        &self,
        core: &mut Core,
        n: NodeId,
        v: VolumeNr,
        pdsk: DiskState,
        occasion: Occasion,
    ) -> Outcome {
        let (own, connecting) = (core.st.disk(v), occasion != Occasion::Again);
        if core.attached(v).is_none() || own < DiskState::Negotiating {
            return core.diskless_handshake(n, v, pdsk);
        }
        if pdsk <= DiskState::Failed {
            return core.handshake_with_diskless(n, v, connecting);
        }
        if connecting && let Some(objection) = core.objection(n, v, pdsk) {
            if objection == Objection::PeerCrashed && !core.another_primary_is_away(n, v) {
                core.force("survivor", |s| s.disk_event(v, DiskEvent::Judged(pdsk)));
            }
            return Err(core.objects(n, v, objection));
        }
        core.compare_and_go(n, v, pdsk, occasion, None)
    }

    fn may_unfence(&self, core: &Core, n: NodeId, v: VolumeNr) -> bool {
        !core.follows(Rule::UnfenceAfterBits)
            || !matches!(core.bits_between_equals(n, v), EqualBits::MineToSend | EqualBits::TheirsToSend)
    }

    fn invalidate(&self, core: &mut Core, v: VolumeNr) {
        core.set_all_bits(v, None);
    }

    fn has_owner(&self) -> bool {
        false
    }

    fn share(&self, core: &Core, n: NodeId, v: VolumeNr) -> Share {
        use ReplState as R;
        let (repl, pdsk) = (core.st.repl(n, v), core.st.pdsk(n, v));
        match (repl, pdsk) {
            (R::Ahead | R::WFBitMapS, _) => Share::OutOfSync,
            (R::SyncSource, DiskState::Inconsistent) if core.resyncs_writes(n, v) => Share::OutOfSync,
            (r, DiskState::UpToDate) if r >= R::Established => Share::Data,
            (r, DiskState::Inconsistent) if r == R::Established || (r >= R::WFBitMapT && r < R::Ahead) => {
                Share::Data
            }
            (r, DiskState::Consistent)
                if (r == R::Established && core.follows(Rule::ConsistentPeerGetsWrites)
                    || is_target(r) && core.follows(Rule::PrimaryWritesToItsSource))
                    && core.equal_generation(n, v) =>
            {
                Share::Data
            }
            (r, DiskState::Outdated | DiskState::Consistent) if r >= R::Established => Share::OutOfSync,
            _ => Share::Nothing,
        }
    }

    fn writes_own_disk(&self, _: &Core, _: VolumeNr) -> bool {
        true
    }

    fn complete_write(&self, core: &mut Core, id: u64) {
        let Some(r) = core.writes.get(id) else { return };
        let (v, epoch) = (r.vnr, r.epoch);
        let has_copy = core.st.disk(v) >= DiskState::Outdated || !core.follows(Rule::CopyMustStillBeThere);
        let lost = match r.verdict(core.frozen(), has_copy) {
            Verdict::Waits => return,
            Verdict::NeedsBarrier => return core.close_epoch(),
            Verdict::NeedsPeerState => return core.update_device(v, |d| d.after_new_uuid.push(id)),
            Verdict::Again => return core.issue_again(id),
            Verdict::Good { lost } if !(lost && core.io_must_fail()) => lost,
            Verdict::Good { .. } | Verdict::Bad => return core.complete(id, BlockResult::IoError),
        };
        if lost && !core.may_write(v) {
            if !core.st.data_accessible(v) {
                // No generation starts without data, and the resync that would restore it needs this range.
                return core.complete(id, BlockResult::IoError);
            }
            // After a crash of this node the lost peer, which lacks it, would look equal.
            core.update_device(v, |d| d.after_new_uuid.push(id));
            return core.todo(Todo::NewGeneration(v));
        }
        if lost && core.st.disk(v) <= DiskState::Failed && core.follows(Rule::DisklessSendsUnconfirmedAgain) {
            return core.issue_again(id);
        }
        core.update_device(v, |d| d.unproven.retain(|g| !lost && g.has_writes_of(epoch)));
        core.complete(id, BlockResult::Done);
    }

    fn complete_flush(&self, core: &mut Core, id: u64) {
        let Some(f) = core.flushes.get(id) else { return };
        let up_to_date = core.st.disk(f.vnr) == DiskState::UpToDate;
        if f.waits(up_to_date, |n| core.is_synchronous(n)) || core.frozen() {
            return;
        }
        let (v, block) = (f.vnr, f.block);
        let waits = f.lost && core.follows(Rule::FlushWaitsForGeneration) && !core.may_write(v);
        // No generation starts without data.
        let bad = !f.good || core.io_must_fail() || waits && !core.st.data_accessible(v);
        if waits && !bad {
            // After a crash of this node the lost peer, whose cache may be lost, would look equal.
            return core.todo(Todo::NewGeneration(v));
        }
        core.flushes.end(id);
        core.finish_block(v, block, if bad { BlockResult::IoError } else { BlockResult::Done });
    }

    /// A replica that is away may lack writes, and has the present generation, as far as this disk records. One that lacks
    /// nothing is equal: a generation without it would look like a split brain.
    fn lost_peer_looks_equal(&self, core: &Core, v: VolumeNr) -> bool {
        if !core.follows(Rule::FlushLeavesLostPeersBehind) {
            return false;
        }
        let (Some(set), Some(d), Some(l)) = (core.uuid_set(v), core.devs.get(&v), core.attached(v)) else {
            return false;
        };
        let is_away = |n: NodeId| core.conns.get(&n).is_some_and(|c| c.diskful) && !core.st.connected(n);
        let is_written = [d.served_in, l.attached_in].iter().any(|g| same(*g, set.current));
        let was_flushed = |n| core.pds.get(&(n, v)).and_then(|p| p.left).is_some_and(|left| !left.unflushed);
        let may_lack = |n| l.bits_towards(n) > 0 || is_written && !was_flushed(n);
        core.peers().into_iter().any(|n| is_away(n) && !is_generation(set.slot(n.get())) && may_lack(n))
    }

    fn clears_marks_by_hearsay(&self) -> bool {
        true
    }

    fn orders_resyncs(&self) -> bool {
        false
    }

    fn resync_is_due(&self, core: &Core, n: NodeId, v: VolumeNr, to: ReplState) -> bool {
        let bits = if is_target(to) { EqualBits::TheirsToSend } else { EqualBits::MineToSend };
        core.st.repl(n, v) == ReplState::Established && core.bits_between_equals(n, v) == bits
    }

    fn prepare_marks(&self, _: &mut Core, _: NodeId, _: VolumeNr) {}

    fn close_resync(&self, core: &mut Core, n: NodeId, v: VolumeNr) {
        if let Some(t) = core.target(n, v) {
            t.ending = Ending::Ping;
        }
        core.ping(n);
    }

    fn resync_falls_short(&self, core: &Core, n: NodeId, v: VolumeNr, was_unstable: bool) -> bool {
        was_unstable || core.source_unstable(n, v)
    }

    fn sends_growth(
        &self,
        core: &Core,
        n: NodeId,
        _: VolumeNr,
        resize: &Transaction,
        primaries: NodeMask,
    ) -> Option<bool> {
        match (primaries.has(core.me), primaries.has(n)) {
            (true, true) => Some(core.me < n),
            (true, false) => Some(true),
            (false, true) => Some(false),
            (false, false) if primaries.is_empty() && resize.told.has(n) => Some(true),
            (false, false) if primaries.is_empty() && resize.parents.has(n) => Some(false),
            // Both get it from the Primary.
            (false, false) => None,
        }
    }
}
