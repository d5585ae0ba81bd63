//! A second Primary, as in a live migration. The volume keeps one owner, the *host*, and the other Primary is its *guest*: it
//! forwards every request. So does a Secondary that is read beside a Primary.
//!
//! A forwarded write is on stable storage when it completes. A guest therefore owes its users nothing but the requests that are
//! unanswered, and repeats those when it becomes the owner: after the host is demoted, or lost.

use super::lead::PRIMARY_RETURN;
use crate::core::Core;
use crate::core::tags::Todo;
use crate::device::{Device, Guest, Waiting};
use crate::io::{BlockOp, BlockResult, Stream};
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use bytes::Bytes;
use palisade_roster::{Leader, Roster};
use palisade_wire::enums::ConnState;
use palisade_wire::{Forward, ForwardKind, Packet, ReportFlags};
use std::time::Duration;

/// Unanswered requests of one guest for one volume at most. It bounds the host's memory.
pub(super) const FORWARDED_MAX: usize = 64;
/// The shortest pause of a candidate that was outbid.
const BACKOFF: Duration = Duration::from_millis(50);
/// Longer than an election with a few such pauses.
const HEAD_START: Duration = Duration::from_secs(2);

impl Core {
    /// Whether another node may use the volume beside a Primary.
    pub(crate) fn allows_guests(&self) -> bool {
        self.conns.values().any(|c| c.net.two_primaries)
    }

    /// There may be two Primaries, but only one of them writes to the disks.
    pub(crate) fn has_one_owner(&self) -> bool {
        self.allows_guests() && self.vnrs_without_roster().is_empty()
    }

    /// See [`ReportFlags::IN_OFFICE`].
    pub(super) fn is_in_office(&self, n: NodeId, v: VolumeNr, newest: Roster) -> bool {
        let term = match n == self.me {
            true => self.leadership(v).filter(|lead| lead.serves()).map(Leader::term),
            false => self.voter_of(n, v).promised().filter(|_| self.reports(n, v, ReportFlags::IN_OFFICE)),
        };
        // A host that has lost its disk has lost its record too, and only its orders tell its term.
        let orders_without_record = || {
            n != self.me
                && self.reports(n, v, ReportFlags::IN_OFFICE)
                && self.seat(n, v).is_some_and(|seat| seat.promoted_as == Some(newest.version.term.promotion))
        };
        term.map_or_else(orders_without_record, |term| term.same_tenure(newest.version.term))
    }

    /// Of two candidates, the one with the lower ID stands.
    fn find_host(&self, v: VolumeNr, newest: Roster) -> Option<NodeId> {
        let primaries = self.st.primary_peers().and(self.present(&self.st, v));
        let stands_first = |n: &NodeId| {
            self.reports(*n, v, ReportFlags::LEADS) && (*n < self.me || self.leadership(v).is_none())
        };
        let host = primaries.iter().find(|n| self.is_in_office(*n, v, newest));
        host.or_else(|| primaries.iter().find(stands_first))
            .filter(|_| self.allows_guests() && !self.is_in_office(self.me, v, newest))
    }

    /// Notes who the host is. Returns whether this node is to leave the lead to another.
    pub(super) fn tend_guest(&mut self, v: VolumeNr, newest: Roster) -> bool {
        let (host, connected, primary) =
            (self.find_host(v, newest), self.st.connected_mask(), self.is_primary());
        let partners = self.devs.get(&v).map_or(NodeMask::EMPTY, |d| d.guest.partners).and(connected);
        // A partner's roster can also arrive after its demotion.
        let has_led =
            |n| self.seat(n, v).is_some_and(|s| s.promoted_as == Some(newest.version.term.promotion));
        let partner_leads = partners.iter().any(|n| self.is_in_office(n, v, newest) || has_led(n));
        // A candidate without a quorum must not keep another Primary from standing.
        let withdraws = self.allows_guests()
            && self.owner(v).is_none()
            && !self.is_in_office(self.me, v, newest)
            && !self.could_be_elected(v, newest);
        // Every Primary beside a partner shares the volume too, even if this node's users are idle.
        let partners = if partner_leads { partners.or(self.st.primary_peers()) } else { partners };
        self.review_unused_promotion(v, newest, partner_leads);
        let Some(d) = self.devs.get_mut(&v) else { return false };
        if partner_leads {
            d.agreement.continues = d.agreement.continues.map(|_| newest.version.term.promotion);
        }
        d.guest.partners = partners.filter(|_| primary);
        d.sole_guest.take_if(|_| !primary || host.is_some());
        // An election would depose a host that is only cut off, and with it the machine that is still running there.
        let is_lost = std::mem::replace(&mut d.guest.host, host).is_some_and(|n| !connected.has(n));
        let until = if is_lost { Some(self.now + PRIMARY_RETURN) } else { d.guest.awaits_host };
        let until =
            until.filter(|until| primary && host.is_none() && d.waiting.is_empty() && self.now < *until);
        d.guest.awaits_host = until;
        let until = until.unwrap_or_default().max(d.guest.backs_off_until);
        let defers = primary && (host.is_some() || withdraws || !self.has_come(v, until));
        self.awaits_first_volume(v, primary && !defers) || defers
    }

