//! The systemd unit of the sentinel.

use crate::tool;

const UNIT: &str = "palisade-sentinel.service";

pub fn is_missing() -> bool {
    tool::has_systemd() && !tool::unit_is("is-active", UNIT)
}

pub fn is_masked() -> bool {
    tool::run("systemctl", &["show", "--value", "--property=LoadState", UNIT])
        .is_ok_and(|state| state.trim() == "masked")
}

/// Starts the sentinel unless it runs. Pacemaker unfences each node that joins, so this reaches every node.
pub fn start() {
    if is_missing() {
        // An administrator may have masked it.
        let _ = tool::run("systemctl", &["start", "--no-block", UNIT]);
    }
}
