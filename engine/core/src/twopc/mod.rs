//! Cluster-wide changes: two-phase commit, as initiator and as participant
//! (`spec/state-machine.md` §6, `spec/wire-protocol.md` §5.4).
//!
//! An [`Operation`] is something this node wants (promote, connect, ...). If it concerns the cluster, it becomes a
//! [`Transaction`]. What another node started is a transaction here, too. There is at most one at a time.
//!
//! This file has their types, and what initiator and participant have in common. A lost link or a timeout must never be
//! taken for an agreement.

mod initiator;
mod operations;
mod participant;

pub(crate) use operations::FORCED;

use crate::core::{Core, Todo};
use crate::disk_event::DiskEvent;
use crate::io::{AdminId, Resize};
use crate::resize::SizeChange;
use crate::rule::Rule;
use crate::state::State;
use crate::tables::refusal::Refusal;
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use palisade_wire::{Packet, StateWord, TwopcBody, TwopcFlags, TwopcReply};
use std::time::Duration;

/// A participant that hears no verdict repeats its answer after this time. DRBD 9.2 can lose an answer that comes while
/// it still forwards the question, and would hold up all changes of state until the transaction times out.
const ANSWER_AGAIN: Duration = Duration::from_secs(1);

/// Finished transactions remembered, to tell late packets.
const FINISHED_MAX: usize = 64;

/// What a graceful disconnect offers (`spec/state-machine.md` §7.4).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Offer {
    Nothing,
    OutdateSelf,
    OutdatePeer,
}

/// A change that may concern the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Promote {
        /// Own disks from this state on count as UpToDate: proven by fencing (Consistent), or forced (Inconsistent).
        up_to_date: Option<DiskState>,
        outdate_peers: bool,
    },
    Demote {
        force: bool,
    },
    Connect(NodeId),
    Disconnect(NodeId, Offer),
    /// Attaching -> Negotiating.
    Negotiate(VolumeNr),
    Detach(VolumeNr),
    Resync {
        peer: NodeId,
        vnr: VolumeNr,
        to: ReplState,
    },
    /// The size of a volume.
    Resize(Resize),
    /// Nothing changes; everybody learns who is there (`spec/state-machine.md` §6.8).
    LostPeer,
}

impl Change {
    pub(crate) fn target(self) -> Option<NodeId> {
        match self {
            Self::Connect(n) | Self::Disconnect(n, _) | Self::Resync { peer: n, .. } => Some(n),
            _ => None,
        }
    }

    pub(crate) fn vnr(self) -> Option<VolumeNr> {
        match self {
            Self::Negotiate(v) | Self::Detach(v) | Self::Resync { vnr: v, .. } => Some(v),
            Self::Resize(r) => Some(r.vnr),
            _ => None,
        }
    }

    /// The change as the wire has it, from the initiator's view.
    fn wanted(self, own_role: Role) -> Wanted {
        const ROLE: u32 = StateWord::ROLE_MASK;
        const CONN: u32 = StateWord::CONN_MASK;
        const DISK: u32 = StateWord::DISK_MASK;
        const PDSK: u32 = StateWord::PDSK_MASK;
        let none = StateWord(0);
        let end = none.with_conn(ConnState::Disconnecting.as_u8());
        let (mask, val) = match self {
            Self::Promote { up_to_date: None, .. } => (ROLE, none.with_role(Role::Primary)),
            Self::Promote { .. } => {
                (ROLE | DISK, none.with_role(Role::Primary).with_disk(DiskState::UpToDate))
            }
            Self::Demote { .. } => (ROLE, none.with_role(Role::Secondary)),
            Self::Connect(_) => {
                (CONN | ROLE, none.with_conn(ConnState::Connected.as_u8()).with_role(own_role))
            }
            Self::Disconnect(_, Offer::Nothing) => (CONN, end),
            Self::Disconnect(_, Offer::OutdateSelf) => (CONN | DISK, end.with_disk(DiskState::Outdated)),
            Self::Disconnect(_, Offer::OutdatePeer) => (CONN | PDSK, end.with_pdsk(DiskState::Outdated)),
            Self::Negotiate(_) => (DISK, none.with_disk(DiskState::Negotiating)),
            Self::Detach(_) => (DISK, none.with_disk(DiskState::Detaching)),
            Self::Resync { to, .. } => (CONN, none.with_conn(to.as_u8())),
            Self::Resize(_) | Self::LostPeer => (0, none),
        };
        Wanted { mask: StateWord(mask), val }
    }
}

/// A change as the wire has it: the parts of the states that it is about, and what they become.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Wanted {
    pub mask: StateWord,
    pub val: StateWord,
}

impl Wanted {
    /// Nothing for a change of a size.
    pub fn of(body: &TwopcBody) -> Self {
        let (mask, val) = body.mask_and_val().unwrap_or_default();
        Self { mask, val }
    }

