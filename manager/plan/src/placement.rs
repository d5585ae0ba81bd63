//! Chooses the nodes of a new volume, and those that replace lost ones.
//!
//! Two replicas never share a failure domain. A tiebreaker gets a domain of its own if there is one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// With fewer nodes, a volume has no majority after it loses one.
const VOTERS_MIN: usize = 3;

/// The failure domain of each node that has one. Any other node is a domain of its own.
#[derive(Clone, Debug, Default)]
pub struct Domains(pub BTreeMap<String, String>);

/// A node that is up, and that may get the volume.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// As `uname -n` prints it.
    pub name: String,
    /// The free bytes of its pool; `None` if it cannot hold a replica.
    pub free: Option<u64>,
    /// How many replicas it has.
    pub replicas: usize,
    /// How many volumes it has, with or without a disk.
    pub volumes: usize,
}

/// The nodes of a new volume.
#[derive(Debug, PartialEq, Eq)]
pub struct Placement {
    /// Those with a disk.
    pub replicas: Vec<String>,
    /// For an even number of replicas.
    pub tiebreaker: Option<String>,
}

/// There are too few nodes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{wanted} replicas need {wanted} nodes with space in different failure domains, but found only {found}"
)]
pub struct Shortage {
    wanted: usize,
    found: usize,
}

/// The nodes of a volume at its main site.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Those with a disk.
    pub replicas: BTreeSet<String>,
    /// Those that are there for their vote.
    pub tiebreakers: BTreeSet<String>,
    /// Those that only use it. They are never replaced.
    pub clients: BTreeSet<String>,
}

/// One change of a volume's nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remedy {
    /// The node that joins, or a diskless member that gets a disk.
    pub new: Option<String>,
    /// Whether it becomes a replica.
    pub has_disk: bool,
    /// The lost node that leaves.
    pub old: Option<String>,
}

impl Domains {
    /// In how many domains these nodes are.
    pub fn count<'n>(&self, nodes: impl IntoIterator<Item = &'n String>) -> usize {
        nodes.into_iter().map(|node| self.0.get(node).ok_or(node)).collect::<BTreeSet<_>>().len()
    }

    /// Whether one failure can take a node together with any of the others.
    pub fn is_shared<'n>(&self, node: &str, others: impl IntoIterator<Item = &'n String>) -> bool {
        let own = self.0.get(node);
        others.into_iter().any(|other| other == node || own.is_some() && own == self.0.get(other))
    }
}

impl Members {
    /// Whether a node is one of them.
    #[must_use]
    pub fn has(&self, node: &str) -> bool {
        [&self.replicas, &self.tiebreakers, &self.clients].iter().any(|nodes| nodes.contains(node))
    }
}

/// Chooses the nodes of a new volume.
pub fn place(wanted: usize, candidates: &[Candidate], domains: &Domains) -> Result<Placement, Shortage> {
    let mut replicas = Vec::new();
    for node in by_space(candidates) {
        if replicas.len() < wanted && !domains.is_shared(node, &replicas) {
            replicas.push(node.clone());
        }
    }
    if replicas.len() < wanted {
        return Err(Shortage { wanted, found: replicas.len() });
    }
    let mut voters = by_independence(candidates, &replicas.iter().cloned().collect(), domains);
    let tiebreaker = voters.find(|node| wanted.is_multiple_of(2) && !replicas.contains(node)).cloned();
    Ok(Placement { replicas, tiebreaker })
}

/// Returns the alternatives for the next step of a rebuild, best first. There are none when nothing more can be gained.
pub fn remedies(
    wanted: usize,
    members: &Members,
    lost: &BTreeSet<String>,
    candidates: &[Candidate],
    domains: &Domains,
) -> Result<Vec<Remedy>, Shortage> {
    let copies = &members.replicas - lost;
    let voters = &copies | &(&members.tiebreakers - lost);
    let old = members.replicas.iter().chain(&members.tiebreakers).find(|node| lost.contains(*node));
    let join = |new: &String, has_disk| Remedy {
        new: Some(new.clone()),
        has_disk,
        old: old.filter(|_| !members.has(new)).cloned(),
    };
    if domains.count(&copies) < wanted {
        let mut nodes: Vec<&String> = by_space(candidates)
            .filter(|node| !lost.contains(*node) && !domains.is_shared(node, &copies))
            .collect();
        // A new node restores the lost vote too.
        nodes.sort_by_key(|node| members.has(node));
        if !nodes.is_empty() {
            return Ok(nodes.into_iter().map(|node| join(node, true)).collect());
        } else if copies.len() < wanted {
            return Err(Shortage { wanted, found: copies.len() });
        }
    }
    if voters.len() < VOTERS_MIN || voters.len().is_multiple_of(2) && voters == copies {
        // Without a successor, the lost node keeps its place, because it may return.
        let others = by_independence(candidates, &voters, domains)
            .filter(|node| !members.has(node) && !lost.contains(*node));
        return Ok(others.map(|node| join(node, false)).collect());
    }
    Ok(Vec::from_iter(old.map(|old| Remedy { new: None, has_disk: false, old: Some(old.clone()) })))
}

