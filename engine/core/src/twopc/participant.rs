//! A transaction of another node: PREPARE, forwarding, the aggregated answer, the verdict
//! (`spec/state-machine.md` §6.4).
//!
//! A participant decides nothing: once it has said yes, it must never change its states before the verdict is there.

use super::ANSWER_AGAIN;
use super::state::{Answer, Change, Progress, Reply, Transaction, Wanted};
use crate::connection::{Phase, Veto};
use crate::core::Core;
use crate::disk_event::DiskEvent;
use crate::io::Output;
use crate::rule::Rule;
use crate::state::{Options, State};
use crate::tables::refusal::Refusal;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use palisade_wire::{StateWord, TwopcBody, TwopcFlags, TwopcReply, TwopcRequest};
use std::time::Duration;

/// How long a change waits for a probe. Every demotion causes one, which takes seconds on an overloaded node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

impl Core {
    /// Whether a refused change is to be retried: udev, for one, reads a device for a moment only
    /// (`spec/state-machine.md` §6.4).
    pub(super) fn reader_may_go(&mut self, why: Refusal) -> bool {
        let is_read = self.devs.values().any(|d| d.openers_ro > 0);
        let needs_data = why == Refusal::NoUpToDateData && is_read && !self.is_primary();
        if why != Refusal::PrimaryReader && !needs_data {
            return false;
        }
        let first = *self.reader_refused.get_or_insert(self.now);
        let waited = self.now.since(first);
        let only_probes = self.devs.values().all(|d| d.openers_ro == 0 || d.only_probes);
        waited < self.cfg.resource.auto_promote_timeout || only_probes && waited < PROBE_TIMEOUT
    }

    /// Whether the present readers have held up a change, such as the promotion of a peer.
    #[must_use]
    pub fn readers_block_a_peer(&self) -> bool {
        self.reader_refused.is_some()
    }

    /// A P_TWOPC_PREPARE or P_TWOPC_PREP_RSZ (`spec/state-machine.md` §6.4, §7.9).
    pub(crate) fn twopc_prepare(&mut self, from: NodeId, volume: Option<u16>, r: TwopcRequest) {
        let Some(initiator) = NodeId::new(r.initiator) else { return };
        if self.finished_tids.contains(&(r.initiator, r.tid)) {
            return;
        }
        let wanted = Wanted::of(&r.body);
        // An initiator sends its PREPARE to its neighbours itself. If it comes through a third node, the initiator has
        // lost the connection to this one, or has ended it and the verdict about that is still on its way.
        let leaves =
            |t: &Transaction| t.initiator == initiator && t.target == Some(self.me) && t.wanted.disconnects();
        let through_third = from != initiator && self.follows(Rule::NewsThroughThirdEndsConnection);
        if through_third && self.transaction.as_ref().is_some_and(leaves) {
            self.ping(initiator);
        } else if through_third && self.st.connected(initiator) && !self.speaks_84(initiator) {
            if wanted.connects() && self.may_have_just_yielded(initiator) {
                // The request may be older than the connection. If not, the ping ends that.
                self.ping(initiator);
                return self.try_later(from, volume, initiator, r.tid);
            }
            let why = "the peer closed the connection, according to a third node";
            self.drop_link(initiator, ConnState::NetworkFailure, why);
        }
        if !self.has_room_for(from, volume, initiator, r.tid) {
            return;
        }
        let target = r.target.and_then(NodeId::new);
        let vnr = volume.map(VolumeNr);
        let forward = self.st.connected_mask().and(NodeMask(r.nodes_to_reach)).without(from).without(self.me);
        let nodes_to_reach = NodeMask(r.nodes_to_reach).and(forward.not()).without(self.me);
        let connect = target == Some(self.me) && wanted.connects();
        let mut t = Transaction {
            tid: r.tid,
            initiator,
            target,
            vnr,
            wanted,
            size: self.asked_size(volume, &r.body),
            own: None,
            parents: from.mask(),
            waiting: forward,
            told: forward,
            nodes_to_reach,
            reply: self.own_reply(initiator, target, wanted),
            progress: Progress::default(),
            deadline: self.now + self.cfg.resource.twopc_timeout,
            started: self.now,
            waits_for_params: connect,
        };
        let again = if connect {
            let ready = self.st.cstate(from) == ConnState::Connecting
                && self.conns.get(&from).is_some_and(|c| c.link.phase == Phase::Ready);
            !ready || from != initiator || self.orphans() || self.clears_outdated_flag(from.mask())
        } else if self.follows(Rule::PingBeforeAnotherPrimary) && self.may_have_lost_a_primary(&t) {
            true
        } else {
            match self.evaluate_remote(&t).and_then(|()| self.may_resize(&t)) {
                Ok(()) => false,
                Err(Refusal::InTransientState) => true,
                Err(why) if self.reader_may_go(why) => true,
                // A connection between two others changes nothing here, and a No would leave it StandAlone.
                Err(_) if wanted.connects() => false,
                Err(why) => {
                    let text = format!("Declining remote state change {}: {why} ({})", r.tid, why.code());
                    self.info((from, vnr), text);
                    t.progress.local_no = true;
                    false
                }
            }
        };
        if again {
            return self.try_later(from, volume, initiator, r.tid);
        }
        let measuring = t.size.is_some_and(|s| s.measuring);
        self.transaction = Some(t);
        for n in forward.iter() {
            self.send_prepare(n);
        }
        if connect {
            self.send_params(from);
        }
        if let Some(v) = vnr.filter(|_| measuring) {
            self.emit(Output::Measure(v));
        }
        self.phase_one();
    }

