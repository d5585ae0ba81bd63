//! DRBD's way to tell who has current data, and who resyncs whom: each pair of nodes infers it from generation identifiers,
//! flags and disk states. It decides beside kernels and older engines, and for volumes whose options rule out a roster.
//! **To understand a volume with the guarantee, skip this module and read [`crate::roster`].**
//!
//! | two copies meet | who gives | the log says `by rule=` | decided by |
//! | --- | --- | --- | --- |
//! | this node knows something against it | nobody: the peer tries again | – | [`objections`] |
//! | one never had data | the other | `just-created-*` | `tables::compare::uuid_compare` |
//! | one has gone on from the other | that one | `bitmap-self`, `bitmap-peer`, `history-self`, `history-peer` | the same |
//! | both have gone on | who does not discard, else who alone has quorum, else as `after-sb-*` says, else nobody | `bitmap-both`, `history-both` | `tables::split_brain` |
//! | one generation, a Primary crashed, protocol C | its survivor | `lost-quorum`, whoever lost it | `tables::compare::equal_currents` |
//! | the same with protocol A or B | the crashed Primary | `crashed-primary` | the same |
//! | one generation, both crashed | the better disk | `both-off` | the same |
//! | both have lost a Primary | who got further in its stream | `reconcile-*` | `tables::split_brain`; when connected [`reconcile`] |
//! | connected, one generation, some blocks differ | a Primary with a current disk; else who did not crash, has the better disk, alone has them marked, has the lower node id | – | [`equal`]; `between` has it done |
//!
//! | one copy | decided by |
//! | --- | --- |
//! | the own disk: whether it is current beside the peers that are there | [`own_disk`] |
//! | a peer's disk that calls itself current, seen by a node without a disk | `peer_disk`, and `diskless` while it connects |
//! | a Primary is lost: whether the own disk still counts | [`own_disk`], `lost_primary` |
//! | all copies are there, and none is current: the newest becomes it | `complete` |
//! | a new generation: who has to hear of it before it is stored | [`announced`] |
//! | data that this node knows of and its disk lacks | `newer` |
//! | bits that a third node says are needless | `in_sync` |
//! | bits that a comparison of the blocks shows to be needless | [`recheck`] |
//!
//! Each node says in its identifiers what a crash may have taken from its copy ([`Crash`]). [`told`] has what the peers say.

pub(crate) mod announced;
mod between;
mod compare;
mod complete;
pub(crate) mod diskless;
pub(crate) mod equal;
mod in_sync;
mod lost_primary;
mod newer;
pub(crate) mod objections;
pub(crate) mod own_disk;
mod peer_disk;
pub(crate) mod recheck;
pub(crate) mod reconcile;
pub(crate) mod state;
#[cfg(test)]
mod tests;
pub(crate) mod told;

use crate::core::Core;
use crate::device::Device;
use crate::rule::Rule;
use crate::tables::uuid::{is_generation, same};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::UuidFlags;
use palisade_wire::enums::{DiskState, WireProtocol};
use state::Crash;
use told::PeerUuids;

impl Core {
    /// What the peer has told of its disk.
    pub(crate) fn told(&self, n: NodeId, v: VolumeNr) -> Option<&PeerUuids> {
        self.pds.get(&(n, v))?.told.of_disk()
    }

    /// Its generation, 0 if it has told none.
    pub(crate) fn their_generation(&self, n: NodeId, v: VolumeNr) -> u64 {
        self.told(n, v).map_or(0, |u| u.set.current)
    }

    /// Bits that it keeps for this node.
    pub(crate) fn their_bits(&self, n: NodeId, v: VolumeNr) -> u64 {
        self.told(n, v).map_or(0, |u| u.dirty_bits)
    }

    /// The generation of the own disk, 0 if there is none.
    pub(crate) fn my_generation(&self, v: VolumeNr) -> u64 {
        self.devs.get(&v).map_or(0, Device::current_uuid)
    }

    pub(crate) fn equal_generation(&self, n: NodeId, v: VolumeNr) -> bool {
        let own = self.my_generation(v);
        is_generation(own) && same(own, self.their_generation(n, v))
    }

    /// The peer's data is of a generation that this disk has left behind.
    pub(crate) fn older_generation(&self, n: NodeId, v: VolumeNr) -> bool {
        let theirs = self.their_generation(n, v);
        is_generation(theirs) && self.uuid_set(v).is_some_and(|own| own.went_on_from(theirs))
    }

    /// Own disk and a peer's are UpToDate and equal: neither counts as a crashed Primary (§5.1). Both still do if every
    /// such peer bears the mark as well, and a replica of the same generation that may have what the crash took is not
    /// among them.
    pub(crate) fn both_up_to_date(&mut self, v: VolumeNr) {
        let is_equal = |n: &NodeId| self.lacks_nothing(*n, v) && self.their_bits(*n, v) == 0;
        let equal: Vec<NodeId> = self.peers().into_iter().filter(is_equal).collect();
        if self.st.disk(v) != DiskState::UpToDate || equal.is_empty() {
            return;
        }
        let survivor_missing = self.attached(v).is_some_and(|l| {
            let at_own_generation = |n: NodeId| l.slot(n).is_some() && l.sb.peers[n.idx()].bitmap_uuid == 0;
            self.conns.values().any(|c| c.diskful && !equal.contains(&c.peer) && at_own_generation(c.peer))
        });
        let waits = survivor_missing && self.follows(Rule::CrashedDataUntilSurvivorIsMet);
        if waits && equal.iter().all(|n| self.peer_crashed(*n, v)) {
            return;
        }
        self.update_device(v, |d| d.crash = Crash::None);
        for n in equal {
            let Some(p) = self.pds.get_mut(&(n, v)) else { continue };
            p.left = None;
            p.told.survived();
        }
    }

    /// A write of the present generation counts: it was completed here, or is confirmed to a Primary.
    pub(crate) fn note_served(&mut self, v: VolumeNr) {
        if self.st.quorum(v) {
            self.update_device(v, |d| d.served_in = d.current_uuid());
        }
    }

    /// Every completed write is on the peer's disk, or in its cache.
    pub(crate) fn is_synchronous(&self, n: NodeId) -> bool {
        self.conns.get(&n).is_some_and(|c| c.net.protocol == WireProtocol::C)
    }

    /// The peer's data is what a crash left of it, by its own word.
    pub(crate) fn peer_crashed(&self, n: NodeId, v: VolumeNr) -> bool {
        self.told(n, v).is_some_and(|u| u.flags.contains(UuidFlags::CRASHED_PRIMARY))
    }

    /// Another replica of the generation of a peer that crashed. It has what the crash took.
    pub(crate) fn survives(&self, m: NodeId, crashed: NodeId, v: VolumeNr) -> bool {
        let equal = same(self.their_generation(m, v), self.their_generation(crashed, v));
        m != crashed && equal && !self.peer_crashed(m, v)
    }

    /// A crash may have taken completed writes from one of two replicas of a generation: whether the peer's data is the
    /// one to keep. `None`: it is not for a crash to decide.
    pub(crate) fn peer_was_spared(&self, n: NodeId, v: VolumeNr) -> Option<bool> {
        let mine = self.devs.get(&v).is_some_and(|d| d.crash != Crash::None);
        let differ = self.is_synchronous(n) && self.equal_generation(n, v) && mine != self.peer_crashed(n, v);
        differ.then_some(mine)
    }
}
