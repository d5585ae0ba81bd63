//! For each chunk of the local disk: the digest that it had when all replicas were last found equal.
//!
//! Every write to a chunk replaces its record, in memory, before the write is submitted. So a digest that is still there is
//! that of the right content.

use palisade_metadata::scrub::Record;
use std::ops::Range;

/// The records of a disk: 8 MiB of memory for each TiB that was scrubbed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    /// The size of the volume that they are for.
    pub sectors: u64,
    /// One for each chunk, from the first. Those at the end may be missing.
    pub words: Vec<u64>,
}

impl Records {
    pub(super) fn get(&self, chunk: u64) -> Record {
        self.words.get(chunk as usize).map_or(Record::UNKNOWN, |word| Record(*word))
    }

    /// `chunks` are within a volume of so many `sectors`.
    pub(super) fn set(&mut self, sectors: u64, chunks: Range<u64>, record: Record) {
        self.sectors = sectors;
        self.words.resize(self.words.len().max(chunks.end as usize), Record::UNKNOWN.0);
        if let Some(words) = self.words.get_mut(chunks.start as usize..chunks.end as usize) {
            words.fill(record.0);
        }
    }

    /// The rest of a chunk that was copied is still a copy.
    pub(super) fn mark_written(&mut self, chunks: Range<u64>) {
        let end = self.words.len().min(chunks.end as usize);
        if let Some(words) = self.words.get_mut(chunks.start as usize..end) {
            words
                .iter_mut()
                .filter(|word| **word != Record::COPIED.0)
                .for_each(|word| *word = Record::WRITTEN.0);
        }
    }
}
