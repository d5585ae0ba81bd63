//! The helper that copies a server's output to the agent's log. It also keeps the end in a file, to explain a failed start.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, Write};
use std::process::ExitCode;

use crate::agent::Call;

pub const HELPER: &str = "server-output";

/// The file is in memory, so it starts again at this size.
pub const BYTES_MAX: u64 = 64 << 10;

/// The arguments are the file, and `log` or `discard`. It exits with the server.
pub fn main(args: &[OsString]) -> ExitCode {
    let [path, mode] = args else { return ExitCode::FAILURE };
    Call::new(HELPER);
    let mut file = File::options().append(true).open(path).ok();
    for line in std::io::stdin().lock().split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        // The pipe has to be drained even if the file cannot be written.
        if let Some(file) = &mut file {
            if file.metadata().is_ok_and(|found| found.len() > BYTES_MAX) {
                let _ = file.set_len(0);
            }
            let _ = writeln!(file, "{line}");
        }
        if mode == "log" {
            tracing::info!("{line}");
        }
    }
    ExitCode::SUCCESS
}
