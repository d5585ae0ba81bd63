//! The core's state in the model that clients know (`palisade-control`).

use palisade_control::{
    ConnectionState, ConnectionStatus, DeviceStatistics, DeviceStatus, DiskState, Guarantee, Obstacles,
    PeerDeviceStatus, ReplicationState, ResourceStatus, ResyncSuspended, Role, RosterStatus, SyncDetails,
    VerifyDetails, WriteOrdering,
};
use palisade_core::status as core;
use palisade_core::types::NodeMask;
use palisade_wire::enums as wire;

/// Both models spell the states alike.
fn named<T: std::str::FromStr>(name: &impl ToString, otherwise: T) -> T {
    name.to_string().parse().unwrap_or(otherwise)
}

fn role(r: wire::Role) -> Role {
    named(&r, Role::Unknown)
}

fn disk(d: wire::DiskState) -> DiskState {
    named(&d, DiskState::DUnknown)
}

/// A connection's state.
#[must_use]
pub fn connection_state(state: wire::ConnState) -> ConnectionState {
    named(&state, ConnectionState::StandAlone)
}

/// What the core shows of a resource. The core knows of no users, devices and paths: those are for the caller to add.
#[must_use]
pub fn resource(name: &str, node_id: i32, status: &core::Status) -> ResourceStatus {
    let state = &status.state;
    let peers = |matches: fn(&core::ConnectionStatus) -> bool| {
        status.connections.iter().filter(|c| matches(c)).map(|c| c.peer.get().into()).collect()
    };
    ResourceStatus {
        name: name.to_owned(),
        node_id,
        role: role(status.role),
        suspended_user: state.susp_user,
        suspended_no_data: state.susp_nod,
        suspended_fencing: state.susp_fen,
        suspended_quorum: state.susp_quorum,
        force_io_failures: state.fail_io,
        write_ordering: WriteOrdering::None,
        devices: status.devices.iter().map(|d| device_status(d, state.suspended())).collect(),
        connections: status.connections.iter().map(connection_status).collect(),
        history: None,
        obstacles: Box::new(Obstacles {
            rosters: status.devices.iter().filter_map(roster).collect(),
            verify_differences: peers(|c| c.peer_devices.iter().any(|p| p.has_verify_marks)),
            unrelated: peers(|c| c.unrelated),
            discard_pending: peers(|c| c.discard_pending),
            ..Obstacles::default()
        }),
        drbd8: None,
    }
}

fn roster(d: &core::DeviceStatus) -> Option<(u16, RosterStatus)> {
    let Some(core::RosterState::InForce(view)) = d.roster else { return None };
    let ids = |nodes: NodeMask| nodes.iter().map(|n| n.get().into()).collect();
    let roster = RosterStatus {
        holders: ids(view.holders),
        usable: ids(view.usable),
        abstaining: ids(view.abstaining),
        restored: ids(view.restored),
        unwritable: ids(view.unwritable),
        unconfigured: ids(view.unconfigured),
        diverged: ids(view.diverged),
        newest: view.newest.map(|n| n.get().into()),
        deposed: view.deposed,
        awaits_unflushed: view.awaits_unflushed,
        needs_fence: view.needs_fence,
        record: view.record.map(Into::into),
        lags: d.lags.iter().map(lag).collect(),
    };
    Some((d.vnr.0, roster))
}

fn lag(lag: &core::Lag) -> palisade_control::LagStatus {
    // An age is rounded down, is sampled every second on each side, and counts from the end of an epoch.
    const UNCERTAINTY_SECONDS: u64 = 4;
    let before = |age: std::time::Duration| (age + lag.silence).as_secs() + UNCERTAINTY_SECONDS;
    palisade_control::LagStatus {
        node: lag.node.get().into(),
        bytes: lag.bytes,
        seconds: lag.age.map(|age| age.as_secs()),
        complete_at: lag.age.map(|age| palisade_os::clock::unix_seconds().saturating_sub(before(age))),
        restored: lag.restored,
    }
}

