//! `palisade explain`: why a resource does not serve, is not current, not connected, or stands.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_conf::{Config, FileSource, HostView};
use palisade_control::{
    ConnectionState, DiskState, ResourceStatus, Role, Settings, running_resources, tiebreaker,
};
use palisade_node::service::in_cluster::Service;
use palisade_node::{backup, leftover};
use palisade_os::error::report;
use palisade_os::parallel::in_background;
use palisade_remote::{catalog, departed};
use palisade_ui::errln;
use palisade_volume::config::{is_local, this_host};
use palisade_volume::guard;
use serde::Serialize;

use crate::engines::{Answer, Engines, is_paused, of_kernel, unpaused};
use crate::guarantee::{self, Missing};
use crate::host::{self, boot, devices, exports, files, links, pools, schedules, space};
use crate::interrupted::interrupted_commands;
use crate::problem::{self, Level, Problem};
use crate::status;
use crate::status::forecast::Risk;
use crate::status::service::Row;
use crate::status::volume::NodeProblem;

/// An engine answers at once, unless it hangs or the machine is very busy.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub struct Explained {
    pub name: String,
    pub role: Role,
    #[serde(rename = "troubles")]
    pub problems: Vec<Problem>,
    /// The roster of every volume is in force.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub guaranteed: bool,
    /// What can end the guarantee.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caveat: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unguaranteed: Vec<Missing>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<Row>,
    #[serde(skip)]
    pub runs: bool,
    #[serde(skip)]
    pub state: Option<ResourceStatus>,
}

/// Explains one resource or service, or all of this node.
pub fn run(wanted: Option<&str>) -> Result<Vec<Explained>> {
    let (configured, interrupted) = (resources_here(), interrupted_commands());
    let mut of_node = Vec::from_iter(configured.is_err().then(problem::invalid_configuration));
    of_node.extend(Settings::load().is_err().then(problem::invalid_settings));
    let configured = configured.unwrap_or_else(|why| {
        errln!(
            "palisade explain: cannot determine which resources are configured for this node: {}",
            report(&*why)
        );
        Vec::new()
    });
    let mut explained = explain(wanted, &configured, interrupted)?;
    explained.iter_mut().for_each(|one| one.problems.extend(of_node.iter().cloned()));
    Ok(explained)
}

/// The resources that the configuration has for this host, or why it cannot be read.
fn resources_here() -> Result<Vec<HostView>> {
    let Some(file) = palisade_conf::default_file("/etc", &FileSource) else { return Ok(Vec::new()) };
    let config = Config::load(&file, &FileSource).map_err(|why| anyhow::anyhow!(why.with_cause()))?;
    let host = this_host();
    Ok(config.resources().iter().filter_map(|resource| resource.view_as(&host).ok()).collect())
}

