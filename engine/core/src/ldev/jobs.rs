//! What an attached disk writes of its metadata, in an order that a crash at any moment finds whole.
//!
//! One job is in flight. That keeps two writes of one block apart, and orders them (`spec/metadata.md` §7.3, §9).

use super::Ldev;
use super::activity_log::Prepared;
use super::relayout::{Due, Relaid, Relayout};
use crate::types::AL_EXTENT_SHIFT;
use bytes::Bytes;
use palisade_metadata::{BLOCK_SIZE, Seal};
use std::ops::Range;

/// Bitmap blocks written in one job, neighbours together. What the activity log has to write waits for it.
const BITMAP_BLOCKS_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub(super) enum Job {
    /// The superblock as it was at this change.
    Superblock { change: u64 },
    /// Changed bitmap blocks of evicted extents first, then the journal block.
    ActivityLog { prepared: Prepared, block_written: bool },
    /// Changed bitmap blocks. This change of the bitmap is on disk with them, and the seal is true then.
    Bitmap { change: u64, seal: Option<Box<Seal>> },
    /// The superblock with another seal, and then perhaps the bitmap blocks that it was opened for.
    Seal(Option<Box<(Job, Writes)>>),
    /// A step of moving the metadata.
    Relayout(Box<Relayout>),
}

/// The job that runs, and what is due besides the changes that [`Ldev`] counts.
#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    pub job: Option<Job>,
    /// Writes of it that have not ended.
    pub writes: usize,
    /// After a failure the metadata stay as they are: what they could not take was never announced.
    pub failed: bool,
    pub due: Due,
}

impl Jobs {
    pub fn are_running(&self) -> bool {
        self.job.is_some()
    }
}

/// Blocks for the metadata area, by their position in bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes {
    pub blocks: Vec<(u64, Bytes)>,
    /// How many blocks of the activity log they are.
    pub of_log: u64,
    /// Which blocks of the bitmap they are, in ascending order.
    pub bitmap: Vec<u64>,
}

impl Writes {
    /// Whether they include one of these blocks of the bitmap.
    fn touch(&self, blocks: &Range<u64>) -> bool {
        let first = self.bitmap.partition_point(|block| *block < blocks.start);
        self.bitmap.get(first).is_some_and(|block| blocks.contains(block))
    }
}

/// What has become of a job.
#[derive(Debug)]
pub(crate) enum Progress {
    /// It has to write this.
    Writes(Writes),
    /// The superblock is on disk.
    Superblock,
    /// The activity log on disk names the extents of all transactions up to this one.
    Extents(u64),
    /// All or some of the changed bitmap is on disk.
    Bitmap,
    Relayout(Relaid),
    Failed,
}

impl Ldev {
    /// Begins the next job, unless one runs or nothing is due.
    pub fn next_job(&mut self) -> Option<Progress> {
        if self.jobs.are_running() || self.jobs.failed {
            return None;
        }
        if let Some(relaid) = self.begin_relayout() {
            return Some(Progress::Relayout(relaid));
        }
        let (job, writes) = if self.sb_changes.made > self.sb_changes.stored && self.announced.is_none() {
            (Job::Superblock { change: self.sb_changes.made }, self.superblock())
        } else if let Some(prepared) = self.al.prepare() {
            let bitmap = self.evicted(&prepared);
            let block_written = bitmap.blocks.is_empty();
            let writes = if block_written { self.journal(&prepared) } else { bitmap };
            (Job::ActivityLog { prepared, block_written }, writes)
        } else if !self.bitmap_changes.are_stored() {
            let writes = self.changed_bitmap();
            let seal = self.sb.vote.map(|_| {
                let mut seal = self.seal;
                seal.open_changed(&self.bitmap, |blocks| writes.touch(&blocks));
                Box::new(seal.closed(&self.sb, &self.bitmap))
            });
            if writes.blocks.is_empty() {
                // A transaction of the activity log wrote the blocks already.
                return Some(self.bitmap_written(self.bitmap_changes.made, seal));
            }
            let all = self.bitmap.dirty_count() == 0;
            let change = if all { self.bitmap_changes.made } else { self.bitmap_changes.stored };
            (Job::Bitmap { change, seal }, writes)
        } else if !self.seal_is_stored {
            (Job::Seal(None), self.superblock())
        } else {
            return None;
        };
        if self.sb.vote.is_none() {
            self.seal = Seal::default();
        } else if !writes.bitmap.is_empty()
            && self.seal.open_changed(&self.bitmap, |blocks| writes.touch(&blocks))
        {
            let superblock = self.superblock();
            return Some(self.runs(Job::Seal(Some(Box::new((job, writes)))), superblock));
        }
        Some(self.runs(job, writes))
    }

