//! Snapshots and backups that fail or differ between replicas, and damage that a backup has found.

use palisade_control::ResourceStatus;
use palisade_node::backup::record::{self, DiskDamage, Summary};
use palisade_node::backup::settings;
use palisade_node::schedule::Rules;
use palisade_node::snapshot::schedule;
use palisade_ui::text::{listed, local_time};
use serde::{Deserialize, Serialize};

use crate::problem::{Level, Problem, problem};

/// A replica's snapshot schedule and backup settings, without secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    snapshots: Option<schedule::Schedule>,
    /// The repository's ID, the nodes that use it, and the schedule.
    backups: Option<(String, String, Option<Rules>)>,
}

impl Stored {
    /// `None` for a damaged file, which has a warning of its own.
    pub fn read(name: &str) -> Option<Self> {
        let backups = settings::read(name)
            .ok()?
            .map(|found| (found.repository_id.clone(), found.places(), found.schedule));
        Some(Self { snapshots: schedule::read(name).ok()?, backups })
    }
}

/// Finds a replica that disagrees with the first one.
pub fn difference<'r>(
    name: &str,
    mut replicas: impl Iterator<Item = (&'r str, &'r Stored)>,
) -> Option<(&'r str, Problem)> {
    let (first, expected) = replicas.next()?;
    let (node, found) = replicas.find(|(_, found)| *found != expected)?;
    let what = if found.backups == expected.backups { "snapshot schedules" } else { "backup settings" };
    let remedy = format!("palisade manager resolve {name} --keep NODE");
    let text = format!("{first} and {node} have different {what}.");
    Some((
        node,
        problem(
            Level::Weak,
            name,
            &format!("{what} differ; see 'palisade manager resolve'"),
            text,
            vec![remedy],
        ),
    ))
}

/// The snapshots of this node that have failed, and its timers that are stopped.
pub fn of_timers() -> Vec<Problem> {
    let failed = |(name, why): (String, String)| {
        let text = format!("The scheduled snapshot has failed, and is retried every minute: {why}.");
        problem(
            Level::Weak,
            &name,
            "scheduled snapshot failed",
            text,
            vec!["palisade snapshots run".to_owned()],
        )
    };
    let mut problems = Vec::from_iter(schedule::failures().into_iter().map(failed));
    for (what, timer, names) in
        [("snapshot", schedule::TIMER, schedule::stopped()), ("backup", settings::TIMER, settings::stopped())]
    {
        problems.extend(names.iter().map(|name| {
            let text = format!("This node takes no scheduled {what}s, because {timer} is stopped.");
            let remedy = vec![format!("systemctl enable --now {timer}")];
            problem(Level::Weak, name, &format!("{what} timer is stopped"), text, remedy)
        }));
    }
    problems
}

/// As far as this node knows.
pub fn of_backups(running: &[&ResourceStatus]) -> Vec<Problem> {
    let of = |(name, summary): (String, Summary)| {
        let states = running.iter().copied().filter(|state| state.name == name);
        [
            summary.disk_damage.as_ref().and_then(|found| damaged_disk(&name, found, states)),
            of_backup(&name, &summary),
        ]
    };
    record::summaries().into_iter().flat_map(of).flatten().collect()
}

/// A scrub lacks the digests of the backups, so this stays as a hint for as long as the scrub cannot decide.
pub fn damaged_disk<'s>(
    name: &str,
    found: &DiskDamage,
    states: impl Iterator<Item = &'s ResourceStatus>,
) -> Option<Problem> {
    let devices = states.flat_map(|state| &state.devices);
    let mut scrubs = devices.filter_map(|device| Some(&device.scrub.as_ref()?.progress));
    // A pass does not record which chunks it has skipped.
    let covers = |pass: &palisade_control::ScrubPass| pass.started >= found.time && pass.skipped == 0;
    let remedy = match scrubs.find(|scrub| scrub.last.as_ref().is_some_and(covers)) {
        None => format!("palisade volume scrub start {name} --wait   # needs all replicas"),
        Some(scrub) if found.offsets.iter().any(|at| scrub.undecided.contains(at)) => {
            format!("palisade volume scrub show {name}")
        }
        Some(_) => return None,
    };
    let nodes = if found.nodes.is_empty() { "an unknown replica".to_owned() } else { listed(&found.nodes) };
    let text = format!("The backup of {} found wrong data {}.", local_time(found.time), found.places);
    Some(problem(Level::Weak, name, &format!("backup found damage on {nodes}"), text, vec![remedy]))
}

pub fn of_backup(name: &str, summary: &Summary) -> Option<Problem> {
    let last = summary.last_success.map_or_else(
        || "There is no good backup.".to_owned(),
        |time| format!("The last good one is of {}.", local_time(time)),
    );
    let create = format!("palisade backup create {name}");
    let (short, text, remedy) = match (&summary.error, &summary.verify_error) {
        _ if let Some(advice) = &summary.damage => (
            "backup damaged",
            format!("{}: {advice}. {last}", summary.repository),
            vec![format!("palisade backup list {name}")],
        ),
        (None, Some(why)) => {
            let verify = format!("palisade backup verify {name} --all   # a success clears this warning");
            (
                "backup verify failed",
                format!("The last verify of the backups has failed: {why}."),
                vec![verify],
            )
        }
        (Some(why), _) => {
            ("backup failed", format!("The last backup has failed: {why}. {last}"), vec![create])
        }
        _ if summary.is_overdue() => {
            let timer = "systemctl status 'palisade-backups*'".to_owned();
            ("backup overdue", format!("The schedule has missed a backup. {last}"), vec![timer, create])
        }
        _ if let Some(why) = &summary.retention_error => {
            let journal = "journalctl -u 'palisade-backups*'".to_owned();
            ("backup retention failed", format!("Expired backups cannot be deleted: {why}."), vec![journal])
        }
        _ => return None,
    };
    Some(problem(Level::Weak, name, short, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_control::{DeviceStatus, DiskState, Role, ScrubPass, ScrubStatus};

    #[test]
    fn only_a_later_scrub_of_every_chunk_clears_what_a_backup_has_found() {
        let found = DiskDamage { time: 10, nodes: Vec::new(), places: String::new(), offsets: Vec::new() };
        for (started, skipped, remains) in [(9, 0, true), (11, 1, true), (11, 0, false)] {
            let mut scrub = ScrubStatus::default();
            scrub.progress.last = Some(ScrubPass { started, skipped, ..ScrubPass::default() });
            let mut state = ResourceStatus::new("web".to_owned(), 0, Role::Primary);
            state.devices.push(DeviceStatus {
                scrub: Some(Box::new(scrub)),
                ..DeviceStatus::new(0, 100, DiskState::UpToDate)
            });
            assert_eq!(damaged_disk("web", &found, std::iter::once(&state)).is_some(), remains);
        }
    }
}
