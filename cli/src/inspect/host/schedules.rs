//! Snapshots and backups that do not get made.

use crate::inspect::problem::{Level, Problem, problem};
use crate::manage::backup::record::{self, Summary};
use crate::manage::volume::snapshot::schedule;
use crate::output::local_time;

/// Of the snapshot schedules of this node.
pub fn of_snapshots() -> Vec<Problem> {
    let failed = |(name, why): (String, String)| {
        let text = format!("The scheduled snapshot has failed, and is retried every minute: {why}.");
        problem(
            Level::Weak,
            &name,
            "scheduled snapshot failed",
            text,
            vec!["palisade volume snapshots run".to_owned()],
        )
    };
    schedule::failures().into_iter().map(failed).collect()
}

/// As far as this node knows.
pub fn of_backups() -> Vec<Problem> {
    record::summaries().iter().filter_map(|(name, summary)| of_backup(name, summary)).collect()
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