    /// A guest that was elected, and outbid by a partner before it served a request, is a guest again. Not after a stranger has led.
    fn review_unused_promotion(&mut self, v: VolumeNr, newest: Roster, partner_leads: bool) {
        let (primary, promotion) = (self.is_primary(), newest.version.term.promotion);
        self.update_agreement(v, |a| {
            let Some(own) = a.unused_promotion.take().filter(|_| primary && !a.deposed) else { return };
            if promotion == own
                || a.continued_from == Some(newest.version)
                || partner_leads && a.lead.is_some()
            {
                a.unused_promotion = Some(own);
            } else if partner_leads {
                (a.used, a.continues) = (false, Some(promotion));
            }
        });
    }

    /// Two candidates could each win a volume, and a link cut would then stall both. So the owner of the first volume has a
    /// head start for the others.
    fn awaits_first_volume(&mut self, v: VolumeNr, would_stand: bool) -> bool {
        let lacks = |first: &VolumeNr| {
            *first != v && self.roster(*first).is_some_and(|r| !self.is_in_office(self.me, *first, r))
        };
        let waits = would_stand
            && self.allows_guests()
            && self.leadership(v).is_none()
            && self.devs.keys().next().is_some_and(lacks);
        self.waits_at_most(v, HEAD_START, waits, |guest| &mut guest.awaits_first_volume)
    }

    /// A third node may report a partner's roster before that partner's order arrives. Until then, the roster must not count as a
    /// stranger's.
    pub(super) fn awaits_partner(&mut self, v: VolumeNr, newest: Roster) -> bool {
        let (primaries, promotion) = (self.st.primary_peers(), newest.version.term.promotion);
        let may_be_of_partner = |d: &Device| {
            !d.guest.partners.and(primaries).is_empty()
                && d.agreement.continues.is_some_and(|known| known != promotion)
        };
        let waits = self.devs.get(&v).is_some_and(may_be_of_partner)
            && !primaries.with(self.me).iter().any(|n| self.is_in_office(n, v, newest));
        self.waits_at_most(v, self.answer_timeout(), waits, |guest| &mut guest.awaits_partner)
    }

    /// Whether `waits` holds, and has for less than `limit`. `since` keeps the time.
    fn waits_at_most(
        &mut self,
        v: VolumeNr,
        limit: Duration,
        waits: bool,
        since: fn(&mut Guest) -> &mut Option<Time>,
    ) -> bool {
        let Some(since) = self.devs.get_mut(&v).map(|d| since(&mut d.guest)) else { return false };
        *since = waits.then(|| since.unwrap_or(self.now));
        since.is_some_and(|since| !self.has_come(v, since + limit))
    }

    /// Two Primaries that do not reach each other can each hold some votes, and would outbid each other for ever. So a candidate
    /// that was outbid releases its votes for a random time. Returns whether this node is one.
    pub(super) fn backs_off(&mut self, v: VolumeNr) -> bool {
        let is_outbid = self.allows_guests()
            && self.leadership(v).is_some_and(|lead| lead.serves() && lead.owner().is_none());
        if is_outbid {
            let until = self.now + BACKOFF * (1 + (self.rng.next_u64() % 8) as u32);
            self.update_device(v, |d| d.guest.backs_off_until = until);
        }
        is_outbid
    }

