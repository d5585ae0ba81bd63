//! What this node wants: the queue of operations, their stages, their tries and their end
//! (`spec/state-machine.md` §7).
//!
//! An operation is never forgotten: it concludes with a success or a refusal, and its administrator is told.

use super::state::{Change, FORCED, Fenced, Offer, Operation, Stage};
use crate::connection::Phase;
use crate::core::Core;
use crate::disk_event::DiskEvent;
use crate::io::AdminId;
use crate::roster::Override;
use crate::tables::refusal::Refusal;
use crate::types::{NodeId, NodeMask, Time};
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use std::time::Duration;

/// Attempts of a promotion.
const ATTEMPTS_MAX: u32 = 4;
/// When an operation looks again whether writes on their way to the disk have arrived.
const SOON: Duration = Duration::from_millis(10);

impl Core {
    pub(crate) fn queue_operation(&mut self, change: Change, admin: Option<AdminId>, force: bool) {
        self.rosters_due();
        // Another site that has fallen silent must not hold up this one until the next regular ping.
        let awaited = self.transaction.as_ref().map_or(NodeMask::EMPTY, |t| t.parents.or(t.waiting));
        if self.has_sites() {
            awaited.and(self.remote()).iter().for_each(|n| self.ping(n));
        }
        self.operations.push_back(Operation {
            change,
            admin,
            stage: Stage::Begin,
            force,
            tries: 0,
            attempts: 0,
            fencing: Fenced::default(),
            declined_by: None,
            started: self.now,
        });
    }

    pub(crate) fn queue_lost_peer(&mut self) {
        let waiting =
            self.operations.iter().any(|o| o.change == Change::LostPeer && o.stage != Stage::Running);
        if !waiting {
            self.queue_operation(Change::LostPeer, None, false);
        }
    }

    /// After several collisions, the pause before the next attempt can outlast the timeout of a command that waits for it.
    fn hurry_lost_peer(&mut self) {
        let paused = |o: &&mut Operation| o.change == Change::LostPeer && matches!(o.stage, Stage::Later(_));
        self.operations.iter_mut().filter(paused).for_each(|o| (o.stage, o.tries) = (Stage::Begin, 0));
    }

    /// Starts what can start. Returns whether something was done.
    pub(crate) fn run_operations(&mut self) -> bool {
        if self.transaction.is_some() {
            return false;
        }
        // An operation that waits is overtaken: connections, lost peers and disks may be what it waits for. But a promotion
        // comes after the demotion that was wanted first.
        let mut demotes = false;
        let due = self.operations.iter().position(|op| {
            let overtakes = !demotes || !matches!(op.change, Change::Promote { .. });
            demotes |= matches!(op.change, Change::Demote { .. });
            match op.stage {
                Stage::Begin => overtakes,
                Stage::Later(t) | Stage::Pinging { until: t } | Stage::Settling { until: t } => {
                    self.now >= t || self.stage_over(op)
                }
                Stage::Fencing => op.fencing.waits_for.is_empty(),
                Stage::Running => false,
            }
        });
        due.and_then(|i| self.operations.remove(i)).map(|op| self.step(op)).is_some()
    }

    /// Puts an operation back to the front, to go on from that stage.
    fn put_back(&mut self, mut op: Operation, stage: Stage) {
        op.stage = stage;
        self.operations.push_front(op);
    }

    /// Lets the others go first, and tries again after that time.
    fn postpone(&mut self, mut op: Operation, wait: Duration) {
        op.stage = Stage::Later(self.now + wait);
        self.operations.push_back(op);
    }

    fn stage_over(&self, op: &Operation) -> bool {
        match op.stage {
            Stage::Pinging { .. } => {
                let asked = self.st.connected_mask().and(self.bystanders(op.change).not());
                self.conns.values().all(|c| c.link.ping_sent.is_none() || !asked.has(c.peer))
            }
            Stage::Settling { .. } => !self.unsettled(),
            _ => false,
        }
    }

