//! A transaction of this node: local evaluation, PREPARE, the checks before phase 2, the verdict
//! (`spec/state-machine.md` §6).
//!
//! Nothing is committed here before everybody who was asked has agreed; the verdict leaves on every stream before
//! what follows from it.

use super::operations::tag;
use super::state::{Change, FORCED, Offer, Operation, Progress, Reply, SizeChange, Stage, Transaction};
use crate::connection::{Connection, Veto};
use crate::core::Core;
use crate::disk_event::DiskEvent;
use crate::rule::Rule;
use crate::state::{Options, State, is_target, is_verify};
use crate::tables::distances::{self, Distances};
use crate::tables::refusal::Refusal;
use crate::tables::uuid::UuidSet;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use palisade_wire::{Packet, TwopcBody, TwopcFlags, TwopcRequest};

impl Core {
    /// The change on the local states.
    fn apply(&self, s: &mut State, change: Change) {
        match change {
            Change::Promote { up_to_date, outdate_peers } => {
                s.role = Role::Primary;
                if let Some(least) = up_to_date {
                    for v in self.st.devs.keys() {
                        if !self.st.peer_has_data(*v) && s.disk(*v) >= least {
                            s.disk_event(*v, DiskEvent::IsCurrent);
                            Self::leave_sources(s, *v);
                        }
                    }
                }
                for ((n, _), p) in &mut s.pds {
                    if outdate_peers && !self.st.connected(*n) && p.pdsk == DiskState::DUnknown {
                        p.disk_event(DiskEvent::LeftBehind);
                    }
                }
            }
            Change::Demote { .. } => s.role = Role::Secondary,
            Change::Connect(n) => self.apply_connect(s, n),
            Change::Disconnect(n, offer) => {
                s.set_cstate(n, ConnState::Disconnecting);
                match offer {
                    Offer::Nothing => {}
                    Offer::OutdateSelf => s.left_behind(),
                    Offer::OutdatePeer => s.peer_disks_event(n, DiskEvent::LeftBehind),
                }
            }
            Change::Negotiate(v) => s.disk_event(v, DiskEvent::Negotiates),
            Change::Detach(v) => s.disk_event(v, DiskEvent::Leaves),
            Change::Resync { peer, vnr, to } => s.set_repl(peer, vnr, to),
            Change::Resize(_) | Change::LostPeer => {}
        }
    }

    /// Applies the verdict of the handshake of every volume (`spec/state-machine.md` §7.3).
    pub(super) fn apply_connect(&self, s: &mut State, n: NodeId) {
        if let Some(c) = s.conns.get_mut(&n) {
            c.cstate = ConnState::Connected;
            c.peer_role = self.conns.get(&n).map_or(Role::Unknown, |c| c.peer_role_hint);
        }
        // Readers prevent a promotion, but this peer is Primary already. What they have read is stale: they get errors until they
        // close the device, and replication does not wait for that.
        let excludes_readers =
            self.connects_as_primary(n) && self.conns.get(&n).is_some_and(|c| !c.net.two_primaries);
        s.fail_io |= excludes_readers && !self.is_primary() && self.devs.values().any(|d| d.openers_ro > 0);
        for ((_, v), p) in self.pds.iter().filter(|((m, _), _)| *m == n) {
            let handshake = &p.link.handshake;
            let Some((negotiated, word)) = handshake.negotiated.zip(handshake.heard) else { continue };
            s.set_repl(n, *v, negotiated.repl);
            if let Some(x) = s.pds.get_mut(&(n, *v)) {
                x.disk_event(DiskEvent::Judged(negotiated.pdsk.unwrap_or(x.pdsk)));
                x.pause.peer = word.aftr_isp() || word.user_isp();
                x.peer_quorum = word.quorum();
            }
            // A resync may have brought those data meanwhile.
            if negotiated.own_disk.is_some() && self.superseded_by(n, *v) {
                s.disk_event(*v, DiskEvent::LeftBehind);
            }
        }
    }

