//! Remembers that a database has data outside its volume, because an unmounted volume does not show it.

use std::time::Duration;

use anyhow::Result;
use palisade_node::filesystem::is_mount_point;
use palisade_node::message::{Facts, Task};
use palisade_node::service::in_cluster::Service;
use palisade_node::service::outside::ATTRIBUTE;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_os::parallel::in_background;
use palisade_ui::Errors;

use super::Control;
use crate::nodes::Node;
use crate::pacemaker::Pacemaker;

/// A file system that hangs may be the reason for a stop.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the node that runs the service, and returns its finding. Without an answer, the last record stands.
pub fn record(pacemaker: Pacemaker<'_>, service: &Service, node: &str) -> Result<Option<String>> {
    if !service.is_database() {
        return Ok(None);
    }
    let (host, task) = (node.to_owned(), Task::Inspect { name: service.name.clone(), disk: None });
    let answer = in_background(move || Node::connect(&host, CONNECT_TIMEOUT)?.request::<Facts>(&task));
    let Ok(Ok(Facts { is_mounted: true, data_outside, .. })) = answer.recv_timeout(TIMEOUT) else {
        return Ok(None);
    };
    let wanted = data_outside.as_ref().map(|_| node);
    if wanted != service.data_outside_on.as_deref() {
        service.set_meta(pacemaker, ATTRIBUTE, wanted)?;
    }
    Ok(data_outside)
}

/// For the services that are mounted on this node. Pacemaker may stop them at any time.
pub fn record_local(pacemaker: Pacemaker<'_>, services: &[Service]) -> Result<()> {
    let local =
        services.iter().filter(|one| one.mount.as_ref().is_some_and(|at| is_mount_point(at.as_ref())));
    local.filter_map(|one| record(pacemaker, one, &palisade_os::hostname()).err()).collect::<Errors>().check()
}
