//! Observes one node, and carries out the idempotent tasks of a command. `palisade_remote` sends them, and `palisade_commands::serve` receives them.
//!
//! | module | job |
//! | --- | --- |
//! | [`message`] | the tasks and their answers; start here |
//! | [`tasks`], [`remove`], [`rename`], [`seed`], [`filesystem`] | create, change and remove a volume |
//! | [`inventory`], [`overview`], [`describe`] | what the node has |
//! | [`intent`], [`interrupted`] | what survives a power cut during a command |
//! | [`action`], [`pending`], [`listing`] | changes from the cluster record |
//! | [`wipe`], [`reports`] | the checks before a disk is destroyed |
//! | [`lock`] | keeps commands out of each other's way |
//! | [`tool`], [`manager`], [`pacemaker`] | call the programs of the node |
//! | [`example`], [`cib`] | the Pacemaker configurations from which services are built, and the stored one |
//! | the other directories | the tasks of the commands with those names |
#![allow(missing_docs, reason = "internal to the program palisade")]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod action;
pub mod backup;
pub mod cib;
pub mod cluster;
pub mod degraded;
pub mod describe;
pub mod digest;
pub mod example;
pub mod fence;
pub mod filesystem;
mod generations;
pub mod intent;
pub mod interrupted;
pub mod inventory;
pub mod leftover;
pub mod listing;
pub mod lock;
pub mod manager;
pub mod merge;
pub mod message;
pub mod options;
pub mod overview;
pub mod pacemaker;
pub mod pending;
pub mod reader;
pub mod remove;
pub mod rename;
pub mod reports;
pub mod restore;
pub mod schedule;
pub mod seed;
pub mod service;
pub mod snapshot;
pub mod split_brain;
pub mod stale_disk;
pub mod state;
pub mod tasks;
pub mod tls;
pub mod tool;
pub mod transport;
pub mod upgrade;
pub mod wipe;
