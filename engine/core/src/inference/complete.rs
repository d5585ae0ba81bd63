//! Every replica of a volume is connected, and none of them counts as current: the newest one is current, since nobody
//! else can have gone on without it.

use super::equal::EqualBits;
use crate::core::Core;
use crate::device::Device;
use crate::disk_event::DiskEvent;
use crate::inference::told::PeerUuids;
use crate::rule::Rule;
use crate::tables::uuid::{UuidSet, is_generation, is_just_created};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_metadata::PeerFlags;
use palisade_wire::UuidFlags;
use palisade_wire::enums::{DiskState, ReplState, Role};

impl Core {
    /// One volume becomes current this way: whether there was one.
    pub(crate) fn newest_is_current(&mut self) -> bool {
        let behind = |d: DiskState| matches!(d, DiskState::Outdated | DiskState::Consistent);
        let any = self.st.devs.values().any(|d| behind(d.disk));
        if !any || self.transaction.is_some() || !self.follows(Rule::NewestBecomesCurrent) {
            return false;
        }
        let newest = |v: &VolumeNr| {
            behind(self.st.disk(*v)) && !self.roster_was_just_dissolved(*v) && self.is_newest_of_all(*v)
        };
        let Some(v) = self.vnrs_without_roster().into_iter().find(newest) else { return false };
        self.info(v, "all replicas are connected and none has newer data; marking the local disk UpToDate");
        self.force("newest", |s| s.disk_event(v, DiskEvent::IsCurrent));
        true
    }

    fn is_newest_of_all(&self, v: VolumeNr) -> bool {
        let mut replicas = self.replicas_elsewhere().peekable();
        (self.is_primary() || self.none_is_served(self.st.primary_peers(), v))
            // New metadata has no checksum yet, so one damaged flag can make a new disk Outdated.
            && !self.devs.get(&v).is_some_and(Device::is_blank)
            && !self.uuid_set(v).is_some_and(|own| self.replaced_a_newer(&own))
            && !self.knows_a_stranger(v)
            && replicas.peek().is_some()
            && replicas.all(|n| self.is_no_newer(n, v))
    }

    /// That data filled a disk that may have replaced a newer one.
    fn replaced_a_newer(&self, set: &UuidSet) -> bool {
        set.may_be_superseded() && self.follows(Rule::ReplacedDiskMayHaveBeenNewer)
    }

    pub(super) fn replicas_elsewhere(&self) -> impl Iterator<Item = NodeId> {
        self.conns.values().filter(|c| c.diskful).map(|c| c.peer)
    }

    /// The metadata names a replica that is not configured.
    fn knows_a_stranger(&self, v: VolumeNr) -> bool {
        let Some(l) = self.attached(v) else { return true };
        let stranger = |n: NodeId| {
            let p = &l.sb.peers[n.idx()];
            n != self.me
                && !self.conns.contains_key(&n)
                && (p.slot().is_some() || p.flags.contains(PeerFlags::FENCING))
        };
        NodeId::all().any(stranger)
    }

    /// This disk is about to be made current by force. All other replicas are here and Inconsistent, perhaps of a
    /// generation that no whole disk has. They get this data: without the name of their generation it would look like the
    /// other side of a split brain.
    pub(crate) fn supersede_incomplete(&mut self, v: VolumeNr) {
        let Some(mut set) = self.uuid_set(v) else { return };
        let theirs = |n| self.their_generation(n, v);
        let incomplete = |n| self.st.connected(n) && self.st.pdsk(n, v) == DiskState::Inconsistent;
        let rule = self.follows(Rule::ForcedTakesGenerationOfIncomplete);
        if !rule || self.knows_a_stranger(v) || !self.replicas_elsewhere().all(incomplete) {
            return;
        }
        for n in self.replicas_elsewhere().filter(|n| !self.equal_generation(*n, v)) {
            if is_generation(theirs(n)) {
                set.push_history(self.me.get(), theirs(n));
            }
        }
        self.store_uuids(v, &set);
    }

    /// The peer's disk may have replaced one that had newer data, and this one, which is not current itself, is about to
    /// fill it.
    pub(crate) fn fills_a_replacement(&mut self, v: VolumeNr, theirs: &PeerUuids) {
        let replacement = is_just_created(theirs.set.current) || theirs.set.may_be_superseded();
        if self.st.disk(v) < DiskState::UpToDate && replacement {
            self.may_be_superseded(v, true);
        }
    }

    pub(crate) fn may_be_superseded(&mut self, v: VolumeNr, may_be: bool) {
        if let Some(mut set) = self.uuid_set(v)
            && set.may_be_superseded() != may_be
        {
            set.set_may_be_superseded(may_be);
            self.store_uuids(v, &set);
        }
    }

    /// None of these Primaries can complete a write: their disks are Inconsistent, and no replica is current.
    fn none_is_served(&self, primaries: NodeMask, v: VolumeNr) -> bool {
        primaries.iter().all(|n| self.st.pdsk(n, v) == DiskState::Inconsistent)
    }

    /// The peer is connected and at rest, and it has nothing that this disk lacks. Or it is a Primary that crashed and is
    /// back: it waits for this survivor.
    fn is_no_newer(&self, n: NodeId, v: VolumeNr) -> bool {
        let Some(p) = self.pds.get(&(n, v)) else { return false };
        let waits = p.awaits_survivor && self.follows(Rule::WaitingPrimaryIsNoNewer);
        if waits && self.st.disk(v) == DiskState::Consistent {
            return true;
        }
        let Some(theirs) = p.told.of_disk() else { return false };
        // A mixture of old and new data is no newer than its generation, which all the others are compared with.
        let disk = self.st.pdsk(n, v);
        let at_rest = matches!(disk, DiskState::Inconsistent | DiskState::Outdated | DiskState::Consistent)
            && !theirs.flags.contains(UuidFlags::SYNC_TARGET);
        let seen = theirs.primaries();
        let stable = theirs.flags.contains(UuidFlags::STABLE)
            || !seen.is_empty() && self.none_is_served(seen.without(self.me), v);
        let repl = self.st.repl(n, v);
        let no_newer = if self.equal_generation(n, v) {
            // What a Primary with a mixture has marked for others was never completed: it sends that anew.
            let mixture = disk == DiskState::Inconsistent && self.st.peer_role(n) == Role::Primary;
            let bits = self.bits_between(n, v, true);
            let no_newer = mixture || matches!(bits, EqualBits::Settled | EqualBits::MineToSend);
            repl == ReplState::Established && no_newer
        } else {
            // It may be about to be resynced from here.
            matches!(repl, ReplState::Established | ReplState::WFBitMapS) && self.older_generation(n, v)
        };
        at_rest && no_newer && stable && !self.replaced_a_newer(&theirs.set) && !p.link.reconciliation
    }
}
