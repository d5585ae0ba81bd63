//! When a request of the front end may start, and when it may complete.
//!
//! A request that cannot complete when all of its answers are in goes back to the queue, and restarts under the next roster.
//! So a request never depends on what a node confirmed before it was lost.

use super::peer::{Seat, Sent};
use super::vote::LEASE;
use crate::core::Core;
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_roster::{Leader, Mode, Owner};
use palisade_wire::OrderFlags;
use std::time::Duration;

/// How much of a lease the Primary uses. The rest allows for clocks that run at different rates.
const LEASE_USED: Duration = Duration::from_millis(LEASE.as_millis() as u64 * 9 / 10);
/// A read renews a lease that is older than this.
const LEASE_FRESH: Duration = Duration::from_micros(LEASE_USED.as_micros() as u64 / 2);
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
            Mode::InForce => self.serving_owner(v).is_some(),
        }
    }

    fn serving_owner(&self, v: VolumeNr) -> Option<&Owner> {
        let owner = self.leadership(v).filter(|lead| lead.serves())?.owner()?;
        (owner.is_serving() && self.has_named_generation(v, owner)).then_some(owner)
    }

    /// The own disk gets its generation with the decision, and must not take a write under the previous one.
    fn has_named_generation(&self, v: VolumeNr, owner: &Owner) -> bool {
        !owner.current().has(self.me) || self.stored_voter(v).roster() == Some(owner.roster())
    }

    /// A request of this Primary starts.
    pub(crate) fn note_use(&mut self, v: VolumeNr) {
        let primary = self.is_primary();
        self.update_agreement(v, |a| (a.used, a.unused_promotion) = (primary && a.lead.is_some(), None));
    }

    /// The nodes in `confirmed` have executed the request.
    pub(crate) fn completion(&self, v: VolumeNr, confirmed: NodeMask) -> Completion {
        if self
            .owner(v)
            .is_some_and(|owner| owner.may_complete(confirmed) && self.has_named_generation(v, owner))
        {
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
        match self.roster_decides(v) && self.is_primary() {
            true => self.owner(v).is_some_and(|owner| owner.current().has(n)),
            false => !self.is_learner(n, v),
        }
    }

    /// Whether a read may start that arrived when the next id was `arrival`: no other node can have flushed newer data by then.
    /// If that is not known, the voters are asked.
    ///
    /// `unsafe_read` is the arrival of a read that was refused in the same state. A later read is not safe either, which
    /// spares a long queue the check.
    pub(crate) fn read_is_safe(&mut self, v: VolumeNr, arrival: u64, unsafe_read: &mut Option<u64>) -> bool {
        if !self.roster_decides(v) {
            return self.roster_admits(v);
        }
        let safe = if unsafe_read.is_some_and(|earlier| earlier <= arrival) {
            false
        } else if self.is_primary() {
            self.voters_are_loyal(v, arrival)
        } else {
            !self.awaits_witness(v) && self.secondary_may_read(v, arrival)
        };
        if !safe {
            unsafe_read.get_or_insert(arrival);
            self.request_confirmation(v, arrival);
        }
        safe
    }

    fn voters_are_loyal(&mut self, v: VolumeNr, arrival: u64) -> bool {
        let (now, next_id) = (self.now, self.next_id);
        if self.uses_leases {
            self.update_agreement(v, |a| a.reads_until = now + READS_CONTINUE);
        }
        let Some(owner) = self.serving_owner(v) else { return false };
        let (mut loyal, mut renew) = (self.promised_voters(v).and(self.me.mask()), false);
        for (n, seat, sent) in self.answers_of_voters(v) {
            let age = now.since(sent.at);
            if sent.order.serial >= arrival || self.is_lease(&sent) && age < LEASE_USED {
                loyal = loyal.with(n);
                renew |= age > LEASE_FRESH && seat.owes_since.is_none();
            }
        }
        let may_read = owner.may_read(loyal);
        if renew {
            self.request_confirmation(v, next_id);
        }
        may_read
    }

    /// Whether the answer to an order may stand for later reads.
    fn is_lease(&self, sent: &Sent) -> bool {
        self.uses_leases && sent.order.flags.contains(OrderFlags::LEASE)
    }

    /// The nodes that have promised this leader's term, and have not been lost since.
    fn promised_voters(&self, v: VolumeNr) -> NodeMask {
        self.leadership(v).map_or(NodeMask::EMPTY, Leader::promised)
    }

    /// The last order that each such peer has answered.
    fn answers_of_voters(&self, v: VolumeNr) -> impl Iterator<Item = (NodeId, &Seat, Sent)> {
        self.promised_voters(v).without(self.me).iter().filter_map(move |n| {
            let seat = self.seat(n, v)?;
            Some((n, seat, seat.confirmed?))
        })
    }

    /// The holders, if this Primary serves requests and has done so in this term.
    pub(crate) fn serving_holders(&self, v: VolumeNr) -> Option<NodeMask> {
        let owner = self.serving_owner(v)?;
        self.agreement(v)?.used.then(|| owner.current())
    }

    /// Until when, up to `longest`, reads may start without the core. After that a read has to renew a lease.
    pub(crate) fn leases_fresh_until(&self, v: VolumeNr, longest: Time) -> Option<Time> {
        let owner = self.owner(v)?;
        let leases = || {
            let leased = self.answers_of_voters(v).filter(|(_, _, s)| self.is_lease(s));
            leased.map(|(n, _, sent)| (n, longest.min(sent.at + LEASE_FRESH)))
        };
        let own = self.promised_voters(v).and(self.me.mask());
        let loyal_until =
            |time| leases().filter(|(_, end)| *end >= time).fold(own, |loyal, (n, _)| loyal.with(n));
        let ends = leases().map(|(_, end)| end).chain([longest]);
        ends.filter(|end| self.now < *end && owner.may_read(loyal_until(*end))).max()
    }
}
