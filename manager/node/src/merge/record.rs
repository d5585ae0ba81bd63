//! Writes and removes the [record of an unfinished merge](palisade_volume::guard::merge) on this node.

use anyhow::Result;
use palisade_volume::guard::merge::{MERGES, Record};
use palisade_volume::store::Damaged;

use crate::tool;

pub fn all() -> Vec<Record> {
    MERGES.all()
}

/// Stores or removes the record on this node.
pub fn set(name: &str, record: Option<&Record>) -> Result<()> {
    record.map_or_else(|| forget(name), |record| MERGES.write(name, record))?;
    tool::update_engine(name)
}

pub fn forget(name: &str) -> Result<()> {
    MERGES.remove(name)
}

pub fn damaged_records() -> Vec<Damaged> {
    MERGES.damaged::<Record>("'NAME' may be half merged: copy the file from another of its nodes, then run 'palisade volume split-brain merge NAME'")
}
