//! The commands that take a holder's disk away or overwrite it. Each has the owner remove that holder first.

use super::agreement::OVERRIDDEN;
use crate::core::Core;
use crate::core::admin_error::{Answer, only_holder};
use crate::state::{is_target, is_verify};
use crate::tables::refusal::Refusal;
use crate::twopc::state::{Change, Operation, Stage};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::{Ledger, Mode, Roster};
use palisade_wire::ReportFlags;
use palisade_wire::enums::{ReplState, Role};
use std::time::Duration;

/// How long a command waits for an owner that it can also do without.
const OWNER_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// The node whose disk this change takes away from the Primary.
    fn leaver(&self, change: Change, v: VolumeNr) -> Option<NodeId> {
        match change {
            Change::Detach(detached) => (detached == v).then_some(self.me),
            Change::Disconnect(n, _) if self.is_primary() => Some(n),
            Change::Disconnect(n, _) => (self.st.peer_role(n) == Role::Primary).then_some(self.me),
            _ => None,
        }
    }

    /// The source and the target of an administrator's resync.
    fn invalidation(&self, op: &Operation, v: VolumeNr) -> Option<(NodeId, NodeId)> {
        let Change::Resync { peer, vnr, to } = op.change else { return None };
        let pair = if is_target(to) { (peer, self.me) } else { (self.me, peer) };
        (vnr == v && op.admin.is_some() && !is_verify(to)).then_some(pair)
    }

    /// See [`palisade_wire::RosterReport::evict`]. A resync would meet an I/O error that was passed on again.
    pub(super) fn leavers(&self, v: VolumeNr) -> NodeMask {
        let failing = self.attached(v).is_some_and(|l| l.passed_on_error).then_some(self.me);
        // One that has not begun may yet be refused.
        let checked = self.operations.iter().filter(|op| op.stage != Stage::Begin);
        let invalidated = checked.filter_map(|op| Some(self.invalidation(op, v)?.1));
        self.operations
            .iter()
            .filter_map(|op| self.leaver(op.change, v))
            .chain(invalidated)
            .chain(failing)
            .collect()
    }

    pub(super) fn evicted(&self, v: VolumeNr) -> NodeMask {
        let peers = self.present(&self.st, v).without(self.me);
        peers.iter().fold(self.leavers(v), |all, n| all.or(self.report_of(n, v).evict))
    }

    /// See [`ReportFlags::NEEDS_OWNER`].
    pub(super) fn command_needs_owner(&self, v: VolumeNr) -> bool {
        let needs = |op: &Operation| self.invalidation(op, v).is_some() || self.resizes_all_holders(op, v);
        self.operations.iter().any(|op| op.stage != Stage::Begin && needs(op))
    }

    /// An election would drop a holder that is absent, although the resize may then change nothing.
    fn resizes_all_holders(&self, op: &Operation, v: VolumeNr) -> bool {
        matches!(op.change, Change::Resize(r) if r.vnr == v && !r.assume_clean)
            && self.roster(v).is_some_and(|r| r.holders.len() > 1 && self.usable_holders(v, r) == r.holders)
    }

    pub(super) fn a_command_waits(&self, v: VolumeNr) -> bool {
        self.present(&self.st, v).iter().any(|n| self.reports(n, v, ReportFlags::NEEDS_OWNER))
    }

    /// An `invalidate` answers what a verify has found, also on the replicas that are not its source.
    pub(super) fn note_invalidations(&mut self, v: VolumeNr) {
        let asking = self.present(&self.st, v).filter(|n| self.reports(n, v, ReportFlags::NEEDS_OWNER));
        for n in asking.iter().fold(NodeMask::EMPTY, |all, n| all.or(self.report_of(n, v).evict)).iter() {
            self.update_peer_device(n, v, |p| p.verify.forget_found());
        }
    }

    /// Whether an operation has to wait for an owner.
    pub(crate) fn awaits_owner(&self, op: &Operation) -> bool {
        let waited = self.now.since(op.started);
        self.devs.keys().filter(|v| self.roster_decides(**v)).any(|v| {
            waited < OWNER_TIMEOUT && (self.awaits_removal(op, *v) || self.awaits_equal_holders(op, *v))
                || waited < self.cfg.resource.twopc_timeout
                    && self.may_overwrite(op, *v) == Err(Refusal::Timeout)
        })
    }

    /// A disk that leaves is removed from the holders first, while it still votes. The others then keep quorum without it.
    fn awaits_removal(&self, op: &Operation, v: VolumeNr) -> bool {
        let holds = |(n, roster): (NodeId, Roster)| roster.holders.has(n) && roster.holders.len() > 1;
        (self.is_primary() || !self.st.primary_peers().is_empty())
            && self.leaver(op.change, v).zip(self.agreement(v).and_then(|a| a.decided)).is_some_and(holds)
    }

    fn awaits_equal_holders(&self, op: &Operation, v: VolumeNr) -> bool {
        let are_equal = self
            .leader(v)
            .is_some_and(|(_, order)| order.roster.is_some_and(|r| order.current.contains(r.holders)));
        self.resizes_all_holders(op, v) && !are_equal
    }

    /// What the states alone say of a command. The roster would overrule the disk state that it asks for.
    pub(crate) fn without_roster<T>(&mut self, v: VolumeNr, check: impl FnOnce(&Self) -> T) -> T {
        let mode = self.mode(v);
        self.set_mode(v, Mode::Off);
        let result = check(self);
        self.set_mode(v, mode);
        result
    }

    /// Whether the roster can carry out `outdate`, `invalidate` and `resize`. Beside an engine of 0.2 they end it.
    pub(crate) fn roster_takes_commands(&self, v: VolumeNr) -> bool {
        self.roster_decides(v) && self.peers_without_annex().is_empty()
    }

    /// Refuses an `invalidate` that the states do not allow, before it has cost a holder.
    pub(crate) fn check_invalidation(&mut self, op: &Operation) -> Result<(), Refusal> {
        let Some(v) = op.change.vnr().filter(|v| self.invalidation(op, *v).is_some()) else { return Ok(()) };
        if self.roster_in_force(v) {
            self.without_roster(v, |core| core.evaluate(op.change))?;
        }
        if !self.roster_takes_commands(v) {
            self.dissolve_roster(v, OVERRIDDEN);
        }
        Ok(())
    }

    /// Whether an administrator's resync may start. [`Refusal::Timeout`]: the removal of its target is not decided yet.
    pub(crate) fn may_overwrite(&self, op: &Operation, v: VolumeNr) -> Result<(), Refusal> {
        let Some(((source, target), roster)) = self.invalidation(op, v).zip(self.roster(v)) else {
            return Ok(());
        };
        let is_full = matches!(op.change, Change::Resync { to: ReplState::StartingSyncS, .. });
        if !self.st.connected_mask().with(self.me).contains(source.mask().with(target)) {
            Err(Refusal::NeedConnection)
        } else if !self.whole_holders(&self.st, v, roster).has(source) {
            Err(Refusal::NoUpToDateData)
        } else if is_full && self.st.primary_peers().has(target) {
            Err(Refusal::RefusedByPeer)
        } else if op.stage != Stage::Begin
            && roster.decided
            && !roster.holders.has(target)
            && self.has_released(target, v)
        {
            Ok(())
        } else if self.st.quorum(v) || !roster.holders.has(target) {
            Err(Refusal::Timeout)
        } else {
            Err(Refusal::NoQuorum)
        }
    }

    /// An order that calls a learner current would clear the marks of its invalidation.
    fn has_released(&self, n: NodeId, v: VolumeNr) -> bool {
        !self.is_learner(n, v)
            || self.leader(v).is_some_and(|(_, order)| !order.current.is_empty() && !order.current.has(n))
    }

    /// `outdate`: asks for this holder's removal. No term starts from its disk until then.
    pub(crate) fn resign(&mut self, v: VolumeNr) -> Answer {
        let absent = self.present(&self.st, v).not();
        let may_remain =
            |roster: Roster| self.whole_holders(&self.st, v, roster).or(roster.holders.and(absent));
        let is_last =
            |roster: Roster| roster.holders.has(self.me) && may_remain(roster).without(self.me).is_empty();
        if self.newest_roster(v).is_some_and(is_last) {
            return Err(only_holder());
        }
        self.set_resigned(v, true);
        self.recalc("outdate");
        Ok(())
    }

    pub(super) fn has_resigned(&self, n: NodeId, v: VolumeNr) -> bool {
        match n == self.me {
            true => self.vote(v).and_then(|vote| vote.ledger.as_ref()).is_some_and(|ledger| ledger.resigned),
            false => self.reports(n, v, ReportFlags::RESIGNED),
        }
    }

    fn set_resigned(&mut self, v: VolumeNr, resigned: bool) {
        if let Some(ledger) = self.ledger(v) {
            self.store_ledger(v, Some(Ledger { resigned, ..ledger }));
        }
    }

    /// The request ends with the removal. It is void once all voters are present and no other holder is left.
    pub(super) fn tend_resignation(&mut self, v: VolumeNr) {
        if !self.has_resigned(self.me, v) {
            return;
        }
        let Some(roster) = self.newest_roster(v) else { return };
        let is_removed =
            roster.decided && !roster.holders.has(self.me) && self.has_recorded(self.me, v, roster);
        let is_needed = self.present(&self.st, v).contains(roster.voters)
            && roster.is_quorum(self.votes(&self.st, v), None)
            && self.whole_holders(&self.st, v, roster).is_empty();
        if is_removed || is_needed {
            self.set_resigned(v, false);
        } else if !self.roster_takes_commands(v) {
            self.dissolve_roster(v, OVERRIDDEN);
        }
    }
}
