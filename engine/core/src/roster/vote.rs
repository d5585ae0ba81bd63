//! The voter: carries out one order at a time, and answers when the effect is on stable storage.

use crate::copies::Crash;
use crate::core::{Core, IoTag, Todo};
use crate::device::Device;
use crate::io::Output;
use crate::ldev::Changes;
use crate::resync::exchange::add_bits;
use crate::tables::uuid::{NewCurrent, same};
use crate::types::{NODES_MAX, NodeId, NodeMask, Time, VolumeNr};
use palisade_metadata::{DeviceFlags, PeerSlot};
use palisade_roster::{Request, Roster, Version, Voter};
use palisade_wire::enums::{DiskState, Role};
use palisade_wire::{OrderFlags, RosterOrder};
use std::time::Duration;

/// How long a voter promises no other term after it has granted a lease. It may delay a failover by that much.
pub(super) const LEASE: Duration = Duration::from_millis(250);
/// Until a state file that could not be written is tried again.
const STORE_RETRY: Duration = Duration::from_secs(5);

/// Where the record is kept.
#[derive(Clone, Copy, Debug)]
enum Store {
    /// In the superblock. It is stored once this change of the superblock is.
    Superblock { change: u64 },
    /// In a file that the caller writes.
    File {
        changes: Changes,
        /// The change that is being written.
        writing: Option<u64>,
        /// When to retry after a failure.
        retry: Option<Time>,
    },
}

/// This node's vote. It lasts as long as the disk is attached.
#[derive(Clone, Debug)]
pub(super) struct Vote {
    store: Store,
    /// `None` if there is no roster.
    voter: Option<Voter>,
    stored: Voter,
    incarnation: u64,
    /// See [`palisade_wire::ReportFlags::CRASHED`].
    pub crashed: bool,
    /// Who has a lease, and until when. After a restart anybody may have one.
    lease: (Option<NodeId>, Time),
}

impl Vote {
    pub fn incarnation(&self) -> u64 {
        if matches!(self.store, Store::File { retry: Some(_), .. }) { 0 } else { self.incarnation }
    }
}

/// The current UUID of the holders of a roster.
fn generation(version: Version) -> u64 {
    // An odd multiplier: different numbers give different generations.
    const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
    (version.term.promotion ^ (version.term.round << 32).wrapping_add(version.number).wrapping_mul(SPREAD))
        << 1
}

impl Core {
    pub(super) fn vote(&self, v: VolumeNr) -> Option<&Vote> {
        self.agreement(v)?.vote.as_ref()
    }

    fn vote_mut(&mut self, v: VolumeNr) -> Option<&mut Vote> {
        self.devs.get_mut(&v)?.agreement.vote.as_mut()
    }

    /// The record on stable storage.
    pub(super) fn stored_voter(&self, v: VolumeNr) -> Voter {
        self.vote(v).map(|vote| vote.stored).unwrap_or_default()
    }

    fn voter(&self, v: VolumeNr) -> Voter {
        self.vote(v).and_then(|vote| vote.voter).unwrap_or_default()
    }

    // ----- the store -----

    /// A disk was attached.
    pub(crate) fn vote_from_disk(&mut self, v: VolumeNr) {
        let (offers, blank) = (self.offers_roster, self.devs.get(&v).is_some_and(Device::is_blank));
        let Some(l) = self.ldev(v) else { return };
        let (voter, flags) = (l.sb.vote, l.sb.flags);
        if !offers {
            l.sb.vote = None;
            return;
        }
        if voter.is_some() && !flags.contains(DeviceFlags::CONSISTENT) {
            // A crash may have lost the marks that an interrupted resync had set for others than its source.
            let slots: Vec<usize> = l.sb.peers.iter().filter_map(PeerSlot::slot).collect();
            for (from, to) in slots.iter().flat_map(|from| slots.iter().map(move |to| (*from, *to))) {
                add_bits(&mut l.bitmap, from, to);
            }
        }
        self.open_vote(v, Store::Superblock { change: 0 }, voter, flags.contains(DeviceFlags::PRIMARY_IND));
        self.mode_from_store(v, voter.is_some(), !blank);
    }

    /// The state file of a volume without a disk was read.
    pub(crate) fn vote_from_file(&mut self, v: VolumeNr, voter: Option<Voter>) {
        self.open_vote(
            v,
            Store::File { changes: Changes::default(), writing: None, retry: None },
            voter,
            false,
        );
        self.mode_from_store(v, voter.is_some(), false);
    }

    fn open_vote(&mut self, v: VolumeNr, store: Store, voter: Option<Voter>, crashed: bool) {
        self.close_vote(v);
        let (incarnation, lease) = (self.rng.next_u64() | 1, (None, self.now + LEASE));
        let vote = Vote { store, voter, stored: voter.unwrap_or_default(), incarnation, crashed, lease };
        self.update_agreement(v, |a| a.vote = Some(vote));
        if voter.is_some() && matches!(self.mode(v), super::Mode::Off | super::Mode::Draining) {
            self.store_vote(v, None);
        }
    }

