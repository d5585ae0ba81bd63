//! Metadata on a device that changed its size: to its new place, or with a bitmap of another length
//! (`spec/metadata.md` §10.1).
//!
//! At every moment a crash leaves one superblock that is right. The new place gets the activity log and the bitmap
//! first and its superblock last; only then the old place is wiped. Where both places overlap, a superblock that asks
//! for a full sync is there before anything else. A size never becomes durable before the bits of what it adds.
//!
//! It is a metadata job like the others: no journal transaction runs beside it, so writes to new extents wait.

use super::Ldev;
use super::jobs::{Job, Writes};
use bytes::Bytes;
use palisade_metadata::al::initialized_block;
use palisade_metadata::{Geometry, Kind, Layout, LayoutError, Seal};
use std::collections::BTreeMap;

const BLOCK: u64 = 4096;
/// Blocks of one write, and writes at once.
const BLOCKS_MAX: u64 = 256;
const WRITES_MAX: usize = 16;

/// What has to be done to the metadata of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// It belongs there.
    pub to: Option<Layout>,
    /// The bitmap covers another size.
    pub size: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The superblock that asks for a full sync.
    Marker,
    /// Blocks of the journal from that one on.
    Log(u64),
    /// Blocks of the bitmap from that one on; all, or only what changed.
    Bitmap {
        next: u64,
        all: bool,
    },
    Superblock,
    /// What is left of the old place, from that byte on.
    Wipe(u64),
    Done,
}

/// Metadata on its way.
#[derive(Clone, Debug)]
pub(crate) struct Relayout {
    from: Layout,
    to: Layout,
    moves: bool,
    /// Somebody waits for it to be there.
    awaited: bool,
    step: Step,
    /// Journal blocks that name extents, by place in the ring.
    log: BTreeMap<u64, Bytes>,
    /// The change of the superblock that it writes.
    change: u64,
}

/// What a step has come to.
#[derive(Debug, Default)]
pub(crate) struct Relaid {
    /// A crash finds the metadata at their new place from here on. It ends there.
    pub found: Option<u64>,
    /// The next step. Without any, all is done.
    pub writes: Writes,
    pub moves: bool,
    /// Somebody waits for it.
    pub awaited: bool,
}

/// Where the metadata belongs on devices of that size.
pub(crate) fn layout_for(
    now: &Layout,
    geometry: Geometry,
    meta_bytes: u64,
    data_sectors: Option<u64>,
) -> Result<Layout, LayoutError> {
    let new = Layout::compute(now.kind, meta_bytes, data_sectors, geometry)?;
    let place = |l: &Layout| (l.md_offset, l.al_offset, l.bm_offset);
    if now.kind == Kind::Internal {
        let grew = new.md_offset != now.md_offset;
        return Ok(if grew || geometry != now.geometry { new } else { *now });
    }
    // What another program laid out in its own way stays as it is.
    if geometry == now.geometry && place(&new) != place(now) {
        let usable_sectors = now.bitmap_covers_sectors().min(data_sectors.unwrap_or(u64::MAX));
        return Ok(Layout { usable_sectors, ..*now });
    }
    Ok(new)
}

impl Relayout {
    fn new(l: &mut Ldev, due: Due) -> Self {
        let (from, to) = (l.layout, due.to.unwrap_or(l.layout));
        let place = |l: &Layout| (l.md_offset, l.al_pos(), l.bitmap_pos(), l.geometry);
        let moves = place(&from) != place(&to);
        let overlap = to.area_start() < from.area_end() && from.area_start() < to.area_end();
        let log = if moves { log_blocks(l, &to) } else { BTreeMap::new() };
        l.sb.set_layout(&to);
        let step = match (moves, overlap) {
            (true, true) => Step::Marker,
            (true, false) => Step::Log(0),
            _ => Step::Bitmap { next: 0, all: false },
        };
        Self { from, to, moves, awaited: due.to.is_some(), step, log, change: 0 }
    }

    /// The step after the present one, which is done.
    fn advance(&mut self, l: &mut Ldev) {
        self.step = match self.step {
            Step::Marker => Step::Log(0),
            Step::Log(next) if next < self.to.al_blocks() => Step::Log(next),
            Step::Log(_) => Step::Bitmap { next: 0, all: true },
            Step::Bitmap { next, all } if next < l.bitmap.disk_blocks() => Step::Bitmap { next, all },
            // The size changed again on the way: its bits first.
            Step::Bitmap { .. } if l.jobs.due.size => {
                l.jobs.due.size = false;
                Step::Bitmap { next: 0, all: false }
            }
            Step::Bitmap { .. } => Step::Superblock,
            Step::Superblock if self.moves && self.from.kind.is_internal() => {
                Step::Wipe(self.from.area_start())
            }
            Step::Wipe(at) if at < self.wipe_end() => Step::Wipe(at),
            Step::Superblock | Step::Wipe(_) | Step::Done => Step::Done,
        };
    }

