//! Tells whether a disk has data that a command did not know of.
//!
//! A replica that is written while another one is disconnected starts a new generation, so no clock is needed. Each change
//! of a roster starts one too, even without a Primary. So the roster's last write counts as a second name of the generation.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_metadata::{Superblock, UUID_JUST_CREATED};
use palisade_roster::Ancestry;
use palisade_volume::storage;

use crate::{inventory, tasks, tool, wipe};

const PRIMARY_BIT: u64 = 1;

/// The generations of this node's copy: the current one first, then those of its peers and its history, then its last write.
pub fn read(volume: &str) -> Result<Vec<u64>> {
    let superblock = tasks::own_disk_path(volume).ok().flatten().and_then(|disk| storage::superblock(&disk));
    Ok(uuids(volume)?.into_iter().chain(superblock.as_ref().and_then(last_write)).collect())
}

fn uuids(volume: &str) -> Result<Vec<u64>> {
    let text = tool::drbdadm(&["get-gi", &format!("{volume}/0")])?;
    let uuids = text.lines().flat_map(|line| line.split(':').take(4));
    Ok(uuids.filter_map(|uuid| u64::from_str_radix(uuid, 16).ok()).map(|uuid| uuid & !PRIMARY_BIT).collect())
}

pub fn current(superblock: &Superblock) -> u64 {
    superblock.current_uuid & !PRIMARY_BIT
}

pub fn ancestry(superblock: &Superblock) -> Option<Ancestry> {
    superblock.vote.filter(|ledger| ledger.voter().roster().is_some())?.ancestry
}

fn last_write(superblock: &Superblock) -> Option<u64> {
    Some(ancestry(superblock)?.last_write())
}

/// Whether a disk has one of the `known` generations, under either name.
pub fn is_known(superblock: &Superblock, known: &BTreeSet<u64>) -> bool {
    let current = current(superblock);
    // Empty slots and the start of a history are the same in every volume.
    ![0, UUID_JUST_CREATED].contains(&current) && known.contains(&current)
        || last_write(superblock).is_some_and(|write| known.contains(&write))
}

/// Whether this node's copy, if it has one, is of one of the `known` generations.
pub fn is_among(volume: &str, known: &BTreeSet<u64>) -> Result<bool> {
    let Some(disk) = wipe::disk_path(volume) else { return Ok(true) };
    let superblock = storage::superblock(&disk);
    let own = match uuids(volume) {
        Ok(own) => own.first().copied(),
        // The removal leaves a foreign file alone.
        Err(_) if disk.is_file() && !inventory::has_metadata(&disk) || !disk.exists() => return Ok(true),
        // An interrupted removal has deleted the resource file.
        Err(_) if superblock.is_some() => superblock.as_ref().map(current),
        Err(why) => return Err(why.context(format!("cannot check whether '{volume}' was written since"))),
    };
    Ok(own.is_some_and(|current| current == UUID_JUST_CREATED || known.contains(&current))
        || superblock.is_some_and(|superblock| is_known(&superblock, known)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_metadata::{Geometry, Kind, Layout, Version};
    use palisade_roster::{Ledger, NodeMask, Roster, Term, Voter};

    /// A disk of that lineage after some terms, each with or without a write.
    fn disk(lineage: u64, terms: &[bool]) -> Superblock {
        let (roster, mut ancestry) = (Roster::first(NodeMask(7), NodeMask(3)), Ancestry::new(lineage));
        for (round, writes) in (1..).zip(terms) {
            ancestry.advance(Term { round, promotion: round }, roster.holders);
            if *writes {
                ancestry.mark_written();
            }
        }
        let layout = Layout::compute(Kind::Internal, 1 << 30, None, Geometry::new(2)).unwrap();
        Superblock {
            current_uuid: (lineage << 8) + 2 * terms.len() as u64,
            vote: Some(Ledger { voter: Voter::new(roster), ancestry: Some(ancestry), ..Ledger::default() }),
            ..Superblock::fresh(Version::V09, &layout)
        }
    }

    #[test]
    fn only_a_disk_without_other_writes_is_known() {
        let seen = disk(1, &[true]);
        let known = BTreeSet::from([seen.current_uuid, last_write(&seen).unwrap()]);
        let mut restored = disk(1, &[true, false]);
        restored.vote.as_mut().unwrap().restored = true;

        assert!(is_known(&seen, &known));
        assert!(is_known(&disk(1, &[true, false]), &known), "repaired");
        assert!(!is_known(&disk(1, &[true, true]), &known), "written since");
        assert!(!is_known(&disk(2, &[true]), &known), "of another volume");
        assert!(!is_known(&restored, &known), "its record says nothing of its data");
    }
}
