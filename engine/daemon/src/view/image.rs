//! The content of one volume at the time of a view: the chunks that were saved since, over the live disk.
//!
//! **No write to a chunk starts before the chunk is saved, or the image has failed.** So a reader takes no lock while it
//! reads the disk. It checks afterwards: a chunk that is still not saved has not been written, and every other one comes
//! from the store. The lock is never held during I/O, because the loop takes it too.

use super::store::{Slot, Store};
use crate::chunk_set::ChunkSet;
use crate::disk::Blocks;
use crate::front::extents::holes_of;
use bytes::Bytes;
use palisade_export::Extent;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};

/// Bytes that are saved together. Larger chunks waste space on small writes, and smaller ones need more memory.
const CHUNK: u64 = 16 << 10;
/// Most bytes that one call of [`Image::save`] copies.
const COPY_MAX: u64 = 1 << 20;
/// Most bytes that one block status covers, and most runs of holes in it. A client asks again for the rest.
const STATUS_BYTES_MAX: u64 = 1 << 30;
const STATUS_RUNS_MAX: usize = 1024;

static ZEROES: [u8; CHUNK as usize] = [0; CHUNK as usize];

/// See the head of this file. Errors are the text for the administrator.
#[derive(Debug)]
pub(super) struct Image {
    /// Names it in the log.
    label: String,
    size: u64,
    /// Weak, so that a thread that hangs in the store does not keep the disk open.
    disk: Weak<Blocks>,
    /// What has changed between a checkpoint and this image.
    changed: Option<ChunkSet>,
    /// The error is why it has failed, which is final.
    state: Mutex<Result<Saved, String>>,
    copy_finished: Condvar,
}

/// The chunks that were overwritten. They are named by their position.
#[derive(Debug)]
struct Saved {
    store: Arc<Store>,
    chunks: ChunkSet,
    /// A saved chunk without a slot consists of zeroes.
    slots: BTreeMap<u64, Slot>,
    copying: BTreeSet<u64>,
}

