//! What a peer has told of its data in a volume.
//!
//! Each packet replaces all of it. Until the next one comes, only what has a method here changes it: something that this
//! node knows to have happened to that data since.

use crate::tables::uuid::{UuidSet, is_just_created, same};
use crate::types::{NodeId, NodeMask};
use palisade_wire::UuidFlags;

/// The generations of a peer's disk, and what goes with them.
#[derive(Clone, Debug)]
pub(crate) struct PeerUuids {
    pub set: UuidSet,
    /// Blocks that it has marked for this node.
    pub dirty_bits: u64,
    pub flags: UuidFlags,
    pub node_mask: u64,
}

impl PeerUuids {
    /// The Primaries whose writes the peer gets.
    pub fn primaries(&self) -> NodeMask {
        if self.flags.contains(UuidFlags::STABLE) { NodeMask::EMPTY } else { NodeMask(self.node_mask) }
    }
}

/// The UUIDs that a peer last reported for a volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReportedUuids {
    of_disk: Option<PeerUuids>,
    exposed: Option<u64>,
}

impl ReportedUuids {
    /// What it told of its disk.
    pub fn of_disk(&self) -> Option<&PeerUuids> {
        self.of_disk.as_ref()
    }

    /// The generation that it has seen without a disk.
    pub fn exposed(&self) -> Option<u64> {
        self.exposed
    }

    /// It names the generations of its disk.
    pub fn names_generations(&mut self, uuids: PeerUuids) {
        *self = Self { of_disk: Some(uuids), exposed: None };
    }

    /// It has no disk, and names the generation that it has seen.
    pub fn names_exposed(&mut self, uuid: u64) {
        *self = Self { of_disk: None, exposed: Some(uuid) };
    }

    /// What its disk had does not tell what it attaches next.
    pub fn loses_disk(&mut self) {
        self.of_disk = None;
    }

    /// What it had seen before says nothing of the data that it works on.
    pub fn begins_to_write(&mut self) {
        self.exposed = None;
    }

    fn change(&mut self, change: impl FnOnce(&mut PeerUuids)) {
        self.of_disk.as_mut().map(change);
    }

    /// It takes part in a generation of this Primary, and follows unless it loses its disk before.
    pub fn takes_part(&mut self, generation: u64) {
        self.change(|u| u.set.current = generation);
    }

    /// An administrator declared that all new disks are equal. DRBD 8.4 does not tell that.
    pub fn accepts_declared(&mut self, generation: u64) {
        self.change(|u| {
            if is_just_created(u.set.current) || same(u.set.current, generation) {
                u.set = UuidSet { current: generation, ..UuidSet::default() };
                u.dirty_bits = 0;
            }
        });
    }

    /// The two disks are equal: it has nothing marked for this node.
    pub fn is_equal(&mut self) {
        self.change(|u| u.dirty_bits = 0);
    }

    /// Both disks are current and equal, so a crash has taken nothing from it.
    pub fn survived(&mut self) {
        self.change(|u| u.flags.remove(UuidFlags::CRASHED_PRIMARY));
    }

    /// It calls its disk current: it gets data from nobody.
    pub fn is_current(&mut self) {
        self.change(|u| u.flags.remove(UuidFlags::SYNC_TARGET));
    }

    /// It has given this node all that it had marked. If that is all of its data, it clears its bitmap UUID as well.
    pub fn has_filled(&mut self, me: NodeId, with_all: bool) {
        self.change(|u| {
            u.dirty_bits = 0;
            if with_all {
                u.set.set_slot(me.get(), 0, 0);
            }
        });
    }

    /// This node has resynced it, and it runs DRBD 8.4, which does not name the generation that it got.
    pub fn was_filled_84(&mut self, me: NodeId, generation: u64) {
        self.change(|u| {
            u.set.current = generation;
            u.set.set_slot(me.get(), 0, 0);
            u.dirty_bits = 0;
            u.flags = UuidFlags::STABLE;
        });
    }

    /// The slots of a peer that missed the start or the end of a resync, to be mended.
    pub fn slots_to_mend(&mut self) -> Option<&mut UuidSet> {
        self.of_disk.as_mut().map(|u| &mut u.set)
    }
}
