//! Makes a volume equal to a snapshot or a backup, in two passes. The first only reads, so an unreadable source costs no data.
//!
//! The second writes only blocks that differ. That keeps thin volumes thin and the resync of an absent replica short, and a
//! thick snapshot has already made room for exactly those.
//!
//! While it writes, both ends of the volume hold a marker instead of the signatures of file systems, partition tables, LUKS,
//! LVM and RAID. The marker is replicated with the data, so it also protects a node that the guard has not reached.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, ensure};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use rangemap::RangeSet;

use super::transfer::Position;
use crate::backup::image::Image;

/// At each end of the volume.
pub const MARKER_BYTES: u64 = 1 << 20;
pub const MARKER: &[u8] = b"Palisade: this volume is half-restored; see 'palisade explain'.\n";

/// The unit of reading. The first pass keeps one flag for each, which is 1 MiB of memory per TiB.
const CHUNK_BYTES: u64 = 1 << 20;
/// The unit of writing.
const BLOCK_BYTES: usize = 4096;
/// Bounds the page cache that a restore takes from other volumes.
const FLUSH_INTERVAL_BYTES: u64 = 64 << 20;

/// The data that is restored.
pub trait Original {
    fn read(&mut self, data: &mut [u8], at: u64) -> Result<()>;

    fn drop_cache(&self) {}

    /// The bytes that [`Self::read`] has replaced with zeroes.
    fn damaged(&self) -> Option<&RangeSet<u64>> {
        None
    }
}

impl Original for File {
    fn read(&mut self, data: &mut [u8], at: u64) -> Result<()> {
        self.read_exact_at(data, at).with_context(|| format!("cannot read the snapshot at byte {at}"))
    }

    fn drop_cache(&self) {
        let _ = posix_fadvise(self, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }
}

impl Original for Image {
    fn read(&mut self, data: &mut [u8], at: u64) -> Result<()> {
        self.read_at(data, at)
    }

    fn damaged(&self) -> Option<&RangeSet<u64>> {
        Some(&self.damaged)
    }
}

pub struct Blocks {
    source: Box<dyn Original>,
    volume: File,
    /// Of the source. A volume that has grown gets zeroes beyond them.
    bytes: u64,
    /// The start and the end of the volume.
    ends: [Range<u64>; 2],
    /// The part between them that is restored.
    body: Range<u64>,
    /// One for each chunk of the body that has been compared.
    differs: Vec<bool>,
    differing: u64,
    /// The next chunk of the second pass; `None` until the markers are written.
    next: Option<usize>,
    written: u64,
    /// Where the source is damaged, the volume keeps its data, which may be the only copy.
    keeps_data: bool,
    rewritten: RangeSet<u64>,
}

impl Blocks {
    pub fn new(source: Box<dyn Original>, mut volume: File, bytes: u64) -> Result<Self> {
        let size = volume.seek(SeekFrom::End(0)).context("cannot get the size of the volume")?;
        ensure!((1..=size).contains(&bytes), "{bytes} bytes do not fit a volume of {size}");
        let end = MARKER_BYTES.min(size / 2);
        let (ends, body) = ([0..end, size - end..size], end..size - end);
        Ok(Self {
            source,
            volume,
            bytes,
            ends,
            body,
            differs: Vec::new(),
            differing: 0,
            next: None,
            written: 0,
            keeps_data: true,
            rewritten: RangeSet::new(),
        })
    }

    /// Has these bytes written even if they do not differ.
    pub fn rewriting(self, rewritten: RangeSet<u64>) -> Self {
        Self { rewritten, ..self }
    }

    pub fn compare_next(&mut self) -> Result<Position> {
        let chunk = self.chunk(self.differs.len());
        if chunk.is_empty() {
            let [first, last] = self.ends.clone();
            self.differing += (self.read_source(&first)?.len() + self.read_source(&last)?.len()) as u64;
        } else {
            let differs = self.read_source(&chunk)? != self.read_volume(&chunk)? || self.must_rewrite(&chunk);
            self.differs.push(differs);
            self.differing += if differs { chunk.end - chunk.start } else { 0 };
            if chunk.end.is_multiple_of(FLUSH_INTERVAL_BYTES) {
                self.drop_caches();
            }
        }
        Ok(self.position(chunk.end.min(self.bytes), chunk.is_empty()))
    }

