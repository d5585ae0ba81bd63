//! `palisade service list`.

use anyhow::Result;

use crate::inspect::status::service::{Row, row, text};
use crate::node::service::in_cluster::Service;
use crate::output::print;
use crate::remote::nodes::Node;
use crate::remote::pacemaker::Pacemaker;

/// List the services of the cluster, and where they run
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let local = Node::local()?;
    let (cib, status) = (Pacemaker(&local).cib()?, Pacemaker(&local).status()?);
    let rows: Vec<Row> = Service::all(&cib).into_iter().map(|service| row(service, &status)).collect();
    if args.json {
        print(&format!("{}\n", serde_json::to_string_pretty(&rows)?));
        return Ok(());
    }
    print(&text("NAME", rows));
    Ok(())
}
