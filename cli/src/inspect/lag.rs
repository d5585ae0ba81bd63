//! Describes how far an asynchronous replica is behind.

use std::time::Duration;

use palisade_control::{DeviceStatus, DiskState, LagStatus, ResourceStatus};
use palisade_os::clock::unix_seconds;
use palisade_os::human;

/// Whether a promotion would find a crash-consistent image.
pub fn has_image(resource: &ResourceStatus, device: &DeviceStatus) -> bool {
    device.disk_state > DiskState::Inconsistent
        || resource.obstacles.undo.get(&device.volume).is_some_and(|undo| undo.has_image)
}

/// What a forced promotion of `node` gives up.
pub fn loss(node: &str, lag: Option<&LagStatus>) -> String {
    let time = |at: u64| {
        let ago = human::duration(Duration::from_secs(unix_seconds().saturating_sub(at)));
        Some(format!("{} ({ago} ago)", jiff::Timestamp::from_second(at.try_into().ok()?).ok()?))
    };
    let mut text = match lag.and_then(|lag| lag.complete_at).and_then(time) {
        Some(time) => format!("{node} has all writes up to {time}; later ones may be lost."),
        None => format!("{node} may lack writes, and there is no record of when it last had them all."),
    };
    if let Some(bytes) = lag.and_then(|lag| lag.bytes).filter(|bytes| *bytes > 0) {
        text += &format!(" It was last known to lack at least {}.", human::size(bytes));
    }
    text
}
