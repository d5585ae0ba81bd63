//! A connection of which one side, or both, have no disk (`spec/state-machine.md` §9.8).

use crate::connection::{HandshakeResult, Veto};
use crate::core::Core;
use crate::core::tags::Todo;
use crate::device::Device;
use crate::handshake::Outcome;
use crate::io::LogLevel;
use crate::rule::Rule;
use crate::tables::quorum::QuorumOption;
use crate::tables::uuid::{UuidSet, is_generation, is_just_created, same};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState, Role};

pub(crate) const SEEN_NEWER: &str = "The peer is diskless, but has seen newer data than the local disk holds";

impl Core {
    /// The peer has no disk.
    pub(crate) fn handshake_with_diskless(&mut self, n: NodeId, v: VolumeNr, connecting: bool) -> Outcome {
        if connecting && self.told_another_disk(n, v) {
            return Err(Veto::Retry);
        }
        if connecting && self.is_primary() && self.superseded_by(n, v) {
            return Err(self.give_way(v));
        }
        let primary = self.connects_as_primary(n);
        if connecting && primary && self.awaits_resync(v) {
            return Err(Veto::Retry);
        }
        let mut result = HandshakeResult::established();
        if !primary && self.superseded_by(n, v) {
            self.warn((n, v), SEEN_NEWER);
            result.own_disk = Some(self.st.disk(v).min(DiskState::Outdated));
        }
        Ok(result)
    }

    /// A diskless Primary treats any replica of its generation as UpToDate. A disk that is about to be resynced is not, but
    /// can report that only after the resync has started.
    fn awaits_resync(&self, v: VolumeNr) -> bool {
        self.st.peers_of(v).any(|(_, p)| p.repl == ReplState::WFBitMapT)
    }

    /// A connection was committed. A resync may have been agreed since its handshake, and would overwrite the peer's writes.
    pub(crate) fn refuse_if_resync_began(&mut self, n: NodeId, v: VolumeNr) {
        let serves = self.st.peer_role(n) == Role::Primary && self.st.pdsk(n, v) == DiskState::Diskless;
        if serves && self.awaits_resync(v) && !self.regime(v).orders_resyncs() {
            self.connect_anew(n, "a resync began during the handshake");
        }
    }

    /// A connected Secondary without a disk has named a generation that this disk lacks. Beside a Primary or with quorum, this
    /// node is about to follow that generation instead.
    pub(crate) fn is_told_to_be_behind(&self, n: NodeId, v: VolumeNr) -> bool {
        let no_primary = !self.is_primary() && self.st.primary_peers().is_empty();
        let quorate = self.cfg.resource.quorum != QuorumOption::Off && self.st.quorum(v);
        no_primary
            && !quorate
            && self.st.disk(v) == DiskState::UpToDate
            && self.st.rests_beside(n, v, DiskState::Diskless)
            && self.is_engine(n)
            && self.superseded_by(n, v)
            && self.follows(Rule::DisklessTellsWhoIsBehind)
    }

    /// A peer went on from the data that this node without a disk has seen.
    ///
    /// Nothing was completed in the generations that are not proven, so one of them will do. While this node has quorum,
    /// its own cluster goes on from there.
    pub(crate) fn went_on(&self, v: VolumeNr, theirs: &UuidSet) -> bool {
        let Some(d) = self.devs.get(&v) else { return false };
        let quorate = self.st.quorum(v);
        let from = |g: u64| is_generation(g) && theirs.went_on_from(g);
        from(d.exposed()) || !quorate && d.unproven.iter().any(|g| from(g.uuid))
    }

    /// This node has no disk (`spec/state-machine.md` §9.8).
    pub(crate) fn diskless_handshake(&mut self, n: NodeId, v: VolumeNr, pdsk: DiskState) -> Outcome {
        let mut result = HandshakeResult::established();
        let Some(u) = self.told(n, v).cloned() else { return Ok(result) };
        let exposed = self.devs.get(&v).map_or(0, Device::exposed);
        let (theirs, same_data) = (u.set.current, same(exposed, u.set.current));
        // A peer of 8.4 is not told that its data is old, and would serve it.
        if self.is_primary() && exposed != 0 && !same_data && self.speaks_84(n) {
            let text = format!("Can only connect to data with current UUID={exposed:016X}");
            return Err(self.not_yet(n, v, LogLevel::Error, text));
        }
        // A peer that got the data back from another replica does not call itself crashed.
        let lacks = self.peer_was_spared(n, v) == Some(false) && self.lost_its_cache(n, v);
        if self.is_primary() && same_data && lacks {
            let text = "The peer restarted and may have lost writes that another replica has; connect that \
                replica. To continue without it, demote this node and run primary --force on the peer";
            if self.follows(Rule::GenerationWithoutLostCache) {
                self.todo(Todo::NewGeneration(v));
            }
            return Err(self.not_yet(n, v, LogLevel::Warn, text));
        }
        let lacks_writes = self.st.data_accessible(v) && !self.frozen() && self.has_open_writes(v);
        let without_it = lacks_writes && self.follows(Rule::GenerationBeforeWhoLacksWrites);
        if self.is_primary() && !self.st.connected(n) && same_data && without_it {
            self.need_generation(v);
            self.todo(Todo::NewGeneration(v));
            let text = "The peer is missing in-flight writes; starting a new data generation without it";
            return Err(self.not_yet(n, v, LogLevel::Info, text));
        }
        let unproven = self.unproven_match(n, v).is_some();
        let newer = !same_data && self.is_primary() && self.went_on(v, &u.set);
        // Also an incomplete peer: it would bring this Primary back to work when it is complete.
        if newer && (pdsk < DiskState::UpToDate || !unproven) {
            self.demote_if_frozen(v);
            return Err(self.not_yet(n, v, LogLevel::Error, "Remote node has more recent data"));
        }
        if pdsk != DiskState::UpToDate {
            // The peer's own rule (§4.6): whoever has the generation a diskless Primary works on is UpToDate. A new
            // generation must not be made without it in between.
            let current = self.is_primary() && (same_data || unproven) && pdsk >= DiskState::Outdated;
            result.pdsk = current.then_some(DiskState::UpToDate);
            return Ok(result);
        }
        // A Secondary keeps what it has seen until somebody has it or goes on from it, or a Primary works on other
        // data. One without quorum does not count: the cluster may have gone on without it.
        let peer_primary = self.connects_as_primary(n) && (self.st.connected(n) || self.says_quorate(n, v));
        let follows = is_just_created(exposed) || u.set.knows(exposed) || peer_primary || unproven;
        if exposed == 0 || same_data || (!self.is_primary() && follows) {
            self.update_device(v, |d| {
                if !same(d.exposed_uuid, theirs) {
                    d.unproven.clear();
                }
                d.exposed_uuid = theirs;
            });
        } else if !unproven {
            let text = "Current UUID of peer does not match my exposed UUID; treating the peer as Outdated";
            self.error((n, v), text);
            result.pdsk = Some(DiskState::Outdated);
        }
        Ok(result)
    }
}
