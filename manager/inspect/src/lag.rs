//! Describes how far an asynchronous replica is behind.

use std::time::Duration;

use palisade_control::{ConnectionState, DeviceStatus, DiskState, LagStatus, ResourceStatus};
use palisade_os::clock::unix_seconds;
use palisade_os::human;
use palisade_plan::health::{has_quorum, is_up_to_date};

/// Whether a promotion would find a crash-consistent image.
pub fn has_image(resource: &ResourceStatus, device: &DeviceStatus) -> bool {
    device.disk_state > DiskState::Inconsistent
        || resource.obstacles.undo.get(&device.volume).is_some_and(|undo| undo.has_image)
}

/// What an asynchronous replica says of itself. The others cannot know that it was restored.
pub fn own(resource: &ResourceStatus) -> Option<&LagStatus> {
    let own = resource.lags().filter(|lag| lag.node == resource.node_id);
    own.min_by_key(|lag| (!lag.restored, lag.complete_at))
}

/// Combines what a holder has `told` with what the disconnected replica knows. Neither notices a restore until they connect,
/// but the replica's own time is restored with its image. Times are too coarse to rule out a restore, so nobody knows that it
/// lacks nothing.
pub fn while_apart(told: LagStatus, own: Option<&LagStatus>) -> LagStatus {
    let older = own.filter(|own| own.complete_at < told.complete_at).unwrap_or(&told);
    LagStatus { bytes: told.bytes.filter(|bytes| *bytes > 0), ..*older }
}

/// Whether two sites each claim the volume. `stray` was restored or promoted by force, and `holder`, which counts it as
/// asynchronous, is not connected to it.
pub fn are_rivals(holder: &ResourceStatus, stray: &ResourceStatus) -> bool {
    let claims = |state: &ResourceStatus| state.is_guaranteed() && has_quorum(state) && is_up_to_date(state);
    let mut connected =
        holder.connections.iter().filter(|peer| peer.connection_state == ConnectionState::Connected);
    claims(holder)
        && claims(stray)
        && holder.lags().any(|lag| lag.node == stray.node_id)
        && !connected.any(|peer| peer.peer_node_id == stray.node_id)
}

/// What a forced promotion of `node` gives up.
pub fn loss(node: &str, lag: Option<&LagStatus>) -> String {
    let time = |at: u64| {
        let ago = human::duration(Duration::from_secs(unix_seconds().saturating_sub(at)));
        Some(format!("{} ({ago} ago)", jiff::Timestamp::from_second(at.try_into().ok()?).ok()?))
    };
    let mut text = match lag.and_then(|lag| lag.complete_at).and_then(time) {
        Some(time) => format!("{node} has all writes up to {time}; later ones may be lost."),
        None if lag.is_some_and(|lag| lag.restored) => format!(
            "{node} was restored from an older copy, or has begun to discard its data; any later write may be lost."
        ),
        None => format!("{node} may lack writes, and there is no record of when it last had them all."),
    };
    if let Some(bytes) = lag.and_then(|lag| lag.bytes).filter(|bytes| *bytes > 0) {
        text += &format!(" It was last known to lack at least {}.", human::size(bytes));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disconnected_replica_is_never_shown_to_lack_nothing() {
        let at = |time, bytes| LagStatus { complete_at: Some(time), bytes, ..LagStatus::default() };
        for (own, expected) in [(90, 90), (100, 100), (110, 100)] {
            let own = at(own, None);
            assert_eq!(while_apart(at(100, Some(0)), Some(&own)), at(expected, None));
            assert_eq!(while_apart(at(100, Some(4096)), Some(&own)), at(expected, Some(4096)));
        }
    }
}
