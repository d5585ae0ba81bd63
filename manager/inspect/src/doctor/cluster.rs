//! Pacemaker's agent, and what keeps two nodes from writing at once: quorum and fencing.

use std::path::Path;
use std::process::{Command, Stdio};

use palisade_conf::view::HostView;
use palisade_control::ResourceStatus;
use palisade_node::cib;
use palisade_node::cluster::corosync::Conf;
use palisade_node::cluster::{self as local, watchdog};
use palisade_node::service::in_cluster::Service;

use super::configuration::Setup;
use super::report::Finding;
use crate::host;
use crate::problem::Problem;
use crate::status::service::Row;
use crate::status::{self, Health};

/// Where agents are, if `OCF_ROOT` does not name another place.
const OCF_ROOT: &str = "/usr/lib/ocf";
const AGENTS: [&str; 2] = ["resource.d/palisade/drbd", "resource.d/linbit/drbd"];

/// Skips the resources in `voted`: `palisade-tiebreaker` needs no agent and fences nobody.
pub fn look(setup: &Setup, voted: &[ResourceStatus], findings: &mut Vec<Finding>) {
    findings.extend(watchdog_wait());
    findings.extend(host::pacemaker::isolation().map(|why| Finding::warning("cluster", "", why)));
    let unfinished = host::cib().filter(|_| !Conf::member_names().is_empty());
    let unfinished = unfinished.as_ref().and_then(host::pacemaker::unfinished_cluster);
    findings.extend(unfinished.map(|problem| Finding::warning("cluster", "", problem.text)));
    if !Conf::member_names().is_empty() {
        match daemons() {
            stopped if stopped.is_empty() => findings.extend(unavailable_services()),
            stopped => findings.extend(stopped.into_iter().map(|problem| Finding::of("cluster", problem))),
        }
    }
    let needs_engine = |view: &&HostView| voted.iter().all(|status| status.name != view.resource);
    let views: Vec<&HostView> = setup.views.iter().filter(needs_engine).collect();
    if views.is_empty() {
        return;
    }
    findings.extend(palisade_os::program::find("cibadmin").is_ok().then(agent));
    for view in views {
        let fences =
            view.peers.iter().any(|peer| peer.net.value("fencing").is_some_and(|value| value != "dont-care"));
        findings.push(protection(view, fences));
        if fences {
            findings.extend(fencing(&view.resource, &setup.file));
        }
    }
}

/// Those that a node of a cluster needs, and that are stopped or suspended.
fn daemons() -> Vec<Problem> {
    if let Some(stopped) = host::pacemaker::stopped() {
        return vec![stopped];
    }
    let needs_sentinel = host::cib().is_some_and(|cib| {
        cib::has_fence_agent(&cib) && Service::all(&cib).iter().any(|one| one.has_native_agents)
    });
    let sentinel = needs_sentinel.then(host::pacemaker::missing_sentinel).flatten();
    sentinel.into_iter().chain(host::pacemaker::suspended_daemon()).collect()
}

/// Asks Pacemaker, and so would wait for a daemon that is suspended.
fn unavailable_services() -> impl Iterator<Item = Finding> {
    let services = status::local::cluster().into_iter().flat_map(|cluster| cluster.services);
    services.filter(|service| service.health() == Health::Critical).map(|Row { name, state, .. }| {
        Finding::error("service", &name, format!("the service is unavailable, in the state '{state}'."))
            .remedy(format!("palisade explain {name}"))
    })
}

fn watchdog_wait() -> Option<Finding> {
    let timeout_s = local::watchdog_timeout_s()?;
    let why = watchdog::check_wait(&host::cib()?, timeout_s).err()?;
    Some(Finding::warning("fencing", "", format!("{why}.")))
}

fn agent() -> Finding {
    let root = std::env::var("OCF_ROOT").unwrap_or_else(|_| OCF_ROOT.to_owned());
    if AGENTS.iter().any(|agent| Path::new(&root).join(agent).exists()) {
        return Finding::good("cluster", "", "Pacemaker and the resource agent are installed.");
    }
    let text =
        format!("Pacemaker is installed, but the resource agent ocf:palisade:drbd is missing from {root}.");
    Finding::error("cluster", "", text).remedy("install the 'palisade-agents' package")
}

/// What keeps a resource from being written on two sides of a broken network.
fn protection(view: &HostView, fences: bool) -> Finding {
    let name = view.resource.as_str();
    let quorum = view.options.value("quorum").filter(|value| *value != "off");
    let replicas = 1 + view.peers.iter().filter(|peer| !peer.diskless).count();
    match quorum {
        Some(quorum) => {
            Finding::good("quorum", name, format!("'{quorum}' with {} nodes.", view.peers.len() + 1))
        }
        None if replicas < 2 => Finding::good("quorum", name, "off; there is only one replica."),
        None if fences => Finding::good("quorum", name, "off; a lost peer is fenced instead."),
        None => {
            let text = "neither quorum nor fencing is configured. A network partition can cause a split \
                 brain, and one side's writes are then lost.";
            let remedy = "options { quorum majority; }   # with a third node, which needs no disk\n\
                          net { fencing resource-and-stonith; }   # with two nodes and a fence-peer handler";
            Finding::warning("quorum", name, text).remedy(remedy)
        }
    }
}

/// Asks the handler of the configuration what it would do.
fn fencing(resource: &str, file: &str) -> Option<Finding> {
    let program = palisade_os::program::current().ok()?;
    let command = format!("palisade cluster fence test {resource}");
    let mut test = Command::new(program);
    test.args(["cluster", "fence", "test", "--config-file", file, resource])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    Some(match test.status() {
        Ok(status) if status.success() => Finding::good(
            "fencing",
            resource,
            "the fence handler would prevent a lost peer from being promoted.",
        ),
        _ => {
            let text = "the fence handler would fail to prevent a lost peer from being promoted.";
            Finding::error("fencing", resource, text).remedy(format!("{command}   # shows the cause"))
        }
    })
}