    /// What is behind itself must not be given to others: they would keep the newer generation's name.
    fn may_be_source(&self, peer: NodeId, v: VolumeNr, to: ReplState) -> bool {
        let theirs = self.told(peer, v).map(|u| &u.set);
        let own = self.uuid_set(v);
        let (disk, worth, source, target) = if is_target(to) {
            (self.st.pdsk(peer, v), DiskState::Consistent, theirs, own.as_ref())
        } else {
            (self.st.disk(v), DiskState::UpToDate, own.as_ref(), theirs)
        };
        let behind = |(source, target): (&UuidSet, &UuidSet)| target.went_on_from(source.current);
        let unsure = disk < worth || source.zip(target).is_some_and(behind);
        !unsure || !self.follows(Rule::WaitingInvalidateChecksSource)
    }

    /// Whether the local states allow the change.
    pub(crate) fn evaluate(&self, change: Change) -> Result<(), Refusal> {
        if matches!(change, Change::Negotiate(v) if self.st.disk(v) != DiskState::Attaching) {
            // The disk has failed or was detached while the attach waited for the cluster.
            return Err(Refusal::IsDiskless);
        }
        let options = Options {
            ignore_openers: matches!(change, Change::Demote { force: true }),
            ignore_lost_primary: matches!(change, Change::Promote { outdate_peers: true, .. }),
            ..Options::default()
        };
        self.would(options, |s| self.apply(s, change))?;
        if matches!(change, Change::Promote { .. }) && self.learns_any() {
            Err(Refusal::NoUpToDateData)
        } else {
            Ok(())
        }
    }

    /// Makes the change, or asks the cluster for it, unless something here is against it.
    pub(super) fn attempt(&mut self, mut op: Operation) {
        // Either side may have been promoted while the disconnect waited for its turn.
        if let Change::Disconnect(n, offer) = &mut op.change {
            *offer = self.offer(*n);
        }
        let change = op.change;
        let target = change.target();
        if let Some(t) = target
            && !matches!(change, Change::Connect(_))
            && !self.st.connected(t)
        {
            return self.conclude(op, Err(Refusal::NeedConnection));
        }
        if let Change::Resync { peer, vnr, to } = change {
            // What was queued for the bits of equal replicas may have lost its reason while it waited.
            if op.admin.is_none() && !self.regime(vnr).resync_is_due(self, peer, vnr, to) {
                return self.roster_due(vnr);
            }
            // The disk that an administrator named as the source may have been left behind while this waited.
            if op.admin.is_some() && !is_verify(to) && !self.may_be_source(peer, vnr, to) {
                return self.conclude(op, Err(Refusal::NoUpToDateData));
            }
            if let Err(r) = self.may_overwrite(&op, vnr) {
                return self.conclude(op, Err(r));
            }
        }
        // Local evaluation. A connect is evaluated when the handshake is complete.
        if !matches!(change, Change::Connect(_))
            && let Err(r) = self.evaluate(change)
        {
            return self.refused(op, r);
        }
        let size = if let Change::Resize(r) = change {
            let Some(size) = self.size_change(&op, r) else { return };
            Some(size)
        } else {
            None
        };
        let connected = self.st.connected_mask().and(self.bystanders(change).not());
        let direct = target.map_or(connected, |t| connected.with(t));
        if change == Change::LostPeer {
            self.voters_asked();
        }
        if direct.is_empty() {
            self.commit_local(change);
            if change == Change::LostPeer {
                self.members = self.me.mask();
                for v in self.vnrs() {
                    self.write_flags(v);
                }
                self.commit_lost_peer(self.me, NodeMask::EMPTY, true);
                self.recalc("lost-peer");
            }
            return self.conclude(op, Ok(()));
        }
        self.prepare(op, direct, size);
    }

    /// Phase 1 of a transaction of this node.
    fn prepare(&mut self, mut op: Operation, direct: NodeMask, size: Option<SizeChange>) {
        let (change, target) = (op.change, op.change.target());
        let tid = self.rng.tid();
        let mut reply = Reply { reachable: self.reachable(), ..Reply::default() };
        match change {
            Change::Connect(n) => reply.reachable = reply.reachable.with(n),
            Change::Disconnect(n, _) => {
                reply.reachable = reply.reachable.without(n);
                reply.target_reachable = n.mask();
            }
            _ => {}
        }
        let to = target.map_or(-1, |t| i32::from(t.get()));
        let what = match &size {
            Some(size) => format!("size change {tid} ({size})"),
            None => format!("state change {tid}: {}->{to} {change:?}", self.me),
        };
        op.stage = Stage::Running;
        op.tries += 1;
        self.operations.push_front(op);
        self.info(change.vnr(), format!("Preparing cluster-wide {what}"));
        self.transaction = Some(Transaction {
            tid,
            initiator: self.me,
            target,
            vnr: change.vnr(),
            wanted: change.wanted(self.st.role),
            size,
            own: Some(change),
            parents: NodeMask::EMPTY,
            waiting: direct,
            told: direct,
            nodes_to_reach: direct.with(self.me).or(self.bystanders(change)).not(),
            reply,
            progress: Progress::default(),
            deadline: self.now + self.cfg.resource.twopc_timeout,
            started: self.now,
            waits_for_params: matches!(change, Change::Connect(_)),
        });
        for n in direct.iter() {
            self.send_prepare(n);
        }
        if let Change::Connect(n) = change {
            self.send_params(n);
        }
    }

