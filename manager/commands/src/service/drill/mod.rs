//! `palisade service drill`.

mod client;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use palisade_node::inventory;
use palisade_node::service::in_cluster::Service;
use palisade_node::service::settings::Settings;
use palisade_remote::nodes::Node;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::Control;
use palisade_remote::service::relocation::{choose_target, restart_on};
use palisade_remote::service::sessions::{check_failover, corosync_ms, lock};
use palisade_ui::{Errors, notice};
use palisade_volume::config::network::Network;
use serde::Serialize;

use crate::cluster;
use client::Client;

const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Report {
    pub name: String,
    pub from: String,
    pub to: String,
    /// Without one, the times are those of the whole moves.
    pub endpoint: Option<SocketAddr>,
    pub downtime_ms: u128,
    pub return_downtime_ms: u128,
    pub token_ms: u32,
    pub consensus_ms: u32,
}

/// Moves a service to a `standby` and back, and measures at the address `connect` or at its own.
pub fn run(name: &str, standby: Option<&String>, connect: Option<SocketAddr>) -> Result<Report> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    let (nodes, cib, service) = lock(pacemaker, "drill", name)?;
    let status = service.settled_status(pacemaker)?;
    let from = service
        .runs_on(&status)
        .with_context(|| format!("'{name}' is not running; see 'palisade service list'"))?;
    ensure!(standby.is_none_or(|node| node != from), "'{name}' already runs on {from}; name a standby");
    ensure!(cluster::has_fencing(&cib), "the cluster has no fencing, so a real failover would not be safe");
    let to = choose_target(&service, &status, nodes.get(from)?, standby)?;
    let question = service.question(&cib)?;
    check_failover(&question, from, to)?;
    check_failover(&question, to, from)?;
    let (token_ms, consensus_ms) = (corosync_ms(pacemaker, "token")?, corosync_ms(pacemaker, "consensus")?);
    let client = client(connect, &service, &Settings::of(&cib, name))?;

    let move_to = |node: &str| {
        notice(&format!("moving {name} to {node}"));
        let (before, began) = (pacemaker.status()?, Instant::now());
        let work = || restart_on(pacemaker, &service, &before, node);
        client.as_ref().map_or_else(|| work().map(|()| began.elapsed()), |client| client.downtime(work))
    };
    let there = match move_to(to) {
        Ok(downtime) => downtime,
        Err(why) => {
            // The failure stays on record, for `palisade status`.
            let before = pacemaker.status()?;
            let back = match service.runs_on(&before) {
                Some(node) if node != from => {
                    restart_on(pacemaker, &service, &before, from).map(|()| from.to_owned())
                }
                _ => service.wait_started(pacemaker, &before),
            };
            let outcome =
                back.map_or_else(|why| why, |node| anyhow!("the drill failed; '{name}' runs on {node}"));
            return Err(Errors::from(why).and(outcome).into());
        }
    };
    let back = move_to(from)?;
    Ok(Report {
        name: name.to_owned(),
        from: from.to_owned(),
        to: to.to_owned(),
        endpoint: client.map(|client| client.endpoint),
        downtime_ms: there.as_millis(),
        return_downtime_ms: back.as_millis(),
        token_ms,
        consensus_ms,
    })
}

fn client<'s>(
    connect: Option<SocketAddr>,
    service: &'s Service,
    settings: &Settings,
) -> Result<Option<Client<'s>>> {
    let Some(endpoint) = connect.or(service.endpoint()) else { return Ok(None) };
    // The active node reaches its own address whatever is allowed, but only until the move.
    let mut allowed = settings.allow.iter().filter_map(|text| text.parse::<Network>().ok());
    let own = inventory::networks();
    let is_allowed =
        allowed.any(|network| own.iter().any(|own| own.address != endpoint.ip() && network.has(own.address)));
    if !settings.allow.is_empty() && !is_allowed && service.address == Some(endpoint.ip()) {
        notice("this node is not an allowed client, so only the moves are timed");
        return Ok(None);
    }
    let client = Client { endpoint, kind: (service.endpoint() == Some(endpoint)).then_some(&service.kind) };
    ensure!(
        client.answers_within(FIRST_ANSWER_TIMEOUT),
        "{endpoint} does not answer this node; if the service has another port, use --connect, and otherwise run the drill \
         on a node that the service and the firewall allow"
    );
    Ok(Some(client))
}
