//! What is shown of a resource.

use std::collections::HashMap;
use std::time::Instant;

use palisade_control::{ConnectionState, ConnectionStatus, DiskState, ResourceStatus, Role};
use palisade_inspect::problem::{self, Level};
use palisade_inspect::requests::Requests;

/// One resource.
#[derive(Clone, Debug)]
pub struct Row {
    pub name: String,
    pub role: Role,
    /// The worst of its disks here.
    pub disk: String,
    /// Peers that are connected, and all.
    pub peers: (usize, usize),
    /// Bytes a second.
    pub written: f64,
    pub read: f64,
    /// Milliseconds that a write of a program took in the mean; none if there was no write.
    pub latency: Option<f64>,
    /// The worst that can be said, and how bad it is.
    pub says: String,
    pub level: Level,
}

/// The state at one moment.
#[derive(Default)]
pub struct Sample {
    pub all: Vec<ResourceStatus>,
    pub rows: Vec<Row>,
    taken: Option<Instant>,
    /// KiB read and written by resource.
    counters: HashMap<String, (u64, u64)>,
    requests: HashMap<u32, Requests>,
}

impl Sample {
    /// The state of now; the one before gives the rates.
    pub fn new(all: Vec<ResourceStatus>, requests: HashMap<u32, Requests>, before: &Self) -> Self {
        let now = Instant::now();
        let seconds = before.taken.map_or(0.0, |taken| now.duration_since(taken).as_secs_f64());
        let counted = |resource: &ResourceStatus| {
            let statistics = || resource.devices.iter().filter_map(|device| device.statistics);
            (statistics().map(|s| s.read).sum::<u64>(), statistics().map(|s| s.written).sum::<u64>())
        };
        let counters: HashMap<_, _> =
            all.iter().map(|resource| (resource.name.clone(), counted(resource))).collect();
        let rate = |now: u64, then: u64| {
            // A resource that was started anew counts from 0.
            if seconds > 0.0 { now.saturating_sub(then) as f64 * 1024.0 / seconds } else { 0.0 }
        };
        let row = |resource: &ResourceStatus| {
            let now = counters.get(&resource.name).copied().unwrap_or_default();
            let then = before.counters.get(&resource.name).copied().unwrap_or(now);
            let latency = latency(resource, &requests, &before.requests);
            Row { read: rate(now.0, then.0), written: rate(now.1, then.1), latency, ..Row::of(resource) }
        };
        let rows = all.iter().map(row).collect();
        Self { all, rows, taken: Some(now), counters, requests }
    }
}

/// Over all writes to the volumes of a resource between two looks.
fn latency(
    resource: &ResourceStatus,
    now: &HashMap<u32, Requests>,
    then: &HashMap<u32, Requests>,
) -> Option<f64> {
    let minors = || resource.devices.iter().map(|device| device.minor);
    let sum = |of: fn(&Requests) -> u64| {
        let between = |minor| Some(of(now.get(&minor)?).saturating_sub(of(then.get(&minor)?)));
        minors().filter_map(between).sum::<u64>()
    };
    let (writes, ms) = (sum(|r| r.writes), sum(|r| r.write_ms));
    (writes > 0).then(|| ms as f64 / writes as f64)
}

impl Row {
    fn of(resource: &ResourceStatus) -> Self {
        let disks = resource.devices.iter();
        let worst = disks
            .min_by_key(|device| (device.disk_state == DiskState::UpToDate, device.disk_state.to_string()));
        let connected = |peer: &&ConnectionStatus| peer.connection_state == ConnectionState::Connected;
        let worst_problem = problem::of(resource).into_iter().next();
        let (says, level) =
            worst_problem.map_or((String::new(), Level::Good), |worst| (worst.short, worst.level));
        Self {
            name: resource.name.clone(),
            role: resource.role,
            disk: worst.map_or_else(String::new, |device| device.disk_state.to_string()),
            peers: (resource.connections.iter().filter(connected).count(), resource.connections.len()),
            written: 0.0,
            read: 0.0,
            latency: None,
            says,
            level,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_that_of_the_writes_since_the_last_look() {
        let text = r#"[{"name": "r0", "role": "Primary", "devices": [{"volume": 0, "minor": 7, "disk-state": "UpToDate"}]}]"#;
        let all = || ResourceStatus::read_all(text).unwrap();
        let at =
            |writes, write_ms| HashMap::from([(7, Requests { writes, write_ms, ..Requests::default() })]);
        let first = Sample::new(all(), at(1000, 9000), &Sample::default());
        assert_eq!(first.rows[0].latency, None);
        let second = Sample::new(all(), at(1010, 9005), &first);
        assert_eq!(second.rows[0].latency, Some(0.5));
        assert_eq!(Sample::new(all(), at(1010, 9005), &second).rows[0].latency, None);
    }
}
