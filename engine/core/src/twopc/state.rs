//! The changes that the cluster is asked for, and how far each has come.

use crate::io::{AdminId, Resize};
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use palisade_wire::{DdsFlags, Packet, StateWord, TwopcBody, TwopcReply};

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
    pub(super) fn wanted(self, own_role: Role) -> Wanted {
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

    pub(super) fn is_about(self, part: u32) -> bool {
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

/// What a transaction about a size has come to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeChange {
    /// Sectors the administrator wants; 0: all there is room for.
    pub wanted: u64,
    pub flags: DdsFlags,
    /// Room on every disk that answered.
    pub possible: u64,
    /// Primaries with a disk.
    pub primaries: NodeMask,
    /// This node does not know yet how much room it has.
    pub measuring: bool,
    /// The new size.
    pub decided: u64,
    /// The size before: what is behind it is new.
    pub before: u64,
}

impl SizeChange {
    /// What P_TWOPC_PREP_RSZ says.
    pub fn body(&self) -> TwopcBody {
        TwopcBody::Resize { user_size: self.wanted, dds_flags: self.flags }
    }

    /// What the verdict says.
    pub fn verdict(&self, commit: bool) -> (u64, u64) {
        if commit { (self.primaries.0, self.decided) } else { (0, 0) }
    }

    /// What a participant answers, in place of Primaries and weak nodes.
    pub fn reply(&self) -> (NodeMask, NodeMask) {
        (self.primaries, NodeMask(self.possible))
    }

    /// Somebody answered.
    pub fn answered(&mut self, r: &TwopcReply) {
        self.possible = self.possible.min(r.max_possible_size());
        self.primaries = self.primaries.or(NodeMask(r.primary_nodes));
    }
}

impl std::fmt::Display for SizeChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "local_max_size = {} KB, user_cap = {} KB", self.possible / 2, self.wanted / 2)
    }
}

/// The least own disk that a forced promotion takes as UpToDate.
pub(crate) const FORCED: DiskState = DiskState::Inconsistent;
