//! Finds the extent of the damage in a repository, and repairs what restic can repair without losing readable data.
//!
//! restic never stores data again that its index lists, so the damaged data has to leave the index. The next backup then
//! stores what the volume still has, which also heals older backups.

use std::collections::BTreeSet;

use anyhow::{Error, Result, ensure};
use serde::Deserialize;

use super::catalog::{Backup, Catalog, HOST, short_id};
use super::damage::{self, Stage};
use super::expire::LOCK_TIMEOUT;
use super::mount::Mount;
use super::repository::Repository;
use super::{pieces, restic};

/// The first restic with `repair packs`. Only removing a whole pack by hand, with its intact data, helps an older one.
const SALVAGE_VERSION: (u32, u32) = (0, 17);

/// Reads all data in the repository, and records the result. Returns restic's complaint if it is damaged.
pub fn check(repository: &Repository) -> Result<Option<Error>> {
    let mut output = restic::exclusively(repository, &["check", "--read-data", "--quiet"], LOCK_TIMEOUT)?;
    if restic::cannot_lock(&output) {
        // No other restic can get a lock and change it either.
        output = restic::read(repository, &["check", "--read-data", "--quiet"])?;
    }
    if output.success() {
        // Packs may have been put back from a copy.
        damage::update(repository, |damage| {
            damage.begin(damage.stage.as_ref().map(|_| Stage::Repaired));
            damage.snapshots.clear();
        })?;
        return Ok(None);
    }
    let complaint = restic::failure(repository, &output.stderr);
    let Some(stage) = stage_of(&output.stderr) else { return Err(complaint) };
    damage::update(repository, |damage| {
        damage.begin(Some(stage));
        damage.snapshots = restic::corrupt_snapshots(&output.stderr).collect();
    })
    .map(|()| Some(complaint))
}

/// What a failed `restic check` has found. `None` if it could not read everything, as after a network failure.
fn stage_of(stderr: &str) -> Option<Stage> {
    let lines = |texts: &'static [&str]| {
        stderr.lines().filter(move |line| texts.iter().any(|text| line.contains(text)))
    };
    let pack = |line: &str| {
        let rest =
            line.strip_prefix("pack ").or_else(|| line.strip_prefix("Pack ID does not match, want "))?;
        rest.get(..64).filter(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit())).map(str::to_owned)
    };
    if restic::is_index_damaged(stderr) {
        return Some(Stage::Found);
    }
    let mut packs: BTreeSet<String> =
        lines(&[": does not exist", "unexpected file size"]).filter_map(pack).collect();
    let is_complete = stderr.contains("repository contains errors")
        && lines(&["failed to download", "download error"]).count() <= packs.len();
    packs.extend(lines(&["does not match", " errors: "]).filter_map(pack));
    is_complete.then_some(Stage::Checked(packs))
}

/// Runs before a backup into a damaged repository.
pub fn repair(repository: &Repository) -> Result<()> {
    let id = repository.id()?;
    let stage = || damage::read(&id).stage;
    if stage() == Some(Stage::Found) {
        check(repository)?;
    }
    // A check stops at a damaged index.
    if stage() == Some(Stage::Found) {
        restic::rebuild_index(repository, LOCK_TIMEOUT)?;
        check(repository)?;
    }
    let Some(Stage::Checked(packs)) = stage() else { return Ok(()) };
    let present = &packs & &restic::list(repository, "packs")?;
    if !present.is_empty() {
        let version @ (major, minor) = restic::version()?;
        ensure!(version >= SALVAGE_VERSION, "restic {major}.{minor} on this node cannot repair a pack");
        restic::salvage(repository, &present, LOCK_TIMEOUT)?;
    }
    restic::rebuild_index(repository, LOCK_TIMEOUT)?;
    damage::update(repository, |damage| damage.begin(Some(Stage::Repaired)))
}

/// Examines the backups that may have damaged data, and those that `is_wanted`. Returns all with their new states.
pub fn assess(repository: &Repository, is_wanted: impl Fn(&Backup) -> bool) -> Result<Catalog> {
    let (catalog, known) = (Catalog::read(repository)?, damage::read(&repository.id()?));
    let suspects = match &known.stage {
        Some(Stage::Found) => None,
        Some(Stage::Checked(packs)) if !packs.is_empty() => users(repository, packs),
        _ => Some(BTreeSet::new()),
    };
    // While the extent is unknown, each backup would cost a whole download.
    let is_due = |backup: &&Backup| {
        is_wanted(backup) || known.stage != Some(Stage::Found) && known.must_examine(backup)
    };
    let mut mount = Mount::open(repository)?;
    for backup in catalog.backups.iter().filter(is_due) {
        let is_suspect = |piece| {
            let path = format!("/{}/{}", backup.volume, pieces::path(piece));
            suspects.as_ref().is_none_or(|suspects| suspects.contains(&(backup.id.clone(), path)))
        };
        let is_intact = mount.is_intact(backup, is_suspect)?;
        damage::update(repository, |damage| damage.enter(backup, is_intact))?;
    }
    damage::update(repository, |damage| {
        if [&known.stage, &damage.stage] == [&Some(Stage::Repaired); 2] {
            damage.begin(None);
        }
    })?;
    Catalog::read(repository)
}

/// The ID of the backup and the path of each piece that has data in these packs. `None` if restic cannot find out.
fn users(repository: &Repository, packs: &BTreeSet<String>) -> Option<BTreeSet<(String, String)>> {
    #[derive(Deserialize)]
    struct Hit {
        snapshot: String,
        path: String,
    }
    let args =
        ["find", "--json", "--tag", HOST, "--pack"].into_iter().chain(packs.iter().map(String::as_str));
    let output = restic::read(repository, &Vec::from_iter(args)).ok()?;
    let hits: Vec<Hit> = serde_json::from_str(&output.stdout).ok().filter(|_| output.success())?;
    Some(hits.into_iter().map(|hit| (short_id(&hit.snapshot), hit.path)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines are those of restic 0.14 and 0.18.
    #[test]
    fn a_pack_is_damaged_only_if_restic_has_read_it_or_missed_it() {
        let (a, b) = ("a".repeat(64), "b".repeat(64));
        let stage = |lines: &str| stage_of(&format!("{lines}\nFatal: repository contains errors\n"));
        for lines in [
            format!("Pack ID does not match, want {a}, got {b}"),
            format!("pack {a} contains 2 errors: [blob {b}: decrypting blob failed]"),
            format!("pack {a}: does not exist\ndownload error: no such file or directory"),
            format!(
                "pack {a}: unexpected file size: got 1, expected 2\npack {b}: not referenced in any index"
            ),
        ] {
            assert_eq!(stage(&lines), Some(Stage::Checked([a.clone()].into())), "{lines}");
        }
        assert_eq!(
            stage("error loading index: load <index/cb896a794b>: invalid data returned"),
            Some(Stage::Found)
        );
        assert_eq!(stage(&format!("pack {a} failed to download: connection lost")), None);
        assert_eq!(stage_of("Fatal: wrong password or no key found"), None);
    }
}