    /// Some disk will soon be more or less than Consistent (`spec/state-machine.md` §7.1).
    fn unsettled(&self) -> bool {
        // No steward leads while a takeover is expected, so only the promotion itself settles the disks.
        if self.expects_takeover && self.vnrs_without_roster().is_empty() {
            return false;
        }
        self.st.devs.values().any(|d| matches!(d.disk, DiskState::Consistent | DiskState::Negotiating))
            || self.st.pds.iter().any(|((n, v), p)| {
                let compares = matches!(p.repl, ReplState::WFBitMapS | ReplState::WFBitMapT);
                self.st.connected(*n)
                    && (p.pdsk == DiskState::Consistent || compares)
                    && !self.is_learner(*n, *v)
            })
            || self.pds.values().any(|p| p.link.reconciliation)
            || self.operations.iter().any(|o| o.change == Change::LostPeer)
    }

    fn step(&mut self, op: Operation) {
        match op.change {
            Change::Promote { .. } => match op.stage {
                Stage::Begin => {
                    let until = self.ping_all();
                    self.put_back(op, Stage::Pinging { until });
                }
                Stage::Pinging { .. } if self.unsettled() && op.attempts == 0 => {
                    let wait = self.cfg.resource.auto_promote_timeout + self.longest_ping_timeout();
                    self.put_back(op, Stage::Settling { until: self.now + wait });
                }
                Stage::Fencing => self.fencing_answered(op),
                _ if self.orphans() => self.put_back(op, Stage::Later(self.now + SOON)),
                _ if !op.force && self.vnrs().into_iter().any(|v| self.awaits_witness(v)) => {
                    self.postpone(op, SOON);
                }
                _ if self.awaits_site_switch(&op) => self.postpone(op, SOON),
                _ if self.awaits_override(&op) || self.override_fence(&op) => self.postpone(op, SOON),
                _ => self.attempt(op),
            },
            Change::Demote { force } => self.step_demote(op, force),
            Change::Connect(n) => self.step_connect(op, n),
            Change::Negotiate(_) if self.clears_outdated_flag(self.reachable()) => self.postpone(op, SOON),
            _ => match self.check_invalidation(&op) {
                Err(refusal) => self.refused(op, refusal),
                Ok(()) if self.awaits_owner(&op) => {
                    self.rosters_due();
                    self.postpone(op, SOON);
                }
                Ok(()) => self.attempt(op),
            },
        }
    }

    /// A promotion that is forced past its fence would never get that fence's vote. Returns whether it has begun an epoch.
    fn override_fence(&mut self, op: &Operation) -> bool {
        let Change::Promote { up_to_date, outdate_peers } = op.change else { return false };
        (up_to_date == Some(FORCED) || outdate_peers || op.force && self.peer_without_vote().is_some())
            && self.fence_is_a_vote()
            && self.has_data_to_force()
            && self.now.since(op.started) < self.cfg.resource.twopc_timeout
            && self.override_rosters() == Override::Begun
    }

    /// Otherwise even a forced promotion is refused, and must leave the roster in force.
    fn has_data_to_force(&self) -> bool {
        self.devs.keys().all(|v| self.st.disk(*v) >= DiskState::Inconsistent || self.st.data_accessible(*v))
    }

    /// Writes of a lost link are still on their way to the disk: nothing new may overtake them, neither a
    /// resync nor a Primary.
    pub(crate) fn orphans(&self) -> bool {
        self.peer_writes.iter().any(|(_, r)| r.orphan)
    }

    /// Pings every connected peer; returns when the last answer is due.
    pub(crate) fn ping_all(&mut self) -> Time {
        let mut until = self.now;
        for n in self.st.connected_mask().iter() {
            self.ping(n);
            if let Some(c) = self.conns.get(&n) {
                until = until.max(self.now + c.net.ping_timeout);
            }
        }
        until
    }

