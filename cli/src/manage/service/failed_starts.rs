//! Remembers that a service has failed to start on a node, until it has run there.
//!
//! Pacemaker must forget a failure in order to retry, but the cause may remain. The records are meta attributes of the
//! service's group, so they end with it, and placement ignores them.

use std::collections::BTreeMap;

use anyhow::Result;
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::Status;

use super::Service;
use crate::manage::errors::Errors;
use crate::manage::pacemaker::{Pacemaker, Tool};
use crate::manage::remote::nodes::Node;

/// The name of the node follows.
const PREFIX: &str = "palisade-failed-start-";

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

/// Adds and removes records to match a status.
pub fn update(pacemaker: Pacemaker<'_>, service: &Service, status: &Status) -> Result<()> {
    let now = current(service, status);
    for (node, why) in now.iter().filter(|(node, why)| service.failed_starts.get(*node) != Some(why)) {
        edit(pacemaker, service, &["--set-parameter", &format!("{PREFIX}{node}"), "--parameter-value", why])?;
    }
    let mut outdated = service.failed_starts.keys().filter(|node| !now.contains_key(*node));
    outdated.try_for_each(|node| forget(pacemaker, service, node))
}

pub fn forget(pacemaker: Pacemaker<'_>, service: &Service, node: &str) -> Result<()> {
    edit(pacemaker, service, &["--delete-parameter", &format!("{PREFIX}{node}")])
}

fn edit(pacemaker: Pacemaker<'_>, service: &Service, change: &[&str]) -> Result<()> {
    pacemaker.run(Tool::CrmResource, &[&["--resource", &service.group, "--meta"], change].concat()).map(drop)
}

/// Each manager runs this more often than failures expire.
pub fn update_all() -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    // A node outside the cluster has nothing to record.
    let Ok(cib) = pacemaker.cib() else { return Ok(()) };
    let services = Service::all(&cib);
    let is_fail_count = |one: &Element| one.get("name").is_some_and(|name| name.starts_with("fail-count-"));
    let has_work =
        cib.root().walk().any(is_fail_count) || services.iter().any(|one| !one.failed_starts.is_empty());
    let Some(status) = has_work.then(|| pacemaker.quorate_status().ok()).flatten() else { return Ok(()) };
    services.iter().filter_map(|one| update(pacemaker, one, &status).err()).collect::<Errors>().check()
}
