//! What a comparison of the replicas has established about the pieces of a backup.

use palisade_metadata::scrub::Digest;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proof {
    /// A second replica or a recorded digest confirms the content.
    Proven,
    /// There is nothing to compare it with.
    Unproven,
    /// The copies or the records contradict each other.
    Undecided,
}

/// The content that a backup stores for a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub digest: Digest,
    pub proof: Proof,
}
