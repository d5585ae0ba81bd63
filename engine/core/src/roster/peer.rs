//! What the agreement keeps of one peer.

use crate::types::{NodeId, NodeMask, Time};
use palisade_roster::{Branch, Request, Roster};
use palisade_wire::{RosterAnnex, RosterOrder, RosterReport};

/// An order that this node has sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub order: RosterOrder,
    /// What it asks of the voter; `None` if only an answer.
    pub request: Option<Request>,
    pub at: Time,
}

/// The exchange with one node about one volume. It ends with the link.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seat {
    /// The peer's last report, and the last one that it was sent.
    pub(super) report: Option<RosterReport>,
    pub(super) told: Option<(RosterReport, RosterAnnex)>,
    /// The annex of the peer's report.
    pub(super) annex: RosterAnnex,
    pub(super) ignored: Option<Ignored>,
    /// See [`ReportFlags::OVERRIDES`].
    pub(super) is_overridden: bool,
    pub(super) catch_up: CatchUp,
    /// The absent nodes whose serial it was sent.
    pub(super) told_absent: NodeMask,
    /// The clock of this node's activity log at the peer's first report.
    pub(super) joined_at: u64,

    /// The last order to the node, and the last one that it has answered.
    pub(super) sent: Option<Sent>,
    pub(super) confirmed: Option<Sent>,
    /// The annex of the last order.
    pub(super) sent_annex: RosterAnnex,
    /// What the next order says of the learners.
    pub(super) backlog: Backlog,
    /// Since when it has owed an answer.
    pub(super) owes_since: Option<Time>,

    /// The node's last order, until it can be carried out.
    pub(super) inbox: Option<(RosterOrder, RosterAnnex)>,
    /// The promotion in which it has last given an order as a Primary, obeyed or not.
    pub(super) promoted_as: Option<u64>,
    /// The order that this node obeys.
    pub(super) obeyed: Option<RosterOrder>,
    /// What the node's last order has said of the learners.
    pub(super) told_backlog: Backlog,
    /// The serial of the last order that was carried out, and of the last one whose effect is stored.
    pub(super) handled: u64,
    pub(super) answered: u64,
}

impl Seat {
    pub(super) fn forget_orders(&mut self) {
        *self = Self { report: self.report, told: self.told, annex: self.annex, ..Self::default() };
    }

    pub(super) fn reported_roster(&self) -> Option<Roster> {
        self.valid_report()?.voter.roster()
    }

    /// The last report, unless its record is on another branch.
    pub(super) fn valid_report(&self) -> Option<&RosterReport> {
        self.report.as_ref().filter(|_| self.ignored.is_none())
    }

    pub(super) fn branch(&self, node: NodeId) -> Option<Branch> {
        Some(Branch {
            node,
            version: self.report.as_ref()?.voter.roster()?.version,
            ancestry: self.annex.ancestry?,
        })
    }

    /// The node has answered up to this serial.
    pub(super) fn confirm(&mut self, answers: u64, now: Time) {
        let Some(sent) = self.sent else { return };
        if sent.order.serial == answers {
            (self.confirmed, self.owes_since) = (Some(sent), None);
        } else if self.report.is_some_and(|before| before.answers < answers) {
            self.owes_since = Some(now);
        }
    }
}

/// Why a peer's record is ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ignored {
    /// Its branch yields to that of this node or of another peer.
    Yields,
    /// Its branch and that of this node have diverged.
    Diverged,
    /// Its branch and that of a connected peer have diverged.
    DivergedFromPeer,
    /// It is of another lineage.
    Foreign,
}

/// How far the catch-up from a peer has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum CatchUp {
    #[default]
    Needless,
    DueAt(Time),
    Done,
}

/// What an order says of the learners.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    /// See [`palisade_wire::RosterAnnex::backlog_seconds`].
    pub seconds: u32,
    /// See [`palisade_wire::RosterAnnex::backlog_bytes`].
    pub bytes: u64,
}

/// What has become of the fence against a peer since its last handshake. From then on the peer may get it lifted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Fence {
    #[default]
    NotAsked,
    Asked,
    Refused,
    Granted,
}
