//! Agreement on which copies of a volume have every write.
//!
//! A copy is written in place, so after a crash it is no prefix of a log. A Primary therefore writes to all copies, and what
//! needs agreement is who "all" is: the *holders* of a [`Roster`].
//!
//! **Every holder of the newest decided roster has every flushed write.**
//!
//! | who | does what |
//! | --- | --- |
//! | [`Voter`] | every node, with or without a disk: durably records the highest [`Term`] and the newest roster |
//! | [`Candidate`] | a node that is being promoted: collects promises for a new term, and with them the newest roster |
//! | [`Owner`] | the Primary of a term: decides rosters, and says when a request may complete |
//! | [`Leader`] | drives the two: chooses whom to admit, compare, remove and resync |
//!
//! [`Mode`] says how the first roster is founded, and how a roster ends.
//!
//! A voter that was restored from an older copy breaks the agreement. [`Ledger`] and [`Ancestry`] reveal that.
//!
//! A Secondary has no term, so it reads only when [the holders agree](Roster::holders_agree).
//!
//! Nothing here does I/O or reads a clock. Requests follow from the state and are idempotent, so the caller may send one at
//! any time and repeat it. `condition.rs` lists what the guarantee rests on; `model` explores this code exhaustively.
//!
//! # What the caller must do
//!
//! 1. Store a [`Voter`] before it is sent as a reply, in a [`Ledger`]. A node with a disk stores it on that disk, so that a
//!    replaced disk is blank. A node has one ledger that counts: if it cannot reach that, it does not vote.
//! 2. Execute a read, write, flush or resync request only if [`Voter::accepts`] its term, and finish the accepted ones before
//!    replying to a higher term.
//! 3. Call [`Leader::lose`] before using a connection to a node that may have lost its cache, its disk or its record.
//! 4. Copy a block in a resync only while every write to it has reached the source, and none is issued.

mod ancestry;
mod bytes;
mod candidate;
mod condition;
mod leader;
mod ledger;
mod mode;
#[cfg(test)]
mod model;
mod nodes;
mod owner;
mod roster;
mod voter;

pub use ancestry::{Ancestry, Branch, Fork, Step};
pub use bytes::Encoded;
pub use candidate::{Candidate, NotElected};
pub use leader::{Action, Answer, Effects, Leader, Member, Order, Outcome, Situation, Unfit, wanted_voters};
pub use ledger::Ledger;
pub use mode::{Cause, Mode, Progress, Stance, Transition};
pub use nodes::{NODES_MAX, NodeId, NodeMask};
pub use owner::{Owner, Refused};
pub use roster::{Roster, Term, Version};
pub use voter::{Record, Request, Voter};
