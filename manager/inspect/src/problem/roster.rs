//! What the roster knows about a volume that cannot be used, or that has fewer votes than it seems to.

use palisade_control::{ConnectionStatus, DeviceStatus, DiskState, Role, RosterStatus};

use super::{Diagnosis, Level, Problem, is_connected, is_given_up, names, problem};

/// A volume with a roster.
struct Volume<'l, 'r> {
    diagnosis: &'l Diagnosis<'r>,
    device: &'r DeviceStatus,
    roster: &'r RosterStatus,
}

impl<'r> Diagnosis<'r> {
    fn with_rosters(&self) -> impl Iterator<Item = Volume<'_, 'r>> {
        let rosters = &self.0.obstacles.rosters;
        self.0.devices.iter().filter_map(|device| {
            Some(Volume { diagnosis: self, device, roster: rosters.get(&device.volume)? })
        })
    }

    /// Why volumes cannot be used, where the states alone would suggest the wrong remedy.
    pub(super) fn blocked_by_roster(&self) -> Vec<Problem> {
        let blocked = |v: Volume<'_, '_>| {
            let needs_fence = || v.needs_fence().filter(|_| v.device.disk_state != DiskState::UpToDate);
            v.deposed()
                .or_else(|| v.awaits_unflushed())
                .or_else(|| v.no_holder())
                .or_else(|| v.no_quorum())
                .or_else(needs_fence)
        };
        self.with_rosters().filter_map(blocked).collect()
    }

    /// The promotion of a minority whose peers never return. It has no effect on a Primary, which must be demoted first.
    pub(super) fn force_without_quorum(&self) -> Option<String> {
        let after = if self.0.role == Role::Primary { "after that, and " } else { "" };
        let volume = self.with_rosters().find(|v| !v.device.quorum)?;
        volume.force(&format!("{after}if the missing nodes are permanently lost")).pop()
    }

    /// With fencing, a Secondary stays UpToDate when it loses its peer, so that it can be promoted. It may still be stale.
    pub(super) fn possibly_stale(&self) -> Vec<Problem> {
        let is_isolated = self.0.role == Role::Secondary && !self.0.connections.iter().any(is_connected);
        let found = self.with_rosters().filter(|_| is_isolated).filter_map(|v| v.needs_fence());
        found
            .map(|found| Problem { level: Level::Weak, short: "data may be stale".to_owned(), ..found })
            .collect()
    }

    /// The cause of a split brain under the guarantee. A node without a disk shows no other sign of it.
    pub(super) fn forked_roster(&self) -> Option<Problem> {
        let volume = self.with_rosters().find(|v| !v.away(&v.roster.diverged).is_empty())?;
        let peers = volume.away(&volume.roster.diverged);
        let text = format!(
            "This node does not connect to {}, because each side may have writes that the other lacks. A \
             node was promoted by force, or was restored from an older copy and promoted alone, or \
             two nodes have fenced each other. Neither side's data has been overwritten.",
            names(&peers)
        );
        let remedy = format!(
            "palisade volume split-brain show {}   # once the replicas can reach each other",
            self.0.name
        );
        Some(volume.bad("history has forked", text, vec![remedy]))
    }

    /// The connected nodes that do not vote.
    pub(super) fn abstentions(&self) -> Vec<Problem> {
        let each = |v: Volume<'_, '_>| {
            let text = format!("One vote is missing: {}.", v.abstentions()?);
            Some(problem(Level::Weak, &v.about(), "a node is not voting", text, Vec::new()))
        };
        self.with_rosters().filter_map(each).collect()
    }
}

