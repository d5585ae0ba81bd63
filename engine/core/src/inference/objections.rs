//! A peer's copy meets this one, and something that only this node knows is against comparing them now: newer data
//! elsewhere, or a Primary that depends on this disk. The peer tries again until that is settled.

use super::told::PeerUuids;
use crate::connection::PeerDevice;
use crate::core::Core;
use crate::io::LogLevel;
use crate::rule::Rule;
use crate::state::{PdStates, is_target};
use crate::tables::uuid::{is_generation, is_just_created, same};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::UuidFlags;
use palisade_wire::enums::{DiskState, ReplState, Role};

/// What is against it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Objection {
    /// This Primary works on newer data than its own disk and the peer have.
    BehindWhatIsServed,
    /// The same, and nobody has that data now.
    ServedDataAway,
    /// This disk is UpToDate, but lacks blocks that a kernel Primary is about to send.
    ResyncPending,
    /// Another replica has newer data than the peer, and this disk waits for them.
    NewerElsewhere(NodeId),
    /// Another node has begun to replace the peer's data while this Primary was cut off.
    ReplacedMeanwhile,
    /// The peer has lost in a crash what this disk has.
    PeerCrashed,
    /// A Primary works on this disk, which the peer would replace.
    ServesPrimary,
    /// Another survivor gives this disk what the peer has lost in a crash.
    BetterSource,
}

impl Core {
    /// What the log says of it.
    pub(crate) fn told_as(&self, objection: Objection) -> (LogLevel, String) {
        use LogLevel::{Error, Info, Warn};
        let (level, text) = match objection {
            Objection::BehindWhatIsServed => (
                Info,
                "The peer has older data than this Primary; delaying the connection until the local \
                    disk is UpToDate",
            ),
            Objection::ServedDataAway => (
                Error,
                "This Primary has served newer data than the peer has; waiting for a replica with that data",
            ),
            Objection::ResyncPending => (
                Info,
                "The local disk is missing blocks from the Primary; delaying the connection until their resync starts",
            ),
            Objection::NewerElsewhere(newer) => {
                let name = self.conns.get(&newer).map_or("Another replica", |c| c.name.as_str());
                let text = format!(
                    "{name} has newer data than the peer; delaying the connection until that node \
                     reconnects or is removed"
                );
                return (Info, text);
            }
            Objection::ReplacedMeanwhile => (
                Warn,
                "The peer was UpToDate, but another node started overwriting its data; waiting for that \
                 node to reconnect",
            ),
            Objection::PeerCrashed => (
                Info,
                "Delaying the connection: the peer crashed and reports its data as current, but the local \
                 disk has every completed write",
            ),
            Objection::ServesPrimary => {
                (Warn, "Cannot overwrite the local disk while a Primary is using its data")
            }
            Objection::BetterSource => {
                (Info, "The peer crashed; resyncing the local disk from another surviving node first")
            }
        };
        (level, text.to_owned())
    }

    /// Against comparing the two copies.
    pub(crate) fn objection(&self, n: NodeId, v: VolumeNr, pdsk: DiskState) -> Option<Objection> {
        if self.has_served_newer(n, v) {
            let accessible = self.st.data_accessible(v);
            return Some(if accessible { Objection::BehindWhatIsServed } else { Objection::ServedDataAway });
        }
        if self.awaits_resync_from_kernel(v) {
            return Some(Objection::ResyncPending);
        }
        if let Some(newer) = self.gets_newer_data(n, v) {
            return Some(Objection::NewerElsewhere(newer));
        }
        if self.was_resynced_without_us(n, v, pdsk) {
            return Some(Objection::ReplacedMeanwhile);
        }
        self.is_better_than_crashed(n, v, pdsk).then_some(Objection::PeerCrashed)
    }

