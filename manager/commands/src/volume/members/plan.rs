//! The checks before a volume gains or loses a node, and what the new node gets.
//!
//! It changes nothing, except that it discards the remains of an interrupted command that cannot be resumed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_control::Role;
use palisade_node::degraded::Newcomer;
use palisade_node::interrupted;
use palisade_node::message::{
    COMPATIBLE_VERSION, Change, DiskRequest, DiskSpace, Facts, IntentRecord, PlannedDisk, Task,
};
use palisade_node::seed::Seed;
use palisade_node::service::handover;
use palisade_node::state::{device_bytes, is_connected};
use palisade_os::clock::unix_millis;
use palisade_remote::service::placement::ServiceNodes;
use palisade_remote::view::{View, is_cut_off};
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice};
use palisade_volume::config::edit::{self, Edit};
use palisade_volume::config::layout::{Layout, Member, PEERS_MAX, THIN_RESYNC_BYTES, disk_bytes, quoted};
use palisade_volume::config::network::Network;

use super::{copies, votes};
use crate::volume::snapshot::last_copy;
use crate::volume::{all_connected, delete, placement};

/// A change of a volume's nodes.
#[derive(Clone, Default)]
pub struct Request {
    /// The node that gets the volume. It may be a member that was reinstalled, or a diskless one that gets a disk.
    pub newcomer: Option<Newcomer>,
    /// The node that leaves.
    pub leaver: Option<String>,
    /// The volume may be left with one copy, an unreachable leaver is known not to write, and differences between
    /// the replicas need not be resolved first. Snapshots that only the leaver has may be lost.
    pub force: bool,
    /// The command also moves services off the leaver, and adds the newcomer to the cluster.
    pub changes_cluster: bool,
    /// A later command removes another node, so a third one does not turn quorum on.
    pub is_swap: bool,
    /// A newcomer that gets a new disk also gets the volume's snapshots.
    pub copies_snapshots: bool,
    /// The command line that resumes it.
    pub command: String,
}

pub struct Plan {
    pub view: View,
    pub(super) join: Option<Join>,
    /// The node that leaves at the end.
    pub(super) leaver: Option<String>,
    pub(super) force: bool,
    is_swap: bool,
}

pub(super) struct Join {
    pub host: String,
    pub has_disk: bool,
    pub is_async: bool,
    pub start: Start,
    /// What all members change first, including a diskless one that is the newcomer.
    pub preparation: Vec<Edit>,
    /// What the other members change in their files.
    pub edits: Vec<Edit>,
    /// The node that leaves with these edits, because it is down.
    pub ousts: Option<String>,
    pub can_roll_back: bool,
    pub snapshots: Snapshots,
    /// How many nodes the volume had when the command began.
    nodes_before: usize,
    /// The new disk, and the bytes that it needs.
    pub space: Option<(PlannedDisk, u64)>,
}

/// Whether the newcomer gets them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Snapshots {
    Omitted,
    Due,
    /// By an interrupted command.
    Copied,
}

pub(super) enum Start {
    New(Box<IntentRecord>),
    /// An interrupted command has changed the other members already, or was copying the snapshots.
    Resume,
    /// It had also finished the resync.
    Synced,
}

