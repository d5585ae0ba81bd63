//! Judges a volume from the reports of its nodes. Where two reports disagree, the worse one counts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use palisade_control::render::{done_of_all, ms_left};
use palisade_control::{
    ConnectionState, ConnectionStatus, DiskState, LagStatus, ReplicationState, ResourceStatus, Role,
};
use palisade_node::backup::record;
use palisade_node::state::{is_connected, is_up_to_date};
use palisade_roster::{NodeId, NodeMask, Roster};
use serde::Serialize;

use super::Health;
use super::local::{Host, Report, Resource};
use crate::host::{files, pools, schedules};
use crate::lag::{self, are_rivals, has_image};
use crate::problem::{self, INTERRUPTED, Level, Problem};
use crate::scrub::Summary;

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Volume {
    pub name: String,
    pub health: Health,
    pub state: State,
    /// Bytes; `None` while it is down everywhere.
    pub size: Option<u64>,
    /// The nodes that are Primary.
    pub in_use_on: Vec<String>,
    /// How many replicas it is configured to have, apart from asynchronous ones.
    pub copies: usize,
    /// How many of them are reachable and have every write.
    pub current_copies: usize,
    /// Since when a copy or a vote is missing, in seconds since 1970, if an engine remembers.
    pub since: Option<u64>,
    pub guaranteed: bool,
    /// The nodes without any one of which it would be unavailable.
    pub cannot_lose: Vec<String>,
    pub members: Vec<Member>,
    pub links: Vec<Link>,
    pub resyncs: Vec<Resync>,
    /// One for each volume number that can be scrubbed.
    pub scrubs: Vec<Summary>,
    /// Unless it has no backup settings.
    pub backup: Option<record::Summary>,
    pub problems: Vec<NodeProblem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    Ok,
    /// It is available, but a copy, a vote or a link is missing.
    Degraded,
    /// No node can serve it, or its Primary cannot.
    Unavailable,
    SplitBrain,
    /// It runs on none of the nodes that have answered.
    Down,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
            Self::SplitBrain => "split-brain",
            Self::Down => "down",
        })
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Member {
    pub node: String,
    pub has_disk: bool,
    /// In DRBD's words, or `Down`.
    pub disk: String,
    pub current: bool,
    /// Only for an asynchronous replica, which never counts as current.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<LagStatus>,
}

#[derive(Debug, Serialize)]
pub struct Link {
    pub nodes: [String; 2],
    pub connected: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Resync {
    pub from: String,
    pub to: String,
    pub percent: u64,
    pub seconds_left: Option<u64>,
}

#[derive(Debug, Serialize)]
pub struct NodeProblem {
    /// The node that reports it, and on which its commands are to be run.
    pub node: String,
    #[serde(flatten)]
    pub problem: Problem,
}

/// All volumes, sorted by name.
pub fn all(reports: &BTreeMap<&str, &Report>) -> Vec<Volume> {
    let mut groups: BTreeMap<&str, Vec<Vec<&Resource>>> = BTreeMap::new();
    for resource in reports.values().flat_map(|report| &report.resources) {
        // Nodes that do not name each other have different volumes of one name.
        let same_name = groups.entry(&resource.name).or_default();
        // It may join two groups, if one has an old file.
        let linked = same_name
            .extract_if(.., |group| group.iter().any(|one| names(one, resource) && names(resource, one)));
        let group = linked.flatten().chain([resource]).collect();
        same_name.push(group);
    }
    groups
        .values_mut()
        .for_each(|same_name| same_name.sort_by_key(|group| group.first().map(|one| own(one))));
    let answered: BTreeSet<&str> = reports.keys().copied().collect();
    let judge = |group: &Vec<&Resource>| {
        let mut volume = Volume::of(group, &answered)?;
        volume.problems.splice(..0, exclusion(group, groups.get(&*volume.name)?.iter().flatten().copied()));
        Some(volume)
    };
    groups.values().flatten().filter_map(judge).collect()
}

/// An engine keeps its connections when an old file is restored under it.
fn names(one: &Resource, other: &Resource) -> bool {
    one.hosts.iter().any(|host| host.name == own(other))
        || one.state.as_ref().is_some_and(|state| is_connected(state, own(other)))
}

/// Finds a node of `group` that has the same roster as a node outside it, whose file omits it.
fn exclusion<'r>(group: &[&Resource], namesakes: impl Iterator<Item = &'r Resource>) -> Option<NodeProblem> {
    let lineage = |report: &Resource| {
        Some(Roster::from(report.state.as_ref()?.obstacles.rosters.values().next()?.record?).lineage)
    };
    namesakes.filter(|other| group.iter().all(|one| own(one) != own(other))).find_map(|other| {
        let is_omitted =
            |one: &&&Resource| names(one, other) && lineage(one).is_some_and(|id| Some(id) == lineage(other));
        let node = own(group.iter().find(is_omitted)?);
        Some(NodeProblem { node: node.to_owned(), problem: files::omission(&other.name, own(other), node) })
    })
}

