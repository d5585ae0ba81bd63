//! The policy of the node that leads a volume: what it asks of a [`Candidate`] and an [`Owner`], and when.
//!
//! [`Leader::step`] takes a [`Situation`], and returns [`Effects`]. It does not depend on which event has changed the situation.

mod election;
mod holders;
mod learners;
mod refill;
mod situation;
mod state;
mod steps;

pub use election::{Outcome, Unfit};
pub use situation::{Action, Answer, Effects, Member, Situation, wanted_voters};
pub use state::{Leader, Order};

#[cfg(doc)]
use crate::{Candidate, Owner};
