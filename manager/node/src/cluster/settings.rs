//! Settings of Pacemaker with which a service would not fail over, or not safely. An administrator may change them at any time.

use std::collections::BTreeMap;

use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::Status;

use crate::cib::{self, is_fence_device, meta, primitives};

/// The first such setting, with its fix.
pub fn obstacle(cib: &Cib) -> Option<&'static str> {
    if cib.is_on("maintenance-mode") {
        Some("Pacemaker is in maintenance mode; end it with 'crm_attribute -n maintenance-mode -D'")
    } else if !cib.switch("stonith-enabled") {
        Some("fencing is disabled; run 'crm_attribute -n stonith-enabled -v true'")
    } else if !cib::has_watchdog(cib) && enabled_devices(cib).next().is_none() {
        Some("no fence device is enabled; see 'crm_mon -1r'")
    } else {
        ignores_quorum(cib)
    }
}

fn enabled_devices(cib: &Cib) -> impl Iterator<Item = &Element> {
    let is_enabled =
        |device| meta(device, "target-role").is_none_or(|role| !role.eq_ignore_ascii_case("stopped"));
    primitives(cib).filter(move |one| is_fence_device(one) && is_enabled(one))
}

/// The nodes that no device could power off, each with the reason. `fence_palisade` has its own rehearsal.
pub fn unfenceable(cib: &Cib, status: &Status) -> BTreeMap<String, String> {
    let covers = |device: &Element, node: &str| {
        let lists = ["pcmk_host_list", "pcmk_host_map"].map(|name| cib.parameter(device, name));
        let mut entries = lists.iter().flatten().flat_map(|list| list.split([' ', ',', ';']));
        lists == [None, None]
            || entries.any(|entry| {
                entry.split([':', '=']).next().is_some_and(|name| name.eq_ignore_ascii_case(node))
            })
    };
    let failure = |device: &Element| {
        let id = device.id().filter(|_| device.get("type") != Some(cib::FENCE_AGENT))?;
        let last = status.failures.iter().rfind(|one| one.resource == id)?;
        let has_recovered = status.active(id).any(|one| one.is_settled);
        (!has_recovered).then(|| {
            format!(
                "the fence device {id} has failed on {}; repair it, and run 'crm_resource --cleanup -r {id}'",
                last.node
            )
        })
    };
    let of = |node: &String| {
        let failures: Vec<String> =
            enabled_devices(cib).filter(|device| covers(device, node)).map(failure).collect::<Option<_>>()?;
        Some((
            node.clone(),
            failures.into_iter().next().unwrap_or_else(|| format!("no enabled fence device lists {node}")),
        ))
    };
    let needs_devices = cib.switch("stonith-enabled") && !cib::has_watchdog(cib);
    status.nodes.iter().filter(|_| needs_devices).filter_map(|node| of(&node.name)).collect()
}

/// Two nodes have quorum on their own anyway.
pub fn ignores_quorum(cib: &Cib) -> Option<&'static str> {
    (cib.property("no-quorum-policy") == Some("ignore") && cib.nodes().count() > 2).then_some(
        "with no-quorum-policy=ignore, an isolated node fences all others; run 'crm_attribute -n no-quorum-policy -v stop'",
    )
}
