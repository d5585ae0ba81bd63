//! Checksums of the superblock and the bitmap, which DRBD's format lacks. A disk has them while it has a roster.
//!
//! The bitmap is divided into equal parts. A part is *open* while it is being rewritten, and has no checksum then. After a crash
//! or damage, every block that an open or mismatching part covers has to be compared with the peers'.
//!
//! The seal is one sector of the superblock, at 0xa00:
//!
//! | offset | bytes | field |
//! | --- | --- | --- |
//! | 0 | 8 | magic |
//! | 8 | 8 | sectors that the bitmap covers |
//! | 16 | 4 | mask of the slots that are covered |
//! | 20 | 120 × 4 | checksums of the parts; 0 for an open one |
//! | 500 | 4 | CRC-32C of DRBD's part of the superblock, followed by the above |
//! | 504 | 4 | mask of the slots whose bits were all set by an online verify |
//! | 508 | 4 | CRC-32C as before, up to here; the mask is ignored if it does not match |
//!
//! Slots without a peer are not covered. They change with every first write to a block, and no resync under a roster uses them.

use crate::{Bitmap, Block, PeerSlot, Superblock, bitmap_bits, put};
use palisade_roster::Encoded;
use std::ops::Range;

const AT: usize = 0xa00;
const MAGIC: &[u8; 8] = b"PalSeal1";
/// The end of DRBD's fields.
const SUPERBLOCK_LEN: usize = 0x570;
const PARTS: usize = 120;
const OPEN: u32 = 0;

/// Checksums of a bitmap as it is on disk. All parts are open by default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seal {
    sectors: u64,
    slots: u32,
    sums: [u32; PARTS],
    /// A statement about the bitmap with exactly these sums, so any change of them clears it.
    verify_slots: u32,
}

impl Default for Seal {
    fn default() -> Self {
        Self { sectors: 0, slots: 0, sums: [OPEN; PARTS], verify_slots: 0 }
    }
}

impl Seal {
    /// Open, with the size and the slots of this superblock.
    fn open_for(superblock: &Superblock) -> Self {
        let slots = superblock.peers.iter().filter_map(PeerSlot::slot).filter(|slot| *slot < 32);
        let slots = slots.fold(0, |mask, slot| mask | 1 << slot);
        Self { sectors: superblock.effective_size_sectors, slots, ..Self::default() }
    }

    /// The superblock's seal, with each part opened that does not match the bitmap that was read with it.
    pub fn verified(superblock: &Superblock, bitmap: &Bitmap) -> Self {
        let stored = superblock.seal.filter(|seal| seal.sectors == superblock.effective_size_sectors);
        let mut seal = stored.unwrap_or_else(|| Self::open_for(superblock));
        seal.open_changed(bitmap, |_| true);
        seal
    }

    /// Whether a part is open.
    pub fn is_open(&self) -> bool {
        self.sums.contains(&OPEN)
    }

    /// Whether an online verify has set all bits of a slot. Such bits do not say which side has the right data.
    pub fn has_only_verify_marks(&self, slot: usize) -> bool {
        self.verify_slots & self.covered(slot) != 0
    }

    /// Records that, unless a part is open. Returns whether the seal has changed.
    pub fn set_only_verify_marks(&mut self, slot: usize) -> bool {
        let added = if self.is_open() { 0 } else { self.covered(slot) & !self.verify_slots };
        self.verify_slots |= added;
        added != 0
    }

    /// The mask of a slot, or 0 if it is not covered.
    fn covered(&self, slot: usize) -> u32 {
        if slot < 32 { self.slots & 1 << slot } else { 0 }
    }

    /// Marks what the open parts cover, in every slot. Returns the number of bits that they cover in one.
    pub fn mark_open(&self, bitmap: &mut Bitmap) -> u64 {
        let mut covered = 0;
        for part in (0..PARTS).filter(|part| self.sums[*part] == OPEN) {
            let bits = self.bits(part, bitmap);
            covered += bits.end - bits.start;
            for slot in 0..bitmap.slots() {
                bitmap.set_range(slot, bits.clone());
            }
        }
        covered
    }

