//! Predicts whether each service would survive the loss of each node, and names the first reason why not. It does no I/O.
//! `ocf-tests/faults/half-broken` compares the predictions with power cuts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use palisade_node::cluster::corosync;
use palisade_node::service::requirements;
use palisade_ui::text::listed;
use serde::Serialize;

use super::local::{Cluster, Report};
use super::readiness::Replica;
use super::service::Row;
use super::volume::{State, Volume};
use crate::host::space;
use crate::problem::{ENGINE_DIED, ENGINE_HANGS};

/// A service that clients cannot use, or could not after the loss of a node.
#[derive(Clone, Debug, Serialize)]
pub struct Risk {
    pub service: String,
    /// `None` if it is unavailable already.
    pub without: Option<String>,
    pub cause: String,
    /// False if the result depends on a node that has not answered, or on whether the cause of a failed start remains.
    pub certain: bool,
}

impl Risk {
    pub fn unknown(service: &str) -> Self {
        Self {
            service: service.to_owned(),
            without: None,
            cause: "Pacemaker answers on no node, so nothing shows that it runs".to_owned(),
            certain: false,
        }
    }
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, without, cause, certain } = self;
        match without {
            Some(node) if !certain => write!(f, "{service} may not survive the loss of {node}: {cause}"),
            Some(node) => write!(f, "{service} would not survive the loss of {node}: {cause}"),
            None => write!(f, "{service} is unavailable: {cause}"),
        }
    }
}

/// Returns the risks, outages first, and adds them to [`Volume::cannot_lose`].
pub fn apply(reports: &BTreeMap<&str, &Report>, cluster: &Cluster, volumes: &mut [Volume]) -> Vec<Risk> {
    let mut risks = Vec::new();
    let have_all_answered =
        cluster.nodes.iter().all(|(name, node)| !node.is_online || reports.contains_key(name.as_str()));
    for service in
        cluster.services.iter().filter(|service| !matches!(&*service.state, "stopped" | "stopping"))
    {
        let is_own = |volume: &&mut Volume| {
            volume.name == service.name
                && volume.members.iter().any(|one| service.replicas.contains(&one.node))
        };
        let Some(volume) = volumes.iter_mut().find(is_own) else { continue };
        let forecast = Forecast { reports, cluster, service, volume };
        let risk = |without: Option<&String>, cause| Risk {
            service: service.name.clone(),
            without: without.cloned(),
            cause,
            certain: true,
        };
        let loss = |lost: &String| match forecast.obstacle(lost) {
            // A node that accepts no session may still be able to fence.
            Some(cause) => Some(Risk {
                certain: have_all_answered || forecast.fencing_obstacle(lost).as_ref() != Some(&cause),
                ..risk(Some(lost), cause)
            }),
            None => {
                let doubt = forecast.missing_answer(lost).or_else(|| forecast.failed_start(lost))?;
                Some(Risk { certain: false, ..risk(Some(lost), doubt) })
            }
        };
        risks.extend(forecast.outage().map(|cause| risk(None, cause)));
        let online = cluster.nodes.iter().filter(|(_, node)| node.is_online).map(|(name, _)| name);
        let losses: Vec<Risk> = online.filter_map(loss).collect();
        volume.cannot_lose.extend(losses.iter().filter_map(|risk| risk.without.clone()));
        volume.cannot_lose.sort();
        volume.cannot_lose.dedup();
        risks.extend(losses.into_iter().filter(|_| service.node.is_some()));
    }
    risks.sort_by_key(|risk| risk.without.is_some());
    risks
}

/// The risks if no node has a status from Pacemaker.
pub fn without_cluster(reports: &BTreeMap<&str, &Report>) -> Vec<Risk> {
    let names: BTreeSet<&String> = reports.values().flat_map(|report| &report.unknown_services).collect();
    names.into_iter().map(|name| Risk::unknown(name)).collect()
}

struct Forecast<'f> {
    reports: &'f BTreeMap<&'f str, &'f Report>,
    /// As the partition with quorum sees it.
    cluster: &'f Cluster,
    service: &'f Row,
    volume: &'f Volume,
}