fn guarantee(roster: core::RosterState) -> Guarantee {
    match roster {
        core::RosterState::InForce(_) => Guarantee::InForce,
        core::RosterState::UnsuitableOptions => Guarantee::UnsuitableOptions,
        core::RosterState::UnsuitablePeer(peer) => Guarantee::UnsuitablePeer(peer.get().into()),
        core::RosterState::UnsuitableMetadata => Guarantee::UnsuitableMetadata,
        core::RosterState::Waiting => Guarantee::Waiting,
    }
}

fn device_status(d: &core::DeviceStatus, suspended: bool) -> DeviceStatus {
    DeviceStatus {
        volume: d.vnr.0,
        minor: d.minor,
        disk_state: disk(d.disk),
        client: d.client,
        open: Some(false),
        quorum: d.quorum,
        backing_dev: None,
        scrub: None,
        guarantee: Some(d.roster.map_or(Guarantee::Disabled, guarantee)),
        statistics: Some(DeviceStatistics {
            size: d.size_kib,
            read: d.read_kib,
            written: d.written_kib,
            al_writes: d.al_writes,
            bm_writes: d.bm_writes,
            upper_pending: d.upper_pending.into(),
            lower_pending: d.lower_pending.into(),
            al_suspended: false,
            blocked_upper: suspended,
            blocked_lower: false,
        }),
    }
}

fn connection_status(c: &core::ConnectionStatus) -> ConnectionStatus {
    ConnectionStatus {
        peer_node_id: c.peer.get().into(),
        name: c.name.clone(),
        connection_state: connection_state(c.cstate),
        waits_for: c.waits_for.map(|what| what.as_str().to_owned()),
        split_brain: false,
        congested: c.peer_devices.iter().any(|p| p.repl == wire::ReplState::Ahead),
        peer_role: role(c.peer_role),
        tls: None,
        tls_trouble: None,
        ap_in_flight: Some(c.ap_in_flight_kib * 2),
        rs_in_flight: Some(c.rs_in_flight_kib * 2),
        paths: None,
        peer_devices: c.peer_devices.iter().map(peer_device_status).collect(),
    }
}

fn peer_device_status(p: &core::PeerDeviceStatus) -> PeerDeviceStatus {
    PeerDeviceStatus {
        volume: p.vnr.0,
        replication_state: named(&p.repl, ReplicationState::Off),
        peer_disk_state: disk(p.pdsk),
        peer_client: p.client,
        resync_suspended: ResyncSuspended {
            user: p.pause.user,
            peer: p.pause.peer,
            dependency: p.pause.after(),
            max_parallel: false,
        },
        received: p.received_kib,
        sent: p.sent_kib,
        out_of_sync: p.out_of_sync_kib,
        pending: p.pending.into(),
        unacked: p.unacked.into(),
        resync_done_percent: None,
        stable: p.stable,
        sync: sync_details(p),
    }
}

/// Progress of a running resync or verify. Both windows for the rate reach back to its start.
fn sync_details(p: &core::PeerDeviceStatus) -> Option<SyncDetails> {
    use wire::ReplState::{PausedSyncS, PausedSyncT, SyncSource, SyncTarget};
    let details = |total: u64, done: u64, ms: u64| SyncDetails {
        rs_total: total,
        rs_dt_start_ms: ms,
        rs_paused_ms: 0,
        rs_dt0_ms: ms,
        rs_db0_sectors: done,
        rs_dt1_ms: ms,
        rs_db1_sectors: done,
        rs_failed: p.resync_failed_kib * 2,
        rs_same_csum: p.resync_equal_kib * 2,
        want: 0.0,
        verify: None,
    };
    if let Some(v) = &p.verify {
        let verify = VerifyDetails {
            ov_start_sector: v.start,
            ov_stop_sector: v.stop,
            ov_position: v.position,
            ov_left: v.left,
            ov_skipped: v.skipped,
        };
        let done = v.total.saturating_sub(v.left);
        return Some(SyncDetails { verify: Some(verify), ..details(v.total, done, v.ms) });
    }
    matches!(p.repl, SyncSource | SyncTarget | PausedSyncS | PausedSyncT).then(|| {
        let done = p.resync_total_kib.saturating_sub(p.out_of_sync_kib) * 2;
        details(p.resync_total_kib * 2, done, p.resync_ms)
    })
}
