//! The resources of this host as they run. What is wrong with them is said by [`crate::inspect::trouble`].

use crate::inspect::guarantee;
use crate::inspect::trouble::{self, Level, Trouble};
use palisade_conf::view::HostView;
use palisade_control::Guarantee;
use palisade_control::ResourceStatus;

use super::report::Finding;

const AREA: &str = "resource";

/// `voted` are the resources that `palisade-tiebreaker` serves here.
pub fn look(
    views: &[HostView],
    running: &[ResourceStatus],
    voted: &[ResourceStatus],
    findings: &mut Vec<Finding>,
) {
    findings.extend(crate::commands::interrupted_commands().into_iter().map(finding));
    for view in views {
        let name = view.resource.as_str();
        if let Some(status) = voted.iter().find(|status| status.name == name) {
            findings.push(Finding::good(AREA, name, "palisade-tiebreaker votes for it."));
            findings.extend(trouble::of_tiebreaker(status).into_iter().map(finding));
            continue;
        }
        let Some(status) = running.iter().find(|status| status.name == name) else {
            let remedy = format!("palisade drbdadm up {name}   # under Pacemaker the cluster does that");
            findings.push(Finding::warning(AREA, name, "it is down.").mend(remedy));
            continue;
        };
        let troubles = trouble::of(status);
        if troubles.is_empty() {
            let text = format!("it is up, {}, and its disks are current.", status.role);
            findings.push(Finding::good(AREA, name, text));
        }
        if status.is_guaranteed() {
            findings.push(Finding::good(AREA, name, "it has the guarantee."));
        }
        findings.extend(troubles.into_iter().map(finding));
        // Lint's finding names the option.
        let missing =
            guarantee::missing(status).into_iter().filter(|m| m.cause != Guarantee::UnsuitableOptions);
        findings.extend(missing.map(|m| Finding::advice(AREA, &m.about, m.text)));
    }
}

fn finding(trouble: Trouble) -> Finding {
    let Trouble { level, about, text, remedy, .. } = trouble;
    let area = if about.contains(':') {
        "connection"
    } else if about.contains('/') {
        "disk"
    } else {
        AREA
    };
    let found = match level {
        Level::Bad => Finding::error(area, &about, text),
        Level::Weak => Finding::warning(area, &about, text),
        Level::Busy | Level::Good => Finding::advice(area, &about, text),
    };
    found.mend(remedy.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_is_a_finding_of_its_area() {
        let all = r#"[{"name": "r0", "node-id": 0, "role": "Secondary", "devices": [{"volume": 0, "minor": 0, "disk-state":
            "Diskless"}], "connections": [{"peer-node-id": 1, "name": "bob", "connection-state": "StandAlone", "peer-role":
            "Unknown"}]}]"#;
        let status = ResourceStatus::read_all(all).unwrap().remove(0);
        let findings: Vec<Finding> = trouble::of(&status).into_iter().map(finding).collect();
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