fn own(resource: &Resource) -> &str {
    resource.hosts.first().map_or("", |host| &host.name)
}

/// The reports about one volume.
struct Evidence<'r> {
    reports: &'r [&'r Resource],
    /// The nodes that have answered, even if they do not have the volume.
    answered: &'r BTreeSet<&'r str>,
    hosts: Vec<&'r Host>,
}

impl<'r> Evidence<'r> {
    fn state(&self, host: &str) -> Option<&'r ResourceStatus> {
        self.reports.iter().find(|report| own(report) == host)?.state.as_ref()
    }

    fn running(&self) -> impl Iterator<Item = (&'r Host, &'r ResourceStatus)> {
        self.hosts.iter().filter_map(|host| Some((*host, self.state(&host.name)?)))
    }

    fn peer(&self, from: &Host, to: &Host) -> Option<&'r ConnectionStatus> {
        let peers = &self.state(&from.name)?.connections;
        // DRBD 8.4 has one peer, without an ID.
        peers.iter().find(|peer| i64::from(peer.peer_node_id) == i64::from(to.id) || peer.peer_node_id < 0)
    }

    /// `None` if neither end has answered.
    fn is_linked(&self, one: &Host, other: &Host) -> Option<bool> {
        let says = |from: &Host, to: &Host| {
            let is_connected =
                self.peer(from, to).is_some_and(|peer| peer.connection_state == ConnectionState::Connected);
            self.answered.contains(from.name.as_str()).then_some(is_connected)
        };
        says(one, other).into_iter().chain(says(other, one)).min()
    }

    fn reaches(&self, from: &Host, to: &Host) -> bool {
        from.id == to.id || self.is_linked(from, to) == Some(true)
    }

    /// The worst lag among the volumes of `host`, as `from` knows it.
    fn lag(&self, from: &Host, host: &Host) -> Option<LagStatus> {
        let lags = self.state(&from.name)?.lags().filter(|lag| i64::from(lag.node) == i64::from(host.id));
        let worst = *lags.max_by_key(|lag| (lag.seconds.is_none(), lag.seconds, lag.bytes))?;
        let has_image = |state: &ResourceStatus| state.devices.iter().all(|device| has_image(state, device));
        Some(match self.state(&host.name) {
            Some(state) if lag::own(state).is_some_and(|own| own.restored) => {
                LagStatus { node: worst.node, restored: true, ..LagStatus::default() }
            }
            Some(state) if !has_image(state) => LagStatus { seconds: None, complete_at: None, ..worst },
            Some(state) if !self.reaches(from, host) => lag::while_apart(worst, lag::own(state)),
            _ => worst,
        })
    }

    /// Whether a node has every write to a volume, by its own word and by that of `leader`.
    fn has_copy(&self, leader: &Host, host: &Host, volume: u16) -> bool {
        let is_equal = |one: &palisade_control::PeerDeviceStatus| {
            // In a resync with an UpToDate peer, the marks are what the leader lacks, or space that a resize has added.
            let resyncs = matches!(
                one.replication_state,
                ReplicationState::SyncTarget
                    | ReplicationState::PausedSyncT
                    | ReplicationState::SyncSource
                    | ReplicationState::PausedSyncS
            );
            one.volume == volume
                && one.peer_disk_state == DiskState::UpToDate
                && (one.out_of_sync == 0 || resyncs)
        };
        let is_vouched_for = host.id == leader.id
            || self.peer(leader, host).is_some_and(|peer| peer.peer_devices.iter().any(is_equal));
        let says_so = |state: &ResourceStatus| {
            state
                .devices
                .iter()
                .any(|device| device.volume == volume && device.disk_state == DiskState::UpToDate)
        };
        host.has_disk
            && self.lag(leader, host).is_none()
            && self.reaches(leader, host)
            && is_vouched_for
            && self.state(&host.name).is_none_or(says_so)
            && !self.has_lost_disk(host)
    }

    /// An engine notices a failed pool only at its next I/O, and a deleted file only at its next start.
    fn has_lost_disk(&self, host: &Host) -> bool {
        let mut problems =
            self.reports.iter().filter(|report| own(report) == host.name).flat_map(|report| &report.problems);
        problems.any(|problem| pools::LOST.contains(&&*problem.short))
    }

    fn volumes(&self, host: &Host) -> impl Iterator<Item = u16> {
        self.state(&host.name).into_iter().flat_map(|state| &state.devices).map(|device| device.volume)
    }

    /// The same for all volumes.
    fn is_current(&self, leader: &Host, host: &Host) -> bool {
        self.volumes(leader).map(|volume| self.has_copy(leader, host, volume)).min() == Some(true)
    }

    /// Of the volume that has the fewest. No single node need have a copy of each.
    fn current_copies(&self, leader: &Host) -> usize {
        let count = |volume| self.hosts.iter().filter(|host| self.has_copy(leader, host, volume)).count();
        self.volumes(leader).map(count).min().unwrap_or(0)
    }

    fn current(&self, leader: &Host) -> Vec<&'r Host> {
        self.hosts.iter().copied().filter(|host| self.is_current(leader, host)).collect()
    }

    /// A volume that no node can serve still has the guarantee: that may be why it is unavailable.
    fn is_guaranteed(&self, leader: Option<&Host>) -> bool {
        let counts = |(host, _): &(&Host, _)| leader.is_none_or(|leader| leader.name == host.name);
        let mut states = self.running().filter(counts).map(|(_, state)| state).peekable();
        states.peek().is_some() && states.all(ResourceStatus::is_guaranteed)
    }

    /// The node whose view counts: the Primary, or else the one that reaches most copies. It can serve the volume.
    fn leader(&self) -> Option<&'r Host> {
        // An asynchronous replica serves nothing. It only speaks for the nodes that have not answered.
        let speaks = |host: &Host, state: &ResourceStatus| {
            !state.is_asynchronous() || self.current(host).iter().any(|copy| self.state(&copy.name).is_none())
        };
        let candidates = self
            .running()
            .filter(|(host, state)| can_serve(state) && self.current_copies(host) > 0 && speaks(host, state));
        let rank = |(host, state): &(&Host, &ResourceStatus)| {
            // Without quorum, two disconnected copies are both UpToDate. The newer one has writes to send.
            let mut peers = state.connections.iter().flat_map(|peer| &peer.peer_devices);
            let is_ahead = peers.any(|device| device.out_of_sync > 0);
            (
                state.role == Role::Primary,
                !state.is_asynchronous(),
                self.current_copies(host),
                is_ahead,
                host.has_disk,
            )
        };
        candidates.max_by_key(rank).map(|(host, _)| host)
    }

    /// See [`are_rivals`].
    fn rivals(&self) -> Option<(&'r Host, &'r Host)> {
        self.pairs().find(|(one, other)| {
            self.state(&one.name)
                .zip(self.state(&other.name))
                .is_some_and(|(one, other)| are_rivals(one, other))
        })
    }

    fn is_primary(&self, host: &Host) -> bool {
        match self.state(&host.name) {
            Some(state) => state.role == Role::Primary,
            None => self.running().any(|(other, _)| {
                self.reaches(other, host)
                    && self.peer(other, host).is_some_and(|peer| peer.peer_role == Role::Primary)
            }),
        }
    }

    /// Whether one of the current copies could go on without `lost`.
    fn survives(&self, leader: &Host, lost: &Host) -> bool {
        let mut copies = self.current(leader).into_iter().filter(|copy| copy.id != lost.id);
        copies.any(|copy| self.keeps_quorum(leader, copy, lost))
    }

    fn keeps_quorum(&self, leader: &Host, copy: &Host, lost: &Host) -> bool {
        let stays =
            |host: &&Host| host.id != lost.id && self.reaches(leader, host) && self.reaches(copy, host);
        let left: Vec<&Host> = self.hosts.iter().copied().filter(stays).collect();
        let id = |host: &Host| NodeId::new(host.id.try_into().ok()?);
        let rosters = self.state(&leader.name).into_iter().flat_map(|state| state.obstacles.rosters.values());
        let mut rosters =
            rosters.filter_map(|status| Some((status, Roster::from(status.record?)))).peekable();
        let quorum = self.reports.iter().find_map(|report| report.quorum.as_deref());
        if rosters.peek().is_some() {
            rosters.all(|(status, roster)| {
                let voting = left.iter().filter(|host| {
                    !status.abstaining.iter().any(|one| i64::from(*one) == i64::from(host.id))
                });
                let votes: NodeMask = voting.filter_map(|host| id(host)).collect();
                // Without quorum, a roster exists only where a fence replaces the peer's vote.
                roster.is_quorum(votes, id(lost).filter(|_| quorum.is_none()))
                    && !roster.holders.and(votes).is_empty()
            })
        } else {
            quorum.is_none_or(|quorum| has_drbd_quorum(quorum, &self.hosts, &left))
        }
    }

    fn since(&self, leader: &Host) -> Option<u64> {
        let history = self.state(&leader.name)?.history.as_ref()?;
        let missing = self
            .hosts
            .iter()
            .filter(|host| !self.reaches(leader, host) || host.has_disk && !self.is_current(leader, host));
        let of = |host: &&Host| {
            let state = self.state(&host.name).filter(|_| self.reaches(leader, host));
            // No time is recorded for blocks that are marked between two UpToDate disks.
            if state.is_some_and(is_up_to_date) {
                return None;
            }
            let disks = state.and_then(|state| state.history.as_ref());
            let of_disk = disks.and_then(|history| history.disks.values().map(|(_, since)| *since).max());
            // The leader may not have noticed the loss yet.
            let peer = || history.peers.get(&host.id.try_into().ok()?).filter(|peer| !peer.together);
            of_disk.or_else(|| Some(peer()?.since))
        };
        missing.filter_map(of).min()
    }

    fn member(&self, host: &Host, leader: Option<&Host>) -> Member {
        let seen = self
            .running()
            .filter(|(other, _)| self.reaches(other, host))
            .filter_map(|(other, _)| self.peer(other, host));
        let disk = match self.state(&host.name) {
            Some(state) => state.devices.iter().map(|device| device.disk_state).min(),
            None => seen.flat_map(|peer| &peer.peer_devices).map(|device| device.peer_disk_state).min(),
        };
        let unknown = if self.answered.contains(host.name.as_str()) { "Down" } else { "DUnknown" };
        Member {
            node: host.name.clone(),
            has_disk: host.has_disk,
            disk: disk.map_or_else(|| unknown.to_owned(), |disk| disk.to_string()),
            current: leader.is_some_and(|leader| self.is_current(leader, host)),
            // The leader's file may be from before the replica was added.
            lag: self.lag(leader.filter(|leader| self.peer(leader, host).is_some()).unwrap_or(host), host),
        }
    }

    fn pairs(&self) -> impl Iterator<Item = (&'r Host, &'r Host)> {
        self.hosts
            .iter()
            .flat_map(|one| self.hosts.iter().filter(|other| other.id != one.id).map(|other| (*one, *other)))
    }

    fn links(&self) -> Vec<Link> {
        // Two clients need no connection.
        let is_configured = |one: &Host, other: &Host| {
            self.reports
                .iter()
                .all(|report| own(report) != one.name || report.hosts.iter().any(|host| host.id == other.id))
        };
        let pairs = self.pairs().filter(|(one, other)| {
            one.id < other.id && is_configured(one, other) && is_configured(other, one)
        });
        pairs
            .filter_map(|(one, other)| {
                Some(Link {
                    nodes: [one.name.clone(), other.name.clone()],
                    connected: self.is_linked(one, other)?,
                })
            })
            .collect()
    }

    /// As the leader knows them, or else any node.
    fn scrubs(&self, leader: Option<&Host>) -> Vec<Summary> {
        let has_scrubs = |state: &ResourceStatus| state.devices.iter().any(|device| device.scrub.is_some());
        let nodes = self.running().filter(|(_, state)| has_scrubs(state));
        let Some((host, state)) =
            nodes.max_by_key(|(host, _)| leader.is_some_and(|leader| leader.id == host.id))
        else {
            return Vec::new();
        };
        let devices = state.devices.iter();
        devices
            .filter_map(|device| Some(Summary::on(&host.name, state, device, device.scrub.as_ref()?)))
            .collect()
    }

    fn resyncs(&self) -> Vec<Resync> {
        let of = |(from, to): (&Host, &Host)| {
            let devices = |one, other| self.peer(one, other).into_iter().flat_map(|peer| &peer.peer_devices);
            let target = devices(to, from).find(|one| one.replication_state == ReplicationState::SyncTarget);
            let device = target.or_else(|| {
                devices(from, to).find(|one| one.replication_state == ReplicationState::SyncSource)
            })?;
            let (done, all) = done_of_all(device).unwrap_or_default();
            let (percent, seconds_left) =
                ((done * 100).checked_div(all).unwrap_or(0), ms_left(device).map(|ms| ms / 1000));
            Some(Resync { from: from.name.clone(), to: to.name.clone(), percent, seconds_left })
        };
        self.pairs().filter_map(of).collect()
    }
}