    fn request(&self, t: &Transaction, body: TwopcBody) -> TwopcRequest {
        let mut flags = TwopcFlags::HAS_FLAGS;
        flags.set(TwopcFlags::HAS_REACHABLE, t.size.is_none());
        TwopcRequest {
            tid: t.tid,
            flags,
            initiator: t.initiator.get(),
            target: t.target.map(NodeId::get),
            nodes_to_reach: t.nodes_to_reach.0,
            body,
        }
    }

    pub(super) fn send_prepare(&mut self, n: NodeId) {
        let Some(t) = &self.transaction else { return };
        let p = match &t.size {
            Some(size) => Packet::TwopcPrepRsz(self.request(t, size.body())),
            None => Packet::TwopcPrepare(self.request(t, t.wanted.body())),
        };
        self.send_data(n, t.vnr, p);
        self.ping(n);
    }

    pub(crate) fn send_verdict(&mut self, t: &Transaction, commit: bool, flags: TwopcFlags) {
        let (primary, reachable) = if let Some(size) = &t.size {
            size.verdict(commit)
        } else if commit {
            let reach = match t.own {
                Some(Change::Disconnect(..)) => t.reply.target_reachable,
                _ => t.reply.reachable,
            };
            (t.reply.primary.0, reach.0)
        } else {
            (0, 0)
        };
        let mut p = self.request(t, TwopcBody::Verdict { primary_nodes: primary, detail: reachable });
        p.flags |= flags;
        self.tell_verdict(t.told, t.vnr, p, commit);
    }

    pub(super) fn tell_verdict(&mut self, to: NodeMask, v: Option<VolumeNr>, r: TwopcRequest, commit: bool) {
        for n in to.iter() {
            self.send_data(n, v, if commit { Packet::TwopcCommit(r) } else { Packet::TwopcAbort(r) });
        }
    }

    /// Looks whether phase 1 is over, as initiator or as participant.
    pub(crate) fn phase_one(&mut self) {
        let Some(t) = &self.transaction else { return };
        let Some(change) = t.own else { return self.participant_answers() };
        let verdict = if t.progress.retry {
            Err(Refusal::ConcurrentChange)
        } else if let Change::Connect(n) = change
            && let Some(v) = self.connect_veto(n)
        {
            Err(match v {
                Veto::Retry => Refusal::HandshakeRetry,
                Veto::Disconnect => Refusal::HandshakeDisconnect,
            })
        } else if matches!(change, Change::Connect(n) if !self.handshake_ready(n)) {
            // Also if the peer has refused: its answer may overtake what tells this node of a split brain.
            return;
        } else if t.progress.refused.is_some() {
            Err(Refusal::RefusedByPeer)
        } else if !t.waiting.is_empty() {
            return;
        } else if let Change::Resize(r) = change {
            return self.decide_size(r);
        } else {
            self.phase_two_checks(change)
        };
        match verdict {
            Ok(()) if !self.outdated_on_disk(change) => {}
            Ok(()) => self.commit_own(change),
            Err(r) => self.abort_own(r),
        }
    }

