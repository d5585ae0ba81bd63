//! `palisade service drill`.

mod client;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde::Serialize;

use super::move_service::{choose_target, restart_on};
use crate::config::network::Network;
use crate::errors::Errors;
use crate::journal::notice;
use crate::manage::cluster;
use crate::node::inventory;
use crate::node::service::in_cluster::Service;
use crate::node::service::settings::Settings;
use crate::output::print;
use crate::remote::nodes::Node;
use crate::remote::pacemaker::Pacemaker;
use crate::remote::service::sessions::{check_restart, corosync_ms, lock};
use client::Client;

const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Rehearse a failover, and report the downtime
///
/// Checks that the standby can take over, moves the service there, and moves it back. Clients are disconnected twice, and a
/// guest boots twice. No node is fenced.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
    /// Node to fail over to (default: the first other one that can run it)
    node: Option<String>,
    /// Where to measure, for a unit, a container or a guest (default: the address and the port of the service)
    #[arg(long, value_name = "ADDRESS:PORT")]
    connect: Option<SocketAddr>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Report<'a> {
    name: &'a str,
    from: &'a str,
    to: &'a str,
    /// Without one, the times are those of the whole moves.
    endpoint: Option<SocketAddr>,
    downtime_ms: u128,
    return_downtime_ms: u128,
    token_ms: u32,
    consensus_ms: u32,
}

pub fn run(args: &Args) -> Result<()> {
    let (name, local) = (&args.name, Node::local()?);
    let pacemaker = Pacemaker(&local);
    let (nodes, cib, service) = lock(pacemaker, "drill", name)?;
    let status = service.settled_status(pacemaker)?;
    let from = service
        .runs_on(&status)
        .with_context(|| format!("'{name}' is not running; see 'palisade service list'"))?;
    ensure!(args.node.as_deref() != Some(from), "'{name}' already runs on {from}; name a standby");
    ensure!(cluster::has_fencing(&cib), "the cluster has no fencing, so a real failover would not be safe");
    let to = choose_target(&service, &status, nodes.get(from)?, args.node.as_ref())?;
    let question = service.question(&cib)?;
    check_restart(&question, from, to)?;
    check_restart(&question, to, from)?;
    let (token_ms, consensus_ms) = (corosync_ms(pacemaker, "token")?, corosync_ms(pacemaker, "consensus")?);
    let client = client(args, &service, &Settings::of(&cib, name))?;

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
    let report = Report {
        name,
        from,
        to,
        endpoint: client.map(|client| client.endpoint),
        downtime_ms: there.as_millis(),
        return_downtime_ms: back.as_millis(),
        token_ms,
        consensus_ms,
    };
    print(&if args.json { serde_json::to_string_pretty(&report)? + "\n" } else { report.text() });
    Ok(())
}

fn client<'s>(args: &Args, service: &'s Service, settings: &Settings) -> Result<Option<Client<'s>>> {
    let Some(endpoint) = args.connect.or(service.endpoint()) else { return Ok(None) };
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
        "{endpoint} does not answer this node; run the drill on one that the service and the firewall allow"
    );
    Ok(Some(client))
}

impl Report<'_> {
    fn text(&self) -> String {
        let Self { name, from, to, .. } = self;
        let (token, consensus) = (u128::from(self.token_ms), u128::from(self.consensus_ms));
        let [there, back, detection, token, consensus] =
            [self.downtime_ms, self.return_downtime_ms, token + consensus, token, consensus]
                .map(|ms| format!("{:.1} s", ms as f64 / 1000.0));
        let measured = match self.endpoint {
            Some(endpoint) => {
                format!("{endpoint} did not answer for {there}, and for {back} on the way back.")
            }
            None => format!("The moves took {there} and {back}. No client was measured; see --connect."),
        };
        format!(
            "{name}: moved from {from} to {to} and back\n{measured}\n\
             A power cut adds {detection} until Corosync detects it (token {token}, consensus {consensus}).\n\
             It also needs fencing and crash recovery in place of a clean stop; the drill tests neither.\n"
        )
    }
}