    /// Drains application writes, then demotes.
    fn step_demote(&mut self, op: Operation, force: bool) {
        if !self.is_primary() {
            return self.answer(op.admin, Ok(()));
        }
        // The loss of a peer is still to be told. The peer becomes Outdated when it hears of a Primary that it cannot
        // reach, so this node has to be one until then.
        if op.stage == Stage::Begin {
            self.hurry_lost_peer();
        }
        let tells_loss = self.operations.iter().any(|o| o.change == Change::LostPeer);
        let busy = tells_loss
            || !force
                && (!self.writes.is_empty()
                    || self.transfer_log.oldest().is_some()
                    || self.devs.values().any(|d| d.app_pending > 0));
        let in_use = self.devs.values().any(|d| d.openers_rw > 0);
        if in_use && !force {
            return self.answer(op.admin, Err(Refusal::DeviceInUse.into()));
        }
        self.hurry_learners();
        if force {
            if in_use {
                self.force("demote", |s| s.fail_io = true);
            }
            self.fail_all_requests();
        }
        if busy {
            if self.now.since(op.started) > self.cfg.resource.twopc_timeout * 2 {
                return self.conclude(op, Err(Refusal::Timeout));
            }
            self.flush_peer_acks();
            self.close_epoch();
            return self.put_back(op, Stage::Later(self.now + SOON * 2));
        }
        // Without a Primary the replicas compare by their bits: each has to know who lacks what.
        self.flush_peer_acks();
        self.attempt(op);
    }

    fn step_connect(&mut self, op: Operation, n: NodeId) {
        let Some(c) = self.conns.get(&n) else { return };
        if c.link.phase != Phase::Ready && c.link.phase != Phase::Protocol
            || self.st.cstate(n) != ConnState::Connecting
        {
            return;
        }
        if self.offers_roster && c.alike && c.link.phase == Phase::Protocol {
            // The peer's P_PROTOCOL says whether it supports the roster, and queues the connect again.
            return;
        }
        if self.orphans() {
            return self.postpone(op, SOON);
        }
        self.prepare_for_84(n);
        // A generation being created while UUIDs are exchanged would void the handshake.
        if self.devs.values().filter_map(|d| d.ldev.as_ref()).any(|l| l.waiting().next().is_some()) {
            return self.postpone(op, SOON);
        }
        self.attempt(op);
    }

    /// An attempt failed: again, or give up (`spec/state-machine.md` §6.3, §7.1, §7.3, §7.4).
    pub(super) fn refused(&mut self, mut op: Operation, r: Refusal) {
        if let Change::Connect(n) = op.change {
            return self.connect_refused(n, op, r);
        }
        if matches!(r, Refusal::ConcurrentChange | Refusal::Timeout | Refusal::InTransientState) {
            let base = self.cfg.resource.twopc_retry_timeout.as_nanos() as u64;
            let n = self.conns.len().max(1) as u64;
            let wait = self.rng.up_to(base * n * (1 << op.tries.min(5)));
            // Endless patience would hide a stuck cluster: an administrator gets an answer.
            let asked = op.admin.is_some() || self.is_down_step(&op);
            if asked && self.now.since(op.started) > self.cfg.resource.twopc_timeout * 2 {
                return self.conclude(op, Err(r));
            }
            if op.change == Change::LostPeer {
                self.voters_are_asked_again();
            }
            op.tries += 1;
            return self.postpone(op, Duration::from_nanos(wait + 1_000_000));
        }
        if matches!(op.change, Change::Promote { .. }) {
            return self.promotion_refused(op, r);
        }
        if matches!(op.change, Change::Disconnect(..) | Change::Detach(_)) && self.reader_may_go(r) {
            return self.postpone(op, SOON * 10);
        }
        if let Change::Disconnect(n, offer) = op.change {
            let without_asking = match r {
                // A Primary that wants this node outdated first would refuse for ever if it has no disk to outdate.
                Refusal::RefusedByPeer
                    if offer == Offer::OutdateSelf
                        && self.st.devs.values().any(|d| d.disk <= DiskState::Failed)
                        && self.down.is_some() =>
                {
                    true
                }
                Refusal::RefusedByPeer | Refusal::NeedConnection => !self.st.connected(n),
                Refusal::IsDiskless | Refusal::LowerThanOutdated => true,
                _ => false,
            };
            if without_asking {
                self.disconnect_now(n);
            }
            if without_asking || r == Refusal::AlreadyStandAlone {
                return self.conclude(op, Ok(()));
            }
        }
        self.conclude(op, Err(r));
    }

