//! Decides when a group is made, kept, replaced and removed. These are pure functions.
//!
//! As long as some volume is inconsistent, a snapshot of consistent data is worth more than a newer one. Volumes call
//! one after the other. The first may have begun or even ended its resync when the last one calls, as recorded from
//! DRBD 8.4.11.

use std::collections::BTreeMap;
use std::time::Duration;

use palisade_control::{ConnectionState, DiskState, ReplicationState};

use crate::group::Snapshot;

/// The first calls of all volumes for one resync come within this time.
pub const ROUND_MAX: Duration = Duration::from_secs(600);

/// What `before-resync-target` finds.
#[derive(Debug)]
pub struct Before<'a> {
    /// Our snapshots of the resource.
    pub group: &'a [Snapshot],
    /// Disk states of all volumes that have a disk.
    pub disks: &'a BTreeMap<u16, DiskState>,
    /// Seconds since 1970.
    pub now: u64,
    /// Identifies this start of the system.
    pub boot: &'a str,
}

/// What to do about it.
#[derive(Debug, PartialEq, Eq)]
pub enum BeforeVerdict {
    /// There is none: make it.
    Create,
    /// It is there.
    Keep,
    /// It is there, but not for these volumes: make theirs.
    Complete(Vec<u16>),
    /// It is of no use: remove it and make a new one.
    Replace(&'static str),
    /// Nothing can be done now.
    Refuse(&'static str),
}

/// What to do when a volume is about to become a resync's target.
pub fn before(found: &Before<'_>) -> BeforeVerdict {
    use BeforeVerdict::{Complete, Create, Keep, Refuse, Replace};
    let group = found.group;
    let missing: Vec<u16> =
        found.disks.keys().copied().filter(|v| !group.iter().any(|s| s.tags.volume == *v)).collect();
    let any = |test: fn(&Snapshot) -> bool| group.iter().any(test);
    if group.is_empty() {
        return Create;
    }
    if any(|s| s.merging) {
        return Refuse("its last snapshot is being merged back; start the resync after the merge finishes");
    }
    if any(|s| s.invalid) {
        return Replace("a snapshot in its group overflowed");
    }
    let inconsistent = found.disks.values().any(|disk| *disk <= DiskState::Inconsistent);
    if inconsistent {
        return if missing.is_empty() { Keep } else { Complete(missing) };
    }
    if any(|s| s.tags.marks.due) {
        return Replace("it is left over from a finished resync");
    }
    if !missing.is_empty() {
        return Replace("its group does not cover every volume");
    }
    if any(|s| s.tags.marks.finished) {
        // One volume has the new data already. Only the snapshots are of one moment.
        return Keep;
    }
    // A second call soon after the first is about the same resync: the engine may call again while one still runs.
    let old = group
        .iter()
        .any(|s| s.tags.boot != found.boot || found.now.saturating_sub(s.tags.created) > ROUND_MAX.as_secs());
    if old { Replace("it was created for an earlier resync that never started") } else { Keep }
}

/// A volume, as `after-resync-target` sees it.
#[derive(Debug, Clone)]
pub struct VolumeNow {
    /// The own disk.
    pub disk: DiskState,
    /// Per peer: the connection and the replication of this volume.
    pub peers: Vec<(ConnectionState, ReplicationState)>,
}

/// Whether the group may go.
#[derive(Debug, PartialEq, Eq)]
pub enum AfterVerdict {
    /// There is none.
    Nothing,
    /// Every volume has finished.
    Remove,
    /// Some volume has not.
    Keep {
        /// What is waited for.
        why: String,
        /// It may finish without another call, since it may turn out to need no resync.
        may_settle: bool,
    },
}

#[derive(PartialEq, Eq)]
enum Progress {
    Finished,
    Resyncs,
    Undecided,
    Stuck,
}

/// What to do when the volumes in `called` have ended their resync. A volume that is missing in `now` has no disk or is
/// not configured.
pub fn after(group: &[Snapshot], called: &[u16], now: &BTreeMap<u16, VolumeNow>) -> AfterVerdict {
    if group.is_empty() {
        return AfterVerdict::Nothing;
    }
    let mut waits = Vec::new();
    let mut may_settle = true;
    for snapshot in group {
        let volume = snapshot.tags.volume;
        let finished = snapshot.tags.marks.finished || called.contains(&volume);
        let Some(state) = now.get(&volume) else {
            waits.push(format!("volume {volume} is not configured or has no disk"));
            may_settle = false;
            continue;
        };
        let progress = progress(state, finished);
        if progress != Progress::Finished {
            waits.push(format!("volume {volume} is {} ({})", state.disk, replication(state)));
        }
        may_settle &= matches!(progress, Progress::Finished | Progress::Undecided);
    }
    if waits.is_empty() {
        AfterVerdict::Remove
    } else {
        AfterVerdict::Keep { why: waits.join(", "), may_settle }
    }
}

fn progress(state: &VolumeNow, finished: bool) -> Progress {
    let connected = || state.peers.iter().filter(|(c, _)| *c == ConnectionState::Connected).map(|(_, r)| *r);
    if state.disk < DiskState::Outdated || state.disk == DiskState::DUnknown {
        return if connected().any(is_target) { Progress::Resyncs } else { Progress::Stuck };
    }
    if connected().any(is_target) {
        return Progress::Resyncs;
    }
    if finished {
        return Progress::Finished;
    }
    // It had no resync of its own. The states tell whether it needs one.
    let undecided = connected().any(|r| r == ReplicationState::Off);
    let replicates = connected().any(|r| {
        use ReplicationState::{Established, PausedSyncS, SyncSource, VerifyS, VerifyT};
        matches!(r, Established | SyncSource | PausedSyncS | VerifyS | VerifyT)
    });
    match (state.disk == DiskState::UpToDate, undecided, replicates) {
        (true, false, true) => Progress::Finished,
        (_, true, _) => Progress::Undecided,
        _ => Progress::Stuck,
    }
}

/// Whether any of these volumes is, or is about to be, a target. If the call had to wait for others, the resync may be
/// over. Then no `after-resync-target` removes the group that this call makes.
pub fn resyncs(called: &[u16], now: &BTreeMap<u16, VolumeNow>) -> bool {
    let of = |v: &u16| now.get(v).is_some_and(|v| v.peers.iter().any(|(_, r)| is_target(*r)));
    called.iter().any(of)
}

/// Whether this makes the data inconsistent, or is about to.
fn is_target(replication: ReplicationState) -> bool {
    use ReplicationState::{Behind, PausedSyncT, StartingSyncT, SyncTarget, WFBitMapT, WFSyncUUID};
    matches!(replication, StartingSyncT | WFBitMapT | WFSyncUUID | SyncTarget | PausedSyncT | Behind)
}

fn replication(state: &VolumeNow) -> String {
    let words: Vec<&str> = state
        .peers
        .iter()
        .map(|(c, r)| if *c == ConnectionState::Connected { r.as_str() } else { c.as_str() })
        .collect();
    if words.is_empty() { "no peer".to_owned() } else { words.join("/") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::{Marks, Tags};
    use crate::store::Location;
    use ConnectionState::{Connected, Connecting};
    use DiskState::{Inconsistent, Outdated, UpToDate};
    use ReplicationState::{Established, Off, SyncTarget, WFBitMapT};

    const NOW: u64 = 1_000_000;

    fn snapshot(volume: u16, marks: Marks) -> Snapshot {
        Snapshot {
            location: Location::Zfs { dataset: "p/v".into(), name: "s".into() },
            tags: Tags {
                resource: "r0".into(),
                volume,
                group: "g".into(),
                created: NOW - 5,
                boot: "b".into(),
                data: Outdated,
                marks,
            },
            size_kib: 1,
            fill_percent: None,
            invalid: false,
            merging: false,
        }
    }

    const NEW: Marks = Marks { started: false, finished: false, due: false };
    const STARTED: Marks = Marks { started: true, ..NEW };
    const FINISHED: Marks = Marks { started: true, finished: true, due: false };
    const DUE: Marks = Marks { started: true, finished: true, due: true };

    fn decide(group: &[Snapshot], disks: [DiskState; 2]) -> BeforeVerdict {
        let disks = BTreeMap::from([(0, disks[0]), (1, disks[1])]);
        before(&Before { group, disks: &disks, now: NOW, boot: "b" })
    }

    #[test]
    fn weakness_5_5_the_first_call_makes_the_group_and_the_others_find_it() {
        assert_eq!(decide(&[], [Outdated, Outdated]), BeforeVerdict::Create);
        let group = [snapshot(0, STARTED), snapshot(1, NEW)];
        // The first volume may not have begun, be under way, or have finished.
        for disks in [[Outdated, Outdated], [Inconsistent, Outdated]] {
            assert_eq!(decide(&group, disks), BeforeVerdict::Keep, "{disks:?}");
        }
        let group = [snapshot(0, FINISHED), snapshot(1, NEW)];
        assert_eq!(decide(&group, [UpToDate, Outdated]), BeforeVerdict::Keep);
    }

    #[test]
    fn an_interrupted_resync_keeps_the_only_consistent_copy() {
        let mut group = vec![snapshot(0, STARTED), snapshot(1, STARTED)];
        assert_eq!(decide(&group, [Inconsistent, Outdated]), BeforeVerdict::Keep);
        // Neither age nor marks matter.
        group[0].tags.created = 0;
        group[1].tags.boot = "before".into();
        assert_eq!(decide(&group, [Inconsistent, Outdated]), BeforeVerdict::Keep);
        group[1].tags.marks = DUE;
        assert_eq!(decide(&group, [Inconsistent, Outdated]), BeforeVerdict::Keep);
        // A volume that was added later gets its own.
        assert_eq!(decide(&group[..1], [Inconsistent, Inconsistent]), BeforeVerdict::Complete(vec![1]));
    }

    #[test]
    fn what_is_of_no_use_is_replaced() {
        let replaced = |group: &[Snapshot], disks| matches!(decide(group, disks), BeforeVerdict::Replace(_));
        let consistent = [Outdated, Outdated];
        assert!(replaced(&[snapshot(0, DUE), snapshot(1, DUE)], consistent));
        assert!(!replaced(&[snapshot(0, STARTED), snapshot(1, NEW)], consistent), "called twice at once");
        assert!(replaced(&[snapshot(0, NEW)], consistent), "not complete");
        let mut group = vec![snapshot(0, NEW), snapshot(1, STARTED)];
        assert!(!replaced(&group, consistent));
        group[0].tags.created = NOW - ROUND_MAX.as_secs() - 1;
        assert!(replaced(&group, consistent), "of an earlier resync");
        group[0].tags.created = NOW;
        group[1].tags.boot = "other".into();
        assert!(replaced(&group, consistent), "of an earlier start of the system");
        let mut group = vec![snapshot(0, STARTED), snapshot(1, STARTED)];
        group[1].invalid = true;
        assert!(replaced(&group, [Inconsistent, Outdated]), "overflowed");
        group[0].merging = true;
        assert!(matches!(decide(&group, consistent), BeforeVerdict::Refuse(_)));
    }

    fn volumes(states: &[(u16, DiskState, ConnectionState, ReplicationState)]) -> BTreeMap<u16, VolumeNow> {
        states.iter().map(|(v, disk, c, r)| (*v, VolumeNow { disk: *disk, peers: vec![(*c, *r)] })).collect()
    }

    #[test]
    fn the_group_goes_when_every_volume_has_finished() {
        let group = [snapshot(0, STARTED), snapshot(1, STARTED)];
        // As recorded from DRBD 8.4.11: volume 1 ends while volume 0 is still under way.
        let under_way =
            volumes(&[(0, Inconsistent, Connected, SyncTarget), (1, UpToDate, Connected, Established)]);
        let kept = after(&group, &[1], &under_way);
        assert!(matches!(kept, AfterVerdict::Keep { may_settle: false, .. }), "{kept:?}");
        let done = volumes(&[(0, UpToDate, Connected, Established), (1, UpToDate, Connected, Established)]);
        assert_eq!(after(&group, &[0], &done), AfterVerdict::Remove);
        assert_eq!(after(&[], &[0], &done), AfterVerdict::Nothing);
        // Resync from a source that is itself not UpToDate.
        let outdated =
            volumes(&[(0, Outdated, Connected, Established), (1, UpToDate, Connected, Established)]);
        assert_eq!(after(&group, &[0], &outdated), AfterVerdict::Remove);
    }

    #[test]
    fn a_late_call_is_recognised() {
        let over =
            volumes(&[(0, UpToDate, Connected, Established), (1, Inconsistent, Connected, SyncTarget)]);
        assert!(!resyncs(&[0], &over) && resyncs(&[0, 1], &over) && !resyncs(&[7], &over));
    }

    #[test]
    fn a_volume_that_did_not_finish_holds_the_group() {
        let group = [snapshot(0, STARTED), snapshot(1, NEW)];
        let kept = |one: (u16, DiskState, ConnectionState, ReplicationState), settles: bool| {
            let now = volumes(&[(0, UpToDate, Connected, Established), one]);
            let verdict = after(&group, &[0], &now);
            assert!(
                matches!(verdict, AfterVerdict::Keep { may_settle, .. } if may_settle == settles),
                "{one:?} {verdict:?}"
            );
        };
        kept((1, Outdated, Connected, WFBitMapT), false);
        kept((1, Inconsistent, Connecting, Off), false);
        kept((1, Outdated, Connecting, Off), false);
        // 8.4 leaves a disk UpToDate when the connection is lost.
        kept((1, UpToDate, Connecting, Off), false);
        kept((1, UpToDate, Connected, Off), true);
        kept((1, DiskState::DUnknown, Connected, Established), false);
        // Failed blocks: the resync ended, the data is not whole.
        let failed =
            volumes(&[(0, Inconsistent, Connected, Established), (1, UpToDate, Connected, Established)]);
        assert!(matches!(after(&group, &[0], &failed), AfterVerdict::Keep { .. }));
        assert!(matches!(after(&group, &[0], &BTreeMap::new()), AfterVerdict::Keep { .. }));
    }
}