fn can_serve(state: &ResourceStatus) -> bool {
    let is_deposed = state.obstacles.rosters.values().any(|roster| roster.deposed)
        || state.connections.iter().any(|peer| peer.waits_for.as_deref() == Some("own-demotion"));
    state.devices.iter().all(|device| device.quorum) && !state.suspended() && !is_deposed
}

/// Only replicas vote. Diskless nodes break a tie.
fn has_drbd_quorum(quorum: &str, all: &[&Host], left: &[&Host]) -> bool {
    let count = |hosts: &[&Host], has_disk| hosts.iter().filter(|host| host.has_disk == has_disk).count();
    let (replicas, of) = (count(left, true), count(all, true));
    match quorum {
        "majority" => replicas * 2 > of || replicas * 2 == of && count(left, false) * 2 > count(all, false),
        "all" => replicas == of,
        number => number.parse().is_ok_and(|needed: usize| replicas >= needed),
    }
}

impl Volume {
    /// `answered` are the nodes whose reports were asked for and have arrived.
    pub fn of(reports: &[&Resource], answered: &BTreeSet<&str>) -> Option<Self> {
        let name = reports.first()?.name.clone();
        let hosts: BTreeMap<&str, &Host> =
            reports.iter().flat_map(|report| &report.hosts).map(|host| (&*host.name, host)).collect();
        let evidence = Evidence { reports, answered, hosts: hosts.into_values().collect() };
        let (leader, links) = (evidence.leader(), evidence.links());
        let current = leader.map_or_default(|leader| evidence.current(leader));
        let members: Vec<Member> = evidence.hosts.iter().map(|host| evidence.member(host, leader)).collect();
        let copies = members.iter().filter(|member| member.has_disk && member.lag.is_none()).count();
        let trails =
            members.iter().any(|member| member.lag.is_some() && member.disk != DiskState::UpToDate.as_str());
        let primaries: Vec<&Host> =
            evidence.hosts.iter().copied().filter(|host| evidence.is_primary(host)).collect();
        let has_own_data =
            |(host, state): &(&Host, &ResourceStatus)| can_serve(state) && evidence.current_copies(host) > 0;
        let usable = || evidence.running().filter(has_own_data);
        // With the guarantee, a Primary that does not answer cannot write unless it reaches the one that does.
        let owner = usable().find(|(_, state)| state.role == Role::Primary && state.is_guaranteed());
        let serves = |host: &&Host| match evidence.state(&host.name) {
            Some(state) => has_own_data(&(host, state)),
            None => owner.is_none_or(|(owner, _)| evidence.reaches(owner, host)),
        };
        let serving: Vec<&Host> = primaries.iter().copied().filter(serves).collect();
        let refuses = |state: &ResourceStatus, host: &Host| {
            state.obstacles.unrelated.iter().any(|id| i64::from(*id) == i64::from(host.id))
        };
        let rivals = evidence.rivals();
        let is_split = rivals.is_some()
            || usable().any(|(_, state)| usable().any(|(other, _)| refuses(state, other)))
            || evidence.running().any(|(_, state)| state.connections.iter().any(|peer| peer.split_brain))
            || serving.iter().any(|one| serving.iter().any(|other| !evidence.reaches(one, other)));
        let abstains = evidence
            .running()
            .any(|(_, state)| state.obstacles.rosters.values().any(|roster| !roster.abstaining.is_empty()));
        let state = match leader {
            _ if is_split => State::SplitBrain,
            None if evidence.running().next().is_none() => State::Down,
            None => State::Unavailable,
            Some(_) if reports.iter().any(|report| report.is_half_written) => State::Unavailable,
            Some(_) if serving.is_empty() && !primaries.is_empty() => State::Unavailable,
            // After a live migration, the machine may run on either.
            Some(_)
                if serving.len() < primaries.len()
                    && reports.iter().any(|report| report.has_two_primaries) =>
            {
                State::Unavailable
            }
            Some(_)
                if current.len() < copies
                    || trails
                    || abstains
                    || links.iter().any(|link| !link.connected) =>
            {
                State::Degraded
            }
            Some(_) => State::Ok,
        };
        let is_needed = |lost: &&&Host| !leader.is_some_and(|leader| evidence.survives(leader, lost));
        let problems = reports.iter().flat_map(|report| {
            report
                .problems
                .iter()
                .map(|problem| NodeProblem { node: own(report).to_owned(), problem: problem.clone() })
        });
        let mut problems: Vec<NodeProblem> = problems.collect();
        problems.extend(rivals.map(|(holder, stray)| NodeProblem {
            node: stray.name.clone(),
            problem: problem::rival_site(&name, &holder.name),
        }));
        // A node that was down has missed the later attempts.
        let backups = reports.iter().filter_map(|report| Some((own(report), report.backup.as_ref()?)));
        let backup = backups
            .max_by_key(|(_, backup)| (backup.last_attempt, backup.last_verify, backup.damage_revision));
        problems.extend(backup.and_then(|(node, backup)| {
            Some(NodeProblem { node: node.to_owned(), problem: schedules::of_backup(&name, backup)? })
        }));
        problems.extend(backup.and_then(|(node, backup)| {
            let found = backup.disk_damage.as_ref()?;
            let problem = schedules::damaged_disk(&name, found, evidence.running().map(|(_, state)| state))?;
            // The name of the reporting node would blame a good disk.
            Some(NodeProblem { node: found.nodes.first().map_or(node, String::as_str).to_owned(), problem })
        }));
        // A new replica gets them at the end of its resync.
        let settled = reports.iter().filter(|report| current.iter().any(|host| host.name == own(report)));
        let differing = schedules::difference(
            &name,
            settled.filter_map(|report| Some((own(report), report.schedules.as_ref()?))),
        );
        // They differ for a while during a change of members. Between two running nodes, they may be why a link is down.
        let is_running = |node: &String| evidence.state(node).is_some();
        let are_apart = links.iter().any(|link| !link.connected && link.nodes.iter().all(is_running));
        let omits = |report: &&Resource| {
            evidence.hosts.iter().any(|host| report.hosts.iter().all(|known| known.id != host.id))
        };
        let is_unfinished = problems.iter().any(|one| one.problem.short == INTERRUPTED);
        let has_old_members = !is_unfinished && reports.iter().filter(|one| one.state.is_some()).any(omits);
        let checksums = reports
            .iter()
            .filter(|_| state == State::Ok || are_apart || has_old_members)
            .filter_map(|report| Some((own(report), report.checksum?)));
        let differing = differing.into_iter().chain(files::difference(&name, checksums));
        problems.extend(differing.map(|(node, problem)| NodeProblem { node: node.to_owned(), problem }));
        problems.sort_by_key(|one| std::cmp::Reverse(one.problem.level));
        let sizes = evidence.running().map(|(_, state)| {
            state.devices.iter().filter_map(|device| device.statistics).map(|one| one.size * 1024).sum()
        });
        Some(Self {
            health: match state {
                State::Ok if problems.iter().all(|one| one.problem.level < Level::Weak) => Health::Ok,
                State::Ok | State::Degraded => Health::Warning,
                State::Unavailable | State::SplitBrain | State::Down => Health::Critical,
            },
            size: sizes.max().filter(|size| *size > 0),
            in_use_on: primaries.iter().map(|host| host.name.clone()).collect(),
            current_copies: leader.map_or(0, |leader| evidence.current_copies(leader)),
            since: leader.and_then(|leader| evidence.since(leader)),
            guaranteed: evidence.is_guaranteed(leader),
            cannot_lose: evidence.hosts.iter().filter(is_needed).map(|host| host.name.clone()).collect(),
            members,
            resyncs: evidence.resyncs(),
            scrubs: evidence.scrubs(leader),
            backup: backup.map(|(_, backup)| backup.clone()),
            name,
            state,
            copies,
            links,
            problems,
        })
    }

