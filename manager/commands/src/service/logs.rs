//! `palisade service logs`: the journals and log files of all replicas.

use anyhow::{Result, ensure};
use palisade_node::service::in_cluster::Service;
use palisade_node::service::logs::Query;
use palisade_remote::nodes::Node;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::logs::collect;
use palisade_ui::Errors;

/// Returns the merged text, and why some replicas have not answered.
pub fn run(name: &str, wanted: Option<&str>, lines: u16) -> Result<(String, Errors)> {
    let cib = Pacemaker(&Node::local()?).cib()?;
    let service = Service::find(&cib, name)?;
    let mut nodes = service.replicas.clone();
    nodes.retain(|node| wanted.is_none_or(|wanted| wanted == node));
    ensure!(!nodes.is_empty(), "'{name}' can run only on {}", service.replicas.join(" and "));
    let query = Query { resources: service.members.clone(), ..Query::new(&cib, &service, lines)? };
    collect(&nodes, query)
}
