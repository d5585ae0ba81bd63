//! Keeps the generation identifiers true while the roster decides, for the day when it no longer does.

use crate::core::Core;
use crate::core::tags::Todo;
use crate::tables::uuid::{NewCurrent, is_generation, is_just_created, same};
use crate::types::{NODES_MAX, NodeId, VolumeNr};
use palisade_roster::{Owner, Roster, Version};
use palisade_wire::enums::DiskState;

/// Each takes the place of an older generation in the history.
const SKIPPED_MAX: usize = 4;

/// The current UUID of the holders of a roster.
fn generation(version: Version) -> u64 {
    // An odd multiplier: different numbers give different generations.
    const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
    (version.term.promotion ^ (version.term.round << 32).wrapping_add(version.number).wrapping_mul(SPREAD))
        << 1
}

impl Core {
    /// Each roster is a generation that its holders share, and that leaves the other disks behind.
    pub(super) fn adopt_generation(&mut self, v: VolumeNr, roster: Roster) {
        let holds = roster.holders.has(self.me) && self.st.disk(v) > DiskState::Inconsistent;
        let current = generation(roster.version);
        let Some(mut set) = self.uuid_set(v).filter(|set| holds && !same(set.current, current)) else {
            return;
        };
        let state = |n| if self.is_client(n, v) { DiskState::Diskless } else { DiskState::UpToDate };
        let mut pdsk = [DiskState::DUnknown; NODES_MAX];
        self.peers().into_iter().for_each(|n| pdsk[n.idx()] = state(n));
        let former = set.current;
        set.new_current(&NewCurrent {
            own_id: self.me.get(),
            primary: self.is_primary(),
            dagtag: self.transfer_log.dagtag(),
            configured: self.configured_mask(),
            pdsk: &pdsk,
            weak: roster.holders.not().0,
            has_slot: self.slot_mask(v),
            max_peers: self.attached(v).map_or(0, |l| l.sb.max_peers as u8),
            random: current,
            random_initial: current,
            unseen: true,
        });
        roster.holders.iter().for_each(|n| set.clear_slot(self.me.get(), n.get()));
        set.push_history(self.me.get(), former);
        // A removed holder may have named a proposal that this disk has skipped.
        let Version { term, number } = roster.version;
        let earlier = (0..number).rev().take(SKIPPED_MAX).map(|number| generation(Version { term, number }));
        for skipped in Vec::from_iter(earlier.take_while(|uuid| !set.knows(*uuid))).into_iter().rev() {
            set.push_history(self.me.get(), skipped);
        }
        // Not written on its own: the record follows at once.
        self.update_disk(v, |l| crate::params::name_generations(&mut l.sb, &set));
        self.todo(Todo::SendUuids { vnr: v, except: None, got_stable: false });
    }

    /// The roster ends before the owner's proposal is decided. The holders that have named it would look newer than the Primary.
    pub(super) fn adopt_proposed_generation(&mut self, v: VolumeNr) {
        let is_sent = |roster: &Roster| !roster.holders.and(self.st.connected_mask()).is_empty();
        if let Some(roster) = self.owner(v).map(Owner::roster).filter(is_sent) {
            self.adopt_generation(v, roster);
        }
    }

    /// A learner keeps the generation of the last roster in which it was a holder. After a switch of sites, that can be a proposal
    /// that this disk has skipped. Without it in the learner's slot, the end of the roster would look like a split brain.
    pub(super) fn note_learner_generations(&mut self, v: VolumeNr) {
        for n in self.remote().iter() {
            let is_in_sync =
                self.st.disk(v) == DiskState::UpToDate && self.st.pdsk(n, v) == DiskState::UpToDate;
            if !is_in_sync || !self.is_learner(n, v) || self.is_learner(self.me, v) {
                continue;
            }
            let theirs = self.their_generation(n, v);
            let Some(mut set) = self.uuid_set(v) else { return };
            let is_noted = same(set.current, theirs) || same(set.slot(n.get()), theirs);
            if is_generation(theirs) && !is_just_created(theirs) && !is_noted {
                set.replace_slot(self.me.get(), n.get(), theirs, self.transfer_log.dagtag());
                self.store_uuids(v, &set);
            }
        }
    }

    /// This disk is about to be made current by a force that has dissolved the roster. Replicas that were holders for longer
    /// get its data by the bitmaps. Without their generation in its slots, that would look like a split brain.
    /// For an Inconsistent one, see [`Self::disclaim_generation`].
    pub(crate) fn supersede_holders(&mut self, v: VolumeNr) {
        let Some(mut set) = self.uuid_set(v).filter(|_| self.roster_was_just_dissolved(v)) else { return };
        let is_whole =
            |n: &NodeId| self.has_disk(&self.st, *n, v) && self.st.pdsk(*n, v) > DiskState::Inconsistent;
        for n in self.st.connected_mask().iter().filter(is_whole) {
            let theirs = self.their_generation(n, v);
            if is_generation(theirs) && !is_just_created(theirs) && !set.knows(theirs) {
                set.replace_slot(self.me.get(), n.get(), theirs, self.transfer_log.dagtag());
            }
        }
        self.store_uuids(v, &set);
    }

    /// Makes an Inconsistent disk blank. An absent holder may share its generation. A resync from a forced replica would make
    /// the forced data the successor of that generation, and the holder would be overwritten without a split brain.
    pub(crate) fn forget_generations(&mut self, v: VolumeNr) {
        self.update_disk(v, |l| l.sb.forget_generations());
        self.set_all_bits(v, None);
        self.send_uuids_to_all(v, None, false);
    }

    /// A peer dissolves the roster while no data is accessible, and may be about to force its own. A disk that an I/O error or
    /// an interrupted resync has left Inconsistent must not pass on a generation that the peer lacks.
    pub(super) fn disclaim_generation(&mut self, n: NodeId, v: VolumeNr) {
        let is_unknown = self
            .uuid_set(v)
            .zip(self.told(n, v))
            .is_some_and(|(own, theirs)| !is_just_created(own.current) && !theirs.set.knows(own.current));
        if is_unknown && self.st.disk(v) == DiskState::Inconsistent && !self.st.data_accessible(v) {
            self.forget_generations(v);
        }
    }

    /// A node that uses or votes on data that it does not have names the generation of that data.
    pub(super) fn expose_generation(&mut self, v: VolumeNr) {
        let decided =
            self.agreement(v).and_then(|a| a.decided).filter(|roster| roster.version.term.round > 0);
        let lacks = self.attached(v).is_none() || self.is_primary() && self.st.disk(v) < DiskState::UpToDate;
        let exposed = if lacks { decided.map(|roster| generation(roster.version)) } else { Some(0) };
        self.update_device(v, |d| d.exposed_uuid = exposed.unwrap_or(d.exposed_uuid));
    }
}
