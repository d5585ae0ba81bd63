//! `palisade service list`.

use anyhow::Result;
use palisade_commands::service::list;
use palisade_inspect::status::service::Row;
use palisade_ui::print;
use palisade_ui::text::table;

use crate::commands::json;

/// List the services of the cluster, and where they run
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let rows = list::run()?;
    print(&if args.json { json(&rows)? } else { text("NAME", rows) });
    Ok(())
}

/// `title` is the heading of the first column.
pub fn text(title: &str, rows: Vec<Row>) -> String {
    let cells = rows.into_iter().map(|row| {
        let replica =
            |node: &String| if row.unavailable.contains(node) { format!("({node})") } else { node.clone() };
        let replicas = row.replicas.iter().map(replica).collect::<Vec<_>>().join(",");
        let [node, address] = [row.node, row.address.map(|ip| ip.to_string())]
            .map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        [row.name, row.kind, row.state, node, address, replicas]
    });
    table([title, "KIND", "STATE", "NODE", "ADDRESS", "REPLICAS"], cells)
}
