//! The metrics. Those that begin with `drbd` have the names, labels and units of drbd-reactor's, so that dashboards for
//! DRBD work; the others begin with `palisade`.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use palisade_control::{
    ConnectionState, ConnectionStatus, DeviceStatistics, DeviceStatus, DiskState, PeerDeviceStatus,
    ReplicationState, ResourceStatus, Role,
};
use palisade_os::metrics::{Kind, Labels, Metrics};

use super::since::Since;
use crate::inspect::requests::Requests;
use palisade_control::render::{done_of_all, ms_left};

const RESOURCE: &[&str] = &["name"];
const CONNECTION: &[&str] = &["name", "conn_name", "peer_node_id"];
const PEER_DEVICE: &[&str] = &["name", "conn_name", "peer_node_id", "volume"];
const DEVICE: &[&str] = &["name", "volume", "minor"];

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

/// One of the counters of a device.
type Number = fn(&DeviceStatistics) -> u64;

/// Metrics of one kind of object.
struct Family<'m> {
    metrics: &'m mut Metrics,
    labels: &'static [&'static str],
}

/// Objects, each with the values of its labels.
type Objects<'s, 'o, O> = &'s [(Vec<String>, &'o O)];

impl Family<'_> {
    /// A gauge, with a value for each object.
    fn gauge<'o, O>(
        &mut self,
        name: &str,
        help: &str,
        objects: Objects<'_, 'o, O>,
        value: impl Fn(&'o O) -> f64,
    ) {
        let samples = objects.iter().map(|(labels, object)| (named(self.labels, labels), value(object)));
        self.metrics.add(Kind::Gauge, name, help, samples);
    }

    fn is<'o, O>(
        &mut self,
        name: &str,
        help: &str,
        objects: Objects<'_, 'o, O>,
        value: impl Fn(&'o O) -> bool,
    ) {
        self.gauge(name, help, objects, |object| f64::from(value(object)));
    }

    fn counter<'o, O>(
        &mut self,
        name: &str,
        help: &str,
        objects: Objects<'_, 'o, O>,
        value: impl Fn(&'o O) -> f64,
    ) {
        let samples = objects.iter().map(|(labels, object)| (named(self.labels, labels), value(object)));
        self.metrics.add(Kind::Counter, name, help, samples);
    }

    /// One gauge for each state: 1 for the present one.
    fn state<'o, O, S: ToString + PartialEq>(
        &mut self,
        name: &'static str,
        help: &str,
        objects: Objects<'_, 'o, O>,
        states: &[S],
        value: impl Fn(&'o O) -> S,
    ) {
        let names = [self.labels, &[name]].concat();
        let mut samples = Vec::new();
        for (labels, object) in objects {
            for state in states {
                let labels = named(&names, &[&labels[..], &[state.to_string()]].concat());
                samples.push((labels, f64::from(*state == value(object))));
            }
        }
        self.metrics.add(Kind::Gauge, name, help, samples);
    }
}