    /// The rows of `spec/state-machine.md` §7.1, from 2 on.
    fn promotion_refused(&mut self, mut op: Operation, r: Refusal) {
        let Change::Promote { up_to_date, outdate_peers } = op.change else { return };
        if self.learns_any() {
            return self.conclude(op, Err(r));
        }
        op.attempts += 1;
        let first = op.attempts == 1;
        let with = |up_to_date, outdate_peers| Some(Change::Promote { up_to_date, outdate_peers });
        let forced = up_to_date == Some(FORCED);
        let overrides =
            op.force && matches!(r, Refusal::NoQuorum | Refusal::NoUpToDateData) && self.has_data_to_force();
        if overrides && op.attempts <= ATTEMPTS_MAX {
            match self.override_rosters() {
                Override::Needless => {}
                Override::Begun => return self.postpone(op, SOON),
                Override::Refused => return self.conclude(op, Err(Refusal::TwoPrimaries)),
            }
        }
        let again = match r {
            _ if op.attempts > ATTEMPTS_MAX => None,
            // A connection came up while its peer was being fenced.
            Refusal::RefusedByPeer if up_to_date.is_some() && !op.fencing.asked.is_empty() => {
                with(None, outdate_peers)
            }
            Refusal::NoUpToDateData if op.force && !forced => with(Some(FORCED), outdate_peers),
            Refusal::NoUpToDateData if up_to_date.is_none() => {
                self.expel_peer_without_vote();
                return self.fence_first(op, r, true);
            }
            Refusal::PrimaryNeedsFencing if op.force && forced && !outdate_peers => with(up_to_date, true),
            Refusal::NoQuorum if op.force && !outdate_peers => with(up_to_date, true),
            Refusal::PrimaryNeedsFencing => return self.fence_first(op, r, false),
            Refusal::TwoPrimaries if first => Some(op.change),
            _ => None,
        };
        let Some(change) = again else { return self.conclude(op, Err(r)) };
        op.change = change;
        let wait = Stage::Later(self.now + self.longest_ping_timeout());
        self.put_back(op, if r == Refusal::TwoPrimaries { wait } else { Stage::Begin });
    }

    /// A promotion asks for its peers to be fenced, each at most once; without any it is refused.
    fn fence_first(&mut self, mut op: Operation, r: Refusal, proves_data: bool) {
        let peers = self.to_fence(proves_data).and(op.fencing.asked.not());
        if peers.is_empty() {
            return self.conclude(op, Err(r));
        }
        let asked = op.fencing.asked.or(peers);
        op.fencing = Fenced { asked, waits_for: peers, failed: false, proves_data };
        self.put_back(op, Stage::Fencing);
        for n in peers.iter() {
            self.fence_peer(n);
        }
    }

    /// All calls of fence-peer have ended.
    fn fencing_answered(&mut self, mut op: Operation) {
        if let Change::Promote { up_to_date, .. } = &mut op.change {
            if op.fencing.proves_data && !op.fencing.failed {
                *up_to_date = Some(DiskState::Consistent);
            } else if op.fencing.failed && op.force {
                *up_to_date = Some(FORCED);
                self.warn(None, "Forced into split brain situation!");
            }
        }
        if self.down.is_some() {
            return self.conclude(op, Err(Refusal::Interrupted));
        }
        // Fencing has its own bound.
        op.started = self.now;
        self.put_back(op, Stage::Begin);
    }

