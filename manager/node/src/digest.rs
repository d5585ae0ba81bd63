//! The digests by which the disks, views and snapshots of several replicas are compared.
//!
//! They are built from the SHA-256 of each chunk of a scrub, so that its records can be compared with them.

use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context, Result};
use palisade_control::SCRUB_CHUNK;
use palisade_metadata::scrub::{Digest, Record, truncate};
use palisade_os::file::failed;
use palisade_volume::config::{layout, load_layout};
use rangemap::RangeSet;

use crate::restore::blocks::Original;

/// `data` starts at the start of a chunk.
pub fn of(data: &[u8]) -> Digest {
    // Most of a thin volume is zeroes.
    static ZEROES: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; SCRUB_CHUNK as usize]);
    static OF_ZEROES: LazyLock<Digest> = LazyLock::new(|| sha256(&ZEROES));
    let of_chunk = |chunk: &[u8]| if chunk == *ZEROES { *OF_ZEROES } else { sha256(chunk) };
    let chunks: Vec<Digest> = data.chunks(SCRUB_CHUNK as usize).map(of_chunk).collect();
    [0, 1].map(|half| combine(chunks.iter().map(|digest| digest[half])))
}

/// The digest of each chunk in a part of a file or device; `None` for one that cannot be read.
pub fn of_file(path: &Path, bytes: Range<u64>) -> Result<Vec<Option<Digest>>> {
    let mut file = File::open(path).map_err(failed("open", path))?;
    // The cache may have other data than the disk.
    file.drop_cache();
    let digests = Vec::from_iter(split(bytes, SCRUB_CHUNK).map(|chunk| {
        let mut data = vec![0; (chunk.end - chunk.start) as usize];
        file.read(&mut data, chunk.start).ok().map(|()| of(&data))
    }));
    file.drop_cache();
    Ok(digests)
}

/// The record for [`of`] some data, from those of its chunks.
pub fn record_of(chunks: &[Record]) -> Record {
    let weakest =
        [Record::COPIED, Record::WRITTEN, Record::UNKNOWN].into_iter().find(|one| chunks.contains(one));
    weakest.unwrap_or_else(|| Record::of([combine(chunks.iter().map(|record| record.0)), 0]))
}

fn combine(words: impl Iterator<Item = u64>) -> u64 {
    sha256(&Vec::from_iter(words.flat_map(u64::to_be_bytes)))[0]
}

/// Unlike `sha2`, ring has vector code for processors without SHA instructions.
fn sha256(data: &[u8]) -> Digest {
    truncate(ring::digest::digest(&ring::digest::SHA256, data).as_ref()).unwrap_or_default()
}

/// Divides a range into parts of at most `step` bytes.
pub fn split(bytes: Range<u64>, step: u64) -> impl Iterator<Item = Range<u64>> {
    bytes.clone().step_by(step as usize).map(move |at| at..bytes.end.min(at.saturating_add(step)))
}

pub fn total_bytes(ranges: &RangeSet<u64>) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

pub fn digests(name: &str, bytes: Range<u64>) -> Result<Vec<Option<Digest>>> {
    let layout = load_layout(name)?;
    of_file(&layout::own_path(&layout).with_context(|| format!("'{name}' has no disk on this node"))?, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_all_chunks_give_that_of_the_whole() {
        let mut data = vec![0; (2 << 20) + 512];
        data[1 << 20] = 1;
        let mut records: Vec<Record> = data.chunks(1 << 20).map(|chunk| Record::of(sha256(chunk))).collect();
        assert_eq!(record_of(&records), Record::of(of(&data)));
        records.swap(0, 1);
        assert_ne!(record_of(&records), Record::of(of(&data)));
        records[2] = Record::WRITTEN;
        assert_eq!(record_of(&records), Record::WRITTEN);
    }
}
