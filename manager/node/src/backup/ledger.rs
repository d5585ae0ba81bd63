//! The digest that each piece had at the last backup. Every replica stores them, and its engine has a checkpoint of that
//! moment.
//!
//! All current replicas have had the same writes at a moment, so one that has kept its checkpoint knows the changes for
//! all. **That no change is missed depends on this file**, and on [`super::proof`] reading a piece in any doubt.

use std::ops::Range;

use anyhow::{Context, Result};
use palisade_metadata::scrub::{Digest, Record};
use serde::{Deserialize, Serialize};

use super::pieces::Pieces;
use super::proof::{Proof, Verdict};

/// Nanoseconds since 1970. It has to be unique, but need not increase.
pub type Moment = u64;

#[derive(Debug, Serialize, Deserialize)]
pub struct Ledger {
    pub moment: Moment,
    pub bytes: u64,
    /// One for each piece.
    entries: Vec<Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// This node has lost track of the changes.
    Untracked,
    Changed,
    Unproven(Digest),
    Proven(Digest),
}

/// What one replica knows about a piece without reading it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Known {
    pub entry: Entry,
    /// The word of a [`Record`].
    pub record: u64,
}

impl Ledger {
    pub fn untracked(moment: Moment, bytes: u64) -> Self {
        Self { moment, bytes, entries: vec![Entry::Untracked; Pieces::of(bytes).count() as usize] }
    }

    /// Whether it has an entry for each piece of a volume of this size.
    pub fn fits(&self, bytes: u64) -> bool {
        self.bytes == bytes && self.entries.len() as u64 == Pieces::of(bytes).count()
    }

    pub fn mark_changed(&mut self, bytes: &Range<u64>) {
        let Range { start, end } = Pieces::of(self.bytes).covering(bytes);
        self.entries.get_mut(start as usize..end as usize).unwrap_or_default().fill(Entry::Changed);
    }

    /// A digest that a scrub has recorded prevails: an administrator may have chosen that copy.
    pub fn recall(&self, piece: u64, scrubbed: Record) -> Known {
        let entry = self.entries.get(piece as usize).copied().unwrap_or(Entry::Untracked);
        let record = match entry {
            Entry::Proven(digest) if !scrubbed.is_digest() => Record::of(digest),
            Entry::Changed if scrubbed == Record::UNKNOWN => Record::WRITTEN,
            _ => scrubbed,
        };
        Known { entry, record: record.0 }
    }

    /// An unproven digest describes one disk. So it is stored only by a node that `is_alone`, whose checkpoint sees a
    /// repair of that disk.
    pub fn enter(&mut self, piece: u64, verdict: Verdict, is_alone: bool) -> Result<()> {
        let entry = self.entries.get_mut(piece as usize).context("the replicas differ in size")?;
        *entry = match (verdict.proof, *entry) {
            (Proof::Proven, _) => Entry::Proven(verdict.digest),
            (Proof::Unproven, _) if is_alone => Entry::Unproven(verdict.digest),
            // It may be the only evidence against the copies.
            (Proof::Undecided, known @ Entry::Proven(_)) => known,
            _ => Entry::Changed,
        };
        Ok(())
    }
}