    /// Whether the superblock says Outdated, if the disconnect outdates this disk. The Primary goes on alone as soon as
    /// it hears of that. Without the superblock a crash would bring this disk back as current.
    fn outdated_on_disk(&mut self, change: Change) -> bool {
        if !matches!(change, Change::Disconnect(_, Offer::OutdateSelf)) {
            return true;
        }
        let mut durable = true;
        for v in self.vnrs() {
            if self.st.disk(v) <= DiskState::Outdated {
                continue;
            }
            if self.devs.get(&v).is_some_and(|d| d.outdating.is_none()) {
                self.set_outdating(v, Some(0));
                let now = self.ldev(v).map_or(0, |l| l.sb_changes.made);
                self.set_outdating(v, Some(now));
                self.when_durable(v, crate::ldev::Then::Disconnect);
            }
            let since = self.devs.get(&v).and_then(|d| d.outdating).unwrap_or(0);
            durable &= self.ldev(v).is_none_or(|l| l.sb_changes.stored >= since);
        }
        durable
    }

    fn set_outdating(&mut self, v: VolumeNr, since: Option<u64>) {
        self.update_device(v, |d| d.outdating = since);
        self.write_flags(v);
    }

    /// The disconnect is committed, or did not happen: the superblock follows the disk's state again.
    fn outdating_ends(&mut self) {
        for v in self.vnrs() {
            if self.devs.get(&v).is_some_and(|d| d.outdating.is_some()) {
                self.set_outdating(v, None);
            }
        }
    }

    /// The answers, with this node if it is Primary after the change, and those that will not get its writes. It may get
    /// access to data by this very change.
    fn with_own_writes(&self, mut reply: Reply, change: Change) -> Reply {
        let after = self.after(|s| self.apply(s, change));
        if after.role == Role::Primary {
            let connects = if let Change::Connect(n) = change { n.mask() } else { NodeMask::EMPTY };
            reply.primary = reply.primary.with(self.me);
            reply.weak = reply.weak.or(self.left_out(&after, self.reachable().or(connects)));
        }
        reply
    }

    fn phase_two_checks(&self, change: Change) -> Result<(), Refusal> {
        let Some(t) = &self.transaction else { return Ok(()) };
        if let Change::Connect(n) = change
            && self.st.devs.keys().any(|v| self.told_otherwise(n, *v))
        {
            return Err(Refusal::InTransientState);
        }
        if matches!(change, Change::Resync { to: ReplState::WFBitMapS, .. })
            && self.is_cut_off(t.reply.primary, t.reply.weak.is_empty())
            && self.follows(Rule::NoSourceCutOffFromPrimary)
        {
            return Err(Refusal::InTransientState);
        }
        // A guest that has lost its host must not keep the voters from connecting to either of them.
        if matches!(change, Change::Promote { .. })
            || matches!(change, Change::Connect(_)) && !self.has_one_owner()
        {
            let reply = self.with_own_writes(t.reply, change);
            let conns = |f: &dyn Fn(&Connection) -> bool| {
                self.conns.values().filter(|c| f(c)).fold(NodeMask::EMPTY, |m, c| m.with(c.peer)).0
            };
            distances::check(&Distances {
                primary_nodes: reply.primary.0,
                weak_nodes: reply.weak.0,
                reachable_nodes: reply.reachable.0,
                connections: conns(&|_| true),
                two_primaries: conns(&|c| c.net.two_primaries),
                new_primary_has_disk: self.st.devs.values().any(|d| d.disk > DiskState::Attaching),
            })?;
        }
        self.evaluate(change)
    }

    fn commit_own(&mut self, change: Change) {
        let Some(mut t) = self.transaction.take() else { return };
        self.remember(t.initiator, t.tid);
        if let Change::Disconnect(..) = change
            && !t.reply.reachable.and(t.reply.target_reachable).is_empty()
        {
            let union = t.reply.reachable.or(t.reply.target_reachable);
            t.reply.reachable = union;
            t.reply.target_reachable = union;
        }
        t.reply = self.with_own_writes(t.reply, change);
        if let Change::Connect(n) = change {
            self.role_without_volumes(n, t.reply.primary);
        }
        let incapable = !t.reply.primary.is_empty() && t.reply.weak.is_empty();
        let flags = if incapable { TwopcFlags::PRI_INCAPABLE } else { TwopcFlags::empty() };
        let (tid, primary, weak) = (t.tid, t.reply.primary.0, t.reply.weak.0);
        let nodes = format!("State change {tid}: primary_nodes={primary:X}, weak_nodes={weak:X}");
        self.info(t.vnr, nodes);
        self.info(t.vnr, format!("Committing cluster-wide state change {}", t.number_and_time(self.now)));
        // On every stream the verdict comes before what follows from it.
        self.send_verdict(&t, true, flags);
        if let Change::Connect(n) = change {
            self.outdate_before_connect(n, t.reply.primary, incapable);
        }
        self.commit_local(change);
        self.outdating_ends();
        self.committed(&t, t.reply.primary, t.reply.reachable, incapable);
        self.recalc("commit");
        if let Some(op) = self.take_running() {
            self.conclude(op, Ok(()));
        }
    }

