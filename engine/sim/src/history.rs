//! What front ends wrote to a volume and may therefore read: the versions of each sector, for the whole cluster.
//!
//! A read may return any version that no completed write had replaced when the read was issued. A write that failed, or
//! whose issuer died, may or may not have happened. A completed write may be missing only with an [`Excuse`].

use crate::exceptions::Excuse;
use palisade_core::types::NodeMask;
use std::collections::BTreeMap;

/// Time that never comes.
const NEVER: u64 = u64::MAX;
/// A write of a dead node can still arrive elsewhere for so long, nanoseconds.
const LATE_ARRIVAL_NS: u64 = 2_000_000_000;

/// Plus the number of a node: what its disk had in added space. It may be read until that is written.
pub const LEFTOVER: u64 = 0x7fff_ffff_ffff_ff00;

/// The outcome of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    /// Not answered yet.
    Open,
    Completed,
    /// Failed, or never to be answered.
    Lost,
}

/// What one write put into one sector.
#[derive(Clone, Copy, Debug)]
pub struct Version {
    /// The content.
    pub stamp: u64,
    /// The term of the Primary that issued it.
    pub era: u64,
    /// The nodes that the Primary was connected to when it completed, and the Primary itself.
    pub reached: NodeMask,
    /// It may have been lost with a cache, and a Primary that has been without an UpToDate disk has flushed since.
    pub flushed_after_loss: bool,
    /// The first flush that covered it was that of a later Primary without an UpToDate disk.
    pub flushed_by_diskless_successor: bool,
    /// A node was without the disk that has it, while another disk lacked it.
    pub on_missing_disk: bool,
    request: u64,
    issued: u64,
    /// When it was answered.
    done: u64,
    fate: Fate,
    /// When a flush or forced unit access covered it.
    stable: Option<u64>,
    /// Why it may be missing although it completed.
    excuse: Option<Excuse>,
}

/// The zeroes that every sector starts with.
const INITIAL: Version = Version {
    stamp: 0,
    era: 0,
    reached: NodeMask::EMPTY,
    flushed_after_loss: false,
    flushed_by_diskless_successor: false,
    on_missing_disk: false,
    request: 0,
    issued: 0,
    done: 0,
    fate: Fate::Completed,
    stable: Some(0),
    excuse: None,
};

/// How a write completed.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    /// With forced unit access.
    pub fua: bool,
    /// See [`Version::reached`].
    pub reached: NodeMask,
    /// Why even this completion promises nothing.
    pub excuse: Option<Excuse>,
}

/// The verdict on the content of a sector.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// No completed write is missing.
    Right,
    /// Only excused writes are missing.
    Excused(Excuse),
    /// The content is stale, or was never written.
    Wrong(Stale),
}

/// Content that must not be read.
#[derive(Clone, Debug)]
pub struct Stale {
    /// What was found, and what would be right.
    pub text: String,
    /// The completed writes that had replaced it. Empty if it was never written.
    pub missing: Vec<Version>,
}

/// The versions of all sectors that were written.
#[derive(Clone, Debug, Default)]
pub struct History(BTreeMap<u64, Vec<Version>>);

impl History {
    fn versions(&mut self) -> impl Iterator<Item = (u64, &mut Version)> {
        self.0.iter_mut().flat_map(|(sector, list)| list.iter_mut().map(|v| (*sector, v)))
    }

    fn of_request(
        &mut self,
        request: u64,
        (first, count): (u64, u64),
    ) -> impl Iterator<Item = (u64, &mut Version)> {
        let lists = self.0.range_mut(first..first + count);
        lists.filter_map(move |(sector, list)| {
            Some((*sector, list.iter_mut().rfind(|v| v.request == request)?))
        })
    }

    /// Records a write of `stamps` from `sector` on.
    pub fn issue(&mut self, request: u64, era: u64, sector: u64, stamps: &[u64], now: u64) {
        let open =
            Version { era, request, issued: now, done: NEVER, fate: Fate::Open, stable: None, ..INITIAL };
        for (sector, stamp) in (sector..).zip(stamps) {
            self.0.entry(sector).or_insert_with(|| vec![INITIAL]).push(Version { stamp: *stamp, ..open });
        }
    }

    /// Whether a write to the sector was issued at that time or later.
    #[must_use]
    pub fn written_since(&self, sector: u64, time: u64) -> bool {
        self.0.get(&sector).and_then(|list| list.last()).is_some_and(|newest| newest.issued >= time)
    }

