//! `palisade doctor`: says what is missing or wrong on this node and towards its peers, each with what mends it. It
//! changes nothing.
//!
//! Each file looks at one area and returns findings.

mod causes;
mod clock;
mod cluster;
pub mod compare;
mod configuration;
mod host;
mod lvm;
mod peers;
pub mod record;
pub mod report;
mod resources;
mod settings;
mod tuning;

use std::time::Duration;

use palisade_conf::view::HostView;
use palisade_control::{ResourceStatus, tiebreaker};

use crate::engines::{is_paused, survey, unpaused};
use crate::host::pools;
use report::Finding;

/// An engine or the kernel answers at once unless it is stuck.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks this node with a configuration `file` or the default one. `asks_peers` also compares it with the others.
pub fn run(file: Option<&str>, asks_peers: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut setup = configuration::look(file, &mut findings);
    let disks = pools::disks(&setup.views);
    let causes = pools::unmounted(&disks).into_iter().chain(pools::failed(&disks));
    findings.splice(..0, causes.map(|problem| Finding::of("pool", problem)));
    let running = running(&mut setup.views, &mut findings);
    let mut voted = tiebreaker::resources();
    voted.retain(|voted| running.iter().all(|status| status.name != voted.name));
    // A resource cannot start or connect without its pool, so that advice would fail.
    let is_running = |view: &HostView| running.iter().any(|status| status.name == view.resource);
    let views: Vec<HostView> =
        setup.views.iter().filter(|view| is_running(view) || !pools::is_unmounted(view)).cloned().collect();
    host::look(&running, &mut findings);
    lvm::look(&setup.views, &running, &mut findings);
    resources::look(&views, &running, &voted, &mut findings);
    cluster::look(&setup, &voted, &mut findings);
    let running = [running, voted].concat();
    peers::look(&views, &running, &mut findings);
    causes::look(&setup.views, &running, &mut findings);
    tuning::look(&setup.views, &mut findings);
    if asks_peers {
        compare::look(&setup, &mut findings);
    }
    findings
}

/// What both engines say. An engine that does not answer is a finding, and its resource is not examined further.
fn running(views: &mut Vec<HostView>, findings: &mut Vec<Finding>) -> Vec<ResourceStatus> {
    let found = unpaused(
        STATUS_TIMEOUT,
        || survey(STATUS_TIMEOUT),
        |found| found.iter().flat_map(|(states, _)| states).any(is_paused),
    );
    let (states, silent) = found.unwrap_or_else(|error| {
        let text = format!("cannot read resource status: {error}.");
        let remedy = "journalctl -b -u 'palisaded@*'   # shows why the engine is not responding";
        findings.push(Finding::error("engine", "", text).remedy(remedy));
        Default::default()
    });
    views.retain(|view| !silent.contains_key(&view.resource));
    findings.extend(silent.into_values().map(resources::finding));
    states
}