    pub fn body(self) -> TwopcBody {
        TwopcBody::State { mask: self.mask, val: self.val }
    }

    fn is_about(self, part: u32) -> bool {
        self.mask.0 & part != 0
    }

    pub fn role(self) -> Option<Role> {
        self.val.role().filter(|_| self.is_about(StateWord::ROLE_MASK))
    }

    pub fn disk(self) -> Option<DiskState> {
        self.val.disk().filter(|_| self.is_about(StateWord::DISK_MASK))
    }

    /// The state of a connection, or of the replication of a volume.
    pub fn conn(self) -> Option<u8> {
        self.is_about(StateWord::CONN_MASK).then(|| self.val.conn())
    }

    pub fn connects(self) -> bool {
        self.conn() == Some(ConnState::Connected.as_u8())
    }

    pub fn disconnects(self) -> bool {
        self.conn() == Some(ConnState::Disconnecting.as_u8())
    }
}

/// Where an operation is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// Not begun, or to be tried again.
    Begin,
    /// Waiting for answers to pings, so that a dead peer is noticed before the decision.
    Pinging { until: Time },
    /// Waiting for disks to become more than Consistent.
    Settling { until: Time },
    /// Its transaction is under way.
    Running,
    /// Waiting for fence-peer.
    Fencing,
    /// Again at this time.
    Later(Time),
}

/// The peers a promotion had fenced (`spec/state-machine.md` §7.1).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Fenced {
    /// Called for so far.
    pub asked: NodeMask,
    /// Not answered yet.
    pub waits_for: NodeMask,
    /// Some peer could not be fenced.
    pub failed: bool,
    /// All of them together make own Consistent data current.
    pub proves_data: bool,
}

/// Something this node wants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    pub change: Change,
    pub admin: Option<AdminId>,
    pub stage: Stage,
    pub force: bool,
    pub tries: u32,
    /// Whole attempts of a promotion (§7.1: at most 4).
    pub attempts: u32,
    pub fencing: Fenced,
    /// The peer that said no to the last attempt.
    pub declined_by: Option<NodeId>,
    pub started: Time,
}

/// A transaction in progress.
#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub tid: u32,
    pub initiator: NodeId,
    pub target: Option<NodeId>,
    pub vnr: Option<VolumeNr>,
    pub wanted: Wanted,
    /// It is about the size of the volume instead.
    pub size: Option<SizeChange>,
    /// This node's own operation.
    pub own: Option<Change>,
    /// Whom this node answers.
    pub parents: NodeMask,
    /// Told PREPARE, and not answered yet.
    pub waiting: NodeMask,
    pub told: NodeMask,
    /// What went into the forwarded PREPARE.
    pub nodes_to_reach: NodeMask,
    pub reply: Reply,
    pub progress: Progress,
    pub deadline: Time,
    pub started: Time,
    /// A connect: the packets of the handshake have to come before the answer or the verdict.
    pub waits_for_params: bool,
}

impl Transaction {
    /// Its number and how long it took, for the log.
    pub fn number_and_time(&self, now: Time) -> String {
        format!("{} ({}ms)", self.tid, now.since(self.started).as_millis())
    }
}

/// What was said so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    pub retry: bool,
    pub refused: Option<NodeId>,
    /// Local evaluation said no.
    pub local_no: bool,
    /// The answer given to the parents.
    pub answered: Option<Answer>,
    /// When it is given again.
    pub repeat: Option<Time>,
}

/// What is aggregated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reply {
    pub reachable: NodeMask,
    pub target_reachable: NodeMask,
    pub primary: NodeMask,
    pub weak: NodeMask,
}

impl Reply {
    /// The answer to the PREPARE of that transaction.
    pub fn packet(self, initiator: NodeId, tid: u32, a: Answer) -> Packet {
        let reply = TwopcReply {
            tid,
            initiator: initiator.get().into(),
            reachable_nodes: self.reachable.0,
            primary_nodes: self.primary.0,
            weak_nodes: self.weak.0,
        };
        match a {
            Answer::Yes => Packet::TwopcYes(reply),
            Answer::No => Packet::TwopcNo(reply),
            Answer::Retry => Packet::TwopcRetry(reply),
        }
    }
}

/// A participant's answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Yes,
    No,
    Retry,
}

impl Core {
    /// The members are whoever takes part (`spec/state-machine.md` §6.7).
    fn update_members(&mut self, reachable: NodeMask) {
        let quorate = self.st.devs.values().all(|d| d.quorum)
            || self.st.connected_mask().iter().any(|n| {
                self.st.devs.keys().all(|v| self.st.pds.get(&(n, *v)).is_some_and(|p| p.peer_quorum))
            });
        if quorate && !reachable.is_empty() {
            self.members = NodeMask(reachable.0 & u64::from(u32::MAX)).with(self.me);
        }
    }

