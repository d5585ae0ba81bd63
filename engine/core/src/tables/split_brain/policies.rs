//! What the after-split-brain options say (`spec/state-machine.md` §10.2 to §10.5).

use super::{AfterSb, Direction, Recovery, Work};
use palisade_wire::UuidFlags;
use palisade_wire::enums::Role;

impl Work<'_, '_> {
    /// §10.2.
    pub(super) fn recover(&mut self, primaries: usize) -> Recovery {
        let (me, peer) = (self.c.me, self.c.peer);
        if self.n.policies.quorum_enabled && self.c.apv >= 113 && me.quorate != peer.quorate {
            if !me.quorate && self.n.served_with_quorum {
                self.log("The peer has quorum, but this side completed writes with quorum as well");
                return Recovery::Unresolved;
            }
            if self.n.roster_dissolved {
                self.log(
                    "Only one side has quorum, but the roster was dissolved: both may have flushed writes",
                );
                return Recovery::Unresolved;
            }
            return Recovery::Solved(Direction::source_if(me.quorate));
        }
        let policies = self.n.policies;
        match primaries {
            0 => self.no_primary(policies.after_sb_0pri).into(),
            1 => self.one_primary(policies.after_sb_1pri),
            _ => self.two_primaries(policies.after_sb_2pri),
        }
    }

    /// after-sb-0pri (§10.3).
    pub(super) fn no_primary(&mut self, policy: AfterSb) -> Option<Direction> {
        let (me, peer) = (self.c.me, self.c.peer);
        let opened_as_primary = (me.uuids.slot(peer.node_id) & 1 == 1, peer.uuids.slot(me.node_id) & 1 == 1);
        match (policy, opened_as_primary) {
            (AfterSb::Disconnect, _) => None,
            (AfterSb::DiscardYoungerPrimary, (false, true)) => Some(Direction::Target),
            (AfterSb::DiscardYoungerPrimary, (true, false)) => Some(Direction::Source),
            (AfterSb::DiscardOlderPrimary, (false, true)) => Some(Direction::Source),
            (AfterSb::DiscardOlderPrimary, (true, false)) => Some(Direction::Target),
            (AfterSb::DiscardYoungerPrimary | AfterSb::DiscardOlderPrimary, _) => {
                self.log(format!("{policy} did not reach a decision, falling back to discard-zero-changes"));
                self.zero_changes().or_else(|| Some(self.least_changes()))
            }
            (AfterSb::DiscardZeroChanges, _) => self.zero_changes(),
            (AfterSb::DiscardLeastChanges, _) => Some(self.least_changes()),
            (AfterSb::DiscardLocal, _) => Some(Direction::Target),
            (AfterSb::DiscardRemote, _) => Some(Direction::Source),
            (
                AfterSb::Consensus
                | AfterSb::DiscardSecondary
                | AfterSb::CallPriLostAfterSb
                | AfterSb::ViolentlyAs0p
                | AfterSb::RetryConnect
                | AfterSb::AutoDiscard,
                _,
            ) => self.configuration_error(),
        }
    }

    pub(super) fn zero_changes(&self) -> Option<Direction> {
        match (self.c.me.bits, self.c.peer.bits) {
            (0, 0) => Some(Direction::source_if(!self.c.resolve_conflicts)),
            (_, 0) => Some(Direction::Source),
            (0, _) => Some(Direction::Target),
            (_, _) => None,
        }
    }

    pub(super) fn least_changes(&self) -> Direction {
        match self.c.me.bits.cmp(&self.c.peer.bits) {
            std::cmp::Ordering::Less => Direction::Target,
            std::cmp::Ordering::Greater => Direction::Source,
            std::cmp::Ordering::Equal => Direction::source_if(!self.c.resolve_conflicts),
        }
    }

    /// after-sb-1pri (§10.4).
    pub(super) fn one_primary(&mut self, policy: AfterSb) -> Recovery {
        let as_0pri = self.n.policies.after_sb_0pri;
        let for_the_primary = Direction::source_if(self.c.me.role == Role::Primary);
        match policy {
            AfterSb::Disconnect => Recovery::Unresolved,
            AfterSb::Consensus => self.no_primary(as_0pri).filter(|d| *d == for_the_primary).into(),
            AfterSb::ViolentlyAs0p => self.no_primary(as_0pri).into(),
            AfterSb::DiscardSecondary => Recovery::Solved(for_the_primary),
            AfterSb::CallPriLostAfterSb => self.call_pri_lost("after-sb-1pri"),
            _ => self.configuration_error().into(),
        }
    }

    /// after-sb-2pri (§10.4).
    pub(super) fn two_primaries(&mut self, policy: AfterSb) -> Recovery {
        match policy {
            AfterSb::Disconnect => Recovery::Unresolved,
            AfterSb::ViolentlyAs0p => self.no_primary(self.n.policies.after_sb_0pri).into(),
            AfterSb::CallPriLostAfterSb => self.call_pri_lost("after-sb-2pri"),
            _ => self.configuration_error().into(),
        }
    }

    pub(super) fn call_pri_lost(&mut self, tag: &'static str) -> Recovery {
        let direction = self.no_primary(self.n.policies.after_sb_0pri);
        if direction != Some(Direction::Target) || self.c.me.role != Role::Primary {
            return direction.into();
        }
        let Some(demoted) = self.n.demoted else { return Recovery::Demote(tag) };
        // The first call has said and run everything up to here.
        self.out.log.clear();
        self.out.handlers.clear();
        if demoted {
            self.c.me.role = Role::Secondary;
            self.log("Successfully gave up primary role.");
            return Recovery::Solved(Direction::Target);
        }
        self.out.handlers.push("pri-lost-after-sb");
        Recovery::Unresolved
    }

    pub(super) fn configuration_error(&mut self) -> Option<Direction> {
        self.log("Configuration error.");
        None
    }

    /// §10.5.
    pub(super) fn discard_my_data(&self) -> Option<Direction> {
        match self.discard_flags() {
            (true, false) => Some(Direction::Target),
            (false, true) => Some(Direction::Source),
            (true, true) | (false, false) => None,
        }
    }

    pub(super) fn discard_flags(&self) -> (bool, bool) {
        (self.c.me.has(UuidFlags::DISCARD_MY_DATA), self.c.peer.has(UuidFlags::DISCARD_MY_DATA))
    }
}
