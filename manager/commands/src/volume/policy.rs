//! `palisade volume policy`.

use std::cmp::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use palisade_node::message::DiskRequest;
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_os::human;
use palisade_plan::units::Delay;
use palisade_record::volume::{Edit, Policy};
use palisade_remote::catalog;
use palisade_remote::nodes::Nodes;
use palisade_remote::view::{View, find_layout};
use palisade_ui::{notice, outln};
use palisade_volume::config::layout::PEERS_MAX;

use super::candidates::{self, Group};

/// Longer than a reboot with a firmware update.
pub const DEFAULT_DELAY: Delay = Delay(Some(30 * 60));

pub fn replicas_parser() -> clap::builder::RangedU64ValueParser<usize> {
    (2..=u64::from(PEERS_MAX)).into()
}

/// Show or set how many replicas a volume keeps, and when a lost node is replaced
///
/// A volume that was created with --replicas has a policy. Any other gets one with --replicas here. The command moves nothing:
/// see 'palisade volume rebuild'.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    /// The number of replicas that a rebuild restores
    #[arg(long, value_name = "COUNT", value_parser = replicas_parser())]
    pub replicas: Option<usize>,
    /// Replace a node that has been lost for this long, such as 10m, or 'never' (at first: 30m)
    #[arg(long, value_name = "INTERVAL")]
    pub rebuild_after: Option<Delay>,
    /// Pool for new replicas
    #[arg(long)]
    pub pool: Option<String>,
    /// Remove the policy
    #[arg(long, conflicts_with_all = ["replicas", "rebuild_after", "pool"])]
    pub off: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let is_change =
        args.off || args.replicas.is_some() || args.rebuild_after.is_some() || args.pool.is_some();
    let policy = if is_change { store(args)? } else { catalog::find(&find_layout(name, &[])?)?.policy };
    let Some(Policy { replicas, pool, rebuild_after, .. }) = policy else {
        outln!("{name}: no policy; its nodes are chosen by hand");
        return Ok(());
    };
    let when = rebuild_after.map_or_else(
        || "only by 'palisade volume rebuild'".to_owned(),
        |seconds| format!("after {}", human::duration(Duration::from_secs(seconds))),
    );
    outln!(
        "{name}: {replicas} replicas{}; a lost node is replaced {when}",
        pool.map_or_default(|pool| format!(" in pool {pool}"))
    );
    Ok(())
}

fn store(args: &Args) -> Result<Option<Policy>> {
    let name = &args.name;
    let view = View::lock(name, &[], &format!("policy {name}"))?;
    if let Some(pool) = &args.pool {
        let (nodes, _) = Nodes::unlocked(&(&Group::read()?.up() | &view.nodes.names()), CONNECT_TIMEOUT);
        let facts = candidates::inspect(
            &nodes,
            name,
            DiskRequest { pool: Some(pool.clone()), ..DiskRequest::default() },
        );
        ensure!(
            facts.iter().any(|(_, facts)| matches!(facts.disk, Some(Ok(_)))),
            "no reachable member has the pool '{pool}'; see 'palisade volume pools'"
        );
    }
    let first = args.replicas.map(|replicas| Policy {
        replicas,
        rebuild_after: DEFAULT_DELAY.0,
        ..Policy::default()
    });
    let changed = || {
        let old = catalog::find(&view.layout)?
            .policy
            .or(first)
            .with_context(|| format!("'{name}' has no policy; give it one with --replicas"))?;
        anyhow::Ok(Policy {
            replicas: args.replicas.unwrap_or(old.replicas),
            rebuild_after: args.rebuild_after.map_or(old.rebuild_after, |delay| delay.0),
            pool: args.pool.clone().or(old.pool),
            network: old.network,
        })
    };
    let policy = (!args.off).then(changed).transpose()?;
    view.edit_entry(Edit::Policy(policy.clone()))?;
    let count = view.layout.main_site().replicas().count();
    match policy.as_ref().map(|policy| count.cmp(&policy.replicas)) {
        Some(Ordering::Less) => {
            notice(&format!(
                "It has fewer replicas than that, until 'palisade volume rebuild {name}' has run."
            ));
        }
        Some(Ordering::Greater) => {
            notice(&format!(
                "It keeps its {count} replicas; remove one with 'palisade volume remove-replica {name} NODE'."
            ));
        }
        Some(Ordering::Equal) | None => {}
    }
    Ok(policy)
}
