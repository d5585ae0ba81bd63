//! The tools of drbd-utils, with their command lines, output and exit codes (`spec/cli.md`).
//!
//! `drbdadm` plans command lines of `drbdsetup` and `drbdmeta`. A dry run prints them; otherwise it calls the same
//! functions that those tools run.
#![allow(missing_docs, reason = "internal to the program palisade")]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod adm;
pub mod args;
pub mod client;
pub mod meta;
pub mod setup;
pub mod texts;