    /// Against replacing this copy by the peer's, which the comparison has found better.
    pub(crate) fn objection_to_source(
        &self,
        n: NodeId,
        v: VolumeNr,
        theirs: &PeerUuids,
        pdsk: DiskState,
        connecting: bool,
    ) -> Option<Objection> {
        if self.serves_primary(v, theirs, pdsk) {
            return Some(Objection::ServesPrimary);
        }
        (connecting && self.has_a_better_source(n, v)).then_some(Objection::BetterSource)
    }

    /// A kernel Primary treats a replica of its generation as UpToDate even if it has bits for it. Another replica that
    /// connected now would take its own bits for this disk for writes in flight, and clear them.
    fn awaits_resync_from_kernel(&self, v: VolumeNr) -> bool {
        let awaits = |(n, p): (NodeId, &PdStates)| {
            p.repl == ReplState::Established
                && self.st.peer_role(n) == Role::Primary
                && self.their_bits(n, v) > 0
                && self.pds.get(&(n, v)).is_some_and(|p| p.link.joined_behind)
        };
        !self.plays_kernel && self.st.disk(v) == DiskState::UpToDate && self.st.peers_of(v).any(awaits)
    }

    /// The others left this disk behind, and nobody went on: the peer is of the same generation, and a crash may have
    /// taken completed writes from it. By their disk states alone it would overwrite this one.
    fn is_better_than_crashed(&self, n: NodeId, v: VolumeNr, pdsk: DiskState) -> bool {
        let complete = self.devs.get(&v).map_or(0, |d| d.complete_in);
        self.is_synchronous(n)
            && !self.connects_as_primary(n)
            && matches!(pdsk, DiskState::Consistent | DiskState::UpToDate)
            && self.st.disk(v) == DiskState::Outdated
            && is_generation(complete)
            && self.equal_generation(n, v)
            && self.devs.get(&v).is_some_and(|d| same(d.current_uuid(), complete) && d.newer.is_none())
            && self.peer_crashed(n, v)
            && self.follows(Rule::LeftBehindEqualsCrashed)
    }

    /// This Primary has lost its quorum. The peer was current then, and is incomplete: somebody began to resync it, and may
    /// have gone on with it. A kernel that restarts does not know that. While the resync runs, it tells its source's
    /// generation. Without a third replica there is no such source: the disk was replaced or invalidated.
    fn was_resynced_without_us(&self, n: NodeId, v: VolumeNr, pdsk: DiskState) -> bool {
        let abandoned = |p: &PeerDevice| {
            p.left.is_some_and(|l| l.current)
                && p.told.of_disk().is_some_and(|u| !u.flags.contains(UuidFlags::SYNC_TARGET))
        };
        self.is_primary()
            && pdsk == DiskState::Inconsistent
            && !self.st.quorum(v)
            && self.pds.get(&(n, v)).is_some_and(abandoned)
            && self.replicas_elsewhere().any(|source| source != n)
            && self.follows(Rule::NoQuorumFromAbandonedTarget)
    }

    /// This Primary has attached a disk that is not current, and works on newer data than the peer has. Its own identifiers
    /// are those of the disk: they do not tell that.
    pub(crate) fn has_served_newer(&self, n: NodeId, v: VolumeNr) -> bool {
        let (exposed, own) = self.devs.get(&v).map_or((0, 0), |d| (d.exposed_uuid, d.current_uuid()));
        let behind = |u: &PeerUuids| !u.set.knows(exposed) && !is_just_created(u.set.current);
        self.is_primary()
            && is_generation(exposed)
            && !same(exposed, own)
            && self.told(n, v).is_some_and(behind)
            && self.unproven_match(n, v).is_none()
            && self.follows(Rule::RemembersWhatItWorkedOn)
    }

