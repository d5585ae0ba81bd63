//! A disk's record of the roster, in the last two sectors of the superblock.
//!
//! A kernel or an engine without a roster ignores these bytes, and zeroes them when it writes the superblock. So zero means
//! that the generation identifiers decide. Each sector has a whole copy, because a power cut may tear the block:
//!
//! | offset | bytes | field |
//! | --- | --- | --- |
//! | 0 | 8 | magic |
//! | 8 | 8 | device UUID |
//! | 16 | 196 | the ledger ([`Encoded`]) |
//! | 212 | 4 | CRC-32C of the above |
//! | 216 | 256 | the ledger's annex |
//! | 472 | 4 | CRC-32C of the annex, continued from the first. Version 0.2 writes zeroes from 216 on |
//! | 476 | 8 | a magic if the disk is Inconsistent, else zero. It counts if the superblock's own flags are damaged |
//!
//! The record is not tied to the current UUID. That is in another sector, so a torn write would void the record.
//!
//! A dissolved roster leaves another magic in both places, and nothing else.

use crate::{Block, put};
use palisade_roster::{Encoded, Ledger};

const COPIES: [usize; 2] = [0xc00, 0xe00];
const MAGIC: &[u8; 8] = b"PalVote2";
const DISSOLVED: &[u8; 8] = b"PalGone1";
const GAPS: &[u8; 8] = b"PalGaps1";
const CHECKED: usize = MAGIC.len() + u64::LEN + Ledger::LEN;
const LEN: usize = CHECKED + u32::LEN + Ledger::ANNEX_LEN + u32::LEN;

pub(crate) fn write(block: &mut Block, ledger: &Ledger, device_uuid: u64) {
    let mut bytes = MAGIC.to_vec();
    device_uuid.encode(&mut bytes);
    ledger.encode(&mut bytes);
    let crc = crc32c::crc32c(&bytes);
    crc.encode(&mut bytes);
    let mut annex = Vec::new();
    ledger.encode_annex(&mut annex);
    crc32c::crc32c_append(crc, &annex).encode(&mut annex);
    bytes.append(&mut annex);
    for at in COPIES {
        put(block, at, &bytes);
    }
}

/// The newer valid copy. If there was a record and no copy is valid, the voter is blank: it must not vote.
pub(crate) fn read(block: &Block, device_uuid: u64) -> Option<Ledger> {
    let copies = || COPIES.into_iter().filter_map(|at| block.get(at..at + LEN));
    let newest = copies().filter_map(|bytes| decode(bytes, device_uuid)).max_by_key(|ledger| ledger.serial);
    newest.or_else(|| copies().any(|bytes| bytes.starts_with(MAGIC)).then(Ledger::default))
}

pub(crate) fn write_gaps(block: &mut Block) {
    for at in COPIES {
        put(block, at + LEN, GAPS);
    }
}

pub(crate) fn has_gaps(block: &Block) -> bool {
    COPIES.into_iter().filter_map(|at| block.get(at + LEN..)).any(|bytes| bytes.starts_with(GAPS))
}

pub(crate) fn write_dissolved(block: &mut Block) {
    for at in COPIES {
        put(block, at, DISSOLVED);
    }
}

pub(crate) fn is_dissolved(block: &Block) -> bool {
    COPIES.into_iter().filter_map(|at| block.get(at..)).any(|bytes| bytes.starts_with(DISSOLVED))
}

fn decode(bytes: &[u8], device_uuid: u64) -> Option<Ledger> {
    let (checked, mut rest) = bytes.split_at_checked(CHECKED)?;
    let (mut fields, crc) = (checked.strip_prefix(MAGIC)?, crc32c::crc32c(checked));
    let valid = u32::decode(&mut rest)? == crc && u64::decode(&mut fields)? == device_uuid;
    let ledger = Ledger::decode(&mut fields).filter(|_| valid)?;
    if rest.iter().all(|byte| *byte == 0) {
        return Some(ledger);
    }
    let crc = crc32c::crc32c_append(crc, rest.get(..Ledger::ANNEX_LEN)?);
    ledger.decode_annex(&mut rest).filter(|_| u32::decode(&mut rest) == Some(crc))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BLOCK_SIZE;
    use palisade_roster::{Ancestry, NodeMask, Request, Roster, Term, Voter};

    const DEVICE: u64 = 0x1234;

    fn ledger(round: u64) -> Ledger {
        let mut voter = Voter::new(Roster::first(NodeMask(7), NodeMask(3)));
        voter.handle(Request::Promise { term: Term { round, promotion: 1 }, seen: None });
        Ledger { voter, serial: round as u32, ancestry: Some(Ancestry::new(round)), ..Ledger::default() }
    }

    fn block(ledger: &Ledger) -> Block {
        let mut block = [0; BLOCK_SIZE];
        write(&mut block, ledger, DEVICE);
        block
    }

    #[test]
    fn zeroes_mean_no_roster() {
        assert_eq!(read(&[0; BLOCK_SIZE], DEVICE), None);
        assert_eq!(read(&block(&Ledger::default()), DEVICE), Some(Ledger::default()));
    }

    #[test]
    fn a_dissolved_roster_leaves_no_record() {
        let mut dissolved = [0; BLOCK_SIZE];
        assert!(!is_dissolved(&dissolved) && !is_dissolved(&block(&ledger(1))));
        write_dissolved(&mut dissolved);
        assert!(is_dissolved(&dissolved));
        assert_eq!(read(&dissolved, DEVICE), None);
    }

    #[test]
    fn a_record_without_an_annex_is_valid() {
        let mut released = block(&ledger(1));
        for at in COPIES {
            released[at + 216..at + 512].fill(0);
        }
        assert_eq!(read(&released, DEVICE), Some(Ledger { ancestry: None, ..ledger(1) }));
    }

    #[test]
    fn a_torn_write_gives_the_newer_copy() {
        for at in COPIES {
            let mut torn = block(&ledger(1));
            torn[at..at + LEN].copy_from_slice(&block(&ledger(2))[at..at + LEN]);
            assert_eq!(read(&torn, DEVICE), Some(ledger(2)));
        }
    }

    #[test]
    fn one_damaged_copy_is_harmless_and_two_leave_a_blank_voter() {
        for bit in 0..LEN * 8 {
            let mut damaged = block(&ledger(1));
            damaged[COPIES[0] + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&damaged, DEVICE), Some(ledger(1)));
            damaged[COPIES[1] + LEN - 1] ^= 1;
            assert_eq!(read(&damaged, DEVICE), Some(Ledger::default()));
        }
    }

    #[test]
    fn the_record_of_another_device_leaves_a_blank_voter() {
        assert_eq!(read(&block(&ledger(1)), DEVICE + 1), Some(Ledger::default()));
    }
}