    /// Whether a write was open at that time or later.
    #[must_use]
    pub fn is_written_after(&self, time: u64) -> bool {
        self.0.values().filter_map(|list| list.last()).any(|newest| newest.done >= time)
    }

    /// The write succeeded. `held` tells whether a running replica has a version: the last one that acknowledged it may
    /// have lost power since.
    pub fn complete(
        &mut self,
        request: u64,
        range: (u64, u64),
        now: u64,
        how: Completion,
        held: impl Fn(u64, u64) -> bool,
    ) {
        for (sector, v) in self.of_request(request, range) {
            let lost = !how.fua && !held(sector, v.stamp);
            let excuse = how.excuse.or(lost.then_some(Excuse::UnflushedWrite));
            *v = Version {
                done: now,
                fate: Fate::Completed,
                stable: how.fua.then_some(now),
                reached: how.reached,
                excuse,
                ..*v
            };
        }
    }

    /// The write failed.
    pub fn fail(&mut self, request: u64, range: (u64, u64), now: u64) {
        for (_, v) in self.of_request(request, range) {
            (v.done, v.fate) = (now, Fate::Lost);
        }
    }

    /// The issuer of the write is dead.
    pub fn orphan(&mut self, request: u64, range: (u64, u64), now: u64) {
        self.fail(request, range, now + LATE_ARRIVAL_NS);
    }

    /// A flush that was issued at `issued` succeeded. It does not cover the writes of the `successors` of its Primary.
    /// `vouches` tells whether it also covers a version that may have been lost with a cache before. `without_disk`: the term
    /// of the Primary, if it has been without an UpToDate disk.
    pub fn flushed(
        &mut self,
        (issued, now): (u64, u64),
        successors: &[u64],
        without_disk: Option<u64>,
        vouches: impl Fn(u64, &Version) -> bool,
    ) {
        let covers = |v: &Version| v.is_unflushed() && v.done <= issued && !successors.contains(&v.era);
        for (sector, v) in self.versions().filter(|(_, v)| covers(v)) {
            v.stable = Some(now);
            v.flushed_by_diskless_successor = without_disk.is_some_and(|era| era > v.era);
            if v.excuse == Some(Excuse::UnflushedWrite) && vouches(sector, v) {
                (v.excuse, v.flushed_after_loss) = (None, without_disk.is_some());
            }
        }
    }

    /// A cache or a Primary is gone: unflushed versions may be missing, unless `held` says that a replica has them.
    pub fn cache_lost(&mut self, held: impl Fn(u64, u64) -> bool) {
        for (sector, v) in self.versions().filter(|(_, v)| v.is_unflushed() && v.excuse.is_none()) {
            v.excuse = (!held(sector, v.stamp)).then_some(Excuse::UnflushedWrite);
        }
    }

    /// The completed versions that `lost` selects by sector and stamp may be missing, flushed or not.
    pub fn excuse(&mut self, excuse: Excuse, lost: impl Fn(u64, u64) -> bool) {
        for (sector, v) in self.versions().filter(|(_, v)| v.done > 0 && v.fate == Fate::Completed) {
            if lost(sector, v.stamp) {
                v.excuse = Some(excuse);
            }
        }
    }

    /// Sets [`Version::on_missing_disk`] where `selected` says so. It gets the stamps that a disk with that write can have:
    /// its own, and those of later writes other than zeroes.
    pub fn disk_missing(&mut self, selected: impl Fn(u64, &[u64]) -> bool) {
        for (sector, list) in &mut self.0 {
            let mut stamps = Vec::new();
            for v in list.iter_mut().rev() {
                stamps.retain(|stamp| *stamp != 0);
                stamps.push(v.stamp);
                v.on_missing_disk |= selected(*sector, &stamps);
            }
        }
    }

    /// From now on only the content of this disk counts, and writes that are still open.
    pub fn start_over(&mut self, disk: &[u64], now: u64) {
        for (sector, stamp) in (0..).zip(disk) {
            if stamp & !0xff == LEFTOVER {
                // Nothing was written there, and it may lie beyond the end of the volume.
                self.0.remove(&sector);
            } else if *stamp != 0 || self.0.contains_key(&sector) {
                let list = self.0.entry(sector).or_default();
                let issued = list.iter().rfind(|v| v.stamp == *stamp).map_or(now, |v| v.issued);
                list.retain(|v| v.fate == Fate::Open);
                list.push(Version { stamp: *stamp, issued, done: now, ..INITIAL });
            }
        }
    }

