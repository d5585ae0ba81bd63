//! Remembers that a service has failed to start on a node, until it has run there.

use anyhow::Result;
use palisade_node::service::failed_starts::{PREFIX, current};
use palisade_node::service::in_cluster::Service;
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::Status;
use palisade_ui::Errors;

use super::Control;
use crate::pacemaker::Pacemaker;

/// Adds and removes records to match a status.
pub fn update(pacemaker: Pacemaker<'_>, service: &Service, status: &Status) -> Result<()> {
    let now = current(service, status);
    for (node, why) in now.iter().filter(|(node, why)| service.failed_starts.get(*node) != Some(why)) {
        service.set_meta(pacemaker, &format!("{PREFIX}{node}"), Some(why))?;
    }
    let mut outdated = service.failed_starts.keys().filter(|node| !now.contains_key(*node));
    outdated.try_for_each(|node| forget(pacemaker, service, node))
}

pub fn forget(pacemaker: Pacemaker<'_>, service: &Service, node: &str) -> Result<()> {
    service.set_meta(pacemaker, &format!("{PREFIX}{node}"), None)
}

/// Each manager runs this more often than failures expire.
pub fn update_all(pacemaker: Pacemaker<'_>, cib: &Cib, services: &[Service]) -> Result<()> {
    let is_fail_count = |one: &Element| one.get("name").is_some_and(|name| name.starts_with("fail-count-"));
    let has_work =
        cib.root().walk().any(is_fail_count) || services.iter().any(|one| !one.failed_starts.is_empty());
    let Some(status) = has_work.then(|| pacemaker.quorate_status().ok()).flatten() else { return Ok(()) };
    services.iter().filter_map(|one| update(pacemaker, one, &status).err()).collect::<Errors>().check()
}