impl Forecast<'_> {
    fn missing_engine(&self, node: &str) -> Option<String> {
        let resource = self.reports.get(node)?.resources.iter().find(|one| one.name == self.service.name)?;
        let found =
            resource.problems.iter().find(|one| [ENGINE_DIED, ENGINE_HANGS].contains(&&*one.short))?;
        Some(format!("{} on {node}", found.short))
    }

    /// Why clients cannot use it now.
    fn outage(&self) -> Option<String> {
        if let Some(node) = &self.service.node {
            let unwritable = || {
                let found =
                    [space::READ_ONLY, space::SHUT_DOWN].into_iter().find(|one| self.has_problem(node, one));
                found.map(|problem| format!("its {problem} on {node}"))
            };
            let state = self.volume.state;
            let blocked = || {
                matches!(state, State::Unavailable | State::Down).then(|| format!("its volume is {state}"))
            };
            return self
                .missing_link(node)
                .or_else(unwritable)
                .or_else(blocked)
                .or_else(|| self.missing_engine(node));
        }
        let unclean = self.cluster.nodes.iter().find(|(_, node)| node.is_unclean).map(|(name, _)| name);
        Some(match (&*self.service.state, unclean) {
            ("starting", _) => return None,
            ("unknown", _) => {
                let link = self.service.replicas.iter().find_map(|node| self.missing_link(node));
                format!("the cluster has no quorum{}", link.map_or_default(|why| format!(", and {why}")))
            }
            (_, Some(lost)) => match self.fencing_obstacle(lost) {
                Some(why) => format!(
                    "{why}. If {lost} is powered off, 'stonith_admin --confirm {lost}' replaces the fence"
                ),
                None => format!("{lost} is being fenced"),
            },
            _ => self.cluster.obstacle.clone().or_else(|| self.no_heir("")).unwrap_or_else(|| self.refusal()),
        })
    }

    /// Why it would be unavailable without a node.
    fn obstacle(&self, lost: &str) -> Option<String> {
        let offline = || {
            self.cluster.nodes.iter().filter(|(_, node)| !node.is_online && !node.votes).map(|(name, _)| name)
        };
        let size = self.cluster.nodes.len();
        if !corosync::has_quorum(size - offline().count() - 1, size) {
            return Some(format!("the cluster would lose quorum, because it lacks {}", listed(offline())));
        }
        let must_move = self.service.node.as_deref().is_none_or(|node| node == lost);
        let failover = || {
            let is_stranded = self.stranded() == Some(true);
            (self.cluster.obstacle.clone())
                .or_else(|| self.no_heir(lost))
                .or_else(|| self.fencing_obstacle(lost))
                .or_else(|| self.no_space(lost))
                .or_else(|| self.replica(lost)?.findings.invalid.clone())
                .or_else(|| self.replica(lost)?.findings.outside())
                .or_else(|| is_stranded.then(|| self.refusal()))
        };
        // Without a third vote, the Primary suspends I/O until its peer is fenced.
        let is_pair = self.volume.members.len() == 2 && self.service.replicas.iter().any(|node| node == lost);
        let suspension = || self.cluster.unfenceable.get(lost).filter(|_| is_pair).cloned();
        must_move.then(failover).flatten().or_else(suspension).or_else(|| self.missing_votes(lost))
    }

    /// Why each of the other replicas cannot run it, if none can.
    fn no_heir(&self, lost: &str) -> Option<String> {
        let others = self.service.replicas.iter().filter(|node| *node != lost);
        let causes = others.map(|node| self.unfitness(node)).collect::<Option<Vec<_>>>()?;
        Some(if causes.is_empty() { "it has no other replica".to_owned() } else { causes.join("; ") })
    }

    fn unfitness(&self, node: &String) -> Option<String> {
        let is_current = self.volume.members.iter().any(|member| member.node == *node && member.current);
        let state = match self.cluster.nodes.get(node) {
            Some(state) if state.is_standby => "is in maintenance",
            state if !state.is_some_and(|state| state.is_online) => "is not in the cluster",
            _ if !is_current => "has no current copy",
            _ if self.service.unavailable.contains(node) => "is banned by a constraint",
            // Without the scheduler's answer, any failure counts.
            _ if self.service.node.is_some()
                && self.service.failed.contains(node)
                && self.stranded().is_none() =>
            {
                "has a failure"
            }
            _ => return self.missing_link(node).or_else(|| self.missing_software(node)),
        };
        Some(format!("{node} {state}"))
    }

    fn missing_link(&self, node: &str) -> Option<String> {
        let address = self.service.address?;
        // Sessions may use that very link, while Corosync has another.
        let is_unplugged = || {
            self.cluster
                .unplugged
                .get(&self.service.name)
                .is_some_and(|all| all.iter().any(|one| one == node))
        };
        self.replica(node)
            .map_or_else(is_unplugged, |replica| replica.lacks_link)
            .then(|| format!("{node} has no link to the network of {address}"))
    }

    fn missing_software(&self, node: &str) -> Option<String> {
        let Replica { question, findings, .. } = self.replica(node)?;
        findings.problems.first().map(|why| format!("{node}: {why}")).or_else(|| {
            let active = self.service.node.as_deref()?;
            let model = &self.replica(active)?.findings;
            requirements::mismatches(&question.kind, (active, model), (node, findings))
                .messages()
                .into_iter()
                .next()
        })
    }

    /// A database must create files to start.
    fn no_space(&self, active: &str) -> Option<String> {
        let Row { name, kind, .. } = self.service;
        (matches!(&**kind, "postgresql" | "mariadb") && self.has_problem(active, space::FULL))
            .then(|| format!("its file system is full or out of inodes; see 'palisade volume grow {name}'"))
    }

    /// Pacemaker tries each of the remaining nodes.
    fn fencing_obstacle(&self, lost: &str) -> Option<String> {
        if let Some(why) = self.cluster.unfenceable.get(lost) {
            return Some(why.clone());
        }
        let stays =
            |node: &str| node != lost && self.cluster.nodes.get(node).is_some_and(|node| node.is_online);
        // A node that accepts no session may still open them.
        if self.cluster.fencer.as_deref().is_some_and(|node| stays(node) && !self.reports.contains_key(node))
        {
            return None;
        }
        let others = self.reports.iter().filter(|(node, _)| stays(node));
        let mut causes = Vec::new();
        for (node, report) in others {
            let why = report.fencing.as_ref()?.obstacle(lost)?;
            causes.push(format!("{node} cannot fence {lost}: {why}"));
        }
        // None of the others has answered, so they are unlikely to reach each other.
        causes.into_iter().next().or_else(|| {
            let why = self.reports.get(lost)?.fencing.as_ref()?.obstacle(lost)?;
            Some(format!("it cannot be fenced: {why}"))
        })
    }

    fn missing_votes(&self, lost: &str) -> Option<String> {
        let link = self
            .volume
            .links
            .iter()
            .find(|link| !link.connected && !link.nodes.iter().any(|node| node == lost));
        let problem =
            self.volume.problems.first().map(|one| format!(" ({}: {})", one.node, one.problem.short));
        let cause =
            link.map(|link| format!(", because {} are not connected", link.nodes.join(" and "))).or(problem);
        let is_needed = self.volume.cannot_lose.iter().any(|node| node == lost);
        is_needed
            .then(|| format!("its volume would lack a current copy or quorum{}", cause.unwrap_or_default()))
    }

    /// Silence must not pass for good news.
    fn missing_answer(&self, lost: &str) -> Option<String> {
        self.service.node.as_ref().filter(|node| *node == lost)?;
        let mut online = self.cluster.nodes.iter().filter(|(_, state)| state.is_online);
        online.find_map(|(node, _)| {
            let who = match self.reports.get(node.as_str()) {
                Some(report) if report.cluster.is_none() => format!("Pacemaker on {node}"),
                None if self.service.replicas.contains(node) || self.stranded().is_none() => node.clone(),
                _ => return None,
            };
            Some(format!("the failover cannot be checked, because {who} does not answer"))
        })
    }

    /// Pacemaker would try these nodes again, but only a start can show that the cause is gone.
    fn failed_start(&self, lost: &str) -> Option<String> {
        let Row { name, node, replicas, failed_starts, .. } = self.service;
        node.as_ref().filter(|node| *node == lost)?;
        let heirs = replicas.iter().filter(|node| *node != lost && self.unfitness(node).is_none());
        let (node, why) =
            heirs.map(|node| failed_starts.get_key_value(node)).collect::<Option<Vec<_>>>()?.pop()?;
        Some(format!(
            "its last start on {node} failed ({why}); fix that, and run 'palisade service drill {name} {node}'"
        ))
    }

    fn refusal(&self) -> String {
        let name = &self.service.name;
        match self.cluster.failures.get(name) {
            Some(failure) => {
                let is_standbys = self.service.node.is_some() && !self.service.failed_starts.is_empty();
                format!(
                    "{failure}; 'palisade service {} {name}' retries",
                    if is_standbys { "drill" } else { "start" }
                )
            }
            None if self.cluster.held.contains(name) => {
                "'palisade service set', 'restart' or 'convert' holds it; if that was interrupted, repeat it"
                    .to_owned()
            }
            None => "Pacemaker has no node for it; see its constraints and scores in 'crm_simulate -sL'"
                .to_owned(),
        }
    }

    /// `None` if no node has asked Pacemaker's scheduler.
    fn stranded(&self) -> Option<bool> {
        let mut clusters = self.reports.values().filter_map(|report| report.cluster.as_ref());
        clusters.find_map(|cluster| Some(cluster.stranded.as_ref()?.contains(&self.service.name)))
    }

    fn replica(&self, node: &str) -> Option<&Replica> {
        self.reports.get(node)?.cluster.as_ref()?.replicas.get(&self.service.name)
    }

    fn has_problem(&self, node: &str, short: &str) -> bool {
        self.volume.problems.iter().any(|one| one.node == node && one.problem.short == short)
    }
}
