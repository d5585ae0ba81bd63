//! The state in numbers, in the text form of Prometheus.

use crate::voter::Voter;
use palisade_control::{ConnectionState, DiskState, Role};
use palisade_os::metrics::{CONTENT_TYPE, Kind, Labels, Metrics};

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
type Measure = (&'static str, &'static str, fn(&PeerSample) -> bool);

/// A peer of a resource.
struct PeerSample {
    connected: bool,
    primary: bool,
    up_to_date: bool,
    needs: bool,
    labels: Labels,
}

const MEASURES: [Measure; 4] = [
    ("peer_connected", "1 if the peer is connected.", |peer| peer.connected),
    ("peer_primary", "1 if the peer is Primary.", |peer| peer.primary),
    ("peer_up_to_date", "1 if all of the peer's disks are UpToDate.", |peer| peer.up_to_date),
    ("peer_needs_vote", "1 if the peer would lose quorum without this tiebreaker.", |peer| peer.needs),
];

/// The text of all resources.
pub fn text<'a>(voters: impl Iterator<Item = &'a Voter> + Clone, counts: Counts) -> String {
    let mut metrics = Metrics::new("palisade_tiebreaker_");
    let (resources, outdated) = (voters.clone().count() as f64, f64::from(counts.outdated));
    for (kind, name, help, value) in [
        (Kind::Gauge, "resources", "Number of resources this tiebreaker serves.", resources),
        (Kind::Counter, "reloads_total", "Successful configuration reloads.", counts.reloads as f64),
        (Kind::Counter, "reloads_refused_total", "Failed configuration reloads.", counts.refused as f64),
        (Kind::Gauge, "configuration_outdated", "1 if the last configuration reload failed.", outdated),
    ] {
        metrics.add_one(kind, name, help, value);
    }
    let (mut peers, mut votes) = (Vec::new(), Vec::new());
    for voter in voters {
        let (name, needed, status) = (&voter.plan.name, voter.needed_by(), voter.status());
        let labels: Labels = vec![
            ("cluster", name.cluster.as_deref().unwrap_or_default().to_owned()),
            ("resource", name.resource.clone()),
        ];
        votes.push((labels.clone(), crate::show::abstention(&status).is_none().into()));
        peers.extend(status.connections.iter().map(|peer| PeerSample {
            connected: peer.connection_state == ConnectionState::Connected,
            primary: peer.peer_role == Role::Primary,
            up_to_date: peer.peer_devices.iter().all(|device| device.peer_disk_state == DiskState::UpToDate),
            needs: needed.iter().any(|one| one.name == peer.name),
            labels: [labels.clone(), vec![("peer", peer.name.clone())]].concat(),
        }));
    }
    metrics.add(Kind::Gauge, "voting", "0 if this tiebreaker has lost its record or cannot write it.", votes);
    for (name, help, value) in MEASURES {
        let samples = peers.iter().map(|peer| (peer.labels.clone(), value(peer).into()));
        metrics.add(Kind::Gauge, name, help, samples);
    }
    metrics.into_text()
}

/// The HTTP answer with this text; without one, that the page is not there.
pub fn page(text: Option<&str>) -> Vec<u8> {
    let (status, body) = match text {
        Some(text) => ("200 OK", text),
        None => ("404 Not Found", "The metrics are at /metrics.\n"),
    };
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {CONTENT_TYPE}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_its_length() {
        let answer = String::from_utf8(page(Some("abc\n"))).unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.contains("Content-Length: 4\r\n"));
        assert!(String::from_utf8(page(None)).unwrap().starts_with("HTTP/1.1 404"));
    }
}
