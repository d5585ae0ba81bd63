//! Remembers that a database had data outside its volume when it was stopped, because an unmounted volume does not show it.

use std::time::Duration;

use anyhow::Result;
use palisade_node::message::{Facts, Task};
use palisade_node::service::in_cluster::Service;
use palisade_node::service::outside::ATTRIBUTE;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_os::parallel::in_background;
use palisade_ui::notice;

use super::Control;
use crate::nodes::Node;
use crate::pacemaker::Pacemaker;

/// A file system that hangs may be the reason for the stop.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Asks the node that runs the service. Without an answer, the last record stands.
pub fn record(pacemaker: Pacemaker<'_>, service: &Service, node: &str) -> Result<()> {
    if !matches!(service.kind.as_str(), "postgresql" | "mariadb") {
        return Ok(());
    }
    let (host, task) = (node.to_owned(), Task::Inspect { name: service.name.clone(), disk: None });
    let answer = in_background(move || Node::connect(&host, CONNECT_TIMEOUT)?.request::<Facts>(&task));
    let Ok(Ok(Facts { is_mounted: true, data_outside, .. })) = answer.recv_timeout(TIMEOUT) else {
        return Ok(());
    };
    if let Some(why) = &data_outside {
        notice(&format!("warning: {node}: {why}, so backups of '{}' lack that data", service.name));
    }
    match (data_outside, &service.data_outside_on) {
        (Some(_), _) => service.set_meta(pacemaker, ATTRIBUTE, Some(node)),
        (None, Some(_)) => service.set_meta(pacemaker, ATTRIBUTE, None),
        (None, None) => Ok(()),
    }
}
