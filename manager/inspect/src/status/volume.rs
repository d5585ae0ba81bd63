//! Describes a volume from the reports of its nodes. [`palisade_plan::health`] judges its copies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use palisade_control::render::{done_of_all, ms_left};
use palisade_control::{ConnectionStatus, DiskState, LagStatus, ReplicationState, ResourceStatus, Role};
use palisade_node::backup::record;
use palisade_node::state::{is_connected, is_up_to_date};
use palisade_plan::health::{self, Member as Node};
use palisade_roster::Roster;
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
    health: health::Health<'r>,
}

/// The worst lag among the volumes of `host`, as `from` knows it.
fn lag_of(from: Node<'_>, host: Node<'_>) -> Option<LagStatus> {
    let lags = from.state?.lags().filter(|lag| host.has_id(lag.node));
    let worst = *lags.max_by_key(|lag| (lag.seconds.is_none(), lag.seconds, lag.bytes))?;
    let has_image = |state: &ResourceStatus| state.devices.iter().all(|device| has_image(state, device));
    Some(match host.state {
        Some(state) if lag::own(state).is_some_and(|own| own.restored) => {
            LagStatus { node: worst.node, restored: true, ..LagStatus::default() }
        }
        Some(state) if !has_image(state) => LagStatus { seconds: None, complete_at: None, ..worst },
        Some(state) if !from.reaches(host) => lag::while_apart(worst, lag::own(state)),
        _ => worst,
    })
}

impl<'r> Evidence<'r> {
    fn new(reports: &'r [&'r Resource], answered: &BTreeSet<&str>) -> Self {
        let hosts: BTreeMap<&str, &'r Host> =
            reports.iter().flat_map(|report| &report.hosts).map(|host| (&*host.name, host)).collect();
        let node = |host: &'r Host| {
            let report = reports.iter().find(|report| own(report) == host.name);
            let mut problems = report.into_iter().flat_map(|report| &report.problems);
            Node {
                name: &host.name,
                id: host.id,
                has_disk: host.has_disk,
                has_answered: answered.contains(host.name.as_str()),
                state: report.and_then(|report| report.state.as_ref()),
                has_lost_disk: problems.any(|problem| pools::LOST.contains(&&*problem.short)),
            }
        };
        let quorum = reports.iter().find_map(|report| report.quorum.as_deref());
        Self { reports, health: health::health(hosts.into_values().map(node).collect(), quorum) }
    }

    fn hosts(&self) -> impl Iterator<Item = Node<'r>> {
        self.health.members.iter().copied()
    }

    /// A volume that no node can serve still has the guarantee: that may be why it is unavailable.
    fn is_guaranteed(&self) -> bool {
        let counts =
            |(host, _): &(Node<'r>, _)| self.health.leader.is_none_or(|leader| leader.name == host.name);
        let mut states = self.health.running().filter(counts).map(|(_, state)| state).peekable();
        states.peek().is_some() && states.all(ResourceStatus::is_guaranteed)
    }

    /// See [`are_rivals`].
    fn rivals(&self) -> Option<(Node<'r>, Node<'r>)> {
        self.pairs().find(|(one, other)| {
            one.state.zip(other.state).is_some_and(|(one, other)| are_rivals(one, other))
        })
    }

    /// The connections to a node, as its peers report them.
    fn seen(&self, host: Node<'r>) -> impl Iterator<Item = &'r ConnectionStatus> {
        self.hosts().filter(move |other| other.reaches(host)).filter_map(move |other| other.peer(host))
    }

    fn is_primary(&self, host: Node<'r>) -> bool {
        match host.state {
            Some(state) => state.role == Role::Primary,
            None => self.seen(host).any(|peer| peer.peer_role == Role::Primary),
        }
    }

    fn since(&self) -> Option<u64> {
        let leader = self.health.leader?;
        let history = leader.state?.history.as_ref()?;
        let missing = self
            .hosts()
            .filter(|host| !leader.reaches(*host) || host.has_disk && !self.health.is_current(host.name));
        let of = |host: Node<'r>| {
            let state = host.state.filter(|_| leader.reaches(host));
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

    fn member(&self, host: Node<'r>) -> Member {
        let disk = match host.state {
            Some(state) => state.devices.iter().map(|device| device.disk_state).min(),
            None => {
                self.seen(host).flat_map(|peer| &peer.peer_devices).map(|device| device.peer_disk_state).min()
            }
        };
        let unknown = if host.has_answered { "Down" } else { "DUnknown" };
        Member {
            node: host.name.to_owned(),
            has_disk: host.has_disk,
            disk: disk.map_or_else(|| unknown.to_owned(), |disk| disk.to_string()),
            current: self.health.is_current(host.name),
            // The leader's file may be from before the replica was added.
            lag: lag_of(
                self.health.leader.filter(|leader| leader.peer(host).is_some()).unwrap_or(host),
                host,
            ),
        }
    }

    fn pairs(&self) -> impl Iterator<Item = (Node<'r>, Node<'r>)> {
        self.hosts().flat_map(|one| {
            self.hosts().filter(move |other| other.id != one.id).map(move |other| (one, other))
        })
    }

    fn links(&self) -> Vec<Link> {
        // Two clients need no connection.
        let is_configured = |one: &Node<'r>, other: &Node<'r>| {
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
                    nodes: [one.name, other.name].map(str::to_owned),
                    connected: one.is_linked(other)?,
                })
            })
            .collect()
    }

    /// As the leader knows them, or else any node.
    fn scrubs(&self) -> Vec<Summary> {
        let has_scrubs = |state: &ResourceStatus| state.devices.iter().any(|device| device.scrub.is_some());
        let nodes = self.health.running().filter(|(_, state)| has_scrubs(state));
        let Some((host, state)) =
            nodes.max_by_key(|(host, _)| self.health.leader.is_some_and(|leader| leader.id == host.id))
        else {
            return Vec::new();
        };
        let devices = state.devices.iter();
        devices
            .filter_map(|device| Some(Summary::on(host.name, state, device, device.scrub.as_ref()?)))
            .collect()
    }

    fn resyncs(&self) -> Vec<Resync> {
        let of = |(from, to): (Node<'r>, Node<'r>)| {
            let devices =
                |one: Node<'r>, other| one.peer(other).into_iter().flat_map(|peer| &peer.peer_devices);
            let target = devices(to, from).find(|one| one.replication_state == ReplicationState::SyncTarget);
            let device = target.or_else(|| {
                devices(from, to).find(|one| one.replication_state == ReplicationState::SyncSource)
            })?;
            let (done, all) = done_of_all(device).unwrap_or_default();
            let (percent, seconds_left) =
                ((done * 100).checked_div(all).unwrap_or(0), ms_left(device).map(|ms| ms / 1000));
            Some(Resync { from: from.name.to_owned(), to: to.name.to_owned(), percent, seconds_left })
        };
        self.pairs().filter_map(of).collect()
    }
}

