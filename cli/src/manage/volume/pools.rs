//! `palisade volume pools`.

use anyhow::Result;
use palisade_os::human;
use serde::Serialize;

use crate::manage::storage;

/// List the storage pools on this node
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only this pool; any value of 'palisade volume create --pool' is accepted
    name: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// One pool. Sizes are bytes.
#[derive(Debug, Serialize)]
struct Row {
    name: String,
    place: String,
    free: u64,
    size: u64,
}

pub fn run(args: &Args) -> Result<()> {
    let mut rows = Vec::new();
    let pools = match &args.name {
        Some(name) => [(name.clone(), storage::choose(Some(name))?)].into(),
        None => storage::all()?,
    };
    for (name, pool) in pools {
        let space = pool.space()?;
        rows.push(Row { name, place: pool.to_string(), free: space.free, size: space.total });
    }
    if args.json {
        println!("{}", serde_json::to_string_pretty(&rows)?);
        return Ok(());
    }
    if rows.is_empty() {
        super::notice(&format!("palisade volume: {}.", storage::no_pool()));
    }
    for Row { name, place, free, size } in rows {
        println!("{name}: {} of {} free ({place})", human::size(free), human::size(size));
    }
    Ok(())
}
