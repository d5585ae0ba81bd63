//! Says which copies of a volume are current, and which loss the volume survives. `palisade status` and the checks of
//! the commands ask here, so that they agree. Where two reports disagree, the worse one counts.

use palisade_conf::hostnames_equal;
use palisade_control::{
    ConnectionState, ConnectionStatus, DiskState, PeerDeviceStatus, ReplicationState, ResourceStatus, Role,
};
use palisade_roster::{NodeId, NodeMask, Roster};

/// A node of the volume, and what it has reported.
#[derive(Clone, Copy, Debug)]
pub struct Member<'r> {
    /// As `uname -n` prints it.
    pub name: &'r str,
    /// Its node ID.
    pub id: u32,
    /// It is configured as a replica.
    pub has_disk: bool,
    /// Its peers speak for a node that has not answered.
    pub has_answered: bool,
    /// `None` if it has not answered, or if no engine runs the volume there.
    pub state: Option<&'r ResourceStatus>,
    /// An engine notices a failed pool only at its next I/O, and a deleted file only at its next start.
    pub has_lost_disk: bool,
}

/// The verdict on one volume.
#[derive(Debug)]
pub struct Health<'r> {
    /// In the order in which they were given.
    pub members: Vec<Member<'r>>,
    /// The node whose view counts: the Primary, or else the one that reaches most copies. `None` if no node can serve the
    /// volume.
    pub leader: Option<Member<'r>>,
    quorum: Option<&'r str>,
}

/// Judges a volume. `quorum` is the value of that option, unless it is off; only [`Health::survives`] needs it.
#[must_use]
pub fn health<'r>(members: Vec<Member<'r>>, quorum: Option<&'r str>) -> Health<'r> {
    let health = Health { members, leader: None, quorum };
    Health { leader: health.find_leader(), ..health }
}

impl<'r> Member<'r> {
    /// Its connection to another member.
    #[must_use]
    pub fn peer(self, other: Self) -> Option<&'r ConnectionStatus> {
        // DRBD 8.4 has one peer, without an ID.
        self.state?.connections.iter().find(|peer| other.has_id(peer.peer_node_id) || peer.peer_node_id < 0)
    }

    /// Whether an engine means this member by a node ID.
    #[must_use]
    pub fn has_id(self, id: i32) -> bool {
        i64::from(id) == i64::from(self.id)
    }

    /// `None` if neither end has answered.
    #[must_use]
    pub fn is_linked(self, other: Self) -> Option<bool> {
        let says = |from: Self, to: Self| {
            let state = from.peer(to).map(|peer| peer.connection_state);
            from.has_answered.then_some(state == Some(ConnectionState::Connected))
        };
        says(self, other).into_iter().chain(says(other, self)).min()
    }

    /// Whether they are connected, or the same.
    #[must_use]
    pub fn reaches(self, other: Self) -> bool {
        self.id == other.id || self.is_linked(other) == Some(true)
    }

    /// Whether a node has every write to a volume number, by its own word and by that of this member.
    fn vouches_for(self, copy: Self, volume: u16) -> bool {
        let is_equal = |one: &PeerDeviceStatus| {
            // In a resync with an UpToDate peer, the dirty bits are what this member lacks, or space that a resize has added.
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
        let says_so = |state: &ResourceStatus| {
            state.devices.iter().any(|own| own.volume == volume && own.disk_state == DiskState::UpToDate)
        };
        copy.has_disk
            && !copy.has_lost_disk
            && copy.state.is_none_or(says_so)
            && self.state.is_some_and(|state| state.lags().all(|lag| !copy.has_id(lag.node)))
            && self.reaches(copy)
            && (copy.id == self.id
                || self.peer(copy).is_some_and(|peer| peer.peer_devices.iter().any(is_equal)))
    }

    fn vouches_for_all(self, copy: Self) -> bool {
        self.volumes().map(|volume| self.vouches_for(copy, volume)).min() == Some(true)
    }

    fn volumes(self) -> impl Iterator<Item = u16> {
        self.state.into_iter().flat_map(|state| &state.devices).map(|device| device.volume)
    }

    fn vote(self) -> Option<NodeId> {
        NodeId::new(self.id.try_into().ok()?)
    }
}