impl Plan {
    pub fn new(mut view: View, request: &Request) -> Result<Self> {
        view.check_may_change()?;
        if view.is_orphaned_service() {
            bail!(
                "'{0}' belongs to a service that no cluster runs; first run 'palisade service delete {0}', which keeps the data",
                view.name()
            );
        }
        // A command whose new node is in sync may be waiting for this very change: see `votes`.
        if let Some(leaver) = request.leaver.as_ref().filter(|host| !view.nodes.has(host)) {
            for (_, facts) in &mut view.facts {
                facts.unfinished.take_if(|begun| {
                    begun.change == Change::Join
                        && begun.is_committed
                        && begun.replaces.as_ref().is_some_and(|old| old != leaver)
                });
            }
        }
        // The volume would end with one node fewer than it was created with.
        if let Some((Newcomer { host, .. }, leaver)) = request.newcomer.as_ref().zip(request.leaver.as_ref())
            && host != leaver
            && palisade_remote::pending::joins_of(&view.nodes, view.name())
                .iter()
                .any(|(_, join)| join.newcomer.host == *host)
        {
            bail!(
                "{host} is already being added to '{}', so it cannot replace {leaver}; see 'palisade status'",
                view.name()
            );
        }
        let join = match &request.newcomer {
            Some(newcomer) => Some(Join::new(&mut view, request, newcomer)?),
            None => view.check_finished().and_then(|()| view.check_agreed()).map(|()| None)?,
        };
        let is_ousted = join.as_ref().is_some_and(|join| join.ousts.is_some());
        let is_other =
            |host: &String| request.newcomer.as_ref().is_none_or(|newcomer| newcomer.host != *host);
        let leaver =
            request.leaver.clone().filter(|host| view.layout.member(host).is_some() && is_other(host));
        let plan = Self {
            leaver: leaver.clone().filter(|_| !is_ousted),
            view,
            join,
            is_swap: request.is_swap,
            force: request.force,
        };
        plan.check_result(request, leaver.as_deref())?;
        Ok(plan)
    }

    /// The plan, for a dry run.
    pub fn describe(&self) -> Vec<String> {
        let name = self.view.name();
        let joins = self.join.iter().map(|Join { host, space, has_disk, is_async, .. }| match space {
            Some((planned, _)) => {
                let replica = if *is_async { "an asynchronous replica" } else { "a replica" };
                format!("{host}: would get {replica} of {name} in {}", planned.disk.path().display())
            }
            None if *has_disk => format!("{host}: would resync its replica of {name}"),
            None => format!("{host}: would join {name} without a disk"),
        });
        let leavers = self.leaver.iter().chain(self.join.iter().flat_map(|join| &join.ousts));
        joins.chain(leavers.map(|host| format!("{host}: would be removed from {name}"))).collect()
    }

    pub(super) fn copies_snapshots(&self) -> bool {
        self.join.as_ref().is_some_and(|join| join.snapshots != Snapshots::Omitted)
    }

    /// Whether a generated volume gets its third node.
    fn turns_quorum_on(&self) -> bool {
        let is_third = |join: &Join| join.nodes_before == 2 && !join.is_async && join.ousts.is_none();
        self.join.as_ref().is_some_and(is_third)
            && self.leaver.is_none()
            && !self.is_swap
            && !self.view.uses_quorum()
            && edit::is_generated(&self.view.text)
    }

