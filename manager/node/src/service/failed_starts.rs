//! The nodes on which a service has failed to start, as the CIB has them.

use std::collections::BTreeMap;

use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::Status;

use super::in_cluster::Service;

/// The name of the node follows.
pub const PREFIX: &str = "palisade-failed-start-";

/// The recorded reasons, by node.
pub fn of(group: &Element) -> BTreeMap<String, String> {
    let read = |pair: &Element| {
        Some((pair.get("name")?.strip_prefix(PREFIX)?.to_owned(), pair.get("value")?.to_owned()))
    };
    group.named("meta_attributes").flat_map(|set| &set.children).filter_map(read).collect()
}

/// The reasons that apply now, whether they are recorded yet or not.
pub fn current(service: &Service, status: &Status) -> BTreeMap<String, String> {
    let mut all = service.failed_starts.clone();
    for one in service.failures(status) {
        if one.action == "start" && service.members.contains(&one.resource) {
            all.insert(one.node.clone(), format!("{}: {}", one.resource, one.reason.trim_end_matches('.')));
        }
    }
    all.retain(|node, _| service.replicas.contains(node) && service.runs_on(status) != Some(node));
    all
}
