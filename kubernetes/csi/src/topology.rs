//! The labels of nodes. A volume is accessible on every member, and gets a replica on the node that its first pod prefers.

use tonic::Status;

use crate::Result;
use crate::proto::{Topology, TopologyRequirement};

pub const MEMBER: &str = "palisade.csi/member";
/// Its value is Palisade's name of the node, which may differ from that in Kubernetes.
pub const NODE: &str = "palisade.csi/node";

pub fn of_volumes() -> Topology {
    Topology { segments: [(MEMBER.to_owned(), "true".to_owned())].into() }
}

pub fn of_node(name: String) -> Topology {
    let mut topology = of_volumes();
    topology.segments.insert(NODE.to_owned(), name);
    topology
}

pub fn is_served(topology: &Topology) -> bool {
    topology.segments.iter().all(|(key, value)| key == NODE || key == MEMBER && value == "true")
}

pub fn preferred_node(
    TopologyRequirement { requisite, preferred }: &TopologyRequirement,
) -> Result<Option<String>> {
    if !requisite.is_empty() && !requisite.iter().any(is_served) {
        return Err(Status::resource_exhausted(format!(
            "no requisite topology consists of {MEMBER}=true or {NODE}"
        )));
    }
    Ok(preferred.iter().find_map(|topology| topology.segments.get(NODE)).cloned())
}
