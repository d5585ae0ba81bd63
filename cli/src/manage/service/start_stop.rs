//! `palisade service start` and `palisade service stop`.

use anyhow::{Result, bail};

use super::Service;
use crate::manage::pacemaker::{Pacemaker, meta};
use crate::manage::remote::nodes::Node;
use crate::manage::{guard, volume};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
}

pub fn start(args: &Args) -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    let cib = pacemaker.cib()?;
    let (service, before) = (Service::find(&cib, &args.name)?, pacemaker.quorate_status()?);
    service.check_managed(&before)?;
    guard::check_finished(&service.name)?;
    if !service.replicas.iter().any(|name| before.is_available(name)) {
        bail!(
            "'{}' cannot start: {} are offline or in maintenance",
            service.name,
            service.replicas.join(" and ")
        );
    }
    check_site(&local, &service)?;
    service.clear_failures(pacemaker, &before)?;
    for id in [&service.clone, &service.group] {
        if cib.resource(id).and_then(|resource| meta(resource, "target-role")).is_some() {
            service.set_role(pacemaker, id, "Started")?;
        }
    }
    println!("{}: running on {}", service.name, service.wait_started(pacemaker, &before)?);
    Ok(())
}

/// Fails if this node knows that the replicas of the service are asynchronous ones.
fn check_site(local: &Node, Service { name, replicas, .. }: &Service) -> Result<()> {
    let Some(state) = volume::state(local, name).ok().flatten() else { return Ok(()) };
    let peers = state.connections.iter().map(|peer| (&peer.name, peer.peer_node_id));
    let mut nodes = [(&local.name, state.node_id)].into_iter().chain(peers);
    match nodes.find(|(node, id)| replicas.contains(node) && state.lags().any(|lag| lag.node == *id)) {
        Some((node, _)) => bail!(
            "'{name}' cannot start: its volume is at another site; run 'palisade volume promote {name} {node}' first"
        ),
        None => Ok(()),
    }
}

pub fn stop(args: &Args) -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    let (service, before) = (Service::find(&pacemaker.cib()?, &args.name)?, pacemaker.quorate_status()?);
    service.check_managed(&before)?;
    service.set_role(pacemaker, &service.group, "Stopped")?;
    service.wait(pacemaker, &before, "stop", |status| (!service.is_active(status)).then_some(()))?;
    println!("{}: stopped", service.name);
    Ok(())
}