    /// What a commit says of the cluster: who takes part, and who is Primary.
    fn committed(&mut self, t: &Transaction, primary: NodeMask, reachable: NodeMask, incapable: bool) {
        self.update_members(reachable);
        if t.wanted.mask.0 == 0 {
            self.commit_lost_peer(t.initiator, primary, incapable);
        } else if self.is_cut_off(primary, incapable) {
            self.force("far-away", State::left_behind);
            // A Primary that others connect to goes on, perhaps in the very generation of this disk. One that this node
            // leaves, or that ends the connection, begins another one first.
            let leaves = t.wanted.disconnects() && t.initiator == self.me;
            if t.target != Some(self.me) && !leaves {
                for (_, d) in self.devs.iter_mut() {
                    d.complete_in = 0;
                }
            }
        }
    }

    /// The connection to `n` is about to be committed. If it shows that this node is cut off from a Primary, the disk is
    /// outdated first, so that it is never seen as an UpToDate replica of that cluster.
    fn outdate_before_connect(&mut self, n: NodeId, primary: NodeMask, incapable: bool) {
        if self.is_cut_off(primary.without(n), incapable) {
            self.force("far-away", State::left_behind);
        }
    }

    /// Remembers a finished transaction.
    pub(crate) fn remember(&mut self, initiator: NodeId, tid: u32) {
        self.finished_tids.push_back((initiator.get(), tid));
        while self.finished_tids.len() > FINISHED_MAX {
            self.finished_tids.pop_front();
        }
        // Resync requests may have waited for the initiator's writes.
        for v in self.vnrs() {
            self.todo(Todo::KickPeers(v));
        }
    }

    /// There is a Primary this node cannot reach: own data will be superseded (§6.7).
    fn is_cut_off(&self, primary: NodeMask, incapable: bool) -> bool {
        let far = NodeMask(primary.0 & u64::from(u32::MAX)).and(self.reachable().not());
        !far.is_empty() && !incapable && !self.is_primary()
    }

    /// Commit of the empty transaction (§6.7).
    fn commit_lost_peer(&mut self, initiator: NodeId, primary: NodeMask, incapable: bool) {
        if self.is_primary() {
            if initiator != self.me && !self.st.connected(initiator) && !incapable {
                self.force("lost-peer", |s| s.peer_disks_event(initiator, DiskEvent::LeftBehind));
            }
            return;
        }
        if self.is_cut_off(primary, incapable) {
            // The Primary is not lost, only this node is.
            self.nobody_reconciles();
            return self.force("far-away", State::left_behind);
        }
        let mut changes: Vec<(VolumeNr, DiskEvent)> = Vec::new();
        for v in self.vnrs() {
            changes.extend(self.after_lost_primary(v).map(|event| (v, event)));
        }
        self.force("lost-peer", |s| {
            for (v, event) in changes {
                s.disk_event(v, event);
            }
        });
    }

    /// A link of the running transaction is gone (§6.4).
    pub(crate) fn transaction_lost_peer(&mut self, n: NodeId) {
        let Some(t) = &mut self.transaction else { return };
        t.progress.retry |= t.waiting.has(n) || t.own.is_some() && t.target == Some(n);
        let orphaned = t.own.is_none() && t.parents == n.mask();
        t.parents = t.parents.without(n);
        t.told = t.told.without(n);
        t.waiting = t.waiting.without(n);
        if orphaned {
            self.transaction_aborts();
        } else {
            self.phase_one();
        }
    }

    /// A participant gives up: nobody will tell the verdict.
    ///
    /// A Primary that disconnects may have committed, and then goes on alone, counting on this disk being Outdated. Who
    /// agreed to that acts as if it had (`spec/state-machine.md` §6.4).
    fn transaction_aborts(&mut self) {
        let Some(mut t) = self.transaction.take() else { return };
        self.remember(t.initiator, t.tid);
        let outdated = t.target == Some(self.me)
            && t.wanted.disconnects()
            && t.wanted.is_about(StateWord::PDSK_MASK)
            && t.progress.answered == Some(Answer::Yes)
            && self.follows(Rule::AgreedToBeOutdated);
        if outdated {
            t.reply.primary = t.reply.primary.with(t.initiator);
        }
        self.send_verdict(&t, outdated, TwopcFlags::empty());
        if t.waits_for_params {
            self.connect_aborted(t.initiator);
        }
        if outdated {
            self.force("lost-verdict", State::left_behind);
        }
    }

    pub(crate) fn transaction_timer(&mut self) {
        self.repeat_answer();
        let Some(t) = self.transaction.as_ref().filter(|t| self.now >= t.deadline) else { return };
        let (own, text) = (t.own.is_some(), format!("Two-phase commit {} timeout", t.tid));
        self.warn(None, text);
        if own {
            self.abort_own(Refusal::Timeout);
        } else {
            self.transaction_aborts();
        }
    }
}
