//! Whether the nodes that have fenced another one keep it from writing.
//!
//! They do if they could elect a Primary among themselves. The model check of the roster shows that no other Primary can
//! then complete a request or be elected, unless one of them takes part; and they refuse to.

use std::collections::BTreeMap;

use anyhow::{Error, anyhow};
use palisade_control::RosterRecord;
use palisade_plan::health::can_continue;
use palisade_roster::{NodeId, NodeMask, Roster};
use palisade_ui::Errors;
use serde::{Deserialize, Serialize};

/// What one node knows of a volume that it shares with the node to be fenced.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Evidence {
    pub resource: String,
    pub volume: u16,
    /// Of the node that reports.
    pub node_id: u32,
    /// How many nodes the resource has, if it has `quorum majority`.
    pub majority_of: Option<usize>,
    /// The IDs of the nodes at other sites.
    #[serde(default)]
    pub remote: Vec<u32>,
    /// It has recorded the fence, and its engine is stopped or has declined to connect.
    pub enforces: bool,
    /// What it has on stable storage.
    pub record: Option<RosterRecord>,
    /// Its engine runs without a roster, has quorum, and has an UpToDate disk.
    pub is_promotable_without_roster: bool,
    /// It still gives that node a vote, and could not take over itself.
    #[serde(default)]
    pub is_connected_without_copy: bool,
}

/// What a successful fence tells its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The node can write to no volume.
    NoWrites,
    /// It cannot write to a volume that another node is promoted for.
    OneWriter,
}

/// The error for a resource whose configuration rules a fence out.
pub fn unsuitable(resource: &str) -> Error {
    anyhow!(
        "'{resource}' cannot be fenced without a power switch: it needs three or more nodes in the cluster, and 'quorum majority'"
    )
}

/// Why the node may still write. Without `now`, why it would even if every node that reports enforced the fence.
pub fn objections<'e>(
    node: &str,
    reports: impl Iterator<Item = &'e Evidence>,
    now: bool,
    claim: Claim,
) -> Errors {
    let mut volumes: BTreeMap<_, Vec<&Evidence>> = BTreeMap::new();
    reports.for_each(|one| volumes.entry((&one.resource, one.volume)).or_default().push(one));
    let objection = |((resource, _), mut reports): ((&String, u16), Vec<&Evidence>)| {
        let size = reports.iter().map(|one| one.majority_of).max().flatten();
        if claim == Claim::OneWriter && size.is_some() && has_roster(&reports) {
            return None;
        }
        reports.retain(|one| one.enforces || !now);
        if could_elect(&reports) || is_at_another_site(&reports) {
            return None;
        }
        let Some(size) = size else { return Some(unsuitable(resource)) };
        if reports.len() * 2 <= size {
            return Some(anyhow!(
                "only {} of the {size} nodes of '{resource}' can fence {node}",
                reports.len()
            ));
        }
        // Until the roster is in force, as during the initial sync, DRBD's quorum decides.
        let is_promotable = reports.iter().any(|one| one.is_promotable_without_roster);
        (!is_promotable)
            .then(|| anyhow!("{node} may have the only current copy of '{resource}', and could write alone"))
    };
    volumes.into_iter().filter_map(objection).collect()
}

/// No node of the cluster writes then. Should the fenced node take the volume back, the roster keeps the others from it.
fn is_at_another_site(reports: &[&Evidence]) -> bool {
    let newest = reports.iter().filter_map(|one| one.record.map(Roster::from)).reduce(Roster::newer);
    let is_remote = |n: NodeId| reports.iter().all(|one| one.remote.contains(&n.get().into()));
    newest.is_some_and(|roster| roster.decided && roster.holders.iter().all(is_remote))
}

/// With quorum, a roster admits one Primary whatever a fence reports. A cluster file system has none, and relies on the fence.
fn has_roster(reports: &[&Evidence]) -> bool {
    reports.iter().any(|one| one.record.is_some())
        && !reports.iter().any(|one| one.is_promotable_without_roster)
}