fn explain(wanted: Option<&str>, views: &[HostView], interrupted: Vec<Problem>) -> Result<Vec<Explained>> {
    let configured: Vec<String> = views.iter().map(|view| view.resource.clone()).collect();
    let runs = |status: &ResourceStatus| Explained {
        name: status.name.clone(),
        role: status.role,
        problems: problem::of(status),
        guaranteed: status.is_guaranteed(),
        caveat: views
            .iter()
            .find(|view| status.is_guaranteed() && view.resource == status.name)
            .and_then(guarantee::caveat),
        unguaranteed: guarantee::missing(status),
        runs: true,
        state: Some(status.clone()),
        service: None,
    };
    let broken = |name: &str, problem, runs| Explained {
        name: name.to_owned(),
        role: Role::Unknown,
        problems: vec![problem],
        guaranteed: false,
        caveat: None,
        unguaranteed: Vec::new(),
        runs,
        state: None,
        service: None,
    };
    let is_wanted = |name: &str| wanted.is_none_or(|wanted| wanted == name);
    let of_kernel = of_kernel(wanted, STATUS_TIMEOUT)?;
    let mut explained: Vec<Explained> = of_kernel.iter().map(runs).collect();

    let engines = Engines::new(STATUS_TIMEOUT);
    let with_engine = running_resources().context("cannot list the running engines")?;
    let mut names: BTreeSet<String> = with_engine.into_iter().chain(configured.iter().cloned()).collect();
    names.retain(|name| is_wanted(name) && !of_kernel.iter().any(|known| known.name == *name));
    let voted = tiebreaker::resources();
    let answers = unpaused(
        STATUS_TIMEOUT,
        || engines.answers(names.clone()),
        |answers| answers.values().any(|answer| matches!(answer, Answer::Runs(state) if is_paused(state))),
    );
    for (name, answer) in answers {
        explained.push(match answer {
            Answer::Runs(status) => runs(&status),
            Answer::Silent(problem) => broken(&name, problem, true),
            Answer::None => {
                if let Some(status) = voted.iter().find(|status| status.name == name) {
                    explained.push(Explained { problems: problem::of_tiebreaker(status), ..runs(status) });
                    continue;
                }
                let died = engines.has_died(&name);
                // What was never to run here, and has ended meanwhile, is no problem.
                if !died && !configured.contains(&name) {
                    continue;
                }
                broken(&name, problem::down(&name, died), false)
            }
            Answer::Denied(error) => return Err(error.into()),
        });
    }
    for problem in interrupted.into_iter().filter(|problem| is_wanted(&problem.about)) {
        match explained.iter_mut().find(|one| one.name == problem.about) {
            Some(one) => one.problems.insert(0, problem),
            // The command may not have come as far as the configuration.
            None => explained.push(broken(&problem.about.clone(), problem, false)),
        }
    }
    // A new volume has nothing yet that a forced promotion could rescue.
    let is_recovering =
        |name: &str| guard::restore::read(name).ok().flatten().is_some_and(|it| it.is_recovery());
    for one in explained.iter_mut().filter(|one| is_recovering(&one.name)) {
        one.problems.retain(|problem| problem.forcing_remedy().is_none());
    }
    for one in explained.iter_mut().filter(|one| one.problems.is_empty() && guard::is_set(&one.name)) {
        let text = "A restore, a clone or a merge is writing it, and no node can use it until that ends.";
        let remedy = vec!["palisade job list".to_owned()];
        one.problems.push(problem::problem(Level::Busy, &one.name, "being written", text.to_owned(), remedy));
    }
    add_causes(views, &mut explained);
    let status: Cluster = LazyCell::new(status::gather_patiently);
    let glance: Cluster = LazyCell::new(status::gather_briefly);
    explained.iter_mut().for_each(|one| add_remote_causes(&status, &glance, one));
    explained.iter_mut().for_each(add_backup_advice);
    // The advice for any other problem would bring such a resource back.
    let removals = host::leftovers::removals(explained.iter().filter_map(|one| one.state.as_ref()));
    for problem in host::leftovers::problems(views, &leftover::deletions(None)).into_iter().chain(removals) {
        if let Some(one) = explained.iter_mut().find(|one| problem.is_about(&one.name)) {
            one.problems = vec![problem];
        }
    }
    for (name, service, problems) in services(&status, is_wanted) {
        if explained.iter().all(|one| one.name != name) {
            // This node is none of its volume's.
            explained
                .push(Explained { problems: Vec::new(), ..broken(&name, problem::down(&name, false), true) });
        }
        if let Some(one) = explained.iter_mut().find(|one| one.name == name) {
            one.problems.extend(problems);
            // A stopped Pacemaker causes most of the others.
            one.problems.sort_by_key(|problem| !problem.short.starts_with(host::pacemaker::SUBJECT));
            one.service = service;
            replace_advice_about_departed(&status, one);
        }
    }
    explained.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(explained)
}

/// The lost nodes may have created a backup after this one was cut off, so its own record cannot tell.
fn add_backup_advice(one: &mut Explained) {
    for problem in &mut one.problems {
        if let Some(at) = problem.forcing_remedy()
            && matches!(backup::settings::read(&one.name), Ok(Some(_)))
        {
            let list =
                format!("palisade backup list {}   # the last backup may be newer than this data", one.name);
            problem.remedy.insert(at, list);
        }
    }
}

/// Advice for a node that is down would be applied to the live cluster, or would revive an obsolete one.
fn replace_advice_about_departed(status: &Cluster, one: &mut Explained) {
    for node in status.nodes.iter().filter(|node| node.state == "left") {
        let (name, about) = (&one.name, format!("{}:{}", one.name, node.name));
        let text = format!("{} {}.", node.name, departed::REASON);
        let remedy = vec![format!("palisade service stop {name}   # only if these servers were replaced")];
        one.problems.retain(|problem| problem.about != about);
        one.problems.insert(0, problem::problem(Level::Bad, &about, "has left this cluster", text, remedy));
    }
}

/// What the other nodes know. They are asked only if that is needed.
type Cluster = LazyCell<status::Status>;

/// Nodes with different resource files refuse or ignore each other, and neither learns why. A file that lacks an asynchronous
/// replica leaves no sign at all, and nor does the lost disk of an idle peer, so each file that `palisade volume` wrote gets a `glance`.
fn add_remote_causes(status: &Cluster, glance: &Cluster, one: &mut Explained) {
    let may_differ = |state: &ResourceStatus| {
        state.connections.iter().any(|peer| peer.connection_state == ConnectionState::StandAlone)
            || state.obstacles.rosters.values().any(|roster| !roster.unconfigured.is_empty())
    };
    let status = match &one.state {
        Some(state) if may_differ(state) => status,
        Some(_) if files::generated(&one.name).is_some() => glance,
        _ => return,
    };
    let volumes = status.volumes.iter().filter(|volume| volume.name == one.name);
    let problems = volumes.flat_map(|volume| &volume.problems);
    let lost = problems
        .clone()
        .filter(|found| !is_local(&found.node) && pools::LOST.contains(&&*found.problem.short));
    one.problems.extend(lost.map(|NodeProblem { node, problem }| Problem {
        about: format!("{}:{node}", one.name),
        remedy: vec![format!("{node}# palisade explain {}", one.name)],
        ..problem.clone()
    }));
    let problems = problems.map(|found| &found.problem);
    let found =
        Vec::from_iter(problems.filter(|problem| [files::DIFFER, files::OMITTED].contains(&&*problem.short)));
    // That site is up, so a forced promotion would be the wrong advice.
    if found.iter().any(|problem| problem.short == files::OMITTED) {
        one.problems.retain(|problem| problem.short != problem::SITE_UNREACHABLE);
    }
    one.problems.splice(..0, found.into_iter().cloned());
}

