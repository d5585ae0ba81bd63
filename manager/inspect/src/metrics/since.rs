//! Since when a state lasts: what the engine remembers, otherwise since this process saw it first.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use palisade_control::ResourceStatus;
use palisade_os::clock::unix_seconds;

/// Identifies a state by resource, volume and peer. With neither volume nor peer, it is the role.
pub type StateKey = (String, Option<u16>, Option<i32>);

/// The states of the last look, and when each was first seen.
#[derive(Default)]
pub struct Since {
    seen: HashMap<StateKey, (String, Instant)>,
}

impl Since {
    /// Takes the states of this moment.
    pub fn look(&mut self, all: &[ResourceStatus], now: Instant) {
        let mut before = std::mem::take(&mut self.seen);
        for resource in all {
            for (key, state) in states(resource) {
                let seen = before.remove(&key).filter(|(old, _)| *old == state);
                let since = seen.map_or_else(|| began(resource, &key, now), |(_, since)| since);
                self.seen.insert(key, (state, since));
            }
        }
    }

    /// How long a state lasts.
    pub fn lasts(&self, key: &StateKey, now: Instant) -> Duration {
        self.seen.get(key).map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(*since))
    }
}

/// When the engine says that a state began; without its word, now.
fn began(resource: &ResourceStatus, (_, volume, peer): &StateKey, now: Instant) -> Instant {
    let remembered = resource.history.as_ref().and_then(|history| match (volume, peer) {
        (None, None) => Some(history.role_since),
        (Some(volume), None) => history.disks.get(volume).map(|(_, since)| *since),
        // The words for a connection that is tried again and again change all the time.
        (None, Some(peer)) => history.peers.get(peer).map(|peer| peer.since),
        (Some(_), Some(_)) => None,
    });
    let clock = unix_seconds();
    let lasts = remembered.map_or(0, |since| clock.saturating_sub(since));
    now.checked_sub(Duration::from_secs(lasts)).unwrap_or(now)
}

fn states(resource: &ResourceStatus) -> Vec<(StateKey, String)> {
    let name = || resource.name.clone();
    let mut found = vec![((name(), None, None), resource.role.to_string())];
    found.extend(
        resource
            .devices
            .iter()
            .map(|device| ((name(), Some(device.volume), None), device.disk_state.to_string())),
    );
    for peer in &resource.connections {
        found.push(((name(), None, Some(peer.peer_node_id)), peer.connection_state.to_string()));
        found.extend(peer.peer_devices.iter().map(|device| {
            ((name(), Some(device.volume), Some(peer.peer_node_id)), device.replication_state.to_string())
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_begins_anew_with_each_state() {
        let status = |disk: &str| {
            let text = r#"[{"name": "r0", "role": "Secondary", "devices": [{"volume": 0, "minor": 0, "disk-state": "DISK"}]}]"#;
            ResourceStatus::read_all(&text.replace("DISK", disk)).unwrap()
        };
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut since = Since::default();
        for (second, disk) in [(0, "Inconsistent"), (10, "Inconsistent"), (15, "UpToDate"), (25, "UpToDate")]
        {
            since.look(&status(disk), at(second));
        }
        let lasts = |volume| since.lasts(&("r0".to_owned(), volume, None), at(25)).as_secs();
        assert_eq!((lasts(Some(0)), lasts(None), lasts(Some(7))), (10, 25, 0));
    }
    #[test]
    fn the_engine_remembers_longer_than_this_process() {
        let clock = unix_seconds();
        let text = format!(
            r#"[{{"name": "r0", "role": "Primary", "history": {{"role-since": {}}}, "connections": [{{"peer-node-id": 1,
                "connection-state": "Connecting", "peer-role": "Unknown"}}]}}]"#,
            clock - 30
        );
        let (mut since, now) = (Since::default(), Instant::now());
        since.look(&ResourceStatus::read_all(&text).unwrap(), now);
        let lasts = |peer| since.lasts(&("r0".to_owned(), None, peer), now).as_secs();
        assert!((30..40).contains(&lasts(None)), "{}", lasts(None));
        assert_eq!(lasts(Some(1)), 0);
    }
}
