//! Finds the pairs of nodes whose data has diverged, and the changes on each side.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow, ensure};
use palisade_conf::{Config, FileSource, HostKind, hostnames_equal};
use palisade_control::{
    ConnectionState, ConnectionStatus, DiskState, PeerDeviceStatus, ReplicationState, Term,
};
use palisade_node::message::Task;
use palisade_node::split_brain::{Run, Side};
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::operation;
use palisade_ui::Errors;
use serde::Serialize;

/// Sessions with the nodes of a resource, and their reports.
pub struct Sides {
    pub nodes: Nodes,
    pub reports: Vec<(String, Side)>,
    /// The errors of the nodes that did not report.
    pub errors: Errors,
}

/// What one side of a split brain wrote while disconnected.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct SideChanges {
    pub node: String,
    /// Since when it is alone, in seconds since 1970; absent if the node does not know.
    pub since: Option<u64>,
    /// When it was Primary meanwhile.
    pub primary: Vec<Term>,
    /// A disk is Inconsistent: the node has begun to discard its data, and the resync was interrupted.
    pub inconsistent: bool,
    /// The rosters have forked. That may have happened before the nodes were last connected.
    pub forked: bool,
    /// Empty if the node does not answer.
    pub volumes: Vec<VolumeChanges>,
}

/// What changed on a volume of one side.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct VolumeChanges {
    pub volume: u16,
    /// Start and length of each run, in sectors.
    #[serde(skip)]
    pub runs: Vec<Run>,
    pub bytes: u64,
    /// Of these the other side changed as well.
    pub both: u64,
    /// Files that lie there; absent if nobody can tell.
    pub files: Option<Vec<String>>,
    /// Why there are no files, or not all.
    pub remark: Option<String>,
}

/// Two nodes whose data has diverged.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Divergence {
    pub sides: [SideChanges; 2],
}

impl Sides {
    /// Asks all nodes that the configuration of this one names.
    pub fn collect(name: &str, what: &str) -> Result<Self> {
        let hosts = hosts(name)?;
        let holder = operation::Holder::new(&format!("volume split-brain {what} {name}")).of(&[name]);
        let (nodes, mut errors) = Nodes::reach(&hosts, &holder);
        let mut reports = Vec::new();
        for node in &nodes.sessions {
            match node.request::<Side>(&Task::SplitBrainInfo { name: name.to_owned() }) {
                Ok(side) => reports.push((node.name.clone(), side)),
                Err(why) => errors.push(why),
            }
        }
        if reports.is_empty() { Err(errors.into()) } else { Ok(Self { nodes, reports, errors }) }
    }

    /// The pairs of nodes that are divided, as either of them says.
    pub fn divergences(&self) -> Vec<Divergence> {
        let mut found = Vec::new();
        for (at, (first, one)) in self.reports.iter().enumerate() {
            for (second, other) in &self.reports[at + 1..] {
                let (there, back) = (one.towards(second), other.towards(first));
                if [there, back].into_iter().flatten().any(|connection| connection.split_brain) {
                    found.push(Divergence::of([(first, one, there), (second, other, back)]));
                }
            }
            // Of a node that tells nothing itself, this one may know that it is divided from it.
            let is_silent = |name: &str| self.report(name).is_none();
            let lost = one.state.connections.iter().filter(|peer| peer.split_brain && is_silent(&peer.name));
            found.extend(lost.map(|peer| {
                let unknown = SideChanges { node: peer.name.clone(), ..SideChanges::default() };
                Divergence { sides: [SideChanges::of(first, one, Some(peer)), unknown] }
            }));
        }
        found
    }

