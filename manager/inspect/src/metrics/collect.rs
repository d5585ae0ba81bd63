//! The metrics. Those that begin with `drbd` have the names, labels and units of drbd-reactor's, so that dashboards for
//! DRBD work; the others begin with `palisade`.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use palisade_control::render::{done_of_all, ms_left};
use palisade_control::{
    ConnectionState, ConnectionStatus, DeviceStatistics, DeviceStatus, DiskState, PeerDeviceStatus,
    ReplicationState, ResourceStatus, Role,
};
use palisade_node::backup::record::Public;
use palisade_os::metrics::{Kind, Labels, Metrics};

use super::since::Since;
use crate::doctor::record::Record;
use crate::requests::Requests;

/// A state is a label with the name of the metric itself.
const ROLES: [Role; 3] = [Role::Unknown, Role::Primary, Role::Secondary];

const DISKS: [DiskState; 10] = [
    DiskState::Diskless,
    DiskState::Attaching,
    DiskState::Detaching,
    DiskState::Failed,
    DiskState::Negotiating,
    DiskState::Inconsistent,
    DiskState::Outdated,
    DiskState::DUnknown,
    DiskState::Consistent,
    DiskState::UpToDate,
];

const CONNECTIONS: [ConnectionState; 10] = [
    ConnectionState::StandAlone,
    ConnectionState::Disconnecting,
    ConnectionState::Unconnected,
    ConnectionState::Timeout,
    ConnectionState::BrokenPipe,
    ConnectionState::NetworkFailure,
    ConnectionState::ProtocolError,
    ConnectionState::TearDown,
    ConnectionState::Connecting,
    ConnectionState::Connected,
];

/// Metrics of one kind of object.
struct Family<'m, O> {
    metrics: &'m mut Metrics,
    objects: Vec<(Labels, O)>,
}

impl<'m, O: Copy> Family<'m, O> {
    fn new(metrics: &'m mut Metrics, objects: impl IntoIterator<Item = (Labels, O)>) -> Self {
        Self { metrics, objects: objects.into_iter().collect() }
    }

    fn add(&mut self, kind: Kind, name: &str, help: &str, value: impl Fn(O) -> f64) {
        let samples = self.objects.iter().map(|(labels, object)| (sorted(labels.clone()), value(*object)));
        self.metrics.add(kind, name, help, samples);
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Fn(O) -> f64) {
        self.add(Kind::Gauge, name, help, value);
    }

    fn is(&mut self, name: &str, help: &str, value: impl Fn(O) -> bool) {
        self.gauge(name, help, |object| f64::from(value(object)));
    }

    fn counter(&mut self, name: &str, help: &str, value: impl Fn(O) -> f64) {
        self.add(Kind::Counter, name, help, value);
    }

    /// One gauge for each state: 1 for the present one.
    fn state<S: ToString + PartialEq>(
        &mut self,
        name: &'static str,
        help: &str,
        states: &[S],
        value: impl Fn(O) -> S,
    ) {
        let mut samples = Vec::new();
        for (labels, object) in &self.objects {
            for state in states {
                let labels = [&labels[..], &[(name, state.to_string())]].concat();
                samples.push((sorted(labels), f64::from(*state == value(*object))));
            }
        }
        self.metrics.add(Kind::Gauge, name, help, samples);
    }
}

fn sorted(mut labels: Labels) -> Labels {
    labels.sort();
    labels
}

fn device_labels(r: &ResourceStatus, d: &DeviceStatus) -> Labels {
    vec![("name", r.name.clone()), ("volume", d.volume.to_string()), ("minor", d.minor.to_string())]
}

fn peer_labels(r: &ResourceStatus, c: &ConnectionStatus) -> Labels {
    let id = c.peer_node_id.to_string();
    vec![("name", r.name.clone()), ("conn_name", c.name.clone()), ("peer_node_id", id)]
}

fn peer_device_labels(r: &ResourceStatus, c: &ConnectionStatus, volume: u16) -> Labels {
    [peer_labels(r, c), vec![("volume", volume.to_string())]].concat()
}

fn all_devices(all: &[ResourceStatus]) -> impl Iterator<Item = (&ResourceStatus, &DeviceStatus)> {
    all.iter().flat_map(|r| r.devices.iter().map(move |d| (r, d)))
}

fn all_peers(all: &[ResourceStatus]) -> impl Iterator<Item = (&ResourceStatus, &ConnectionStatus)> {
    all.iter().flat_map(|r| r.connections.iter().map(move |c| (r, c)))
}

