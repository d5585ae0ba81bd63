//! A set of equally large chunks of a volume, addressed in bytes.

use palisade_metadata::{Bitmap, BitmapError, SECTOR_SIZE};
use std::ops::Range;

/// The only slot of the bitmap.
const SLOT: usize = 0;

/// Ranges are cut to the size of the volume. The last chunk may be short.
#[derive(Clone, Debug)]
pub(crate) struct ChunkSet(Bitmap);

impl ChunkSet {
    /// An empty set for a volume of `size` bytes.
    pub(crate) fn new(size: u64, chunk: u32) -> Result<Self, BitmapError> {
        Bitmap::new(1, size / SECTOR_SIZE, chunk).map(Self)
    }

    /// Bytes of the volume.
    pub(crate) fn size(&self) -> u64 {
        self.0.sectors() * SECTOR_SIZE
    }

    /// Bytes in the set.
    pub(crate) fn bytes(&self) -> u64 {
        (self.0.out_of_sync_sectors(SLOT) * SECTOR_SIZE).min(self.size())
    }

    /// Adds every chunk that overlaps the range.
    pub(crate) fn insert(&mut self, range: Range<u64>) {
        self.0.set_range(SLOT, self.bits(range));
    }

    /// Whether the chunk at a position is in the set.
    pub(crate) fn contains(&self, pos: u64) -> bool {
        self.0.test(SLOT, pos / self.chunk())
    }

    /// The position of the first chunk that overlaps the range and is not in the set.
    pub(crate) fn first_missing(&self, range: Range<u64>) -> Option<u64> {
        let bits = self.bits(range);
        // Counted first, because the search does not stop at the end of the range.
        if self.0.count(SLOT, bits.clone()) == bits.end - bits.start {
            return None;
        }
        self.0.next_clear(SLOT, bits.start).map(|bit| bit * self.chunk())
    }

    /// Splits a range into runs that are in the set, or are not.
    pub(crate) fn runs(&self, range: Range<u64>) -> impl Iterator<Item = (Range<u64>, bool)> {
        let mut at = range.start;
        std::iter::from_fn(move || {
            let (start, contained) = (at, self.contains(at));
            while at < range.end && self.contains(at) == contained {
                at = (at + 1).next_multiple_of(self.chunk()).min(range.end);
            }
            (start < at).then_some((start..at, contained))
        })
    }

    /// The set, 64 chunks to a word.
    pub(crate) fn words(&self) -> &[u64] {
        self.0.words(SLOT)
    }

    /// Adds what [`Self::words`] returned.
    pub(crate) fn insert_words(&mut self, words: &[u64]) {
        self.0.or_words(SLOT, 0, words);
    }

    fn chunk(&self) -> u64 {
        self.0.bytes_per_bit().into()
    }

    fn bits(&self, range: Range<u64>) -> Range<u64> {
        self.0.bits_touching(range.start / SECTOR_SIZE..range.end.div_ceil(SECTOR_SIZE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_widened_to_chunks_and_cut_to_the_volume() {
        let size = 4 * 4096 + 512;
        let mut set = ChunkSet::new(size, 4096).unwrap();
        set.insert(3584..4608);
        set.insert(4 * 4096..1 << 30);
        let runs: Vec<_> = set.runs(512..size).collect();
        assert_eq!(runs, [(512..8192, true), (8192..16_384, false), (16_384..size, true)]);
        assert_eq!(set.first_missing(0..8192), None);
        assert_eq!(set.first_missing(0..8704), Some(8192));
        assert_eq!(set.first_missing(12_800..size), Some(12_288));
        assert_eq!(set.first_missing(16_384..1 << 30), None);
    }
}
