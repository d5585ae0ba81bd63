//! `palisade service move`.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use palisade_node::service::in_cluster::Service;
use palisade_remote::dry_run;
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::relocation::relocate;
use palisade_remote::service::{Control, hold};
use palisade_ui::outln;

/// Move a running service to another node
///
/// The service stops and starts again there; a guest migrates live if its volume allows two Primaries. It stays free to fail over.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
    /// Node to move it to (default: the first other one that can run it)
    node: Option<String>,
    /// Stop and start a guest that could migrate live
    #[arg(long)]
    cold: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let (name, local) = (&args.name, Node::local()?);
    let pacemaker = Pacemaker(&local);
    let service = Service::find(&pacemaker.cib()?, name)?;
    let before = service.settled_status(pacemaker)?;
    let from = service
        .runs_on(&before)
        .with_context(|| format!("'{name}' is not running; see 'palisade service list'"))?;
    if args.node.as_deref() == Some(from) {
        dry_run::stop(|| [format!("{name}: already running on {from}")])?;
        hold::release(pacemaker, &service)?;
        outln!("{name}: already running on {from}");
        return Ok(());
    }
    let nodes = Nodes::connect(
        &BTreeSet::from([from.to_owned()]),
        &Holder::new(&format!("service move {name}")).of(&[]),
    )?;
    relocate(pacemaker, &service, &before, nodes.get(from)?, args.node.as_ref(), args.cold)
}
