//! `palisade volume pools`.

use anyhow::Result;
use palisade_api::types::Pool;
use palisade_os::human;

use super::candidates::Group;
use crate::journal::notice;
use crate::node::inventory::local;
use crate::node::message::Task;
use crate::node::transport::CONNECT_TIMEOUT;
use crate::remote::nodes::Nodes;
use crate::storage;

/// List the storage pools on this node
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only this pool; any value of 'palisade volume create --pool' is accepted
    name: Option<String>,
    /// List those of all members of the group that are up
    #[arg(long, conflicts_with = "name")]
    all_nodes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let pools = if args.all_nodes { of_group()? } else { local(args.name.as_deref())? };
    if args.json {
        println!("{}", serde_json::to_string_pretty(&pools)?);
        return Ok(());
    }
    if pools.is_empty() {
        notice(&format!("palisade volume: {}.", storage::no_pool()));
    }
    for Pool { node, name, place, free, size, .. } in pools {
        let node = if args.all_nodes { format!("{node}: ") } else { String::new() };
        println!("{node}{name}: {} of {} free ({place})", human::size(free), human::size(size));
    }
    Ok(())
}

fn of_group() -> Result<Vec<Pool>> {
    let names = Group::read()?.up();
    if names.len() < 2 {
        return local(None);
    }
    let (nodes, mut reasons) = Nodes::unlocked(&names, CONNECT_TIMEOUT);
    let answers = nodes.survey::<Vec<Pool>>(&Task::Pools, &mut reasons);
    reasons.warn();
    Ok(answers.into_iter().flat_map(|(_, pools)| pools).collect())
}
