//! The state in numbers, in the text form of Prometheus.

use crate::voter::Voter;
use std::fmt::Write as _;

/// What is counted besides the resources.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Configurations that were taken since the start.
    pub reloads: u64,
    /// Configurations that were wrong.
    pub refused: u64,
    /// The last one was wrong: what runs is older.
    pub outdated: bool,
}

/// A value of a peer, and what it is called.
type Measure = (&'static str, &'static str, fn(&Of<'_>) -> bool);

/// A peer of a resource.
struct Of<'a> {
    connected: bool,
    primary: bool,
    up_to_date: bool,
    needs: bool,
    labels: &'a str,
}

const MEASURES: [Measure; 4] = [
    ("peer_connected", "1 if the peer is connected.", |of| of.connected),
    ("peer_primary", "1 if the peer is Primary.", |of| of.primary),
    ("peer_up_to_date", "1 if all of the peer's disks are UpToDate.", |of| of.up_to_date),
    ("peer_needs_vote", "1 if the peer would lose quorum without this tiebreaker.", |of| of.needs),
];

/// The text of all resources.
pub fn text<'a>(voters: impl Iterator<Item = &'a Voter> + Clone, counts: Counts) -> String {
    let mut out = String::new();
    let mut single = |name: &str, kind: &str, help: &str, value: u64| {
        let name = format!("palisade_tiebreaker_{name}");
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    };
    single(
        "resources",
        "gauge",
        "Number of resources this tiebreaker serves.",
        voters.clone().count() as u64,
    );
    single("reloads_total", "counter", "Successful configuration reloads.", counts.reloads);
    single("reloads_refused_total", "counter", "Failed configuration reloads.", counts.refused);
    single(
        "configuration_outdated",
        "gauge",
        "1 if the last configuration reload failed.",
        counts.outdated.into(),
    );
    let mut lines = MEASURES.map(|_| String::new());
    for voter in voters {
        let (status, needed) = (voter.status(), voter.needed_by());
        for peer in &status.connections {
            let cluster = voter.plan.name.cluster.as_deref().unwrap_or_default();
            let of = Of {
                connected: peer.connection_state == palisade_control::ConnectionState::Connected,
                primary: peer.peer_role == palisade_control::Role::Primary,
                up_to_date: peer
                    .peer_devices
                    .iter()
                    .all(|device| device.peer_disk_state == palisade_control::DiskState::UpToDate),
                needs: needed.iter().any(|one| one.name == peer.name),
                labels: &format!(
                    "{{cluster=\"{}\",resource=\"{}\",peer=\"{}\"}}",
                    escaped(cluster),
                    escaped(&voter.plan.name.resource),
                    escaped(&peer.name)
                ),
            };
            for ((name, _, value), lines) in MEASURES.iter().zip(&mut lines) {
                let _ = writeln!(lines, "palisade_tiebreaker_{name}{} {}", of.labels, u8::from(value(&of)));
            }
        }
    }
    for ((name, help, _), lines) in MEASURES.iter().zip(&lines) {
        let name = format!("palisade_tiebreaker_{name}");
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} gauge\n{lines}");
    }
    out
}

fn escaped(label: &str) -> String {
    label.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

/// The HTTP answer with this text; without one, that the page is not there.
pub fn page(text: Option<&str>) -> Vec<u8> {
    let (status, body) = match text {
        Some(text) => ("200 OK", text),
        None => ("404 Not Found", "The metrics are at /metrics.\n"),
    };
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_cannot_break_a_line() {
        assert_eq!(escaped("a\"b\\c\nd"), r#"a\"b\\c\nd"#);
    }

    #[test]
    fn an_answer_has_its_length() {
        let answer = String::from_utf8(page(Some("abc\n"))).unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.contains("Content-Length: 4\r\n"));
        assert!(String::from_utf8(page(None)).unwrap().starts_with("HTTP/1.1 404"));
    }
}