/// The wanted services, with what other nodes know of them.
fn services(status: &Cluster, is_wanted: impl Fn(&str) -> bool) -> Vec<(String, Option<Row>, Vec<Problem>)> {
    let of = |Service { name, nodes, .. }| {
        let row = status.services.iter().find(|row| row.name == name).cloned();
        let risks = match row {
            Some(_) => status.risks.iter().filter(|risk| risk.service == name).cloned().collect(),
            None => vec![Risk::unknown(&name)],
        };
        let risks = risks.into_iter().map(|risk| {
            let (level, short) = if risk.without.is_some() {
                (Level::Weak, "no failover")
            } else {
                (Level::Bad, "service unavailable")
            };
            let text = format!("{}.", Risk { service: "The service".to_owned(), ..risk });
            problem::problem(level, &name, short, text, Vec::new())
        });
        let of_nodes = status
            .nodes
            .iter()
            .filter(|node| nodes.contains(&node.name))
            .flat_map(|node| node.problems.iter().map(|one| (&node.name, one)));
        let of_volume =
            status.volumes.iter().filter(|volume| volume.name == name).flat_map(|volume| &volume.problems);
        // What `add_causes` cannot find on this host.
        let unknown_here = of_volume.filter(|one| {
            let short = &*one.problem.short;
            let is_of_service = [space::FULL, space::ALMOST_FULL, space::OUTSIDE].contains(&short)
                || host::services::ALL.contains(&short);
            short == host::services::CANNOT_RESTART || is_of_service && !is_local(&one.node)
        });
        let causes = of_nodes
            .filter(|(_, one)| one.about == host::pacemaker::SUBJECT)
            .chain(unknown_here.map(|one| (&one.node, &one.problem)));
        let causes = causes.map(|(node, one)| Problem { about: format!("{name}:{node}"), ..one.clone() });
        let problems = causes.chain(risks).collect();
        (name, row, problems)
    };
    host::cib().iter().flat_map(Service::all).filter(|service| is_wanted(&service.name)).map(of).collect()
}

const POOLS_TIMEOUT: Duration = Duration::from_secs(3);

/// Adds to the problems of each resource what causes them on this host, or follows from them.
fn add_causes(views: &[HostView], explained: &mut [Explained]) {
    let states: Vec<&ResourceStatus> = explained.iter().filter_map(|one| one.state.as_ref()).collect();
    let entries = catalog::known();
    let found = [
        pools::lost_disks(&pools::disks(views)),
        devices::problems(&states),
        exports::problems(views),
        host::services::problems(),
        space::of_volumes(&states),
        schedules::of_timers(),
        schedules::of_backups(&states),
        files::lost(&entries, views),
        host::policies::problems(&entries, views),
    ];
    for problem in found.into_iter().flatten() {
        if let Some(one) = explained.iter_mut().find(|one| problem.is_about(&one.name)) {
            one.problems.push(problem);
        }
    }
    let is_troubled = |one: &Explained| one.problems.iter().any(|problem| problem.level >= Level::Weak);
    let names: BTreeSet<&str> =
        explained.iter().filter(|one| is_troubled(one)).map(|one| one.name.as_str()).collect();
    let views: Vec<HostView> =
        views.iter().filter(|view| names.contains(view.resource.as_str())).cloned().collect();
    if views.is_empty() {
        return;
    }
    let running: Vec<&ResourceStatus> = explained.iter().filter_map(|one| one.state.as_ref()).collect();
    let causes = [links::ports_in_use(&views, &running), boot::waiting(&running)].concat();
    let has_lost_disk = |state: &&ResourceStatus| {
        state.devices.iter().any(|one| one.disk_state <= DiskState::Failed && !one.client)
    };
    let disks = running.iter().any(has_lost_disk).then(|| pools::disks(&views));
    // LVM waits for the very disk that hangs.
    let usage = in_background(move || disks.map_or_default(|disks| pools::usage(&disks)));
    let usage = usage.recv_timeout(POOLS_TIMEOUT).unwrap_or_default();
    let pacemaker = host::pacemaker::Configuration::load();
    for one in explained.iter_mut().filter(|one| is_troubled(one)) {
        let own: Vec<_> = usage.iter().filter(|pool| pool.volumes.contains(&one.name)).cloned().collect();
        one.problems.splice(..0, pools::problems(&own, &[]));
        one.problems.extend(causes.iter().filter(|cause| cause.is_about(&one.name)).cloned());
        pacemaker.explain(&one.name, &mut one.problems);
        one.problems.sort_by_key(|problem| ![pools::NOT_MOUNTED, pools::FAILED].contains(&&*problem.short));
    }
}
