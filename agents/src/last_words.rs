//! Explains the failure of a program with its own log.

use std::time::Duration;

use palisade_os::child::Command;
use palisade_pacemaker::ExitCode;

use crate::agent::Failure;

/// Lines that are copied to the agent's log.
const LINES: usize = 20;
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(1);

/// What marks a line as the cause, best first. Among equals the earliest wins, since later errors follow from it.
const MARKERS: [&[&str]; 4] = [
    &[
        "no space left",
        "disk is full",
        "could not bind",
        "unrecognized configuration",
        "syntax error",
        "invalid value",
    ],
    &["panic:", "fatal:", "[error]"],
    &["denied", "no such file", "not found", "in use", "no space", "read-only"],
    &["error", "fatal", "cannot", "can't", "could not", "fail", "invalid"],
];

/// The last messages in the journal that match, if there are any.
pub fn journal(matches: &[&str]) -> Option<String> {
    let run = |args: &[&str]| {
        Command::new("journalctl", args).run(JOURNAL_TIMEOUT).ok().map(|output| output.stdout)
    };
    run(&["--sync"]);
    run(&[&["--quiet", "--output=cat", &format!("--lines={LINES}")], matches].concat())
        .filter(|log| !log.is_empty())
}

/// Logs the end of `log`, and returns a failure that quotes its most telling line.
pub fn failure(what: &str, log: &str) -> Failure {
    let lines: Vec<&str> = log.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let lines = &lines[lines.len().saturating_sub(LINES)..];
    for line in lines {
        tracing::error!("log: {line}");
    }
    Failure(ExitCode::Generic, cause(lines).map_or_else(|| what.to_owned(), |line| format!("{what}: {line}")))
}

fn cause<'a>(lines: &[&'a str]) -> Option<&'a str> {
    let marked = |markers: &&[&str]| {
        lines.iter().find(|line| markers.iter().any(|marker| line.to_ascii_lowercase().contains(marker)))
    };
    let line = MARKERS.iter().find_map(marked).or(lines.last())?;
    // Pacemaker truncates the reason, so the time stamp and the severity are dropped.
    let message =
        ["PANIC: ", "FATAL: ", "LOG: ", "[ERROR] "].iter().find_map(|severity| line.split_once(severity));
    Some(message.map_or(*line, |(_, message)| message.trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_preferred_to_its_consequences() {
        let postgres = [
            "12:00 [7] LOG:  could not bind IPv4 address",
            "12:00 [7] FATAL:  no sockets",
            "LOG:  shut down",
        ];
        assert_eq!(cause(&postgres), Some("could not bind IPv4 address"));
        assert_eq!(
            cause(&["0 [Warning] failed", "0 [ERROR] unknown option", "0 [ERROR] Aborting"]),
            Some("unknown option")
        );
        assert_eq!(cause(&["hello", "goodbye"]), Some("goodbye"));
        assert_eq!(cause(&[]), None);
    }
}
