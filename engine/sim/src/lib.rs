//! Simulator and scenario runner: many cores on virtual disks, links and time.
//!
//! Nothing here is real but the cores, the packet codec and the metadata code: time is a number, chance comes from
//! a seed, disks lose their cache, links delay, stall and break. Three ways in:
//!
//! - a *scenario* ([`scenario`]) is a text of commands and the states that must follow;
//! - a *seed* ([`plan`], [`seeds`]) is a random cluster with random faults whose run must hold the invariants of
//!   [`world`] and the checks of replicas and reads ([`history`], [`exceptions`]);
//! - a *search* ([`search`]) tries every fault at every moment of a small cluster, in combinations.
//!
//! `palisade-sim replay SEED --minimised --trace` shows what happened in a failing seed.
#![forbid(unsafe_code)]

pub mod bypass;
mod check;
pub mod commands;
pub mod disk;
pub mod drive;
pub mod exceptions;
mod guarantee;
pub mod handlers;
pub mod history;
mod known;
mod learners;
pub mod link;
mod machines;
mod network;
pub mod node;
pub mod options;
mod oracle;
mod owners;
pub mod plan;
pub mod proof;
pub mod rng;
pub mod scenario;
pub mod scrub;
pub mod search;
pub mod seeds;
mod storage;
mod unflushed;
pub mod world;
mod written;
