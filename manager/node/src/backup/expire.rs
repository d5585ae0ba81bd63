//! Applies the retention of a schedule. It never deletes a snapshot that is not a backup.

use std::time::Duration;

use anyhow::Result;
use palisade_volume::guard::restore::Restore;

use super::catalog::{Backup, Catalog, State};
use super::{identity, restic, settings};
use crate::restore::record;
use crate::schedule::Rules;

/// How long to wait for other users of the repository.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// The interrupted restore of a backup, if this node knows of one.
pub fn needed_by(backup: &Backup) -> Option<Restore> {
    record::all().into_iter().find(|restore| restore.is_from(&backup.volume, &backup.id))
}

/// Applies the retention of a volume's schedule. Returns the IDs of the backups that it has deleted.
pub fn expire(name: &str, prune: bool) -> Result<Vec<String>> {
    let Some(settings) = settings::read(name)? else { return Ok(Vec::new()) };
    let (repository, catalog) = (&settings.repository, Catalog::read(&settings.repository)?);
    // A clone of these servers has the same schedule.
    let (own_ids, mut own) = (identity::read(name), catalog.named(name));
    own.retain(|backup| backup.volume_id.as_ref().is_none_or(|id| own_ids.contains(id)));
    let expired = settings
        .schedule
        .iter()
        .flat_map(|rules| expired(rules, &own))
        .filter(|backup| needed_by(backup).is_none());
    let ids: Vec<&str> = expired.map(|backup| &*backup.id).collect();
    if !ids.is_empty() {
        restic::forget(repository, &ids, LOCK_TIMEOUT)?;
    }
    if own.iter().any(|backup| backup.state == State::Damaged) {
        // Drops the findings about those that have expired.
        Catalog::read(repository)?;
    }
    if prune {
        restic::prune(repository, LOCK_TIMEOUT)?;
    }
    Ok(ids.into_iter().map(str::to_owned).collect())
}

/// A backup that is in doubt displaces no sound one. The last backup and the last good one stay, whatever their dates.
fn expired<'b>(rules: &Rules, all: &[&'b Backup]) -> Vec<&'b Backup> {
    let mut expired = rules.expired(all.iter().copied());
    expired.retain(|backup| matches!(backup.state, State::Partial | State::Undecided | State::Damaged));
    expired.extend(rules.expired(all.iter().copied().filter(|backup| backup.state.is_sound())));
    let kept = [all.last(), all.iter().rfind(|backup| backup.state == State::Good)];
    expired.retain(|backup| kept.iter().flatten().all(|kept| kept.id != backup.id));
    expired
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::retention::Retention;

    #[test]
    fn retention_never_trades_a_good_backup_for_a_worse_one() {
        use crate::backup::catalog::State::Damaged;
        use crate::backup::catalog::State::Good;
        use crate::backup::catalog::State::Partial;
        use crate::backup::catalog::State::Unchecked;
        use crate::backup::catalog::State::Undecided;
        use crate::backup::catalog::State::Unproven;
        let rules = Rules {
            id: "s".to_owned(),
            every_seconds: 60,
            retention: Retention { last: 1, ..Retention::default() },
        };
        let deleted = |all: &[(u64, State)]| {
            let of = |&(time_ms, state): &(u64, State)| Backup {
                id: time_ms.to_string(),
                time_ms,
                state,
                schedule: Some("s".to_owned()),
                ..Backup::default()
            };
            let all = Vec::from_iter(all.iter().map(of));
            expired(&rules, &Vec::from_iter(&all)).iter().map(|backup| &*backup.id).collect::<String>()
        };
        assert_eq!(deleted(&[(1, Good), (2, Good), (3, Undecided), (4, Damaged)]), "31");
        assert_eq!(deleted(&[(1, Good), (2, Unproven), (3, Unproven)]), "2");
        assert_eq!(deleted(&[(1, Good), (2, Partial), (3, Partial)]), "2");
        assert_eq!(deleted(&[(1, Unchecked), (2, Damaged)]), "");
        assert_eq!(deleted(&[(9, Good), (1, Good)]), "");
    }
}
