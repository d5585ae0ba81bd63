//! The fence-peer and unfence-peer handlers in one program: which handler runs is decided by the name it is
//! called by, or by the first argument when it is called by its own name
//! (`palisade-fence-peer crm-fence-peer.9.sh --timeout 30`).
//!
//! The replication engine reads a handler's exit code ([`outcome`]), and its I/O may stand still until then. So every
//! handler has a time limit, and no failure gives a code that claims more than the handler knows. Specification:
//! `spec/fence-peer.md`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use palisade_os::multicall;

mod args;
mod call;
mod crm;
mod host;
mod outcome;
mod outdate_peer;
mod outdater;
mod peers;
mod rhcs;
mod stonith_admin;
#[cfg(test)]
mod testing;
mod tnf;
mod volumes;

use call::Call;
use outcome::Outcome;

/// A handler: does its work and says how it ended.
type Handler = fn(&Call) -> Outcome;

const HANDLERS: &[(&str, Handler)] = &[
    ("crm-fence-peer.sh", crm::fence),
    ("crm-fence-peer.9.sh", crm::fence),
    ("crm-unfence-peer.sh", crm::unfence),
    ("crm-unfence-peer.9.sh", crm::unfence),
    ("test", crm::test),
    ("stonith_admin-fence-peer.sh", stonith_admin::handler),
    ("outdate-peer.sh", outdate_peer::handler),
    ("outdater", outdater::handler),
    ("rhcs_fence", rhcs::handler),
    ("tnf-drbd-fence.py", tnf::handler),
];

fn main() -> ExitCode {
    if let Some((name, handler, args)) = multicall::by_name(HANDLERS) {
        return handler(&Call::from_process(name, &args)).into();
    }
    let known: Vec<&str> = HANDLERS.iter().map(|(name, _)| *name).collect();
    eprintln!("Usage: palisade-fence-peer HANDLER [OPTION]...\nHandlers: {}", known.join(" "));
    Outcome::Undecided.into()
}