    /// Whether an engine may have abandoned a change for the connect of this node, as happens when nodes start together.
    fn may_have_just_yielded(&self, n: NodeId) -> bool {
        self.me < n
            && self.is_engine(n)
            && self
                .conns
                .get(&n)
                .is_some_and(|c| self.now < c.link.handshake.params_seen + c.net.ping_timeout)
    }

    /// No other transaction runs, or this node's own one yields. Otherwise the PREPARE is answered.
    fn has_room_for(&mut self, from: NodeId, volume: Option<u16>, initiator: NodeId, tid: u32) -> bool {
        let Some(t) = &mut self.transaction else { return true };
        if t.initiator == initiator && t.tid == tid {
            // A duplicate through another path.
            t.parents = t.parents.with(from);
            t.waiting = t.waiting.without(from);
            if let Some(a) = t.progress.answered {
                let packet = t.reply.packet(initiator, tid, a);
                self.send_control_vol(from, volume, packet);
            } else {
                self.phase_one();
            }
            return false;
        }
        let (mine, own, parents) = (t.tid, t.own.is_some(), t.parents);
        if !own || initiator >= self.me {
            self.info(from, format!("Rejecting concurrent remote state change {tid}"));
            if self.follows(Rule::AskWhoOwesVerdict) {
                parents.iter().for_each(|parent| self.ping(parent));
            }
            self.try_later(from, volume, initiator, tid);
            return false;
        }
        // The lower id wins where two transactions meet at an initiator.
        let text = format!("Aborting local state change {mine} to yield to remote state change {tid}");
        self.info(from, text);
        self.abort_own(Refusal::ConcurrentChange);
        true
    }

    fn try_later(&mut self, from: NodeId, volume: Option<u16>, initiator: NodeId, tid: u32) {
        let reply = Reply { reachable: self.reachable(), ..Reply::default() };
        self.send_control_vol(from, volume, reply.packet(initiator, tid, Answer::Retry));
    }