    /// A peer tells its role with the state of a volume. If there is no volume in common, its answer tells whether it
    /// is Primary.
    fn role_without_volumes(&mut self, n: NodeId, primaries: NodeMask) {
        let told = self.peer_devices(n).any(|(_, p)| p.link.handshake.negotiated.is_some());
        if let Some(c) = self.conns.get_mut(&n).filter(|_| !told) {
            c.peer_role_hint = if primaries.has(n) { Role::Primary } else { Role::Secondary };
        }
    }

    /// The operation whose transaction is over.
    pub(crate) fn take_running(&mut self) -> Option<Operation> {
        let i = self.operations.iter().position(|o| o.stage == Stage::Running)?;
        self.operations.remove(i)
    }

    /// A disk that is made current waits for nobody's data (`spec/state-machine.md` §7.1).
    fn leave_sources(s: &mut State, v: VolumeNr) {
        let sources: Vec<NodeId> = s.peers_of(v).filter(|(_, p)| is_target(p.repl)).map(|(n, _)| n).collect();
        for n in sources {
            s.set_cstate(n, ConnState::TearDown);
        }
    }

    fn commit_local(&mut self, change: Change) {
        // The rules were checked in phase 1; what changed since then must not undo a commit.
        let mut new = self.st.clone();
        self.apply(&mut new, change);
        if let Change::Negotiate(v) = change {
            self.negotiate(v);
        }
        // A running Primary begins a generation only for the volumes whose disks this change makes current.
        let begins = |v: &VolumeNr| !self.is_primary() || self.st.disk(*v) != new.disk(*v);
        let begin: Vec<VolumeNr> = self.vnrs().into_iter().filter(begins).collect();
        self.primary_is_back(&new);
        if matches!(change, Change::Promote { outdate_peers: true, .. }) {
            self.to_fence(false).iter().for_each(|n| self.forget_primary_role(n));
        }
        if matches!(change, Change::Promote { up_to_date: Some(_), .. }) {
            for v in &begin {
                self.supersede_holders(*v);
                self.supersede_incomplete(*v);
            }
        }
        self.force(tag(change), move |s| *s = new);
        match change {
            Change::Promote { up_to_date, .. } => {
                for (_, c) in self.conns.iter_mut() {
                    c.discard_my_data = false;
                }
                if let Some(least) = up_to_date {
                    if least == FORCED {
                        self.warn(None, "Forced to consider local data as UpToDate!");
                    }
                    for v in begin {
                        for n in self.peers() {
                            self.joins(n, v);
                        }
                        self.new_generation(v, true);
                    }
                }
                for n in self.peers() {
                    if self.st.cstate(n) == ConnState::TearDown {
                        self.torn_down(n);
                    }
                }
            }
            Change::Disconnect(n, _) => self.disconnecting(n),
            _ => {}
        }
    }

    pub(crate) fn abort_own(&mut self, r: Refusal) {
        let Some(t) = self.transaction.take() else { return };
        self.remember(t.initiator, t.tid);
        let number = t.number_and_time(self.now);
        self.info(t.vnr, format!("Aborting cluster-wide state change {number} rv = {}", r.code()));
        self.send_verdict(&t, false, TwopcFlags::empty());
        self.outdating_ends();
        if let Some(mut op) = self.take_running() {
            op.declined_by = t.progress.refused;
            if let Change::Resync { peer, vnr, to: ReplState::StartingSyncT } = op.change
                && op.admin.is_some()
                && !self.st.connected(peer)
                && self.conns.get(&peer).is_some_and(Connection::is_drbd84)
            {
                // 8.4 begins before it answers, and may have completed writes without this disk. The administrator has
                // given its data up.
                self.force("unanswered", |s| s.disk_event(vnr, DiskEvent::LosesBlocks));
            }
            self.refused(op, r);
        }
    }
}
