//! `palisade volume add-replica`.

use anyhow::Result;

use super::members::{self, Newcomer, Plan, Request};
use super::placement::Network;
use super::view::View;

/// Add a replica or a tiebreaker to a volume
///
/// The volume stays available, and the command returns when the new replica is in sync. A diskless node of the volume, or one
/// whose disk no longer exists, gets a new disk. If the command is interrupted, repeat it to resume.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Node to add
    node: String,
    /// Add the node without a disk, only for its vote
    #[arg(long, conflicts_with = "pool")]
    tiebreaker: bool,
    /// Replicate to the node asynchronously, as a second site: it does not vote, and no write waits for it
    #[arg(long = "async", conflicts_with = "tiebreaker")]
    is_async: bool,
    /// Pool for the new backing disk, as for 'create'
    #[arg(long)]
    pool: Option<String>,
    /// Replication network on the new node (default: that of the other nodes)
    #[arg(long)]
    network: Option<Network>,
}

/// The command that resumes the addition of a node.
pub fn command_line(name: &str, newcomer: &Newcomer) -> String {
    let option = if newcomer.is_async {
        " --async"
    } else if newcomer.has_disk {
        ""
    } else {
        " --tiebreaker"
    };
    format!("palisade volume add-replica {name} {}{option}", newcomer.host)
}

pub fn run(args: &Args) -> Result<()> {
    let Args { name, node, tiebreaker, .. } = args;
    let view = View::lock(name, &[node], &format!("add-replica {name}"))?;
    let newcomer = Newcomer {
        host: node.clone(),
        has_disk: !tiebreaker,
        pool: args.pool.clone(),
        network: args.network,
        is_async: args.is_async,
    };
    let command = command_line(name, &newcomer);
    members::execute(Plan::new(view, &Request { newcomer: Some(newcomer), command, ..Request::default() })?)?;
    println!(
        "{name}: {node} {}",
        if *tiebreaker {
            "is a tiebreaker"
        } else if args.is_async {
            "is an asynchronous replica"
        } else {
            "has a current copy"
        }
    );
    Ok(())
}
