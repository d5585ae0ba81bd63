//! The state in numbers, in the text form of Prometheus, and the thread that serves them over HTTP.

use crate::voter::Voter;
use palisade_control::{ConnectionState, DiskState, Role};
use palisade_http::{Limits, Listener, Method, Request, StatusCode, response};
use palisade_os::metrics::{CONTENT_TYPE, Kind, Labels, Metrics};
use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// The bounds of the HTTP server.
pub const LIMITS: Limits = Limits {
    connections: 64,
    handlers: 1,
    head_bytes: 8 << 10,
    body_bytes: 0,
    timeout: Duration::from_secs(30),
};

/// The HTTP server's requests for the text, which only the event loop can write.
#[derive(Debug)]
pub struct Scrapes {
    /// Becomes readable when a request waits.
    pub bell: UnixDatagram,
    waiting: Receiver<SyncSender<String>>,
}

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

impl Scrapes {
    /// Starts the HTTP server in a thread.
    pub fn serve(listener: TcpListener) -> io::Result<Self> {
        let ((ring, bell), (requests, waiting)) = (UnixDatagram::pair()?, sync_channel(LIMITS.handlers));
        bell.set_nonblocking(true)?;
        let ask = move || {
            let (reply, text) = sync_channel(1);
            requests.send(reply).ok()?;
            ring.send(&[0]).ok()?;
            text.recv().ok()
        };
        let answer = move |request: Request| {
            let (status, body) = if request.method() != Method::GET || request.uri().path() != "/metrics" {
                (StatusCode::NOT_FOUND, "The metrics are at /metrics.\n".to_owned())
            } else {
                // There is no text while the process exits.
                ask().map_or((StatusCode::SERVICE_UNAVAILABLE, String::new()), |text| (StatusCode::OK, text))
            };
            response(status, CONTENT_TYPE, body)
        };
        std::thread::Builder::new().name("metrics".to_owned()).spawn(move || {
            if let Err(e) = palisade_http::serve(Listener::Tcp(listener), LIMITS, answer) {
                tracing::error!("cannot serve the metrics: {e}");
            }
        })?;
        Ok(Self { bell, waiting })
    }

    /// Answers the request that waits. It never blocks, and a later request rings again.
    pub fn answer(&self, text: impl FnOnce() -> String) {
        while self.bell.recv(&mut [0]).is_ok() {}
        if let Ok(reply) = self.waiting.try_recv() {
            let _ = reply.try_send(text());
        }
    }
}