    fn check_result(&self, request: &Request, leaver: Option<&str>) -> Result<()> {
        let (view, name, mut reasons) = (&self.view, self.view.name(), Errors::default());
        let site = view.layout.main_site();
        let mut hosts = site.hosts();
        let mut copies = site.replicas().filter(|member| Some(member.host.as_str()) != leaver).count();
        let local = self.join.as_ref().filter(|join| !join.is_async);
        if let Some(join) = local {
            copies += usize::from(join.has_disk && !view.layout.is_replica(&join.host));
            hosts.insert(join.host.clone());
        }
        if let Some(host) = leaver {
            hosts.remove(host);
            // A failover may have put the service there since the command began. `finish` moves it when the new copy is in sync.
            let has_begun = self.join.as_ref().is_some_and(|join| !matches!(join.start, Start::New(_)));
            let is_moved = (request.changes_cluster || has_begun) && view.is_service();
            if view.state(host).is_some_and(|state| state.role == Role::Primary) && !is_moved {
                let absent = view.absent_replicas();
                let how = if view.is_service() && !absent.is_empty() {
                    format!("wait for {}, and run 'palisade service move {name}'", listed(absent))
                } else if view.is_service() {
                    format!("run 'palisade service move {name}'")
                } else {
                    "move its workload to another node".to_owned()
                };
                reasons.push(anyhow!("{host}: '{name}' is in use; {how} first"));
            }
            let is_used_here = view.states.iter().any(|(_, state)| state.role == Role::Primary);
            let may_write = !view.nodes.has(host) && site.is_replica(host) && !view.uses_quorum();
            if may_write && !is_used_here && !view.is_service() && !request.force {
                reasons.push(anyhow!(
                    "'{name}' does not use quorum, so {host} may have newer data, or may still be writing; make sure that it is off, then use --force"
                ));
            }
            let is_running_replica = view.layout.is_replica(host) && view.state(host).is_some();
            let details = match view.has_undecided_data() {
                true => Some(format!("'palisade volume scrub show {name}'")),
                false => {
                    view.verify_difference().map(|(node, _)| format!("'palisade explain {name}' on {node}"))
                }
            };
            if let Some(details) = details.filter(|_| is_running_replica && !request.force) {
                reasons.push(anyhow!(
                    "the replicas of '{name}' differ, and {host} may have the only good copy; see {details}, or use --force, which keeps its disk"
                ));
            }
            if view.has_volume(host) {
                reasons.ok(delete::check(&view.nodes, name, |node| node == host));
                let check =
                    if self.copies_snapshots() { last_copy::check_uncopied } else { last_copy::check_leaver };
                reasons.ok(check(view, host, request.force));
            }
            if self
                .join
                .as_ref()
                .is_none_or(|join| matches!(join.start, Start::New(_)) || join.snapshots == Snapshots::Due)
            {
                let added = local.map(|join| (join.host.as_str(), join.has_disk));
                reasons.ok(votes::check_planned(view, host, added));
            }
            if self.join.is_none() {
                reasons.ok(view
                    .current_replica(&[host])
                    .and_then(|source| check_majority(view, source, &hosts)));
            }
            if hosts.len() == 2 && view.is_service() && view.uses_quorum() {
                reasons.ok(handover::for_two_nodes(name, &view.text));
            }
            if hosts.len() < 2 {
                bail!("'{name}' needs at least two nodes; add another one first, or delete the volume");
            } else if copies < 2 && site.replicas().count() > copies && !request.force {
                reasons.push(anyhow!(
                    "only one copy of '{name}' would remain; add another replica first, or use --force"
                ));
            }
        }
        if let Some(join) = local.filter(|_| hosts.len() == 3 && self.turns_quorum_on()) {
            reasons.ok(check_quorum_possible(view, join.has_disk.then_some(join.host.as_str())));
        }
        let mut remote = &view.layout.hosts() - &site.hosts();
        remote.retain(|host| Some(host.as_str()) != leaver);
        remote.extend(self.join.iter().filter(|join| join.is_async).map(|join| join.host.clone()));
        if !remote.is_empty() && hosts.len() < 3 && view.uses_quorum() && !view.is_service() {
            reasons.push(anyhow!("with an asynchronous replica, '{name}' needs three nodes at its main site; add a tiebreaker first"));
        }
        if hosts.len() + remote.len() > PEERS_MAX as usize + 1 {
            reasons.push(anyhow!("'{name}' cannot have more than {} nodes", PEERS_MAX + 1));
        }
        let mut facts: Vec<Facts> = view.facts.iter().map(|(_, facts)| facts.clone()).collect();
        for facts in facts.iter_mut().filter(|_| request.changes_cluster) {
            facts.cluster_nodes.extend(self.join.iter().map(|join| join.host.clone()));
        }
        reasons.ok(placement::check_fenceable(name, &hosts, facts.iter()));
        if let Some(join) = local.filter(|_| view.is_service()) {
            if !facts.iter().any(|facts| facts.cluster_nodes.contains(&join.host)) {
                reasons
                    .push(anyhow!("{0} is not in the cluster; run 'palisade node add {0}' first", join.host));
            }
            if join.has_disk {
                reasons.ok(ServiceNodes::of(view).and_then(|service| service.check_can_run(&join.host)));
            }
        }
        reasons.check()
    }
}

/// Fails if `source` would not reach a majority of these nodes.
fn check_majority(view: &View, source: &str, hosts: &BTreeSet<String>) -> Result<()> {
    let (name, state) = (view.name(), view.state(source));
    let is_missing =
        |host: &&String| *host != source && !state.is_some_and(|state| is_connected(state, host));
    let missing: Vec<&String> = hosts.iter().filter(is_missing).collect();
    if missing.len() * 2 >= hosts.len() && !missing.is_empty() {
        bail!(
            "'{name}' would have no majority without a connection to {}; first bring back or replace what is missing",
            listed(missing)
        );
    }
    Ok(())
}

