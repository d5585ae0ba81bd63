//! `palisade manager status`.

use anyhow::{Result, anyhow, ensure};
use palisade_api::call;
use palisade_api::types::{Member, MemberRole};
use palisade_node::manager;
use palisade_ui::text::table;
use palisade_ui::{Errors, print};

use crate::commands::json;

/// Show the managers of the group, as this node reaches them
#[derive(Debug, clap::Args)]
#[command(after_help = "Exit status: 1 if this node cannot change the record, or its manager has a problem.")]
pub struct Args {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    ensure!(
        manager::is_set_up(),
        "this node is in no group yet; create a volume or a cluster, or see 'palisade manager add'"
    );
    let group = manager::send(&call::group())?;
    let row = |member: &Member| {
        let role = match member.role {
            MemberRole::Leader => "leader",
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
        };
        [
            member.name.as_str(),
            member.address.as_deref().unwrap_or("-"),
            member.domain.as_deref().unwrap_or("-"),
            if member.placement { "on" } else { "off" },
            role,
            member.error.as_deref().unwrap_or("up"),
        ]
        .map(str::to_owned)
    };
    if args.json {
        print(&json(&group)?);
    } else {
        print(&table(
            ["NODE", "ADDRESS", "DOMAIN", "PLACEMENT", "ROLE", "STATE"],
            group.members.iter().map(row),
        ));
    }
    let mut reasons: Errors = group.problems.into_iter().map(anyhow::Error::msg).collect();
    if group.removed {
        reasons.push(anyhow!("this node was removed from the group"));
    } else if !group.writable && reasons.is_empty() {
        reasons.push(anyhow!("no majority of the voters is reachable; if the others are lost for good, run 'palisade manager recover'"));
    }
    reasons.check()
}