    /// The old place, but for what belongs to the new one.
    fn wipe_end(&self) -> u64 {
        self.from.area_end().min(self.to.area_start())
    }

    /// Writes of the present step, which moves on by them.
    fn writes(&mut self, l: &mut Ldev) -> Vec<(u64, Bytes)> {
        let mut out = Vec::new();
        let wipe_end = self.wipe_end();
        while out.len() < WRITES_MAX {
            match &mut self.step {
                Step::Marker => {
                    out.push((
                        self.to.md_offset,
                        Bytes::copy_from_slice(&l.superblock_for_disk().0.demanding_full_sync().encode()),
                    ));
                    break;
                }
                Step::Log(next) if *next < self.to.al_blocks() => {
                    let count = BLOCKS_MAX.min(self.to.al_blocks() - *next);
                    let empty = Bytes::copy_from_slice(&initialized_block());
                    let blocks = (*next..*next + count).map(|n| self.log.get(&n).unwrap_or(&empty));
                    out.push((self.to.al_block_pos(*next), blocks.flatten().copied().collect()));
                    *next += count;
                }
                Step::Bitmap { next, all } => {
                    let Some(blocks) = next_blocks(l, *next, *all) else {
                        *next = l.bitmap.disk_blocks();
                        break;
                    };
                    l.bitmap.take_dirty_in(blocks.clone());
                    *next = blocks.end;
                    out.push((self.to.bitmap_block_pos(blocks.start), l.bitmap_blocks(blocks)));
                }
                Step::Superblock => {
                    let (sb, change) = l.superblock_for_disk();
                    self.change = change;
                    out.push((self.to.md_offset, Bytes::copy_from_slice(&sb.encode())));
                    break;
                }
                Step::Wipe(at) if *at < wipe_end => {
                    let len = (wipe_end - *at).min(BLOCKS_MAX * BLOCK);
                    out.push((*at, vec![0; usize::try_from(len).unwrap_or(0)].into()));
                    *at += len;
                }
                Step::Log(_) | Step::Wipe(_) | Step::Done => break,
            }
        }
        out
    }
}

/// The next run of bitmap blocks to write.
fn next_blocks(l: &Ldev, from: u64, all: bool) -> Option<std::ops::Range<u64>> {
    let end = l.bitmap.disk_blocks();
    let start = (from..end).find(|n| all || l.bitmap.is_dirty(*n))?;
    let stop = (start..end.min(start + BLOCKS_MAX)).find(|n| !all && !l.bitmap.is_dirty(*n));
    Some(start..stop.unwrap_or(end.min(start + BLOCKS_MAX)))
}

/// The journal's extents as transactions for the new ring.
fn log_blocks(l: &mut Ldev, to: &Layout) -> BTreeMap<u64, Bytes> {
    let ring = |number| {
        palisade_metadata::al::ring_block(number, to.geometry.al_stripes, to.geometry.al_stripe_size_4k)
    };
    let all = l.al.rewritten();
    all.iter().filter_map(|t| Some((ring(t.number), Bytes::copy_from_slice(&t.encode().ok()?)))).collect()
}

impl Ldev {
    /// The metadata are to go to another place, or cover another size.
    pub fn relay(&mut self, due: Due) {
        self.jobs.due.to = due.to.or(self.jobs.due.to);
        self.jobs.due.size |= due.size;
        // The superblock changes with it, and writes that count on that wait.
        self.sb_changes.made += 1;
    }

    /// Begins with what is due.
    pub(super) fn begin_relayout(&mut self) -> Option<Relaid> {
        let due = std::mem::take(&mut self.jobs.due);
        (due != Due::default()).then(|| {
            // Its superblocks have no seal. The next write of the bitmap makes one.
            self.seal = Seal::default();
            self.bitmap_changes.made += u64::from(self.sb.vote.is_some());
            let relayout = Relayout::new(self, due);
            self.relayout_goes_on(Box::new(relayout))
        })
    }

    /// The writes of the present step, or of the next one that has some.
    fn relayout_goes_on(&mut self, mut r: Box<Relayout>) -> Relaid {
        let mut relaid = Relaid { moves: r.moves, awaited: r.awaited, ..Relaid::default() };
        while r.step != Step::Done {
            relaid.writes.blocks = r.writes(self);
            if !relaid.writes.blocks.is_empty() {
                self.jobs.writes = relaid.writes.blocks.len();
                self.jobs.job = Some(Job::Relayout(r));
                break;
            }
            r.advance(self);
        }
        relaid
    }

    /// All writes of a step are on disk.
    pub(super) fn relayout_stepped(&mut self, mut r: Box<Relayout>) -> Relaid {
        if r.step == Step::Superblock {
            self.layout = r.to;
            self.sb_changes.stored = r.change;
        }
        let found = matches!(r.step, Step::Marker | Step::Superblock) && r.moves;
        let found = found.then(|| r.to.area_end());
        r.advance(self);
        Relaid { found, ..self.relayout_goes_on(r) }
    }
}
