//! Reads a backup as one image. Damage is recorded on this node as soon as it is found, whichever command is reading.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use palisade_ui::outln;
use rangemap::RangeSet;

use super::catalog::Backup;
use super::damage;
use super::mount::{Mount, Outcome, Part, Pending};
use super::pieces::Pieces;
use super::repository::Repository;

/// The unit of reading, unless the pieces are smaller. Both are powers of two.
const BLOCK_BYTES: u64 = 4 << 20;
/// Blocks that a sequential reader has in flight, to hide the latency of a distant repository.
const READ_AHEAD: u64 = 6;
/// Blocks that are kept, for a file system that reads here and there.
const BLOCKS_MAX: usize = 16;

pub struct Image {
    repository: Repository,
    backup: Backup,
    mount: Mount,
    pieces: Pieces,
    pending: BTreeMap<u64, Pending>,
    blocks: BTreeMap<u64, Vec<u8>>,
    last: u64,
    /// Damaged bytes read as zeroes, instead of failing the read.
    allows_damage: bool,
    /// The bytes that were found damaged so far.
    pub damaged: RangeSet<u64>,
}

impl Image {
    pub fn open(repository: &Repository, backup: &Backup, allows_damage: bool) -> Result<Self> {
        let mut mount = Mount::open(repository)?;
        Ok(Self {
            repository: repository.clone(),
            backup: backup.clone(),
            pieces: mount.pieces(backup)?,
            mount,
            pending: BTreeMap::new(),
            blocks: BTreeMap::new(),
            last: u64::MAX,
            allows_damage,
            damaged: RangeSet::new(),
        })
    }

    pub fn read_at(&mut self, mut data: &mut [u8], mut at: u64) -> Result<()> {
        ensure!(
            data.is_empty() || at.saturating_add(data.len() as u64) <= self.pieces.bytes,
            "byte {at} is beyond the end of the backup"
        );
        while !data.is_empty() {
            let (number, offset) = (at / self.block_bytes(), (at % self.block_bytes()) as usize);
            let block = self.blocks.remove(&number).map_or_else(|| self.load(number), Ok)?;
            let copied = (&block[offset..]).read(data)?;
            self.blocks.insert(number, block);
            (data, at) = (&mut data[copied..], at + copied as u64);
        }
        Ok(())
    }

    /// Fails if the definition beside the image is damaged.
    pub fn check_manifest(mut self) -> Result<()> {
        if self.mount.is_manifest_intact(&self.backup)? {
            return Ok(());
        }
        damage::discover(&self.repository, &self.backup);
        bail!(
            "the definition in {} is damaged; 'palisade backup recover' needs it, but 'restore' does not",
            self.backup.describe()
        )
    }

    fn block_bytes(&self) -> u64 {
        BLOCK_BYTES.min(self.pieces.piece_bytes)
    }

    fn range(&self, number: u64) -> Range<u64> {
        Pieces { piece_bytes: self.block_bytes(), ..self.pieces }.range(number)
    }

    fn load(&mut self, number: u64) -> Result<Vec<u8>> {
        if self.blocks.len() >= BLOCKS_MAX {
            let furthest = self.blocks.keys().copied().max_by_key(|other| other.abs_diff(number));
            furthest.and_then(|furthest| self.blocks.remove(&furthest));
        }
        let Range { start, end } = self.range(number);
        if !self.damaged.contains(&start) {
            self.read_ahead(number)?;
            let pending = self.pending.remove(&number).context("the block was not requested")?;
            match self.mount.finish(pending, || self.pending.clear())? {
                Outcome::Data(data) => return Ok(data),
                Outcome::Damaged(range) => self.damaged.insert(range),
            }
            damage::discover(&self.repository, &self.backup);
        }
        ensure!(
            self.allows_damage,
            "{}: backup {} is damaged at byte {start}; choose another, or restore the rest of it with --allow-damage",
            self.repository.location,
            self.backup.id
        );
        Ok(vec![0; (end - start) as usize])
    }

    fn read_ahead(&mut self, number: u64) -> Result<()> {
        let ahead = if number == self.last.wrapping_add(1) { READ_AHEAD } else { 1 };
        self.last = number;
        self.pending.retain(|other, _| (number..number + READ_AHEAD).contains(other));
        for next in number..self.pieces.bytes.div_ceil(self.block_bytes()).min(number + ahead) {
            let range = self.range(next);
            if !(self.pending.contains_key(&next)
                || self.blocks.contains_key(&next)
                || self.damaged.overlaps(&range))
            {
                self.pending.insert(next, self.mount.request(Part::new(&self.backup, self.pieces, range))?);
            }
        }
        Ok(())
    }
}

/// Prints every damaged range of a backup.
pub fn print_damage(name: &str, damaged: &RangeSet<u64>) {
    for Range { start, end } in damaged.iter() {
        outln!("{name}: damaged: {} bytes at offset {start}", end - start);
    }
}
