//! `/proc/drbd` of 8.4: the only source a handler may use there, because the kernel holds the netlink lock
//! while it waits for the handler (`spec/fence-peer.md` §5).

use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::kernel_text::ParseError;
use crate::{
    ConnectionState, ConnectionStatus, DeviceStatus, DiskState, PeerDeviceStatus, ReplicationState,
    ResourceStatus, Role,
};

/// Most bytes read of it.
const BYTES_MAX: u64 = 4 << 20;

/// `/proc/drbd`, or the file that `PALISADE_PROC_DRBD` names in its place (for tests).
pub(crate) fn path() -> PathBuf {
    let other = std::env::var_os("PALISADE_PROC_DRBD").filter(|value| !value.is_empty());
    other.map_or_else(|| PathBuf::from("/proc/drbd"), PathBuf::from)
}

/// The text, if the module is loaded.
pub(crate) fn read(path: &Path) -> Option<String> {
    palisade_os::file::read_text(path, BYTES_MAX)
}

/// Whether the text is that of an 8.x module.
pub(crate) fn is_84(text: &str) -> bool {
    text.lines().next().is_some_and(|l| l.trim_start_matches("version:").trim().starts_with("8."))
}

/// State of the resource whose volumes have these minors, in this order; `None` if one of them is not configured. The
/// error names the line that is not understood.
pub(crate) fn parse(
    text: &str,
    resource: &str,
    minors: &[u32],
) -> Result<Option<ResourceStatus>, ParseError> {
    let mut found = Vec::new();
    for (volume, minor) in (0u16..).zip(minors) {
        let prefix = format!("{minor}:");
        let mut lines = text.lines().map(str::trim).skip_while(|line| !line.starts_with(&prefix));
        if let Some(line) = lines.next().filter(|line| !line.contains("cs:Unconfigured")) {
            let counters = lines.next().filter(|line| line.starts_with("ns:")).unwrap_or_default();
            found.push(
                volume_of(line, counters, volume, *minor)
                    .ok_or_else(|| ParseError::Line(line.to_string()))?,
            );
        }
    }
    // Without one volume the state would look as if all disks of the resource were good.
    if found.is_empty() || found.len() < minors.len() {
        return Ok(None);
    }
    Ok(Some(resource_of(resource, found)))
}

struct Volume {
    device: DeviceStatus,
    peer: PeerDeviceStatus,
    connection: ConnectionState,
    roles: (Role, Role),
}

/// `N: cs:CONNECTION ro:OWN/PEER ds:OWN/PEER PROTOCOL FLAGS`, and the line with the counters.
fn volume_of(line: &str, counters: &str, volume: u16, minor: u32) -> Option<Volume> {
    let words = || line.split_ascii_whitespace().chain(counters.split_ascii_whitespace());
    let field = |key: &str| words().find_map(|word| word.strip_prefix(key));
    let connected = field("cs:")?;
    let replication = ReplicationState::from_str(connected).ok();
    let connection = match connected {
        "WFConnection" | "WFReportParams" => ConnectionState::Connecting,
        "Connected" => ConnectionState::Connected,
        other => match replication {
            Some(_) => ConnectionState::Connected,
            None => other.parse().ok()?,
        },
    };
    let (own_role, peer_role) = pair(field("ro:")?)?;
    let (own_disk, peer_disk) = pair::<DiskState>(field("ds:")?)?;
    let established =
        matches!(connection, ConnectionState::Connected).then_some(ReplicationState::Established);
    Some(Volume {
        device: DeviceStatus::new(volume, minor, own_disk),
        peer: PeerDeviceStatus {
            out_of_sync: field("oos:").and_then(|number| number.parse().ok()).unwrap_or(0),
            ..PeerDeviceStatus::new(
                volume,
                replication.or(established).unwrap_or(ReplicationState::Off),
                peer_disk,
            )
        },
        connection,
        roles: (own_role, peer_role),
    })
}

fn pair<T: FromStr>(text: &str) -> Option<(T, T)> {
    let (own, peer) = text.split_once('/')?;
    Some((own.parse().ok()?, peer.parse().ok()?))
}

/// 8.4 has one peer, but shows role and connection for each volume. One Primary volume makes the resource Primary; of
/// the connections, the least connected one counts.
fn resource_of(name: &str, volumes: Vec<Volume>) -> ResourceStatus {
    let primary = |pick: fn(&Volume) -> Role| {
        let mut roles = volumes.iter().map(pick);
        let first = roles.clone().next().unwrap_or(Role::Unknown);
        if roles.any(|role| role == Role::Primary) { Role::Primary } else { first }
    };
    let (role, peer_role) = (primary(|v| v.roles.0), primary(|v| v.roles.1));
    let connection = volumes.iter().map(|v| v.connection).min().unwrap_or(ConnectionState::StandAlone);
    let (devices, peer_devices) = volumes.into_iter().map(|v| (v.device, v.peer)).unzip();
    ResourceStatus {
        devices,
        connections: vec![ConnectionStatus {
            peer_devices,
            ..ConnectionStatus::new(-1, String::new(), connection, peer_role)
        }],
        ..ResourceStatus::new(name.to_owned(), -1, role)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As recorded from 8.4.11.
    const RECORDED: &str = "version: 8.4.11 (api:1/proto:86-101)\nsrcversion: F73C670A7EC572DB9CF3E5B \n \
        0: cs:WFConnection ro:Primary/Unknown ds:UpToDate/DUnknown C r-----\n    \
        ns:4068 nr:0 dw:28 dr:4056 al:9 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:16\n \
        1: cs:SyncSource ro:Primary/Secondary ds:UpToDate/Inconsistent C r-----\n    ns:140 nr:0\n \
        2: cs:Unconfigured\n10: cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r-----\n";

    #[test]
    fn minors_are_found_exactly() {
        assert!(is_84(RECORDED) && !is_84("version: 9.2.18 (api:2/proto:118-124)\n"));
        let r = parse(RECORDED, "r0", &[0, 1]).unwrap().unwrap();
        assert_eq!((r.role, r.devices.len(), r.devices[1].minor), (Role::Primary, 2, 1));
        let c = &r.connections[0];
        assert_eq!((c.connection_state, c.peer_devices[0].out_of_sync), (ConnectionState::Connecting, 16));
        assert_eq!(c.peer_devices[0].peer_disk_state, DiskState::DUnknown);
        assert_eq!(c.peer_devices[1].replication_state, ReplicationState::SyncSource);
        let ten = parse(RECORDED, "r10", &[10]).unwrap().unwrap();
        assert_eq!(ten.connections[0].connection_state, ConnectionState::Connected);
        assert_eq!(ten.connections[0].peer_role, Role::Primary);
    }

    #[test]
    fn what_is_not_configured_or_not_understood_is_no_state() {
        for minors in [&[2][..], &[7], &[0, 2], &[]] {
            assert_eq!(parse(RECORDED, "r0", minors).unwrap(), None, "{minors:?}");
        }
        assert!(parse(" 0: cs:Weird ro:Primary/Unknown ds:UpToDate/DUnknown\n", "r0", &[0]).is_err());
        assert!(parse(" 0: cs:Connected\n", "r0", &[0]).is_err());
    }
}
