//! The digests by which the disks, views and snapshots of several replicas are compared.
//!
//! They are built from the SHA-256 of each chunk of a scrub, so that its records can be compared with them.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Error, Result};
use palisade_control::SCRUB_CHUNK;
use palisade_metadata::scrub::{Digest, Record, truncate};
use palisade_os::file::failed;
use palisade_os::human;
use rangemap::RangeSet;

use super::restore::Original;
use crate::manage::remote::message::Task;
use crate::manage::remote::nodes::Nodes;
use crate::progress::Counter;

/// For each request, which opens the file again.
pub const BATCH_BYTES: u64 = 1 << 30;

/// In a message.
const RANGES_MAX: usize = 8;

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

/// Calls `judge` for each chunk with each node's digest, for as long as there are two nodes. The answer to `task` is that of
/// [`of_file`]. Returns the nodes that have failed.
pub fn compare(
    nodes: &Nodes,
    about: String,
    bytes: u64,
    task: impl Fn(Range<u64>) -> Task,
    mut judge: impl FnMut(Range<u64>, &[(&str, Option<Digest>)]),
) -> BTreeMap<String, Error> {
    let (mut failures, counter) = (BTreeMap::new(), Counter::start(about, bytes));
    for batch in split(0..bytes, BATCH_BYTES) {
        let nodes = nodes.only(|host| !failures.contains_key(host));
        if nodes.sessions.len() < 2 {
            break;
        }
        let mut answers: Vec<(String, Vec<Option<Digest>>)> = Vec::new();
        for (node, result) in nodes.results(&task(batch.clone())) {
            match result {
                Ok(digests) => answers.push((node, digests)),
                Err(why) => drop(failures.insert(node, why)),
            }
        }
        counter.set(batch.end);
        for (index, chunk) in split(batch, SCRUB_CHUNK).enumerate().filter(|_| answers.len() > 1) {
            let copies =
                answers.iter().map(|(node, digests)| (&**node, digests.get(index).copied().flatten()));
            judge(chunk, &Vec::from_iter(copies));
        }
    }
    failures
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

/// As in `4 MiB (at MiB 8, 20-22)`.
pub fn describe(ranges: &RangeSet<u64>) -> String {
    let mib = ranges.iter().take(RANGES_MAX).map(|range| match (range.start >> 20, (range.end - 1) >> 20) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    });
    let more = if ranges.len() > RANGES_MAX { ", ..." } else { "" };
    format!("{} (at MiB {}{more})", human::size(total_bytes(ranges)), Vec::from_iter(mib).join(", "))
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
