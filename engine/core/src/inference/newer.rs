//! Which data this node knows of and its own disk lacks, over a restart.
//!
//! A replica that is behind gives quorum like any other. It must not give it to a former Primary that is older than the
//! data the cluster went on with. The identifiers of its own disk do not tell that, and those of the peers are in
//! memory. So whoever keeps notes for this core writes down the peer with the newest data, until the own disk is current.

use crate::core::Core;
use crate::inference::told::PeerUuids;
use crate::io::Output;
use crate::rule::Rule;
use crate::tables::NODES;
use crate::tables::uuid::{NOT_MEANINGFUL, UuidSet, is_generation, is_just_created, same};
use crate::types::{NodeId, VolumeNr};
use palisade_metadata::newer::{GENERATIONS_MAX, Newer};
use palisade_wire::UuidFlags;
use palisade_wire::enums::DiskState;

impl Core {
    /// Has the note changed where something else is true since the last input.
    pub(crate) fn note_newer(&mut self) {
        for v in self.vnrs() {
            let newer = self.newer(v);
            // After a crash the disk is what its superblock says, which may be older than the note.
            if newer.is_none() && self.attached(v).is_some_and(|l| !l.superblock_is_stored()) {
                continue;
            }
            if let Some(d) = self.devs.get_mut(&v).filter(|d| d.newer != newer) {
                d.newer.clone_from(&newer);
                self.emit(Output::Newer { vnr: v, newer });
            }
        }
    }

    /// The peer with the newest data that the own disk lacks.
    fn newer(&self, v: VolumeNr) -> Option<Newer> {
        let notes = self.st.disk(v) < DiskState::UpToDate && self.follows(Rule::RememberWhoHasNewer);
        let d = self.devs.get(&v).filter(|_| notes)?;
        let own = if d.ldev.is_some() { d.current_uuid() } else { d.left_uuid };
        let had_data = is_generation(own) && !is_just_created(own);
        let told = self.conns.keys().filter_map(|n| Some((n, &self.told(*n, v)?.set)));
        let newer = told.filter(|(_, set)| had_data && set.went_on_from(own));
        let newest = newer.reduce(|one, next| if next.1.knows(one.1.current) { next } else { one });
        let Some((peer, set)) = newest else {
            // That peer was not heard of since the restart, or is not configured yet.
            let unheard = |n: NodeId| self.told(n, v).is_none();
            return d.newer.clone().filter(|n| same(n.own, own) && NodeId::new(n.peer).is_some_and(unheard));
        };
        let known =
            set.bitmap.iter().chain(&set.history).filter(|u| is_generation(**u) && **u != NOT_MEANINGFUL);
        let generations = std::iter::once(&set.current).chain(known).copied().take(GENERATIONS_MAX).collect();
        Some(Newer { own, peer: peer.get(), generations })
    }

    /// A disk of generation `own` is attached: what the note says counts if it was written for that disk as it is.
    pub(crate) fn recall_newer(&mut self, v: VolumeNr, newer: Newer, own: u64) {
        let Some(p) = NodeId::new(newer.peer).and_then(|n| self.pds.get_mut(&(n, v))) else { return };
        let Some(current) = newer.generations.first().copied() else { return };
        if !same(own, newer.own) || p.told.of_disk().is_some() {
            return;
        }
        let mut set = UuidSet { current, bitmap: [NOT_MEANINGFUL; NODES], ..UuidSet::default() };
        for (known, uuid) in set.history.iter_mut().zip(newer.generations.iter().skip(1)) {
            *known = *uuid;
        }
        let flags = UuidFlags::empty();
        p.told.names_generations(PeerUuids { set, dirty_bits: 0, flags, node_mask: 0 });
        if let Some(d) = self.devs.get_mut(&v) {
            d.exposed_uuid = current;
            d.newer = Some(newer);
        }
    }
}
