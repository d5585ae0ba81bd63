//! Runs [tasks](palisade_node) on the nodes of a volume.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`nodes`] | the sessions, on the node where the command is typed |
//! | [`discover`] | finds all nodes, starting from this one |
//! | [`view`] | reads a volume from the nodes that are up, and changes its configuration |
//! | [`operation`], [`enrol`] | enter the command in the cluster record, and its nodes in the group |
//! | [`attempt`] | makes the command a job, which the managers resume |
//! | [`catalog`] | the volumes in the record |
//! | [`pending`] | changes that wait for a node that is down |
//! | [`departed`] | finds the nodes that have left this cluster without its knowledge |
//! | [`wipe`] | collects what a node checks before it destroys a disk |
//! | [`dry_run`] | stops a command before its first change |
//! | [`pacemaker`], [`service`], [`backups`], [`certificates`] | what has to follow when the nodes of a volume change |
#![allow(missing_docs, reason = "internal to the program palisade")]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod attempt;
pub mod backups;
pub mod catalog;
pub mod certificates;
pub mod departed;
pub mod discover;
pub mod dry_run;
pub mod enrol;
pub mod fence_rehearsal;
pub mod leftovers;
pub mod nodes;
pub mod operation;
pub mod pacemaker;
pub mod pending;
mod process;
pub mod service;
pub mod view;
pub mod wipe;