impl Volume {
    /// `answered` are the nodes whose reports were asked for and have arrived.
    pub fn of(reports: &[&Resource], answered: &BTreeSet<&str>) -> Option<Self> {
        let name = reports.first()?.name.clone();
        let evidence = Evidence::new(reports, answered);
        let (health, links) = (&evidence.health, evidence.links());
        let members: Vec<Member> = evidence.hosts().map(|host| evidence.member(host)).collect();
        let current =
            Vec::from_iter(members.iter().filter(|member| member.current).map(|member| &member.node));
        let copies = members.iter().filter(|member| member.has_disk && member.lag.is_none()).count();
        let trails =
            members.iter().any(|member| member.lag.is_some() && member.disk != DiskState::UpToDate.as_str());
        let primaries = Vec::from_iter(evidence.hosts().filter(|host| evidence.is_primary(*host)));
        let usable = || health.running().filter(|(host, _)| health.can_serve(*host));
        // With the guarantee, a Primary that does not answer cannot write unless it reaches the one that does.
        let owner = usable().find(|(_, state)| state.role == Role::Primary && state.is_guaranteed());
        let serving = Vec::from_iter(primaries.iter().copied().filter(|host| match host.state {
            Some(_) => health.can_serve(*host),
            None => owner.is_none_or(|(owner, _)| owner.reaches(*host)),
        }));
        let refuses = |state: &ResourceStatus, host: Node<'_>| {
            state.obstacles.unrelated.iter().any(|id| host.has_id(*id))
        };
        let rivals = evidence.rivals();
        let is_split = rivals.is_some()
            || usable().any(|(_, state)| usable().any(|(other, _)| refuses(state, other)))
            || health.running().any(|(_, state)| state.connections.iter().any(|peer| peer.split_brain))
            || serving.iter().any(|one| serving.iter().any(|other| !one.reaches(*other)));
        let abstains = health
            .running()
            .any(|(_, state)| state.obstacles.rosters.values().any(|roster| !roster.abstaining.is_empty()));
        let state = match health.leader {
            _ if is_split => State::SplitBrain,
            None if health.running().next().is_none() => State::Down,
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
        let problems = reports.iter().flat_map(|report| {
            report
                .problems
                .iter()
                .map(|problem| NodeProblem { node: own(report).to_owned(), problem: problem.clone() })
        });
        let mut problems: Vec<NodeProblem> = problems.collect();
        problems.extend(rivals.map(|(holder, stray)| NodeProblem {
            node: stray.name.to_owned(),
            problem: problem::rival_site(&name, holder.name),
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
            let problem = schedules::damaged_disk(&name, found, health.running().map(|(_, state)| state))?;
            // The name of the reporting node would blame a good disk.
            Some(NodeProblem { node: found.nodes.first().map_or(node, String::as_str).to_owned(), problem })
        }));
        // A new replica gets them at the end of its resync.
        let settled = reports.iter().filter(|report| current.iter().any(|node| *node == own(report)));
        let differing = schedules::difference(
            &name,
            settled.filter_map(|report| Some((own(report), report.schedules.as_ref()?))),
        );
        // They differ for a while during a change of members. Between two running nodes, they may be why a link is down.
        let is_running = |node: &String| health.member(node).is_some_and(|host| host.state.is_some());
        let are_apart = links.iter().any(|link| !link.connected && link.nodes.iter().all(is_running));
        let omits = |report: &&Resource| {
            evidence.hosts().any(|host| report.hosts.iter().all(|known| known.id != host.id))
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
        let sizes = health.running().map(|(_, state)| {
            state.devices.iter().filter_map(|device| device.statistics).map(|one| one.size * 1024).sum()
        });
        Some(Self {
            health: match state {
                State::Ok if problems.iter().all(|one| one.problem.level < Level::Weak) => Health::Ok,
                State::Ok | State::Degraded => Health::Warning,
                State::Unavailable | State::SplitBrain | State::Down => Health::Critical,
            },
            size: sizes.max().filter(|size| *size > 0),
            in_use_on: primaries.iter().map(|host| host.name.to_owned()).collect(),
            current_copies: health.current_copies(),
            since: evidence.since(),
            guaranteed: evidence.is_guaranteed(),
            cannot_lose: evidence
                .hosts()
                .filter(|host| !health.survives(host.name))
                .map(|host| host.name.to_owned())
                .collect(),
            members,
            resyncs: evidence.resyncs(),
            scrubs: evidence.scrubs(),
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
    use palisade_control::{ConnectionState, DeviceStatus, PeerDeviceStatus};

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
