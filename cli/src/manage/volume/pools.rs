//! `palisade volume pools`.

use anyhow::Result;
use palisade_api::types::Pool;
use palisade_os::human;

use super::candidates::Group;
use crate::manage::remote::message::Task;
use crate::manage::remote::nodes::{CONNECT_TIMEOUT, Nodes};
use crate::manage::storage;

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
        super::notice(&format!("palisade volume: {}.", storage::no_pool()));
    }
    for Pool { node, name, place, free, size, .. } in pools {
        let node = if args.all_nodes { format!("{node}: ") } else { String::new() };
        println!("{node}{name}: {} of {} free ({place})", human::size(free), human::size(size));
    }
    Ok(())
}

/// One pool of this node, or all.
pub fn local(name: Option<&str>) -> Result<Vec<Pool>> {
    let pools = match name {
        Some(name) => [(name.to_owned(), storage::choose(Some(name))?)].into(),
        None => storage::all()?,
    };
    let (default, mut rows) = (storage::choose(None).ok(), Vec::new());
    for (name, pool) in pools {
        let space = pool.space()?;
        rows.push(Pool {
            node: palisade_os::hostname(),
            name,
            place: pool.to_string(),
            free: space.free,
            size: space.total,
            zeroed: pool.is_zeroed().unwrap_or(false),
            default: default.as_ref() == Some(&pool),
        });
    }
    Ok(rows)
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