    /// Sends the i-th waiting request to the host. `None` if there is none; else whether the request has left the queue.
    pub(crate) fn forward(&mut self, v: VolumeNr, i: usize) -> Option<bool> {
        let guest = &self.devs.get(&v)?.guest;
        let (host, is_full) = (guest.host, guest.forwarded.len() >= FORWARDED_MAX);
        if guest.awaits_host.is_some() && self.roster_decides(v) {
            self.roster_due(v);
        }
        let host = host.filter(|n| self.roster_decides(v) && self.st.connected(*n))?;
        if is_full || !self.reports(host, v, ReportFlags::HOSTS) {
            return Some(false);
        }
        let (id, promotion) = (self.id(), self.newest_roster(v)?.version.term.promotion);
        let (primary, primaries) = (self.is_primary(), self.st.primary_peers());
        let d = self.devs.get_mut(&v)?;
        let request = d.waiting.remove(i)?;
        if primary {
            d.agreement.continues.get_or_insert(promotion);
            d.guest.partners = d.guest.partners.or(primaries);
        }
        let (sector, len) = request.op.range();
        let (kind, data) = match &request.op {
            BlockOp::Read { .. } => (ForwardKind::Read, Bytes::new()),
            BlockOp::Write { data, .. } => (ForwardKind::Write, data.clone()),
            BlockOp::Discard { .. } => (ForwardKind::Discard, Bytes::new()),
            BlockOp::WriteZeroes { unmap: false, .. } => (ForwardKind::Zero, Bytes::new()),
            BlockOp::WriteZeroes { unmap: true, .. } => (ForwardKind::ZeroOrUnmap, Bytes::new()),
            BlockOp::Flush => (ForwardKind::Flush, Bytes::new()),
        };
        d.guest.forwarded.insert(id, (host, request));
        self.send_forward(host, v, Forward { kind, len: len as u32, sector, id }, data);
        Some(true)
    }

    pub(super) fn send_forward(&mut self, n: NodeId, v: VolumeNr, head: Forward, data: Bytes) {
        if data.is_empty() {
            return self.send_data(n, Some(v), Packet::Forward(head));
        }
        let digest = self.integrity_digest(n, &data);
        self.send(n, Stream::Data, Some(v.0), Packet::ForwardData(head), digest, data);
    }

    /// The host has answered. A forced demotion may have failed the request since.
    pub(super) fn got_forward_result(&mut self, n: NodeId, v: VolumeNr, head: Forward, data: Bytes) {
        let Some(forwarded) = self.devs.get_mut(&v).map(|d| &mut d.guest.forwarded) else { return };
        let Some((_, request)) = forwarded.get(&head.id).filter(|(host, _)| *host == n).cloned() else {
            return;
        };
        let result = match (head.kind, &request.op) {
            (ForwardKind::Done, BlockOp::Read { len, .. }) if data.len() != *len as usize => {
                return self.drop_link(n, ConnState::ProtocolError, "forwarded read returned the wrong size");
            }
            (ForwardKind::Done, BlockOp::Read { .. }) => Some(BlockResult::Data(data)),
            (ForwardKind::Done, _) => Some(BlockResult::Done),
            (ForwardKind::Returned, _) => None,
            _ => Some(BlockResult::IoError),
        };
        forwarded.remove(&head.id);
        match result {
            Some(result) => self.finish_block(v, request.id, result),
            None => self.repeat_forwarded(v, request),
        }
        self.todo(Todo::Kick(v));
    }

    fn repeat_forwarded(&mut self, v: VolumeNr, request: Waiting) {
        if self.is_primary() || self.secondary_serves(v, &request.op) {
            self.requeue(v, request.id, request.op);
        } else if matches!(request.op, BlockOp::Read { .. }) && self.has_reader(v) {
            // The front end retries it: the obstacle may only be the transaction that demotes the host.
            self.finish_block(v, request.id, BlockResult::NotPrimary);
        } else {
            self.finish_block(v, request.id, BlockResult::IoError);
        }
    }

    /// Takes back the requests that were sent to a lost peer.
    pub(crate) fn guest_lost_peer(&mut self, n: NodeId, v: VolumeNr) {
        let Some(d) = self.devs.get_mut(&v) else { return };
        let lost: Vec<_> = d.guest.forwarded.extract_if(.., |_, (host, _)| *host == n).collect();
        lost.into_iter().rev().for_each(|(_, (_, request))| self.repeat_forwarded(v, request));
    }

    /// Fails the unanswered requests. The link ends, or the host could carry out a write long after it has failed.
    pub(crate) fn fail_forwarded(&mut self, v: VolumeNr) {
        let forwarded = self.devs.get_mut(&v).map(|d| std::mem::take(&mut d.guest.forwarded));
        let mut hosts = NodeMask::EMPTY;
        for (host, request) in forwarded.unwrap_or_default().into_values() {
            hosts = if request.op.is_write() { hosts.with(host) } else { hosts };
            self.finish_block(v, request.id, BlockResult::IoError);
        }
        hosts.iter().for_each(|n| self.connect_anew(n, "a forwarded write was given up"));
    }
}
