//! `palisade volume pools`.

use anyhow::Result;
use palisade_api::types::Pool;
use palisade_commands::volume::pools::of_group;
use palisade_node::inventory::local;
use palisade_os::human;
use palisade_ui::{notice, outln, print};
use palisade_volume::storage;

use crate::commands::json;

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
        print(&json(&pools)?);
        return Ok(());
    }
    if pools.is_empty() {
        notice(&format!("palisade volume: {}.", storage::no_pool()));
    }
    for Pool { node, name, place, free, size, .. } in pools {
        let node = if args.all_nodes { format!("{node}: ") } else { String::new() };
        outln!("{node}{name}: {} of {} free ({place})", human::size(free), human::size(size));
    }
    Ok(())
}
