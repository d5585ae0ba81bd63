//! What a node contributes to a failover, as far as only that node can tell. [`forecast`](super::forecast) combines it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;

use palisade_node::cib::CIB_BYTES_MAX;
use palisade_node::pacemaker::Call;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::requirements::{self, Findings, Question};
use palisade_node::{inventory, tool};
use palisade_os::child;
use palisade_os::parallel::parallel_map;
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::status::Status;
use palisade_volume::config::is_local;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

/// A service of which this node has a replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Replica {
    pub question: Question,
    pub findings: Findings,
    /// No interface with the network of the service's address has a carrier.
    pub lacks_link: bool,
}

pub fn replicas(cib: &Cib) -> BTreeMap<String, Replica> {
    let linked = inventory::linked_networks();
    let of = |service: Service| {
        let question = service.question(cib).ok()?;
        // A routed address belongs to no network of the node.
        let names_interface = service
            .members
            .iter()
            .any(|id| cib.resource(id).is_some_and(|one| cib.parameter(one, "nic").is_some()));
        let is_local_network =
            |ip: &_| !names_interface || inventory::networks().iter().any(|network| network.has(*ip));
        let lacks_link = service
            .address
            .filter(is_local_network)
            .is_some_and(|ip| !linked.iter().any(|network| network.has(ip)));
        Some((service.name, Replica { findings: requirements::readiness(&question), question, lacks_link }))
    };
    let own =
        Service::all(cib).into_iter().filter(|service| service.replicas.iter().any(|node| is_local(node)));
    parallel_map(own.collect(), of).into_iter().flatten().collect()
}

/// The services that Pacemaker would start nowhere if their node failed. Its own scheduler answers that, so every rule,
/// dependency, promotion score and fail count is covered.
pub fn stranded(cib: &Cib, status: &Status) -> BTreeSet<String> {
    let services = Service::all(cib);
    let mut stranded = BTreeSet::new();
    for node in services.iter().filter_map(|service| service.runs_on(status)).collect::<BTreeSet<_>>() {
        // A simulation that fails promises nothing.
        let after = simulate_loss(cib, node).unwrap_or_default();
        let stops =
            |service: &&Service| service.runs_on(status) == Some(node) && service.runs_on(&after).is_none();
        stranded.extend(services.iter().filter(stops).map(|service| service.name.clone()));
    }
    stranded
}

/// The result goes through a file, because the XML output of Pacemaker 3.0.0's `crm_simulate` lacks it.
fn simulate_loss(cib: &Cib, node: &str) -> Option<Status> {
    let file = private_file()?;
    let path = file.path().to_str()?;
    let args = ["--xml-pipe", "--simulate", "--quiet", "--save-output", path, "--node-fail", node];
    let command = child::Command::new("crm_simulate", args);
    let mut running = command.stdin(Stdio::piped()).start().ok()?;
    running.input(cib.root().to_xml());
    running.finish(tool::COMMAND_TIMEOUT).ok()?;
    status_in(file.path())
}

/// The status that a CIB describes. A live `crm_mon` would also wait for daemons that no failover needs.
pub fn status_of(cib: &str) -> Option<Status> {
    let stored = private_file().filter(|file| std::fs::write(file, cib).is_ok());
    stored.map_or_else(|| Status::parse(&Call::status().run().ok()?).ok(), |file| status_in(file.path()))
}

/// A configuration may contain passwords.
fn private_file() -> Option<NamedTempFile> {
    NamedTempFile::new_in("/run").ok()
}

fn status_in(path: &Path) -> Option<Status> {
    let command =
        child::Command::new("crm_mon", ["--output-as=xml", "--inactive"]).envs([("CIB_file", path)]);
    Status::parse(&command.output_bytes_max(CIB_BYTES_MAX).run(tool::COMMAND_TIMEOUT).ok()?.stdout).ok()
}
