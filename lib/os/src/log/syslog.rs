//! Sends lines to syslog, without a child process and without blocking.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

/// The variable that moves the sockets and files of the handlers below another directory, for tests and drills.
pub const ROOT_VARIABLE: &str = "PALISADE_NOTIFY_ROOT";

/// The facility of daemons.
pub const DAEMON: u8 = 3;

/// The facility of handlers, unless the caller wants another.
pub const LOCAL5: u8 = 21;

/// Longest text of a line, in bytes; the rest is cut.
const TEXT_BYTES_MAX: usize = 8192;

/// The severity of a line (RFC 5424 §6.2.1). The most severe sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Severity {
    /// The node is about to go down.
    Emergency = 0,
    /// Data or service is in danger.
    Critical = 2,
    /// Something failed.
    Error = 3,
    /// An administrator may have to look at it.
    Warning = 4,
    /// Normal, but significant.
    Notice = 5,
    /// Normal operation.
    Info = 6,
    /// For debugging only.
    Debug = 7,
}

/// Where the log daemon listens.
#[must_use]
pub fn socket() -> PathBuf {
    let root = std::env::var_os(ROOT_VARIABLE).filter(|root| !root.is_empty());
    root.map_or_else(|| PathBuf::from("/"), PathBuf::from).join("dev/log")
}

/// The tag `name[pid]` of this process.
#[must_use]
pub fn tag(name: &str) -> String {
    format!("{}[{}]", one_line(name, 128), std::process::id())
}

/// Sends the line `tag: text`. The time stamp is left to the daemon, which knows the local time zone.
pub fn send(facility: u8, severity: Severity, tag: &str, text: &str) -> std::io::Result<()> {
    datagram(&socket(), format(facility, severity, tag, text).as_bytes())
}

pub(super) fn format(facility: u8, severity: Severity, tag: &str, text: &str) -> String {
    let priority = u16::from(facility) * 8 + severity as u16;
    format!("<{priority}>{tag}: {}", one_line(text, TEXT_BYTES_MAX))
}

/// Sends to a socket of the log daemon or the journal. A full one is an error: a stuck daemon costs lines, not the
/// operation's time.
pub fn datagram(socket: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let from = UnixDatagram::unbound()?;
    from.set_nonblocking(true)?;
    from.send_to(bytes, socket)?;
    Ok(())
}

/// At most `bytes_max` bytes of a text, with a blank in the place of each control character.
#[must_use]
pub fn one_line(text: &str, bytes_max: usize) -> String {
    text.split_at(text.floor_char_boundary(bytes_max)).0.replace(char::is_control, " ")
}

/// The number of a facility (RFC 5424 §6.2.1); `none` and unknown names mean that syslog is not used.
#[must_use]
pub fn facility(name: &str) -> Option<u8> {
    const NAMES: [&str; 12] = [
        "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp",
    ];
    if let Some(number) = name.strip_prefix("local") {
        return number.parse::<u8>().ok().filter(|number| *number < 8).map(|number| 16 + number);
    }
    NAMES.iter().position(|have| *have == name).and_then(|position| u8::try_from(position).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facilities_have_their_numbers() {
        assert_eq!(facility("kern"), Some(0));
        assert_eq!(facility("daemon"), Some(DAEMON));
        assert_eq!(facility("authpriv"), Some(10));
        assert_eq!(facility("local0"), Some(16));
        assert_eq!(facility("local5"), Some(LOCAL5));
        assert_eq!(facility("local7"), Some(23));
        for none in ["none", "", "local8", "local", "DAEMON"] {
            assert_eq!(facility(none), None, "{none}");
        }
    }

    #[test]
    fn a_text_is_cut_between_characters() {
        assert_eq!(one_line("a\nb\u{7}c", 99), "a b c");
        assert_eq!(one_line("ää", 3), "ä");
    }
}
