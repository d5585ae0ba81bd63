//! What a node reports about itself. The report has no secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use palisade_conf::{Config, HostView};
use palisade_control::{ConnectionState, ResourceStatus, Role, Settings, all_status, tiebreaker};
use palisade_node::action::{Action, Pending};
use palisade_node::backup::record;
use palisade_node::cluster::corosync::Conf;
use palisade_node::cluster::settings;
use palisade_node::intent::being_created;
use palisade_node::overview::Overview;
use palisade_node::pacemaker::{Call, Tool};
use palisade_node::service::in_cluster::Service;
use palisade_node::{cib, fence, leftover, manager, pending};
use palisade_os::Deadline;
use palisade_os::parallel::in_background;
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::Failure;
use palisade_remote::catalog;
use palisade_remote::fence_rehearsal::Rehearsal;
use palisade_volume::config::{self, is_local, this_host};
use palisade_volume::engines::old;
use palisade_volume::guard;
use palisade_volume::storage::Usage;
use serde::{Deserialize, Serialize};

use super::readiness;
use super::service::{self, Row};
use crate::engines::{Answer, Engines, is_paused, of_kernel, unpaused};
use crate::host::{self, boot, devices, exports, leftovers, links, pools, records, schedules, space};
use crate::interrupted;
use crate::problem::{self, Problem};

/// Up to so many engines are woken and asked. Of more, the state files count, in which a hang shows only after 30 s.
const ASKED_MAX: usize = 64;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub version: String,
    /// The nodes of its cluster and of its resources.
    pub peers: BTreeSet<String>,
    /// The members of its group that had a deleted volume.
    #[serde(default)]
    pub former_peers: BTreeSet<String>,
    /// The peers that an engine or Corosync is connected to.
    pub sees: BTreeSet<String>,
    pub resources: Vec<Resource>,
    pub old_engines: Vec<String>,
    pub pools: Vec<Usage>,
    /// It is configured to be in a cluster.
    pub is_in_cluster: bool,
    /// Unless Pacemaker is not running.
    pub cluster: Option<Cluster>,
    /// Otherwise, the services that should run according to its stored configuration.
    #[serde(default)]
    pub unknown_services: Vec<String>,
    /// If `fence_palisade` fences the nodes of services.
    #[serde(default)]
    pub fencing: Option<Rehearsal>,
    pub pending: Vec<Waiting>,
    /// Those that are not about one of its resources.
    pub problems: Vec<Problem>,
}

/// A resource of this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Resource {
    pub name: String,
    pub hosts: Vec<Host>,
    /// The option `quorum`, unless it is off.
    pub quorum: Option<String>,
    /// Whether `allow-two-primaries` is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_two_primaries: bool,
    /// Unless it is down here.
    pub state: Option<ResourceStatus>,
    pub problems: Vec<Problem>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<record::Summary>,
    /// It is not served until a restore or a merge has finished.
    #[serde(default, rename = "is_restoring", skip_serializing_if = "std::ops::Not::not")]
    pub is_half_written: bool,
    /// What all replicas must have alike. Diskless nodes report none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedules: Option<schedules::Stored>,
    /// Of its file, unless that was written by hand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Host {
    pub name: String,
    pub id: u32,
    pub has_disk: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cluster {
    pub has_quorum: bool,
    pub nodes: BTreeMap<String, ClusterNode>,
    pub services: Vec<Row>,
    /// Why no service would fail over.
    pub obstacle: Option<String>,
    /// The node on which the monitor of `fence_palisade` succeeds.
    #[serde(default)]
    pub fencer: Option<String>,
    /// The nodes without a working fence device, each with the reason.
    #[serde(default)]
    pub unfenceable: BTreeMap<String, String>,
    /// The services that a command has stopped or made unmanaged for a moment.
    #[serde(default)]
    pub held: BTreeSet<String>,
    /// The replicas of each service that have told Pacemaker of a lost carrier.
    #[serde(default)]
    pub unplugged: BTreeMap<String, Vec<String>>,
    /// The last failed action of each service.
    #[serde(default)]
    pub failures: BTreeMap<String, String>,
    /// By service.
    #[serde(default)]
    pub replicas: BTreeMap<String, readiness::Replica>,
    /// See [`readiness::stranded`]. Only Pacemaker's DC reports it.
    #[serde(default)]
    pub stranded: Option<BTreeSet<String>>,
    /// The services that `palisade service convert` would change.
    #[serde(default)]
    pub unconverted: Vec<String>,
    /// For each service, the nodes on which Pacemaker has not probed it yet.
    #[serde(skip)]
    pub unprobed: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ClusterNode {
    pub is_online: bool,
    pub is_standby: bool,
    pub is_unclean: bool,
    /// Its Corosync votes, with or without Pacemaker.
    #[serde(default)]
    pub votes: bool,
}

/// A change that a node does not have yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Waiting {
    pub id: String,
    pub node: String,
    pub change: String,
    /// Seconds since 1970.
    pub since: u64,
    /// Why the node could not apply it.
    pub error: Option<String>,
}