impl Image {
    /// The disk as it is now. No write to it may be in flight.
    pub(super) fn new(
        label: String,
        size: u64,
        disk: Weak<Blocks>,
        store: Store,
        changed: Option<ChunkSet>,
    ) -> Result<Self, String> {
        let chunks = ChunkSet::new(size, CHUNK as u32).map_err(|e| e.to_string())?;
        let saved =
            Saved { store: Arc::new(store), chunks, slots: BTreeMap::new(), copying: BTreeSet::new() };
        Ok(Self { label, size, disk, changed, state: Mutex::new(Ok(saved)), copy_finished: Condvar::new() })
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Bytes in the store.
    pub(super) fn used(&self) -> u64 {
        self.state().as_ref().map_or(0, |saved| saved.store.used())
    }

    pub(super) fn changed_bytes(&self) -> Option<u64> {
        self.changed.as_ref().map(ChunkSet::bytes)
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.state().as_ref().err().cloned()
    }

    /// Makes every later read fail, and logs why. Writes no longer wait for the image. Never blocks.
    pub(super) fn fail(&self, why: &str) {
        if self.close(why) {
            tracing::warn!("{} has failed: {why}", self.label);
        }
    }

    /// As [`Self::fail`], without a log message. Returns whether it was still readable.
    pub(super) fn close(&self, why: &str) -> bool {
        let mut state = self.state();
        if state.is_err() {
            return false;
        }
        *state = Err(why.to_owned());
        self.copy_finished.notify_all();
        true
    }

    /// The next part of a range that has to be saved before the range may be written. Never blocks.
    pub(super) fn unsaved(&self, range: Range<u64>) -> Option<Range<u64>> {
        let start = self.state().as_ref().ok()?.chunks.first_missing(range.clone())?;
        Some(start..range.end.min(start + COPY_MAX).min(self.size))
    }

    /// Saves what [`Self::unsaved`] returned, or fails the image.
    pub(super) fn save(&self, range: Range<u64>) {
        if let Err(why) = self.claim(&range).and_then(|chunks| self.copy(&chunks)) {
            self.fail(&why);
        }
    }

    /// Reads a range. An error of the store fails the image; one of the disk only fails this read.
    pub(super) fn read(&self, range: Range<u64>) -> Result<Bytes, String> {
        let (mut data, start) = self.read_disk(range.clone())?;
        let (store, slots) = self.with_saved(|saved| {
            let chunks = chunks_of(&range).filter(|chunk| saved.chunks.contains(*chunk));
            let slots: Vec<_> = chunks.map(|chunk| (chunk, saved.slots.get(&chunk).copied())).collect();
            (Arc::clone(&saved.store), slots)
        })?;
        let mut buffer = [0; CHUNK as usize];
        for (chunk, slot) in slots {
            let chunk = self.chunk_at(chunk);
            let old = &mut buffer[relative(&chunk, chunk.start)];
            match slot {
                Some(slot) => store.read(slot, old).inspect_err(|why| self.fail(why))?,
                None => old.copy_from_slice(&ZEROES[..old.len()]),
            }
            let overlap = chunk.start.max(range.start)..chunk.end.min(range.end);
            data[relative(&overlap, start)].copy_from_slice(&old[relative(&overlap, chunk.start)]);
        }
        Ok(data.freeze().slice(relative(&range, start)))
    }

    /// The holes and the changes at the beginning of a range. A saved chunk counts as data.
    pub(super) fn status(&self, range: Range<u64>) -> Result<Vec<Extent>, String> {
        let range = range.start..range.end.min(range.start + STATUS_BYTES_MAX);
        let disk = self.disk()?;
        // A block device cannot report holes.
        let holes = holes_of(range.clone(), STATUS_RUNS_MAX, |pos, data| disk.seek_allocated(pos, data))
            .unwrap_or_else(|_| vec![(range.end - range.start, false)]);
        let runs = self.with_saved(|saved| {
            let (mut runs, mut at) = (Vec::new(), range.start);
            for (len, is_hole) in holes {
                runs.extend(saved.chunks.runs(at..at + len).map(|(run, saved)| (run, is_hole && !saved)));
                at += len;
            }
            runs
        })?;
        let mut extents = Vec::new();
        for (run, hole) in runs {
            let extent = |(run, dirty): (Range<u64>, bool)| Extent {
                len: run.end - run.start,
                hole,
                zero: hole,
                dirty,
            };
            match &self.changed {
                Some(changed) => extents.extend(changed.runs(run).map(extent)),
                None => extents.push(extent((run, false))),
            }
        }
        Ok(extents)
    }

    /// Reserves the unsaved chunks of a range for this thread, once no other thread is copying any of them.
    fn claim(&self, range: &Range<u64>) -> Result<Vec<u64>, String> {
        let mut state = self.state();
        loop {
            let saved = state.as_mut().map_err(|why| why.clone())?;
            if !chunks_of(range).any(|chunk| saved.copying.contains(&chunk)) {
                let chunks: Vec<u64> =
                    chunks_of(range).filter(|chunk| !saved.chunks.contains(*chunk)).collect();
                saved.copying.extend(&chunks);
                return Ok(chunks);
            }
            state = self.copy_finished.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Copies claimed chunks from the disk to the store.
    fn copy(&self, chunks: &[u64]) -> Result<(), String> {
        let (Some(first), Some(last)) = (chunks.first(), chunks.last()) else { return Ok(()) };
        let (data, start) = self.read_disk(*first..self.chunk_at(*last).end)?;
        let old = chunks.iter().map(|chunk| (*chunk, &data[relative(&self.chunk_at(*chunk), start)]));
        let (nonzero, blocks): (Vec<u64>, Vec<&[u8]>) =
            old.filter(|(_, old)| !ZEROES.starts_with(old)).unzip();
        let slots = self.with_saved(|saved| Arc::clone(&saved.store))?.append(&blocks)?;
        self.with_saved(|saved| {
            saved.slots.extend(nonzero.into_iter().zip(slots));
            for chunk in chunks {
                saved.chunks.insert(self.chunk_at(*chunk));
                saved.copying.remove(chunk);
            }
        })?;
        self.copy_finished.notify_all();
        Ok(())
    }

    /// Reads the disk's blocks around a range, and returns them with the position of the first.
    fn read_disk(&self, range: Range<u64>) -> Result<(palisade_export::AlignedBuf, u64), String> {
        let disk = self.disk()?;
        let Range { start, end } = disk.around(range);
        let data = disk.read(start, (end - start) as usize);
        Ok((data.map_err(|e| format!("cannot read the backing device at byte {start}: {e}"))?, start))
    }

    fn disk(&self) -> Result<Arc<Blocks>, String> {
        self.with_saved(|_| self.disk.upgrade())?.ok_or_else(|| "the disk was detached".into())
    }

    fn chunk_at(&self, start: u64) -> Range<u64> {
        start..(start + CHUNK).min(self.size)
    }

    fn with_saved<T>(&self, work: impl FnOnce(&mut Saved) -> T) -> Result<T, String> {
        self.state().as_mut().map(work).map_err(|why| why.clone())
    }

    fn state(&self) -> MutexGuard<'_, Result<Saved, String>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The chunks that overlap a range.
fn chunks_of(range: &Range<u64>) -> impl Iterator<Item = u64> + use<> {
    (range.start / CHUNK * CHUNK..range.end).step_by(CHUNK as usize)
}

/// Where a range is in a buffer that begins at `start`.
fn relative(range: &Range<u64>, start: u64) -> Range<usize> {
    (range.start - start) as usize..(range.end - start) as usize
}