    /// The disk was released.
    pub(crate) fn close_vote(&mut self, v: VolumeNr) {
        self.update_agreement(v, |a| (a.vote, a.filled, a.own.obeyed) = (None, 0, None));
        self.towards_peers(v).for_each(|(_, p)| p.link.seat.obeyed = None);
        self.roster_due(v);
    }

    /// Writes the record. On a disk, that also flushes every write that has completed.
    pub(super) fn store_vote(&mut self, v: VolumeNr, voter: Option<Voter>) {
        let Some(d) = self.devs.get_mut(&v) else { return };
        let Some(vote) = &mut d.agreement.vote else { return };
        vote.voter = voter;
        if voter.is_none() {
            vote.stored = Voter(None);
        }
        match (&mut vote.store, &mut d.ldev) {
            (Store::File { changes, .. }, _) => {
                changes.made += 1;
                self.write_vote_file(v);
            }
            (Store::Superblock { change }, Some(l)) => {
                l.sb.vote = voter;
                *change = l.rewrite_superblock();
                self.meta_next(v);
            }
            (Store::Superblock { .. }, None) => {}
        }
    }

    /// Holds back the next report until the superblock, as it is now, is stored.
    pub(super) fn store_superblock(&mut self, v: VolumeNr) {
        self.store_vote(v, self.vote(v).and_then(|vote| vote.voter));
    }

    fn write_vote_file(&mut self, v: VolumeNr) {
        let Some(Vote { store: Store::File { changes, writing, .. }, voter, .. }) = self.vote_mut(v) else {
            return;
        };
        if writing.is_none() && !changes.are_stored() {
            let voter = *voter;
            *writing = Some(changes.made);
            let id = self.io(v, IoTag::Vote);
            self.emit(Output::StoreVote { id, vnr: v, voter });
        }
    }

    pub(crate) fn vote_file_written(&mut self, v: VolumeNr, ok: bool) {
        let next_try = self.now + STORE_RETRY;
        let Some(Vote { store: Store::File { changes, writing, retry }, .. }) = self.vote_mut(v) else {
            return;
        };
        let Some(change) = writing.take() else { return };
        let failed_before = std::mem::replace(retry, (!ok).then_some(next_try)).is_some();
        if ok {
            changes.stored = change;
            self.write_vote_file(v);
        } else if !failed_before {
            self.error(v, "cannot write the state file: this node does not vote until that succeeds");
        }
        self.roster_due(v);
    }

    pub(super) fn vote_is_stored(&self, v: VolumeNr) -> bool {
        match self.vote(v).map(|vote| vote.store) {
            Some(Store::Superblock { change }) => {
                self.attached(v).is_some_and(|l| l.sb_changes.stored >= change)
            }
            Some(Store::File { changes, .. }) => changes.are_stored(),
            None => true,
        }
    }

    // ----- orders -----