    fn own_reply(&self, initiator: NodeId, target: Option<NodeId>, wanted: Wanted) -> Reply {
        let mut reachable = self.reachable();
        if target == Some(self.me) && wanted.connects() {
            reachable = reachable.with(initiator);
        } else if target == Some(self.me) && wanted.disconnects() {
            reachable = reachable.without(initiator);
        }
        let mut reply = Reply { reachable, ..Reply::default() };
        if self.is_primary() {
            reply.primary = self.me.mask();
            reply.weak = self.left_out(&self.st, reachable);
        }
        reply
    }

    /// The remote change seen from here (`spec/state-machine.md` §6.6).
    fn apply_remote(&self, s: &mut State, t: &Transaction) {
        let (init, wanted) = (t.initiator, t.wanted);
        let takes_role = |s: &mut State| {
            if let (Some(c), Some(role)) = (s.conns.get_mut(&init), wanted.role()) {
                c.peer_role = role;
            }
        };
        if t.target == Some(self.me) {
            if let Some(v) = t.vnr {
                if let Some(r) = wanted.conn().and_then(ReplState::from_u8) {
                    s.set_repl(init, v, mirrored(r));
                }
            } else if wanted.connects() {
                self.apply_connect(s, init);
                takes_role(s);
            } else if wanted.disconnects() {
                s.set_cstate(init, ConnState::TearDown);
                if wanted.is_about(StateWord::DISK_MASK) {
                    s.peer_disks_event(init, DiskEvent::LeftBehind);
                }
                if wanted.is_about(StateWord::PDSK_MASK) {
                    s.left_behind();
                }
            }
        } else if t.target.is_none() && self.st.connected(init) {
            takes_role(s);
            for ((n, v), p) in &mut s.pds {
                if *n == init && t.vnr.is_none_or(|x| x == *v) {
                    p.disk_event(DiskEvent::Judged(wanted.disk().unwrap_or(p.pdsk)));
                }
            }
        }
    }

    fn evaluate_remote(&self, t: &Transaction) -> Result<(), Refusal> {
        // The learner has yet to hear that it is Behind.
        if t.target == Some(self.me)
            && t.vnr.is_some()
            && self.conns.get(&t.initiator).is_some_and(|c| c.link.congested)
        {
            return Err(Refusal::InTransientState);
        }
        // Only the role matters for a node that is neither target nor neighbour (§6.7).
        let promotes = t.wanted.role() == Some(Role::Primary) && t.target.is_none();
        if promotes && !self.st.connected(t.initiator) && self.is_primary() {
            let two = self.conns.values().any(|c| c.net.two_primaries);
            let disk = self.st.devs.values().any(|d| d.disk > DiskState::Attaching);
            return match (two, disk) {
                (false, _) => Err(Refusal::TwoPrimaries),
                (true, true) => Err(Refusal::WeaklyConnected),
                (true, false) => Ok(()),
            };
        }
        self.would(Options::default(), |s| self.apply_remote(s, t)).map(|_| ())
    }

    /// A peer wants to be Primary, and this node is connected to another one. That one may have crashed and be back without
    /// its last writes, which this disk has: it is asked whether it is there.
    fn may_have_lost_a_primary(&mut self, t: &Transaction) -> bool {
        // A roster's election finds that out.
        if t.wanted.role() != Some(Role::Primary) || self.has_one_owner() {
            return false;
        }
        let mut silent = false;
        for n in self.st.primary_peers().without(t.initiator).iter() {
            let asked = self.conns.get(&n).and_then(|c| c.link.asked_for_promotion);
            let ping = asked.unwrap_or_else(|| self.ask_whether_there(n));
            let answered = self.has_answered(n, ping);
            silent |= !answered;
            self.update_connection(n, |c| c.link.asked_for_promotion = (!answered).then_some(ping));
        }
        silent
    }