/// All metrics of these resources. `up` says for each bundled engine whether it answers.
pub fn text(
    all: &[ResourceStatus],
    up: &BTreeMap<String, bool>,
    requests: &HashMap<u32, Requests>,
    doctor: Option<&Record>,
    backups: &[Public],
    since: &Since,
    now: Instant,
) -> String {
    let mut metrics = Metrics::new("");
    metrics.add_one(Kind::Gauge, "drbdreactor_up", "Whether the exporter is running.", 1.0);
    let count = all.len() as f64;
    metrics.add_one(Kind::Gauge, "drbd_resource_resources", "Number of resources on this node.", count);
    let engines = up.iter().map(|(name, is_up)| (vec![("name", name.clone())], f64::from(*is_up)));
    metrics.add(Kind::Gauge, "palisade_engine_up", "Whether the resource's engine is responding.", engines);
    resources(&mut metrics, all, since, now);
    devices(&mut metrics, all, since, now);
    times(&mut metrics, all, requests);
    connections(&mut metrics, all, since, now);
    peer_devices(&mut metrics, all);
    verifies(&mut metrics, all);
    scrubs(&mut metrics, all);
    self::backups(&mut metrics, backups);
    doctor.iter().for_each(|record| findings(&mut metrics, record));
    metrics.into_text()
}

fn backups(metrics: &mut Metrics, all: &[Public]) {
    let mut of = Family::new(metrics, all.iter().map(|b| (vec![("name", b.volume.clone())], b)));
    let help = "Unix time of the data in the last good backup; 0 if there is none.";
    of.gauge("palisade_backup_last_success_timestamp_seconds", help, |b| b.last_success.unwrap_or(0) as f64);
    of.is("palisade_backup_failed", "Whether the last attempt to back up has failed.", |b| b.is_failing);
    of.is(
        "palisade_backup_verify_failed",
        "Whether a backup is damaged, or the last verify has failed.",
        |b| b.is_damaged,
    );
    let scheduled = all.iter().filter_map(|b| Some((vec![("name", b.volume.clone())], b.deadline? as f64)));
    let help = "Unix time after which the scheduled backup is overdue.";
    metrics.add(Kind::Gauge, "palisade_backup_deadline_timestamp_seconds", help, scheduled);
}

fn findings(metrics: &mut Metrics, record: &Record) {
    let help = "Unix time of the last 'palisade doctor --record'.";
    metrics.add_one(Kind::Gauge, "palisade_doctor_timestamp_seconds", help, record.at as f64);
    let labels = |finding: &[String; 3]| {
        (sorted(["area", "result", "about"].into_iter().zip(finding.clone()).collect()), 1.0)
    };
    metrics.add(
        Kind::Gauge,
        "palisade_doctor_finding",
        "A warning or an error of that check.",
        record.findings.iter().map(labels),
    );
}

fn resources(metrics: &mut Metrics, all: &[ResourceStatus], since: &Since, now: Instant) {
    let mut of = Family::new(metrics, all.iter().map(|r| (vec![("name", r.name.clone())], r)));
    of.state("drbd_resource_role", "Role of this node.", &ROLES, |r| r.role);
    of.is("drbd_resource_suspended", "Whether I/O is suspended.", ResourceStatus::suspended);
    of.is(
        "drbd_resource_maypromote",
        "Whether this node can be promoted to Primary.",
        ResourceStatus::may_promote,
    );
    of.gauge("drbd_resource_promotionscore", "Promotion score; higher is better.", |r| {
        f64::from(r.promotion_score())
    });
    of.is("drbd_resource_forceiofailures", "Whether I/O is forced to fail.", |r| r.force_io_failures);
    of.gauge("palisade_resource_role_seconds", "Seconds in the current role.", |r| {
        since.lasts(&(r.name.clone(), None, None), now).as_secs_f64()
    });
}