    /// An order has arrived.
    pub(super) fn take_order(&mut self, n: NodeId, v: VolumeNr, order: &RosterOrder) {
        self.update_seat(n, v, |seat| seat.inbox = Some(*order));
        self.roster_due(v);
        // Now, not when the order is carried out: a peer-ack that follows it may set bits that must stay.
        let applies = self.is_addressed(v, order) && self.voter(v).accepts(order.term);
        if applies && order.current.has(self.me) && self.st.disk(v) > DiskState::Inconsistent {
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
        if self.vote_mut(v).is_some_and(|vote| std::mem::take(&mut vote.crashed)) {
            self.update_device(v, |d| d.crash = Crash::None);
            self.write_flags(v);
        }
    }

    pub(super) fn obey_orders(&mut self, v: VolumeNr) {
        if let Some(Store::File { retry: Some(at), .. }) = self.vote(v).map(|vote| vote.store)
            && self.has_come(v, at)
        {
            self.write_vote_file(v);
        }
        let nodes = self.st.connected_mask().with(self.me);
        for n in nodes.iter() {
            if !self.answer_if_stored(v, nodes) {
                return;
            }
            if let Some(order) = self.seat(n, v).and_then(|seat| seat.inbox)
                && self.may_obey(n, v, &order)
            {
                self.obey(n, v, &order);
            }
        }
        self.answer_if_stored(v, nodes);
    }

    fn answer_if_stored(&mut self, v: VolumeNr, nodes: NodeMask) -> bool {
        let stored = self.vote_is_stored(v);
        if stored {
            self.vote_mut(v).into_iter().for_each(|vote| vote.stored = vote.voter.unwrap_or_default());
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
            return true;
        }
        let newcomer = self.seat(n, v).is_some_and(|seat| seat.obeyed.is_none());
        let raises = self.voter(v).promised().is_some_and(|promised| order.term > promised);
        if raises && (self.is_loyal_to_another(n, v) || self.is_leased_to_another(n, v)) {
            return false;
        }
        let busy = (newcomer || raises) && self.has_writes_of_others(n, v);
        if busy {
            // Rare and brief, so polling is cheaper than a check after every write.
            self.has_come(v, self.now + Duration::from_millis(2));
        }
        !busy
    }

    fn is_primary_node(&self, n: NodeId) -> bool {
        if n == self.me { self.is_primary() } else { self.st.peer_role(n) == Role::Primary }
    }

    /// A leader that is still connected keeps this vote, except that a steward yields to a Primary.
    fn is_loyal_to_another(&self, n: NodeId, v: VolumeNr) -> bool {
        self.leader(v).is_some_and(|(m, _)| m != n && (self.is_primary_node(m) || !self.is_primary_node(n)))
    }

    fn is_leased_to_another(&mut self, n: NodeId, v: VolumeNr) -> bool {
        let Some((lessee, until)) = self.vote(v).map(|vote| vote.lease) else { return false };
        let demoted = |m: NodeId| (m == self.me || self.st.connected(m)) && !self.is_primary_node(m);
        !lessee.is_some_and(|m| m == n || demoted(m)) && !self.has_come(v, until)
    }

    /// Writes of an earlier term or link are in flight, or it is not known yet who lacks them.
    fn has_writes_of_others(&self, n: NodeId, v: VolumeNr) -> bool {
        self.peer_writes.of(v).any(|(_, r)| r.orphan || r.peer != n)
            || self.conns.values().any(|c| c.peer != n && c.received.unacked().any(|u| u.vnr == v))
            || n != self.me && self.writes.of(v).any(|r| r.submitted)
    }

    fn obey(&mut self, n: NodeId, v: VolumeNr, order: &RosterOrder) {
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
        let obeyed = Some(*order).filter(|_| request.is_some() && voter.accepts(order.term));
        let previous = self.update_seat(n, v, |seat| {
            (seat.inbox, seat.handled) = (None, order.serial);
            std::mem::replace(&mut seat.obeyed, obeyed)
        });
        if let Some(roster) =
            voter.roster().filter(|roster| before.roster().is_none_or(|b| b.version != roster.version))
        {
            self.adopt_generation(v, roster);
        }
        // The first answer on a link also flushes what an earlier link has written.
        if voter != before || obeyed.is_some() && previous.flatten().is_none() {
            self.store_vote(v, Some(voter));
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

    // ----- generation identifiers -----

    /// Each roster is a generation that its holders share, and that leaves the other disks behind.
    fn adopt_generation(&mut self, v: VolumeNr, roster: Roster) {
        let holds = roster.holders.has(self.me) && self.st.disk(v) > DiskState::Inconsistent;
        let current = generation(roster.version);
        let Some(mut set) = self.uuid_set(v).filter(|set| holds && !same(set.current, current)) else {
            return;
        };
        let state = |n| if self.is_client(n, v) { DiskState::Diskless } else { DiskState::UpToDate };
        let mut pdsk = [DiskState::DUnknown; NODES_MAX];
        self.peers().into_iter().for_each(|n| pdsk[n.idx()] = state(n));
        let former = set.current;
        set.new_current(&NewCurrent {
            own_id: self.me.get(),
            primary: self.is_primary(),
            dagtag: self.transfer_log.dagtag(),
            configured: self.configured_mask(),
            pdsk: &pdsk,
            weak: roster.holders.not().0,
            has_slot: self.slot_mask(v),
            max_peers: self.attached(v).map_or(0, |l| l.sb.max_peers as u8),
            random: current,
            random_initial: current,
            unseen: true,
        });
        roster.holders.iter().for_each(|n| set.clear_slot(self.me.get(), n.get()));
        set.push_history(self.me.get(), former);
        // Not written on its own: the record follows at once.
        self.update_disk(v, |l| crate::params::name_generations(&mut l.sb, &set));
        self.todo(Todo::SendUuids { vnr: v, except: None, got_stable: false });
    }

    /// A node that uses or votes on data that it does not have names the generation of that data.
    pub(super) fn expose_generation(&mut self, v: VolumeNr) {
        let decided =
            self.agreement(v).and_then(|a| a.decided).filter(|roster| roster.version.term.round > 0);
        let lacks = self.attached(v).is_none() || self.is_primary() && self.st.disk(v) < DiskState::UpToDate;
        let exposed = if lacks { decided.map(|roster| generation(roster.version)) } else { Some(0) };
        self.update_device(v, |d| d.exposed_uuid = exposed.unwrap_or(d.exposed_uuid));
    }
}