impl<'r> Volume<'_, 'r> {
    fn about(&self) -> String {
        format!("{}/{}", self.diagnosis.0.name, self.device.volume)
    }

    fn name(&self, id: i32) -> String {
        match self.diagnosis.peer(id) {
            Some(peer) => peer.name.clone(),
            None if id == self.diagnosis.0.node_id => "this node".to_owned(),
            None => format!("node {id}"),
        }
    }

    /// The prompt for a command on that node.
    fn on(&self, id: i32) -> String {
        self.diagnosis.peer(id).map_or_else(String::new, |peer| format!("{}# ", peer.name))
    }

    /// `None` if the node is away.
    fn disk(&self, id: i32) -> Option<DiskState> {
        if id == self.diagnosis.0.node_id {
            return Some(self.device.disk_state);
        }
        let replica = self.diagnosis.replicas(self.device.volume).find(|(peer, _)| peer.peer_node_id == id);
        replica.map(|(_, replica)| replica.peer_disk_state)
    }

    fn lacks_disk(&self, id: i32) -> bool {
        matches!(self.disk(id), Some(DiskState::Diskless | DiskState::Failed))
    }

    fn is_client(&self, id: i32) -> bool {
        let mut peers = self.diagnosis.replicas(self.device.volume);
        id == self.diagnosis.0.node_id && self.device.client
            || peers.any(|(peer, d)| peer.peer_node_id == id && d.peer_client)
    }

    fn has_lost_disk(&self, id: i32) -> bool {
        self.lacks_disk(id) && !self.is_client(id)
    }

    /// A new disk would not help: it has neither the data nor the record.
    fn reattach(&self, ids: &[i32]) -> Vec<String> {
        let name = &self.diagnosis.0.name;
        let is_outgrown =
            |id| id == self.diagnosis.0.node_id && self.diagnosis.outgrown(self.device).is_some();
        let lost = ids.iter().filter(|id| self.has_lost_disk(**id) && !is_outgrown(**id));
        lost.map(|id| format!("{}palisade drbdadm adjust {name}   # with its old disk", self.on(*id)))
            .collect()
    }

    fn away(&self, ids: &[i32]) -> Vec<&'r ConnectionStatus> {
        self.diagnosis.peers(|peer| !is_connected(peer) && ids.contains(&peer.peer_node_id))
    }

    fn bad(&self, short: &str, text: String, remedy: Vec<String>) -> Problem {
        problem(Level::Bad, &self.about(), short, text, remedy)
    }

    /// The way out that gives up writes: on the connected replica with the newest data.
    fn force(&self, when: &str) -> Vec<String> {
        let resource = self.diagnosis.0;
        let incomplete = (self.device.disk_state == DiskState::Inconsistent).then_some(resource.node_id);
        let Some(newest) = self.roster.newest.or(incomplete) else { return Vec::new() };
        let roles = resource.connections.iter().map(|peer| (peer.peer_node_id, peer.peer_role));
        let primaries =
            roles.chain([(resource.node_id, resource.role)]).filter(|(_, role)| *role == Role::Primary);
        let command = |id, verb| {
            format!("{}palisade drbdadm {verb} --force {}   # only {when}", self.on(id), resource.name)
        };
        let cost = match self.roster.newest {
            Some(_) => ": discards writes that this replica is missing",
            None => {
                ": this disk is new, incomplete or invalidated, so check its data or restore a backup afterwards; during a rebuild, first see whether palisade status names an older copy"
            }
        };
        let promote = command(newest, "primary") + cost;
        primaries.map(|(id, _)| command(id, "secondary")).chain([promote]).collect()
    }

    fn deposed(&self) -> Option<Problem> {
        if !self.roster.deposed || self.diagnosis.cut_off().is_some() {
            return None;
        }
        let text = "This Primary no longer serves I/O: another node has taken over the volume, or unflushed \
             writes may have been lost. Stop everything that uses the volume on this node and demote it.";
        let name = &self.diagnosis.0.name;
        let remedy = vec![
            format!("palisade drbdadm secondary {name}"),
            self.diagnosis.give_up_use("if it is still in use"),
        ];
        Some(self.bad("must be demoted", text.to_owned(), remedy))
    }

    fn awaits_unflushed(&self) -> Option<Problem> {
        let away = self.away(&self.roster.holders);
        let text = format!(
            "I/O waits or fails because the connected replicas may have lost this Primary's unflushed writes. \
             It resumes if one of these nodes returns with them: {}. Otherwise stop everything that uses the \
             volume, and demote and promote this node. No flushed write is lost.",
            names(&away)
        );
        let mut remedy = self.diagnosis.meet(&away);
        remedy.push(self.diagnosis.give_up_use("to continue without those nodes"));
        self.roster.awaits_unflushed.then(|| self.bad("unflushed writes missing", text, remedy))
    }

    fn no_holder(&self) -> Option<Problem> {
        let RosterStatus { holders, usable, restored, .. } = self.roster;
        let away = self.away(holders);
        // The states tell that as well, but their remedy forces this node, whose data may not be the newest.
        let is_newest = self.roster.newest.is_none_or(|id| id == self.diagnosis.0.node_id);
        let plain = away.len() == holders.len()
            && (is_newest && self.diagnosis.newer_data().is_some() || !self.diagnosis.has_quorum());
        if !usable.is_empty() || holders.is_empty() || plain || self.roster.deposed {
            return None;
        }
        let why = |id: &i32| {
            let why = match self.disk(*id) {
                None if self.diagnosis.peer(*id).is_some_and(is_given_up) => "is disconnected",
                None if self.roster.unconfigured.contains(id) => "is missing from this node's resource file",
                None => "is unreachable",
                _ if self.lacks_disk(*id) => "has no disk attached",
                _ if restored.contains(id) => "was restored from an older copy",
                Some(DiskState::Inconsistent) => "has a new or Inconsistent disk",
                Some(DiskState::Outdated) if !self.roster.abstaining.contains(id) => {
                    "was outdated by an administrator"
                }
                Some(_) => "has lost its roster record",
            };
            format!("{} {why}", self.name(*id))
        };
        let resource = self.diagnosis.0;
        let effect = match resource.role {
            Role::Primary if resource.suspended() => "I/O on this node is suspended",
            Role::Primary => "I/O on this node fails",
            _ => "This node cannot use the volume",
        };
        let elsewhere =
            if away.is_empty() { "" } else { " The volume may be in use there; see 'palisade status'." };
        let text = format!(
            "{effect} because it reaches no replica with all writes: {}.{elsewhere}",
            holders.iter().map(why).collect::<Vec<_>>().join("; ")
        );
        let mut remedy = self.diagnosis.meet(&away);
        remedy.extend(self.reattach(holders));
        remedy.extend(self.force("if that data is permanently lost"));
        Some(self.bad("no UpToDate data", text, remedy))
    }

    /// With quorum, a node that has lost its disk is reported only for that.
    fn abstentions(&self) -> Option<String> {
        let RosterStatus { abstaining, restored, unwritable, unconfigured, .. } = self.roster;
        let why = |id: &i32| {
            let why = match id {
                _ if unconfigured.contains(id) => {
                    "it was removed from the configuration but still counts towards quorum"
                }
                _ if self.has_lost_disk(*id) => "the disk with its roster record is not attached",
                _ if restored.contains(id) => "it was restored from an older copy",
                _ if unwritable.contains(id) => {
                    "it cannot write its state file (make the file that its log names writable)"
                }
                _ => "it has no roster record and has not been readmitted yet",
            };
            format!("{} is not voting because {why}", self.name(*id))
        };
        let named = abstaining.iter().filter(|id| !self.device.quorum || !self.has_lost_disk(**id));
        // With quorum, such a voter is about to be removed.
        let named = named.chain(unconfigured.iter().filter(|_| !self.device.quorum));
        Some(named.map(why).collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty())
    }

    fn no_quorum(&self) -> Option<Problem> {
        let abstentions = self.abstentions().filter(|_| !self.device.quorum && !self.roster.deposed)?;
        let away = self.diagnosis.away();
        let missing = if away.is_empty() { String::new() } else { format!(" Missing: {}.", names(&away)) };
        let mut remedy = self.diagnosis.meet(&away);
        remedy.extend(self.reattach(&self.roster.abstaining));
        remedy.extend(self.force("if no other node can come back"));
        Some(self.bad(super::NO_QUORUM, format!("No quorum: {abstentions}.{missing}"), remedy))
    }

    fn needs_fence(&self) -> Option<Problem> {
        let peer = *self
            .diagnosis
            .peers(|peer| self.roster.lags.iter().all(|lag| lag.node != peer.peer_node_id))
            .first()?;
        if !self.roster.needs_fence {
            return None;
        }
        let (name, who) = (&self.diagnosis.0.name, &peer.name);
        // A promotion would fence it, although it only waits for a resync.
        if is_connected(peer) && self.disk(peer.peer_node_id) == Some(DiskState::Inconsistent) {
            let text = format!(
                "The volume is unavailable because {who} has a new disk, and may have continued without this \
                 node on its old one."
            );
            let remedy = self.force(&format!("if the old disk of {who} is permanently lost"));
            return Some(self.bad("no UpToDate data", text, remedy));
        }
        let text = format!(
            "Cannot determine whether {who} has continued without this node, so reads fail. Promotion \
             fences {who} first, and is refused unless the fence handler can confirm that this node was \
             not fenced itself."
        );
        let mut remedy = self.diagnosis.meet(&self.diagnosis.away());
        remedy.push(format!("palisade drbdadm primary {name}   # only to continue without {who}"));
        remedy.extend(self.force(&format!("if that is refused and the data on {who} is permanently lost")));
        Some(self.bad(&format!("waiting for {who}"), text, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_control::{ConnectionState, ResourceStatus};

    /// This node, 0, and bob, who is connected.
    fn problems(disks: [&str; 2], quorum: bool, roster: RosterStatus) -> Vec<Problem> {
        crate::problem::of(&resource(disks, quorum, roster))
    }

    fn resource(disks: [&str; 2], quorum: bool, roster: RosterStatus) -> ResourceStatus {
        let [own, theirs] = disks;
        let json = format!(
            r#"[{{"name": "r0", "node-id": 0, "role": "Secondary", "devices": [{{"volume": 0, "minor": 0, "disk-state": "{own}",
            "quorum": {quorum}}}], "connections": [{{"peer-node-id": 1, "name": "bob", "connection-state": "Connected",
            "peer-role": "Secondary", "peer_devices": [{{"volume": 0, "replication-state": "Established",
            "peer-disk-state": "{theirs}"}}]}}]}}]"#
        );
        let mut resource = ResourceStatus::read_all(&json).unwrap().remove(0);
        resource.obstacles.rosters.insert(0, roster);
        resource
    }

    fn unreachable_carol(resource: &ResourceStatus) -> ConnectionStatus {
        ConnectionStatus {
            peer_node_id: 2,
            name: "carol".to_owned(),
            connection_state: ConnectionState::Connecting,
            waits_for: Some("peer-data".to_owned()),
            ..resource.connections[0].clone()
        }
    }

    #[test]
    fn a_fork_names_its_peer_and_its_cause() {
        let roster =
            RosterStatus { holders: vec![1], usable: vec![1], diverged: vec![2], ..RosterStatus::default() };
        let mut resource = resource(["Diskless", "UpToDate"], true, roster);
        resource.connections.push(unreachable_carol(&resource));
        let text = crate::problem::of(&resource).remove(0).text;
        assert!(text.contains("to carol") && text.contains("restored from an older copy"), "{text}");
    }

    #[test]
    fn the_newest_replica_is_named_while_the_only_holder_is_unreachable() {
        for (newest, prompt) in [(0, ""), (1, "bob# ")] {
            let roster = RosterStatus { holders: vec![2], newest: Some(newest), ..RosterStatus::default() };
            let mut resource = resource(["Outdated"; 2], true, roster);
            resource.connections.push(unreachable_carol(&resource));
            let remedies = crate::problem::of(&resource).into_iter().flat_map(|found| found.remedy);
            let forced: Vec<String> = remedies.filter(|command| command.contains("--force")).collect();
            let expected = format!("{prompt}palisade drbdadm primary --force r0");
            assert!(matches!(&forced[..], [only] if only.starts_with(&expected)), "{forced:?}");
        }
    }

    #[test]
    fn a_second_primary_that_is_cut_off_from_the_holder_speaks_only_for_itself() {
        let roster = RosterStatus { holders: vec![2], newest: Some(1), ..RosterStatus::default() };
        let mut resource = resource(["Outdated"; 2], true, roster);
        (resource.role, resource.suspended_no_data) = (Role::Primary, true);
        resource.connections.push(unreachable_carol(&resource));
        let text = crate::problem::of(&resource).remove(0).text;
        assert!(text.starts_with("I/O on this node is suspended") && text.contains("in use there"), "{text}");
    }

    #[test]
    fn a_primary_without_a_majority_is_demoted_before_it_is_forced() {
        let holders = vec![0, 1];
        let roster = RosterStatus { holders, usable: vec![0], newest: Some(0), ..RosterStatus::default() };
        let mut resource = resource(["UpToDate", "DUnknown"], false, roster);
        resource.role = Role::Primary;
        resource.connections[0].connection_state = ConnectionState::Connecting;
        let [found] = &crate::problem::of(&resource)[..] else { unreachable!() };
        let [.., demote, force] = &found.remedy[..] else { unreachable!() };
        assert!(demote.starts_with("palisade drbdadm secondary --force r0"), "{found:?}");
        assert!(force.starts_with("palisade drbdadm primary --force r0   # only after that"), "{found:?}");
    }

    #[test]
    fn of_two_nodes_the_one_beside_a_new_disk_is_to_be_forced() {
        let roster = |survivor| RosterStatus {
            holders: vec![0, 1],
            usable: vec![survivor],
            newest: Some(survivor),
            needs_fence: survivor == 0,
            ..RosterStatus::default()
        };
        let on_survivor = problems(["Consistent", "Inconsistent"], true, roster(0));
        assert!(on_survivor[0].text.contains("bob has a new disk"), "{on_survivor:?}");
        assert_eq!(on_survivor[0].remedy.len(), 1);
        assert!(on_survivor[0].remedy[0].starts_with("palisade drbdadm primary --force r0"));
        let on_new = problems(["Inconsistent", "Consistent"], true, roster(1));
        assert!(on_new[0].text.contains("may lack the newest writes"), "{on_new:?}");
        assert!(on_new[0].remedy[0].starts_with("bob# palisade drbdadm primary --force r0"));
    }

    #[test]
    fn a_lost_holder_is_the_only_problem_and_the_newest_replica_is_to_be_forced() {
        let roster = RosterStatus { holders: vec![0], newest: Some(1), ..RosterStatus::default() };
        let [found] = &problems(["Inconsistent", "Outdated"], true, roster)[..] else { unreachable!() };
        assert!(found.text.ends_with("this node has a new or Inconsistent disk."), "{found:?}");
        assert!(found.remedy[0].starts_with("bob# palisade drbdadm primary --force r0"), "{found:?}");
    }

    #[test]
    fn a_voter_that_was_removed_without_quorum_is_named() {
        let roster = RosterStatus {
            holders: vec![0],
            usable: vec![0],
            unconfigured: vec![2, 3],
            newest: Some(0),
            ..RosterStatus::default()
        };
        let [found] = &problems(["UpToDate"; 2], false, roster)[..] else { unreachable!() };
        assert!(found.text.contains("node 2 is not voting because it was removed"), "{found:?}");
        assert!(found.remedy[0].starts_with("palisade drbdadm primary --force r0"), "{found:?}");
    }

    #[test]
    fn a_primary_that_awaits_its_unflushed_writes_is_demoted_and_not_forced() {
        let roster = RosterStatus {
            holders: vec![1, 2],
            usable: vec![1],
            newest: Some(1),
            awaits_unflushed: true,
            ..RosterStatus::default()
        };
        let mut resource = resource(["Diskless", "UpToDate"], false, roster);
        resource.role = Role::Primary;
        resource.connections.push(unreachable_carol(&resource));
        let [found] = &crate::problem::of(&resource)[..] else { unreachable!() };
        assert!(found.text.contains("returns with them: carol."), "{found:?}");
        let [_, demote] = &found.remedy[..] else { unreachable!() };
        assert!(demote.starts_with("palisade drbdadm secondary --force r0"), "{found:?}");
    }

    #[test]
    fn forcing_a_new_disk_calls_for_a_backup() {
        let roster = RosterStatus { holders: vec![0], ..RosterStatus::default() };
        let [found] = &problems(["Inconsistent"; 2], true, roster)[..] else { unreachable!() };
        assert!(found.remedy[0].ends_with("restore a backup afterwards; during a rebuild, first see whether palisade status names an older copy"), "{found:?}");
    }

    #[test]
    fn a_connected_replica_that_stays_outdated_is_reported() {
        let roster = RosterStatus { holders: vec![0], usable: vec![0], ..RosterStatus::default() };
        let [found] = &problems(["UpToDate", "Outdated"], true, roster)[..] else { unreachable!() };
        assert_eq!(found.text, "Volume 0 is Outdated on bob.");
    }

    #[test]
    fn a_vote_on_a_missing_disk_is_reported_only_without_quorum() {
        let roster = RosterStatus {
            holders: vec![0, 2],
            usable: vec![0],
            abstaining: vec![1],
            unwritable: vec![1],
            newest: Some(0),
            ..RosterStatus::default()
        };
        let [found] = &problems(["UpToDate", "Diskless"], true, roster.clone())[..] else { unreachable!() };
        assert!(found.text.starts_with("The disk on bob has failed"), "{found:?}");
        let [found] = &problems(["UpToDate", "Diskless"], false, roster)[..] else { unreachable!() };
        assert!(
            found.text.contains("bob is not voting because the disk with its roster record"),
            "{found:?}"
        );
        assert_eq!(found.remedy[0], "bob# palisade drbdadm adjust r0   # with its old disk");
    }

    #[test]
    fn a_node_that_does_not_vote_is_named_with_and_without_quorum() {
        let (holders, abstaining) = (vec![0], vec![1]);
        let roster = RosterStatus {
            usable: holders.clone(),
            holders,
            unwritable: abstaining.clone(),
            abstaining,
            ..RosterStatus::default()
        };
        for (quorum, level) in [(true, Level::Weak), (false, Level::Bad)] {
            let mut resource = resource(["UpToDate"; 2], quorum, roster.clone());
            resource.history = serde_json::from_str(r#"{"disks": {"0": ["UpToDate", 9]}}"#).unwrap();
            let [found] = &crate::problem::of(&resource)[..] else { unreachable!() };
            assert_eq!(found.since, None, "it does not date from the disk's state");
            assert!(
                found.level == level && found.text.contains("bob is not voting because it cannot write"),
                "{found:?}"
            );
        }
    }
}