    fn superblock(&mut self) -> Writes {
        let (mut sb, _) = self.superblock_for_disk();
        (sb.seal, self.seal_is_stored) = (Some(self.seal), true);
        Writes {
            blocks: vec![(self.layout.md_offset, Bytes::copy_from_slice(&sb.encode()))],
            ..Writes::default()
        }
    }

    fn bitmap_written(&mut self, change: u64, seal: Option<Box<Seal>>) -> Progress {
        self.bitmap_changes.stored = change;
        if let Some(seal) = seal.filter(|seal| **seal != self.seal) {
            (self.seal, self.seal_is_stored) = (*seal, false);
        }
        Progress::Bitmap
    }

    fn runs(&mut self, job: Job, writes: Writes) -> Progress {
        self.jobs.writes = writes.blocks.len();
        self.jobs.job = Some(job);
        Progress::Writes(writes)
    }

    /// A write of the job ended. None while others are on their way.
    pub fn write_ended(&mut self, ok: bool) -> Option<Progress> {
        self.jobs.writes = self.jobs.writes.saturating_sub(1);
        self.jobs.failed |= !ok;
        if self.jobs.writes > 0 {
            return None;
        }
        Some(match self.jobs.job.take()? {
            _ if self.jobs.failed => Progress::Failed,
            Job::Superblock { change } => {
                self.sb_changes.stored = change;
                Progress::Superblock
            }
            Job::ActivityLog { prepared, block_written: false } => {
                let writes = self.journal(&prepared);
                self.runs(Job::ActivityLog { prepared, block_written: true }, writes)
            }
            Job::ActivityLog { .. } => Progress::Extents(self.al.commit()),
            Job::Bitmap { change, seal } => self.bitmap_written(change, seal),
            Job::Seal(Some(next)) => self.runs(next.0, next.1),
            Job::Seal(None) => Progress::Superblock,
            Job::Relayout(relayout) => Progress::Relayout(self.relayout_stepped(relayout)),
        })
    }

    /// The changed bitmap blocks of extents that the journal is about to forget.
    fn evicted(&mut self, prepared: &Prepared) -> Writes {
        let mut writes = Writes::default();
        for extent in &prepared.evicted {
            let first = u64::from(*extent) << AL_EXTENT_SHIFT;
            let bits = self.bitmap.bits_touching(first..first + (1 << AL_EXTENT_SHIFT));
            for nr in self.bitmap.take_dirty_in(self.bitmap.blocks_of_bits(bits)) {
                writes.blocks.push((self.layout.bitmap_block_pos(nr), self.bitmap_blocks(nr..nr + 1)));
                writes.bitmap.push(nr);
            }
        }
        writes.bitmap.sort_unstable();
        writes
    }

    fn journal(&self, prepared: &Prepared) -> Writes {
        let pos = self.layout.al_transaction_pos(prepared.block.number);
        let block = prepared.block.encode().ok().map(|block| (pos, Bytes::copy_from_slice(&block)));
        Writes { blocks: block.into_iter().collect(), of_log: 1, ..Writes::default() }
    }

    fn changed_bitmap(&mut self) -> Writes {
        let changed = self.bitmap.take_some_dirty(BITMAP_BLOCKS_MAX);
        let mut blocks = Vec::new();
        for run in changed.chunk_by(|a, b| a + 1 == *b) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            blocks.push((self.layout.bitmap_block_pos(*first), self.bitmap_blocks(*first..last + 1)));
        }
        Writes { blocks, bitmap: changed, of_log: 0 }
    }

    /// Neighbouring blocks of the bitmap as they are written.
    pub(super) fn bitmap_blocks(&self, blocks: Range<u64>) -> Bytes {
        let mut data = vec![0; usize::try_from(blocks.end - blocks.start).unwrap_or(0) * BLOCK_SIZE];
        for (nr, block) in blocks.zip(data.as_chunks_mut().0) {
            self.bitmap.encode_block(nr, block);
        }
        data.into()
    }
}
