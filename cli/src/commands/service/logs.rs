//! `palisade service logs`.

use anyhow::Result;
use palisade_commands::service::logs;
use palisade_ui::print;

/// Print the log of a service from all its replicas, merged by time
///
/// It includes Pacemaker's results of starts, stops and failed monitors.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
    /// Number of lines from the journals, and from each log file
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=5000))]
    lines: u16,
    /// Ask only this replica
    #[arg(long)]
    node: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let (text, unanswered) = logs::run(&args.name, args.node.as_deref(), args.lines)?;
    print(&text);
    unanswered.warn();
    Ok(())
}
