//! Compares the replicas' copies of a snapshot before one is restored. A scrub does not read snapshots, and after the
//! restore all replicas would agree on the damage.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail};
use palisade_metadata::scrub::{Digest, Record, Report, right_digest};
use palisade_node::snapshot::Task;
use palisade_remote::nodes::Nodes;
use palisade_roster::NodeId;
use palisade_ui::{Errors, notice};
use rangemap::RangeSet;

use crate::volume::compare;

/// Returns why each of `nodes` whose copy is damaged or unreadable cannot be used. Fails if no copy is known to be right.
pub fn rejected(
    nodes: &Nodes,
    name: &str,
    label: &str,
    bytes: u64,
) -> Result<BTreeMap<String, anyhow::Error>> {
    let (mut wrong, mut undecided) = (BTreeMap::<String, RangeSet<u64>>::new(), RangeSet::new());
    let task = |bytes| Task::Digest { name: name.to_owned(), label: label.to_owned(), bytes }.into();
    let mut rejected =
        compare::compare(nodes, format!("{name}: comparing the snapshots"), bytes, task, |chunk, copies| {
            let Some(right) = majority(copies.iter().map(|(_, digest)| *digest)) else {
                return undecided.insert(chunk);
            };
            for (node, _) in copies.iter().filter(|(_, digest)| *digest != Some(right)) {
                wrong.entry((*node).to_owned()).or_default().insert(chunk.clone());
            }
        });
    if !undecided.is_empty() {
        let (nodes, ranges) = (Vec::from_iter(nodes.names()).join(" and "), compare::describe(&undecided));
        bail!(Errors::from(anyhow!("the copies of snapshot '{label}' on {nodes} differ in {ranges}, so one is damaged")).and(anyhow!(
            "check them with 'palisade snapshots mount {name} {label} DIRECTORY' on each node, and choose one with --from"
        )));
    }
    if let [only] = &nodes.only(|host| !rejected.contains_key(host)).sessions[..] {
        notice(&format!("warning: the snapshot on {} is not compared with a second copy", only.name));
    }
    for (node, ranges) in wrong {
        let why =
            anyhow!("{node}: the snapshot is damaged in {}; check that disk", compare::describe(&ranges));
        rejected.insert(node, why);
    }
    Ok(rejected)
}

fn majority(copies: impl Iterator<Item = Option<Digest>>) -> Option<Digest> {
    let reports = copies.zip((0..).map_while(NodeId::new)).map(|(digest, node)| Report {
        node,
        digest,
        record: Record::UNKNOWN,
    });
    right_digest(&Vec::from_iter(reports), None, false)
}
