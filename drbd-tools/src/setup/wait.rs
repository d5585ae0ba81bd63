//! `wait-connect-*` and `wait-sync-*`: wait until peers are there (`spec/cli.md` §11).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use palisade_control::{
    Action, Client, ClientError, Command, ConnectionState, DiskState, Event, EventBatch, Options, Payload,
    Refusal, ReplicationState, Reply, ResourceStatus, TimeoutType, code,
};
use palisade_ui::progress::resyncs::{Wanted, awaited};
use palisade_ui::{Failure, errln};
use palisade_volume::engines::{self, QUERY_TIMEOUT, Server};

use super::verbs::node_id;
use super::{Call, EXIT_USAGE, hand_over};

const EXIT_TIMEOUT: i32 = 5;

/// Set by the boot units, which wait only for the peers that they need to rule out a split brain.
const NEEDED_PEERS_ONLY: &str = "PALISADE_WAITS_FOR_NEEDED_PEERS";

pub fn connect(c: &Call<'_>) -> Result<i32, Failure> {
    wait(c, false, |peer, _| peer.replication >= ReplicationState::Established)
}

pub fn sync(c: &Call<'_>) -> Result<i32, Failure> {
    wait(c, true, in_sync)
}

/// Whether no resync runs and none is about to begin. Before a resync the replication is Established as well, but one of
/// the disks lacks data.
fn in_sync(peer: &Awaited, own_disk: DiskState) -> bool {
    let whole = |disk| matches!(disk, DiskState::Consistent | DiskState::UpToDate);
    let lacks_data = |disk| (DiskState::Attaching..=DiskState::Outdated).contains(&disk);
    let due = |a, b| whole(a) && lacks_data(b);
    peer.replication == ReplicationState::Established
        && !due(own_disk, peer.disk)
        && !due(peer.disk, own_disk)
}

/// What is waited for and how long, in seconds; 0 is for ever.
struct Timeouts {
    wfc: u64,
    degraded: u64,
    outdated: u64,
    after_sb: bool,
}

impl Timeouts {
    fn of(options: &Options) -> Self {
        let seconds = |name: &str| options.get(name).and_then(|v| v.parse::<u64>().ok()).unwrap_or(0);
        let wfc = seconds("wfc-timeout");
        // A cluster known to be degraded is not waited for longer than a healthy one.
        let lowered = |name: &str| {
            let value = seconds(name);
            if wfc > 0 && (wfc < value || value == 0) && options.get(name).is_some() {
                errln!("{name} has to be shorter than wfc-timeout");
                errln!("{name} implicitly set to wfc-timeout ({wfc}s)");
                wfc
            } else if wfc > 0 && value == 0 {
                wfc
            } else {
                value
            }
        };
        Self {
            wfc,
            degraded: lowered("degr-wfc-timeout"),
            outdated: lowered("outdated-wfc-timeout"),
            after_sb: options.flag("wait-after-sb") == Some(true),
        }
    }

    fn deadline(&self, kind: TimeoutType, start: Instant) -> Option<Instant> {
        let seconds = match kind {
            TimeoutType::Default => self.wfc,
            TimeoutType::Degraded => self.degraded,
            TimeoutType::Outdated => self.outdated,
        };
        (seconds > 0).then(|| start + Duration::from_secs(seconds))
    }
}

/// A peer device waited for.
struct Awaited {
    replication: ReplicationState,
    disk: DiskState,
    /// The peer is configured without a disk.
    client: bool,
    deadline: Option<Instant>,
}

/// The peers that a wait depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Needs {
    All,
    /// Those with a disk: the others cannot have newer data.
    Replicas,
    /// As `Replicas`, or enough of them for quorum and UpToDate data.
    Majority,
}

impl Needs {
    fn of(name: &str) -> Result<Self, Failure> {
        if std::env::var_os(NEEDED_PEERS_ONLY).is_none() {
            return Ok(Self::All);
        }
        let majority = super::running(name)?
            .is_some_and(|running| is_majority(running.options.get("quorum"), running.connections.len() + 1));
        Ok(if majority { Self::Majority } else { Self::Replicas })
    }
}

/// Whether this value of `quorum` leaves at most one partition of `nodes` writable.
fn is_majority(quorum: Option<&str>, nodes: usize) -> bool {
    match quorum {
        Some("majority" | "all") => true,
        other => other.and_then(|text| text.parse::<usize>().ok()).is_some_and(|votes| 2 * votes > nodes),
    }
}

/// Whether a peer device is what is waited for, beside an own disk in this state.
type Done = fn(&Awaited, DiskState) -> bool;

struct Waiter {
    limits: Timeouts,
    start: Instant,
    wanted: Wanted,
    done: Done,
    needs: Needs,
    /// Every volume has quorum and access to UpToDate data.
    usable: bool,
    /// The asynchronous replicas, if the boot does not need them.
    learners: Vec<i32>,
    awaited: BTreeMap<(i32, u16), Awaited>,
    /// Own disks by volume.
    disks: BTreeMap<u16, DiskState>,
    connections: BTreeMap<i32, ConnectionState>,
}