fn could_elect(reports: &[&Evidence]) -> bool {
    let voter =
        |one: &&Evidence| Some((NodeId::new(one.node_id.try_into().ok()?)?, Roster::from(one.record?)));
    let voters: Vec<(NodeId, Roster)> = reports.iter().filter_map(voter).collect();
    let votes: NodeMask = voters.iter().map(|(id, _)| *id).collect();
    voters.iter().map(|(_, roster)| *roster).reduce(Roster::newer).is_some_and(|newest| {
        voters.iter().all(|(_, roster)| roster.lineage == newest.lineage) && can_continue(newest, votes, None)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 0 is to be fenced. Nodes 0 and 1 have disks, and node 2 only votes.
    fn report(node_id: u32, roster: Option<(u64, u64)>) -> Evidence {
        let record = roster.map(|(number, holders)| {
            let mut roster = Roster::first(NodeMask(0b111), NodeMask(holders));
            roster.version.number = number;
            roster.into()
        });
        Evidence {
            resource: "db".to_owned(),
            volume: 0,
            node_id,
            majority_of: Some(3),
            remote: vec![3],
            enforces: true,
            record,
            is_promotable_without_roster: false,
            is_connected_without_copy: false,
        }
    }

    fn verdict(reports: &[Evidence], now: bool) -> String {
        objections("alice", reports.iter(), now, Claim::NoWrites).to_string()
    }

    #[test]
    fn only_a_volume_that_relies_on_the_fence_holds_pacemaker_back() {
        let passes =
            |reports: &[Evidence]| objections("alice", reports.iter(), true, Claim::OneWriter).is_empty();
        assert!(passes(&[report(1, Some((1, 0b01))), report(2, Some((1, 0b01)))]));
        assert!(!passes(&[report(1, None), report(2, None)]));
        assert!(!passes(&[Evidence { majority_of: None, ..report(1, Some((0, 0b11))) }]));
    }

    #[test]
    fn a_majority_with_a_holder_fences() {
        assert_eq!(verdict(&[report(1, Some((0, 0b11))), report(2, Some((0, 0b11)))], true), "");
        assert!(verdict(&[report(1, Some((0, 0b11)))], true).contains("only 1 of the 3"));
    }

    #[test]
    fn the_only_holder_cannot_be_fenced_although_a_replica_does_not_know_that() {
        let reports = [report(1, Some((0, 0b11))), report(2, Some((1, 0b01)))];
        assert!(verdict(&reports, true).contains("only current copy"));
    }

    #[test]
    fn a_volume_at_the_second_site_does_not_prevent_a_fence() {
        let away = report(1, Some((1, 0b1000)));
        assert_eq!(verdict(&[away.clone(), report(2, Some((0, 0b11)))], true), "");
        assert!(verdict(&[away, report(2, Some((2, 0b01)))], true).contains("only current copy"));
    }

    #[test]
    fn the_only_holder_fences_alone() {
        assert_eq!(verdict(&[report(1, Some((1, 0b10)))], true), "");
    }

    #[test]
    fn a_node_counts_only_with_its_record_and_the_fence() {
        assert!(!verdict(&[report(1, Some((0, 0b11))), report(2, None)], true).is_empty());
        let reports =
            [report(1, Some((0, 0b11))), Evidence { enforces: false, ..report(2, Some((0, 0b11))) }];
        assert_eq!((verdict(&reports, false).is_empty(), verdict(&reports, true).is_empty()), (true, false));
    }

    #[test]
    fn without_a_roster_it_takes_a_majority_that_can_promote() {
        let promotable = Evidence { is_promotable_without_roster: true, ..report(1, None) };
        assert_eq!(verdict(&[promotable.clone(), report(2, None)], true), "");
        assert!(!verdict(&[report(1, None), report(2, None)], true).is_empty());
        assert!(!verdict(std::slice::from_ref(&promotable), true).is_empty());
        assert!(verdict(&[Evidence { majority_of: None, ..promotable }], true).contains("'quorum majority'"));
    }
}
