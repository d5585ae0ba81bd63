//! Orders go from a leader to the voters, and reports from every node to every other. Each is sent when it has changed.

use super::peer::{Seat, Sent};
use crate::core::Core;
use crate::state::{State, is_target};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::{Ancestry, Voter};
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{Packet, ReportFlags, RosterAnnex, RosterOrder, RosterReport};

impl Core {
    pub(super) fn seat(&self, n: NodeId, v: VolumeNr) -> Option<&Seat> {
        match n == self.me {
            true => self.agreement(v).map(|a| &a.own),
            false => self.pds.get(&(n, v)).map(|p| &p.link.seat),
        }
    }

    pub(super) fn update_seat<R>(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        change: impl FnOnce(&mut Seat) -> R,
    ) -> Option<R> {
        match n == self.me {
            true => self.update_agreement(v, |a| change(&mut a.own)),
            false => self.pds.get_mut(&(n, v)).map(|p| change(&mut p.link.seat)),
        }
    }

    // ----- what is known of a node, this one included -----

    /// What a peer has reported, or what this node would.
    pub(super) fn report_of(&self, n: NodeId, v: VolumeNr) -> RosterReport {
        match n == self.me {
            true => self.own_report(n, v),
            false => self.last_report(n, v).copied().unwrap_or_default(),
        }
    }

    fn last_report(&self, n: NodeId, v: VolumeNr) -> Option<&RosterReport> {
        self.seat(n, v)?.report.as_ref()
    }

    /// Whether the roster has yet to make this disk and a peer's equal: each may have other last writes of a lost Primary.
    pub(crate) fn awaits_repair(&self, n: NodeId, v: VolumeNr) -> bool {
        self.roster_decides(v) && self.differ(self.me, n, v)
    }

    /// See [`RosterReport::differs`].
    pub(super) fn marked_by(&self, n: NodeId, v: VolumeNr) -> NodeMask {
        if n != self.me {
            return self.last_report(n, v).map_or(NodeMask::EMPTY, |report| report.differs);
        }
        // What a verify has found is left to the administrator, who knows which side is right.
        self.conns.keys().copied().filter(|m| self.bits_towards(*m, v) > self.verify_found(*m, v)).collect()
    }

    /// Whether one of the two has marks for the other.
    pub(super) fn differ(&self, one: NodeId, other: NodeId, v: VolumeNr) -> bool {
        self.marked_by(one, v).has(other) || self.marked_by(other, v).has(one)
    }

    /// Whether the peer has said how it is configured. The announcement of a dissolution does not.
    pub(super) fn has_reported(&self, n: NodeId, v: VolumeNr) -> bool {
        self.seat(n, v).is_some_and(|seat| !seat.annex.site.is_empty())
    }

    pub(super) fn reports(&self, n: NodeId, v: VolumeNr, flags: ReportFlags) -> bool {
        self.flags_of(n, v).contains(flags)
    }

    pub(super) fn flags_of(&self, n: NodeId, v: VolumeNr) -> ReportFlags {
        match n == self.me {
            true => self.own_flags(v),
            false => self.last_report(n, v).map_or_default(|report| report.flags),
        }
    }

    /// See [`RosterReport::rest`].
    pub(super) fn rest_of(&self, n: NodeId, v: VolumeNr) -> u64 {
        match n == self.me {
            true => self.agreement(v).filter(|_| !self.sees_primary()).map_or(0, |a| a.rest),
            false => self.last_report(n, v).map_or(0, |report| report.rest),
        }
    }

    /// See [`ReportFlags::SEES_PRIMARY`].
    pub(super) fn sees_primary(&self) -> bool {
        self.is_primary() || self.expects_takeover || !self.st.primary_peers().is_empty()
    }

    pub(super) fn voter_of(&self, n: NodeId, v: VolumeNr) -> Voter {
        match n == self.me {
            true => self.stored_voter(v),
            false => self.seat(n, v).and_then(Seat::valid_report).map_or_default(|report| report.voter),
        }
    }

    pub(super) fn ancestry_of(&self, n: NodeId, v: VolumeNr) -> Option<Ancestry> {
        if n == self.me { self.vote(v)?.stored.ancestry } else { self.seat(n, v)?.annex.ancestry }
    }

    pub(super) fn disk_of(&self, s: &State, n: NodeId, v: VolumeNr) -> DiskState {
        if n == self.me { s.disk(v) } else { s.pdsk(n, v) }
    }

