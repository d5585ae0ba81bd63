//! Resync between disks whose bitmaps have blocks of different sizes (`spec/wire-protocol.md` §8.1).
//!
//! Conversion rounds outwards: this file must never drop a mark.

use crate::core::Core;
use crate::types::{NodeId, VolumeNr};
use palisade_metadata::Bitmap;
use std::ops::Range;

/// Sectors of the smallest block, which is also what a bit stands for in a kernel's packets.
const SMALLEST_BLOCK: u64 = 8;

/// Largest `bm_block_shift`: blocks of 1 MiB.
const SHIFT_MAX: u8 = 8;

impl Core {
    /// The `bm_block_shift` of P_SIZES. A kernel expects 0, because `BM_BLOCK_SHIFT` is not among our features.
    pub(crate) fn announced_block_shift(&self, n: NodeId, v: VolumeNr) -> u8 {
        let shift = (self.own_block(v) / SMALLEST_BLOCK).checked_ilog2().unwrap_or(0);
        if self.is_engine(n) { u8::try_from(shift).unwrap_or(SHIFT_MAX) } else { 0 }
    }

    fn own_block(&self, v: VolumeNr) -> u64 {
        self.devs.get(&v).and_then(|d| d.ldev.as_ref()).map_or(SMALLEST_BLOCK, |l| l.bitmap.sectors_per_bit())
    }

    /// Sectors of the larger block of both sides. A source clears a bit only for a request that covers all of its block.
    pub(crate) fn larger_block(&self, n: NodeId, v: VolumeNr) -> u64 {
        let limits = self.pds.get(&(n, v)).and_then(|p| p.limits);
        let theirs = SMALLEST_BLOCK << limits.map_or(0, |limits| limits.bm_block_shift.min(SHIFT_MAX));
        self.own_block(v).max(theirs)
    }

    /// What a bit stands for in the bitmap packets of this peer. Engines use the larger block, which keeps the format
    /// between equal disks the same with an engine that announces no shift.
    pub(crate) fn wire_block(&self, n: NodeId, v: VolumeNr) -> WireBlock {
        WireBlock(if self.is_engine(n) { self.larger_block(n, v) } else { SMALLEST_BLOCK })
    }
}

/// Sectors per bit on the wire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WireBlock(u64);

impl WireBlock {
    /// How many bits the packets of this bitmap carry.
    pub fn bits(self, bitmap: &Bitmap) -> u64 {
        if self.is_that_of(bitmap) { bitmap.bits() } else { bitmap.sectors().div_ceil(self.0) }
    }

    fn is_that_of(self, bitmap: &Bitmap) -> bool {
        self.0 == bitmap.sectors_per_bit()
    }

    fn sectors(self, bits: Range<u64>) -> Range<u64> {
        bits.start.saturating_mul(self.0)..bits.end.saturating_mul(self.0)
    }

    /// Whether a wire bit is set, and for how many bits, at least one, it surely stays so.
    pub fn run_at(self, bitmap: &Bitmap, slot: usize, bit: u64) -> (bool, u64) {
        let (own_block, all) = (bitmap.sectors_per_bit(), self.bits(bitmap));
        let Some(set) = bitmap.next_set(slot, bit * self.0 / own_block) else {
            return (false, all.saturating_sub(bit).max(1));
        };
        let first = set * own_block / self.0;
        if first > bit {
            return (false, first - bit);
        }
        let end = bitmap.next_clear(slot, set).map_or(all, |clear| (clear * own_block).div_ceil(self.0));
        (true, end.min(all).max(bit + 1) - bit)
    }

    /// 64 wire bits.
    pub fn word_at(self, bitmap: &Bitmap, slot: usize, index: u64) -> u64 {
        if self.is_that_of(bitmap) {
            return usize::try_from(index).ok().and_then(|i| bitmap.words(slot).get(i)).copied().unwrap_or(0);
        }
        let is_set = |bit: &u64| bitmap.count(slot, bitmap.bits_touching(self.sectors(*bit..bit + 1))) > 0;
        let bits = index * 64..((index + 1) * 64).min(self.bits(bitmap));
        bits.filter(is_set).fold(0, |word, bit| word | 1 << (bit % 64))
    }

    /// Marks a run of wire bits.
    pub fn mark_run(self, bitmap: &mut Bitmap, slot: usize, bits: Range<u64>) {
        bitmap.set_out_of_sync(slot, self.sectors(bits));
    }

    /// Marks 64 wire bits.
    pub fn mark_word(self, bitmap: &mut Bitmap, slot: usize, index: u64, word: u64) {
        if self.is_that_of(bitmap) {
            bitmap.or_words(slot, usize::try_from(index).unwrap_or(usize::MAX), &[word]);
            return;
        }
        for bit in (0..64).filter(|bit| word >> bit & 1 == 1).map(|bit| index * 64 + bit) {
            self.mark_run(bitmap, slot, bit..bit + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wire_bit_is_set_if_any_of_its_sectors_is_marked() {
        const SECTORS: u64 = 20_008;
        let marks = [0..8, 136..144, 256..264, 384..392, 5_000..9_000, SECTORS - 8..SECTORS];
        for (own, wire) in [(8, 8), (8, 128), (128, 8), (16, 2048), (128, 128)] {
            let new = || Bitmap::new(1, SECTORS, own * 512).unwrap();
            let (mut bitmap, wire) = (new(), WireBlock(wire));
            for range in marks.clone() {
                bitmap.set_out_of_sync(0, range);
            }
            let bits = wire.bits(&bitmap);
            let expected: Vec<bool> = (0..bits)
                .map(|bit| bitmap.count(0, bitmap.bits_touching(wire.sectors(bit..bit + 1))) > 0)
                .collect();
            let by_words: Vec<bool> =
                (0..bits).map(|bit| wire.word_at(&bitmap, 0, bit / 64) >> (bit % 64) & 1 == 1).collect();
            let (mut by_runs, mut of_runs, mut of_words) = (Vec::new(), new(), new());
            while let bit = by_runs.len() as u64
                && bit < bits
            {
                let (set, count) = wire.run_at(&bitmap, 0, bit);
                by_runs.extend((0..count).map(|_| set));
                if set {
                    wire.mark_run(&mut of_runs, 0, bit..bit + count);
                }
            }
            for index in 0..bits.div_ceil(64) {
                wire.mark_word(&mut of_words, 0, index, wire.word_at(&bitmap, 0, index));
            }
            assert_eq!((&by_words, &by_runs), (&expected, &expected), "{own} {wire:?}");
            assert_eq!(of_runs.words(0), of_words.words(0));
            assert!(bitmap.words(0).iter().zip(of_runs.words(0)).all(|(sent, got)| sent & !got == 0));
        }
    }
}
