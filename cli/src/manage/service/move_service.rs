//! `palisade service move`.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail};
use palisade_control::{ConnectionState, DiskState, ResourceStatus};
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::Status;

use super::Service;
use super::in_cluster::ACTION_TIMEOUT;
use crate::manage::errors::Errors;
use crate::manage::pacemaker::Pacemaker;
use crate::manage::remote::nodes::{Node, Nodes};
use crate::manage::{lock_holder, volume};

/// Move a running service to another node
///
/// The service stops and starts again there. It stays free to fail over.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
    /// Node to move it to (default: the first other one that can run it)
    node: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let (name, local) = (&args.name, Node::local()?);
    let pacemaker = Pacemaker(&local);
    let (service, before) = (Service::find(&pacemaker.cib()?, name)?, pacemaker.quorate_status()?);
    service.check_managed(&before)?;
    let from = service
        .runs_on(&before)
        .with_context(|| format!("'{name}' is not running; see 'palisade service list'"))?;
    if args.node.as_deref() == Some(from) {
        pacemaker.remove(&[&service.move_constraint()])?;
        println!("{name}: already running on {from}");
        return Ok(());
    }
    let nodes = Nodes::connect(
        &BTreeSet::from([from.to_owned()]),
        &lock_holder(&format!("service move {name}")).of(&[]),
    )?;
    relocate(pacemaker, &service, &before, nodes.get(from)?, args.node.as_ref())
}

/// Moves a service off the node that runs it, to `wanted` or to the first other one that can run it.
pub fn relocate(
    pacemaker: Pacemaker<'_>,
    service: &Service,
    before: &Status,
    active: &Node,
    wanted: Option<&String>,
) -> Result<()> {
    let (name, from) = (&service.name, &active.name);
    let state = volume::state(active, name)?.with_context(|| format!("{from}: '{name}' is not up"))?;
    let mut reasons = Errors::default();
    let others = service.replicas.iter().filter(|node| *node != from && wanted.is_none());
    let mut candidates = wanted.into_iter().chain(others);
    let Some(to) = candidates.find(|node| reasons.ok(check_target(service, node, before, &state)).is_some())
    else {
        bail!(reasons)
    };
    service.clear_failures(pacemaker, before)?;
    pacemaker.merge("constraints", preference(service, to)?.to_xml())?;
    let moved = service.wait(pacemaker, before, &format!("move to {to}"), |status| {
        (service.runs_on(status) == Some(to)).then_some(())
    });
    let removed = pacemaker.remove(&[&service.move_constraint()]);
    moved.and(removed)?;
    println!("{name}: moved from {from} to {to}");
    Ok(())
}

/// `state` is that of the Primary.
fn check_target(service: &Service, node: &String, status: &Status, state: &ResourceStatus) -> Result<()> {
    let name = &service.name;
    let peer = state
        .connections
        .iter()
        .find(|peer| peer.name == *node && peer.connection_state == ConnectionState::Connected);
    let is_current = peer
        .is_some_and(|peer| peer.peer_devices.iter().all(|one| one.peer_disk_state == DiskState::UpToDate));
    match status.node(node) {
        _ if !service.replicas.contains(node) => {
            Err(anyhow!("'{name}' can run only on {}", service.replicas.join(" and ")))
        }
        _ if service.banned.contains(node) => {
            Err(anyhow!("a constraint keeps '{name}' off {node}; see 'crm_resource -a -r {}'", service.group))
        }
        Some(found) if found.is_standby => {
            Err(anyhow!("{node} is in maintenance; run 'palisade node maintenance {node} off'"))
        }
        Some(found) if found.is_online && is_current => Ok(()),
        Some(found) if found.is_online => {
            Err(anyhow!("{node} has no current copy of '{name}'; see 'palisade explain {name}' there"))
        }
        _ => Err(anyhow!("{node} is offline")),
    }
}

/// A constraint that promotes the volume on a node. It expires, in case the command is interrupted.
fn preference(service: &Service, node: &str) -> Result<Element> {
    let id = service.move_constraint();
    let end = jiff::Timestamp::now().checked_add(ACTION_TIMEOUT)?.strftime("%Y-%m-%d %H:%M:%SZ").to_string();
    let tests = vec![
        Element::new(
            "expression",
            &[("id", &format!("{id}-node")), ("attribute", "#uname"), ("operation", "eq"), ("value", node)],
        ),
        Element::new("date_expression", &[("id", &format!("{id}-end")), ("operation", "lt"), ("end", &end)]),
    ];
    let rule =
        Element::new("rule", &[("id", &format!("{id}-rule")), ("role", "Promoted"), ("score", "INFINITY")]);
    Ok(Element::new("rsc_location", &[("id", &id), ("rsc", &service.clone)]).with(vec![rule.with(tests)]))
}
