//! Hands over to `palisade-snapshot`, the program beside this one that keeps snapshots. Links to this program with a
//! snapshot handler's name lead there, and so does `palisade-notify snapshot ...`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::log::Log;

/// Its name.
pub const PROGRAM: &str = "palisade-snapshot";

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
    let own = std::fs::read_link("/proc/self/exe").unwrap_or_default();
    let program = own.with_file_name(PROGRAM);
    let error = Command::new(&program).arg0(name).args(args).exec();
    Log::new(name, true).error(&format!("Cannot execute {}: {error}.", program.display()));
    EXIT_NOT_FOUND
}
