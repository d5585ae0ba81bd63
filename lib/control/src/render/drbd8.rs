//! `/proc/drbd` in the words of DRBD 8.4: a line for each volume, and what counts beside it.

use std::fmt::Write as _;

use super::{done_of_all, ms_left};
use crate::{ConnectionState, ConnectionStatus, DeviceStatus, DiskState, PeerDeviceStatus, ReplicationState};
use crate::{ResourceStatus, Role};

/// Characters of the bar that shows a resync.
const BAR: usize = 20;

/// The lines of all volumes whose resources want to be seen by programs for DRBD 8, by minor.
#[must_use]
pub fn drbd8_volumes(resources: &[ResourceStatus]) -> String {
    let mut volumes: Vec<(u32, String)> = Vec::new();
    for resource in resources {
        let Some(protocol) = resource.drbd8 else { continue };
        volumes
            .extend(resource.devices.iter().map(|device| (device.minor, volume(resource, device, protocol))));
    }
    volumes.sort();
    volumes.into_iter().map(|(_, lines)| lines).collect()
}

/// DRBD 8 has one peer: of several the one counts that is least connected.
fn volume(resource: &ResourceStatus, device: &DeviceStatus, protocol: char) -> String {
    let connection = resource.connections.iter().min_by_key(|c| c.connection_state);
    let peer = connection.and_then(|c| c.peer_devices.iter().find(|p| p.volume == device.volume));
    let counted = device.statistics.unwrap_or_default();
    let zero = |number: fn(&PeerDeviceStatus) -> u64| peer.map_or(0, number);
    let mut out = format!(
        "{:2}: cs:{} ro:{}/{} ds:{}/{} {protocol} {}\n    ns:{} nr:{} dw:{} dr:{} al:{} bm:{} lo:{} pe:{} ua:{} ap:{} ep:1 \
         wo:{} oos:{}\n",
        device.minor,
        state(connection, peer),
        resource.role,
        connection.map_or(Role::Unknown, |c| c.peer_role),
        device.disk_state,
        peer.map_or(DiskState::DUnknown, |p| p.peer_disk_state),
        marks(resource, peer, counted.al_suspended),
        zero(|p| p.sent),
        zero(|p| p.received),
        counted.written,
        counted.read,
        counted.al_writes,
        counted.bm_writes,
        counted.lower_pending,
        zero(|p| p.pending),
        zero(|p| p.unacked),
        counted.upper_pending,
        resource.write_ordering.as_str().chars().next().unwrap_or('n'),
        zero(|p| p.out_of_sync),
    );
    if let Some(peer) = peer.filter(|p| p.replication_state.is_syncing()) {
        out.push_str(&resync(peer).unwrap_or_default());
    }
    out
}

/// Connection and replication are one state there.
fn state(connection: Option<&ConnectionStatus>, peer: Option<&PeerDeviceStatus>) -> String {
    match connection.map_or(ConnectionState::StandAlone, |c| c.connection_state) {
        ConnectionState::Connecting => "WFConnection".to_owned(),
        ConnectionState::Connected => match peer.map(|p| p.replication_state) {
            Some(ReplicationState::Off | ReplicationState::Established) | None => "Connected".to_owned(),
            Some(replication) => replication.to_string(),
        },
        other => other.to_string(),
    }
}

/// Whether I/O is held, and who pauses a resync.
fn marks(resource: &ResourceStatus, peer: Option<&PeerDeviceStatus>, log_held: bool) -> String {
    let suspended = resource.suspended_user
        || resource.suspended_no_data
        || resource.suspended_fencing
        || resource.suspended_quorum;
    let paused = peer.map_or_default(|p| p.resync_suspended);
    let mark = |on, mark| if on { mark } else { '-' };
    let all = [
        if suspended { 's' } else { 'r' },
        mark(paused.dependency, 'a'),
        mark(paused.peer, 'p'),
        mark(paused.user, 'u'),
        '-',
        mark(log_held, 's'),
    ];
    all.iter().collect()
}

/// How far a resync or verify is, in KiB, and how long it will take.
fn resync(peer: &PeerDeviceStatus) -> Option<String> {
    let (done, all) = done_of_all(peer)?;
    let permille = (done * 1000).checked_div(all).unwrap_or(1000);
    let full = (BAR * usize::try_from(permille).unwrap_or(0) / 1000).min(BAR - 1);
    let mut out = format!(
        "\t[{}>{}] sync'ed:{:5.1}% ({}/{})K\n",
        "=".repeat(full),
        ".".repeat(BAR - 1 - full),
        super::float(permille) / 10.0,
        (all - done) / 2,
        all / 2,
    );
    let seconds = ms_left(peer)? / 1000;
    let speed = peer.sync.map(|s| (s.rs_db1_sectors * 500).checked_div(s.rs_dt1_ms).unwrap_or(0))?;
    let time = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    let _ = writeln!(out, "\tfinish: {}:{:02}:{:02} speed: {speed} ({speed}) K/sec", time.0, time.1, time.2);
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proc_drbd::parse;

    /// As recorded from 8.4.11, but for the counters that only a kernel has.
    const RECORDED: &str = " 0: cs:WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C r-----\n    \
        ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:16\n \
        1: cs:StandAlone ro:Secondary/Unknown ds:Inconsistent/DUnknown   r-----\n    \
        ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:4056\n \
        2: cs:Ahead ro:Primary/Secondary ds:UpToDate/Consistent A r-----\n    \
        ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:3984\n\
        10: cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r-----\n    \
        ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:0\n";

    #[test]
    fn what_was_read_from_84_is_written_as_it_was() {
        let read = |minor: u32, protocol| {
            let mut r = parse(RECORDED, &format!("r{minor}"), &[minor]).unwrap().unwrap();
            (r.drbd8, r.write_ordering) = (protocol, crate::WriteOrdering::Flush);
            r
        };
        let all = [read(10, Some('C')), read(0, Some('C')), read(1, Some(' ')), read(2, Some('A'))];
        assert_eq!(drbd8_volumes(&all), RECORDED);
        assert_eq!(drbd8_volumes(&[read(0, None)]), "");
    }

    #[test]
    fn a_resync_has_a_bar() {
        let mut r = parse(
            " 1: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r----- oos:1024\n",
            "r",
            &[1],
        );
        let peer = &mut r.as_mut().unwrap().as_mut().unwrap().connections[0].peer_devices[0];
        peer.sync = Some(crate::SyncDetails {
            rs_total: 8192,
            rs_dt_start_ms: 1000,
            rs_paused_ms: 0,
            rs_dt0_ms: 1000,
            rs_db0_sectors: 1000,
            rs_dt1_ms: 1000,
            rs_db1_sectors: 1024,
            rs_failed: 0,
            rs_same_csum: 0,
            want: 0.0,
            verify: None,
        });
        assert_eq!(
            resync(peer).unwrap(),
            "\t[===============>....] sync'ed: 75.0% (1024/4096)K\n\tfinish: 0:00:02 speed: 512 (512) K/sec\n"
        );
    }
}