    /// This node, and the connected peers for which the roster is in force.
    pub(super) fn present(&self, s: &State, v: VolumeNr) -> NodeMask {
        let connected = s.connected_mask().filter(|n| s.repl(n, v) >= ReplState::Established);
        connected.filter(|n| self.reports(n, v, ReportFlags::IN_FORCE)).with(self.me)
    }

    /// See [`RosterReport::incarnation`]. It is 0 while the record moves, because the state of a disk changes before the report.
    pub(super) fn incarnation(&self, s: &State, n: NodeId, v: VolumeNr) -> u64 {
        let (incarnation, in_file) = self.store_of(n, v);
        if in_file == self.has_disk(s, n, v) { 0 } else { incarnation }
    }

    /// The incarnation of a node's store, and whether that is its state file.
    fn store_of(&self, n: NodeId, v: VolumeNr) -> (u64, bool) {
        if n == self.me {
            return (self.own_incarnation(v), self.vote(v).is_some_and(|vote| vote.in_file));
        }
        let report = self
            .seat(n, v)
            .and_then(Seat::valid_report)
            .filter(|report| !self.is_older_than_seen(n, v, report));
        report.map_or((0, false), |report| (report.incarnation, report.flags.contains(ReportFlags::IN_FILE)))
    }

    pub(super) fn has_disk(&self, s: &State, n: NodeId, v: VolumeNr) -> bool {
        let disk = self.disk_of(s, n, v);
        disk >= DiskState::Inconsistent && disk != DiskState::DUnknown
    }

    /// Like [`Self::votes`], with the nodes whose record is moving.
    pub(super) fn prospective_votes(&self, s: &State, v: VolumeNr) -> NodeMask {
        self.present(s, v).filter(|n| self.store_of(n, v).0 != 0 && self.voter_of(n, v).0.is_some())
    }

    /// The present nodes that have a record, and can change it.
    pub(super) fn votes(&self, s: &State, v: VolumeNr) -> NodeMask {
        self.present(s, v).filter(|n| self.incarnation(s, n, v) != 0 && self.voter_of(n, v).0.is_some())
    }

    // ----- reports -----

    /// The peers that understand reports, and have been told of the volumes.
    pub(crate) fn listeners(&self) -> NodeMask {
        let told = |n: NodeId, params_sent: bool| params_sent || self.st.connected(n);
        let listening =
            self.conns.values().filter(|c| c.link.roster && told(c.peer, c.link.handshake.params_sent));
        listening.map(|c| c.peer).collect()
    }

    /// The peers that run version 0.2.
    pub(super) fn peers_without_annex(&self) -> NodeMask {
        self.conns.values().filter(|c| c.link.roster && !c.link.annex).map(|c| c.peer).collect()
    }

    /// See [`RosterAnnex::sources`].
    pub(super) fn sources_of(&self, n: NodeId, v: VolumeNr) -> NodeMask {
        if n != self.me {
            return self.seat(n, v).map_or(NodeMask::EMPTY, |seat| seat.annex.sources);
        }
        let running = self.peers_at(v, is_target);
        if running.is_empty() { self.st.connected_mask() } else { running }
    }

    fn own_annex(&self, to: NodeId, v: VolumeNr) -> RosterAnnex {
        let annex = RosterAnnex { site: self.site(), ..RosterAnnex::default() };
        if !self.roster_in_force(v) {
            return annex;
        }
        RosterAnnex {
            ancestry: self.ancestry_of(self.me, v),
            sources: self.sources_of(self.me, v),
            size: self.size_of(self.me, v),
            idle: self.idle_mark_for(to, v),
            ..annex
        }
    }

