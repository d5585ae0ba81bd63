//! `palisade status`: all nodes, services and volumes, from any node. It takes no lock and changes nothing.
//!
//! | file | job |
//! | --- | --- |
//! | [`local`] | what each node reports about itself |
//! | [`volume`] | judges one volume from the reports of its nodes |
//! | [`readiness`] | what a node contributes to a failover |
//! | [`forecast`] | predicts from that whether each service would survive |
//!
//! `docs/status.md` documents the JSON, which is [`Status`].

pub mod forecast;
pub mod local;
mod readiness;
pub mod service;
pub mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use palisade_conf::hostnames_equal;
use palisade_node::message::Task;
use palisade_node::overview::Overview;
use palisade_node::service::in_cluster::Service;
use palisade_remote::departed;
use palisade_remote::discover::{self, Answers, Timeouts};
use palisade_volume::config::is_local;
use palisade_volume::storage::Usage;
use serde::Serialize;

use crate::host::leftovers::LEFTOVER;
use crate::host::services::loses_writes;
use crate::problem::{Level, Problem};
use local::{Cluster, Report, Waiting};
use service::Row;
use volume::Volume;

/// A node to which nothing is connected gets this long, so that the command ends within a second.
const UNSEEN_TIMEOUT: Duration = Duration::from_millis(800);
const SEEN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node waits for its own programs, at least. With `--timeout`, it is a third of that.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(3);

/// Answers that are older than this are requested again.
const STALE_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Ok,
    /// Redundancy is reduced, or something needs attention.
    Warning,
    /// A volume or a service is unavailable, replicas have diverged, or a service has state outside its volume.
    Critical,
    /// There is nothing to judge.
    Unknown,
}

#[derive(Debug, Serialize)]
pub struct Status {
    pub health: Health,
    pub nodes: Vec<Node>,
    pub services: Vec<Row>,
    pub volumes: Vec<Volume>,
    pub pending: Vec<Waiting>,
    /// A setting of Pacemaker with which the services would not fail over.
    pub obstacle: Option<String>,
    pub risks: Vec<forecast::Risk>,
    /// The services that still use the packaged agents.
    pub unconverted: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Node {
    pub name: String,
    pub health: Health,
    /// `up`, `maintenance`, `no-cluster`, `no-ssh`, `unfenced`, `left` or `down`.
    pub state: &'static str,
    /// The command runs on it.
    pub local: bool,
    pub in_cluster: bool,
    /// Why it did not answer.
    pub error: Option<String>,
    pub version: Option<String>,
    /// The resources whose engine is older than the installed program.
    pub old_engines: Vec<String>,
    pub pools: Vec<Usage>,
    /// Those that are not about one volume.
    pub problems: Vec<Problem>,
}

/// Asks all nodes.
pub fn gather(timeout: Option<Duration>) -> Status {
    gather_with(&BTreeSet::new(), timeout)
}

/// Also asks `others`, which may share nothing with this node.
pub fn gather_with(others: &BTreeSet<String>, timeout: Option<Duration>) -> Status {
    // Pacemaker's tools take longer with each service.
    let for_services = || {
        let count = Service::all(&super::host::cib()?).len() as u64;
        (count > 1).then(|| SEEN_TIMEOUT + Duration::from_secs(count))
    };
    gather_within(others, timeout.unwrap_or(UNSEEN_TIMEOUT), timeout.or_else(for_services))
}

/// The same for a command without `--timeout`. It waits long for a busy node, but not for one that is down.
pub fn gather_patiently() -> Status {
    gather_within(&BTreeSet::new(), UNSEEN_TIMEOUT, Some(3 * SEEN_TIMEOUT))
}

/// The same for a check that is not worth a long wait.
pub fn gather_briefly() -> Status {
    gather_within(&BTreeSet::new(), UNSEEN_TIMEOUT, Some(2 * UNSEEN_TIMEOUT))
}

fn gather_within(others: &BTreeSet<String>, unseen: Duration, timeout: Option<Duration>) -> Status {
    let timeouts = Timeouts {
        unseen,
        seen: timeout.unwrap_or(SEEN_TIMEOUT),
        sees: &|report: &Report, node| report.sees.contains(node),
    };
    let task = Task::Report { timeout: PROGRAM_TIMEOUT.max(timeout.unwrap_or_default() / 3) };
    let ask = |timeouts: &Timeouts<'_, Report>| {
        discover::ask_all(&task, |report: &Report| &(&report.peers | &report.former_peers) | others, timeouts)
    };
    let began = Instant::now();
    let mut answers = ask(&timeouts);
    // The others answered when the silent node had only just failed, and may have taken over since.
    if began.elapsed() > STALE_AFTER && answers.values().any(Result::is_err) {
        let has_answered = |_: &Report, node: &str| answers.get(node).is_some_and(Result::is_ok);
        let mut fresh = ask(&Timeouts { unseen: UNSEEN_TIMEOUT, sees: &has_answered, ..timeouts });
        fresh.retain(|node, answer| answer.is_ok() || answers.get(node).is_none_or(Result::is_ok));
        answers.extend(fresh);
    }
    if answers.values().flatten().any(|report| !report.former_peers.is_empty()) {
        drop_strangers(&mut answers, others);
    }
    Status::of(&answers)
}

