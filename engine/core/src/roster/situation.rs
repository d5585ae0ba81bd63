//! Gathers the [`Situation`] for a [`Leader`], and carries out its [`Effects`].

use crate::core::Core;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::{Action, Answer, Effects, Leader, Member, Situation};
use palisade_wire::ReportFlags;
use palisade_wire::enums::DiskState;

impl Core {
    pub(super) fn situation(&self, v: VolumeNr) -> Situation {
        let Some(d) = self.devs.get(&v) else { return Situation::default() };
        let (site, remote, present) = (self.site(), self.remote(), self.present(&self.st, v));
        let mut s = Situation {
            me: self.me,
            is_primary: self.is_primary(),
            site,
            remote,
            present,
            configured: site.or(remote),
            fenced: self.fenced(v),
            evicted: self.evicted(v),
            without_ancestry: self.peers_without_annex(),
            resting: remote.filter(|n| self.learner_rests(&self.st, n, v)),
            up_to_date: remote.filter(|n| self.st.pdsk(n, v) == DiskState::UpToDate),
            congested: remote.filter(|n| self.conns.get(&n).is_some_and(|c| c.link.congested)),
            applicant: self.applicant(v),
            outsiders: self.outsiders(v),
            awaits_complete_node: self.awaits_complete_node(&self.st),
            position: self.transfer_log.dagtag(),
            unsettled: self.transfer_log.oldest(),
            written: d.own_written_sectors,
            step_is_due: self.now >= d.agreement.next_step,
            ..Situation::default()
        };
        for n in site.or(remote).iter() {
            self.add_member(&mut s, n, v);
        }
        s
    }

    fn add_member(&self, s: &mut Situation, n: NodeId, v: VolumeNr) {
        let Some(seat) = self.seat(n, v) else { return };
        let (report, is_present) = (self.report_of(n, v), s.present.has(n));
        let member = Member {
            voter: self.voter_of(n, v),
            ancestry: self.ancestry_of(n, v),
            incarnation: self.incarnation(&self.st, n, v),
            answer: seat.confirmed.map(|sent| Answer {
                serial: sent.order.serial,
                term: sent.order.term,
                incarnation: sent.order.incarnation,
                request: sent.request,
            }),
            carried_out: report.answers,
            differs: report.differs,
            sources: self.sources_of(n, v),
            filled: report.filled,
            size: self.size_of(n, v),
        };
        let add = |nodes: &mut NodeMask, applies| *nodes = if applies { nodes.with(n) } else { *nodes };
        add(&mut s.clients, self.is_client(n, v));
        add(&mut s.votes, is_present && member.incarnation != 0 && member.voter.0.is_some());
        add(
            &mut s.silent,
            is_present && seat.owes_since.is_some_and(|since| self.now >= since + self.answer_timeout()),
        );
        add(&mut s.attached, self.has_disk(&self.st, n, v));
        add(&mut s.whole, self.disk_of(&self.st, n, v) > DiskState::Inconsistent);
        add(&mut s.resigned, report.flags.contains(ReportFlags::RESIGNED));
        add(&mut s.crashed, report.flags.contains(ReportFlags::CRASHED));
        add(&mut s.drained, report.flags.contains(ReportFlags::DRAINED));
        add(&mut s.ancestry_stored, report.flags.contains(ReportFlags::ANCESTRY_STORED));
        add(&mut s.unflushed, self.has_unflushed_writes(n, v));
        add(&mut s.receptive, self.is_receptive(n, v));
        add(&mut s.growing, self.pds.get(&(n, v)).is_some_and(|p| p.link.grown.is_some()));
        if is_present {
            s.configured = s.configured.or(report.configured);
            s.read_waits |= report.flags.contains(ReportFlags::READ_WAITS);
        }
        s.members.push((n, member));
    }

    fn has_unflushed_writes(&self, n: NodeId, v: VolumeNr) -> bool {
        match n == self.me {
            true => self.agreement(v).is_some_and(|a| a.written > a.flushed),
            false => self.writes.of(v).any(|r| r.completed && r.is_unconfirmed(n)),
        }
    }

    /// Calls the leader, if this node is one.
    pub(super) fn with_leader<R>(
        &mut self,
        v: VolumeNr,
        call: impl FnOnce(&mut Leader, &mut Effects) -> R,
    ) -> Option<R> {
        let mut effects = Effects::new(self.next_id);
        let result = call(self.devs.get_mut(&v)?.agreement.lead.as_mut()?, &mut effects);
        self.carry_out(v, effects);
        Some(result)
    }

    pub(super) fn carry_out(&mut self, v: VolumeNr, effects: Effects) {
        self.next_id = effects.next_serial;
        for action in effects.actions {
            match action {
                Action::SendPeerAcks => self.flush_peer_acks(),
                Action::AwaitWrites => {
                    self.roster_awaits_log = true;
                    self.close_epoch();
                }
                Action::HurryLearners => self.hurry_learners(),
                Action::Confirm(serial) => self.request_confirmation(v, serial),
                Action::Repeat => self.roster_due(v),
            }
        }
    }

    /// See [`Leader::lost`].
    pub(crate) fn note_losses(&mut self, v: VolumeNr) {
        let Some(leader) = self.leadership(v) else { return };
        let present = self.present(&self.st, v);
        let is_whole = |n| self.disk_of(&self.st, n, v) > DiskState::Inconsistent;
        let state =
            |n| present.has(n).then(|| (self.incarnation(&self.st, n, v), self.voter_of(n, v), is_whole(n)));
        leader.lost(state).iter().for_each(|n| self.lose(n, v));
    }

    /// See [`Leader::lose`].
    pub(crate) fn lose(&mut self, n: NodeId, v: VolumeNr) {
        if let Some(s) = self.leadership(v).map(|_| self.situation(v)) {
            self.with_leader(v, |leader, fx| leader.lose(n, &s, fx));
        }
        self.roster_due(v);
    }
}