/// Fails for each pool that cannot hold all its new disks.
pub fn check_space(plans: &[Plan]) -> Result<()> {
    let mut pools: BTreeMap<(&str, String), (&PlannedDisk, u64)> = BTreeMap::new();
    for join in plans.iter().filter_map(|plan| plan.join.as_ref()) {
        if let Some((planned, bytes)) = &join.space {
            pools.entry((&join.host, planned.disk.pool.to_string())).or_insert((planned, 0)).1 += bytes;
        }
    }
    let checks =
        pools.into_iter().map(|((host, _), (planned, bytes))| placement::check_space(host, planned, bytes));
    Errors::try_collect(checks).map(drop)
}

impl Join {
    fn new(view: &mut View, request: &Request, newcomer: &Newcomer) -> Result<Self> {
        let (name, host) = (view.name().to_owned(), &newcomer.host);
        let leaver = request.leaver.as_deref();
        let is_async = newcomer.is_async || view.layout.is_async(leaver.unwrap_or(host));
        let newcomer = &Newcomer { is_async, ..newcomer.clone() };
        if let Some(begun) = inspect(view, newcomer, leaver)?.0.unfinished {
            let is_replica = edit::read(&name, &begun.text).is_ok_and(|joined| joined.is_replica(host));
            let is_other = begun.replaces.is_some() && begun.replaces.as_deref() != leaver
                || is_replica && !newcomer.has_disk && leaver.is_none();
            if begun.change != Change::Join || is_other {
                bail!(interrupted::refusal(host, &begun));
            }
            if let Some(resumed) = Self::resumed(view, host, &begun)? {
                return Ok(resumed);
            }
        }
        view.facts.retain(|(node, facts)| node != host || facts.volume.is_some());
        view.check_finished()?;
        view.check_agreed()?;
        let ousts = leaver
            .filter(|old| old != host && view.layout.member(old).is_some() && view.state(old).is_none());
        // An asynchronous newcomer cannot take over from the node that leaves.
        let source = view.current_replica(&[host, ousts.or(leaver.filter(|_| is_async)).unwrap_or(host)])?;
        let mut replicas = view.replica_states();
        replicas.retain(|(_, state)| !state.is_asynchronous());
        // A replica whose link has failed must not keep a guest from starting.
        let is_client = !newcomer.has_disk && leaver.is_none();
        replicas.retain(|(_, state)| !(is_client && is_cut_off(state)));
        all_connected(&name, &replicas)?;
        let (volume_bytes, allocated) = size_on(view, source)?;
        let (facts, mut reasons) = inspect(view, newcomer, leaver)?;
        if is_async {
            reasons.ok(check_async(view, source, host));
        }
        reasons.ok(check_common(view, source, host, &facts));
        if view.uses_tls(&view.text) {
            reasons.ok(palisade_remote::certificates::check(&view.nodes, |node| {
                node == host || view.layout.member(node).is_some()
            }));
        }
        let former = view.layout.member(host);
        let has_replica = facts.volume.is_some() && view.layout.is_replica(host);
        if has_replica && !(newcomer.has_disk && view.has_lost_disk(host)) {
            bail!("{host} already has a replica of '{name}'");
        }
        // The volume may have grown while that node was down.
        let keeps_disk = facts.former_disk_bytes > Some(volume_bytes) && facts.volume.is_none();
        let needs_disk = newcomer.has_disk && !keeps_disk;
        let outgrown = former
            .and_then(|former| former.disk.as_ref())
            .filter(|_| facts.former_disk_bytes.is_some() && facts.volume.is_none());
        let planned = needs_disk.then(|| placement::untaken_disk(host, &facts)).and_then(|planned| {
            reasons.ok(planned.map_err(|why| match outgrown {
                Some(path) => anyhow!(
                    "{host}: {} is too small for '{name}'; if it is its old disk from before a grow, remove it, and it is created again",
                    path.display()
                ),
                None if let Some(Ok(found @ PlannedDisk { is_taken: true, user: None, .. })) = &facts.disk => anyhow!(
                    "{host}: {} already exists, perhaps as the copy that it kept when it left '{name}'; use another --pool, or rename that disk if nothing uses it, as to '{name}-old'",
                    found.disk.path().display()
                ),
                None => why,
            }))
        });
        let disk = planned
            .map(|planned| planned.disk.path())
            .or_else(|| former?.disk.clone().filter(|_| keeps_disk));
        // Administrators often copy one drbd.conf to all hosts.
        let has_copy = former.is_none() && facts.volume.is_some() && has_same_words(view, host)?;
        let Some(member) = reasons.ok(member(view, newcomer, &facts, disk, has_copy)) else { bail!(reasons) };
        reasons.check()?;

        if former.is_none() && edit::has_several_paths(&name, &view.text) {
            notice(&format!(
                "warning: {host} gets one path to each node of '{name}'; add further 'path' sections by hand"
            ));
        }
        let mut edits = Vec::from_iter((former != Some(&member)).then_some(Edit::PutMember(member)));
        edits.extend(ousts.map(|old| Edit::RemoveMember(old.to_owned())));
        // The machine that had this place may come back.
        if let Some(old) = ousts.or(former.filter(|_| facts.volume.is_none()).map(|_| host.as_str())) {
            edits.extend(new_secret(view, old)?);
        }
        let is_thin = planned.is_some_and(|planned| planned.disk.pool.is_thin());
        let mut preparation = Vec::new();
        if is_thin && !edit::has_option(&name, &view.text, "rs-discard-granularity") {
            let list = if view.has_volume(host) { &mut preparation } else { &mut edits };
            list.push(Edit::set("disk", "rs-discard-granularity", THIN_RESYNC_BYTES.to_string()));
        }
        let text = edit::apply(&name, &view.text, &[&preparation[..], &edits].concat())?;
        let text = file_for_newcomer(&name, &text)?;
        let layout = Layout { bytes: volume_bytes, ..view.layout.clone() };
        let is_seeded = request.copies_snapshots && planned.is_some();
        let record = IntentRecord {
            seed: is_seeded.then(|| Seed::new(edits.clone())).transpose()?,
            claim: planned.map(|_| palisade_os::random_hex()).transpose()?,
            replaces: leaver.map(str::to_owned),
            command: Some(request.command.clone()),
            ..IntentRecord::new(Change::Join, layout, text, planned.map(|planned| planned.disk.clone()))
        };
        let need = allocated.filter(|_| is_thin).unwrap_or_else(|| disk_bytes(volume_bytes));
        Ok(Self {
            host: host.clone(),
            has_disk: newcomer.has_disk,
            is_async,
            start: Start::New(Box::new(record)),
            snapshots: if is_seeded { Snapshots::Due } else { Snapshots::Omitted },
            can_roll_back: former.is_none() && ousts.is_none() && !has_copy,
            nodes_before: view.layout.main_site().members.len(),
            ousts: ousts.map(str::to_owned),
            space: planned.map(|planned| (planned.clone(), need)),
            preparation,
            edits,
        })
    }

