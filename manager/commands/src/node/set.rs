//! `palisade node set`.

use anyhow::Result;
use palisade_api::call;
use palisade_api::types::NodeChange;
use palisade_node::manager;
use palisade_ui::outln;

/// Set a node's failure domain, or keep automatic placement off it
///
/// It moves no existing replica. 'palisade manager status' shows the settings.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("setting").required(true).multiple(true))]
pub struct Args {
    /// Name of a member of the group
    node: String,
    /// The rack, room or host with which it fails; no volume gets two replicas in one domain
    #[arg(long, value_name = "NAME", group = "setting")]
    domain: Option<String>,
    /// Make it a domain of its own again
    #[arg(long, group = "setting", conflicts_with = "domain")]
    no_domain: bool,
    /// Whether '--replicas' and rebuilds may choose it
    #[arg(long, group = "setting", value_parser = ["on", "off"])]
    placement: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let domain = args.domain.clone().or(args.no_domain.then(String::new));
    let placement = args.placement.as_ref().map(|state| state == "on");
    manager::send(&call::set_node(&NodeChange { node: args.node.clone(), domain, placement }))?;
    outln!("{}: settings stored", args.node);
    Ok(())
}
