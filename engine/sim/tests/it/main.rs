//! Simulated clusters, and the simulator itself.
#![allow(clippy::panic, clippy::unwrap_used)]

mod bypass;
mod faults;
mod forks;
mod lineage;
mod link_graphs;
mod oracle;
mod plans;
mod quiescing;
mod rules;
mod scenarios;
mod scrub;
mod seeds;
mod sites;
mod small_worlds;
mod story;
mod tiebreaker;
