//! Replicas hear of a new generation before it is on this disk.
//!
//! A Primary that begins a generation and vanishes before a replica has heard of it looks like the other side of a
//! split brain when it returns. So its disk takes the generation when all connected replicas know it, and writes wait
//! for the disk. If the last of those replicas is lost before, the generation is taken back: nothing was written in it.
//!
//! Peers without a copy hear of it at the end: they would refuse a disk that does not have it. But they vote. One that does
//! not know of the generation would help an older replica to go on without what was written in it. So with quorum, writes
//! wait for their answer as well.

use super::state::{Announced, Voters};
use crate::core::Core;
use crate::core::tags::Todo;
use crate::ldev::Ldev;
use crate::params::name_generations;
use crate::state::{PdStates, is_replica};
use crate::tables::quorum::QuorumOption;
use crate::tables::uuid::{UuidSet, same};
use crate::types::{NodeId, VolumeNr};
use palisade_metadata::Superblock;
use palisade_wire::enums::ReplState;
use std::collections::BTreeMap;

impl Ldev {
    /// The superblock that may be on disk now, and the last change that it has for certain.
    pub fn superblock_for_disk(&self) -> (Superblock, u64) {
        let mut sb = Superblock::clone(&self.sb);
        let Some(a) = &self.announced else { return (sb, self.sb_changes.made) };
        name_generations(&mut sb, &a.before);
        (sb, a.change)
    }
}

impl Core {
    /// Holds the superblock back that will name the next generation. Call it before the identifiers change.
    pub(crate) fn hold_generation(&mut self, v: VolumeNr) {
        let Some(before) = self.uuid_set(v).filter(|_| !self.replicas(v).is_empty()) else { return };
        if let Some(l) = self.ldev(v) {
            let change = l.sb_changes.made;
            let next = || Announced { before, change, asked: BTreeMap::new(), told: Vec::new() };
            l.announced.get_or_insert_with(next).asked.clear();
        }
    }

    fn replicas(&self, v: VolumeNr) -> Vec<NodeId> {
        let keeps_up = |n: &NodeId| self.st.repl(*n, v) != ReplState::Ahead;
        self.st.connected_mask().iter().filter(|n| is_replica(self.st.pdsk(*n, v)) && keeps_up(n)).collect()
    }

    /// The replicas were told of the present generation: asks whether they are there.
    pub(crate) fn generation_announced(&mut self, v: VolumeNr) {
        let Some(present) = self.uuid_set(v) else { return };
        let asked = self.replicas(v).into_iter().map(|n| (n, self.ask_whether_there(n))).collect();
        if let Some(a) = self.ldev(v).and_then(|l| l.announced.as_mut()) {
            a.asked = asked;
            a.told.push(present);
        }
    }

    /// A peer answered a ping.
    pub(crate) fn generation_heard(&mut self, n: NodeId, v: VolumeNr) {
        let answered = self.conns.get(&n).map_or(0, |c| c.link.pings_answered);
        let Some(a) = self.ldev(v).and_then(|l| l.announced.as_mut()) else { return };
        a.asked.retain(|m, ping| *m != n || *ping > answered);
        if a.asked.is_empty() {
            self.write_generation(v);
        }
    }

    fn write_generation(&mut self, v: VolumeNr) {
        self.update_disk(v, |l| l.announced = None);
        self.meta_next(v);
    }

    /// A peer is lost, and may or may not have heard of the generation.
    pub(crate) fn generation_unheard(&mut self, n: NodeId, v: VolumeNr) {
        let alone = self.replicas(v).is_empty();
        let Some(mut set) = self.uuid_set(v) else { return };
        let Some(d) = self.devs.get_mut(&v) else { return };
        let Some(l) = &mut d.ldev else { return };
        let Some(a) = l.announced.as_mut().filter(|a| a.asked.contains_key(&n)) else { return };
        a.asked.remove(&n);
        let (before, heard) = (a.before.clone(), a.asked.is_empty());
        if alone {
            set = before;
            d.taken_back.extend(a.told.iter().cloned());
            l.announces_nothing();
        } else {
            set.push_history(self.me.get(), before.current);
        }
        self.store_uuids(v, &set);
        self.need_generation(v);
        if alone || heard {
            self.write_generation(v);
        }
    }

    /// The peers without a copy were told of the generation: no write before all of them have heard of it.
    pub(crate) fn voters_told(&mut self, v: VolumeNr) {
        let votes = |(n, p): (NodeId, &PdStates)| self.st.connected(n) && !is_replica(p.pdsk);
        if self.cfg.resource.quorum != QuorumOption::Off
            && self.is_primary()
            && self.st.peers_of(v).any(votes)
        {
            self.voters = Voters::Told;
            self.queue_lost_peer();
        }
    }

    /// A transaction with all peers begins.
    pub(crate) fn voters_asked(&mut self) {
        if self.voters == Voters::Told {
            self.voters = Voters::Asked;
        }
    }

    /// All peers have answered that transaction, be it with a refusal.
    pub(crate) fn voters_answered(&mut self) {
        if self.voters == Voters::Asked {
            self.voters = Voters::Know;
            for v in self.vnrs() {
                self.todo(Todo::Kick(v));
            }
        }
    }

    /// Some peer may not have got it: it is tried again.
    pub(crate) fn voters_are_asked_again(&mut self) {
        if self.voters == Voters::Asked {
            self.voters = Voters::Told;
        }
    }

    /// The next generation descends from those that were taken back: a replica may have one of them.
    pub(crate) fn remember_taken_back(&mut self, v: VolumeNr, set: &mut UuidSet) {
        for told in self.devs.get_mut(&v).map_or_default(|d| std::mem::take(&mut d.taken_back)) {
            set.push_history(self.me.get(), told.current);
        }
    }

    /// A connecting replica has a generation that was taken back here: it is the present one after all.
    pub(crate) fn take_again(&mut self, v: VolumeNr, theirs: u64) {
        let Some(d) = self.devs.get_mut(&v) else { return };
        if let Some(i) = d.taken_back.iter().position(|told| same(told.current, theirs)) {
            let set = d.taken_back.swap_remove(i);
            self.store_uuids(v, &set);
            self.gate_writes_on_superblock(v);
        }
    }
}
