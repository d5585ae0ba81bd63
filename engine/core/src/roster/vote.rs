//! The voter: carries out one order at a time, and answers when the effect is on stable storage.

use super::peer::Backlog;
use crate::core::Core;
use crate::inference::state::Crash;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::Request;
use palisade_wire::enums::{DiskState, Role};
use palisade_wire::{OrderFlags, RosterAnnex, RosterOrder};
use std::time::Duration;

/// How long a voter promises no other term after it has granted a lease. It may delay a failover by that much.
pub(super) const LEASE: Duration = Duration::from_millis(250);

impl Core {
    /// An order has arrived.
    pub(super) fn take_order(&mut self, n: NodeId, v: VolumeNr, order: &RosterOrder, annex: &RosterAnnex) {
        let backlog = Backlog { seconds: annex.backlog_seconds, bytes: annex.backlog_bytes };
        let promotion = (order.incarnation != 0 && self.is_primary_node(n)).then_some(order.term.promotion);
        self.update_seat(n, v, |seat| {
            (seat.inbox, seat.told_backlog) = (Some((*order, *annex)), backlog);
            seat.promoted_as = promotion.or(seat.promoted_as);
        });
        self.roster_due(v);
        // Now, not when the order is carried out: a peer-ack that follows it may set bits that must stay.
        let applies = self.is_addressed(v, order) && self.voter(v).accepts(order.term);
        let has_grown = (1..self.size_of(self.me, v)).contains(&annex.size);
        if applies && !has_grown && order.current.has(self.me) && self.st.disk(v) > DiskState::Inconsistent {
            self.clear_bits_of_equals(v, order.current.without(self.me));
        }
    }

    fn is_addressed(&self, v: VolumeNr, order: &RosterOrder) -> bool {
        order.incarnation != 0 && order.incarnation == self.incarnation(&self.st, self.me, v)
    }

    /// This disk is current, and so are the `others`.
    fn clear_bits_of_equals(&mut self, v: VolumeNr, others: NodeMask) {
        for n in others.iter() {
            if self.bits_towards(n, v) > 0 && self.verify_found(n, v) == 0 {
                self.update_disk(v, |l| l.slot(n).map(|slot| l.bitmap.clear_all(slot)));
                self.write_bitmap(v);
                self.event(crate::io::Event::PeerDevice(n, v));
            }
            self.update_peer_device(n, v, |p| (p.lost_writes, p.left) = (false, None));
        }
        self.update_agreement(v, |a| a.witness.is_stale = false);
        self.update_disk(v, |l| l.unverified &= NodeId::all().any(|n| l.bits_towards(n) > 0));
        if self.vote_mut(v).is_some_and(|vote| std::mem::take(&mut vote.crashed)) {
            self.update_device(v, |d| d.crash = Crash::None);
            self.write_flags(v);
        }
    }

    pub(super) fn obey_orders(&mut self, v: VolumeNr) {
        let nodes = self.st.connected_mask().with(self.me);
        for n in nodes.iter() {
            if !self.answer_if_stored(v, nodes) {
                return;
            }
            if let Some((order, annex)) = self.seat(n, v).and_then(|seat| seat.inbox)
                && !self.is_foreign_order(n, v, &order, &annex)
                && self.may_obey(n, v, &order)
            {
                self.obey(n, v, &order, &annex);
            }
        }
        self.answer_if_stored(v, nodes);
    }

    fn answer_if_stored(&mut self, v: VolumeNr, nodes: NodeMask) -> bool {
        self.tend_store(v);
        let stored = self.vote_is_stored(v);
        if stored {
            for n in nodes.iter() {
                self.update_seat(n, v, |seat| seat.answered = seat.handled);
            }
            let now = self.now;
            self.update_agreement(v, |a| a.own.confirm(a.own.answered, now));
        }
        stored
    }

    /// An order of a higher term waits until the present term has ended here.
    fn may_obey(&mut self, n: NodeId, v: VolumeNr, order: &RosterOrder) -> bool {
        if !self.is_addressed(v, order) {
            // The leader may see an attach end before this node does.
            return order.incarnation == 0 || order.incarnation != self.own_incarnation(v);
        }
        let newcomer = self.seat(n, v).is_some_and(|seat| seat.obeyed.is_none());
        let raises = self.voter(v).promised().is_some_and(|promised| order.term > promised);
        if raises && (self.is_loyal_to_another(n, v) || self.is_leased_to_another(n, v)) {
            return false;
        }
        !(newcomer || raises) || self.await_writes(n.mask(), v)
    }

    fn is_primary_node(&self, n: NodeId) -> bool {
        if n == self.me { self.is_primary() } else { self.st.peer_role(n) == Role::Primary }
    }

