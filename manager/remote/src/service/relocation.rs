//! Moves a running service to another node.

use anyhow::{Context, Result, anyhow};
use palisade_control::{ConnectionState, DiskState, ResourceStatus};
use palisade_node::service::in_cluster::{ACTION_TIMEOUT, Service};
use palisade_pacemaker::status::Status;
use palisade_ui::{Errors, outln};

use super::sessions::check_restart;
use super::{Control, hold, migration};
use crate::dry_run;
use crate::nodes::{self, Node};
use crate::pacemaker::Pacemaker;

/// Moves a service off the node that runs it, to `wanted` or to the first other one that can run it.
pub fn relocate(
    pacemaker: Pacemaker<'_>,
    service: &Service,
    before: &Status,
    active: &Node,
    wanted: Option<&String>,
    is_cold: bool,
) -> Result<()> {
    let to = choose_target(service, before, active, wanted)?;
    // An administrator may have changed the service beyond recognition.
    if let Ok(question) = service.question(&pacemaker.cib()?) {
        check_restart(&question, &active.name, to)?;
    }
    let is_live = !is_cold && migration::is_possible(pacemaker, service, active, to)?;
    dry_run::stop(|| {
        [format!(
            "{}: would {} from {} to {to}",
            service.name,
            if is_live { "migrate live" } else { "move" },
            active.name
        )]
    })?;
    let how =
        if is_live {
            service.clear_failures(pacemaker, before)?;
            migration::migrate(pacemaker, service, before, to)?;
            ", without a restart"
        } else {
            restart_on(pacemaker, service, before, to).map_err(|why| {
                let back = pacemaker.status().and_then(|now| service.wait_started(pacemaker, &now));
                Errors::from(why).and(back.map_or_else(
                    |why| why,
                    |node| anyhow!("the move failed; '{}' runs on {node}", service.name),
                ))
            })?;
            ""
        };
    outln!("{}: moved from {} to {to}{how}", service.name, active.name);
    Ok(())
}

/// Moves a service to another node if it runs on this one.
pub fn leave(node: &Node, name: &str) -> Result<()> {
    let pacemaker = Pacemaker(node);
    let service = Service::find(&pacemaker.cib()?, name)?;
    let before = service.settled_status(pacemaker)?;
    if service.runs_on(&before) == Some(&node.name) {
        relocate(pacemaker, &service, &before, node, None, false)
    } else {
        Ok(())
    }
}

/// Migrates a guest off its node if that can be done live. Standby mode would boot it again.
pub fn migrate_if_possible(
    pacemaker: Pacemaker<'_>,
    service: &Service,
    before: &Status,
    active: &Node,
) -> Result<()> {
    match choose_target(service, before, active, None) {
        Ok(to) if migration::is_possible(pacemaker, service, active, to)? => {
            relocate(pacemaker, service, before, active, Some(to), false)
        }
        _ => Ok(()),
    }
}

/// Returns `wanted`, or the first other node that can run the service.
pub fn choose_target<'s>(
    service: &'s Service,
    status: &Status,
    active: &Node,
    wanted: Option<&'s String>,
) -> Result<&'s String> {
    let (name, from) = (&service.name, &active.name);
    let state = nodes::state(active, name)?.with_context(|| format!("{from}: '{name}' is not up"))?;
    let mut reasons = Errors::default();
    let others = service.replicas.iter().filter(|node| *node != from && wanted.is_none());
    let mut candidates = wanted.into_iter().chain(others);
    let found = candidates.find(|node| reasons.ok(check_target(service, node, status, &state)).is_some());
    Ok(found.ok_or(reasons)?)
}

/// Stops the service, and starts it on another node.
pub fn restart_on(pacemaker: Pacemaker<'_>, service: &Service, before: &Status, to: &str) -> Result<()> {
    service.clear_failures(pacemaker, before)?;
    service.release_hold(pacemaker)?;
    pacemaker.merge(
        "constraints",
        hold::preference(&service.clone, Some("Promoted"), to, ACTION_TIMEOUT)?.to_xml(),
    )?;
    let moved = service.wait(pacemaker, before, &format!("move to {to}"), |status| {
        (service.runs_on(status) == Some(to)).then_some(())
    });
    moved.and(hold::release(pacemaker, service))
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
        _ if service.avoids(node) => {
            Err(anyhow!("{node} has no carrier on the network of the clients of '{name}'; check its cable"))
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
