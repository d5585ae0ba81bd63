//! Compares the disks, views or snapshots of several replicas by their digests.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Error;
use palisade_control::SCRUB_CHUNK;
use palisade_metadata::scrub::Digest;
use palisade_node::digest::{split, total_bytes};
use palisade_node::message::Task;
use palisade_os::human;
use palisade_remote::nodes::Nodes;
use palisade_ui::progress::Counter;
use rangemap::RangeSet;

/// For each request, which opens the file again.
pub const BATCH_BYTES: u64 = 1 << 30;

/// In a message.
const RANGES_MAX: usize = 8;

/// Calls `judge` for each chunk with each node's digest, for as long as there are two nodes. The answer to `task` is that of
/// [`palisade_node::digest::of_file`]. Returns the nodes that have failed.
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

/// As in `4 MiB (at MiB 8, 20-22)`.
pub fn describe(ranges: &RangeSet<u64>) -> String {
    let mib = ranges.iter().take(RANGES_MAX).map(|range| match (range.start >> 20, (range.end - 1) >> 20) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    });
    let more = if ranges.len() > RANGES_MAX { ", ..." } else { "" };
    format!("{} (at MiB {}{more})", human::size(total_bytes(ranges)), Vec::from_iter(mib).join(", "))
}
