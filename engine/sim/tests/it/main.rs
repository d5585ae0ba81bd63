//! Simulated clusters, and the simulator itself.
#![allow(clippy::panic, clippy::unwrap_used)]

mod bypass;
mod faults;
mod oracle;
mod plans;
mod rules;
mod scenarios;
mod scrub;
mod seeds;
mod small_worlds;
mod tiebreaker;