impl Cluster {
    /// A new controller forgets what runs, and probes again. A service whose volume is still Primary is not down then.
    fn await_probes(&mut self, resources: &[Resource]) {
        for row in self.services.iter_mut().filter(|row| row.state == "down") {
            let state = resources.iter().find(|one| one.name == row.name).and_then(|one| one.state.as_ref());
            let is_primary = |node: &String| {
                state.is_some_and(|state| {
                    let mut peers = state.connections.iter().filter(|peer| peer.peer_role == Role::Primary);
                    is_local(node) && state.role == Role::Primary || peers.any(|peer| peer.name == *node)
                })
            };
            let mut unprobed = self.unprobed.get(&row.name).into_iter().flatten();
            if unprobed
                .any(|node| self.nodes.get(node).is_some_and(|node| node.is_online) && is_primary(node))
            {
                "starting".clone_into(&mut row.state);
            }
        }
    }

    fn cannot_restart(&self, name: &str) -> Option<Problem> {
        let why = self.replicas.get(name)?.findings.problems.first()?;
        let node = self.services.iter().find(|row| row.name == name)?.node.as_ref()?;
        is_local(node).then(|| host::services::cannot_restart(name, why))
    }
}

impl Resource {
    /// With the problems that its state shows.
    pub fn of(view: &HostView, state: Option<ResourceStatus>) -> Self {
        let own = Host {
            name: view.host_names.first().cloned().unwrap_or_default(),
            id: view.node_id,
            has_disk: view.volumes.iter().any(|volume| volume.disk.is_some()),
        };
        let peers = view.peers.iter().map(|peer| Host {
            name: peer.host_name().to_owned(),
            id: peer.node_id,
            has_disk: !peer.diskless,
        });
        Self {
            name: view.resource.clone(),
            hosts: std::iter::once(own).chain(peers).collect(),
            quorum: view.options.value("quorum").filter(|quorum| *quorum != "off").map(str::to_owned),
            has_two_primaries: view
                .peers
                .iter()
                .any(|peer| peer.net.value("allow-two-primaries") == Some("yes")),
            problems: state.iter().flat_map(problem::of).collect(),
            state,
            backup: None,
            schedules: None,
            checksum: None,
            is_half_written: guard::is_set(&view.resource),
        }
    }
}

