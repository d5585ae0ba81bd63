//! An attached disk: its superblock, its bitmap and its activity log, and what of them is on stable storage.
//!
//! It knows no peers and does no I/O. [`crate::core::Core`] has its writes done, and does what waited for them (`meta.rs`).

pub(crate) mod activity_log;
pub(crate) mod jobs;
pub(crate) mod relayout;
#[cfg(test)]
pub(crate) mod tests;
mod watched;

use crate::config::DiskConfig;
use crate::inference::state::Announced;
use crate::io::{AdminId, Backing};
use crate::types::{NodeId, NodeMask};
use activity_log::ActivityLog;
use jobs::Jobs;
use palisade_metadata::{Bitmap, DeviceFlags, Layout, PeerFlags, PeerSlot, Seal, Superblock};
use std::ops::{Range, RangeInclusive};
use watched::Watched;

/// What runs when the superblock of a certain generation is on stable storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    /// Tell the peers without a disk about a new current UUID (`NEW_DATAGEN`).
    AnnounceGeneration { weak: u64 },
    /// Tell the peers about a generation that was made current by force, then let writes go on.
    AnnounceForced { weak: u64 },
    /// Tell the peers that an administrator declared the replicas equal, and answer the command.
    DeclaredEqual(AdminId),
    /// Go on with the disconnect that outdates this disk.
    Disconnect,
    /// Begin the resync of a peer that runs DRBD 8.4.
    SyncUuid { peer: NodeId, uuid: u64 },
    /// Stop to write the activity log.
    EndLog,
    /// Nothing: this peer may connect when the entry is gone.
    Admit(NodeId),
}

/// The flush of the data after the last write of a Primary. Until then the superblock says that there is one.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastFlush {
    #[default]
    Due,
    /// Its number.
    Runs(u64),
    Done,
}

/// How often something was changed, and how many of these changes are on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub made: u64,
    pub stored: u64,
}

impl Changes {
    pub fn are_stored(self) -> bool {
        self.made == self.stored
    }
}

/// See the head of this file.
#[derive(Clone, Debug)]
pub(crate) struct Ldev {
    pub sb: Watched<Superblock>,
    pub bitmap: Bitmap,
    pub layout: Layout,
    pub al: ActivityLog,
    pub logging: Logging,
    pub logical_block_size: u32,
    pub physical_block_size: u32,
    pub discard_granularity: u32,
    pub discard_zeroes: bool,
    /// An I/O error was passed on (`on-io-error pass_on`): a resync would meet it again. Somebody sees to the disk, and
    /// connects or attaches anew.
    pub passed_on_error: bool,
    /// Its generation when it was attached: what was written in it before is not known here.
    pub attached_in: u64,
    /// The superblock names a generation that some connected peer may not have heard of. It is not written yet.
    pub announced: Option<Announced>,
    pub last_flush: LastFlush,
    pub sb_changes: Changes,
    /// Of requests to write all of the bitmap that has changed.
    pub bitmap_changes: Changes,
    /// It has marked blocks because its metadata could not be verified, and they have not been compared yet.
    pub unverified: bool,
    /// The checksums that go into the superblock beside a vote, and whether the one on disk has them.
    seal: Seal,
    seal_is_stored: bool,
    /// The superblock as of the last change.
    noted: Option<Box<Superblock>>,
    /// No write reaches the data before this change of the superblock is on disk.
    write_gate: u64,
    waiting: Vec<(u64, Then)>,
    /// FULL_SYNC flags are set, and fall when the bitmap is on disk.
    full_sync: bool,
    jobs: Jobs,
}

