//! The notification handlers in one program. The name that it is called by says what happened, or the first argument of
//! `palisade-notify` (`palisade-notify notify-io-error.sh root`).
//!
//! The replication engine calls handlers in the middle of a state change, so each has a time limit. Descriptors 1 and 2
//! may be closed when a handler starts (`spec/state-machine.md` §14.1); the Rust runtime opens them on `/dev/null`
//! before `main`.
#![forbid(unsafe_code)]

mod args;
mod cli;
mod config;
mod deliver;
mod emergency;
mod environment;
mod event;
mod handover;
mod limit;
mod notify;
mod paths;
mod sinks;
mod snapshot;
mod spool;
mod state;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// How this program was called.
#[derive(Debug, Clone)]
struct Call {
    /// The name that chose the handler, without its directory.
    name: String,
    /// The arguments after it.
    args: Vec<OsString>,
}

/// The end of all handlers' names, which no command of `palisade-notify` has.
const HANDLER_END: &str = ".sh";

/// The name the program has when it is not called as a handler.
const OWN_NAME: &str = "palisade-notify";

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let mut name = base_name(&args.next().unwrap_or_default());
    let mut args: Vec<OsString> = args.collect();
    if name == OWN_NAME {
        match args.first().map(base_name) {
            Some(first) if first == handover::ARGUMENT => {
                return ExitCode::from(handover::take(&paths::Paths::of_process()));
            }
            Some(first) if first == snapshot::COMMAND => {
                return ExitCode::from(snapshot::hand_over(palisade_os::program::SNAPSHOT.name, &args[1..]));
            }
            Some(first) if first.ends_with(HANDLER_END) => {
                name = first;
                args.remove(0);
            }
            _ => return ExitCode::from(cli::main(&args)),
        }
    }
    if snapshot::is_handler(&name) {
        return ExitCode::from(snapshot::hand_over(&name, &args));
    }
    // A link with a name of the administrator's own is a notification too. The end of its name says what happened
    // (`spec/handlers.md` §1); without a known end it is unspecified.
    ExitCode::from(notify::main(&Call { name, args }))
}

fn base_name(path: &OsString) -> String {
    Path::new(path).file_name().map_or_default(|name| name.to_string_lossy().into_owned())
}
