//! The activity log in memory: which 4 MiB extents may be receiving writes, and the next journal
//! transaction (`spec/metadata.md` §7, `spec/state-machine.md` §16.1).
//!
//! A write may only be submitted while its extents are *hot*: named by a committed transaction. Extents stay
//! hot after the last write left them, until their slot is needed for another one. This type knows nothing
//! of disks: it says which extents a transaction evicts (their bitmap blocks go to disk first) and what the
//! journal block contains.

use palisade_metadata::al::{Transaction, TransactionKind, Update};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

/// Extents changed by one transaction at most (`spec/metadata.md` §1).
const UPDATES_MAX: usize = 64;
/// Context entries in one transaction (`spec/metadata.md` §1).
const CONTEXT_MAX: usize = 919;
/// A free slot.
const FREE: u32 = u32::MAX;

#[derive(Clone, Debug)]
struct Extent {
    slot: u16,
    /// Writes that hold the extent.
    refs: u32,
    /// Transaction that makes it hot; it is hot once `committed >= ready_at`.
    ready_at: u64,
    /// Position in the least-recently-used order; only meaningful while `refs == 0`.
    stamp: u64,
}

/// What became of a request for extents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grant {
    /// All hot: go on.
    Hot,
    /// References are taken; go on when this transaction is committed.
    After(u64),
    /// No free slot: nothing was taken, try again when references were put back.
    Full,
}

/// What a transaction writes.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// Extents whose slot is reused: changed bitmap blocks of these go to disk before the block.
    pub evicted: Vec<u32>,
    /// The journal block.
    pub block: Transaction,
}

/// The activity log of one volume.
#[derive(Clone, Debug)]
pub struct ActivityLog {
    slots: Vec<u32>,
    /// Slots it is to have. Those behind are left over from a larger log, and go when they are empty.
    wanted: u16,
    extents: BTreeMap<u32, Extent>,
    /// Unreferenced extents, oldest first.
    idle: BTreeMap<u64, u32>,
    free: Vec<u16>,
    /// Changes for the next transaction: slot, new extent, old extent.
    pending: Vec<(u16, u32, u32)>,
    next_stamp: u64,
    /// Sequence of the transaction being collected.
    building: u64,
    committed: u64,
    in_flight: Option<u64>,
    number: u32,
    context_cursor: usize,
}

impl ActivityLog {
    /// An empty log with so many slots.
    #[must_use]
    pub fn new(slots: u16) -> Self {
        Self {
            slots: vec![FREE; slots as usize],
            wanted: slots,
            extents: BTreeMap::new(),
            idle: BTreeMap::new(),
            free: (0..slots).rev().collect(),
            pending: Vec::new(),
            next_stamp: 0,
            building: 1,
            committed: 0,
            in_flight: None,
            number: 0,
            context_cursor: 0,
        }
    }

    /// Number of slots.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Gives the log another number of slots. More are there at once: the superblock has to name their number before a
    /// transaction uses them. Of those that are too many each goes once no write holds its extent.
    pub fn resize(&mut self, slots: u16) {
        self.wanted = slots;
        if self.slots.len() < usize::from(slots) {
            self.slots.resize(slots.into(), FREE);
        }
        let taken: BTreeSet<u16> = self.extents.values().map(|x| x.slot).collect();
        self.free = (0..slots).rev().filter(|slot| !taken.contains(slot)).collect();
        let surplus = |e: &u32| self.extents.get(e).is_some_and(|x| x.slot >= slots);
        let surplus: Vec<(u64, u32)> =
            self.idle.iter().filter(|(_, e)| surplus(e)).map(|(stamp, e)| (*stamp, *e)).collect();
        for (stamp, extent) in surplus {
            self.idle.remove(&stamp);
            self.leave(extent);
        }
        self.cut();
    }

    /// Removes every extent that no write holds.
    pub fn evict_idle(&mut self) {
        for extent in std::mem::take(&mut self.idle).into_values() {
            self.free.extend(self.extents.get(&extent).map(|x| x.slot));
            self.leave(extent);
        }
    }

