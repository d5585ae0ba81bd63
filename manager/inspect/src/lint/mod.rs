//! Runs the rules of `palisade_conf::lint` with the facts of this host.

pub mod edits;
pub(crate) mod lvm;
pub mod system;

use palisade_conf::lint::{Report, lint};
use palisade_conf::{FileSource, Source};

use system::HostFacts;

/// The findings about one file, with this host's files, disks, addresses and links in mind.
pub fn of_this_host(file: &str) -> Report {
    of_source(file, &FileSource)
}

/// The same for files that may not be on disk yet.
pub fn of_source(file: &str, source: &dyn Source) -> Report {
    lint(file, source, &HostFacts::load())
}
