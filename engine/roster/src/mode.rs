//! Whether a volume has a roster at all, and how the nodes agree on that.
//!
//! One node founds the roster when all are connected and ready. It is in force once each has stored it. A node that has been
//! without the roster may have data that the roster knows nothing of, so **off always wins** when two nodes meet.

use std::fmt;

/// What decides on a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Mode {
    /// No store tells. The node acts as if off, and follows the first peer that knows.
    #[default]
    Unknown,
    /// There is no roster.
    Off,
    /// Off, and this Primary holds back requests until it can found a roster.
    Draining,
    /// The node has the first roster, but another may not. Requests wait.
    Founding {
        /// This node has proposed it.
        founder: bool,
    },
    /// The roster decides.
    InForce,
}

/// What a node tells its peers of its [`Mode`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Stance {
    /// Nothing.
    #[default]
    Unknown,
    /// It has stored no roster.
    Off {
        /// It would accept a first one.
        ready: bool,
    },
    /// The receiver is to drop its roster. This is sent once, and is followed by [`Self::Off`].
    Dissolves,
    /// It has stored a roster.
    InForce {
        /// The receiver is to accept that as its first.
        founds: bool,
    },
}

/// A change of the [`Mode`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transition {
    /// Be [`Mode::InForce`], with the stored record or none.
    Join,
    /// Store the peer's first roster, and be [`Mode::Founding`].
    Accept,
    /// Stay off, and send [`Stance::Dissolves`] to every peer.
    Decline,
    /// Be [`Mode::Off`], send [`Stance::Dissolves`] to every peer, and erase the record before the next write.
    Dissolve(Cause),
}

/// Why a roster is dissolved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The disk has data, but no record.
    UsedWithoutRoster,
    /// A peer has none.
    PeerIsOff,
    /// A peer has another one.
    OtherLineage,
    /// A node or a disk was lost during the founding.
    Interrupted,
    /// The first record could not be written.
    CannotStore,
    /// A peer has not stored the first roster in time.
    TimedOut,
}

/// How far a founding has come, as one node sees it.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// All nodes are still connected, and their disks are as they were.
    pub is_whole: bool,
    /// This node has stored the roster.
    pub is_stored: bool,
    /// The last stance of every peer is [`Stance::InForce`].
    pub peers_have_stored: bool,
    /// This node's store works.
    pub can_store: bool,
    /// The time for it is up.
    pub is_overdue: bool,
}

impl Mode {
    /// Whether the node has a roster, complete or not.
    #[must_use]
    pub fn has_roster(self) -> bool {
        matches!(self, Self::Founding { .. } | Self::InForce)
    }

    /// `is_stored`: a record is on stable storage.
    pub fn stance(self, is_stored: bool, is_ready: impl FnOnce() -> bool) -> Stance {
        match self {
            Self::Unknown => Stance::Unknown,
            Self::Off | Self::Draining => Stance::Off { ready: is_ready() },
            Self::Founding { founder } if is_stored => Stance::InForce { founds: founder },
            Self::Founding { .. } => Stance::Off { ready: false },
            Self::InForce => Stance::InForce { founds: false },
        }
    }

    /// A disk or a state file was opened.
    #[must_use]
    pub fn after_opening(self, has_record: bool, has_data: bool) -> Option<Transition> {
        match self {
            Self::Unknown if has_record => Some(Transition::Join),
            Self::Off | Self::Draining => None,
            _ => (has_data && !has_record).then_some(Transition::Dissolve(Cause::UsedWithoutRoster)),
        }
    }

    /// A peer has told its stance. `connects`: in a handshake. `accepts`: this node is ready for the peer's first roster.
    pub fn after_report(
        self,
        stance: Stance,
        connects: bool,
        accepts: impl FnOnce() -> bool,
    ) -> Option<Transition> {
        match (self, stance) {
            (Self::Unknown, Stance::InForce { .. }) => Some(Transition::Join),
            (Self::Off | Self::Draining, Stance::InForce { founds: true }) if !connects => {
                Some(if accepts() { Transition::Accept } else { Transition::Decline })
            }
            (Self::Off | Self::Draining, _) | (_, Stance::Unknown | Stance::InForce { .. }) => None,
            // On an established link, this is from before the founding.
            (Self::Founding { .. } | Self::InForce, Stance::Off { .. }) if !connects => None,
            (_, Stance::Off { .. } | Stance::Dissolves) => Some(Transition::Dissolve(Cause::PeerIsOff)),
        }
    }
}

impl Transition {
    /// For the lineages that a node has recorded and been told of. Two must never meet, and a late report can let a founder
    /// begin the next one while a peer still has the last.
    pub fn among(mut lineages: impl Iterator<Item = u64>) -> Option<Self> {
        let first = lineages.next()?;
        lineages.any(|lineage| lineage != first).then_some(Self::Dissolve(Cause::OtherLineage))
    }
}

impl Progress {
    /// How [`Mode::Founding`] ends, if it does now.
    #[must_use]
    pub fn outcome(self) -> Option<Transition> {
        if !self.is_whole {
            Some(Transition::Dissolve(Cause::Interrupted))
        } else if self.is_stored && self.peers_have_stored {
            Some(Transition::Join)
        } else if !self.can_store {
            Some(Transition::Dissolve(Cause::CannotStore))
        } else {
            self.is_overdue.then_some(Transition::Dissolve(Cause::TimedOut))
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UsedWithoutRoster => "the disk was used without a roster",
            Self::PeerIsOff => "a peer is running without a roster",
            Self::OtherLineage => "a node has a roster from before the last dissolution",
            Self::Interrupted => "roster creation was interrupted",
            Self::CannotStore => "this node cannot store it",
            Self::TimedOut => "roster creation timed out",
        })
    }
}
