//! `palisade service list`.

use anyhow::Result;
use palisade_inspect::status::service::{Row, row};
use palisade_node::service::in_cluster::Service;
use palisade_remote::nodes::Node;
use palisade_remote::pacemaker::Pacemaker;

pub fn run() -> Result<Vec<Row>> {
    let local = Node::local()?;
    let (cib, status) = (Pacemaker(&local).cib()?, Pacemaker(&local).status()?);
    Ok(Service::all(&cib).into_iter().map(|service| row(service, &status)).collect())
}
