//! `palisade node maintenance`: takes a node out of service for maintenance, and brings it back.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_control::{ConnectionState, ConnectionStatus, DeviceStatus, DiskState, ResourceStatus};
use palisade_node::cib::RESTARTING;
use palisade_node::cluster::corosync::{Conf, has_quorum};
use palisade_node::message::Task;
use palisade_node::pacemaker::Tool;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::requirements::Question;
use palisade_node::state;
use palisade_node::tool::POLL_INTERVAL;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_os::Deadline;
use palisade_pacemaker::status::Status;
use palisade_plan::health::best_disk;
use palisade_remote::dry_run;
use palisade_remote::nodes::{self, Node, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::Control;
use palisade_remote::service::relocation;
use palisade_remote::service::sessions::check_restart;
use palisade_ui::progress::{Progress, Work, resyncs};
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice, outln};

/// How long a node may take to stop what is not a service, or to start its volumes.
const NODE_TIMEOUT: Duration = Duration::from_secs(600);

/// How long this node may take to join its cluster after a boot.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a volume may lack redundancy while no resync runs.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// Move all services off a node so that it can be rebooted, or let it run them again
///
/// 'on' refuses if a service could not run without the node. It lasts across reboots. 'off' returns when the volume of
/// every service on the node is fully redundant again; the services stay where they are.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the node
    node: String,
    #[arg(value_parser = ["on", "off"])]
    state: String,
}

pub fn run(args: &Args) -> Result<()> {
    set(&args.node, args.state == "on")
}

/// Restarts the volumes of a node's services, which run elsewhere meanwhile.
pub fn restart(name: &str) -> Result<()> {
    let args = ["--node", name, "--name", RESTARTING, "--update", "true"];
    Pacemaker(&Node::local()?).run(Tool::CrmAttribute, &args)?;
    set(name, true)?;
    set(name, false)
}

/// The nodes that an interrupted [`restart`] has left in maintenance.
pub fn interrupted_restarts() -> Result<Vec<String>> {
    let (local, mut found) = (Node::local()?, Vec::new());
    for name in Conf::member_names() {
        let args = ["--node", &name, "--name", RESTARTING, "--query", "--quiet", "--default", "false"];
        if Pacemaker(&local).run(Tool::CrmAttribute, &args)?.trim() == "true" {
            found.push(name);
        }
    }
    Ok(found)
}

pub fn set(name: &str, is_on: bool) -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    if !is_on && !Conf::member_names().is_empty() {
        // This node may have just rebooted.
        pacemaker.wait("this node to join the cluster", JOIN_TIMEOUT, |status| {
            Ok(status.has_quorum.then_some(()))
        })?;
    }
    let mut services = Service::all(&pacemaker.cib()?);
    services.retain(|service| service.nodes.iter().any(|node| node == name));
    let status = pacemaker.quorate_status()?;
    status.node(name).with_context(|| format!("{name} is not a node of the cluster"))?;
    if is_on { begin(pacemaker, name, &services, &status) } else { end(pacemaker, name, &services) }
}

fn set_standby(pacemaker: Pacemaker<'_>, name: &str, value: &str) -> Result<()> {
    pacemaker.run(Tool::CrmAttribute, &["--node", name, "--name", "standby", "--update", value]).map(drop)
}

