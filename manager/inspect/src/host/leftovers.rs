//! Resources that this node should no longer have: a deleted volume that a restore has brought back, and a volume that has
//! dropped this node.

use palisade_conf::view::HostView;
use palisade_control::ResourceStatus;
use palisade_node::action::{Action, Pending, Update};
use palisade_node::state::is_in_use;
use palisade_node::{leftover, pending as stored};
use palisade_record::deletion::Deletion;
use palisade_volume::config::is_local;

use crate::problem::{Level, Problem, problem};

/// [`Problem::short`] of [`problems`].
pub const LEFTOVER: &str = "leftover of a deleted volume";

pub fn problems(views: &[HostView], deletions: &[Deletion]) -> Vec<Problem> {
    let of = |name: &String| {
        let remedy = leftover::remedy(name, &palisade_os::hostname());
        let text = format!(
            "{name} is the {LEFTOVER}, as after a restore of this node. Copy what you need, and run '{remedy}' there."
        );
        problem(Level::Weak, name, LEFTOVER, text, vec![remedy])
    };
    views
        .iter()
        .map(|view| &view.resource)
        .filter(|name| leftover::is_here(name, deletions))
        .map(of)
        .collect()
}

/// The volumes that this node has left, but could not drop yet. One that is in use here may have writes of its own, and is not listed.
pub fn removals<'s>(running: impl Iterator<Item = &'s ResourceStatus>) -> Vec<Problem> {
    let used = Vec::from_iter(running.filter(|state| is_in_use(state)).map(|state| &state.name));
    let of = |change: Pending| {
        let Action::Update(Update { volume, members, .. }) = &change.action else { return None };
        let has_left =
            change.nodes.iter().any(|node| is_local(node)) && !members.iter().any(|node| is_local(node));
        let text = format!(
            "This node was removed from {volume} ('{}'), and has not dropped it yet.",
            change.summary
        );
        let remedy = vec!["palisade node catch-up   # drops it, or shows why that fails".to_owned()];
        (has_left && change.rival.is_none() && !used.contains(&volume))
            .then(|| problem(Level::Weak, volume, "removal is pending", text, remedy))
    };
    stored::all().into_iter().filter_map(of).collect()
}