    fn own_flags(&self, v: VolumeNr) -> ReportFlags {
        let mut flags = self.mode_flags(v);
        let Some(a) = self.agreement(v).filter(|_| flags.contains(ReportFlags::IN_FORCE)) else {
            return flags;
        };
        flags.set(ReportFlags::LEADS, a.lead.is_some());
        flags.set(ReportFlags::SEES_PRIMARY, self.sees_primary());
        flags.set(
            ReportFlags::REMOVED,
            !self.is_client(self.me, v) && a.decided.is_some_and(|r| !r.holders.has(self.me)),
        );
        let vote = a.vote.as_ref();
        flags.set(ReportFlags::CRASHED, vote.is_some_and(|vote| vote.crashed));
        flags.set(ReportFlags::IN_FILE, vote.is_some_and(|vote| vote.in_file));
        flags.set(
            ReportFlags::RESTORED,
            vote.is_some_and(|vote| vote.stored.restored) || a.witness.rolled_back,
        );
        flags.set(ReportFlags::UNVERIFIED, self.attached(v).is_some_and(|l| l.unverified));
        flags.set(ReportFlags::EMPTY, self.devs.get(&v).is_some_and(|d| d.ldev.is_some() && d.is_blank()));
        flags.set(ReportFlags::DRAINED, self.is_drained(v));
        flags.set(ReportFlags::READ_WAITS, a.read_deadline.is_some());
        flags.set(ReportFlags::ANCESTRY_STORED, self.ancestry_is_stored(v));
        flags.set(ReportFlags::RESIGNED, self.has_resigned(self.me, v));
        flags.set(ReportFlags::NEEDS_OWNER, self.command_needs_owner(v));
        if self.rest_of(self.me, v) != 0 && self.vote_is_stored(v) {
            let recorded = self.stored_voter(v).roster().map(|roster| roster.version);
            flags.insert(ReportFlags::AT_REST);
            flags.set(ReportFlags::HOLDERS_AGREE, a.agreed.is_some() && a.agreed == recorded);
        }
        flags
    }

    fn own_report(&self, to: NodeId, v: VolumeNr) -> RosterReport {
        let mut flags = self.own_flags(v);
        flags.set(ReportFlags::DISCARDS, self.discards_for(to));
        flags.set(ReportFlags::OVERRIDES, self.seat(to, v).is_some_and(|seat| seat.is_overridden));
        if self.is_quiesced(v) {
            flags.set(ReportFlags::QUIESCED, self.conns.get(&to).is_some_and(|c| c.link.restart.is_agreed));
        }
        if self.remote().has(to) {
            flags.set(ReportFlags::VIABLE, self.site_is_viable());
            flags.set(ReportFlags::APPLIES, self.applies());
            flags.set(ReportFlags::INCONSISTENT, self.agreement(v).is_some_and(|a| a.inconsistent));
        }
        let Some(a) = self.agreement(v).filter(|_| flags.contains(ReportFlags::IN_FORCE)) else {
            let generation = if flags.contains(ReportFlags::READY) { self.my_generation(v) } else { 0 };
            return RosterReport { flags, generation, ..RosterReport::default() };
        };
        if self.allows_guests() && to != self.me {
            flags.set(ReportFlags::HOSTS, self.hosts(v));
            flags.set(
                ReportFlags::IN_OFFICE,
                self.newest_roster(v).is_some_and(|r| self.is_in_office(self.me, v, r)),
            );
        }
        let configured = NodeMask(self.configured_mask());
        RosterReport {
            flags,
            voter: self.stored_voter(v),
            serial: a.vote.as_ref().map_or(0, |vote| vote.stored.serial),
            seen: if to == self.me { 0 } else { a.witness.seen(to) },
            incarnation: self.own_incarnation(v),
            answers: self.seat(to, v).map_or(0, |seat| seat.answered),
            differs: self.marked_by(self.me, v),
            evict: self.leavers(v),
            configured,
            removed: self.st.connected_mask().filter(|n| self.reports(n, v, ReportFlags::REMOVED)),
            generation: 0,
            mark: self.mark_for(to, v),
            filled: if self.vote_is_stored(v) { a.filled } else { 0 },
            rest: self.rest_of(self.me, v),
        }
    }

    pub(super) fn send_report(&mut self, n: NodeId, v: VolumeNr, report: RosterReport, annex: RosterAnnex) {
        self.update_seat(n, v, |seat| seat.told = Some((report, annex)));
        let packet = match self.peers_without_annex().has(n) {
            true => Packet::RosterReport(report),
            false => Packet::AnnexedReport(Box::new((report, annex))),
        };
        self.send_data(n, Some(v), packet);
    }

    pub(super) fn send_reports(&mut self, v: VolumeNr) {
        for n in self.listeners().iter() {
            let (report, annex) = (self.own_report(n, v), self.own_annex(n, v));
            if self.seat(n, v).is_some_and(|seat| seat.told != Some((report, annex))) {
                self.send_report(n, v, report, annex);
            }
            self.send_serials_of_absent(n, v);
        }
    }

