//! `palisade manager recover`.

use anyhow::{Result, ensure};
use palisade_api::call;
use palisade_node::manager;
use palisade_ui::text::listed;
use palisade_ui::{notice, outln};

use crate::confirmed;

/// Let the reachable managers continue without a majority that is lost for good
///
/// Run it on one survivor. It changes no volume and gives none quorum. If the other nodes return, their record is merged.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let group = manager::send(&call::group())?;
    let lost =
        listed(group.members.iter().filter(|member| member.error.is_some()).map(|member| &member.name));
    let question = format!(
        "If {lost} are only cut off, both sides can then change the same volumes. Type 'recover' to confirm"
    );
    ensure!(
        group.writable || args.yes || confirmed(&question, "recover", &[]),
        "aborted; nothing was changed"
    );
    if (args.yes || !group.writable) && manager::send(&call::recover())? {
        outln!("The managers continue in a new epoch.");
        notice(
            "Use 'palisade node replace' for each lost node, or 'palisade node remove' if its volumes keep a majority without it.",
        );
    } else {
        outln!("The record is writable; there is nothing to recover.");
    }
    Ok(())
}
