//! `palisade service drill`.

use std::net::SocketAddr;

use anyhow::Result;
use palisade_commands::service::drill::{self, Report};
use palisade_ui::print;

use crate::commands::json;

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

pub fn run(args: &Args) -> Result<()> {
    let report = drill::run(&args.name, args.node.as_ref(), args.connect)?;
    print(&if args.json { json(&report)? } else { text(&report) });
    Ok(())
}

fn text(report: &Report) -> String {
    let Report { name, from, to, .. } = report;
    let (token, consensus) = (u128::from(report.token_ms), u128::from(report.consensus_ms));
    let [there, back, detection, token, consensus] =
        [report.downtime_ms, report.return_downtime_ms, token + consensus, token, consensus]
            .map(|ms| format!("{:.1} s", ms as f64 / 1000.0));
    let measured = match report.endpoint {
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
