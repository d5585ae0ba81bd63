//! Chooses which nodes vote. The others only receive the record.

use std::collections::{BTreeMap, BTreeSet};

/// How the leader sees a node, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The leader itself.
    Leader,
    /// It answers.
    Up,
    /// It has been silent for a short time.
    Silent,
    /// It has been silent for so long that another node should get its vote.
    Lost,
}

/// Returns the voters among `nodes`: five, three, or all of fewer. A node that is down never gains a vote.
#[must_use]
pub fn choose(current: &BTreeSet<u64>, nodes: &BTreeMap<u64, Health>) -> BTreeSet<u64> {
    let is_up = |id: &u64| nodes.get(id).is_some_and(|health| *health <= Health::Up);
    let mut candidates: Vec<(&u64, &Health)> =
        nodes.iter().filter(|(id, _)| is_up(id) || current.contains(id)).collect();
    candidates.sort_by_key(|(id, health)| (**health == Health::Lost, !current.contains(id), **health));
    let count = if candidates.len() >= 5 { 5 } else { 3 };
    let chosen: BTreeSet<u64> = candidates.into_iter().take(count).map(|(id, _)| *id).collect();
    if chosen.iter().filter(|id| is_up(id)).count() * 2 > chosen.len() { chosen } else { current.clone() }
}

#[cfg(test)]
mod tests {
    use super::Health::{Leader, Lost, Silent, Up};
    use super::*;

    #[test]
    fn votes_move_only_from_lost_or_removed_nodes_to_running_ones() {
        let cases: [(&[u64], &[Health], &[u64]); 8] = [
            (&[1], &[Leader, Up], &[1, 2]),
            (&[1], &[Leader, Silent], &[1]),
            (&[1, 2, 3], &[Leader, Up, Silent, Up], &[1, 2, 3]),
            (&[1, 2, 3], &[Leader, Up, Lost, Up], &[1, 2, 4]),
            (&[1, 2, 3], &[Leader, Up, Lost, Lost], &[1, 2, 3]),
            (&[1, 2, 6], &[Leader, Up, Up, Up, Up, Up], &[1, 2, 3, 4, 6]),
            (&[1, 2, 3, 4, 5], &[Silent, Up, Up, Leader], &[2, 3, 4]),
            (&[1, 2, 3], &[Leader, Lost], &[1, 2, 3]),
        ];
        for (current, health, expected) in cases {
            let chosen =
                choose(&current.iter().copied().collect(), &(1..).zip(health.iter().copied()).collect());
            assert_eq!(Vec::from_iter(chosen), expected, "{current:?} {health:?}");
        }
    }
}