fn devices(metrics: &mut Metrics, all: &[ResourceStatus], since: &Since, now: Instant) {
    let mut of = Family::new(metrics, all_devices(all).map(|(r, d)| (device_labels(r, d), d)));
    let is_lost = |d: &DeviceStatus| d.disk_state == DiskState::Diskless && !d.client;
    of.state("drbd_device_state", "State of the local disk.", &DISKS, |d| d.disk_state);
    of.is("drbd_device_client", "Whether the device is intentionally diskless.", |d| d.client);
    of.is("drbd_device_unintentionaldiskless", "Whether the device is unintentionally diskless.", is_lost);
    of.is("drbd_device_quorum", "Whether the device has quorum.", |d| d.quorum);
    of.is(
        "palisade_device_guaranteed",
        "Whether the guarantee applies (the roster is active).",
        DeviceStatus::is_guaranteed,
    );
    of.is("palisade_device_disk_hung", "Whether the backing disk has stopped responding.", |d| {
        d.statistics.is_some_and(|s| s.blocked_lower)
    });
    of.is("drbd_device_open", "Whether the device is open.", |d| d.open == Some(true));
    of.is("drbd_device_alsuspended", "Whether activity log updates are suspended.", |d| {
        d.statistics.is_some_and(|s| s.al_suspended)
    });
    let count = |value: fn(&DeviceStatistics) -> u64| {
        move |d: &DeviceStatus| d.statistics.as_ref().map_or(0, value) as f64
    };
    of.gauge("drbd_device_size_bytes", "Device size in bytes.", count(|s| s.size * 1024));
    of.gauge("drbd_device_upperpending", "Application requests in flight.", count(|s| s.upper_pending));
    let pending = count(|s| s.lower_pending);
    of.gauge("drbd_device_lowerpending", "Requests in flight to the backing disk.", pending);
    let (read, written) = (count(|s| s.read * 1024), count(|s| s.written * 1024));
    of.counter("drbd_device_read_bytes_total", "Bytes read from the backing disk.", read);
    of.counter("drbd_device_written_bytes_total", "Bytes written to the backing disk.", written);
    of.counter("drbd_device_alwrites_total", "Number of activity log writes.", count(|s| s.al_writes));
    of.counter("drbd_device_bmwrites_total", "Number of bitmap writes.", count(|s| s.bm_writes));
    let lasts = all_devices(all).map(|(r, d)| {
        (sorted(device_labels(r, d)), since.lasts(&(r.name.clone(), Some(d.volume), None), now).as_secs_f64())
    });
    metrics.add(Kind::Gauge, "palisade_device_state_seconds", "Seconds in the current disk state.", lasts);
    let lags = |value: fn(&palisade_control::LagStatus) -> Option<u64>| {
        all_devices(all).flat_map(move |(r, d)| {
            let lags = r.obstacles.rosters.get(&d.volume).into_iter().flat_map(|roster| &roster.lags);
            lags.filter_map(move |lag| {
                let mut labels = device_labels(r, d);
                labels.push(("replica_node_id", lag.node.to_string()));
                Some((sorted(labels), value(lag)? as f64))
            })
        })
    };
    let (seconds, bytes) = (lags(|lag| lag.seconds), lags(|lag| lag.bytes));
    metrics.add(
        Kind::Gauge,
        "palisade_replica_lag_seconds",
        "Age of an asynchronous replica's consistent image.",
        seconds,
    );
    metrics.add(
        Kind::Gauge,
        "palisade_replica_lag_bytes",
        "Bytes that an asynchronous replica lacks.",
        bytes,
    );
}

/// What programs wait for. Divide the seconds by the number for the latency.
fn times(metrics: &mut Metrics, all: &[ResourceStatus], requests: &HashMap<u32, Requests>) {
    let objects = all_devices(all).filter_map(|(r, d)| Some((device_labels(r, d), requests.get(&d.minor)?)));
    let mut of = Family::new(metrics, objects);
    of.counter("palisade_device_reads_total", "Completed application reads.", |r| r.reads as f64);
    of.counter("palisade_device_writes_total", "Completed application writes.", |r| r.writes as f64);
    let seconds = |ms: u64| ms as f64 / 1000.0;
    of.counter("palisade_device_read_seconds_total", "Total seconds spent on reads.", |r| seconds(r.read_ms));
    of.counter("palisade_device_write_seconds_total", "Total seconds spent on writes.", |r| {
        seconds(r.write_ms)
    });
}

fn connections(metrics: &mut Metrics, all: &[ResourceStatus], since: &Since, now: Instant) {
    let mut of = Family::new(metrics, all_peers(all).map(|(r, c)| (peer_labels(r, c), c)));
    of.state("drbd_connection_state", "State of the connection.", &CONNECTIONS, |c| c.connection_state);
    of.is("palisade_connection_split_brain", "Whether a split brain was detected.", |c| c.split_brain);
    of.is("drbd_connection_congested", "Whether the connection is congested.", |c| c.congested);
    // The state counts sectors.
    let bytes = |sectors: Option<u64>| sectors.unwrap_or(0) as f64 * 512.0;
    of.gauge("drbd_connection_apinflight_bytes", "Bytes of application writes in flight.", |c| {
        bytes(c.ap_in_flight)
    });
    of.gauge("drbd_connection_rsinflight_bytes", "Bytes of resync data in flight.", |c| {
        bytes(c.rs_in_flight)
    });
    let lasts = all_peers(all).map(|(r, c)| {
        let place = (r.name.clone(), None, Some(c.peer_node_id));
        (sorted(peer_labels(r, c)), since.lasts(&place, now).as_secs_f64())
    });
    let help = "Seconds in the current connection state.";
    metrics.add(Kind::Gauge, "palisade_connection_state_seconds", help, lasts);
}