    /// Continues an interrupted join. If the volume has changed since, it removes what was begun, and returns `None`.
    fn resumed(view: &mut View, host: &str, begun: &IntentRecord) -> Result<Option<Self>> {
        let name = view.name().to_owned();
        let joined = edit::read(&name, &begun.text)?;
        // Other nodes may be adding a volume of the same name there.
        let is_namesake = edit::is_namesake(&name, &begun.text, edit::identity(&name, &view.text));
        if is_namesake || !view.layout.is_same(&begun.layout) && !view.layout.is_same(&joined) {
            ensure!(
                view.layout.member(host).is_none(),
                "{host}: '{name}' is a different volume on that node; refusing to modify it"
            );
            bail!(
                "{host}: an interrupted command was adding that node to a different volume named '{name}'; if that one is gone, run 'palisade volume delete {name} --on {host}' there, which removes only its remains"
            );
        }
        // The released version changed the files one by one.
        if begun.command.is_none() && view.check_agreed().is_err() {
            let stages = [host, begun.replaces.as_deref().unwrap_or(host)]
                .map(|host| edit::without(&name, &begun.text, host).ok());
            let is_stage = |node: &str| {
                view.files.iter().any(|(of, text)| of == node && stages.contains(&Some(text.clone())))
            };
            view.nodes
                .chosen::<()>(is_stage, &Task::Adjust { name: name.clone(), text: begun.text.clone() })?;
            *view = view.again()?;
        }
        view.check_agreed()?;
        if let Some(copying) = Self::copying(view, host, begun, &joined)? {
            return Ok(Some(copying));
        }
        let was_member = begun.layout.member(host).is_some();
        let is_current = file_for_newcomer(&name, &view.text)? == begun.text;
        let start = match view.layout.member(host) {
            Some(_) if begun.is_committed => Start::Synced,
            Some(_) if is_current => Start::Resume,
            // A diskless member that was getting a disk keeps its file and its vote.
            Some(_) if was_member && !begun.layout.is_replica(host) && joined.is_replica(host) => {
                let member = joined.member(host).cloned().filter(|_| !view.layout.is_replica(host));
                let edits = Vec::from_iter(member.map(Edit::PutMember));
                return Ok(Some(Self {
                    edits,
                    ..Self::continued(host, begun, &joined, Start::Resume, false)
                }));
            }
            _ => {
                view.current_replica(&[host])?;
                copies::check_undoable(view, host)?;
                notice(&format!(
                    "{name}: the configuration has changed since the command was interrupted; starting over"
                ));
                view.nodes.get(host)?.request::<()>(&Task::undo(&name))?;
                *view = view.again()?;
                return Ok(None);
            }
        };
        let has_ousted = begun.replaces.as_ref().is_some_and(|old| joined.member(old).is_none());
        let can_roll_back = !was_member && !has_ousted && matches!(start, Start::Resume);
        Ok(Some(Self::continued(host, begun, &joined, start, can_roll_back)))
    }