    /// In a handshake the report precedes the state, so both sides know the mode before they compare anything.
    pub(crate) fn introduce_roster(&mut self, n: NodeId, v: VolumeNr) {
        if self.conns.get(&n).is_some_and(|c| c.link.roster) {
            if self.fence_is_a_vote() && self.roster_in_force(v) {
                self.update_connection(n, |c| c.fence = crate::roster::peer::Fence::NotAsked);
            }
            self.send_report(n, v, self.own_report(n, v), self.own_annex(n, v));
            self.send_serials_of_absent(n, v);
        }
    }

    pub(super) fn has_agreed_to_roster(&mut self, n: NodeId) -> bool {
        let agreed = self.conns.get(&n).is_some_and(|c| c.link.roster);
        if !agreed {
            self.drop_link(
                n,
                ConnState::ProtocolError,
                "roster packet received, but the roster was not negotiated",
            );
        }
        agreed
    }

    pub(crate) fn got_report(&mut self, n: NodeId, v: VolumeNr, report: &RosterReport, annex: &RosterAnnex) {
        if !self.has_agreed_to_roster(n) {
            return;
        }
        let now = self.now;
        let is_first_record = self.seat(n, v).is_some_and(|seat| seat.reported_roster().is_none());
        let clock = self.attached(v).map_or(0, |l| l.al.clock());
        self.update_seat(n, v, |seat| {
            if seat.report.is_none() {
                seat.joined_at = clock;
            }
            seat.confirm(report.answers, now);
            (seat.report, seat.annex) = (Some(*report), *annex);
        });
        self.mode_from_report(n, v, report);
        self.check_forks(v);
        self.check_epoch(n, v);
        self.check_lineage(v);
        self.witness_report(n, v, report);
        // Orders can overtake later reports, which then look as if their sender had been bypassed.
        if is_first_record {
            self.check_arbiter(n, v, report);
        }
        self.note_losses(v);
        self.roster_due(v);
    }

    // ----- orders -----

    /// Sends an order to each present node whose last one is out of date, or has to be confirmed again.
    pub(super) fn send_orders(&mut self, v: VolumeNr) {
        let confirm_from = self.agreement(v).map_or(0, |a| a.confirm_from);
        for n in self.present(&self.st, v).iter() {
            let Some(seat) = self.seat(n, v) else { continue };
            let (request, order) = self.order_for(n, v);
            let annex = self.annex_of(n, v, &order);
            let last = seat.sent.map(|sent| (sent.request, RosterOrder { serial: 0, ..sent.order }));
            let changed = last.unwrap_or_default() != (request, order) || seat.sent_annex != annex;
            let unconfirmed =
                seat.owes_since.is_none() && seat.sent.map_or(0, |s| s.order.serial) < confirm_from;
            if changed || unconfirmed {
                let order = RosterOrder { serial: self.id(), ..order };
                self.send_order(n, v, Sent { order, request, at: self.now }, &annex);
            }
        }
    }

    fn send_order(&mut self, n: NodeId, v: VolumeNr, sent: Sent, annex: &RosterAnnex) {
        self.update_seat(n, v, |seat| {
            (seat.sent, seat.sent_annex) = (Some(sent), *annex);
            seat.owes_since.get_or_insert(sent.at);
        });
        if n == self.me {
            self.take_order(n, v, &sent.order, annex);
        } else {
            let packet = match self.peers_without_annex().has(n) {
                true => Packet::RosterOrder(sent.order),
                false => Packet::AnnexedOrder(Box::new((sent.order, *annex))),
            };
            self.send_control(n, Some(v), packet);
            // To set the timer for the answer.
            self.roster_due(v);
        }
    }

    pub(crate) fn got_order(&mut self, n: NodeId, v: VolumeNr, order: &RosterOrder, annex: &RosterAnnex) {
        if self.has_agreed_to_roster(n) {
            self.take_order(n, v, order, annex);
        }
    }

    /// Whether the node has answered an order with at least this serial.
    pub(super) fn has_confirmed(&self, n: NodeId, v: VolumeNr, serial: u64) -> bool {
        self.seat(n, v).and_then(|seat| seat.confirmed).is_some_and(|sent| sent.order.serial >= serial)
    }

    /// Makes every present node answer an order with at least this serial.
    pub(super) fn request_confirmation(&mut self, v: VolumeNr, serial: u64) {
        if self.agreement(v).is_some_and(|a| a.confirm_from < serial) {
            self.update_agreement(v, |a| a.confirm_from = serial);
            self.roster_due(v);
        }
    }
}