    /// Instead of the first pass, for a new volume.
    pub fn skip_comparison(&mut self) -> Position {
        self.differs = vec![true; length(&self.body).div_ceil(CHUNK_BYTES as usize)];
        self.differing = self.bytes;
        self.keeps_data = false;
        self.position(self.bytes, true)
    }

    /// Each phase is on disk before the next begins.
    pub fn write_next(&mut self) -> Result<Position> {
        ensure!(self.chunk(self.differs.len()).is_empty(), "the comparison is not finished");
        let position = self.position(self.written, false);
        let Some(next) = self.next else {
            for end in self.ends.iter().filter(|end| self.kept(end).is_empty()) {
                let marker: Vec<u8> = MARKER.iter().copied().cycle().take(length(end)).collect();
                self.write(end.start, &marker)?;
            }
            self.next = Some(0);
            return self.flush().map(|()| position);
        };
        if let Some(index) = (next..self.differs.len()).find(|index| self.differs[*index]) {
            self.restore(&self.chunk(index))?;
            self.next = Some(index + 1);
            self.written += CHUNK_BYTES;
            if self.written.is_multiple_of(FLUSH_INTERVAL_BYTES) {
                self.flush()?;
            }
            return Ok(position);
        }
        // The start goes last, because most signatures are there.
        for end in self.ends.clone().iter().rev() {
            self.flush()?;
            self.restore(end)?;
        }
        let damaged = self.source.damaged().cloned().unwrap_or_default();
        self.flush().map(|()| Position { is_finished: true, damaged, ..position })
    }

    fn position(&self, done: u64, is_finished: bool) -> Position {
        Position { done, differing: self.differing, is_finished, ..Position::default() }
    }

    fn must_rewrite(&self, range: &Range<u64>) -> bool {
        self.rewritten.overlaps(range) && self.kept(range).is_empty()
    }

    /// The parts of a range in which the volume keeps its data.
    fn kept(&self, range: &Range<u64>) -> Vec<Range<u64>> {
        let damaged = self.source.damaged().filter(|_| self.keeps_data);
        let overlapping = damaged.into_iter().flat_map(|damaged| damaged.overlapping(range));
        overlapping.map(|part| part.start.max(range.start)..part.end.min(range.end)).collect()
    }

    /// Empty after the last one.
    fn chunk(&self, index: usize) -> Range<u64> {
        let start = self.body.start + index as u64 * CHUNK_BYTES;
        start..self.body.end.min(start + CHUNK_BYTES)
    }

    /// Writes each run of differing blocks.
    fn restore(&mut self, range: &Range<u64>) -> Result<()> {
        let (wanted, found) = (self.read_source(range)?, self.read_volume(range)?);
        let is_forced = self.must_rewrite(range);
        let differs: Vec<bool> = wanted
            .chunks(BLOCK_BYTES)
            .zip(found.chunks(BLOCK_BYTES))
            .map(|(a, b)| a != b || is_forced)
            .collect();
        let mut start = 0;
        for run in differs.chunk_by(|a, b| a == b) {
            let end = wanted.len().min(start + run.len() * BLOCK_BYTES);
            if run.contains(&true) {
                self.write(range.start + start as u64, &wanted[start..end])?;
            }
            start = end;
        }
        Ok(())
    }

    /// Beyond its data, a snapshot has metadata. That reads as zeroes here.
    fn read_source(&mut self, range: &Range<u64>) -> Result<Vec<u8>> {
        let mut data = vec![0; length(range)];
        let within = length(&(range.start..range.end.min(self.bytes)));
        if within > 0 {
            self.source.read(&mut data[..within], range.start)?;
        }
        for part in self.kept(range) {
            data[length(&(range.start..part.start))..][..length(&part)]
                .copy_from_slice(&self.read_volume(&part)?);
        }
        Ok(data)
    }

    fn read_volume(&self, range: &Range<u64>) -> Result<Vec<u8>> {
        let mut data = vec![0; length(range)];
        let read = self.volume.read_exact_at(&mut data, range.start);
        read.map(|()| data).with_context(|| format!("cannot read the volume at byte {}", range.start))
    }

    fn write(&self, at: u64, data: &[u8]) -> Result<()> {
        self.volume.write_all_at(data, at).with_context(|| format!("cannot write the volume at byte {at}"))
    }

    fn flush(&self) -> Result<()> {
        self.volume.sync_data().context("cannot flush the volume")?;
        self.drop_caches();
        Ok(())
    }