    /// Answers the parents when everything below has answered.
    pub(super) fn participant_answers(&mut self) {
        let Some(t) = &self.transaction else { return };
        let measuring = t.size.as_ref().is_some_and(|s| s.measuring);
        if t.progress.answered.is_some() || !t.waiting.is_empty() || measuring {
            return;
        }
        let mut answer = if t.progress.retry {
            Answer::Retry
        } else if t.progress.local_no || t.progress.refused.is_some() {
            Answer::No
        } else {
            Answer::Yes
        };
        let mut declined = None;
        if t.waits_for_params {
            match self.connect_veto(t.initiator) {
                Some(Veto::Retry) => answer = Answer::Retry,
                Some(Veto::Disconnect) => answer = Answer::No,
                None if !self.handshake_ready(t.initiator) => return,
                None if answer == Answer::Yes => {
                    if let Err(why) = self.evaluate_remote(t) {
                        // After a No the link stays StandAlone. Every other obstacle passes by itself.
                        let for_good =
                            why == Refusal::TwoPrimaries && !self.one_primary_will_yield(t.initiator);
                        answer = if for_good { Answer::No } else { Answer::Retry };
                        declined = Some(format!("Declining to connect: {why} ({})", why.code()));
                    }
                }
                None => {}
            }
        }
        let names = self.follows(Rule::ConnectingPrimaryNamesWhoIsLeft);
        let left_behind = if t.waits_for_params && names && self.is_primary() {
            let after = self.after(|s| self.apply_remote(s, t));
            self.left_out(&after, self.reachable().with(t.initiator))
        } else {
            NodeMask::EMPTY
        };
        if let Some(text) = declined {
            self.warn(t.initiator, text);
        }
        let Some(t) = &mut self.transaction else { return };
        t.reply.weak = t.reply.weak.or(left_behind);
        if let Some(size) = &t.size {
            (t.reply.primary, t.reply.weak) = size.reply();
        }
        t.progress.answered = Some(answer);
        self.answer_parents();
    }

    fn answer_parents(&mut self) {
        let Some(t) = &mut self.transaction else { return };
        let Some(answer) = t.progress.answered else { return };
        t.progress.repeat = self.rules.follows(Rule::RepeatAnswer).then(|| self.now + ANSWER_AGAIN);
        let (parents, vnr, packet) = (t.parents, t.vnr, t.reply.packet(t.initiator, t.tid, answer));
        for n in parents.iter() {
            self.send_control(n, vnr, packet.clone());
        }
    }

    pub(super) fn repeat_answer(&mut self) {
        let due = self.transaction.as_ref().and_then(|t| t.progress.repeat);
        if due.is_some_and(|t| self.now >= t) && self.follows(Rule::RepeatAnswer) {
            self.answer_parents();
        }
    }

    /// A reply to a PREPARE this node sent or forwarded.
    pub(crate) fn twopc_reply(&mut self, from: NodeId, r: TwopcReply, a: Answer) {
        let Some(t) = &mut self.transaction else { return };
        if t.tid != r.tid || u32::from(t.initiator.get()) != r.initiator || !t.waiting.has(from) {
            return;
        }
        t.waiting = t.waiting.without(from);
        // The peer has only now sent the packets of its volumes for certain, and its answer can overtake them.
        if matches!(t.own, Some(Change::Connect(n)) if n == from)
            && let Some(c) = self.conns.get_mut(&from)
        {
            c.link.handshake.params_seen = self.now;
        }
        let reach = NodeMask(r.reachable_nodes);
        if t.target == Some(from) && matches!(t.own, Some(Change::Disconnect(..))) {
            t.reply.target_reachable = t.reply.target_reachable.or(reach);
        } else {
            t.reply.reachable = t.reply.reachable.or(reach);
        }
        t.reply.primary = t.reply.primary.or(NodeMask(r.primary_nodes));
        t.reply.weak = t.reply.weak.or(NodeMask(r.weak_nodes));
        if let Some(size) = &mut t.size {
            size.answered(&r);
        }
        match a {
            Answer::Yes => {}
            Answer::Retry => t.progress.retry = true,
            Answer::No => {
                t.progress.refused = Some(from);
                if t.own.is_some() {
                    self.info(from, format!("Declined by peer (id: {from}), see the log there"));
                }
            }
        }
        self.phase_one();
    }

