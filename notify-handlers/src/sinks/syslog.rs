//! The system's log: a line, or where the journal runs an entry with fields (`journalctl PALISADE_EVENT=split-brain`,
//! `journalctl DRBD_RESOURCE=r0`).

use anyhow::Context as _;
use palisade_os::log::syslog::{self, Severity};

use super::Delivered;
use crate::event::Event;
use crate::paths::Paths;

pub fn deliver(facility: &str, event: &Event, paths: &Paths) -> Delivered {
    let number = syslog::facility(facility).unwrap_or(1);
    let severity = event.event.severity();
    let mut text = event.subject.clone();
    if let Some(line) = event.suppressed_line() {
        text = format!("{text} ({line})");
    }
    let journal = paths.journal();
    if journal.exists() && syslog::datagram(&journal, &entry(event, &text, number, severity)).is_ok() {
        return Ok(None);
    }
    syslog::send(number, severity, &event.handler, &text)
        .map(|()| None)
        .with_context(|| format!("Cannot write to syslog socket {}", syslog::socket().display()))
}

/// The journal's native format: one `NAME=value` per line. No value holds a line end.
fn entry(event: &Event, text: &str, facility: u8, severity: Severity) -> Vec<u8> {
    let mut fields = vec![
        ("MESSAGE", text.to_owned()),
        ("PRIORITY", (severity as u8).to_string()),
        ("SYSLOG_FACILITY", facility.to_string()),
        ("SYSLOG_IDENTIFIER", event.handler.clone()),
        ("PALISADE_EVENT", event.event.name().to_owned()),
        ("PALISADE_EVENT_ID", event.id.clone()),
        ("PALISADE_SUPPRESSED", event.suppressed.to_string()),
    ];
    // The journal takes capital letters, digits and underscores.
    let plain = |name: &str| {
        name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_')
    };
    let variables = event.environment.iter().filter(|(name, _)| plain(name));
    fields.extend(variables.map(|(name, value)| (name.as_str(), value.clone())));
    fields.iter().flat_map(|(name, value)| format!("{name}={value}\n").into_bytes()).collect()
}