    /// A graceful disconnect on the way down, from a peer that is still there.
    fn is_down_step(&self, op: &Operation) -> bool {
        let connected = matches!(op.change, Change::Disconnect(n, _) if self.st.connected(n));
        self.down.is_some() && op.admin.is_none() && connected
    }

    pub(crate) fn cancel_down_steps(&mut self) {
        let is_step = |op: &Operation| op.admin.is_none() && matches!(op.change, Change::Disconnect(..));
        self.operations.retain(|op| !is_step(op) || op.stage == Stage::Running);
    }

    pub(super) fn conclude(&mut self, op: Operation, r: Result<(), Refusal>) {
        if op.change == Change::LostPeer {
            self.voters_answered();
        }
        let mut answer = r.map_err(crate::core::AdminError::from);
        if let Err(e) = &mut answer {
            if r == Err(Refusal::NoQuorum) {
                let why = self.vnrs().into_iter().filter_map(|v| self.quorum_of(&self.st, v).explanation);
                e.info.extend(why.map(|x| x.to_string()));
            }
            if matches!(op.change, Change::Promote { .. })
                && self.learns_any()
                && r != Err(Refusal::TwoPrimaries)
            {
                e.info
                    .push("This node is at an asynchronous site. See 'palisade volume promote'.".to_owned());
            }
            let invalidates = matches!(
                op.change,
                Change::Resync { to: ReplState::StartingSyncT | ReplState::WFBitMapT, .. }
            );
            if invalidates && self.is_primary() && r == Err(Refusal::ConnectedOutdates) {
                e.info.push("A Primary cannot be invalidated. Demote it first.".to_owned());
            }
            if let Some(n) = op.declined_by.filter(|_| r == Err(Refusal::RefusedByPeer)) {
                let name = self.conns.get(&n).map_or("", |c| &c.name);
                e.info.push(format!("Declined by peer {name} (id: {n}), see the log there"));
            }
            self.warn(op.change.vnr(), format!("State change failed: {} ({})", e.text, e.code));
            if self.is_down_step(&op) {
                // Trying again would not change the answer.
                let mut e = e.clone();
                e.info.push("failed to disconnect".to_owned());
                let id = self.down.take();
                self.answer(id, Err(e));
            }
            // The cluster does not want the disk now: it must not stay half attached, or nobody could try again.
            if let Change::Negotiate(v) = op.change
                && self.st.disk(v) == DiskState::Attaching
            {
                self.force("attach", |s| s.disk_event(v, DiskEvent::Leaves));
            }
        }
        self.answer(op.admin, answer);
        self.rosters_due();
        self.down_step();
    }

    /// Earliest time an operation or the transaction wants to be looked at.
    pub(crate) fn operations_deadline(&self) -> Option<Time> {
        if let Some(t) = &self.transaction {
            return t.progress.repeat.into_iter().chain([t.deadline]).min();
        }
        let until = |o: &Operation| match o.stage {
            Stage::Later(t) | Stage::Pinging { until: t } | Stage::Settling { until: t } => Some(t),
            _ => None,
        };
        self.operations.iter().filter_map(until).min()
    }
}

pub(super) fn tag(c: Change) -> &'static str {
    match c {
        Change::Promote { .. } => "primary",
        Change::Demote { .. } => "secondary",
        Change::Connect(_) => "connected",
        Change::Disconnect(..) => "disconnected",
        Change::Negotiate(_) => "attach",
        Change::Detach(_) => "detach",
        Change::Resync { to: ReplState::VerifyS, .. } => "verify",
        Change::Resync { .. } => "resync",
        Change::Resize(_) => "resize",
        Change::LostPeer => "lost-peer",
    }
}
