//! `palisade snapshots delete`.

use anyhow::{Result, anyhow, bail};
use palisade_node::snapshot::{Change, Task};
use palisade_remote::operation::Holder;
use palisade_remote::view::{View, report_pending};
use palisade_remote::{catalog, dry_run};
use palisade_ui::{Errors, outln};
use palisade_volume::config::layout::check_name;
use palisade_volume::storage::snapshots::Snapshot;

use super::known::Known;
use super::{Named, copies, publish};
use crate::confirmed;

/// Delete a snapshot from all replicas
///
/// A node that is down deletes its copy when it returns.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    snapshot: Named,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
    /// While a replica is down, accept a label that no reachable replica has
    #[arg(long)]
    unseen: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let Named { name, label } = &args.snapshot;
    let known = Known::before_prompt(&args.snapshot, args.yes)?;
    let question =
        format!("This destroys snapshot '{label}' of '{name}' on all nodes. Type the label to confirm");
    if !args.yes && !confirmed(&question, label, &[name]) {
        bail!("aborted; nothing was removed");
    }
    let command = format!("snapshots delete {name} {label}");
    let view = View::lock_as(name, &[], &Holder::new(&command).of(&[name]))?;
    view.check_may_destroy()?;
    if let Some(restore) = view.restore().filter(|restore| restore.is_from(name, label)) {
        return Err(restore.refusal());
    }
    let lists = view.replicas().results::<Vec<Snapshot>>(&Task::List { name: name.clone() }.into());
    let is_gone = lists
        .iter()
        .all(|(_, list)| list.as_ref().is_ok_and(|all| all.iter().all(|one| one.label != *label)));
    // The second is how release 0.3.0 recorded it.
    if is_gone && (catalog::was_last(&command, name) || catalog::was_last(&format!("volume {command}"), name))
    {
        outln!("{name}: snapshot '{label}' is already deleted");
        return Ok(());
    }
    let absent = view.absent_replicas();
    // It may have been taken while the other replicas were down.
    let is_unseen = is_gone && !absent.is_empty() && check_name(label).is_ok();
    let copies = match copies(&view, label) {
        Err(_) if is_unseen && args.unseen => Vec::new(),
        Err(why) if is_unseen => {
            bail!(Errors::from(why).and(anyhow!("if a replica that is down has it, add --unseen")))
        }
        found => found?,
    };
    known.check(&copies)?;
    let mounted =
        copies.iter().flat_map(|(node, copy)| copy.mounts.iter().map(move |at| (node, at.display())));
    let hint = format!("run 'palisade snapshots unmount {name} {label}' there");
    mounted.map(|(node, at)| anyhow!("{node}: it is mounted at {at}; {hint}")).collect::<Errors>().check()?;
    dry_run::stop(|| {
        let later = absent.iter().map(|node| format!("{node}: would delete its copy when it returns"));
        copies.iter().map(|(node, copy)| format!("{node}: would delete {}", copy.name)).chain(later)
    })?;
    view.claim()?;
    view.nodes.each::<()>(|node| {
        let (_, copy) = copies.iter().find(|(host, _)| *host == node.name)?;
        Some(Task::Delete { name: name.clone(), label: label.clone(), tag: copy.tag.clone() }.into())
    })?;
    for (node, copy) in &copies {
        outln!("{node}: deleted {}", copy.name);
    }
    if is_unseen {
        outln!("{name}: no reachable replica has a snapshot '{label}'");
    }
    let tags = copies.into_iter().map(|(_, copy)| copy.tag).collect();
    // Their pools may be mounted later.
    let unlisted = lists.into_iter().filter(|(_, list)| list.is_err()).map(|(node, _)| node).collect();
    let change = Change::Delete { label: label.clone(), tags, has_any_tag: is_unseen };
    publish(&view, &format!("delete snapshot {label} of {name}"), change, &absent | &unlisted)?;
    report_pending(&absent);
    Ok(())
}