impl<'r> Health<'r> {
    /// The member with this name.
    #[must_use]
    pub fn member(&self, node: &str) -> Option<Member<'r>> {
        self.members.iter().copied().find(|member| hostnames_equal(member.name, node))
    }

    /// The members on which an engine runs the volume.
    pub fn running(&self) -> impl Iterator<Item = (Member<'r>, &'r ResourceStatus)> {
        self.members.iter().filter_map(|member| Some((*member, member.state?)))
    }

    /// Whether a replica has every write, and is known to equal the volume. An asynchronous one never is.
    #[must_use]
    pub fn is_current(&self, node: &str) -> bool {
        self.leader.zip(self.member(node)).is_some_and(|(leader, copy)| leader.vouches_for_all(copy))
    }

    /// Of the volume number that has the fewest. No single node need have a copy of each.
    #[must_use]
    pub fn current_copies(&self) -> usize {
        self.leader.map_or(0, |leader| self.copies_known_to(leader))
    }

    /// Whether a replica is a valid source for a snapshot or a new replica. That asks less than [`Self::is_current`]: I/O
    /// may be suspended, a verify may have found differences, and an asynchronous replica counts while it lacks nothing.
    #[must_use]
    pub fn has_all_writes(&self, node: &str) -> bool {
        let Some((copy, own)) = self.member(node).and_then(|copy| Some((copy, copy.state?))) else {
            return false;
        };
        let agrees = |(writer, _): (Member<'r>, _)| {
            let mut devices = writer.peer(copy).into_iter().flat_map(|peer| &peer.peer_devices);
            writer.id == copy.id || devices.all(|device| device.peer_disk_state == DiskState::UpToDate)
        };
        let mut writers = self
            .running()
            .filter(|(_, state)| state.role == Role::Primary && has_quorum(state) && !is_deposed(state));
        // Only the other site knows what an asynchronous replica lacks.
        let lags =
            self.running().filter(|(_, state)| !state.is_asynchronous()).flat_map(|(_, state)| state.lags());
        let lag = lags.filter(|lag| copy.has_id(lag.node)).filter_map(|lag| lag.bytes).max();
        copy.has_disk
            && !copy.has_lost_disk
            && is_up_to_date(own)
            && (if own.is_asynchronous() { lag == Some(0) } else { has_quorum(own) })
            && writers.all(agrees)
    }

    /// Whether a node can serve the volume now, from its own disk or from a peer's.
    #[must_use]
    pub fn can_serve(&self, member: Member<'r>) -> bool {
        let is_able = |state: &ResourceStatus| {
            state.devices.iter().all(|device| device.quorum) && !state.suspended() && !is_deposed(state)
        };
        member.state.is_some_and(is_able) && self.copies_known_to(member) > 0
    }

    /// Whether one of the current copies could continue without a node.
    #[must_use]
    pub fn survives(&self, node: &str) -> bool {
        let Some((leader, lost)) = self.leader.zip(self.member(node)) else { return self.leader.is_some() };
        let mut copies =
            self.members.iter().filter(|copy| copy.id != lost.id && leader.vouches_for_all(**copy));
        copies.any(|copy| self.keeps_quorum(leader, *copy, lost))
    }

    fn copies_known_to(&self, member: Member<'r>) -> usize {
        let count = |volume| self.members.iter().filter(|copy| member.vouches_for(**copy, volume)).count();
        member.volumes().map(count).min().unwrap_or(0)
    }

    fn find_leader(&self) -> Option<Member<'r>> {
        // An asynchronous replica serves nothing. It only speaks for the nodes that have not answered.
        let speaks = |member: Member<'r>, state: &ResourceStatus| {
            !state.is_asynchronous()
                || self.members.iter().any(|copy| copy.state.is_none() && member.vouches_for_all(*copy))
        };
        let rank = |(member, state): &(Member<'r>, &ResourceStatus)| {
            // Without quorum, two disconnected copies are both UpToDate. The newer one has writes to send.
            let mut peers = state.connections.iter().flat_map(|peer| &peer.peer_devices);
            let is_ahead = peers.any(|device| device.out_of_sync > 0);
            let copies = self.copies_known_to(*member);
            (state.role == Role::Primary, !state.is_asynchronous(), copies, is_ahead, member.has_disk)
        };
        let candidates =
            self.running().filter(|(member, state)| self.can_serve(*member) && speaks(*member, state));
        candidates.max_by_key(rank).map(|(member, _)| member)
    }

    fn keeps_quorum(&self, leader: Member<'r>, copy: Member<'r>, lost: Member<'r>) -> bool {
        let stays = |one: &Member<'r>| one.id != lost.id && leader.reaches(*one) && copy.reaches(*one);
        let left = Vec::from_iter(self.members.iter().copied().filter(stays));
        let rosters = leader.state.into_iter().flat_map(|state| state.obstacles.rosters.values());
        let mut rosters =
            rosters.filter_map(|status| Some((status, Roster::from(status.record?)))).peekable();
        if rosters.peek().is_none() {
            return self.quorum.is_none_or(|quorum| has_drbd_quorum(quorum, &self.members, &left));
        }
        // Without quorum, a roster exists only where a fence replaces the peer's vote.
        let fenced = lost.vote().filter(|_| self.quorum.is_none());
        rosters.all(|(status, roster)| {
            let voting = left.iter().filter(|one| !status.abstaining.iter().any(|id| one.has_id(*id)));
            can_continue(roster, voting.filter_map(|one| one.vote()).collect(), fenced)
        })
    }
}