    /// An extent gives its slot to nobody.
    fn leave(&mut self, extent: u32) {
        if let Some(x) = self.extents.remove(&extent) {
            self.change(x.slot, FREE, extent);
        }
    }

    /// Drops the slots that are too many, once all of them are empty on disk.
    fn cut(&mut self) {
        let surplus = self.slots.get(self.wanted.into()..).unwrap_or_default();
        if !surplus.is_empty()
            && surplus.iter().all(|extent| *extent == FREE)
            && self.pending.iter().all(|(slot, ..)| *slot < self.wanted)
            && self.in_flight.is_none()
        {
            self.slots.truncate(self.wanted.into());
            self.context_cursor = 0;
        }
    }

    /// Notes what the next transaction says of a slot.
    fn change(&mut self, slot: u16, new: u32, old: u32) {
        if self.pending.len().is_multiple_of(UPDATES_MAX) && !self.pending.is_empty() {
            self.building += 1;
        }
        self.pending.push((slot, new, old));
    }

    /// Asks for a range of extents. Takes a reference on each, or (when `Full`) on none.
    pub fn get(&mut self, range: RangeInclusive<u32>) -> Grant {
        let missing = range.clone().filter(|e| !self.extents.contains_key(e)).count();
        // Extents of the range itself must not be evicted to make room for their neighbours.
        let own_idle = range.clone().filter(|e| self.extents.get(e).is_some_and(|x| x.refs == 0)).count();
        if missing > self.free.len() + self.idle.len() - own_idle {
            return Grant::Full;
        }
        let mut after = 0;
        for e in range.clone() {
            if let Some(x) = self.extents.get_mut(&e) {
                if x.refs == 0 {
                    self.idle.remove(&x.stamp);
                }
                x.refs += 1;
                after = after.max(x.ready_at);
            }
        }
        for e in range {
            if self.extents.contains_key(&e) {
                continue;
            }
            let (slot, old) = match self.free.pop() {
                Some(slot) => (slot, FREE),
                None => {
                    let Some((_, old)) = self.idle.pop_first() else { return Grant::Full };
                    let Some(x) = self.extents.remove(&old) else { return Grant::Full };
                    (x.slot, old)
                }
            };
            self.change(slot, e, old);
            after = after.max(self.building);
            self.extents.insert(e, Extent { slot, refs: 1, ready_at: self.building, stamp: 0 });
        }
        if after > self.committed { Grant::After(after) } else { Grant::Hot }
    }

    /// Puts back the references of a range taken by [`Self::get`].
    pub fn put(&mut self, range: RangeInclusive<u32>) {
        for e in range {
            if let Some(x) = self.extents.get_mut(&e) {
                debug_assert!(x.refs > 0, "activity log reference put back twice");
                x.refs = x.refs.saturating_sub(1);
                // Its transaction may still be due: an abandoned write puts back an extent that never got data.
                if x.refs == 0 && x.slot >= self.wanted {
                    self.leave(e);
                } else if x.refs == 0 {
                    x.stamp = self.next_stamp;
                    self.idle.insert(self.next_stamp, e);
                    self.next_stamp += 1;
                }
            }
        }
    }

    /// The next transaction, when there are changes and none is on its way.
    pub fn prepare(&mut self) -> Option<Prepared> {
        if self.in_flight.is_some() || self.pending.is_empty() {
            return None;
        }
        let n = self.pending.len().min(UPDATES_MAX);
        let updates: Vec<(u16, u32, u32)> = self.pending.drain(..n).collect();
        let seq = self.committed + 1;
        if self.pending.is_empty() {
            self.building = seq + 1;
        }
        let start = self.context_cursor;
        let end = (start + CONTEXT_MAX).min(self.slots.len());
        let updated = updates.iter().map(|(slot, extent, _)| Update { slot: *slot, extent: *extent });
        let block = self.block(updated.collect(), start..end);
        self.context_cursor = if end >= self.slots.len() { 0 } else { end };
        for (slot, extent, _) in &updates {
            if let Some(s) = self.slots.get_mut(*slot as usize) {
                *s = *extent;
            }
        }
        self.in_flight = Some(seq);
        Some(Prepared { evicted: updates.iter().map(|u| u.2).filter(|e| *e != FREE).collect(), block })
    }