    /// A leader that is still connected keeps this vote, except that a steward yields to a Primary, and any leader to one that
    /// was elected without this node.
    fn is_loyal_to_another(&self, n: NodeId, v: VolumeNr) -> bool {
        let has_won_since = |term| {
            self.voter_of(n, v).roster().is_some_and(|roster| roster.decided && roster.version.term > term)
        };
        self.leader(v).is_some_and(|(m, order)| {
            m != n && (self.is_primary_node(m) || !self.is_primary_node(n)) && !has_won_since(order.term)
        })
    }

    fn is_leased_to_another(&mut self, n: NodeId, v: VolumeNr) -> bool {
        let Some((lessee, until)) = self.vote(v).map(|vote| vote.lease) else { return false };
        let demoted = |m: NodeId| (m == self.me || self.st.connected(m)) && !self.is_primary_node(m);
        !lessee.is_some_and(|m| m == n || demoted(m)) && !self.has_come(v, until)
    }

    /// Whether all writes have ended and it is known who lacks them, `except` for those of these nodes' present links. If not,
    /// the step runs again.
    pub(super) fn await_writes(&mut self, except: NodeMask, v: VolumeNr) -> bool {
        let busy = self.has_unsettled_writes(except, v);
        if busy {
            // Rare and brief, so polling is cheaper than a check after every write.
            self.has_come(v, self.now + Duration::from_millis(2));
        }
        !busy
    }

    pub(super) fn has_unsettled_writes(&self, except: NodeMask, v: VolumeNr) -> bool {
        self.peer_writes.of(v).any(|(_, r)| r.orphan || !except.has(r.peer))
            || self.conns.values().any(|c| !except.has(c.peer) && c.received.unacked().any(|u| u.vnr == v))
            || !except.has(self.me) && self.writes.of(v).any(|r| r.submitted)
    }

    fn obey(&mut self, n: NodeId, v: VolumeNr, order: &RosterOrder, annex: &RosterAnnex) {
        let request = match order.roster {
            _ if !self.is_addressed(v, order) => None,
            Some(roster) if order.flags.contains(OrderFlags::ADMIT) => Some(Request::Admit(roster)),
            Some(roster) => Some(Request::Record(roster)),
            None => order
                .flags
                .contains(OrderFlags::PROMISE)
                .then_some(Request::Promise { term: order.term, seen: None }),
        };
        let before = self.voter(v);
        let mut voter = before;
        request.into_iter().for_each(|request| voter.handle(request));
        let obeyed = (request.is_some() && voter.accepts(order.term)).then_some(*order);
        let previous = self.update_seat(n, v, |seat| {
            (seat.inbox, seat.handled) = (None, order.serial);
            std::mem::replace(&mut seat.obeyed, obeyed)
        });
        // An owner that is cut off may be the only one to record its proposal. A generation of its own would be a split brain.
        if let Some(roster) =
            voter.roster().filter(|r| Some(*r) != before.roster() && (n != self.me || r.decided))
        {
            self.adopt_generation(v, roster);
        }
        let is_recorded =
            obeyed.is_some() && order.roster.map(|r| r.version) == voter.roster().map(|r| r.version);
        let ancestry =
            if is_recorded { annex.ancestry } else { self.ledger(v).and_then(|ledger| ledger.ancestry) };
        // The first answer on a link also flushes what an earlier link has written.
        if voter != before || obeyed.is_some() && previous.flatten().is_none() {
            self.update_agreement(v, |a| a.witness.rolled_back = false);
            self.store_vote(v, voter, ancestry);
        } else {
            self.follow_ancestry(v, ancestry);
        }
        if obeyed.is_some() && self.st.primary_peers().has(n) {
            self.update_agreement(v, |a| a.last_primary = Some((n, order.term)));
        }
        let lease = (Some(n), self.now + LEASE);
        if obeyed.is_some() && order.flags.contains(OrderFlags::LEASE) {
            self.vote_mut(v).into_iter().for_each(|vote| vote.lease = lease);
        }
    }

    /// The node whose term this one has promised, and its last order.
    pub(super) fn leader(&self, v: VolumeNr) -> Option<(NodeId, RosterOrder)> {
        self.st.connected_mask().with(self.me).iter().find_map(|n| Some((n, self.order_of(n, v)?)))
    }

    fn order_of(&self, n: NodeId, v: VolumeNr) -> Option<RosterOrder> {
        self.seat(n, v)?.obeyed.filter(|order| self.voter(v).accepts(order.term))
    }

    /// Whether a peer's write may reach the disk.
    pub(crate) fn accepts_writes_of(&self, n: NodeId, v: VolumeNr) -> bool {
        !self.roster_in_force(v) || self.order_of(n, v).is_some()
    }
}