fn wait(c: &Call<'_>, in_sync: bool, done: Done) -> Result<i32, Failure> {
    let name = c.word(0);
    let server = engines::server_of(name)?;
    let peer = c.scanned.words.get(1).map(|w| node_id(w).map(i32::from)).transpose()?;
    let volume = if c.scanned.words.len() > 2 { Some(c.volume()?) } else { None };
    let wanted = Wanted { peer, volume, in_sync };
    let _shown = awaited(name, wanted);
    if let Server::Kernel(kernel) = server {
        return hand_over(&kernel, c.args);
    }
    let mut waiter = Waiter {
        limits: Timeouts::of(&c.scanned.options),
        start: Instant::now(),
        wanted,
        done,
        needs: if in_sync { Needs::All } else { Needs::of(name)? },
        usable: false,
        learners: Vec::new(),
        awaited: BTreeMap::new(),
        disks: BTreeMap::new(),
        connections: BTreeMap::new(),
    };
    waiter.run(name).map_err(|e| match e {
        ClientError::NotRunning { .. } => {
            let refusal = Refusal::new(code::RES_NOT_KNOWN);
            Failure::new(refusal.exit_code(), refusal.render(name))
        }
        e => Failure::new(EXIT_USAGE, format!("{e}.")),
    })
}

impl Waiter {
    fn run(&mut self, name: &str) -> Result<i32, ClientError> {
        let mut stream = Client::connect(name, QUERY_TIMEOUT)?.subscribe(QUERY_TIMEOUT)?;
        let first = stream.next_batch(Some(QUERY_TIMEOUT))?;
        self.learn(name, &first)?;
        loop {
            if let Some(code) = self.verdict(Instant::now()) {
                return Ok(code);
            }
            let limit =
                self.next_deadline().map(|d| d.saturating_duration_since(Instant::now()).max(MIN_TIMEOUT));
            match stream.next_batch(limit) {
                Ok(batch) => self.learn(name, &batch)?,
                Err(ClientError::Timeout { .. }) => {}
                Err(e) => return Err(e),
            }
        }
    }