    /// Whether it has all its copies, votes and links.
    pub fn is_whole(&self) -> bool {
        self.state == State::Ok
    }

    /// As `1 of 2 since 14:02`.
    pub fn redundancy(&self) -> String {
        let since =
            self.since.filter(|_| self.current_copies < self.copies).and_then(palisade_ui::text::moment);
        format!(
            "{} of {}{}",
            self.current_copies,
            self.copies,
            since.map_or_default(|at| format!(" since {at}"))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_control::{DeviceStatus, PeerDeviceStatus};

    const NAMES: [&str; 3] = ["alice", "bob", "charlie"];

    /// A healthy node of two replicas and a tiebreaker. alice is Primary.
    fn healthy(own: usize) -> Resource {
        let host = |id: usize| Host { name: NAMES[id].to_owned(), id: id as u32, has_disk: id < 2 };
        let disk = |id| if id < 2 { DiskState::UpToDate } else { DiskState::Diskless };
        let role = |id| if id == 0 { Role::Primary } else { Role::Secondary };
        let peers = || (0..3).filter(|id| *id != own);
        let mut state = ResourceStatus::new("web".to_owned(), own as i32, role(own));
        state.devices.push(DeviceStatus::new(0, 100, disk(own)));
        state.connections.extend(peers().map(|id| ConnectionStatus {
            peer_devices: vec![PeerDeviceStatus::new(0, ReplicationState::Established, disk(id))],
            ..ConnectionStatus::new(id as i32, NAMES[id].to_owned(), ConnectionState::Connected, role(id))
        }));
        let hosts = std::iter::once(own).chain(peers()).map(host).collect();
        Resource {
            backup: None,
            is_half_written: false,
            has_two_primaries: false,
            schedules: None,
            checksum: None,
            name: "web".to_owned(),
            hosts,
            quorum: Some("majority".to_owned()),
            state: Some(state),
            problems: Vec::new(),
        }
    }

    #[test]
    fn the_last_scrub_is_shown_with_its_age_and_what_it_found() {
        use palisade_control::{ScrubPass, ScrubRepairs, ScrubStatus};
        let shown = |change: fn(&mut ScrubStatus)| {
            let (mut report, mut scrub) = (healthy(0), ScrubStatus::default());
            let finished = palisade_os::clock::unix_seconds() - 3 * 3600;
            scrub.progress.last = Some(ScrubPass { finished, ..ScrubPass::default() });
            change(&mut scrub);
            report.state.as_mut().unwrap().devices[0].scrub = Some(Box::new(scrub));
            let volume = Volume::of(&[&report], &["alice"].into()).unwrap();
            assert_eq!(serde_json::to_value(&volume).unwrap()["scrubs"][0]["verified"], finished);
            volume.scrubs[0].to_string()
        };
        assert_eq!(shown(|_| {}), "verified 3 h ago, equal");
        let damaged = shown(|scrub| {
            scrub.progress.repaired.insert(1, ScrubRepairs::default());
            scrub.progress.undecided.insert(0);
        });
        assert_eq!(damaged, "verified 3 h ago, repaired on bob, 1 MiB undecided");
    }

    #[test]
    fn an_unavailable_volume_keeps_the_guarantee() {
        use palisade_control::Guarantee;
        for (guarantee, expected) in [(Guarantee::InForce, true), (Guarantee::Waiting, false)] {
            let mut report = healthy(0);
            let device = &mut report.state.as_mut().unwrap().devices[0];
            (device.quorum, device.guarantee) = (false, Some(guarantee));
            let volume = Volume::of(&[&report], &["alice"].into()).unwrap();
            assert_eq!((volume.state, volume.guaranteed), (State::Unavailable, expected));
        }
    }

    #[test]
    fn marked_blocks_do_not_date_from_an_earlier_outage() {
        let mut reports = [0, 1].map(healthy);
        for state in reports.iter_mut().filter_map(|report| report.state.as_mut()) {
            lose(state, 2);
            state.connections[0].peer_devices[0].out_of_sync = 4;
            let history = r#"{"peers": {"2": {"since": 90}}, "disks": {"0": ["UpToDate", 7]}}"#;
            state.history = serde_json::from_str(history).unwrap();
        }
        let volume = Volume::of(&reports.each_ref(), &["alice", "bob"].into()).unwrap();
        assert_eq!((volume.current_copies, volume.since), (1, Some(90)));
    }

    #[test]
    fn a_loss_does_not_date_from_the_last_connection() {
        let mut report = healthy(0);
        let state = report.state.as_mut().unwrap();
        lose(state, 1);
        state.history = serde_json::from_str(r#"{"peers": {"1": {"together": true, "since": 90}}}"#).unwrap();
        let volume = Volume::of(&[&report], &["alice"].into()).unwrap();
        assert_eq!((volume.current_copies, volume.since), (1, None));
    }

    fn judged(
        answering: &[usize],
        change: impl Fn(usize, &mut ResourceStatus),
    ) -> (State, usize, Vec<String>) {
        let mut reports: Vec<Resource> = answering.iter().copied().map(healthy).collect();
        reports
            .iter_mut()
            .zip(answering)
            .for_each(|(report, id)| change(*id, report.state.as_mut().unwrap()));
        let answered = answering.iter().map(|id| NAMES[*id]).collect();
        let volume = Volume::of(&reports.iter().collect::<Vec<_>>(), &answered).unwrap();
        (volume.state, volume.current_copies, volume.cannot_lose)
    }

    fn lose(state: &mut ResourceStatus, id: i32) {
        let peers = state.connections.iter_mut().filter(|peer| peer.peer_node_id == id);
        peers.for_each(|peer| peer.connection_state = ConnectionState::Connecting);
    }

    #[test]
    fn a_missing_copy_or_vote_shows_what_else_must_not_fail() {
        assert_eq!(judged(&[0, 1, 2], |_, _| {}), (State::Ok, 2, vec![]));
        let needed = |names: [&str; 2]| names.map(str::to_owned).to_vec();
        assert_eq!(
            judged(&[0, 2], |_, state| lose(state, 1)),
            (State::Degraded, 1, needed(["alice", "charlie"]))
        );
        assert_eq!(
            judged(&[0, 1], |_, state| lose(state, 2)),
            (State::Degraded, 2, needed(["alice", "bob"]))
        );
    }

    #[test]
    fn two_nodes_that_cannot_reach_each_other_need_the_third() {
        let (_, _, needed) = judged(&[1, 2], |id, state| {
            if id == 2 {
                lose(state, 0);
            }
        });
        assert_eq!(needed, ["bob"]);
    }

    #[test]
    fn the_last_copies_of_two_volumes_may_be_on_different_nodes() {
        let (state, copies, _) = judged(&[0, 1, 2], |own, state| {
            let disk = |id, volume: u16| {
                if id == i32::from(volume) { DiskState::UpToDate } else { DiskState::Diskless }
            };
            state.devices =
                [0, 1].map(|volume| DeviceStatus::new(volume, 100, disk(own as i32, volume))).into();
            for peer in &mut state.connections {
                let of = |volume| {
                    PeerDeviceStatus::new(
                        volume,
                        ReplicationState::Established,
                        disk(peer.peer_node_id, volume),
                    )
                };
                peer.peer_devices = [0, 1].map(of).into();
            }
        });
        assert_eq!((state, copies), (State::Degraded, 1));
    }

    #[test]
    fn the_worse_report_counts() {
        let only_on_bob = |change: fn(&mut ResourceStatus)| {
            let (state, current, _) = judged(&[0, 1, 2], |id, state| {
                if id == 1 {
                    change(state);
                }
            });
            (state, current)
        };
        assert_eq!(only_on_bob(|state| lose(state, 0)), (State::Degraded, 1));
        assert_eq!(
            only_on_bob(|state| state.devices[0].disk_state = DiskState::Failed),
            (State::Degraded, 1)
        );
        assert_eq!(only_on_bob(|state| state.connections[0].split_brain = true).0, State::SplitBrain);
        assert_eq!(only_on_bob(|state| state.obstacles.unrelated = vec![0]).0, State::SplitBrain);
        assert_eq!(judged(&[0], |_, state| state.connections[0].peer_devices[0].out_of_sync = 4).1, 1);
    }

    #[test]
    fn of_two_disconnected_copies_the_one_with_unsent_writes_is_current() {
        for ahead in [0, 1] {
            let (_, current, needed) = judged(&[0, 1], |id, state| {
                state.role = Role::Secondary;
                lose(state, 1 - id as i32);
                state.connections[0].peer_devices[0].out_of_sync = if id == ahead { 4 } else { 0 };
            });
            assert!(current == 1 && needed.contains(&NAMES[ahead].to_owned()), "{needed:?}");
            assert!(!needed.contains(&NAMES[1 - ahead].to_owned()), "{needed:?}");
        }
    }

    #[test]
    fn a_primary_that_is_being_resynced_is_available() {
        let (state, current, needed) = judged(&[0, 1, 2], |id, state| {
            let peer = &mut state.connections[0].peer_devices[0];
            if id == 0 {
                (peer.replication_state, peer.out_of_sync) = (ReplicationState::SyncTarget, 4);
                state.devices[0].disk_state = DiskState::Inconsistent;
            } else {
                peer.peer_disk_state = DiskState::Inconsistent;
            }
        });
        assert_eq!((state, current), (State::Degraded, 1));
        assert!(needed.contains(&"bob".to_owned()), "{needed:?}");
    }

    #[test]
    fn a_second_primary_that_cannot_write_counts_only_with_live_migration() {
        for (has_two_primaries, expected) in [(false, State::Degraded), (true, State::Unavailable)] {
            let mut reports = [0, 1, 2].map(|id| Resource { has_two_primaries, ..healthy(id) });
            for id in [0, 1] {
                let state = reports[id].state.as_mut().unwrap();
                (state.role, state.devices[0].quorum) = (Role::Primary, id == 0);
                lose(state, 1 - id as i32);
            }
            assert_eq!(Volume::of(&reports.each_ref(), &NAMES.into()).unwrap().state, expected);
        }
    }

    #[test]
    fn a_primary_that_is_cut_off_from_the_owner_is_no_split_brain() {
        let mut reports = [0, 2].map(|id| Resource { has_two_primaries: true, ..healthy(id) });
        let alice = reports[0].state.as_mut().unwrap();
        alice.devices[0].guarantee = Some(palisade_control::Guarantee::InForce);
        lose(alice, 1);
        reports[1].state.as_mut().unwrap().connections[1].peer_role = Role::Primary;
        let volume = Volume::of(&reports.each_ref(), &["alice", "charlie"].into()).unwrap();
        assert_eq!(volume.state, State::Unavailable);
    }

    #[test]
    fn different_files_are_reported_when_they_may_keep_two_nodes_apart() {
        let mut reports = [0, 1].map(|id| Resource { checksum: Some(id as u32), ..healthy(id) });
        for id in [0, 1] {
            lose(reports[id].state.as_mut().unwrap(), 1 - id as i32);
        }
        let volume = Volume::of(&reports.each_ref(), &["alice", "bob"].into()).unwrap();
        assert!(volume.problems.iter().any(|one| one.problem.text.contains("differs between alice and bob")));
    }

    #[test]
    fn a_file_from_before_a_node_was_added_is_reported_on_the_node_that_has_it() {
        let mut reports = [0, 1, 2].map(|id| Resource { checksum: Some(u32::from(id == 0)), ..healthy(id) });
        reports[0].hosts.retain(|host| host.id != 2);
        reports[0].state.as_mut().unwrap().connections.retain(|peer| peer.peer_node_id != 2);
        reports[1].state.as_mut().unwrap().devices[0].disk_state = DiskState::Outdated;
        let volume = Volume::of(&reports.each_ref(), &NAMES.into()).unwrap();
        let found = volume.problems.iter().find(|one| one.problem.short == files::DIFFER).unwrap();
        assert!(
            found.node == "alice" && found.problem.remedy[0].contains("--keep bob"),
            "{:?}",
            found.problem
        );
    }

    #[test]
    fn an_old_file_on_any_node_leaves_one_volume() {
        for (old, omitted) in [(0, 1), (1, 0), (2, 0), (0, 2)] {
            let mut reports =
                [0, 1, 2].map(|id| Report { resources: vec![healthy(id)], ..Report::default() });
            reports[old].resources[0].hosts.retain(|host| host.id != omitted);
            assert_eq!(all(&NAMES.into_iter().zip(&reports).collect()).len(), 1, "{old} omits {omitted}");
            let pair = [old, omitted as usize].map(|id| (NAMES[id], &reports[id]));
            assert_eq!(all(&pair.into()).len(), 1, "{old} omits {omitted}, and the third node is silent");
        }
    }

    #[test]
    fn an_asynchronous_replica_does_not_make_a_volume_without_quorum_available() {
        let without_quorum = |id, state: &mut ResourceStatus| {
            let lags = vec![LagStatus { node: 2, ..LagStatus::default() }];
            state.obstacles.rosters.insert(0, palisade_control::RosterStatus { lags, ..Default::default() });
            (state.role, state.devices[0].quorum) = (Role::Secondary, id == 2);
            state.connections.iter_mut().for_each(|peer| peer.peer_role = Role::Secondary);
        };
        assert_eq!(judged(&[0, 1, 2], without_quorum).0, State::Unavailable);
        assert_ne!(judged(&[2], without_quorum).0, State::Unavailable);
    }

    #[test]
    fn a_primary_that_cannot_write_is_unavailable_and_two_that_can_are_split() {
        assert_eq!(judged(&[0, 1, 2], |id, state| state.devices[0].quorum = id != 0).0, State::Unavailable);
        let split = |id, state: &mut ResourceStatus| {
            state.role = Role::Primary;
            lose(state, 1 - id as i32);
        };
        assert_eq!(judged(&[0, 1], split).0, State::SplitBrain);
    }
}