    /// The replica that went on without the peer, and whose data this disk lacks: it is being resynced from that one,
    /// or has lost it.
    fn gets_newer_data(&self, n: NodeId, v: VolumeNr) -> Option<NodeId> {
        let set = |m: NodeId| self.told(m, v).map(|u| &u.set);
        let theirs =
            set(n).filter(|u| is_generation(u.current) && self.follows(Rule::NoQuorumForWhoIsOlder))?;
        let primary = self.connects_as_primary(n);
        let quorate = self.says_quorate(n, v);
        let served = |m: NodeId| !self.st.connected(m) && !is_just_created(self.their_generation(m, v));
        let apart = primary && !quorate && self.follows(Rule::NoQuorumFromOtherSide);
        let other_side = |m: NodeId| apart && (is_target(self.st.repl(m, v)) || served(m));
        let went_on = |m: NodeId| {
            set(m).is_some_and(|u| !theirs.knows(u.current) && (u.knows(theirs.current) || other_side(m)))
        };
        // A Secondary may find out beside the source. Without it, it would be promoted.
        let would_win = |m: NodeId, p: &PdStates| !self.st.connected(m) || primary && is_target(p.repl);
        // The comparison with this disk shows a Secondary that it is behind.
        let tells = !primary
            && self.st.disk(v) == DiskState::Outdated
            && self.older_generation(n, v)
            && self.is_engine(n);
        let mut peers = self.st.peers_of(v).filter(|_| self.st.disk(v) < DiskState::UpToDate && !tells);
        peers.find(|(m, p)| *m != n && would_win(*m, p) && went_on(*m)).map(|(m, _)| m)
    }

    /// A peer with newer data is lost, and this disk lacks that data. A replica that lacks it as well must not take over with
    /// the quorum that this node gives it: it connects anew, and is refused until the newer data is back.
    pub(crate) fn leave_who_is_older(&mut self, lost: NodeId) {
        if !self.follows(Rule::LeaveWhoIsOlder) {
            return;
        }
        let volumes = self.vnrs_without_roster();
        for n in self.st.connected_mask().without(lost).iter() {
            let could = |v: VolumeNr| self.st.pdsk(n, v) >= DiskState::Consistent;
            if volumes.iter().any(|v| could(*v) && self.gets_newer_data(n, *v) == Some(lost)) {
                self.connect_anew(n, "a disconnected replica has newer data");
            }
        }
    }

    /// The peer crashed as Primary and may lack completed writes. This disk is a survivor's and has them, or is about to
    /// get them: it is Outdated or Inconsistent only until its resync from another survivor ends.
    pub(crate) fn has_a_better_source(&self, n: NodeId, v: VolumeNr) -> bool {
        if !self.regime(v).infers_by(self, Rule::BetterSourceFirst) {
            return false;
        }
        if self.equal_generation(n, v) {
            let fills = |(m, p): (_, &PdStates)| is_target(p.repl) && self.peer_was_spared(m, v).is_none();
            return self.peer_was_spared(n, v) == Some(false) && self.st.peers_of(v).any(fills);
        }
        // This disk is older than both.
        let whole = |m: NodeId| self.st.connected(m) && self.st.pdsk(m, v) >= DiskState::Consistent;
        self.is_synchronous(n)
            && self.peer_crashed(n, v)
            && self.peers().into_iter().any(|m| whole(m) && self.survives(m, n, v))
    }

    /// A connected Primary has no current disk of its own and reads from this one. The peer does not know of it, or cannot
    /// take over from this disk.
    fn serves_primary(&self, v: VolumeNr, theirs: &PeerUuids, pdsk: DiskState) -> bool {
        let known = if pdsk == DiskState::UpToDate { theirs.primaries() } else { NodeMask::EMPTY };
        let relies = |n: NodeId| {
            self.st.pdsk(n, v) < DiskState::UpToDate && self.st.repl(n, v) >= ReplState::Established
        };
        self.st.disk(v) == DiskState::UpToDate
            && self.st.primary_peers().and(known.not()).iter().any(relies)
            && self.follows(Rule::DataOfDisklessPrimaryStays)
    }
}
