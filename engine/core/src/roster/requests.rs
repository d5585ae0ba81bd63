//! When a request of the front end may start, and when it may complete.
//!
//! A request that cannot complete when all of its answers are in goes back to the queue, and restarts under the next roster.
//! So a request never depends on what a node confirmed before it was lost.

use super::Mode;
use super::vote::LEASE;
use crate::core::Core;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::OrderFlags;
use std::time::Duration;

/// How much of a lease the Primary uses. The rest allows for clocks that run at different rates.
const LEASE_USED: Duration = Duration::from_millis(LEASE.as_millis() as u64 * 9 / 10);
/// How long after a read the Primary still asks for leases.
const READS_CONTINUE: Duration = Duration::from_secs(1);

/// What becomes of a write or flush that has all its answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Completion {
    Done,
    Again,
    Fails,
}

impl Core {
    /// Whether the roster, or the founding of one, lets a write or flush start.
    pub(crate) fn roster_admits(&self, v: VolumeNr) -> bool {
        match self.mode(v) {
            Mode::Unknown | Mode::Off => true,
            Mode::Draining | Mode::Founding { .. } => false,
            Mode::InForce => self.owner(v).is_some_and(|owner| owner.is_serving()),
        }
    }

    /// A request of this Primary starts.
    pub(crate) fn note_use(&mut self, v: VolumeNr) {
        let primary = self.is_primary();
        self.update_agreement(v, |a| a.used = primary && a.lead.is_some());
    }

    /// The nodes in `confirmed` have executed the request.
    pub(crate) fn completion(&self, v: VolumeNr, confirmed: NodeMask) -> Completion {
        if self.owner(v).is_some_and(|owner| owner.may_complete(confirmed)) {
            Completion::Done
        } else if self.io_must_fail() || !self.is_primary() || !self.st.data_accessible(v) && !self.frozen() {
            Completion::Fails
        } else {
            Completion::Again
        }
    }

    pub(crate) fn local_write_completed(&mut self, v: VolumeNr) {
        let next_id = self.next_id;
        self.update_agreement(v, |a| a.written = next_id);
    }

    pub(crate) fn local_flush_completed(&mut self, v: VolumeNr, id: u64) {
        self.update_agreement(v, |a| a.flushed = a.flushed.max(id));
    }

    /// Whether a read may go to this node's disk. A Primary reads from current holders only.
    pub(crate) fn may_read_from(&self, n: NodeId, v: VolumeNr) -> bool {
        !self.roster_decides(v)
            || !self.is_primary()
            || self.owner(v).is_some_and(|owner| owner.current().has(n))
    }

    /// Whether a read may start that arrived when the next id was `arrival`: no other node can have flushed newer data by then.
    /// If that is not known, the voters are asked.
    pub(crate) fn read_is_safe(&mut self, v: VolumeNr, arrival: u64) -> bool {
        if !self.roster_decides(v) {
            return self.roster_admits(v);
        }
        let safe = if self.is_primary() {
            self.holders_are_loyal(v, arrival)
        } else {
            self.quorum_has_answered(v, arrival)
        };
        if !safe {
            self.request_confirmation(v, arrival);
        }
        safe
    }

    fn holders_are_loyal(&mut self, v: VolumeNr, arrival: u64) -> bool {
        let (now, next_id) = (self.now, self.next_id);
        self.update_agreement(v, |a| a.reads_until = now + READS_CONTINUE);
        let Some(owner) = self.owner(v) else { return false };
        let (mut loyal, mut renew) = (self.me.mask(), false);
        for n in owner.current().without(self.me).iter() {
            let Some((seat, sent)) = self.seat(n, v).and_then(|seat| Some((seat, seat.confirmed?))) else {
                continue;
            };
            let age = now.since(sent.at);
            if sent.order.serial >= arrival
                || sent.order.flags.contains(OrderFlags::LEASE) && age < LEASE_USED
            {
                loyal = loyal.with(n);
                renew |= age > LEASE_USED / 2 && seat.owes_since.is_none();
            }
        }
        if renew {
            self.request_confirmation(v, next_id);
        }
        owner.may_read(loyal)
    }

    /// A Secondary has no lease. It knows the newest roster once a quorum has answered, and its disk states follow that.
    fn quorum_has_answered(&self, v: VolumeNr, arrival: u64) -> bool {
        let answered = self.votes(&self.st, v).filter(|n| n == self.me || self.has_confirmed(n, v, arrival));
        // Fencing forbids a promotion, not a reader.
        let alone = self.fence_is_a_vote() && self.votes(&self.st, v).without(self.me).is_empty();
        alone || self.newest_roster(v).is_some_and(|roster| roster.is_quorum(answered, None))
    }
}