fn begin(pacemaker: Pacemaker<'_>, name: &str, services: &[Service], status: &Status) -> Result<()> {
    let is_other = |node: &&String| *node != name && status.node(node).is_some_and(|node| node.is_online);
    let others: BTreeSet<String> =
        services.iter().flat_map(|service| &service.nodes).filter(is_other).cloned().collect();
    // With this node's lock too: then two commands for different nodes never both pass the check.
    let online = status.node(name).filter(|node| node.is_online).map(|node| node.name.clone());
    let holder = Holder::new(&format!("node maintenance {name} on"));
    let nodes = Nodes::connect(&others.into_iter().chain(online).collect(), &holder)?;
    let before = pacemaker.quorate_status()?;
    let running: Vec<&Service> = services.iter().filter(|service| !service.is_stopped).collect();
    let cib = pacemaker.cib()?;
    Errors::try_collect(running.iter().map(|service| {
        let heirs = heirs(service, name, &nodes, &before)?;
        match service.question(&cib) {
            Ok(question) if service.runs_on(&before) == Some(name) => {
                check_one_starts(&question, name, &heirs)
            }
            _ => Ok(()),
        }
    }))?;
    check_quorum(pacemaker, name, &before)?;
    dry_run::stop(|| {
        let moved = running.iter().filter(|service| service.runs_on(&before) == Some(name));
        let moves = moved.map(|service| format!("{}: would move to another node", service.name));
        moves.chain([format!("{name}: would enter maintenance")])
    })?;

    for service in running.iter().filter(|service| service.runs_on(&before) == Some(name)) {
        // Earlier crashes would keep it off its heir.
        service.clear_failures(pacemaker, &before)?;
        relocation::migrate_if_possible(pacemaker, service, &before, nodes.get(name)?)?;
    }
    set_standby(pacemaker, name, "on")?;
    for service in running {
        let elsewhere =
            |status: &Status| service.runs_on(status).filter(|node| *node != name).map(str::to_owned);
        // A rule of the administrator's may leave it no other node.
        let node = service.wait(pacemaker, &before, "start on another node", elsewhere).map_err(|why| {
            let undone = set_standby(pacemaker, name, "off")
                .and_then(|()| service.wait_started(pacemaker, &pacemaker.status()?));
            Errors::from(why)
                .and(undone.err().unwrap_or_else(|| anyhow!("rolled back; {name} is not in maintenance")))
        })?;
        outln!("{}: running on {node}", service.name);
    }
    pacemaker.wait(&format!("{name} to stop its resources"), NODE_TIMEOUT, |status| {
        Ok(status.instances.iter().all(|instance| instance.node.as_deref() != Some(name)).then_some(()))
    })?;
    outln!("{name}: in maintenance; afterwards run 'palisade node maintenance {name} off'");
    Ok(())
}

/// A node in maintenance still votes in Corosync, but it is about to be rebooted. That stops every service if the others are
/// no majority, also those that do not use this node.
fn check_quorum(pacemaker: Pacemaker<'_>, leaving: &str, status: &Status) -> Result<()> {
    let others = status.nodes.iter().filter(|node| node.name != leaving);
    let (staying, missing): (Vec<_>, Vec<_>) = others.partition(|node| status.is_available(&node.name));
    if has_quorum(staying.len(), status.nodes.len())
        || Service::all(&pacemaker.cib()?).iter().all(|service| service.is_stopped)
    {
        return Ok(());
    }
    bail!(
        "the cluster would lose quorum without {leaving}; offline or in maintenance: {}. Bring a node back first, or stop all services",
        listed(missing.iter().map(|node| &node.name))
    );
}

/// The other nodes that have the data, and keep quorum without this one. Fails if there is none.
fn heirs<'s>(service: &'s Service, leaving: &str, nodes: &Nodes, status: &Status) -> Result<Vec<&'s str>> {
    service.check_managed(status)?;
    let stays = |node: &str| node != leaving && status.is_available(node);
    let (mut found, mut reason) = (Vec::new(), "no other node has a current copy");
    for replica in service.replicas.iter().filter(|node| stays(node)) {
        if service.banned.contains(replica) {
            reason = "a constraint keeps it off the other nodes";
            continue;
        }
        if service.failed_starts.contains_key(replica)
            || service.failures(status).any(|one| one.node == *replica && one.action == "start")
        {
            reason = "it has failed to start on the other nodes; see 'palisade service show', and retry with 'palisade service drill'";
            continue;
        }
        if service.avoids(replica) {
            reason = "no other node has a carrier on the network of its clients";
            continue;
        }
        let Some(state) = nodes::state(nodes.get(replica)?, &service.name)? else { continue };
        if state::is_up_to_date(&state) {
            let votes =
                1 + state.connections.iter().filter(|peer| is_connected(peer) && stays(&peer.name)).count();
            if has_quorum(votes, service.nodes.len()) {
                found.push(replica.as_str());
            }
            reason = "the other nodes would not be a majority";
        }
    }
    ensure!(
        !found.is_empty(),
        "'{0}' cannot run without {leaving}: {reason}. Repeat this once it is redundant, or run 'palisade service stop {0}'",
        service.name
    );
    Ok(found)
}

/// Fails unless one of the heirs has all that the service needs to start.
fn check_one_starts(question: &Question, leaving: &str, heirs: &[&str]) -> Result<()> {
    let mut reasons = Errors::default();
    let is_ready = heirs.iter().any(|node| reasons.ok(check_restart(question, leaving, node)).is_some());
    if is_ready { Ok(()) } else { reasons.check() }
}

fn is_connected(peer: &ConnectionStatus) -> bool {
    peer.connection_state == ConnectionState::Connected
}

