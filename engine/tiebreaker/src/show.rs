//! How the answers of the running process look on the terminal.

use palisade_control::ResourceStatus;
use palisade_control::render::{TextOptions, status_json, status_text};
use palisade_control::tiebreaker::{Dependent, Shown};
use serde_json::{Value, json};

/// What happens to the peers of a resource if this process ends: one sentence each.
pub fn losses(resource: &str, needed: &[Dependent]) -> Vec<String> {
    let loss = |peer: &Dependent| {
        let then = if peer.primary { "its I/O is suspended or fails" } else { "it cannot be promoted" };
        format!("{resource}: {} depends on this vote for quorum; without the vote, {then}.", peer.name)
    };
    needed.iter().map(loss).collect()
}

/// Why this process does not vote for a resource, if it does not.
pub fn abstention(status: &ResourceStatus) -> Option<&'static str> {
    let roster =
        status.obstacles.rosters.values().find(|roster| roster.abstaining.contains(&status.node_id))?;
    Some(if roster.unwritable.contains(&status.node_id) {
        "it cannot write its state file"
    } else if roster.restored.contains(&status.node_id) {
        "it was restored from an older copy, and a majority must readmit it"
    } else {
        "it has lost its record, and a majority must readmit it"
    })
}

/// A resource as `drbdadm status` shows it.
pub fn text(shown: &Shown, terminal: bool) -> String {
    let options = TextOptions { terminal, color: terminal, ..TextOptions::default() };
    let text = status_text(std::slice::from_ref(&shown.status), &options);
    match abstention(&shown.status) {
        Some(why) => format!("{text}{}: this tiebreaker is not voting: {why}.\n\n", shown.status.name),
        None => text,
    }
}

/// What the end of the process would mean, for below the resources.
pub fn summary(losses: &[String]) -> String {
    if losses.is_empty() {
        return "No peer currently depends on this vote.\n".to_owned();
    }
    format!("If this process stopped now:\n  {}\n", losses.join("\n  "))
}

/// All resources as `drbdsetup status --json` shows them. Each has also the cluster and who needs the vote.
pub fn json(all: &[Shown]) -> Result<String, serde_json::Error> {
    let status: Vec<_> = all.iter().map(|shown| shown.status.clone()).collect();
    let mut values: Vec<Value> = serde_json::from_str(&status_json(&status))?;
    for (value, shown) in values.iter_mut().zip(all) {
        if let Some(object) = value.as_object_mut() {
            if let Some(cluster) = &shown.cluster {
                let name = shown.status.name.strip_suffix(&format!("@{cluster}"));
                object.insert("name".to_owned(), json!(name));
                object.insert("cluster".to_owned(), json!(cluster));
            }
            object.insert("needed-by".to_owned(), json!(shown.needed_by));
        }
    }
    Ok(serde_json::to_string_pretty(&values)? + "\n")
}
