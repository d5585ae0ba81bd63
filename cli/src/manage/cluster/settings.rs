//! Settings of Pacemaker with which a service would not fail over, or not safely. An administrator may change them at any time.

use palisade_pacemaker::cib::Cib;

use super::fencing;
use crate::manage::pacemaker::{is_fence_device, meta, primitives};

/// The first such setting, with its fix.
pub fn obstacle(cib: &Cib) -> Option<&'static str> {
    let is_started =
        |device| meta(device, "target-role").is_none_or(|role| !role.eq_ignore_ascii_case("stopped"));
    if cib.property("maintenance-mode").is_some() && cib.switch("maintenance-mode") {
        Some("Pacemaker is in maintenance mode; end it with 'crm_attribute -n maintenance-mode -D'")
    } else if !cib.switch("stonith-enabled") {
        Some("fencing is disabled; run 'crm_attribute -n stonith-enabled -v true'")
    } else if !fencing::has_watchdog(cib)
        && !primitives(cib).any(|one| is_fence_device(one) && is_started(one))
    {
        Some("no fence device is enabled; see 'crm_mon -1r'")
    } else {
        ignores_quorum(cib)
    }
}

/// Two nodes have quorum on their own anyway.
pub fn ignores_quorum(cib: &Cib) -> Option<&'static str> {
    (cib.property("no-quorum-policy") == Some("ignore") && cib.nodes().count() > 2).then_some(
        "with no-quorum-policy=ignore, an isolated node fences all others; run 'crm_attribute -n no-quorum-policy -v stop'",
    )
}
