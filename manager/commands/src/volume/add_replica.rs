//! `palisade volume add-replica`.

use anyhow::{Result, bail};
use palisade_node::degraded::Newcomer;
use palisade_node::message::{DiskRequest, Task};
use palisade_node::state::is_up_to_date;
use palisade_remote::dry_run;
use palisade_remote::view::{View, find_layout, lock_holder};
use palisade_ui::{notice, outln};
use palisade_volume::config::network::Network;

use super::members::{self, Plan, Request};
use super::placement;
use crate::check_spelling;

/// Add a replica or a tiebreaker to a volume
///
/// The volume stays available, and the command returns when the new replica is in sync. A diskless node of the volume, or one
/// whose disk no longer exists, gets a new disk. If the command is interrupted, repeat it to resume.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    /// Node to add
    pub node: String,
    /// Add the node without a disk, only for its vote
    #[arg(long, conflicts_with = "pool")]
    pub tiebreaker: bool,
    /// Replicate to the node asynchronously, as a second site: it does not vote, and no write waits for it
    #[arg(long = "async", conflicts_with = "tiebreaker")]
    pub is_async: bool,
    /// Pool for the new backing disk, as for 'create'
    #[arg(long)]
    pub pool: Option<String>,
    /// Replication network on the new node (default: that of the other nodes)
    #[arg(long)]
    pub network: Option<Network>,
    /// Also copy the volume's snapshots to the new replica
    #[arg(long, conflicts_with = "tiebreaker")]
    pub with_snapshots: bool,
    /// The nodes to ask if this one does not have the volume.
    #[arg(skip)]
    pub via: Vec<String>,
    /// See [`Request::is_swap`].
    #[arg(skip)]
    pub is_swap: bool,
}

/// The command that resumes the addition of a node.
pub fn command_line(name: &str, newcomer: &Newcomer) -> String {
    format!("palisade volume add-replica {name} {}{}", newcomer.host, role_option(newcomer))
}

fn role_option(newcomer: &Newcomer) -> &'static str {
    if newcomer.is_async {
        " --async"
    } else if newcomer.has_disk {
        ""
    } else {
        " --tiebreaker"
    }
}

pub fn run(args: &Args) -> Result<()> {
    let Args { name, node, tiebreaker, .. } = args;
    check_spelling([node], &find_layout(name, &args.via)?.hosts())?;
    let newcomer = Newcomer {
        host: node.clone(),
        has_disk: !tiebreaker,
        pool: args.pool.clone(),
        network: args.network,
        is_async: args.is_async,
    };
    let holder = lock_holder(&format!("add-replica {name} {node}{}", role_option(&newcomer)), name);
    let view = View::lock_via(name, &args.via, &[node], &holder)?;
    if let Some(role) = present_role(&view, args)? {
        dry_run::stop(|| [format!("{name}: {node} is already {role}")])?;
        // An earlier command that was cut off must not roll this node back.
        view.claim()?;
        outln!("{name}: {node} is already {role}; nothing was changed");
        if !tiebreaker && !view.state(node).is_some_and(is_up_to_date) {
            notice(&format!("warning: its copy is not current; see 'palisade explain {name}' on {node}"));
        }
        return Ok(());
    }
    // An asynchronous replica that is completed or created again stays one.
    let is_async = args.is_async || view.layout.is_async(node);
    let command = command_line(name, &newcomer) + if args.with_snapshots { " --with-snapshots" } else { "" };
    members::execute(Plan::new(
        view,
        &Request {
            newcomer: Some(newcomer),
            command,
            is_swap: args.is_swap,
            copies_snapshots: args.with_snapshots,
            ..Request::default()
        },
    )?)?;
    outln!(
        "{name}: {node} {}",
        if *tiebreaker {
            "is a tiebreaker"
        } else if is_async {
            "is an asynchronous replica"
        } else {
            "has a current copy"
        }
    );
    Ok(())
}

/// What the node is, if nothing is left to add. Fails if that is not what was asked for.
fn present_role(view: &View, args: &Args) -> Result<Option<&'static str>> {
    let Args { name, node, pool, .. } = args;
    let is_complete = view.has_volume(node) && !view.is_joining(node) && !view.has_lost_disk(node);
    let member =
        view.layout.member(node).filter(|member| is_complete && (member.disk.is_some() || args.tiebreaker));
    let Some(member) = member else { return Ok(None) };
    let role = |is_diskless, is_async| match (is_diskless, is_async) {
        (true, _) => "a tiebreaker",
        (_, true) => "an asynchronous replica",
        _ => "a synchronous replica",
    };
    let (found, wanted) =
        (role(member.disk.is_none(), member.is_async), role(args.tiebreaker, args.is_async));
    if found != wanted {
        bail!("{node} is already {found} of '{name}', not {wanted}; nothing was changed");
    }
    let disk = pool.is_some().then(|| DiskRequest { pool: pool.clone(), ..DiskRequest::default() });
    let facts = view.nodes.get(node)?.request(&Task::Inspect { name: name.clone(), disk })?;
    placement::check_placed(member, &facts, pool.as_deref(), args.network).map(|()| Some(found))
}