impl Ldev {
    pub fn new(mut b: Backing, al_slots: u16, logging: Logging) -> Self {
        Self {
            unverified: false,
            seal: b.superblock.seal.take().unwrap_or_default(),
            seal_is_stored: true,
            attached_in: b.superblock.current_uuid,
            sb: Watched::new(b.superblock),
            bitmap: b.bitmap,
            layout: b.layout,
            al: ActivityLog::new(al_slots),
            logging,
            logical_block_size: b.logical_block_size,
            physical_block_size: b.physical_block_size,
            discard_granularity: b.discard_granularity,
            discard_zeroes: b.discard_zeroes,
            passed_on_error: false,
            announced: None,
            last_flush: LastFlush::default(),
            sb_changes: Changes::default(),
            bitmap_changes: Changes::default(),
            noted: None,
            write_gate: 0,
            waiting: Vec::new(),
            full_sync: false,
            jobs: Jobs::default(),
        }
    }

    // ----- what has to be on disk -----

    /// Whether a crash would find the superblock as it is in memory.
    pub fn superblock_is_stored(&self) -> bool {
        self.sb_changes.are_stored() && self.noted.as_deref().is_none_or(|noted| *noted == *self.sb)
    }

    /// The superblock in memory may differ from the one on disk. Tells whether it has to be written.
    pub fn superblock_changed(&mut self) -> bool {
        let may_differ = self.sb.take_touched() || self.noted.is_none();
        let changed = may_differ && self.noted.as_deref() != Some(&self.sb);
        if changed {
            self.noted = Some(Box::new(Superblock::clone(&self.sb)));
            self.sb_changes.made += 1;
        }
        changed
    }

    /// Has the superblock written even if it has not changed. Returns the number of that change.
    pub fn rewrite_superblock(&mut self) -> u64 {
        self.noted = None;
        self.superblock_changed();
        self.sb_changes.made
    }

    /// Some of the bitmap may have changed. Tells whether there is something to write.
    pub fn bitmap_changed(&mut self) -> bool {
        let changed = self.bitmap_is_unsettled();
        self.bitmap_changes.made += u64::from(changed);
        changed
    }

    /// A block has to be written, or a part has to be sealed.
    fn bitmap_is_unsettled(&self) -> bool {
        self.bitmap.dirty_count() > 0 || self.sb.vote.is_some() && self.seal.is_open()
    }

    /// Some metadata is being written.
    pub fn is_writing(&self) -> bool {
        self.jobs.are_running()
    }

    /// All of the bitmap is on disk.
    pub fn bitmap_is_stored(&self) -> bool {
        self.bitmap.dirty_count() == 0 && self.bitmap_changes.are_stored()
    }

    /// A verify has set all bits towards a node. The seal can say so only of the bitmap on disk, so nothing happens while that
    /// differs. Returns whether the seal has to be written.
    pub fn seal_verify_marks(&mut self, n: NodeId) -> bool {
        let is_settled = self.sb.vote.is_some() && self.bitmap_is_stored() && !self.jobs.are_running();
        let changed = is_settled && self.slot(n).is_some_and(|slot| self.seal.set_only_verify_marks(slot));
        self.seal_is_stored &= !changed;
        changed
    }

    /// The bits towards a node, if the seal shows that a verify has set them all; otherwise 0.
    pub fn sealed_verify_marks(&self, n: NodeId) -> u64 {
        let mut seal = self.seal;
        let is_sealed = self.slot(n).is_some_and(|slot| seal.has_only_verify_marks(slot));
        if is_sealed && !seal.open_changed(&self.bitmap, |_| true) { self.bits_towards(n) } else { 0 }
    }

    /// The disk is about to be released. Tells whether something has to be written before.
    pub fn leaves_changes(&mut self) -> bool {
        if self.jobs.are_running() || self.jobs.failed {
            return false;
        }
        let bitmap = self.bitmap_is_unsettled();
        if bitmap && self.bitmap_changes.are_stored() {
            self.bitmap_changes.made += 1;
        }
        bitmap || self.sb_changes.made > self.sb_changes.stored || !self.seal_is_stored
    }

    // ----- what waits for it -----

