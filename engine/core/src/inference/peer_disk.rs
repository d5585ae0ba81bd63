//! What a peer's disk is worth. It may call itself current because it does not know what this node knows.

use super::told::PeerUuids;
use crate::connection::PeerDevice;
use crate::core::Core;
use crate::disk_event::DiskEvent;
use crate::rule::Rule;
use crate::tables::quorum::QuorumOption;
use crate::tables::uuid::{is_generation, is_just_created, same};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::UuidFlags;
use palisade_wire::enums::{DiskState, Role};

impl Core {
    /// INCONSISTENT tells the real disk state while the word says Negotiating.
    pub(crate) fn real_peer_disk(&self, n: NodeId, v: VolumeNr, disk: DiskState) -> DiskState {
        let inconsistent = |u: &PeerUuids| u.flags.contains(UuidFlags::INCONSISTENT);
        match disk {
            DiskState::UpToDate if self.st.connected(n) && self.saw_newer(n, v) => DiskState::Outdated,
            DiskState::Negotiating if self.told(n, v).is_some_and(inconsistent) => DiskState::Inconsistent,
            DiskState::Negotiating => DiskState::Consistent,
            _ => disk,
        }
    }

    /// This node has no disk, and has seen a generation that the 8.4 peer does not know. 8.4 cannot be told that its data
    /// is old, and keeps reporting UpToDate.
    fn saw_newer_than_84(&self, n: NodeId, v: VolumeNr) -> bool {
        let Some(d) = self.devs.get(&v).filter(|d| d.ldev.is_none()) else { return false };
        let unproven = |u: &PeerUuids| d.unproven.iter().any(|g| same(g.uuid, u.set.current));
        is_generation(d.exposed_uuid)
            && !is_just_created(d.exposed_uuid)
            && self.told(n, v).is_some_and(|u| !u.set.knows(d.exposed_uuid) && !unproven(u))
    }

    /// This Secondary has no disk, and knows of a replica with newer data than the peer's. Beside 8.4 either role counts.
    pub(crate) fn saw_newer(&self, n: NodeId, v: VolumeNr) -> bool {
        if self.speaks_84(n) {
            return self.saw_newer_than_84(n, v);
        }
        let diskless = self.devs.get(&v).is_some_and(|d| d.ldev.is_none());
        if !diskless || self.is_primary() || !self.regime(v).infers_by(self, Rule::DisklessKnowsWhoIsBehind) {
            return false;
        }
        // A peer with quorum is about to follow the generation that another one has just begun. Without the option, so is
        // one that gets the writes of a Primary.
        let quorate = match self.cfg.resource.quorum {
            QuorumOption::Off => {
                let follows = |u: &PeerUuids| !u.primaries().is_empty();
                self.st.peer_role(n) == Role::Primary || self.told(n, v).is_some_and(follows)
            }
            _ => self.st.pds.get(&(n, v)).is_some_and(|p| p.peer_quorum),
        };
        let theirs = self.their_generation(n, v);
        let went_on = |m: NodeId| self.told(m, v).is_some_and(|u| u.set.went_on_from(theirs));
        !quorate && self.st.peers_with_data(v).any(went_on)
    }

    /// This node has no disk. A replica that calls itself current counts as Outdated while this node knows of newer data.
    /// True if one has changed.
    pub(crate) fn judge_replicas(&mut self) -> bool {
        let judged = |((n, v), p): (&(NodeId, VolumeNr), &PeerDevice)| {
            let (behind, distrusted) = (self.saw_newer(*n, *v), p.link.distrusted);
            let counts = distrusted || self.st.rests_beside(*n, *v, DiskState::UpToDate);
            (counts && behind != distrusted).then_some((*n, *v, behind))
        };
        let Some((n, v, behind)) = self.pds.iter().find_map(judged) else { return false };
        self.update_peer_device(n, v, |p| p.link.distrusted = behind);
        if behind {
            self.warn((n, v), "The cluster has newer data than the peer; treating the peer as Outdated");
            if self.is_engine(n) && self.follows(Rule::DisklessTellsWhoIsBehind) {
                self.send_uuids(n, v, UuidFlags::empty(), 0);
            }
        }
        let event = if behind { DiskEvent::LeftBehind } else { DiskEvent::IsCurrent };
        self.force("judged", |s| s.peer_disk_event(n, v, event));
        true
    }

    /// A peer that connects Outdated and lacks nothing is about to find itself current. Until it says so it would only
    /// be told which blocks it lacks, and a crash of this Primary could make everybody forget them.
    pub(crate) fn joins(&mut self, n: NodeId, v: VolumeNr) {
        let theirs = self.told(n, v);
        let none = theirs.is_some_and(|u| u.dirty_bits == 0 && !u.flags.contains(UuidFlags::SYNC_TARGET));
        let lacks_nothing = none && self.equal_generation(n, v) && self.bits_towards(n, v) == 0;
        let outdated = self.st.rests_beside(n, v, DiskState::Outdated);
        let source = self.is_primary() && self.st.disk(v) == DiskState::UpToDate && !self.speaks_84(n);
        if outdated
            && lacks_nothing
            && source
            && self.regime(v).infers_by(self, Rule::JoinsWithNothingLacking)
        {
            self.force("joins", |s| s.peer_disk_event(n, v, DiskEvent::IsCurrent));
        }
    }
}