/// Drops the nodes that were asked only because they had a deleted volume, unless they have it again.
fn drop_strangers(answers: &mut Answers<Report>, others: &BTreeSet<String>) {
    let mut named = &Overview::of_this_node().peers | others;
    named.insert(palisade_os::hostname());
    let is_named = |named: &BTreeSet<String>, node: &str| named.iter().any(|one| hostnames_equal(one, node));
    let reports = || answers.iter().filter_map(|(node, answer)| Some((node, answer.as_ref().ok()?)));
    let has_leftover = |report: &Report| report.problems.iter().any(|one| one.short == LEFTOVER);
    named.extend(reports().filter(|(_, report)| has_leftover(report)).map(|(node, _)| node.clone()));
    loop {
        let count = named.len();
        for (node, report) in reports() {
            if is_named(&named, node) {
                named.extend(report.peers.iter().cloned());
            }
        }
        if named.len() == count {
            break;
        }
    }
    answers.retain(|node, _| is_named(&named, node));
}

impl Status {
    fn of(answers: &Answers<Report>) -> Self {
        let reports: BTreeMap<&str, &Report> = answers
            .iter()
            .filter_map(|(node, answer)| Some((node.as_str(), answer.as_ref().ok()?)))
            .collect();
        // Only the partition with quorum knows where the services run.
        let cluster = reports
            .values()
            .filter_map(|report| report.cluster.as_ref())
            .max_by_key(|cluster| cluster.has_quorum);
        let services = cluster.map_or_default(|cluster| cluster.services.clone());
        let mut volumes = volume::all(&reports);
        let risks = cluster.map_or_else(
            || forecast::without_cluster(&reports),
            |cluster| forecast::apply(&reports, cluster, &mut volumes),
        );
        let nodes: Vec<Node> = answers
            .iter()
            .map(|(name, answer)| Node::of(name, answer, &reports, cluster, &volumes))
            .collect();
        let pending = pending(&reports);
        let obstacle = cluster.and_then(|cluster| cluster.obstacle.clone());
        let of_services = services.iter().map(Row::health);
        let served = volumes.iter().filter(|volume| services.iter().any(|one| one.name == volume.name));
        let problems = served.flat_map(|volume| &volume.problems);
        // What waits for a node that was removed is only a precaution.
        let is_due = |change: &Waiting| change.error.is_some() || answers.contains_key(&change.node);
        let all = nodes
            .iter()
            .map(|node| node.health)
            .chain(volumes.iter().map(|volume| volume.health))
            .chain(of_services)
            .chain(problems.filter(|one| loses_writes(&one.problem)).map(|_| Health::Critical))
            .chain(
                risks
                    .iter()
                    .map(|risk| if risk.without.is_some() { Health::Warning } else { Health::Critical }),
            )
            .chain(obstacle.iter().map(|_| Health::Warning));
        let health =
            all.chain(pending.iter().any(is_due).then_some(Health::Warning)).max().unwrap_or(Health::Ok);
        let health = if volumes.is_empty() && nodes.len() < 2 { Health::Unknown } else { health };
        let mut unconverted = cluster.map_or_default(|cluster| cluster.unconverted.clone());
        // A guest has no native agent.
        unconverted
            .retain(|name| !services.iter().any(|service| service.name == *name && service.kind == "kvm"));
        Self { health, nodes, services, volumes, pending, obstacle, risks, unconverted }
    }
}

/// The changes that some node lacks, as far as all their holders know.
fn pending(reports: &BTreeMap<&str, &Report>) -> Vec<Waiting> {
    let mut seen = BTreeSet::new();
    let mut all: Vec<Waiting> = reports.values().flat_map(|report| report.pending.clone()).collect();
    all.retain(|change| seen.insert((change.node.clone(), change.id.clone())));
    all.sort_by_key(|change| (change.node.clone(), change.since));
    all
}

impl Node {
    fn of(
        name: &str,
        answer: &Result<Report, String>,
        reports: &BTreeMap<&str, &Report>,
        cluster: Option<&Cluster>,
        volumes: &[Volume],
    ) -> Self {
        let report = answer.as_ref().ok();
        let in_cluster = cluster.and_then(|cluster| cluster.nodes.get(name));
        let is_member = in_cluster.is_some() || report.is_some_and(|report| report.is_in_cluster);
        let state = match (report, in_cluster) {
            (_, Some(node)) if node.is_unclean => "unfenced",
            _ if answer.as_ref().is_err_and(|why| why == departed::REASON) => "left",
            (None, _) if reports.values().any(|report| report.sees.contains(name)) => "no-ssh",
            (None, _) => "down",
            (_, Some(node)) if node.is_standby => "maintenance",
            (_, node) if is_member && !node.is_some_and(|node| node.is_online) => "no-cluster",
            _ => "up",
        };
        // A small tiebreaker need not have ssh.
        let mut members = volumes.iter().flat_map(|volume| &volume.members);
        let is_only_voter = !is_member && !members.any(|member| member.node == name && member.has_disk);
        let problems = report.map_or_default(|report| report.problems.clone());
        let is_fine = (state == "up" || state == "no-ssh" && is_only_voter)
            && problems.iter().all(|one| one.level < Level::Weak);
        Self {
            name: name.to_owned(),
            health: if is_fine { Health::Ok } else { Health::Warning },
            state,
            local: is_local(name),
            in_cluster: is_member,
            error: answer.as_ref().err().cloned(),
            version: report.map(|report| report.version.clone()),
            old_engines: report.map_or_default(|report| report.old_engines.clone()),
            pools: report.map_or_default(|report| report.pools.clone()),
            problems,
        }
    }
}