fn peer_devices(metrics: &mut Metrics, all: &[ResourceStatus]) {
    let objects = all_peers(all)
        .flat_map(|(r, c)| c.peer_devices.iter().map(|d| (peer_device_labels(r, c, d.volume), d)));
    let mut of = Family::new(metrics, objects);
    let bytes = |kib: u64| kib as f64 * 1024.0;
    of.gauge("drbd_peerdevice_outofsync_bytes", "Bytes out of sync with the peer.", |d| bytes(d.out_of_sync));
    of.counter("drbd_peerdevice_sent_bytes", "Bytes sent to the peer.", |d| bytes(d.sent));
    of.counter("drbd_peerdevice_received_bytes", "Bytes received from the peer.", |d| bytes(d.received));
    of.state("palisade_peerdevice_disk_state", "State of the peer's disk.", &DISKS, |d| d.peer_disk_state);
    let resyncs = |d: &PeerDeviceStatus| {
        use ReplicationState::{PausedSyncS, PausedSyncT, SyncSource, SyncTarget};
        matches!(d.replication_state, SyncSource | SyncTarget | PausedSyncS | PausedSyncT)
    };
    of.is("palisade_peerdevice_resync", "Whether a resync is running or paused.", resyncs);
    of.objects.retain(|(_, d)| d.sync.is_some());
    of.gauge(
        "palisade_peerdevice_sync_left_seconds",
        "Estimated seconds until the resync or verify finishes.",
        left_seconds,
    );
}

fn scrubs(metrics: &mut Metrics, all: &[ResourceStatus]) {
    let objects = all_devices(all).filter_map(|(r, d)| Some((device_labels(r, d), (r, d.scrub.as_deref()?))));
    let mut of = Family::new(metrics, objects);
    of.is("palisade_device_scrub_running", "Whether a scrub is running or paused.", |(_, s)| {
        s.progress.running.is_some()
    });
    of.gauge(
        "palisade_device_scrub_timestamp_seconds",
        "Unix time at which the last scrub finished; 0 if none has.",
        |(_, s)| s.progress.last.as_ref().map_or(0, |pass| pass.finished) as f64,
    );
    of.gauge(
        "palisade_device_scrub_undecided_bytes",
        "Bytes in damaged chunks of which no copy is known to be right.",
        |(_, s)| s.progress.undecided_bytes() as f64,
    );
    of.gauge(
        "palisade_device_scrub_repairs",
        "Repairs of the local disk since the start of the last finished scrub.",
        |(r, s)| {
            let own = u8::try_from(r.node_id).ok().and_then(|id| s.progress.repaired.get(&id));
            own.map_or(0, |repairs| repairs.count) as f64
        },
    );
    of.objects.retain(|(_, (_, s))| s.due.is_some());
    of.gauge(
        "palisade_device_scrub_due_timestamp_seconds",
        "Unix time at which the next scrub is due, or the running one started.",
        |(_, s)| s.due.unwrap_or(0) as f64,
    );
}

/// What the engine remembers of verifies that have ended.
fn verifies(metrics: &mut Metrics, all: &[ResourceStatus]) {
    let objects = all_peers(all).flat_map(|(r, c)| {
        let history = r.history.as_ref().and_then(|history| history.peers.get(&c.peer_node_id));
        let verified = history.into_iter().flat_map(|peer| &peer.verified);
        verified.map(|(volume, verify)| (peer_device_labels(r, c, *volume), verify))
    });
    let mut of = Family::new(metrics, objects);
    of.gauge(
        "palisade_peerdevice_verify_timestamp_seconds",
        "Unix time at which the last verify finished.",
        |v| v.at as f64,
    );
    of.is("palisade_peerdevice_verify_complete", "Whether the last verify ran to completion.", |v| {
        v.complete
    });
    of.gauge(
        "palisade_peerdevice_verify_differed_bytes",
        "Bytes found out of sync by the last verify.",
        |v| v.differed as f64 * 1024.0,
    );
}

