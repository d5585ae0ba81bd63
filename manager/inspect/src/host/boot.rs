//! Resources that would stay down after a reboot, and a boot that waits for a peer.

use std::collections::BTreeSet;
use std::fs;

use palisade_conf::HostView;
use palisade_control::{ConnectionState, ResourceStatus, tiebreaker};
use palisade_node::{example, tool};
use palisade_volume::engines::systemd_escape;

use crate::problem::{Level, Problem, problem};

/// Each of these starts any resource, or is a manager that does.
const STARTERS: [&str; 5] = ["palisade", "drbd", "drbd-reactor", "linstor-satellite", "keepalived"];

pub fn problems(views: &[HostView], running: &[&ResourceStatus]) -> Vec<Problem> {
    if !tool::has_systemd() {
        return Vec::new();
    }
    let mut found = not_started(views);
    found.extend(waiting(running));
    found
}

/// The units that something wants or requires.
fn enabled_units() -> BTreeSet<String> {
    let entries = |directory| fs::read_dir(directory).into_iter().flatten().flatten();
    let links = entries("/etc/systemd/system".into()).flat_map(|directory| entries(directory.path()));
    links.filter_map(|link| link.file_name().into_string().ok()).collect()
}

fn not_started(views: &[HostView]) -> Vec<Problem> {
    let enabled = enabled_units();
    let has_service = |name: &str| enabled.contains(&format!("{name}.service"));
    if STARTERS.into_iter().any(has_service) {
        return Vec::new();
    }
    let (cib, fstab) = (super::cib(), fs::read_to_string("/etc/fstab").unwrap_or_default());
    let voted = if has_service("palisade-tiebreaker") { tiebreaker::resources() } else { Vec::new() };
    let voted: BTreeSet<String> = voted.into_iter().map(|state| state.name).collect();
    let of = |view: &HostView| {
        let (name, instance) = (&view.resource, systemd_escape(&view.resource));
        let units = ["palisade", "drbd", "palisade-promoter"]
            .into_iter()
            .flat_map(|unit| ["target", "service"].map(|kind| format!("{unit}@{instance}.{kind}")));
        let is_mounted = |unit: &str| fstab.lines().any(|line| !line.starts_with('#') && line.contains(unit));
        if units.into_iter().any(|unit| enabled.contains(&unit) || is_mounted(&unit)) || voted.contains(name)
        {
            return None;
        }
        let (text, remedy) = match cib.as_ref().filter(|cib| !cib.promotables_of_drbd(name).is_empty()) {
            Some(_) if has_service("pacemaker") => return None,
            Some(_) => (
                "Pacemaker manages the resource, but does not start at boot.",
                "systemctl enable corosync pacemaker".to_owned(),
            ),
            None => (
                "Nothing starts the resource at boot, and the boot of its peers may then wait for it.",
                format!("systemctl enable {}", example::shell_word(&format!("palisade@{instance}.target"))),
            ),
        };
        Some(problem(Level::Weak, name, "not started at boot", text.to_owned(), vec![remedy]))
    };
    views.iter().filter_map(of).collect()
}

/// The resources for whose peers a unit waits.
pub fn waiting(running: &[&ResourceStatus]) -> Vec<Problem> {
    let missing = |state: &ResourceStatus| -> Vec<String> {
        let peers =
            state.connections.iter().filter(|peer| peer.connection_state != ConnectionState::Connected);
        peers.map(|peer| peer.name.clone()).collect()
    };
    if !tool::has_systemd() || running.iter().all(|state| missing(state).is_empty()) {
        return Vec::new();
    }
    let list = ["list-units", "--plain", "--no-legend", "--full", "--state=activating", "palisade-peers@*"];
    let units = tool::run("systemctl", &list).unwrap_or_default();
    let of = |state: &&ResourceStatus| {
        let (unit, peers) =
            (format!("palisade-peers@{}.service", systemd_escape(&state.name)), missing(state));
        let text = format!(
            "The boot is waiting for {}. Mounts and services that need the resource have not started.",
            peers.join(", ")
        );
        let mut remedy: Vec<String> =
            peers.iter().map(|peer| format!("{peer}# palisade drbdadm adjust {}", state.name)).collect();
        remedy.push(format!("systemctl kill -s USR1 '{unit}'   # only to continue without them"));
        let is_waiting = !peers.is_empty() && units.split_whitespace().any(|word| word == unit);
        is_waiting.then(|| problem(Level::Bad, &state.name, "boot is waiting for peers", text, remedy))
    };
    running.iter().filter_map(of).collect()
}