    /// Continues a join that was interrupted while it copied the snapshots, if its plan still fits the volume.
    fn copying(view: &View, host: &str, begun: &IntentRecord, joined: &Layout) -> Result<Option<Self>> {
        let Some(seed) = begun.seed.as_ref().filter(|seed| !seed.is_sealed) else { return Ok(None) };
        let ousts = begun
            .replaces
            .clone()
            .filter(|old| joined.member(old).is_none() && view.layout.member(old).is_some());
        if view.layout.members != begun.layout.members
            || ousts.as_ref().is_some_and(|old| view.state(old).is_some())
            || size_on(view, view.current_replica(&[host])?)?.0 != begun.layout.bytes
        {
            return Ok(None);
        }
        let facts: Facts =
            view.nodes.get(host)?.request(&Task::Inspect { name: view.name().to_owned(), disk: None })?;
        let can_roll_back = view.layout.member(host).is_none() && ousts.is_none() && facts.volume.is_none();
        let join = Self::continued(host, begun, joined, Start::Resume, can_roll_back);
        Ok(Some(Self { edits: seed.edits.clone(), ousts, snapshots: Snapshots::Due, ..join }))
    }

    fn continued(
        host: &str,
        begun: &IntentRecord,
        joined: &Layout,
        start: Start,
        can_roll_back: bool,
    ) -> Self {
        let has_disk = joined.is_replica(host);
        Self {
            host: host.to_owned(),
            has_disk,
            is_async: joined.is_async(host),
            start,
            preparation: Vec::new(),
            edits: Vec::new(),
            ousts: None,
            nodes_before: begun.layout.main_site().members.len(),
            can_roll_back,
            space: None,
            snapshots: if begun.seed.is_some() { Snapshots::Copied } else { Snapshots::Omitted },
        }
    }
}

/// The bytes of the volume, and those that its disk on `source` occupies if it is thin.
pub(super) fn size_on(view: &View, source: &str) -> Result<(u64, Option<u64>)> {
    match view.nodes.get(source)?.request::<DiskSpace>(&Task::PoolSpace { name: view.name().to_owned() }) {
        Ok(space) => Ok((space.volume_bytes, space.allocated)),
        // A partition is in no pool.
        Err(why) => Ok((view.state(source).and_then(device_bytes).ok_or(why)?, None)),
    }
}