    /// The log as it is on disk, for a ring elsewhere: transactions that only say what is in the slots. None may be in
    /// flight.
    pub fn rewritten(&mut self) -> Vec<Transaction> {
        debug_assert!(self.in_flight.is_none(), "a transaction is on its way to the old ring");
        self.context_cursor = 0;
        let mut blocks = Vec::new();
        for start in (0..self.slots.len()).step_by(CONTEXT_MAX) {
            blocks.push(self.block(Vec::new(), start..(start + CONTEXT_MAX).min(self.slots.len())));
            self.number = self.number.wrapping_add(1);
        }
        blocks
    }

    /// The next journal block, with what some of the slots had before.
    fn block(&self, updates: Vec<Update>, slots: Range<usize>) -> Transaction {
        Transaction {
            number: self.number,
            kind: TransactionKind::Update,
            updates,
            context_size: u16::try_from(self.slots.len()).unwrap_or(u16::MAX),
            context_start: u16::try_from(slots.start).unwrap_or(u16::MAX),
            context: self.slots.get(slots).unwrap_or_default().to_vec(),
        }
    }

    /// The journal block is on stable storage. Returns the sequence up to which waiters may go on.
    pub fn commit(&mut self) -> u64 {
        if let Some(seq) = self.in_flight.take() {
            self.committed = seq;
            self.number = self.number.wrapping_add(1);
            self.cut();
        }
        self.committed
    }

    /// The present moment, for [`Self::written_since`].
    #[must_use]
    pub fn clock(&self) -> u64 {
        self.next_stamp
    }

    /// The extents that were written since then, and are still in the log.
    pub fn written_since(&self, clock: u64) -> impl Iterator<Item = u32> {
        self.extents.iter().filter(move |(_, x)| x.refs > 0 || x.stamp >= clock).map(|(extent, _)| *extent)
    }

    /// Extents that writes hold.
    #[must_use]
    pub fn held(&self) -> usize {
        self.extents.len() - self.idle.len()
    }