    fn drop_caches(&self) {
        self.source.drop_cache();
        self.volume.drop_cache();
    }
}

fn length(range: &Range<u64>) -> usize {
    range.end.saturating_sub(range.start) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    const MIB: usize = 1 << 20;

    fn file(contents: &[u8]) -> File {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(contents, 0).unwrap();
        file
    }

    fn contents(file: &File) -> Vec<u8> {
        let mut data = vec![0; file.metadata().unwrap().len() as usize];
        file.read_exact_at(&mut data, 0).map(|()| data).unwrap()
    }

    fn compared(snapshot: &File, volume: &File, bytes: usize) -> Result<Blocks> {
        let mut blocks = Blocks::new(Box::new(snapshot.try_clone()?), volume.try_clone()?, bytes as u64)?;
        while !blocks.compare_next()?.is_finished {}
        Ok(blocks)
    }

    /// Returns whether it has finished within so many steps.
    fn restore(snapshot: &File, volume: &File, bytes: usize, steps: usize) -> bool {
        let mut blocks = compared(snapshot, volume, bytes).unwrap();
        (0..steps).any(|_| blocks.write_next().unwrap().is_finished)
    }

    #[test]
    fn an_interrupted_restore_is_marked_and_continues() {
        let size = 5 * MIB + 512;
        let (snapshot, wanted) = (file(&vec![1; size + MIB]), vec![1; size]);
        for steps in 1.. {
            let volume = file(&vec![2; size]);
            let is_finished = restore(&snapshot, &volume, size, steps);
            if !is_finished {
                let found = contents(&volume);
                assert!(found.starts_with(MARKER) && found.ends_with(MARKER), "after {steps} steps");
                assert!(restore(&snapshot, &volume, size, 100));
            }
            assert!(contents(&volume) == wanted, "after {steps} steps");
            if is_finished {
                break;
            }
        }
    }

    #[test]
    fn a_volume_that_has_grown_gets_zeroes_beyond_the_snapshot() {
        for (bytes, size) in
            [(4096, 4096), (4096, 8192), (MIB / 2, 4 * MIB), (3 * MIB + 4096, 4 * MIB), (2 * MIB, 6 * MIB)]
        {
            let (snapshot, volume) = (file(&[vec![1; bytes], vec![9; MIB]].concat()), file(&vec![2; size]));
            assert!(restore(&snapshot, &volume, bytes, 100));
            let found = contents(&volume);
            assert!(found[..bytes].iter().all(|byte| *byte == 1), "{bytes} of {size}");
            assert!(found[bytes..].iter().all(|byte| *byte == 0), "{bytes} of {size}");
        }
    }

    #[test]
    fn only_the_ends_and_the_blocks_that_differ_are_written() {
        let (snapshot, volume) = (file(&[]), file(&[]));
        [&snapshot, &volume].iter().for_each(|file| file.set_len(16 << 20).unwrap());
        snapshot.write_all_at(b"data", 7 << 20).unwrap();
        assert!(restore(&snapshot, &volume, 16 * MIB, 100));
        assert!(contents(&volume) == contents(&snapshot));
        assert!(volume.metadata().unwrap().blocks() * 512 < 2 * MARKER_BYTES + CHUNK_BYTES / 2);
    }

    #[test]
    fn the_volume_keeps_its_data_where_the_source_is_damaged() {
        struct Damaged(RangeSet<u64>);
        impl Original for Damaged {
            fn read(&mut self, data: &mut [u8], at: u64) -> Result<()> {
                data.fill(u8::from(!self.0.contains(&at)));
                Ok(())
            }

            fn damaged(&self) -> Option<&RangeSet<u64>> {
                Some(&self.0)
            }
        }
        let (volume, source) = (file(&vec![2; 4 * MIB]), Damaged([0..1 << 20, 2 << 20..3 << 20].into()));
        let mut blocks = Blocks::new(Box::new(source), volume.try_clone().unwrap(), 4 << 20).unwrap();
        while !blocks.compare_next().unwrap().is_finished {}
        while !blocks.write_next().unwrap().is_finished {}
        assert!(contents(&volume) == [2, 1, 2, 1].map(|byte| vec![byte; MIB]).concat());
    }

    #[test]
    fn a_snapshot_that_is_cut_short_or_too_large_fails_before_any_write() {
        let volume = file(&vec![2; 4 * MIB]);
        assert!(compared(&file(&vec![1; 4 * MIB - 1]), &volume, 4 * MIB).is_err());
        assert!(compared(&file(&vec![1; 5 * MIB]), &volume, 5 * MIB).is_err());
    }
}