/// `timeout` is for an engine, for LVM and for Pacemaker, each of which may hang.
pub fn report(timeout: Duration) -> Report {
    let (deadline, is_in_cluster) = (Deadline::after(timeout), !Conf::member_names().is_empty());
    let cluster = in_background(move || is_in_cluster.then(cluster).flatten());
    // Several programs run in turn.
    let cluster_deadline = Deadline::after(2 * timeout);
    let fencing = in_background(move || is_in_cluster.then(|| fencing(cluster_deadline)).flatten());
    let (config, mut problems) = match config::configuration() {
        Ok(config) => (config, Vec::new()),
        Err(_) => (None, vec![problem::invalid_configuration()]),
    };
    problems.extend(Settings::load().is_err().then(problem::invalid_settings));
    let (this, new) = (this_host(), being_created());
    // They would count as unavailable.
    let finished = config.iter().flat_map(Config::resources).filter(|one| !new.contains(one.name.as_str()));
    let mut views: Vec<HostView> = finished.filter_map(|one| one.view_as(&this).ok()).collect();
    let deletions = leftover::deletions(None);
    let mut former_peers: BTreeSet<String> = deletions.iter().flat_map(|one| one.nodes.clone()).collect();
    if !former_peers.is_empty() {
        former_peers = &former_peers & &manager::known_members();
        // It may read a disk.
        let all = views.clone();
        let found = in_background(move || leftovers::problems(&all, &deletions));
        let found = found.recv_timeout(deadline.left()).unwrap_or_default();
        // They would count as copies of a newer volume.
        views.retain(|view| found.iter().all(|problem| !problem.is_about(&view.resource)));
        problems.extend(found);
    }
    let disks = pools::disks(&views);
    let usage =
        in_background(move || (pools::usage(&disks), pools::unmounted(&disks), pools::lost_disks(&disks)));
    let mut resources = unpaused(
        timeout / 2,
        || resources(&views, timeout),
        |all| all.iter().filter_map(|one| one.state.as_ref()).any(is_paused),
    );
    // Each would count as a second volume of its name, and an unavailable one.
    for removal in leftovers::removals(resources.iter().filter_map(|resource| resource.state.as_ref())) {
        if let Some(index) = resources.iter().position(|resource| removal.is_about(&resource.name)) {
            resources.remove(index);
            views.retain(|view| !removal.is_about(&view.resource));
            problems.push(removal);
        }
    }
    let running: Vec<&ResourceStatus> =
        resources.iter().filter_map(|resource| resource.state.as_ref()).collect();
    let connected = running
        .iter()
        .flat_map(|state| &state.connections)
        .filter(|peer| peer.connection_state == ConnectionState::Connected);
    let mut sees: BTreeSet<String> = connected.map(|peer| peer.name.clone()).collect();
    let old_engines =
        old::outdated(running.iter().map(|state| state.name.clone())).map(|(name, _)| name).collect();
    let usage = usage.recv_timeout(deadline.left());
    problems.extend(usage.is_err().then(pools::not_responding));
    let (usage, unmounted, mut lost_disks) = usage.unwrap_or_default();
    problems.extend(unmounted);
    lost_disks.retain(|problem| views.iter().any(|view| problem.is_about(&view.resource)));
    let entries = catalog::known();
    let found = [
        host::files::lost(&entries, &views),
        host::policies::problems(&entries, &views),
        pools::problems(&usage, &running),
        lost_disks,
        boot::problems(&views, &running),
        devices::problems(&running),
        exports::problems(&views),
        links::flapping(&running),
        schedules::of_timers(),
        records::problems(),
        host::services::problems(),
        space::of_volumes(&running),
        Vec::from_iter(space::of_node()),
    ];
    let mut backups = BTreeMap::from_iter(record::summaries());
    let checksums = config.as_ref().map_or_default(host::files::checksums);
    for resource in &mut resources {
        resource.checksum = checksums.get(&resource.name).copied();
        resource.backup = backups.remove(&resource.name);
        resource.schedules = resource
            .hosts
            .first()
            .filter(|own| own.has_disk)
            .and_then(|_| schedules::Stored::read(&resource.name));
    }
    let mut by_name: BTreeMap<&str, _> =
        resources.iter_mut().map(|one| (&*one.name, &mut one.problems)).collect();
    for problem in found.into_iter().flatten().chain(interrupted::interrupted_commands()) {
        match by_name.get_mut(problem.resource()) {
            Some(own) => own.push(problem),
            None => problems.push(problem),
        }
    }
    problems.extend(host::manager::problems());
    let pacemaker = host::pacemaker::Configuration::load();
    resources.iter_mut().for_each(|resource| pacemaker.explain(&resource.name, &mut resource.problems));
    let mut cluster = cluster.recv_timeout(cluster_deadline.left()).ok().flatten();
    cluster.iter_mut().for_each(|cluster| cluster.await_probes(&resources));
    for one in &mut resources {
        one.problems.extend(cluster.as_ref().and_then(|cluster| cluster.cannot_restart(&one.name)));
    }
    let is_silent = is_in_cluster && cluster.is_none();
    let stored = is_in_cluster.then(host::cib).flatten();
    let unfinished = stored.as_ref().and_then(host::pacemaker::unfinished_cluster);
    problems.extend(unfinished.or_else(|| is_silent.then(host::pacemaker::silence)));
    problems.extend(stored.as_ref().and_then(host::pacemaker::unfinished_upgrade));
    // It ends at the deadline by itself, unless Corosync hangs.
    let fencing = fencing.recv_timeout(cluster_deadline.left() + timeout / 10).ok().flatten();
    // Right after an upgrade it is not started yet, but no service is converted either.
    let needs_sentinel = fencing.is_some()
        && cluster.as_ref().is_some_and(|one| {
            one.has_quorum && (one.services.len() > one.unconverted.len() || fence::sentinel::is_masked())
        });
    problems.extend(needs_sentinel.then(host::pacemaker::missing_sentinel).flatten());
    problems.extend(is_in_cluster.then(host::pacemaker::suspended_daemon).flatten());
    let stored = stored.filter(|_| is_silent);
    let unknown_services =
        stored.iter().flat_map(Service::all).filter(|one| !one.is_stopped).map(|one| one.name).collect();
    sees.extend(
        cluster
            .iter()
            .flat_map(|cluster| &cluster.nodes)
            .filter(|(_, node)| node.is_online)
            .map(|(name, _)| name.clone()),
    );
    let mut peers = Overview::of(config.as_ref()).peers;
    peers.extend(cluster.iter().flat_map(|cluster| cluster.nodes.keys().cloned()));
    // No configuration names these nodes yet, but their volumes miss them.
    let joins = pending::all().into_iter().filter(|change| matches!(change.action, Action::Join(_)));
    peers.extend(joins.flat_map(|change| change.nodes));
    peers.extend(entries.iter().flat_map(|one| &one.old_disks).map(|disk| disk.node.clone()));
    // A placed volume belongs to the whole group, and a member without volumes would otherwise show nothing.
    let is_empty = peers.is_empty();
    if entries.iter().any(|one| one.policy.is_some()) {
        peers.extend(manager::known_members());
    }
    peers
        .extend(entries.into_iter().filter(|one| is_empty || one.policy.is_some()).flat_map(|one| one.nodes));
    Report {
        version: palisade_os::version!().to_owned(),
        peers,
        former_peers,
        unknown_services,
        pools: usage,
        pending: waiting(),
        fencing,
        sees,
        resources,
        old_engines,
        is_in_cluster,
        cluster,
        problems,
    }
}

