//! `palisade service start`, `stop` and `restart`.

use std::time::Duration;

use anyhow::{Result, bail};
use palisade_node::cib::meta;
use palisade_node::service::failed_starts;
use palisade_node::service::in_cluster::{ACTION_TIMEOUT, Service};
use palisade_remote::nodes::{self, Node};
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::hold::Hold;
use palisade_remote::service::sessions::check_restart;
use palisade_remote::service::{self, Control};
use palisade_ui::{notice, outln};
use palisade_volume::guard;

/// How long a service stays stopped if its restart is interrupted.
const HOLD_LIFETIME: Duration = Duration::from_secs(40);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
}

#[derive(Debug, clap::Args)]
pub struct StartArgs {
    /// Name of the service
    name: String,
    /// Stop warning about nodes on which its last start failed, without testing them
    #[arg(long)]
    forget_failures: bool,
}

pub fn start(args: &StartArgs) -> Result<()> {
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
    service.release_hold(pacemaker)?;
    service.clear_failures(pacemaker, &before)?;
    if args.forget_failures {
        for node in failed_starts::current(&service, &before).keys() {
            service::failed_starts::forget(pacemaker, &service, node)?;
        }
    }
    for id in service.resources() {
        if cib.resource(id).and_then(|resource| meta(resource, "target-role")).is_some() {
            service.set_role(pacemaker, id, "Started")?;
        }
    }
    outln!("{}: running on {}", service.name, service.wait_started(pacemaker, &before)?);
    Ok(())
}

/// Fails if this node knows that the replicas of the service are asynchronous ones.
fn check_site(local: &Node, Service { name, replicas, .. }: &Service) -> Result<()> {
    let Some(state) = nodes::state(local, name).ok().flatten() else { return Ok(()) };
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
    if let Some(node) = service.runs_on(&before)
        && let Some(why) = service::outside::record(pacemaker, &service, node)?
    {
        notice(&format!("warning: {node}: {why}, so backups of '{}' lack that data", service.name));
    }
    service.release_hold(pacemaker)?;
    service.set_role(pacemaker, &service.group, "Stopped")?;
    service.wait(pacemaker, &before, "stop", |status| (!service.is_active(status)).then_some(()))?;
    outln!("{}: stopped", service.name);
    Ok(())
}

pub fn restart(Args { name }: &Args) -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    let cib = pacemaker.cib()?;
    let (service, status) = (Service::find(&cib, name)?, pacemaker.quorate_status()?);
    service.check_managed(&status)?;
    if let (Some(node), Ok(question)) = (service.runs_on(&status), service.question(&cib)) {
        check_restart(&question, node, node)?;
    }
    match while_stopped(pacemaker, &service, || Ok(()))? {
        Some(node) => outln!("{name}: restarted on {node}"),
        None => bail!("'{name}' is stopped; run 'palisade service start {name}'"),
    }
    Ok(())
}

/// Stops the service for a change. Returns where it runs afterwards, unless it is meant to be stopped.
pub fn while_stopped(
    pacemaker: Pacemaker<'_>,
    service: &Service,
    change: impl FnOnce() -> Result<()>,
) -> Result<Option<String>> {
    if service.is_stopped {
        return change().map(|()| None);
    }
    let hold = Hold::new(pacemaker, service, ("target-role", "Stopped"), None, HOLD_LIFETIME);
    let before = hold.during(Vec::new(), || {
        notice(&format!("stopping {}", service.name));
        let status = pacemaker.wait(&format!("'{}' to stop", service.name), ACTION_TIMEOUT, |status| {
            hold.renew()?;
            Ok((!service.is_active(status)).then(|| status.clone()))
        })?;
        service.clear_failures(pacemaker, &status)?;
        change().map(|()| status)
    })?;
    // The change may have added or removed members.
    Service::find(&pacemaker.cib()?, &service.name)?.wait_started(pacemaker, &before).map(Some)
}
