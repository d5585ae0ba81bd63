//! The resources of this host as they run. What is wrong with them is said by [`crate::problem`].

use palisade_conf::view::HostView;
use palisade_control::{Guarantee, ResourceStatus};

use super::report::Finding;
use crate::problem::{self, Problem};
use crate::{guarantee, host, interrupted};

const AREA: &str = "resource";

/// `voted` are the resources that `palisade-tiebreaker` serves here.
pub fn look(
    views: &[HostView],
    running: &[ResourceStatus],
    voted: &[ResourceStatus],
    findings: &mut Vec<Finding>,
) {
    findings.extend(interrupted::interrupted_commands().into_iter().map(finding));
    findings.extend(
        host::schedules::of_timers()
            .into_iter()
            .chain(host::schedules::of_backups(&Vec::from_iter(running)))
            .map(finding),
    );
    findings.extend(host::manager::problems().into_iter().map(finding));
    let pacemaker = host::pacemaker::Configuration::load();
    for view in views {
        let name = view.resource.as_str();
        if let Some(status) = voted.iter().find(|status| status.name == name) {
            findings.push(Finding::good(AREA, name, "served by palisade-tiebreaker."));
            findings.extend(problem::of_tiebreaker(status).into_iter().map(finding));
            continue;
        }
        let Some(status) = running.iter().find(|status| status.name == name) else {
            if palisade_control::restart::is_possible(name) {
                findings.push(finding(problem::down(name, true)));
                continue;
            }
            let remedy = format!("palisade drbdadm up {name}   # unless Pacemaker manages the resource");
            findings.push(Finding::warning(AREA, name, "the resource is down.").remedy(remedy));
            continue;
        };
        let mut problems = problem::of(status);
        pacemaker.explain(name, &mut problems);
        if problems.is_empty() {
            let text = format!("up, {}, and {}.", status.role, problem::healthy_disk(status));
            findings.push(Finding::good(AREA, name, text));
        }
        if status.is_guaranteed() {
            findings.push(Finding::good(AREA, name, "the resource has the guarantee."));
        }
        findings.extend(problems.into_iter().map(finding));
        // Lint's finding names the option.
        let missing =
            guarantee::missing(status).into_iter().filter(|m| m.cause != Guarantee::UnsuitableOptions);
        findings.extend(missing.map(|m| Finding::advice(AREA, &m.about, m.text)));
    }
}

pub(super) fn finding(problem: Problem) -> Finding {
    let area = if problem.about.contains(':') {
        "connection"
    } else if problem.about.contains('/') {
        "disk"
    } else {
        AREA
    };
    Finding::of(area, problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_a_finding_of_its_area() {
        let all = r#"[{"name": "r0", "node-id": 0, "role": "Secondary", "devices": [{"volume": 0, "minor": 0, "disk-state":
            "Diskless"}], "connections": [{"peer-node-id": 1, "name": "bob", "connection-state": "StandAlone", "peer-role":
            "Unknown"}]}]"#;
        let status = ResourceStatus::read_all(all).unwrap().remove(0);
        let findings: Vec<Finding> = problem::of(&status).into_iter().map(finding).collect();
        let text = super::super::report::text(&findings);
        for line in [
            "error    connection: r0:bob: ",
            "error    disk: r0/0: ",
            "> palisade drbdadm connect r0:bob",
            "errors: 2",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