    /// No further write reaches the data before the superblock as it is now is on disk: it tells of a Primary, or of a new
    /// generation.
    pub fn gate_writes(&mut self) {
        self.write_gate = self.sb_changes.made;
    }

    pub fn gate_is_open(&self) -> bool {
        self.sb_changes.stored >= self.write_gate
    }

    /// This is to be done when the superblock as it is now is on disk.
    pub fn when_stored(&mut self, then: Then) {
        self.waiting.push((self.sb_changes.made, then));
    }

    /// What can be done now.
    pub fn due(&mut self) -> Vec<Then> {
        let stored = self.sb_changes.stored;
        self.waiting.extract_if(.., |(change, _)| *change <= stored).map(|(_, then)| then).collect()
    }

    pub fn waiting(&self) -> impl Iterator<Item = Then> {
        self.waiting.iter().map(|(_, then)| *then)
    }

    /// The generation that was announced last is taken back.
    pub fn announces_nothing(&mut self) {
        self.waiting.retain(|(_, then)| !matches!(then, Then::AnnounceGeneration { .. }));
    }

    // ----- what peers lack -----

    /// Marks everything for a peer that has a slot. Its flag FULL_SYNC stays until the bitmap is on disk.
    pub fn demand_full_sync(&mut self, n: NodeId) {
        if let Some(slot) = self.slot(n) {
            self.bitmap.set_all(slot);
            self.sb.peers[n.idx()].flags.set(PeerFlags::FULL_SYNC, true);
            self.full_sync = true;
        }
    }

    /// The metadata may demand a full resync of a peer.
    pub fn keep_demand(&mut self, n: NodeId) {
        if self.sb.peers[n.idx()].flags.contains(PeerFlags::FULL_SYNC) {
            self.demand_full_sync(n);
        }
    }

    /// Gives a peer a bitmap slot: the one it has, or the lowest unused. False if there is none.
    pub fn assign_slot(&mut self, n: NodeId) -> bool {
        if self.slot(n).is_none()
            && let Some(free) = self.sb.free_bitmap_slot()
        {
            let peer = &mut self.sb.peers[n.idx()];
            peer.bitmap_index = i32::try_from(free).unwrap_or(-1);
            peer.flags.set(PeerFlags::HAVE_BITMAP, true);
            self.keep_demand(n);
        }
        self.slot(n).is_some()
    }

    /// Forgets a peer: its slot counts from day 0 again (`spec/metadata.md` §9.5).
    pub fn release_slot(&mut self, n: NodeId, me: NodeId) {
        if let Some(slot) = self.slot(n) {
            if !self.sb.flags.contains(DeviceFlags::CONSISTENT) {
                // The slot may be the only record of what an interrupted resync has left open.
                for other in (0..self.bitmap.slots()).filter(|other| *other != slot) {
                    add_bits(&mut self.bitmap, slot, other);
                }
            }
            match self.sb.free_bitmap_slot() {
                Some(day_0) => {
                    self.bitmap.clear_all(slot);
                    add_bits(&mut self.bitmap, day_0, slot);
                }
                None => {
                    self.bitmap.set_all(slot);
                }
            }
        }
        let others = NodeId::all().filter(|m| ![n, me].contains(m)).map(|m| self.sb.peers[m.idx()]);
        let day_0 = others.filter(PeerSlot::is_day0).last().unwrap_or_default();
        self.sb.peers[n.idx()] = PeerSlot {
            bitmap_uuid: day_0.bitmap_uuid,
            bitmap_dagtag: day_0.bitmap_dagtag,
            ..PeerSlot::EMPTY
        };
    }

    /// Some peer was to get everything, and the bitmap does not say so on disk yet.
    pub fn demands_full_sync(&self) -> bool {
        self.full_sync
    }

