//! `palisade snapshots list`.

use anyhow::Result;
use palisade_commands::volume::snapshot::list::{self, Replica, Row};
use palisade_os::human;
use palisade_ui::print;

use crate::commands::json;

/// List the snapshots of a volume on all its replicas, oldest first
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let rows = list::run(&args.name)?;
    print(&if args.json { json(&rows)? } else { table(&rows) });
    Ok(())
}

fn table(rows: &[Row]) -> String {
    let cells = rows.iter().map(|row| {
        let nodes: Vec<&str> = row.replicas.iter().map(|replica| replica.node.as_str()).collect();
        let notes: Vec<String> = row.replicas.iter().flat_map(notes).collect();
        [
            row.label.clone(),
            row.created.map_or_else(|| "-".to_owned(), palisade_ui::text::local_time),
            row.size.map_or_else(|| "-".to_owned(), human::size),
            if row.scheduled { "schedule" } else { "manual" }.to_owned(),
            nodes.join(","),
            notes.join("; "),
        ]
    });
    palisade_ui::text::table(["LABEL", "CREATED", "SIZE", "TAKEN BY", "REPLICAS", "NOTES"], cells)
}

fn notes(
    Replica { node, valid, earlier_disk, percent_full, mounts, .. }: &Replica,
) -> impl Iterator<Item = String> {
    let fill = if *valid {
        percent_full.map(|percent| format!("{percent:.0} % full on {node}"))
    } else {
        Some(format!("invalid on {node}"))
    };
    let earlier = earlier_disk.then(|| format!("of an earlier disk on {node}"));
    fill.into_iter().chain(earlier).chain(mounts.iter().map(move |at| format!("mounted on {node} at {at}")))
}