    /// A verdict.
    pub(crate) fn twopc_verdict(&mut self, from: NodeId, r: TwopcRequest, commit: bool) {
        let Some(initiator) = NodeId::new(r.initiator) else { return };
        let is_it = |t: &mut Transaction| t.tid == r.tid && t.initiator == initiator && t.own.is_none();
        let Some(t) = self.transaction.take_if(is_it) else {
            if !commit && !self.finished_tids.contains(&(r.initiator, r.tid)) {
                // A late PREPARE of an aborted transaction must not start it again; and others may wait.
                self.remember(initiator, r.tid);
                let forward =
                    self.st.connected_mask().and(NodeMask(r.nodes_to_reach)).without(from).without(self.me);
                let nodes_to_reach = r.nodes_to_reach & !forward.0;
                self.tell_verdict(forward, None, TwopcRequest { nodes_to_reach, ..r }, false);
            }
            return;
        };
        self.remember(initiator, r.tid);
        let nodes_to_reach = t.nodes_to_reach.0;
        self.tell_verdict(t.told, t.vnr, TwopcRequest { nodes_to_reach, ..r }, commit);
        if !commit {
            if t.waits_for_params {
                self.connect_aborted(initiator);
            }
            return;
        }
        let TwopcBody::Verdict { primary_nodes, detail } = r.body else { return };
        if t.size.is_some() {
            return self.commit_size(&t, detail, NodeMask(primary_nodes));
        }
        let reachable =
            if r.flags.contains(TwopcFlags::HAS_REACHABLE) { NodeMask(detail) } else { NodeMask::EMPTY };
        let incapable = r.flags.contains(TwopcFlags::PRI_INCAPABLE);
        self.commit_remote(&t, NodeMask(primary_nodes), reachable, incapable);
    }

    fn commit_remote(&mut self, t: &Transaction, primary: NodeMask, reachable: NodeMask, incapable: bool) {
        let init = t.initiator;
        let role = t.wanted.role().filter(|_| t.target.is_none());
        if t.waits_for_params {
            self.outdate_before_connect(init, primary, incapable);
        }
        let mut new = self.st.clone();
        self.apply_remote(&mut new, t);
        // A neighbour became Primary. For the kernel's DRBD, nodes that can be reached, but not from here, are Outdated from
        // then on (`spec/state-machine.md` §6.7), though the Primary writes to them as well.
        let outdates = !self.follows(Rule::FollowersDoNotOutdateEachOther);
        if outdates && role == Some(Role::Primary) && self.st.connected(init) {
            let elsewhere = reachable.and(self.st.connected_mask().not());
            for ((n, _), p) in &mut new.pds {
                let replica = elsewhere.has(*n) && self.conns.get(n).is_some_and(|c| c.diskful);
                if replica && p.pdsk == DiskState::DUnknown {
                    p.disk_event(DiskEvent::LeftBehind);
                }
            }
        }
        let was_connected = self.st.connected(init);
        self.primary_is_back(&new);
        self.force("remote", move |s| *s = new);
        if t.target == Some(self.me) && was_connected && self.st.cstate(init) == ConnState::TearDown {
            self.torn_down(init);
        }
        self.committed(t, primary, reachable, incapable);
        if role == Some(Role::Secondary) {
            for v in self.vnrs() {
                self.write_bitmap(v);
            }
        }
        self.recalc("remote commit");
    }
}

fn mirrored(r: ReplState) -> ReplState {
    use ReplState as R;
    match r {
        R::StartingSyncS => R::StartingSyncT,
        R::StartingSyncT => R::StartingSyncS,
        R::WFBitMapS => R::WFBitMapT,
        R::WFBitMapT => R::WFBitMapS,
        R::VerifyS => R::VerifyT,
        R::SyncSource => R::SyncTarget,
        R::SyncTarget => R::SyncSource,
        r => r,
    }
}