    /// Opens each part that has changed, and of whose range of blocks `is_written` holds. Returns whether it opened one.
    pub fn open_changed(&mut self, bitmap: &Bitmap, is_written: impl Fn(Range<u64>) -> bool) -> bool {
        let before = self.sums;
        for (part, sum) in before.into_iter().enumerate().filter(|(_, sum)| *sum != OPEN) {
            if is_written(bitmap.blocks_of_bits(self.bits(part, bitmap))) && self.sum(part, bitmap) != sum {
                (self.sums[part], self.verify_slots) = (OPEN, 0);
            }
        }
        self.sums != before
    }

    /// The seal for when the bitmap's blocks are on disk, except for the dirty ones.
    #[must_use]
    pub fn closed(self, superblock: &Superblock, bitmap: &Bitmap) -> Self {
        let open = Self::open_for(superblock);
        let mut seal = if (open.sectors, open.slots) == (self.sectors, self.slots) { self } else { open };
        for part in 0..PARTS {
            let mut blocks = bitmap.blocks_of_bits(seal.bits(part, bitmap));
            if seal.sums[part] == OPEN && !blocks.any(|block| bitmap.is_dirty(block)) {
                seal.sums[part] = seal.sum(part, bitmap);
            }
        }
        seal
    }

    /// Recomputes the parts that are not open.
    pub(crate) fn update(&mut self, bitmap: &Bitmap) {
        for part in 0..PARTS {
            let sum = if self.sums[part] == OPEN { OPEN } else { self.sum(part, bitmap) };
            if sum != self.sums[part] {
                (self.sums[part], self.verify_slots) = (sum, 0);
            }
        }
    }

    /// The bits of a part. It begins at a whole word.
    fn bits(&self, part: usize, bitmap: &Bitmap) -> Range<u64> {
        let all = bitmap_bits(self.sectors, bitmap.bytes_per_bit());
        let each = all.div_ceil(PARTS as u64).next_multiple_of(64);
        let start = |part: usize| (part as u64 * each).min(all).min(bitmap.bits());
        start(part)..start(part + 1)
    }

    /// Words without bits add nothing, so an empty slot need not be read.
    fn sum(&self, part: usize, bitmap: &Bitmap) -> u32 {
        let bits = self.bits(part, bitmap);
        let covered = |slot: &usize| self.covered(*slot) != 0 && bitmap.weight(*slot) > 0;
        let mut sum = 0_u64;
        for slot in (0..bitmap.slots()).filter(covered) {
            for (index, word) in bitmap.words_in(slot, bits.clone()).filter(|(_, word)| *word != 0) {
                sum = sum.wrapping_add(mix(word ^ mix((index << 5 | slot) as u64)));
            }
        }
        ((sum >> 32) as u32).max(OPEN + 1)
    }

    /// Adds the seal to a superblock whose other fields are complete.
    pub(crate) fn write(&self, block: &mut Block) {
        let mut bytes = MAGIC.to_vec();
        self.sectors.encode(&mut bytes);
        self.slots.encode(&mut bytes);
        self.sums.encode(&mut bytes);
        crc(block, &bytes).encode(&mut bytes);
        if self.verify_slots != 0 {
            self.verify_slots.encode(&mut bytes);
            crc(block, &bytes).encode(&mut bytes);
        }
        put(block, AT, &bytes);
    }

    /// Whether the block has a seal, valid or not.
    pub(crate) fn is_in(block: &Block) -> bool {
        block[AT..].starts_with(MAGIC)
    }

    /// `None` if there is none, or if it or the superblock is damaged.
    pub(crate) fn read(block: &Block) -> Option<Self> {
        let bytes = block.get(AT..)?;
        let mut rest = bytes.strip_prefix(MAGIC)?;
        let (sectors, slots) = (u64::decode(&mut rest)?, u32::decode(&mut rest)?);
        let sums = Encoded::decode(&mut rest)?;
        let check = |rest: &mut &[u8]| {
            let expected = crc(block, bytes.get(..bytes.len() - rest.len())?);
            (u32::decode(rest)? == expected).then_some(())
        };
        check(&mut rest)?;
        let verify_slots = u32::decode(&mut rest).filter(|_| check(&mut rest).is_some()).unwrap_or(0);
        Some(Self { sectors, slots, sums, verify_slots })
    }
}

fn crc(block: &Block, seal: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&block[..SUPERBLOCK_LEN]), seal)
}

