//! Formats the progress of a resync or verify.

use std::time::Duration;

use palisade_control::render::{done_of_all, ms_left};
use palisade_control::{ConnectionStatus, PeerDeviceStatus};
use palisade_os::human;

/// How far a resync or verify is, in per cent, and how long it will take at its speed so far.
fn how_far(device: &PeerDeviceStatus) -> (u64, Option<String>) {
    let (done, all) = done_of_all(device).unwrap_or_default();
    let percent = (done * 100).checked_div(all).unwrap_or(100).min(100);
    (percent, ms_left(device).map(|left| human::duration(Duration::from_millis(left))))
}

fn what_runs(device: &PeerDeviceStatus) -> &'static str {
    if device.sync.is_some_and(|sync| sync.verify.is_some()) { "verify" } else { "resync" }
}

/// A resync or verify in a few words.
#[must_use]
pub fn progress(peer: &ConnectionStatus, device: &PeerDeviceStatus) -> String {
    let (percent, left) = how_far(device);
    let left = left.map_or_else(String::new, |left| format!(", {left} left"));
    format!("{} with {}: {percent} %{left}", what_runs(device), peer.name)
}

/// The same where there is little room.
pub(super) fn progress_short(peer: &ConnectionStatus, device: &PeerDeviceStatus) -> String {
    let (percent, left) = how_far(device);
    let left = left.map_or_else(String::new, |left| format!(", {left}"));
    format!("{}: {} {percent} %{left}", peer.name, what_runs(device))
}
