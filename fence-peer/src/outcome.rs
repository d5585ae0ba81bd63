//! What a handler tells the replication engine (`spec/fence-peer.md` §1).

use std::process::ExitCode;

/// How a handler ended, by its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Outcome {
    /// Nothing to say, or all went well (unfencing).
    Done = 0,
    /// Broken or undecided: under `resource-and-stonith` I/O stays frozen.
    Undecided = 1,
    /// The peer's disk was Inconsistent or worse already.
    PeerInconsistent = 3,
    /// The peer is outdated or kept from being promoted.
    PeerFenced = 4,
    /// The peer cannot be reached and is assumed dead.
    PeerUnreachable = 5,
    /// The peer refuses, it is Primary: this node must outdate itself.
    PeerPrimary = 6,
    /// The peer was shot.
    PeerShot = 7,
    /// Called wrongly (`outdate-peer.sh`).
    Usage = 10,
}

impl Outcome {
    /// The number the process exits with.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Whether the engine resumes I/O on this answer, because the peer is taken care of.
    #[must_use]
    pub const fn resumes(self) -> bool {
        matches!(self, Self::PeerInconsistent | Self::PeerFenced | Self::PeerUnreachable | Self::PeerShot)
    }

    /// What the code says, for the log.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Undecided => "undecided",
            Self::PeerInconsistent => "peer inconsistent",
            Self::PeerFenced => "peer fenced",
            Self::PeerUnreachable => "peer unreachable",
            Self::PeerPrimary => "peer is Primary",
            Self::PeerShot => "peer was stonithed",
            Self::Usage => "usage error",
        }
    }
}

impl From<Outcome> for ExitCode {
    fn from(outcome: Outcome) -> Self {
        Self::from(outcome.code())
    }
}
