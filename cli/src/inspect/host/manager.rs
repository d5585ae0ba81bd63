//! A manager that is stopped, broken or cut off, or that cannot rebuild a volume.

use palisade_api::call;
use palisade_record::job::State;
use palisade_record::volume::Volume;

use crate::inspect::problem::{Level, Problem, problem};
use crate::manage::remote::node::manager;
use crate::manage::remote::nodes::is_local;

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

/// The automatic rebuilds whose last job has failed on this node.
pub fn failed_rebuilds(volumes: &[Volume]) -> Vec<Problem> {
    let jobs = std::cell::LazyCell::new(|| manager::peek(&call::jobs()).unwrap_or_default());
    let of = |Volume { name, .. }: &Volume| {
        let job = jobs.iter().rfind(|job| job.command == format!("volume rebuild {name}"))?;
        let text = format!(
            "The rebuild of {name} has failed, and is retried later; see 'palisade job show {}'.",
            job.id
        );
        (job.state == State::Failed && is_local(&job.node)).then(|| {
            problem(
                Level::Weak,
                "manager",
                "rebuild failed",
                text,
                vec![format!("palisade volume rebuild {name}")],
            )
        })
    };
    volumes.iter().filter(|volume| volume.rebuilding).filter_map(of).collect()
}