fn resources(views: &[HostView], timeout: Duration) -> Vec<Resource> {
    let engines = Engines::new(timeout);
    let (mut states, mut answers) = match (views.len() > ASKED_MAX).then(|| all_status(timeout)) {
        Some(Ok(states)) => (states, BTreeMap::new()),
        _ => (
            of_kernel(None, timeout).unwrap_or_default(),
            engines.answers(views.iter().map(|view| view.resource.clone()).collect()),
        ),
    };
    let by_name = |states: Vec<ResourceStatus>| {
        states.into_iter().map(|state| (state.name.clone(), state)).collect::<BTreeMap<_, _>>()
    };
    let (mut states, mut voted) = (by_name(std::mem::take(&mut states)), by_name(tiebreaker::resources()));
    let of = |view: &HostView| {
        let name = &view.resource;
        let without_state = |problem| Resource { problems: vec![problem], ..Resource::of(view, None) };
        match (states.remove(name), answers.remove(name), voted.remove(name)) {
            (Some(state), ..) => Resource::of(view, Some(state)),
            (_, Some(Answer::Runs(state)), _) => Resource::of(view, Some(*state)),
            (_, Some(Answer::Silent(problem)), _) => without_state(problem),
            (.., Some(state)) => {
                Resource { problems: problem::of_tiebreaker(&state), ..Resource::of(view, Some(state)) }
            }
            _ => without_state(problem::down(name, engines.has_died(name))),
        }
    };
    views.iter().map(of).collect()
}

fn fencing(deadline: Deadline) -> Option<Rehearsal> {
    host::cib().filter(|cib| cib::has_fence_agent(cib) && !Service::all(cib).is_empty())?;
    Some(Rehearsal::run(&Conf::installed().ok()?, deadline))
}