/// Whether these voters could serve the volume without the others: they have quorum, and a copy with every write.
#[must_use]
pub fn can_continue(roster: Roster, votes: NodeMask, fenced: Option<NodeId>) -> bool {
    roster.is_quorum(votes, fenced) && !roster.holders.and(votes).is_empty()
}

/// Whether a node calls its own disk UpToDate. It may lack writes even so; see [`Health::has_all_writes`].
#[must_use]
pub fn is_up_to_date(state: &ResourceStatus) -> bool {
    state.devices.iter().all(|device| device.disk_state == DiskState::UpToDate)
}

/// The best disk that a node has or reaches.
#[must_use]
pub fn best_disk(state: &ResourceStatus) -> Option<DiskState> {
    let peers = state.connections.iter().flat_map(|peer| &peer.peer_devices).map(|one| one.peer_disk_state);
    state.devices.iter().map(|device| device.disk_state).chain(peers).max()
}

/// An asynchronous replica has none: it only shows that of another site.
#[must_use]
pub fn has_quorum(state: &ResourceStatus) -> bool {
    !state.is_asynchronous() && state.devices.iter().all(|device| device.quorum)
}

/// Whether a node of the main site has no quorum.
#[must_use]
pub fn is_cut_off(state: &ResourceStatus) -> bool {
    !state.is_asynchronous() && !has_quorum(state)
}

/// Whether the others have replaced this Primary, so that it cannot write.
#[must_use]
pub fn is_deposed(state: &ResourceStatus) -> bool {
    state.obstacles.rosters.values().any(|roster| roster.deposed)
        || state.connections.iter().any(|peer| peer.waits_for.as_deref() == Some("own-demotion"))
}

/// Only replicas vote. Diskless nodes break a tie.
fn has_drbd_quorum(quorum: &str, all: &[Member<'_>], left: &[Member<'_>]) -> bool {
    let count = |among: &[Member<'_>], has_disk| among.iter().filter(|one| one.has_disk == has_disk).count();
    let (replicas, of) = (count(left, true), count(all, true));
    match quorum {
        "majority" => replicas * 2 > of || replicas * 2 == of && count(left, false) * 2 > count(all, false),
        "all" => replicas == of,
        number => number.parse().is_ok_and(|needed: usize| replicas >= needed),
    }
}