/// Asks the newcomer, and returns what speaks against using that node at all.
fn inspect(view: &View, newcomer: &Newcomer, leaver: Option<&str>) -> Result<(Facts, Errors)> {
    let host = &newcomer.host;
    let disk_of = |host: &str| view.layout.member(host)?.disk.clone();
    let like = leaver
        .and_then(disk_of)
        .into_iter()
        .chain(view.layout.replicas().filter_map(|member| member.disk.clone()));
    let request = DiskRequest { pool: newcomer.pool.clone(), like: like.collect(), former: disk_of(host) };
    let task = Task::Inspect { name: view.name().to_owned(), disk: newcomer.has_disk.then_some(request) };
    let asked = unix_millis();
    let facts: Facts = view.nodes.get(host)?.request(&task)?;
    let reasons = placement::node_errors(host, &facts, COMPATIBLE_VERSION, asked..unix_millis());
    Ok((facts, reasons))
}

fn has_same_words(view: &View, host: &str) -> Result<bool> {
    let name = view.name();
    let (_, text): (String, String) =
        view.nodes.get(host)?.request(&Task::ReadConfig { name: name.to_owned() })?;
    Ok(edit::words(name, &text)? == edit::words(name, &view.text)?)
}

/// The newcomer's section, or all that speaks against it. With `has_copy`, its configuration reserves the name, the minor
/// number and the port for this very volume.
fn member(
    view: &View,
    newcomer: &Newcomer,
    facts: &Facts,
    disk: Option<PathBuf>,
    has_copy: bool,
) -> Result<Member> {
    let (layout, host, name) = (&view.layout, &newcomer.host, view.name());
    let former = layout.member(host);
    if let Some(former) = former.filter(|_| facts.volume.is_some()) {
        return match (&former.disk, newcomer.has_disk) {
            (None, true) => Ok(Member { disk, ..former.clone() }),
            (None, false) => Err(anyhow!("{host} is already a diskless node of '{name}'")),
            (Some(path), _) => match disk {
                Some(other) if other != *path => Err(anyhow!(
                    "{host}: {} is missing, and is not in this pool; create it by hand, or choose its pool with --pool",
                    path.display()
                )),
                _ => Ok(former.clone()),
            },
        };
    }
    let mut reasons = Errors::default();
    if facts.volume.is_some() && !has_copy {
        bail!(
            "{host}: its configuration has another resource '{name}'; if that is another volume, run 'palisade volume rename' there. If it is an old file of this one, replace it with the current one; on a server that was replaced, run 'palisade volume delete {name} --on {host}' instead"
        );
    }
    if facts.minors.contains(&layout.minor) && !has_copy {
        reasons.push(anyhow!(
            "{host}: /dev/drbd{} is in use, and '{name}' needs that minor number",
            layout.minor
        ));
    }
    let port = former.or(layout.members.first()).map_or(0, |member| member.port);
    if facts.ports.contains(&port) && !has_copy {
        reasons.push(anyhow!("{host}: port {port} is in use; free it, or choose another node"));
    }
    let address = reasons.ok(address(layout, newcomer, facts));
    let unused = || (0..32).find(|id| layout.members.iter().all(|member| member.id != *id));
    let id = former.map(|member| member.id).or_else(unused).context("no node ID is free")?;
    match address.filter(|_| reasons.is_empty()) {
        Some(address) => {
            Ok(Member { host: host.clone(), id, address, port, disk, is_async: newcomer.is_async })
        }
        None => Err(reasons.into()),
    }
}

/// The newcomer's address: the one that it had, one in the network of the other members, or the one that ssh reaches.
fn address(layout: &Layout, newcomer: &Newcomer, facts: &Facts) -> Result<IpAddr> {
    let host = &newcomer.host;
    if let Some(network) = newcomer.network {
        let found = facts.addresses.iter().copied().find(|address| network.has(*address));
        return found.with_context(|| format!("{host}: no address in {}/{}", network.address, network.bits));
    }
    let former =
        layout.member(host).map(|member| member.address).filter(|address| facts.addresses.contains(address));
    let is_shared = |network: &&Network| layout.members.iter().any(|member| network.has(member.address));
    let near = facts.networks.iter().find(is_shared).map(|network| network.address);
    let is_same_family =
        |own: &IpAddr| layout.members.iter().all(|member| member.address.is_ipv4() == own.is_ipv4());
    let reached = facts
        .ssh_endpoints
        .map(|(_, own)| own)
        .filter(|own| facts.addresses.contains(own) && is_same_family(own));
    let hint = "specify the replication network with --network";
    former.or(near).or(reached).with_context(|| format!("{host}: cannot determine its address; {hint}"))
}

