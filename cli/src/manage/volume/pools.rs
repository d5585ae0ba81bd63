//! `palisade volume pools`.

use serde::Serialize;

use super::{Outcome, size::format_size};
use crate::manage::storage;

/// List the storage pools on this node
#[derive(Debug, clap::Args)]
pub struct Args {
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

pub fn run(args: &Args) -> Outcome {
    let reason = |why: String| vec![why];
    let mut rows = Vec::new();
    for (name, pool) in storage::all().map_err(reason)? {
        let space = pool.space().map_err(reason)?;
        rows.push(Row { name, place: pool.to_string(), free: space.free, size: space.total });
    }
    if args.json {
        println!("{}", serde_json::to_string_pretty(&rows).map_err(|e| reason(e.to_string()))?);
        return Ok(());
    }
    for Row { name, place, free, size } in rows {
        println!("{name}: {} of {} free ({place})", format_size(free), format_size(size));
    }
    Ok(())
}
