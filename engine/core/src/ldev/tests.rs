//! An attached disk without a cluster: what a crash finds on it.

use super::activity_log::Grant;
use super::jobs::{Progress, Writes};
use super::relayout::Due;
use super::{Ldev, Logging, Then};
use crate::io::Backing;
use crate::types::{AL_EXTENT_SHIFT, NodeId, NodeMask};
use bytes::Bytes;
use palisade_metadata::al::{initialized_block, replay};
use palisade_metadata::{
    BLOCK_SIZE, Bitmap, Block, DeviceFlags, Geometry, Kind, Layout, Superblock, Version,
};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const EXTENTS: u32 = 40;
const SLOTS: u16 = 7;

/// A new disk, with a slot for node 1.
pub(crate) fn attached() -> Ldev {
    let layout =
        Layout::compute(Kind::Internal, u64::from(EXTENTS + 1) << 22, None, Geometry::new(2)).unwrap();
    let mut superblock = Superblock::fresh(Version::V09, &layout);
    superblock.effective_size_sectors = layout.usable_sectors;
    let backing = Backing {
        superblock,
        bitmap: Bitmap::new(2, layout.usable_sectors, 4096).unwrap(),
        layout,
        logical_block_size: 512,
        physical_block_size: 4096,
        discard_granularity: 0,
        discard_zeroes: false,
        newer: None,
    };
    let mut l = Ldev::new(backing, SLOTS, Logging::On);
    assert!(l.assign_slot(NodeId::new(1).unwrap()));
    l
}

/// The metadata area, and the writes that are on their way to it.
struct Disk {
    l: Ldev,
    blocks: BTreeMap<u64, Block>,
    on_their_way: Vec<(u64, Bytes)>,
    random: ChaCha8Rng,
}

impl Disk {
    fn new(seed: u64) -> Self {
        let l = attached();
        let mut disk = Self {
            l,
            blocks: BTreeMap::new(),
            on_their_way: Vec::new(),
            random: ChaCha8Rng::seed_from_u64(seed),
        };
        disk.l.superblock_changed();
        disk.go_on();
        disk.settle();
        disk
    }

    fn below(&mut self, n: usize) -> usize {
        self.random.next_u32() as usize % n
    }

    /// Begins what can begin. Gives what is on disk by then.
    fn go_on(&mut self) -> Vec<Progress> {
        let next = self.l.next_job();
        self.take(next)
    }

    fn take(&mut self, mut next: Option<Progress>) -> Vec<Progress> {
        let mut reached = Vec::new();
        while let Some(progress) = next {
            if let Progress::Writes(Writes { blocks, .. }) = progress {
                let places = self.on_their_way.iter().map(|(pos, _)| *pos).collect::<BTreeSet<_>>();
                assert!(blocks.iter().all(|(pos, _)| !places.contains(pos)), "two writes of one block");
                self.on_their_way.extend(blocks);
                break;
            }
            reached.push(progress);
            next = self.l.next_job();
        }
        reached
    }

    /// One of the writes on their way ends.
    fn write_ends(&mut self) -> Vec<Progress> {
        let which = self.below(self.on_their_way.len());
        let (pos, data) = self.on_their_way.swap_remove(which);
        self.store(pos, &data);
        let next = self.l.write_ended(true);
        let ended = next.is_some();
        let mut reached = self.take(next);
        if ended && self.on_their_way.is_empty() {
            reached.extend(self.go_on());
        }
        reached
    }

    fn store(&mut self, pos: u64, data: &Bytes) {
        for (at, block) in (pos..).step_by(BLOCK_SIZE).zip(data.as_chunks().0) {
            self.blocks.insert(at, *block);
        }
    }

    fn settle(&mut self) {
        while !self.on_their_way.is_empty() {
            self.write_ends();
        }
    }

    /// Extents whose blocks a peer gets after a crash: those that the log names, and those with bits.
    fn found_after_crash(&mut self) -> BTreeSet<u32> {
        // Any of the writes on their way may have arrived.
        for (pos, data) in std::mem::take(&mut self.on_their_way) {
            if self.below(2) == 0 {
                self.store(pos, &data);
            }
        }
        let layout = self.l.layout;
        let ring: Vec<u8> = (0..layout.al_blocks())
            .flat_map(|n| self.blocks.get(&layout.al_block_pos(n)).copied().unwrap_or_else(initialized_block))
            .collect();
        let geometry = layout.geometry;
        let mut found = replay(geometry.al_stripes, geometry.al_stripe_size_4k, &ring).hot_extents;
        let mut bitmap = Bitmap::new(2, layout.usable_sectors, 4096).unwrap();
        for nr in 0..bitmap.disk_blocks() {
            if let Some(block) = self.blocks.get(&layout.bitmap_block_pos(nr)) {
                bitmap.load_block(nr, block);
            }
        }
        found.extend((0..EXTENTS).filter(|e| {
            let first = u64::from(*e) << AL_EXTENT_SHIFT;
            bitmap.count(0, bitmap.bits_touching(first..first + (1 << AL_EXTENT_SHIFT))) > 0
        }));
        found
    }
}