    /// Forgets the sectors from this one on.
    pub fn truncate(&mut self, end: u64) {
        self.0.retain(|sector, _| *sector < end);
    }

    /// Judges a read of `stamp` that was issued and answered at these times.
    #[must_use]
    pub fn check(&self, sector: u64, stamp: u64, issued: u64, done: u64) -> Verdict {
        match self.0.get(&sector) {
            Some(list) => Self::judge(list, sector, stamp, issued, done),
            None if stamp == 0 => Verdict::Right,
            None => Self::judge(&[INITIAL], sector, stamp, issued, done),
        }
    }

    fn judge(list: &[Version], sector: u64, stamp: u64, issued: u64, done: u64) -> Verdict {
        if list.last().is_some_and(|latest| latest.stamp == stamp && latest.issued <= done) {
            return Verdict::Right;
        }
        let written = list.iter().filter(|v| v.stamp == stamp && v.issued <= done).map(|v| v.done).max();
        let written = written.or((stamp & !0xff == LEFTOVER).then_some(INITIAL.done));
        let replaces = |v: &&Version| {
            v.fate == Fate::Completed && v.done < issued && written.is_some_and(|t| t < v.issued)
        };
        let missing: Vec<Version> =
            list.iter().filter(replaces).filter(|v| v.excuse.is_none()).copied().collect();
        let text = match (written, missing.last()) {
            (Some(_), None) => {
                return list
                    .iter()
                    .filter(replaces)
                    .find_map(|v| v.excuse)
                    .map_or(Verdict::Right, Verdict::Excused);
            }
            (Some(_), Some(last)) => format!("which {} has replaced", show_stamp(last.stamp)),
            (None, _) => "which was never written there, or was discarded".to_owned(),
        };
        Verdict::Wrong(Stale { text: format!("sector {sector} has {}, {text}", show_stamp(stamp)), missing })
    }

    /// The first sector of a disk that lacks a write without an excuse.
    #[must_use]
    pub fn first_stale(&self, disk: &[u64], now: u64) -> Option<Stale> {
        (0..).zip(disk).find_map(|(sector, stamp)| match self.check(sector, *stamp, now, now) {
            Verdict::Wrong(stale) => Some(stale),
            Verdict::Right | Verdict::Excused(_) => None,
        })
    }

    /// The first sector of a disk that lacks a flushed write without an excuse.
    #[must_use]
    pub fn first_unstable(&self, disk: &[u64], now: u64) -> Option<Stale> {
        self.0.iter().find_map(|(sector, list)| {
            match Self::judge(list, *sector, *disk.get(*sector as usize)?, now + 1, now + 1) {
                Verdict::Wrong(stale) if stale.missing.iter().any(|v| v.stable.is_some()) => Some(stale),
                _ => None,
            }
        })
    }

    /// The first sector that makes a disk other than a power failure could have left it: it lacks a write that was flushed before
    /// another one was issued, and has that other one.
    #[must_use]
    pub fn first_gap(&self, disk: &[u64]) -> Option<Stale> {
        let contents =
            || self.0.iter().filter_map(|(sector, list)| Some((*sector, list, *disk.get(*sector as usize)?)));
        let found =
            contents().filter_map(|(_, list, stamp)| list.iter().rfind(|v| v.stamp == stamp && stamp != 0));
        let newest = found.max_by_key(|v| v.issued)?;
        // A Primary that was replaced still issues writes, which never complete.
        let precedes = |v: &Version| {
            v.stable.is_some_and(|at| at < newest.issued)
                && (v.era == newest.era || newest.fate == Fate::Completed)
        };
        contents().find_map(|(sector, list, stamp)| {
            match Self::judge(list, sector, stamp, newest.issued, NEVER) {
                Verdict::Wrong(stale) if stale.missing.iter().any(precedes) => Some(Stale {
                    text: format!("{}, beside {}", stale.text, show_stamp(newest.stamp)),
                    ..stale
                }),
                _ => None,
            }
        })
    }

    /// Whether `held` is true of the last completed version of every sector.
    pub fn all_held(&self, held: impl Fn(u64, u64) -> bool) -> bool {
        self.0.iter().all(|(sector, list)| {
            list.iter().rfind(|v| v.fate == Fate::Completed).is_none_or(|v| held(*sector, v.stamp))
        })
    }
}

