//! The tools of drbd-utils, with their command lines, output and exit codes (`spec/cli.md`).
//!
//! `drbdadm` plans command lines of `drbdsetup` and `drbdmeta`. A dry run prints them; otherwise it calls the same
//! functions that those tools run.

pub mod adm;
pub mod args;
pub mod client;
pub mod meta;
pub mod setup;