/// Without a roster, the new replica would vote, and could be promoted without the latest writes.
fn check_async(view: &View, source: &str, host: &str) -> Result<()> {
    let name = view.name();
    if view.layout.member(host).is_some_and(|member| !member.is_async) {
        bail!("{host} is already a node of '{name}'; remove it first");
    } else if !view.state(source).is_some_and(palisade_control::ResourceStatus::is_guaranteed) {
        bail!(
            "an asynchronous replica needs the guarantee, which '{name}' does not have; with two nodes, add a tiebreaker first, otherwise see 'palisade explain {name}'"
        );
    }
    Ok(())
}

/// The newcomer gets only the volume's own file, so it needs the options that the volume inherits.
fn check_common(view: &View, source: &str, host: &str, facts: &Facts) -> Result<()> {
    let inherited = view.facts.iter().filter(|(node, _)| node == source).flat_map(|(_, facts)| &facts.common);
    let missing: Vec<&str> =
        inherited.filter(|set| !facts.common.contains(set)).map(|(option, _)| option.as_str()).collect();
    if !missing.is_empty() {
        bail!(
            "{host}: its 'common' section differs from that on {source} in {}; copy the file that has it, usually /etc/drbd.d/global_common.conf",
            missing.join(", ")
        );
    }
    Ok(())
}

/// The whole file, unless it has other sections.
pub(super) fn file_for_newcomer(name: &str, text: &str) -> Result<String> {
    Ok(match edit::without_resource(name, text)? {
        Some(_) => format!("{}\n", edit::section(name, text)?),
        None => text.to_owned(),
    })
}

/// The edit that locks out the machine `old`. A tiebreaker without ssh would be locked out as well, and then there is none.
pub(super) fn new_secret(view: &View, old: &str) -> Result<Option<Edit>> {
    let is_deaf = view.absent().any(|member| member.host != old && view.is_seen(&member.host));
    if is_deaf || !edit::has_option(view.name(), &view.text, "shared-secret") {
        return Ok(None);
    }
    Ok(Some(Edit::set("net", "shared-secret", quoted(&palisade_os::random_hex()?))))
}

/// Fails if turning quorum on would stop the volume: a node that has just arrived does not break a tie. `added` is a replica
/// that will be connected by then.
fn check_quorum_possible(view: &View, added: Option<&str>) -> Result<()> {
    let site = view.layout.main_site();
    let replicas: BTreeSet<&str> = site.replicas().map(|member| member.host.as_str()).chain(added).collect();
    let is_missing = |host: &&str| Some(*host) != added && !view.is_seen(host) && view.state(host).is_none();
    let missing = Vec::from_iter(replicas.iter().copied().filter(is_missing));
    ensure!(
        missing.len() * 2 < replicas.len(),
        "with a third node '{}' uses quorum, and would have none without {}; first bring back or replace what is missing",
        view.name(),
        listed(missing)
    );
    Ok(())
}

/// The edits that give a volume the quorum that `volume create` and `service create` choose for its new number of nodes.
pub(super) fn quorum_edits(view: &View, plan: &Plan, leaver: Option<&str>) -> Result<Vec<Edit>> {
    let (name, count) = (view.name(), view.layout.main_site().members.len());
    if leaver.is_some_and(|host| !view.layout.is_async(host))
        && count == 3
        && view.is_service()
        && view.uses_quorum()
    {
        return handover::for_two_nodes(name, &view.text);
    }
    if count != 3 || !plan.turns_quorum_on() {
        return Ok(Vec::new());
    }
    check_quorum_possible(view, None)?;
    let mut edits = vec![Edit::set("options", "quorum", "majority")];
    if !edit::has_option(name, &view.text, "on-no-quorum") {
        edits.push(Edit::set("options", "on-no-quorum", "io-error"));
    }
    Ok(edits)
}