    /// The bitmap on disk says all that FULL_SYNC stood for. Tells whether flags have fallen.
    pub fn end_full_sync(&mut self) -> bool {
        if !self.full_sync || !self.bitmap_changes.are_stored() {
            return false;
        }
        self.full_sync = false;
        // A peer without a slot gets its bits with the slot.
        for p in self.sb.peers.iter_mut().filter(|p| p.slot().is_some()) {
            p.flags.set(PeerFlags::FULL_SYNC, false);
        }
        true
    }

    /// Bitmap slot of a node.
    pub fn slot(&self, n: NodeId) -> Option<usize> {
        self.sb.peers.get(n.idx()).and_then(palisade_metadata::PeerSlot::slot)
    }

    /// Bits out of sync towards a node; none without a slot for it.
    pub fn bits_towards(&self, n: NodeId) -> u64 {
        self.slot(n).map_or(0, |s| self.bitmap.weight(s))
    }

    /// Whether any of these sectors is out of sync towards a node. `None`: there is no slot for it.
    pub fn differs(&self, n: NodeId, sectors: Range<u64>) -> Option<bool> {
        self.slot(n).map(|s| self.bitmap.count(s, self.bitmap.bits_touching(sectors)) > 0)
    }

    /// Bits of a range of sectors that are not set towards a node.
    pub fn unset_bits(&self, n: NodeId, sectors: Range<u64>) -> Vec<Range<u64>> {
        let Some(slot) = self.slot(n) else { return Vec::new() };
        let bits = self.bitmap.bits_touching(sectors);
        let mut unset = Vec::new();
        let mut at = bits.start;
        while let Some(from) = self.bitmap.next_clear(slot, at).filter(|b| *b < bits.end) {
            let to = self.bitmap.next_set(slot, from).unwrap_or(bits.end).min(bits.end);
            unset.push(from..to);
            at = to;
        }
        unset
    }

    /// Marks sectors out of sync towards a node, if there is a slot for it. Gives the number of bits that changed.
    pub fn set_out_of_sync(&mut self, n: NodeId, sectors: Range<u64>) -> u64 {
        self.slot(n).map_or(0, |s| self.bitmap.set_out_of_sync(s, sectors))
    }

    /// The same for sectors that the node has.
    pub fn set_in_sync(&mut self, n: NodeId, sectors: Range<u64>) -> u64 {
        self.slot(n).map_or(0, |s| self.bitmap.set_in_sync(s, sectors))
    }

    /// Sets the range out of sync in every slot but those of the nodes in `except`: unassigned slots track
    /// writes since day 0 (`spec/metadata.md` §6).
    pub fn mark_others(&mut self, sectors: Range<u64>, except: NodeMask) {
        for slot in 0..self.bitmap.slots() {
            if !except.iter().any(|n| self.slot(n) == Some(slot)) {
                self.bitmap.set_out_of_sync(slot, sectors.clone());
            }
        }
    }

    /// Extents of a sector range.
    pub fn extents(sector: u64, len: u32) -> RangeInclusive<u32> {
        let last = sector + (u64::from(len) / 512).max(1) - 1;
        let e = |s: u64| u32::try_from(s >> crate::types::AL_EXTENT_SHIFT).unwrap_or(u32::MAX - 1);
        e(sector)..=e(last)
    }
}

/// Whether the activity log names the extents of writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Logging {
    Off,
    /// It names those of new writes. These began before.
    Begins(Vec<u64>),
    /// They have ended. What peers lack of them is on disk with this change of the bitmap.
    Marks(u64),
    On,
}

/// Marks in one slot what is marked in another.
pub(crate) fn add_bits(bitmap: &mut Bitmap, from: usize, to: usize) {
    let words = bitmap.words(from).to_vec();
    bitmap.or_words(to, 0, &words);
}

/// Slots of the activity log: `al-extents`, as far as the journal has room.
pub(crate) fn slots_for(disk: &DiskConfig, layout: &Layout) -> u16 {
    let most = u16::try_from(layout.al_extents_max()).unwrap_or(u16::MAX);
    disk.al_extents.min(most).max(7)
}
