//! A disk's record of the roster, in the last two sectors of the superblock.
//!
//! A kernel or an engine without a roster ignores these bytes, and zeroes them when it writes the superblock. So zero means
//! that the generation identifiers decide. Each sector has a whole copy, because a power cut may tear the block:
//!
//! | offset | bytes | field |
//! | --- | --- | --- |
//! | 0 | 8 | magic |
//! | 8 | 8 | device UUID |
//! | 16 | 60 | the voter ([`Encoded`]) |
//! | 76 | 4 | CRC-32C of the above |
//!
//! The record is not tied to the current UUID. That is in another sector, so a torn write would void the record.

use crate::{Block, put};
use palisade_roster::{Encoded, Voter};

const COPIES: [usize; 2] = [0xc00, 0xe00];
const MAGIC: &[u8; 8] = b"PalVote1";
const CHECKED: usize = MAGIC.len() + u64::LEN + Voter::LEN;
const LEN: usize = CHECKED + u32::LEN;

pub(crate) fn write(block: &mut Block, voter: &Voter, device_uuid: u64) {
    let mut bytes = MAGIC.to_vec();
    device_uuid.encode(&mut bytes);
    voter.encode(&mut bytes);
    crc32c::crc32c(&bytes).encode(&mut bytes);
    for at in COPIES {
        put(block, at, &bytes);
    }
}

/// The newer valid copy. If there was a record and no copy is valid, the voter is blank: it must not vote.
pub(crate) fn read(block: &Block, device_uuid: u64) -> Option<Voter> {
    let copies = || COPIES.into_iter().filter_map(|at| block.get(at..at + LEN));
    let age = |voter: &Voter| voter.0.map(|r| (r.promised, r.roster.version, r.roster.decided));
    let newest = copies().filter_map(|bytes| decode(bytes, device_uuid)).max_by_key(age);
    newest.or_else(|| copies().any(|bytes| bytes.starts_with(MAGIC)).then_some(Voter(None)))
}

fn decode(bytes: &[u8], device_uuid: u64) -> Option<Voter> {
    let (checked, mut crc) = bytes.split_at_checked(CHECKED)?;
    let mut fields = checked.strip_prefix(MAGIC)?;
    let valid = u32::decode(&mut crc)? == crc32c::crc32c(checked) && u64::decode(&mut fields)? == device_uuid;
    Voter::decode(&mut fields).filter(|_| valid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BLOCK_SIZE;
    use palisade_roster::{NodeMask, Request, Roster, Term};

    const DEVICE: u64 = 0x1234;

    fn voter(round: u64) -> Voter {
        let mut voter = Voter::new(Roster::first(NodeMask(7), NodeMask(3)));
        voter.handle(Request::Promise { term: Term { round, promotion: 1 }, seen: None });
        voter
    }

    fn block(voter: &Voter) -> Block {
        let mut block = [0; BLOCK_SIZE];
        write(&mut block, voter, DEVICE);
        block
    }

    #[test]
    fn zeroes_mean_no_roster() {
        assert_eq!(read(&[0; BLOCK_SIZE], DEVICE), None);
        assert_eq!(read(&block(&Voter(None)), DEVICE), Some(Voter(None)));
    }

    #[test]
    fn a_torn_write_gives_the_newer_copy() {
        for at in COPIES {
            let mut torn = block(&voter(1));
            torn[at..at + LEN].copy_from_slice(&block(&voter(2))[at..at + LEN]);
            assert_eq!(read(&torn, DEVICE), Some(voter(2)));
        }
    }

    #[test]
    fn one_damaged_copy_is_harmless_and_two_leave_a_blank_voter() {
        for bit in 0..LEN * 8 {
            let mut damaged = block(&voter(1));
            damaged[COPIES[0] + bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&damaged, DEVICE), Some(voter(1)));
            damaged[COPIES[1] + LEN - 1] ^= 1;
            assert_eq!(read(&damaged, DEVICE), Some(Voter(None)));
        }
    }

    #[test]
    fn the_record_of_another_device_leaves_a_blank_voter() {
        assert_eq!(read(&block(&voter(1)), DEVICE + 1), Some(Voter(None)));
    }
}
