//! Hands over to `palisade-snapshot`, the program beside this one that keeps snapshots. Links to this program with a
//! snapshot handler's name lead there, and so does `palisade-notify snapshot ...`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use palisade_os::log::{HandlerLog, Stderr, syslog};
use palisade_os::program::SNAPSHOT;

/// The first argument of `palisade-notify` that leads there.
pub const COMMAND: &str = "snapshot";

/// What a snapshot handler's name contains.
const PARTS: [&str; 2] = ["unsnapshot", "snapshot-resync"];

/// The exit code of a shell for a program that does not exist.
const EXIT_NOT_FOUND: u8 = 127;

/// Whether a link of this name is a snapshot handler.
pub fn is_handler(name: &str) -> bool {
    PARTS.iter().any(|part| name.contains(part))
}

/// Becomes the program, which sees `name` as the name it is called by. Returns an exit code if it cannot be started.
pub fn hand_over(name: &str, args: &[OsString]) -> u8 {
    let error = match SNAPSHOT.find() {
        Ok(program) => Command::new(program).arg0(name).args(args).exec(),
        Err(missing) => std::io::Error::other(missing),
    };
    HandlerLog::new(name, syslog::LOCAL5).stderr(Stderr::Problems).install();
    tracing::error!("Cannot execute {}: {error}", SNAPSHOT.name);
    EXIT_NOT_FOUND
}
