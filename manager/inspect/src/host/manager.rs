//! A manager that is stopped, broken, cut off or restored.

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
        Ok(group) if !group.suspended_tokens.is_empty() => vec![suspended_tokens(&group.suspended_tokens)],
        Ok(_) => Vec::new(),
    }
}

fn suspended_tokens(names: &[String]) -> Problem {
    let text = format!(
        "The managers were restored from backups, and may lack later changes. These API tokens are refused, because they may \
         have been deleted since: {}. Run 'palisade manager token resume' or 'delete' for each.",
        names.join(", ")
    );
    let remedy = vec![
        "palisade manager token resume NAME   # for each one that is still wanted".to_owned(),
        "palisade manager token delete NAME   # for the others".to_owned(),
    ];
    problem(Level::Weak, "manager", "tokens are suspended", text, remedy)
}
