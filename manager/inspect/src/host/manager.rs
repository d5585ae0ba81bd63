//! A manager that is stopped, broken or cut off.

use palisade_api::call;
use palisade_node::manager;

use crate::problem::{Level, Problem, problem};

/// It does not start the manager, and asks no other node.
pub fn problems() -> Vec<Problem> {
    if !manager::is_set_up() || !nix::unistd::geteuid().is_root() {
        return Vec::new();
    }
    let warning = |summary, text: &str| {
        let text = if text.ends_with('?') { text.to_owned() } else { format!("{text}.") };
        problem(
            Level::Weak,
            "manager",
            summary,
            text,
            vec!["palisade manager status   # also starts it".to_owned()],
        )
    };
    match manager::peek(&call::known_group()) {
        Err(_) => vec![warning(
            "not responding",
            "The manager is stopped or hangs, so other nodes reach this one only over ssh",
        )],
        Ok(group) if group.removed => vec![warning(
            "removed",
            "This node was removed from its group, and its volumes may have been replaced; run 'palisade status' on a member",
        )],
        Ok(group) if !group.problems.is_empty() => {
            vec![warning("failing", &format!("The manager reports: {}", group.problems.join("; ")))]
        }
        Ok(group) if !group.writable && group.epoch.is_some() => {
            vec![warning(
                "no majority",
                "The manager reaches no majority, so this node refuses to change the configuration",
            )]
        }
        Ok(_) => Vec::new(),
    }
}