    fn learn(&mut self, name: &str, batch: &EventBatch) -> Result<(), ClientError> {
        if self.needs != Needs::All {
            let status = Client::connect(name, QUERY_TIMEOUT)?.status(QUERY_TIMEOUT)?;
            self.learners = status.iter().flat_map(ResourceStatus::lags).map(|lag| lag.node).collect();
        }
        for event in &batch.events {
            match event {
                Event::Connection { action, value, .. } if self.selects_peer(value.peer_node_id) => {
                    if *action == Action::Destroy {
                        self.connections.remove(&value.peer_node_id);
                    } else {
                        self.connections.insert(value.peer_node_id, value.connection_state);
                    }
                }
                Event::Resource { promotion_score, .. } => self.usable = *promotion_score > 0,
                Event::Device { value, .. } => {
                    self.disks.insert(value.volume, value.disk_state);
                }
                Event::PeerDevice { action, peer_node_id, value, .. }
                    if self.wanted.has(*peer_node_id, value.volume) =>
                {
                    let key = (*peer_node_id, value.volume);
                    if *action == Action::Destroy {
                        self.awaited.remove(&key);
                    } else if let Some(awaited) = self.awaited.get_mut(&key) {
                        awaited.replication = value.replication_state;
                        awaited.disk = value.peer_disk_state;
                        awaited.client = value.peer_client;
                    } else {
                        let deadline = self.limits.deadline(timeout_type(name, key)?, self.start);
                        let (replication, disk) = (value.replication_state, value.peer_disk_state);
                        self.awaited
                            .insert(key, Awaited { replication, disk, client: value.peer_client, deadline });
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn selects_peer(&self, peer_node_id: i32) -> bool {
        self.wanted.peer.is_none_or(|p| p == peer_node_id)
    }

    /// The exit status once there is nothing left to wait for.
    fn verdict(&self, now: Instant) -> Option<i32> {
        let given_up = |state: &ConnectionState| {
            matches!(state, ConnectionState::StandAlone | ConnectionState::Disconnecting)
        };
        if !self.limits.after_sb && self.connections.values().any(given_up) {
            return Some(0);
        }
        let own = |volume: &u16| self.disks.get(volume).copied().unwrap_or(DiskState::Diskless);
        let needed = || self.awaited.iter().filter(|((peer, _), _)| !self.learners.contains(peer));
        let mut missing: Vec<&Awaited> =
            needed().filter(|((_, v), a)| !(self.done)(a, own(v))).map(|(_, a)| a).collect();
        let alone = missing.len() == needed().count();
        missing.retain(|a| self.needs == Needs::All || !a.client);
        if missing.is_empty() || (self.needs == Needs::Majority && self.usable && !alone) {
            return Some(0);
        }
        let expired = |a: &&Awaited| a.deadline.is_some_and(|d| d <= now);
        missing.iter().all(expired).then_some(EXIT_TIMEOUT)
    }

    fn next_deadline(&self) -> Option<Instant> {
        let now = Instant::now();
        self.awaited.values().filter_map(|a| a.deadline).filter(|d| *d > now).min()
    }
}

/// The shortest time-out: with 0 the socket would never be read.
const MIN_TIMEOUT: Duration = Duration::from_millis(1);

fn timeout_type(name: &str, (peer, volume): (i32, u16)) -> Result<TimeoutType, ClientError> {
    let peer_node_id = u8::try_from(peer).unwrap_or(u8::MAX);
    let reply = Client::connect(name, QUERY_TIMEOUT)?
        .call(Command::TimeoutType { peer_node_id, volume }, QUERY_TIMEOUT)?;
    Ok(match reply {
        Reply::Ok { payload: Payload::Timeout(kind), .. } => kind,
        _ => TimeoutType::Default,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits for these peers to connect. Each has its state and whether it is a client.
    fn waiter(peers: &[(ReplicationState, bool)]) -> Waiter {
        let peer = |&(replication, client): &_| Awaited {
            replication,
            disk: DiskState::DUnknown,
            client,
            deadline: None,
        };
        Waiter {
            limits: Timeouts::of(&Options::new()),
            start: Instant::now(),
            wanted: Wanted { peer: None, volume: None, in_sync: false },
            done: |peer, _| peer.replication == ReplicationState::Established,
            needs: Needs::All,
            usable: false,
            learners: Vec::new(),
            awaited: (1..).map(|id| (id, 0)).zip(peers.iter().map(peer)).collect(),
            disks: BTreeMap::new(),
            connections: BTreeMap::new(),
        }
    }

    #[test]
    fn what_the_cluster_was_like_decides_how_long_to_wait() {
        let given = [("wfc-timeout", "90"), ("degr-wfc-timeout", "60"), ("outdated-wfc-timeout", "30")];
        let (limits, start) = (Timeouts::of(&given.into_iter().collect()), Instant::now());
        for (kind, seconds) in
            [(TimeoutType::Default, 90), (TimeoutType::Degraded, 60), (TimeoutType::Outdated, 30)]
        {
            assert_eq!(limits.deadline(kind, start), Some(start + Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn a_split_brain_ends_the_wait_unless_told_otherwise() {
        for (given, verdict) in [("no", Some(0)), ("yes", None)] {
            let waiter = Waiter {
                limits: Timeouts::of(&[("wait-after-sb", given)].into_iter().collect()),
                connections: [(1, ConnectionState::StandAlone)].into(),
                ..waiter(&[(ReplicationState::Off, false)])
            };
            assert_eq!(waiter.verdict(Instant::now()), verdict, "{given}");
        }
    }

    #[test]
    fn a_boot_waits_only_for_the_peers_it_needs() {
        use ReplicationState::{Established, Off};
        let is_over = |needs, usable, peers: [(ReplicationState, bool); 2]| {
            let waiter = Waiter { needs, usable, ..waiter(&peers) };
            waiter.verdict(Instant::now()) == Some(0)
        };
        let (no_tiebreaker, no_replica) =
            ([(Established, false), (Off, true)], [(Established, false), (Off, false)]);
        assert!(!is_over(Needs::All, true, no_tiebreaker));
        assert!(is_over(Needs::Replicas, true, no_tiebreaker));
        assert!(!is_over(Needs::Replicas, true, no_replica));
        assert!(is_over(Needs::Majority, true, no_replica));
        assert!(!is_over(Needs::Majority, false, no_replica));
        assert!(!is_over(Needs::Majority, true, [(Off, false); 2]));
        let second_site =
            Waiter { needs: Needs::Majority, learners: vec![1, 2], ..waiter(&[(Off, false); 2]) };
        assert_eq!(second_site.verdict(Instant::now()), Some(0));
        assert!(is_majority(Some("2"), 3) && !is_majority(Some("2"), 4) && !is_majority(Some("off"), 3));
    }

    #[test]
    fn in_sync_waits_for_a_resync_that_is_about_to_begin() {
        use DiskState as D;
        use ReplicationState as R;
        let cases = [
            (D::UpToDate, R::Established, D::UpToDate, true),
            (D::UpToDate, R::Established, D::Inconsistent, false),
            (D::Inconsistent, R::Established, D::UpToDate, false),
            (D::UpToDate, R::Established, D::Outdated, false),
            (D::UpToDate, R::SyncSource, D::Inconsistent, false),
            // Nobody has data to give.
            (D::Inconsistent, R::Established, D::Inconsistent, true),
            (D::UpToDate, R::Established, D::Diskless, true),
            (D::Diskless, R::Established, D::UpToDate, true),
        ];
        for (own, replication, disk, expected) in cases {
            let peer = Awaited { replication, disk, client: false, deadline: None };
            assert_eq!(in_sync(&peer, own), expected, "{own:?} {replication:?} {disk:?}");
        }
    }
}