fn end(pacemaker: Pacemaker<'_>, name: &str, services: &[Service]) -> Result<()> {
    dry_run::stop(|| [format!("{name}: would leave maintenance")])?;
    set_standby(pacemaker, name, "off")?;
    pacemaker.run(Tool::CrmAttribute, &["--node", name, "--name", RESTARTING, "--delete"])?;
    let before = pacemaker.status()?;
    // A replica that failed to start here may have been repaired since.
    services.iter().try_for_each(|service| service.clear_failures(pacemaker, &before))?;
    if !before.node(name).is_some_and(|node| node.is_online) {
        notice(&format!("waiting for {name} to join the cluster"));
    }
    let status = pacemaker.wait(&format!("{name} to start its volumes"), NODE_TIMEOUT, |status| {
        services.iter().try_for_each(|service| service.check_no_failure(&before, status))?;
        let is_up = |service: &Service| {
            status.active(&service.replica).any(|one| one.is_settled && one.node.as_deref() == Some(name))
        };
        let is_online = status.node(name).is_some_and(|node| node.is_online);
        Ok((is_online && services.iter().all(is_up)).then(|| status.clone()))
    })?;
    let is_available = |node: &str| status.is_available(node);
    let names = services.iter().flat_map(|service| &service.nodes).filter(|node| is_available(node));
    let (nodes, reasons) = Nodes::unlocked(&names.cloned().collect(), CONNECT_TIMEOUT);
    reasons.check()?;
    let mut reasons = Errors::default();
    for service in services {
        reasons.ok(attach(nodes.get(name)?, &service.name));
        // Only the other nodes know of the links between them.
        let others =
            service.nodes.iter().map(String::as_str).filter(|node| *node != name && is_available(node));
        let mut all = std::iter::once(name).chain(others);
        reasons.ok(all.try_for_each(|node| wait_redundant(nodes.get(node)?, &service.name, is_available)));
        // The volume may have nodes that are not in the cluster.
        let peers =
            nodes::state(nodes.get(name)?, &service.name)?.into_iter().flat_map(|state| state.connections);
        let lost = peers.filter(|peer| !is_connected(peer)).map(|peer| peer.name);
        let missing: BTreeSet<String> =
            service.nodes.iter().filter(|node| !is_available(node)).cloned().chain(lost).collect();
        reasons.extend(missing.iter().map(|node| {
            anyhow!("'{}' is not fully redundant: {node} is offline or in maintenance", service.name)
        }));
    }
    reasons.check()?;
    outln!("{name}: in service, and the volumes of its services are fully redundant");
    Ok(())
}

/// A start that failed to attach leaves the volume up without its disk, and a probe then takes it for started.
fn attach(node: &Node, resource: &str) -> Result<()> {
    let lacks_disk = |device: &DeviceStatus| device.disk_state == DiskState::Diskless && !device.client;
    if nodes::state(node, resource)?.is_some_and(|state| state.devices.iter().any(lacks_disk)) {
        let (_, text): (String, String) = node.request(&Task::ReadConfig { name: resource.to_owned() })?;
        node.request::<()>(&Task::Adjust { name: resource.to_owned(), text })?;
    }
    Ok(())
}

/// Waits until a node is connected to each available peer, and all their disks are UpToDate.
pub fn wait_redundant(node: &Node, resource: &str, is_available: impl Fn(&str) -> bool) -> Result<()> {
    let shown = Arc::new(Mutex::new(Vec::new()));
    let read = Arc::clone(&shown);
    let _progress =
        Progress::on_terminal(move || read.lock().unwrap_or_else(PoisonError::into_inner).clone());
    let mut stall = Deadline::after(STALL_TIMEOUT);
    loop {
        let mut state: ResourceStatus = nodes::state(node, resource)?
            .with_context(|| format!("{}: '{resource}' is not up", node.name))?;
        let peers = state.connections.len();
        state.connections.retain(|peer| is_available(&peer.name));
        // The only current copy may be on a node that is unavailable, which the caller reports.
        if state.connections.len() < peers
            && state.connections.iter().all(is_connected)
            && best_disk(&state) != Some(DiskState::UpToDate)
        {
            return Ok(());
        }
        if state.connections.iter().all(is_connected) && state::all_up_to_date(&state) {
            return Ok(());
        }
        let mut replicas = state.connections.iter().flat_map(|peer| &peer.peer_devices);
        let running: Vec<Work> = resyncs::all_running(&state).collect();
        // A tiebreaker sees only that its peers resync each other.
        if !running.is_empty() || replicas.any(|device| device.peer_disk_state == DiskState::Inconsistent) {
            stall = Deadline::after(STALL_TIMEOUT);
        } else if stall.is_over() {
            bail!(
                "{}: '{resource}' does not become redundant; see 'palisade explain {resource}' there",
                node.name
            );
        }
        *shown.lock().unwrap_or_else(PoisonError::into_inner) = running;
        std::thread::sleep(POLL_INTERVAL);
    }
}