/// A thin disk takes no space at first, so the free space is divided among the replicas that will fill it.
fn by_space(candidates: &[Candidate]) -> impl Iterator<Item = &String> {
    let share = |node: &Candidate| Some(node.free? / (node.replicas as u64).saturating_add(1));
    let mut nodes: Vec<_> =
        candidates.iter().filter_map(|node| Some((Reverse(share(node)?), &node.name))).collect();
    nodes.sort_unstable();
    nodes.into_iter().map(|(_, name)| name)
}

fn by_independence<'c>(
    candidates: &'c [Candidate],
    voters: &BTreeSet<String>,
    domains: &Domains,
) -> impl Iterator<Item = &'c String> + use<'c> {
    let mut nodes: Vec<_> = candidates
        .iter()
        .map(|node| (domains.is_shared(&node.name, voters), node.volumes, &node.name))
        .collect();
    nodes.sort_unstable();
    nodes.into_iter().map(|(.., name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// a and b share a rack, and e has no pool.
    fn site(names: &str) -> (Vec<Candidate>, Domains) {
        let all = [("a", Some(900)), ("b", Some(800)), ("c", Some(700)), ("d", Some(600)), ("e", None)];
        let up = all.into_iter().filter(|(name, _)| names.contains(name));
        let candidates =
            up.map(|(name, free)| Candidate { name: name.to_owned(), free, replicas: 0, volumes: 0 });
        (candidates.collect(), Domains(["a", "b"].map(|node| (node.to_owned(), "rack".to_owned())).into()))
    }

    #[test]
    fn replicas_never_share_a_domain_and_a_tiebreaker_only_if_it_must() {
        let placed = |wanted, up| {
            let (candidates, domains) = site(up);
            place(wanted, &candidates, &domains)
                .map(|one| format!("{}+{}", one.replicas.concat(), one.tiebreaker.unwrap_or_default()))
        };
        for (wanted, up, expected) in
            [(2, "abce", "ac+e"), (2, "abc", "ac+b"), (2, "cd", "cd+"), (3, "abcde", "acd+")]
        {
            assert_eq!(placed(wanted, up).unwrap(), expected);
        }
        assert_eq!(placed(2, "abe"), Err(Shortage { wanted: 2, found: 1 }));
    }

    #[test]
    fn a_rebuild_restores_copies_first_and_drops_no_needed_vote() {
        let set = |names: &str| names.chars().map(String::from).collect();
        let first = |replicas, tiebreakers, lost, up| {
            let (candidates, domains) = site(up);
            let members =
                Members { replicas: set(replicas), tiebreakers: set(tiebreakers), ..Members::default() };
            let shown = |one: Remedy| {
                format!("{}>{} {}", one.old.unwrap_or_default(), one.new.unwrap_or_default(), one.has_disk)
            };
            remedies(2, &members, &set(lost), &candidates, &domains)
                .map(|all| all.into_iter().next().map_or_default(shown))
        };
        assert_eq!(first("ac", "e", "c", "abde").unwrap(), "c>d true");
        assert_eq!(first("ac", "d", "c", "ad").unwrap(), ">d true");
        assert_eq!(first("acd", "", "c", "ad").unwrap(), "");
        assert_eq!(first("acd", "", "c", "abde").unwrap(), "c>e false");
        assert_eq!(first("acd", "e", "c", "ade").unwrap(), "c> false");
        assert_eq!(first("ab", "e", "", "abce").unwrap(), ">c true");
        first("ac", "e", "c", "abe").unwrap_err();
    }
}
