//! Snapshots are not replicated, so a replica that leaves can take the last copy of one with it.

use anyhow::{Result, anyhow, bail};
use palisade_node::snapshot;
use palisade_remote::view::View;
use palisade_ui::{Errors, notice};
use palisade_volume::storage::snapshots::Snapshot;

use super::{copy, survey};

/// Fails if only `host` has a snapshot; with `force`, it warns. A node that is down cannot be asked, and keeps its disk.
pub fn check_leaver(view: &View, host: &str, force: bool) -> Result<()> {
    check(view, host, force, |_| true)
}

/// The same for the snapshots that its successor will not get. Whether it has got the others has to be checked afterwards.
pub fn check_uncopied(view: &View, host: &str, force: bool) -> Result<()> {
    check(view, host, force, |one| copy::proven_tag(one).is_none())
}

fn check(view: &View, host: &str, force: bool, is_at_risk: fn(&Snapshot) -> bool) -> Result<()> {
    let (name, replicas, mut reasons) = (view.name(), view.replicas(), Errors::default());
    let mut own = survey(&replicas.only(|node| node == host), name, &mut reasons);
    own.retain(|(_, one)| is_at_risk(one));
    let has_disk = view.facts.iter().any(|(node, facts)| node == host && !facts.is_disk_missing);
    if !reasons.is_empty() && has_disk && !force {
        bail!(reasons.and(anyhow!(
            "cannot tell whether {host} has the only copy of a snapshot of '{name}'; fix that, or use --force"
        )));
    }
    if own.is_empty() {
        return Ok(());
    }
    let others = survey(&replicas.only(|node| node != host), name, &mut Errors::default());
    let labels = only_in(&own, &others).join(", ");
    if labels.is_empty() {
        return Ok(());
    }
    let loss = format!("{host} has the only reachable copy of these snapshots of '{name}': {labels}");
    if !force {
        bail!(
            "{loss}; save what you need with 'palisade snapshots restore {name} LABEL --as NEW', then delete them or use --force"
        );
    }
    notice(&format!("warning: {loss}; the volume loses them"));
    Ok(())
}

fn only_in<'s>(own: &'s [(String, Snapshot)], others: &[(String, Snapshot)]) -> Vec<&'s str> {
    let has_copy = |one: &Snapshot| others.iter().any(|(_, other)| !other.is_invalid && other.is_same(one));
    own.iter()
        .filter(|(_, one)| !one.is_invalid && !has_copy(one))
        .map(|(_, one)| one.label.as_str())
        .collect()
}

/// Deletes those snapshots of a leaving replica that all others have. Returns why some stay.
pub fn delete_spares(view: &View, host: &str) -> Errors {
    let (name, mut reasons) = (view.name(), Errors::default());
    let (leaver, others) =
        (view.replicas().only(|node| node == host), view.replicas().only(|node| node != host));
    let copies = survey(&others, name, &mut reasons);
    for (_, own) in survey(&leaver, name, &mut reasons) {
        let count = copies
            .iter()
            .filter(|(_, copy)| copy.is_same(&own) && super::copy::proven_tag(copy).is_some())
            .count();
        if count > 0 && count == others.sessions.len() {
            let task = snapshot::Task::Delete { name: name.to_owned(), label: own.label, tag: own.tag };
            reasons.ok(leaver.chosen::<()>(|_| true, &task.into()));
        }
    }
    reasons
}
