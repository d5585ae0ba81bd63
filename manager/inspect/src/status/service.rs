//! The state of a service, as a row of `palisade status` and `palisade service list`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use palisade_node::service::failed_starts;
use palisade_node::service::in_cluster::Service;
use palisade_pacemaker::status::Status;
use serde::{Deserialize, Serialize};

use super::Health;

/// A service and its state, also for `palisade status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    pub name: String,
    pub kind: String,
    pub state: String,
    pub node: Option<String>,
    pub address: Option<IpAddr>,
    pub mount: Option<String>,
    pub replicas: Vec<String>,
    /// The replicas whose node is offline, in maintenance, or banned by a constraint.
    pub unavailable: Vec<String>,
    /// The other replicas on which it has failed, or on which Pacemaker does not run its volume.
    pub failed: Vec<String>,
    /// The replicas on which its last start failed, each with the reason.
    #[serde(default, rename = "failed-starts")]
    pub failed_starts: BTreeMap<String, String>,
}

impl Row {
    pub fn health(&self) -> Health {
        match &*self.state {
            "running" if !self.failed.is_empty() || !self.unavailable.is_empty() => Health::Warning,
            "running" | "stopped" => Health::Ok,
            "starting" | "stopping" => Health::Warning,
            _ => Health::Critical,
        }
    }
}

pub fn row(service: Service, status: &Status) -> Row {
    let node = service.runs_on(status).filter(|_| status.has_quorum).map(str::to_owned);
    let is_changing =
        status.instances.iter().any(|instance| service.has(&instance.id) && !instance.is_settled);
    let state = match (service.is_stopped, service.is_active(status)) {
        _ if !status.has_quorum => "unknown",
        (true, true) => "stopping",
        (true, false) => "stopped",
        _ if node.is_some() => "running",
        _ if status.nodes.iter().any(|node| node.is_unclean) => "fencing",
        _ if service.failures(status).next().is_some() => "failed",
        (false, is_active) if is_active || is_changing => "starting",
        _ => "down",
    };
    let is_available = |name: &&String| status.is_available(name) && !service.banned.contains(name);
    let unavailable = service.replicas.iter().filter(|name| !is_available(name)).cloned().collect();
    let has_failed = |name: &&String| {
        let mut failures = service.failures(status).filter(|one| one.node == **name);
        // Pacemaker has recovered the volume from any other failure if it runs there.
        failures.any(|one| one.resource != service.replica)
            || node.is_some() && !status.active(&service.replica).any(|one| one.node.as_ref() == Some(name))
    };
    let failed = service.replicas.iter().filter(is_available).filter(has_failed).cloned().collect();
    let failed_starts = failed_starts::current(&service, status);
    let Service { name, kind, address, mount, replicas, .. } = service;
    Row {
        name,
        kind,
        state: state.to_owned(),
        node,
        address,
        mount,
        replicas,
        unavailable,
        failed,
        failed_starts,
    }
}