    /// Whether some write holds an extent.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.held() > 0
    }

    /// Whether a transaction is due, or on its way.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        !self.pending.is_empty() || self.in_flight.is_some()
    }

    /// Whether writes hold more than half of the slots.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.held() * 2 > usize::from(self.wanted)
    }

    /// Whether some write holds the extent.
    #[must_use]
    pub fn in_use(&self, extent: u32) -> bool {
        self.extents.get(&extent).is_some_and(|x| x.refs > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cold_extent_waits_for_its_transaction_and_neighbours_share_it() {
        let mut al = ActivityLog::new(67);
        assert_eq!(al.get(0..=0), Grant::After(1));
        assert_eq!(al.get(1..=1), Grant::After(1));
        let p = al.prepare().unwrap();
        assert_eq!(p.block.updates.len(), 2);
        assert!(al.prepare().is_none());
        // Asked for while the first is on its way: the next transaction.
        assert_eq!(al.get(2..=2), Grant::After(2));
        assert_eq!(al.get(0..=0), Grant::After(1));
        al.commit();
        assert_eq!(al.get(0..=1), Grant::Hot);
        assert_eq!(al.prepare().unwrap().block.updates, vec![Update { slot: 2, extent: 2 }]);
    }

    #[test]
    fn more_than_64_changes_take_two_transactions() {
        let mut al = ActivityLog::new(100);
        for e in 0..64 {
            assert_eq!(al.get(e..=e), Grant::After(1));
        }
        assert_eq!(al.get(64..=64), Grant::After(2));
        assert_eq!(al.prepare().unwrap().block.updates.len(), 64);
        assert_eq!(al.get(65..=65), Grant::After(2));
        assert_eq!(al.commit(), 1);
        assert_eq!(al.prepare().unwrap().block.updates.len(), 2);
        assert_eq!(al.commit(), 2);
        assert_eq!(al.get(64..=65), Grant::Hot);
    }

    #[test]
    fn a_log_that_grows_keeps_its_extents_and_has_room_at_once() {
        let mut al = ActivityLog::new(7);
        assert_eq!(al.get(0..=6), Grant::After(1));
        assert_eq!(al.get(7..=7), Grant::Full);
        al.resize(9);
        assert_eq!((al.slots(), al.get(7..=8), al.get(9..=9)), (9, Grant::After(1), Grant::Full));
        let used: Vec<(u16, u32)> =
            al.prepare().unwrap().block.updates.iter().map(|u| (u.slot, u.extent)).collect();
        assert_eq!(used, (0..9).map(|n| (n, u32::from(n))).collect::<Vec<_>>());
    }

    #[test]
    fn a_log_that_shrinks_gives_up_what_no_write_holds() {
        let mut al = ActivityLog::new(9);
        al.get(0..=8);
        al.prepare().unwrap();
        al.commit();
        al.put(0..=1);
        al.put(7..=7);
        al.resize(7);
        // Slot 7 goes, slot 8 has a write. Its extent stays hot for as long.
        let p = al.prepare().unwrap();
        assert_eq!((p.evicted, p.block.updates), (vec![7], vec![Update { slot: 7, extent: FREE }]));
        al.commit();
        assert_eq!((al.slots(), al.get(8..=8)), (9, Grant::Hot));
        // Only the slots that stay take new extents.
        assert_eq!((al.get(20..=21), al.get(22..=22)), (Grant::After(3), Grant::Full));
        al.prepare().unwrap();
        al.commit();
        al.put(8..=8);
        assert!(!al.is_changing());
        al.put(8..=8);
        assert_eq!(al.prepare().unwrap().block.updates, vec![Update { slot: 8, extent: FREE }]);
        al.commit();
        assert_eq!(al.slots(), 7);
        // And larger again, before the rest has left.
        al.resize(3);
        al.resize(8);
        assert_eq!((al.slots(), al.get(30..=30), al.get(31..=31)), (8, Grant::After(5), Grant::Full));
    }

    #[test]
    fn a_rewritten_log_names_the_same_extents() {
        let mut al = ActivityLog::new(2000);
        for e in (0..1500).step_by(50) {
            al.get(e..=e + 49);
            while al.prepare().is_some() {
                al.commit();
            }
        }
        let all = al.rewritten();
        assert_eq!(all.len(), 3);
        let mut ring = vec![palisade_metadata::al::initialized_block(); 8];
        for t in &all {
            ring[t.number as usize % 8] = t.encode().unwrap();
        }
        let found = palisade_metadata::al::replay(1, 8, &ring.concat());
        assert!(found.hot_extents.iter().copied().eq(0..1500));
        al.get(1500..=1500);
        assert_eq!(al.prepare().unwrap().block.number, all[2].number + 1);
    }

    #[test]
    fn evicts_the_least_recently_used_and_never_a_held_one() {
        let mut al = ActivityLog::new(2);
        assert_eq!(al.get(0..=1), Grant::After(1));
        al.prepare().unwrap();
        al.commit();
        assert_eq!(al.get(5..=5), Grant::Full);
        al.put(1..=1);
        assert_eq!(al.get(5..=5), Grant::After(2));
        let p = al.prepare().unwrap();
        assert_eq!(p.evicted, vec![1]);
        al.commit();
        assert_eq!(al.get(5..=5), Grant::Hot);
        al.put(5..=5);
        al.put(0..=0);
        // A range may not evict its own idle members.
        assert_eq!(al.get(0..=1), Grant::Full);
    }

    #[test]
    fn held_extents_make_it_crowded_idle_ones_do_not() {
        let mut al = ActivityLog::new(4);
        al.get(0..=1);
        assert!(al.is_in_use() && !al.is_crowded());
        al.get(2..=2);
        assert!(al.is_crowded());
        al.prepare().unwrap();
        al.commit();
        al.put(0..=2);
        assert!(!al.is_in_use() && !al.is_crowded());
    }
}