/// Pairs label names with their values, sorted by name.
fn named(names: &[&'static str], values: &[String]) -> Labels {
    let mut labels: Labels = names.iter().copied().zip(values.iter().cloned()).collect();
    labels.sort();
    labels
}

/// All metrics of these resources. `up` says for each bundled engine whether it answers.
pub fn text(
    all: &[ResourceStatus],
    up: &BTreeMap<String, bool>,
    requests: &HashMap<u32, Requests>,
    since: &Since,
    now: Instant,
) -> String {
    let mut metrics = Metrics::new("");
    metrics.add_one(Kind::Gauge, "drbdreactor_up", "Whether the exporter is running.", 1.0);
    metrics.add_one(
        Kind::Gauge,
        "drbd_resource_resources",
        "Number of resources on this node.",
        all.len() as f64,
    );
    let engines: Vec<_> = up.iter().map(|(name, is_up)| (vec![name.clone()], is_up)).collect();
    let mut of = Family { metrics: &mut metrics, labels: RESOURCE };
    of.is("palisade_engine_up", "Whether the resource's engine is responding.", &engines, |is_up| *is_up);
    resources(&mut metrics, all, since, now);
    devices(&mut metrics, all, since, now);
    times(&mut metrics, all, requests);
    connections(&mut metrics, all, since, now);
    peer_devices(&mut metrics, all);
    verifies(&mut metrics, all);
    metrics.into_text()
}

fn resources(metrics: &mut Metrics, all: &[ResourceStatus], since: &Since, now: Instant) {
    let objects: Vec<_> = all.iter().map(|resource| (vec![resource.name.clone()], resource)).collect();
    let mut of = Family { metrics, labels: RESOURCE };
    of.state("drbd_resource_role", "Role of this node.", &objects, &ROLES, |r| r.role);
    of.is("drbd_resource_suspended", "Whether I/O is suspended.", &objects, ResourceStatus::suspended);
    of.is(
        "drbd_resource_maypromote",
        "Whether this node can be promoted to Primary.",
        &objects,
        ResourceStatus::may_promote,
    );
    of.gauge("drbd_resource_promotionscore", "Promotion score; higher is better.", &objects, |r| {
        f64::from(r.promotion_score())
    });
    of.is("drbd_resource_forceiofailures", "Whether I/O is forced to fail.", &objects, |r| {
        r.force_io_failures
    });
    of.gauge("palisade_resource_role_seconds", "Seconds in the current role.", &objects, |r| {
        since.lasts(&(r.name.clone(), None, None), now).as_secs_f64()
    });
}

fn devices(metrics: &mut Metrics, all: &[ResourceStatus], since: &Since, now: Instant) {
    let objects: Vec<_> = all
        .iter()
        .flat_map(|r| {
            r.devices
                .iter()
                .map(move |d| (vec![r.name.clone(), d.volume.to_string(), d.minor.to_string()], d))
        })
        .collect();
    let mut of = Family { metrics, labels: DEVICE };
    let is_lost = |d: &DeviceStatus| d.disk_state == DiskState::Diskless && !d.client;
    of.state("drbd_device_state", "State of the local disk.", &objects, &DISKS, |d| d.disk_state);
    of.is("drbd_device_client", "Whether the device is intentionally diskless.", &objects, |d| d.client);
    of.is(
        "drbd_device_unintentionaldiskless",
        "Whether the device is unintentionally diskless.",
        &objects,
        is_lost,
    );
    of.is("drbd_device_quorum", "Whether the device has quorum.", &objects, |d| d.quorum);
    of.is(
        "palisade_device_guaranteed",
        "Whether the guarantee applies (the roster is active).",
        &objects,
        DeviceStatus::is_guaranteed,
    );
    of.is("drbd_device_open", "Whether the device is open.", &objects, |d| d.open == Some(true));
    let number = |value: Number| move |d: &DeviceStatus| d.statistics.as_ref().map_or(0, value);
    of.is("drbd_device_alsuspended", "Whether activity log updates are suspended.", &objects, |d| {
        d.statistics.is_some_and(|s| s.al_suspended)
    });
    let gauges: [(&str, &str, Number); 3] = [
        ("drbd_device_size_bytes", "Device size in bytes.", |s| s.size * 1024),
        ("drbd_device_upperpending", "Application requests in flight.", |s| s.upper_pending),
        ("drbd_device_lowerpending", "Requests in flight to the backing disk.", |s| s.lower_pending),
    ];
    for (name, help, value) in gauges {
        let value = number(value);
        of.gauge(name, help, &objects, |d| value(d) as f64);
    }
    let counters: [(&str, &str, Number); 4] = [
        ("drbd_device_read_bytes_total", "Bytes read from the backing disk.", |s| s.read * 1024),
        ("drbd_device_written_bytes_total", "Bytes written to the backing disk.", |s| s.written * 1024),
        ("drbd_device_alwrites_total", "Number of activity log writes.", |s| s.al_writes),
        ("drbd_device_bmwrites_total", "Number of bitmap writes.", |s| s.bm_writes),
    ];
    for (name, help, value) in counters {
        let value = number(value);
        of.counter(name, help, &objects, |d| value(d) as f64);
    }
    let place = |labels: &[String], d: &DeviceStatus| (labels[0].clone(), Some(d.volume), None);
    let lasts: Vec<_> = objects
        .iter()
        .map(|(labels, d)| (labels.clone(), since.lasts(&place(labels, d), now).as_secs_f64()))
        .collect();
    let lasts: Vec<_> = lasts.iter().map(|(labels, seconds)| (labels.clone(), seconds)).collect();
    of.gauge("palisade_device_state_seconds", "Seconds in the current disk state.", &lasts, |seconds| {
        *seconds
    });
}

/// What programs wait for. Divide the seconds by the number for the latency.
fn times(metrics: &mut Metrics, all: &[ResourceStatus], requests: &HashMap<u32, Requests>) {
    let label = |r: &ResourceStatus, d: &DeviceStatus| {
        vec![r.name.clone(), d.volume.to_string(), d.minor.to_string()]
    };
    let devices = all.iter().flat_map(|r| r.devices.iter().map(move |d| (r, d)));
    let objects: Vec<_> = devices.filter_map(|(r, d)| Some((label(r, d), requests.get(&d.minor)?))).collect();
    let mut of = Family { metrics, labels: DEVICE };
    of.counter("palisade_device_reads_total", "Completed application reads.", &objects, |r| r.reads as f64);
    of.counter("palisade_device_writes_total", "Completed application writes.", &objects, |r| {
        r.writes as f64
    });
    let seconds = |ms: u64| ms as f64 / 1000.0;
    of.counter("palisade_device_read_seconds_total", "Total seconds spent on reads.", &objects, |r| {
        seconds(r.read_ms)
    });
    of.counter("palisade_device_write_seconds_total", "Total seconds spent on writes.", &objects, |r| {
        seconds(r.write_ms)
    });
}

fn connections(metrics: &mut Metrics, all: &[ResourceStatus], since: &Since, now: Instant) {
    let labels = |r: &ResourceStatus, c: &ConnectionStatus| {
        vec![r.name.clone(), c.name.clone(), c.peer_node_id.to_string()]
    };
    let objects: Vec<_> =
        all.iter().flat_map(|r| r.connections.iter().map(move |c| (labels(r, c), c))).collect();
    let mut of = Family { metrics, labels: CONNECTION };
    of.state("drbd_connection_state", "State of the connection.", &objects, &CONNECTIONS, |c| {
        c.connection_state
    });
    of.is("palisade_connection_split_brain", "Whether a split brain was detected.", &objects, |c| {
        c.split_brain
    });
    of.is("drbd_connection_congested", "Whether the connection is congested.", &objects, |c| c.congested);
    // The state counts sectors.
    let bytes = |sectors: Option<u64>| sectors.unwrap_or(0) as f64 * 512.0;
    of.gauge("drbd_connection_apinflight_bytes", "Bytes of application writes in flight.", &objects, |c| {
        bytes(c.ap_in_flight)
    });
    of.gauge("drbd_connection_rsinflight_bytes", "Bytes of resync data in flight.", &objects, |c| {
        bytes(c.rs_in_flight)
    });
    let lasts: Vec<_> = objects
        .iter()
        .map(|(labels, c)| {
            let place = (labels[0].clone(), None, Some(c.peer_node_id));
            (labels.clone(), since.lasts(&place, now).as_secs_f64())
        })
        .collect();
    let lasts: Vec<_> = lasts.iter().map(|(labels, seconds)| (labels.clone(), seconds)).collect();
    of.gauge("palisade_connection_state_seconds", "Seconds in the current connection state.", &lasts, |s| *s);
}

fn peer_devices(metrics: &mut Metrics, all: &[ResourceStatus]) {
    let objects: Vec<_> = all
        .iter()
        .flat_map(|r| r.connections.iter().map(move |c| (r, c)))
        .flat_map(|(r, c)| {
            let labels = move |d: &PeerDeviceStatus| {
                vec![r.name.clone(), c.name.clone(), c.peer_node_id.to_string(), d.volume.to_string()]
            };
            c.peer_devices.iter().map(move |d| (labels(d), d))
        })
        .collect();
    let mut of = Family { metrics, labels: PEER_DEVICE };
    let bytes = |kib: u64| kib as f64 * 1024.0;
    of.gauge("drbd_peerdevice_outofsync_bytes", "Bytes out of sync with the peer.", &objects, |d| {
        bytes(d.out_of_sync)
    });
    of.counter("drbd_peerdevice_sent_bytes", "Bytes sent to the peer.", &objects, |d| bytes(d.sent));
    of.counter("drbd_peerdevice_received_bytes", "Bytes received from the peer.", &objects, |d| {
        bytes(d.received)
    });
    of.state("palisade_peerdevice_disk_state", "State of the peer's disk.", &objects, &DISKS, |d| {
        d.peer_disk_state
    });
    let resyncs = |d: &PeerDeviceStatus| {
        use ReplicationState::{PausedSyncS, PausedSyncT, SyncSource, SyncTarget};
        matches!(d.replication_state, SyncSource | SyncTarget | PausedSyncS | PausedSyncT)
    };
    of.is("palisade_peerdevice_resync", "Whether a resync is running or paused.", &objects, resyncs);
    let running: Vec<_> = objects.iter().filter(|(_, d)| d.sync.is_some()).cloned().collect();
    of.gauge(
        "palisade_peerdevice_sync_left_seconds",
        "Estimated seconds until the resync or verify finishes.",
        &running,
        left_seconds,
    );
}

/// What the engine remembers of verifies that have ended.
fn verifies(metrics: &mut Metrics, all: &[ResourceStatus]) {
    let mut objects = Vec::new();
    for resource in all {
        for peer in &resource.connections {
            let history = resource.history.as_ref().and_then(|history| history.peers.get(&peer.peer_node_id));
            for (volume, verified) in history.iter().flat_map(|peer| &peer.verified) {
                let id = peer.peer_node_id.to_string();
                let labels = vec![resource.name.clone(), peer.name.clone(), id, volume.to_string()];
                objects.push((labels, verified));
            }
        }
    }
    let mut of = Family { metrics, labels: PEER_DEVICE };
    of.gauge(
        "palisade_peerdevice_verify_timestamp_seconds",
        "Unix time at which the last verify finished.",
        &objects,
        |v| v.at as f64,
    );
    of.is(
        "palisade_peerdevice_verify_complete",
        "Whether the last verify ran to completion.",
        &objects,
        |v| v.complete,
    );
    of.gauge(
        "palisade_peerdevice_verify_differed_bytes",
        "Bytes found out of sync by the last verify.",
        &objects,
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

    const STATUS: &str = r#"[{"name": "r0", "node-id": 0, "role": "Primary", "devices": [{"volume": 0, "minor": 7,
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
        text(&all, &up, &HashMap::from([(7, requests)]), &Since::default(), Instant::now())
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
