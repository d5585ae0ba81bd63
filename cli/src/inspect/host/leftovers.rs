//! A deleted volume that the restore of this node has brought back.

use palisade_conf::view::HostView;
use palisade_record::deletion::Deletion;

use crate::inspect::problem::{Level, Problem, problem};
use crate::manage::volume::leftover;

/// [`Problem::short`] of these problems.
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