/// The finalizer of SplitMix64: every bit of the input changes half of the output.
fn mix(mut x: u64) -> u64 {
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Geometry, Kind, Layout, Version};
    use palisade_roster::Ledger;

    /// 64 bits in each part, and 5 fewer in the last.
    const BITS: u64 = 64 * PARTS as u64 - 5;

    /// Slot 0 has a peer and a bit, slot 1 has neither.
    fn sealed() -> (Superblock, Bitmap) {
        let layout = Layout::compute(Kind::Internal, 1 << 30, None, Geometry::new(2)).unwrap();
        let mut superblock = Superblock::fresh(Version::V09, &layout);
        superblock.effective_size_sectors = BITS * 8;
        superblock.peers[1].bitmap_index = 0;
        superblock.vote = Some(Ledger::default());
        let mut bitmap = Bitmap::new(2, BITS * 8, 4096).unwrap();
        bitmap.set_range(0, 100..101);
        bitmap.take_dirty();
        superblock.seal = Some(Seal::default().closed(&superblock, &bitmap));
        (superblock, bitmap)
    }

    fn doubted(superblock: &Superblock, bitmap: &Bitmap) -> u64 {
        Seal::verified(superblock, bitmap).mark_open(&mut bitmap.clone())
    }

    #[test]
    fn a_lost_bit_marks_its_part_and_no_other() {
        let (superblock, mut bitmap) = sealed();
        assert_eq!(doubted(&superblock, &bitmap), 0);
        bitmap.clear_all(0);
        Seal::verified(&superblock, &bitmap).mark_open(&mut bitmap);
        assert_eq!((bitmap.weight(0), bitmap.count(0, 64..128)), (64, 64));
    }

    #[test]
    fn padding_and_slots_without_a_peer_are_not_covered() {
        let (superblock, _) = sealed();
        let mut padded = Bitmap::with_padding(2, BITS * 8, 4096).unwrap();
        padded.set_range(0, 100..101);
        padded.set_range(0, BITS..u64::MAX);
        padded.set_all(1);
        assert_eq!(doubted(&superblock, &padded), 0);
    }

    #[test]
    fn any_damage_to_the_superblock_or_the_seal_marks_everything() {
        let (superblock, bitmap) = sealed();
        let block = superblock.encode();
        assert_eq!(Superblock::decode(&block).unwrap().seal, superblock.seal);
        for at in (0..SUPERBLOCK_LEN).chain(AT..AT + 504) {
            let mut damaged = block;
            damaged[at] ^= 1;
            assert_eq!(Seal::read(&damaged), None, "{at:#x}");
        }
        assert_eq!(doubted(&Superblock { seal: None, ..superblock }, &bitmap), BITS);
    }

    #[test]
    fn verify_marks_are_known_only_while_the_bitmap_and_the_seal_are_unchanged() {
        let (mut superblock, mut bitmap) = sealed();
        let mut seal = superblock.seal.unwrap();
        assert!(seal.set_only_verify_marks(0) && !seal.set_only_verify_marks(0));
        assert!(!seal.set_only_verify_marks(1) && !Seal::default().set_only_verify_marks(0));
        superblock.seal = Some(seal);
        let block = superblock.encode();
        assert!(Seal::read(&block).unwrap().has_only_verify_marks(0));
        for at in AT + 504..AT + 512 {
            let mut damaged = block;
            damaged[at] ^= 2;
            assert!(!Seal::read(&damaged).unwrap().has_only_verify_marks(0), "{at:#x}");
        }

        seal.update(&bitmap);
        assert!(seal.has_only_verify_marks(0));
        bitmap.set_range(0, 0..1);
        seal.update(&bitmap);
        assert!(!seal.has_only_verify_marks(0));
        assert!(!Seal::verified(&superblock, &bitmap).has_only_verify_marks(0));
    }

    #[test]
    fn a_part_is_open_until_its_blocks_are_written() {
        let (superblock, mut bitmap) = sealed();
        let mut seal = superblock.seal.unwrap();
        bitmap.set_range(0, 0..1);
        assert!(!seal.open_changed(&bitmap, |_| false));
        assert!(seal.open_changed(&bitmap, |_| true));
        assert!(seal.closed(&superblock, &bitmap).is_open());
        bitmap.take_dirty();
        let seal = Some(seal.closed(&superblock, &bitmap));
        assert_eq!(doubted(&Superblock { seal, ..superblock }, &bitmap), 0);
    }
}