/// At the speed so far. Without any progress nobody can tell: that is infinite.
fn left_seconds(device: &PeerDeviceStatus) -> f64 {
    match done_of_all(device) {
        Some((done, all)) if done < all => ms_left(device).map_or(f64::INFINITY, |ms| ms as f64 / 1000.0),
        _ => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const STATUS: &str = r#"[{"name": "r0", "node-id": 0, "role": "Primary", "devices": [{"scrub": {"due": 1700000000},
        "volume": 0, "minor": 7,
        "disk-state": "UpToDate", "open": true, "size": 2048, "read": 1, "written": 3, "al-writes": 5, "bm-writes": 6,
        "upper-pending": 0, "lower-pending": 0}], "connections": [{"peer-node-id": 1, "name": "b\"ob", "connection-state":
        "Connected", "peer-role": "Secondary", "ap-in-flight": 4, "peer_devices": [{"volume": 0, "replication-state":
        "SyncSource", "peer-disk-state": "Inconsistent", "out-of-sync": 1024, "sent": 2, "sync": {"rs-total": 4096,
        "rs-dt-start-ms": 1000, "rs-paused-ms": 0, "rs-dt0-ms": 1000, "rs-db0-sectors": 2048, "rs-dt1-ms": 1000,
        "rs-db1-sectors": 2048}}]}], "history": {"peers": {"1": {"verified": {"0": {"at": 1700000000, "complete": true,
        "differed": 4}}}}}}]"#;

    fn shown() -> String {
        let all: Vec<ResourceStatus> = ResourceStatus::read_all(STATUS).unwrap();
        let requests = Requests { reads: 8, read_ms: 4, writes: 2, write_ms: 3000 };
        let up = BTreeMap::from([("r0".to_owned(), true), ("dead".to_owned(), false)]);
        let doctor = Record { at: 1, findings: [["mtu", "error", "bob"].map(str::to_owned)].into() };
        let backups = [Public {
            volume: "r0".into(),
            last_success: None,
            deadline: Some(1),
            is_failing: true,
            is_damaged: false,
        }];
        text(
            &all,
            &up,
            &HashMap::from([(7, requests)]),
            Some(&doctor),
            &backups,
            &Since::default(),
            Instant::now(),
        )
    }

    #[test]
    fn names_labels_and_units_are_those_of_dashboards() {
        let shown = shown();
        for line in [
            "drbdreactor_up 1",
            r#"drbd_resource_role{drbd_resource_role="Primary",name="r0"} 1"#,
            r#"drbd_resource_role{drbd_resource_role="Secondary",name="r0"} 0"#,
            r#"drbd_device_size_bytes{minor="7",name="r0",volume="0"} 2097152"#,
            r#"drbd_device_written_bytes_total{minor="7",name="r0",volume="0"} 3072"#,
            r#"drbd_connection_apinflight_bytes{conn_name="b\"ob",name="r0",peer_node_id="1"} 2048"#,
            r#"drbd_peerdevice_outofsync_bytes{conn_name="b\"ob",name="r0",peer_node_id="1",volume="0"} 1048576"#,
            r#"palisade_peerdevice_sync_left_seconds{conn_name="b\"ob",name="r0",peer_node_id="1",volume="0"} 1"#,
            r#"palisade_device_writes_total{minor="7",name="r0",volume="0"} 2"#,
            r#"palisade_device_write_seconds_total{minor="7",name="r0",volume="0"} 3"#,
            r#"palisade_peerdevice_verify_differed_bytes{conn_name="b\"ob",name="r0",peer_node_id="1",volume="0"} 4096"#,
            r#"palisade_doctor_finding{about="bob",area="mtu",result="error"} 1"#,
            "# TYPE drbd_peerdevice_sent_bytes counter",
        ] {
            assert!(shown.lines().any(|found| found == line), "{line} is not in\n{shown}");
        }
    }

    #[test]
    fn alerts_and_dashboard_use_metrics_that_exist() {
        let shown = shown();
        let words = |text: &str| -> BTreeSet<String> {
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let ours = ["drbd_", "palisade_", "drbdreactor_"];
            words
                .filter(|word| ours.iter().any(|prefix| word.starts_with(prefix)))
                .map(str::to_owned)
                .collect()
        };
        let served = words(&shown);
        let used = [
            include_str!("../../../../packaging/prometheus/palisade.rules.yml"),
            include_str!("../../../../packaging/prometheus/dashboard.json"),
        ];
        let unknown: Vec<String> =
            used.iter().flat_map(|text| words(text)).filter(|word| !served.contains(word)).collect();
        // The sentence about its own names in the alerts.
        assert_eq!(unknown, ["palisade_"]);
    }

    #[test]
    fn an_engine_that_does_not_answer_is_down() {
        let text = shown();
        for line in [r#"palisade_engine_up{name="dead"} 0"#, r#"palisade_engine_up{name="r0"} 1"#] {
            assert!(text.lines().any(|found| found == line), "{text}");
        }
    }
}