/// Data is written only in extents that the log on disk names, and what a peer lacks is marked before the log forgets the
/// extent.
#[test]
fn a_crash_at_any_moment_finds_every_write_that_a_peer_lacks() {
    for seed in 0..200 {
        let mut disk = Disk::new(seed);
        let (mut waiting, mut written) = (Vec::new(), BTreeSet::new());
        let mut steps = disk.below(300);
        while steps > 0 {
            steps -= 1;
            match disk.below(4) {
                0 => {
                    let extent = disk.below(EXTENTS as usize) as u32;
                    if disk.l.al.get(extent..=extent) != Grant::Full {
                        waiting.push(extent);
                    }
                }
                1 if !disk.on_their_way.is_empty() => drop(disk.write_ends()),
                2 => {
                    disk.l.bitmap_changed();
                }
                _ => {}
            }
            disk.go_on();
            waiting.retain(|extent| {
                let hot = disk.l.al.get(*extent..=*extent) == Grant::Hot;
                // That asked once more.
                disk.l.al.put(*extent..=*extent);
                if hot {
                    let sector = u64::from(*extent) << AL_EXTENT_SHIFT;
                    written.insert(*extent);
                    disk.l.mark_others(sector..sector + 8, NodeMask::EMPTY);
                    disk.l.al.put(*extent..=*extent);
                }
                !hot
            });
        }
        let found = disk.found_after_crash();
        assert!(written.is_subset(&found), "seed {seed}: {written:?} is not in {found:?}");
    }
}

#[test]
fn what_waits_for_the_superblock_is_due_when_that_very_change_is_on_disk() {
    let mut disk = Disk::new(0);
    disk.l.sb.current_uuid = 8;
    assert!(disk.l.superblock_changed() && !disk.l.superblock_changed());
    disk.go_on();
    // It changes again while the first change is on its way.
    disk.l.sb.current_uuid = 10;
    disk.l.superblock_changed();
    disk.l.gate_writes();
    disk.l.when_stored(Then::EndLog);
    let first = disk.write_ends();
    assert!(matches!(first[..], [Progress::Superblock]), "{first:?}");
    assert!(disk.l.due().is_empty() && !disk.l.gate_is_open());
    disk.settle();
    assert_eq!(disk.l.due(), [Then::EndLog]);
    assert!(disk.l.gate_is_open());
    assert_eq!(Superblock::decode(&disk.blocks[&disk.l.layout.md_offset]).unwrap().current_uuid, 10);
}

#[test]
fn a_demanded_full_sync_stays_in_the_superblock_until_the_bitmap_says_it() {
    let mut disk = Disk::new(0);
    disk.l.demand_full_sync(NodeId::new(1).unwrap());
    disk.l.superblock_changed();
    disk.l.bitmap_changed();
    disk.go_on();
    let mut order = Vec::new();
    while !disk.on_their_way.is_empty() {
        order.extend(disk.write_ends().iter().map(|progress| match progress {
            Progress::Superblock => "superblock",
            Progress::Bitmap => "bitmap",
            other => panic!("{other:?}"),
        }));
    }
    assert_eq!(order, ["superblock", "bitmap"]);
    assert!(disk.l.end_full_sync() && !disk.l.demands_full_sync());
}

#[test]
fn nothing_is_written_after_a_write_has_failed() {
    let mut disk = Disk::new(0);
    disk.l.sb.flags.insert(DeviceFlags::PRIMARY_IND);
    disk.l.superblock_changed();
    disk.l.when_stored(Then::EndLog);
    disk.go_on();
    assert!(matches!(disk.l.write_ended(false), Some(Progress::Failed)));
    disk.l.sb.current_uuid = 8;
    disk.l.superblock_changed();
    assert!(disk.l.next_job().is_none() && disk.l.due().is_empty());
    assert!(!disk.l.leaves_changes(), "the disk would wait for ever to be released");
}

#[test]
fn a_crash_while_the_metadata_moves_finds_one_superblock() {
    for seed in 0..100 {
        let mut disk = Disk::new(seed);
        let from = disk.l.layout;
        // Every other time the new place covers some of the old one.
        let grows = if seed % 2 == 0 { 16 << 10 } else { 64 << 20 };
        let bytes = (u64::from(EXTENTS + 1) << 22) + grows;
        let to = Layout::compute(Kind::Internal, bytes, None, from.geometry).unwrap();
        disk.l.relay(Due { to: Some(to), size: false });
        let mut next = disk.l.next_job();
        let (mut found, mut steps) = (from, disk.below(12));
        while let Some(Progress::Relayout(relaid)) = next.take() {
            if relaid.found.is_some() {
                found = to;
            }
            disk.on_their_way = relaid.writes.blocks;
            while steps > 0 && !disk.on_their_way.is_empty() {
                let which = disk.below(disk.on_their_way.len());
                let (pos, data) = disk.on_their_way.swap_remove(which);
                disk.store(pos, &data);
                next = disk.l.write_ended(true);
                steps -= 1;
            }
            if !disk.on_their_way.is_empty() || steps == 0 {
                break;
            }
        }
        let there = |place: &Layout| {
            disk.blocks.get(&place.md_offset).is_some_and(|block| Superblock::decode(block).is_ok())
        };
        assert!(there(&found), "seed {seed}");
    }
}