pub(crate) fn cluster() -> Option<Cluster> {
    let text = Call::new(Tool::Cibadmin, &["--query"]).run().ok()?;
    let (cib, status) = (Cib::parse(&text).ok()?, readiness::status_of(&text)?);
    let services: Vec<Row> =
        Service::all(&cib).into_iter().map(|service| service::row(service, &status)).collect();
    let obstacle = settings::obstacle(&cib).filter(|_| !services.is_empty()).map(str::to_owned);
    let nodes = status.nodes.iter().map(|node| {
        (
            node.name.clone(),
            ClusterNode {
                is_online: node.is_online,
                votes: votes(&cib, &node.name),
                is_standby: node.is_standby,
                is_unclean: node.is_unclean && status.has_quorum,
            },
        )
    });
    let failure = |service: &Service| {
        let Failure { resource, action, node, reason, .. } = service.failures(&status).last()?;
        let mounted = service
            .mount
            .as_ref()
            .zip(service.members.first().and_then(|id| status.active(id).next()?.node.as_ref()));
        let hint = mounted.map_or_default(|(at, node)| format!("; {at} is mounted on {node}"));
        Some((
            service.name.clone(),
            format!("{action} of {resource} has failed on {node}: {}{hint}", reason.trim_end_matches('.')),
        ))
    };
    let (all, is_dc) = (Service::all(&cib), status.has_quorum && cib.dc_name().is_some_and(is_local));
    Some(Cluster {
        has_quorum: status.has_quorum,
        nodes: nodes.collect(),
        services,
        obstacle,
        failures: all.iter().filter_map(failure).collect(),
        fencer: status.active(cib::FENCE_AGENT).find(|one| one.is_settled).and_then(|one| one.node.clone()),
        replicas: readiness::replicas(&cib),
        unplugged: all.iter().map(|one| (one.name.clone(), one.unplugged.clone())).collect(),
        unfenceable: settings::unfenceable(&cib, &status),
        held: all.iter().filter(|one| one.is_held).map(|one| one.name.clone()).collect(),
        stranded: is_dc.then(|| readiness::stranded(&cib, &status)),
        unprobed: all.iter().map(|one| (one.name.clone(), unprobed(&cib, one))).collect(),
        unconverted: all.into_iter().filter(|one| !one.has_native_agents).map(|one| one.name).collect(),
    })
}

/// The replicas of a service for which the CIB has no result of any action.
fn unprobed(cib: &Cib, service: &Service) -> BTreeSet<String> {
    let states = cib.root().named("status").flat_map(|status| &status.children);
    let is_result = |one: &Element| one.name == "lrm_resource" && one.id() == Some(&service.replica);
    let probed: Vec<&str> =
        states.filter(|state| state.walk().any(is_result)).filter_map(|state| state.get("uname")).collect();
    service.replicas.iter().filter(|node| !probed.contains(&node.as_str())).cloned().collect()
}

fn votes(cib: &Cib, node: &str) -> bool {
    let mut states = cib.root().named("status").flat_map(|status| &status.children);
    states.any(|state| {
        state.get("uname") == Some(node) && !matches!(state.get("in_ccm"), None | Some("false" | "0"))
    })
}

fn waiting() -> Vec<Waiting> {
    let of = |change: Pending| {
        change.awaited().into_iter().map(move |node| Waiting {
            id: change.id.clone(),
            change: change.summary.clone(),
            since: change.stamp / 1000,
            error: change
                .check_no_conflict()
                .err()
                .map(|why| why.to_string())
                .or_else(|| change.errors.get(&node).cloned()),
            node,
        })
    };
    pending::all().into_iter().flat_map(of).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_service_that_is_being_probed_is_down_only_without_a_primary() {
        let own = palisade_os::hostname();
        for (role, is_probed, expected) in
            [("Primary", false, "starting"), ("Primary", true, "down"), ("Secondary", false, "down")]
        {
            let mut cluster: Cluster = from_value(json!({
                "has_quorum": true,
                "nodes": {&own: {"is_online": true, "is_standby": false, "is_unclean": false}},
                "services": [{"name": "db", "kind": "nbd", "state": "down", "replicas": [], "unavailable": [], "failed": []}],
            }))
            .unwrap();
            cluster.unprobed.insert("db".to_owned(), (!is_probed).then(|| own.clone()).into_iter().collect());
            let state = json!([{"name": "db", "role": role}]).to_string();
            let mut resource: Resource =
                from_value(json!({"name": "db", "hosts": [], "problems": []})).unwrap();
            resource.state = ResourceStatus::read_all(&state).unwrap().pop();
            cluster.await_probes(&[resource]);
            assert_eq!(cluster.services[0].state, expected, "{role} {is_probed}");
        }
    }
}
