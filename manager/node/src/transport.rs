//! The command that opens a session, and the reason why it has failed.

use std::ffi::OsString;
use std::time::Duration;

use palisade_api::FALLBACK_PREFIX;
use palisade_os::ssh;

use crate::manager;

/// How long ssh may take to connect.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a manager may take to accept the connection before ssh is tried. Long enough for three SYNs.
const MANAGER_TIMEOUT: Duration = Duration::from_millis(3200);

/// The program and arguments that open a session on another node: through its manager if it is a member, or else over ssh.
pub fn transport(name: &str, timeout: Duration) -> (OsString, Vec<String>) {
    let ssh = |timeout| {
        ssh::KEEPALIVE.map(str::to_owned).into_iter().chain(ssh::args(
            name,
            &ssh::palisade("volume serve"),
            timeout,
        ))
    };
    let Some(program) = palisade_os::program::MANAGER.find().ok().filter(|_| manager::is_set_up()) else {
        return ("ssh".into(), ssh(timeout).collect());
    };
    let first = MANAGER_TIMEOUT.min(timeout * 2 / 5);
    let own =
        ["session", &format!("--node={name}"), &format!("--timeout-ms={}", first.as_millis()), "--", "ssh"];
    (
        program.into(),
        own.map(str::to_owned)
            .into_iter()
            .chain(ssh(timeout.saturating_sub(first).max(timeout.min(MANAGER_TIMEOUT))))
            .collect(),
    )
}

/// Why a [`transport`] has failed, from its standard error.
pub fn failure_reason(stderr: &str) -> String {
    let (manager, rest) =
        stderr.strip_prefix(FALLBACK_PREFIX).and_then(|rest| rest.split_once('\n')).unwrap_or(("", stderr));
    let last = ssh::reason(rest).unwrap_or("node stopped responding").trim_end_matches('.');
    match manager {
        "" if last.contains("Connection refused") || last.contains("Permission denied") => {
            format!("{last} (to join it without root ssh, see 'palisade manager --help')")
        }
        "" => last.to_owned(),
        _ => format!("{manager}; {last}"),
    }
}
