//! How far the resyncs and verifies of a resource are, whichever engine serves it.

use std::time::Duration;

use palisade_control::render::done_of_all;
use palisade_control::{
    Backend, ConnectionState, ConnectionStatus, PeerDeviceStatus, ReplicationState, ResourceStatus,
};

use super::{Progress, Work};

const SECTOR: u64 = 512;
const KIB: u64 = 1024;
/// An engine that does not answer is asked again later.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// What somebody waits for: all peers and volumes, where none is named.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wanted {
    pub peer: Option<i32>,
    pub volume: Option<u16>,
    /// To be connected is not enough.
    pub in_sync: bool,
}

impl Wanted {
    pub fn has(self, peer: i32, volume: u16) -> bool {
        self.peer.is_none_or(|wanted| wanted == peer) && self.volume.is_none_or(|wanted| wanted == volume)
    }
}

/// Shows a person what is waited for, until the answer is dropped.
pub fn awaited(resource: &str, wanted: Wanted) -> Progress {
    let resource = resource.to_owned();
    let mut backend = None;
    Progress::on_terminal(move || {
        if backend.is_none() {
            backend = Backend::of(&resource, STATUS_TIMEOUT).ok();
        }
        let status = backend.as_ref().and_then(|backend| backend.status(&resource, STATUS_TIMEOUT).ok());
        status.flatten().map_or_else(Vec::new, |status| of(&status, wanted))
    })
}

/// What is missing.
fn of(resource: &ResourceStatus, wanted: Wanted) -> Vec<Work> {
    let mut works = Vec::new();
    for peer in resource.connections.iter().filter(|peer| wanted.peer.is_none_or(|p| p == peer.peer_node_id))
    {
        if peer.connection_state != ConnectionState::Connected {
            let about = format!("{} {}", resource.name, peer.name);
            works.push(Work::says(about, peer.connection_state.to_string()));
            continue;
        }
        let devices = peer.peer_devices.iter().filter(|_| wanted.in_sync);
        let devices = devices.filter(|device| wanted.has(peer.peer_node_id, device.volume));
        works.extend(devices.filter_map(|device| running(resource, peer, device)));
    }
    works
}

/// The resyncs and verifies of a resource with all its peers.
pub fn all_running(resource: &ResourceStatus) -> impl Iterator<Item = Work> + '_ {
    let peers = resource.connections.iter();
    peers.flat_map(move |peer| {
        peer.peer_devices.iter().filter_map(move |device| running(resource, peer, device))
    })
}

/// The resync or verify of a volume with a peer, if one runs or is about to.
pub fn running(
    resource: &ResourceStatus,
    peer: &ConnectionStatus,
    device: &PeerDeviceStatus,
) -> Option<Work> {
    if device.replication_state <= ReplicationState::Established {
        return None;
    }
    let what = if device.replication_state.is_verifying() { " verify" } else { "" };
    let about = format!("{}/{} {}{what}", resource.name, device.volume, peer.name);
    let paused = device.resync_suspended;
    let says = match done(device) {
        Some(_) if !paused.any() => None,
        Some(_) => Some(format!("paused: {paused}")),
        None => Some(device.replication_state.to_string()),
    };
    Some(Work { about, done: done(device), says })
}

/// Bytes that are done, of all.
fn done(device: &PeerDeviceStatus) -> Option<(u64, u64)> {
    if let Some((done, all)) = done_of_all(device) {
        return Some((done * SECTOR, all * SECTOR));
    }
    // The module 8.4 tells what is left, and the part of all that is done.
    let part = device.resync_done_percent? / 100.0;
    let left = device.out_of_sync * KIB;
    let all = if part < 1.0 { (left as f64 / (1.0 - part)) as u64 } else { left };
    Some((all.saturating_sub(left), all))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is said about a volume with these values, and a peer that is away.
    fn said(device: &str, wanted: Wanted) -> Vec<Work> {
        let status = format!(
            r#"[{{"name": "r0", "node-id": 0, "role": "Primary", "connections": [
            {{"peer-node-id": 1, "name": "bob", "connection-state": "Connected", "peer-role": "Secondary",
              "peer_devices": [{{"volume": 0, "peer-disk-state": "Inconsistent", {device}}}]}},
            {{"peer-node-id": 2, "name": "charlie", "connection-state": "Connecting", "peer-role": "Unknown"}}]}}]"#
        );
        of(&ResourceStatus::read_all(&status).unwrap()[0], wanted)
    }

    const ALL: Wanted = Wanted { peer: None, volume: None, in_sync: true };
    const BOB: Wanted = Wanted { peer: Some(1), ..ALL };
    const SYNC: &str = r#""rs-total": 4096, "rs-dt-start-ms": 1, "rs-paused-ms": 0, "rs-dt0-ms": 1, "rs-db0-sectors": 1,
        "rs-dt1-ms": 1, "rs-db1-sectors": 1"#;

    #[test]
    fn a_resync_counts_bytes() {
        let source = format!(r#""replication-state": "SyncSource", "out-of-sync": 512, {SYNC}"#);
        let half = Work::moves("r0/0 bob".into(), 3 << 19, 2 << 20);
        assert_eq!(said(&source, BOB), std::slice::from_ref(&half));
        let away = Work::says("r0 charlie".into(), "Connecting".into());
        assert_eq!(said(&source, Wanted::default()), std::slice::from_ref(&away), "connecting only");
        assert_eq!(said(&source, ALL), [half.clone(), away]);
        let paused = format!(r#"{source}, "resync-suspended": "user""#);
        assert_eq!(said(&paused, BOB), [Work { says: Some("paused: user".into()), ..half }]);
        assert_eq!(said(&source, Wanted { volume: Some(1), ..BOB }), []);
    }

    #[test]
    fn a_verify_is_called_one_and_what_rests_is_silent() {
        let verify = format!(
            r#""replication-state": "VerifyS", {SYNC}, "ov-start-sector": 0, "ov-stop-sector": 4096, "ov-position": 1024,
            "ov-left": 3072, "ov-skipped": 0"#
        );
        assert_eq!(said(&verify, BOB), [Work::moves("r0/0 bob verify".into(), 1 << 19, 2 << 20)]);
        assert_eq!(said(r#""replication-state": "Established""#, BOB), []);
        let begins = Work::says("r0/0 bob".into(), "WFBitMapS".into());
        assert_eq!(said(r#""replication-state": "WFBitMapS""#, BOB), [begins]);
    }

    #[test]
    fn the_module_84_tells_a_part_only() {
        let old = r#""replication-state": "SyncSource", "out-of-sync": 256, "percent-resync-done": 75.0"#;
        assert_eq!(said(old, BOB), [Work::moves("r0/0 bob".into(), 768 << 10, 1 << 20)]);
    }
}