impl Version {
    /// It was issued by the time of that request, and no flush has covered it since.
    pub(crate) fn was_cached_at(&self, request: u64) -> bool {
        self.is_unflushed() && self.request <= request
    }

    fn is_unflushed(&self) -> bool {
        self.fate == Fate::Completed && self.stable.is_none()
    }
}

/// The stamp of the `sector`'s content in a write with this number.
#[must_use]
pub fn stamp(request: u64, sector: u64) -> u64 {
    (request << 24) | (sector & 0xff_ffff)
}

/// The number of the write that has this stamp.
#[must_use]
pub fn request_of(stamp: u64) -> u64 {
    stamp >> 24
}

/// A stamp for people: the number of the write.
#[must_use]
pub fn show_stamp(stamp: u64) -> String {
    if stamp == 0 { "zeroes".into() } else { format!("w{}@{}", request_of(stamp), stamp & 0xff_ffff) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Completion = Completion { fua: false, reached: NodeMask::EMPTY, excuse: None };

    /// Sector 0 after a write of stamp 11 that completed at time 20.
    fn written() -> History {
        let mut h = History::default();
        h.issue(1, 1, 0, &[11], 10);
        h.complete(1, (0, 1), 20, PLAIN, |_, _| true);
        h
    }

    #[test]
    fn an_open_write_may_or_may_not_be_read() {
        let mut h = History::default();
        h.issue(1, 1, 0, &[11], 10);
        assert!(matches!(h.check(0, 0, 11, 12), Verdict::Right));
        assert!(matches!(h.check(0, 11, 11, 12), Verdict::Right));
        assert!(matches!(h.check(0, 12, 11, 12), Verdict::Wrong(_)));
    }

    #[test]
    fn a_completed_write_is_read_until_it_is_overwritten() {
        let mut h = written();
        assert!(matches!(h.check(0, 0, 21, 22), Verdict::Wrong(_)));
        assert!(matches!(h.check(0, 11, 21, 22), Verdict::Right));
        h.issue(2, 1, 0, &[22], 30);
        h.fail(2, (0, 1), 40);
        assert!(matches!(h.check(0, 11, 50, 51), Verdict::Right));
        assert!(matches!(h.check(0, 22, 50, 51), Verdict::Right));
    }

    #[test]
    fn a_lost_cache_excuses_only_what_no_replica_holds() {
        let mut h = written();
        h.cache_lost(|_, _| true);
        assert!(matches!(h.check(0, 0, 21, 22), Verdict::Wrong(_)));
        h.cache_lost(|_, _| false);
        assert!(matches!(h.check(0, 0, 21, 22), Verdict::Excused(Excuse::UnflushedWrite)));
        assert!(matches!(h.check(0, 11, 21, 22), Verdict::Right));
    }

    #[test]
    fn only_a_flush_orders_the_writes_in_an_image() {
        for is_flushed in [false, true] {
            let mut h = written();
            if is_flushed {
                h.flushed((21, 22), &[], None, |_, _| true);
            }
            h.issue(2, 1, 1, &[22], 30);
            let gaps = [[0, 0], [11, 0], [11, 22], [0, 22]].map(|disk| h.first_gap(&disk).is_some());
            assert_eq!(gaps, [false, false, false, is_flushed]);
        }
    }

    #[test]
    fn a_flushed_write_has_no_excuse() {
        let mut h = written();
        h.flushed((21, 22), &[], None, |_, _| true);
        h.cache_lost(|_, _| false);
        assert!(matches!(h.check(0, 0, 50, 51), Verdict::Wrong(_)));
    }

    #[test]
    fn a_flush_covers_the_writes_of_a_predecessor_but_not_of_a_successor() {
        for (successors, covered) in [([2], true), ([1], false)] {
            let mut h = written();
            h.flushed((21, 22), &successors, None, |_, _| true);
            assert_eq!(h.first_unstable(&[0], 50).is_some(), covered);
        }
    }

    #[test]
    fn a_flush_covers_a_write_that_was_lost_before_it() {
        let mut h = written();
        h.cache_lost(|_, _| false);
        h.flushed((30, 31), &[], Some(1), |_, _| true);
        assert!(matches!(h.check(0, 0, 50, 51), Verdict::Wrong(s) if s.missing[0].flushed_after_loss));
    }
}
