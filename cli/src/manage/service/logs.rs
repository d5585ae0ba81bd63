//! `palisade service logs`: the journals and log files of all replicas.

use anyhow::{Result, ensure};

use crate::node::service::in_cluster::Service;
use crate::node::service::logs::Query;
use crate::output::print;
use crate::remote::nodes::Node;
use crate::remote::pacemaker::Pacemaker;
use crate::remote::service::logs::collect;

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
    let cib = Pacemaker(&Node::local()?).cib()?;
    let service = Service::find(&cib, &args.name)?;
    let mut nodes = service.replicas.clone();
    nodes.retain(|node| args.node.as_ref().is_none_or(|wanted| wanted == node));
    ensure!(!nodes.is_empty(), "'{}' can run only on {}", args.name, service.replicas.join(" and "));
    let query = Query { resources: service.members.clone(), ..Query::new(&cib, &service, args.lines)? };
    let (text, unanswered) = collect(&nodes, query)?;
    print(&text);
    unanswered.warn();
    Ok(())
}