    /// What to say if [`Self::divergences`] is empty.
    pub fn nothing_detected(&self, name: &str) -> String {
        if let Some((node, _)) =
            self.reports.iter().find(|(_, side)| !side.state.obstacles.unrelated.is_empty())
        {
            return format!(
                "{name}: the data on {node} is unrelated to that of a peer; see 'palisade explain {name}' there"
            );
        }
        let mut peers = self.reports.iter().flat_map(|(_, side)| &side.state.connections);
        if peers.all(|peer| peer.connection_state == ConnectionState::Connected) {
            return format!("{name}: no split brain detected");
        }
        format!(
            "{name}: no split brain detected, but nodes detect one only when they connect; see 'palisade explain {name}'"
        )
    }

    /// `None` if the node did not report.
    pub fn report(&self, name: &str) -> Option<&Side> {
        self.reports.iter().find(|(node, _)| hostnames_equal(node, name)).map(|(_, side)| side)
    }

    /// Whether `node` reports a connection to `peer`.
    pub fn are_connected(&self, node: &str, peer: &str) -> bool {
        let connection = self.report(node).and_then(|side| side.towards(peer));
        connection.is_some_and(|connection| connection.connection_state == ConnectionState::Connected)
    }

    /// Whether the two are connected, and equal or resyncing. Diverged nodes can stay connected, with blocks that are marked
    /// and not resynced, while one of them has a Primary as its neighbour.
    pub fn are_replicating(&self, one: &str, other: &str) -> bool {
        let is_stalled = |device: &PeerDeviceStatus| {
            device.replication_state == ReplicationState::Established
                && device.peer_disk_state != DiskState::Diskless
                && device.out_of_sync > 0
        };
        let views = [(one, other), (other, one)].map(|(node, peer)| self.report(node)?.towards(peer));
        self.are_connected(one, other)
            && !views.into_iter().flatten().flat_map(|view| &view.peer_devices).any(is_stalled)
    }

    pub fn is_merging(&self) -> bool {
        self.reports.iter().any(|(_, side)| side.is_merging)
    }

    pub fn node(&self, name: &str) -> Result<&Node> {
        self.nodes.get(name)
    }
}

impl Divergence {
    /// The side that has to be kept, because only the other is Inconsistent.
    pub fn only_usable(&self) -> Option<&SideChanges> {
        let [one, other] = &self.sides;
        (one.inconsistent != other.inconsistent).then_some(if one.inconsistent { other } else { one })
    }

    fn of(sides: [(&String, &Side, Option<&ConnectionStatus>); 2]) -> Self {
        let mut sides = sides.map(|(name, side, peer)| SideChanges::of(name, side, peer));
        let [one, other] = &mut sides;
        for volume in &mut one.volumes {
            let Some(same) = other.volumes.iter_mut().find(|same| same.volume == volume.volume) else {
                continue;
            };
            volume.both = common(&volume.runs, &same.runs) * 512;
            same.both = volume.both;
        }
        Self { sides }
    }
}

impl SideChanges {
    fn of(name: &str, side: &Side, peer: Option<&ConnectionStatus>) -> Self {
        let id = peer.map(|peer| peer.peer_node_id);
        let history = side.state.history.as_ref();
        let forked = side
            .state
            .obstacles
            .rosters
            .values()
            .any(|roster| id.is_some_and(|id| roster.diverged.contains(&id)));
        let since = id.and_then(|id| Some(history?.peers.get(&id)?.since));
        let terms = history.iter().flat_map(|history| &history.primary);
        let meanwhile =
            |term: &&Term| forked || term.until.is_none_or(|until| since.is_none_or(|since| until >= since));
        // The engine has counted all changes, also those beyond the runs that a node tells.
        let out_of_sync = |volume| {
            let devices = peer.into_iter().flat_map(|peer| &peer.peer_devices);
            devices.filter(|device| device.volume == volume).map(|device| device.out_of_sync).sum::<u64>()
        };
        let changed = side.changed.iter().filter(|changed| Some(changed.peer) == id);
        Self {
            node: name.to_owned(),
            since,
            forked,
            inconsistent: side
                .state
                .devices
                .iter()
                .any(|device| device.disk_state == DiskState::Inconsistent),
            primary: terms.filter(meanwhile).cloned().collect(),
            volumes: changed
                .map(|changed| VolumeChanges {
                    volume: changed.volume,
                    bytes: out_of_sync(changed.volume) * 1024,
                    runs: changed.runs.clone(),
                    remark: changed.is_cut.then(|| "too many changes to list".to_owned()),
                    ..VolumeChanges::default()
                })
                .collect(),
        }
    }
}

/// All nodes of a resource, as the configuration of this one names them.
pub fn hosts(name: &str) -> Result<BTreeSet<String>> {
    let none = || anyhow!("resource '{name}' is not configured on this node");
    let file = palisade_conf::default_file("/etc", &FileSource).ok_or_else(none)?;
    let config = Config::load(&file, &FileSource)?;
    let resource = config.resource(name).ok_or_else(none)?;
    let names = resource.body.hosts.iter().filter_map(|host| match &host.kind {
        HostKind::On(names) => names.first().map(ToString::to_string),
        _ => None,
    });
    let names: BTreeSet<String> = names.collect();
    ensure!(
        names.len() > 1,
        "'{name}' has fewer than two 'on' sections; resolve the split brain manually (see operate.md)"
    );
    Ok(names)
}

/// Sectors that are in both.
fn common(one: &[Run], other: &[Run]) -> u64 {
    let (mut one, mut other) = (one.iter().peekable(), other.iter().peekable());
    let mut sum = 0;
    while let (Some(&&(a, a_len)), Some(&&(b, b_len))) = (one.peek(), other.peek()) {
        let (a_end, b_end) = (a + a_len, b + b_len);
        sum += a_end.min(b_end).saturating_sub(a.max(b));
        if a_end < b_end {
            one.next()
        } else {
            other.next()
        };
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_both_changed_is_counted_once() {
        assert_eq!(common(&[(0, 8), (16, 8), (100, 50)], &[(4, 16), (99, 2), (140, 100)]), 4 + 4 + 1 + 10);
        assert_eq!(common(&[(0, 8)], &[]), 0);
    }

    #[test]
    fn a_division_needs_the_word_of_one_side_only() {
        let side = |peer: &str, id: i32, split: bool| {
            let text = format!(
                r#"{{"state": {{"name": "r0", "role": "Primary", "history": {{"peers": {{"{id}": {{"since": 100}}}},
                    "primary": [{{"from": 1, "until": 99}}, {{"from": 50, "until": 150}}, {{"from": 200}}]}}, "connections": [
                    {{"peer-node-id": {id}, "name": "{peer}", "connection-state": "StandAlone", "peer-role": "Unknown",
                    "split-brain": {split}, "peer_devices": [{{"volume": 0, "replication-state": "Off",
                    "peer-disk-state": "DUnknown", "out-of-sync": 8}}]}}]}}, "changed": [{{"peer": {id}, "volume": 0, "runs": [[0, 16]],
                    "is_cut": false}}], "used": [], "copies": []}}"#
            );
            serde_json::from_str::<Side>(&text).unwrap()
        };
        let sides = |split| Sides {
            nodes: Nodes::default(),
            reports: vec![("alice".into(), side("bob", 1, split)), ("bob".into(), side("alice", 0, false))],
            errors: Errors::default(),
        };
        assert_eq!(sides(false).divergences(), []);
        let [divergence] = &sides(true).divergences()[..] else { panic!() };
        let alice = &divergence.sides[0];
        assert_eq!((alice.since, alice.primary.len()), (Some(100), 2));
        assert_eq!((alice.volumes[0].bytes, alice.volumes[0].both), (8192, 8192));

        let mut alone = sides(true);
        alone.reports.pop();
        let [divergence] = &alone.divergences()[..] else { panic!() };
        assert_eq!((divergence.sides[1].node.as_str(), divergence.sides[1].volumes.len()), ("bob", 0));
    }
}
