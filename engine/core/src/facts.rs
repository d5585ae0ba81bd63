//! The facts beside the states, gathered for the rules of `state.rs` and for quorum.

use crate::connection::AttachTalk;
use crate::core::Core;
use crate::rule::Rule;
use crate::state::{Facts, Map, PdFacts, State};
use crate::tables::fencing;
use crate::tables::quorum::{PeerFacts, Quorum, QuorumInput, quorum};
use crate::tables::uuid::{is_generation, same};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_metadata::{DeviceFlags, PeerFlags, PeerSlot};
use palisade_wire::enums::{DiskState, ReplState};

impl Core {
    /// What the metadata says of a node.
    fn noted(&self, n: NodeId, v: VolumeNr) -> PeerSlot {
        self.attached(v).map_or(PeerSlot::EMPTY, |l| l.sb.peers[n.idx()])
    }

    /// Quorum of a volume in a (perhaps only wanted) state.
    pub(crate) fn quorum_of(&self, s: &State, v: VolumeNr) -> Quorum {
        let dev = self.devs.get(&v);
        let mut peers = Vec::new();
        for n in NodeId::all().filter(|n| *n != self.me) {
            let conn = self.conns.get(&n);
            let noted = self.noted(n, v);
            let (has_slot, flags) = (noted.slot().is_some(), noted.flags);
            let seen = PeerFlags::NODE_EXISTS | PeerFlags::DEVICE_SEEN;
            if conn.is_none() && !has_slot && !flags.intersects(seen) {
                continue;
            }
            peers.push(PeerFacts {
                configured: conn.is_some(),
                connected: s.connected(n) && s.repl(n, v) >= ReplState::Established,
                pdsk: if conn.is_some() { s.pdsk(n, v) } else { DiskState::DUnknown },
                announces_quorum: s.pds.get(&(n, v)).is_some_and(|p| p.peer_quorum),
                member: self.members.has(n),
                has_slot,
                exists: flags.contains(PeerFlags::NODE_EXISTS),
                seen_with_disk: flags.contains(PeerFlags::DEVICE_SEEN),
                outdated_flag: flags.contains(PeerFlags::OUTDATED),
                allow_remote_read: conn.is_none_or(|c| c.net.allow_remote_read),
                bitmap_no: conn.is_some_and(|c| !c.diskful),
                tiebreaker: conn.is_some_and(|c| c.net.tiebreaker),
            });
        }
        let counted = quorum(&QuorumInput {
            own_disk: s.disk(v),
            self_intentionally_diskless: dev.is_some_and(|d| d.client),
            quorum: self.cfg.resource.quorum,
            minimum_redundancy: self.cfg.resource.quorum_minimum_redundancy,
            had_quorum: dev.is_some_and(|d| d.had_quorum),
            peers: &peers,
        });
        match self.roster_quorum(s, v) {
            Some(have) => {
                let explanation = if have { None } else { self.missing_votes(s, v).or(counted.explanation) };
                Quorum { have, real: have, explanation, ..counted }
            }
            None => counted,
        }
    }

    /// The verdict of [`Self::quorum_of`], without counting where the roster decides.
    fn has_quorum(&self, s: &State, v: VolumeNr) -> bool {
        self.roster_quorum(s, v).unwrap_or_else(|| self.quorum_of(s, v).have)
    }

    pub(crate) fn with_facts<R>(&self, f: impl FnOnce(&Facts<'_>) -> R) -> R {
        let mut pd = Map::new();
        for ((n, v), p) in &self.pds {
            let Some(c) = self.conns.get(n) else { continue };
            let flags = self.noted(*n, *v).flags;
            let own = self.my_generation(*v);
            let of_disk = p.told.of_disk().map(|u| u.set.current);
            let peer_current = match self.st.pdsk(*n, *v) {
                DiskState::Diskless => p.told.exposed().or(of_disk),
                _ => of_disk.or(p.told.exposed()),
            };
            pd.insert(
                (*n, *v),
                PdFacts {
                    fencing: c.net.fencing,
                    freezes: fencing::freezes(c.net.fencing, c.net.protocol),
                    two_primaries: c.net.two_primaries,
                    diskful: c.diskful,
                    md_fencing: flags.contains(PeerFlags::FENCING),
                    md_outdated: flags.contains(PeerFlags::OUTDATED),
                    md_seen: flags.contains(PeerFlags::DEVICE_SEEN),
                    same_current: peer_current.is_some_and(|u| same(u, own)),
                    uuids_received: peer_current.is_some_and(is_generation),
                    peer_stable: p.told.of_disk().is_some_and(|u| {
                        let mine = self.is_primary() && u.node_mask == self.me.mask().0;
                        mine || u.flags.contains(palisade_wire::UuidFlags::STABLE)
                    }),
                    got_stable: self.stable_peer == Some((*n, *v)),
                    peer_bits: self.their_bits(*n, *v),
                    bits: self.bits_towards(*n, *v),
                    resync_active: p.link.target.as_ref().is_some_and(|t| !t.pending.is_empty()),
                    reconciliation: p.link.reconciliation,
                    negotiating: p.link.attach == AttachTalk::Open,
                    may_be_whole: (c.alike && self.gives_what_was_added(*n, *v)
                        || self.st.repl(*n, *v) == ReplState::SyncSource
                            && self.attached(*v).is_some_and(|l| l.bits_towards(*n) == 0))
                        && self.follows(Rule::LostWholePeerIsUnknown),
                    grows_holder: self.grows_holder(*n, *v),
                    unaware_of_removal: self.is_unaware_of_removal(*n, *v),
                    left_as_primary: p.left.is_some_and(|l| l.primary)
                        && self.follows(Rule::PromotionFencesLostPrimary),
                    verify_alg: c.net.verify_alg.is_some_and(|a| a.name() == c.peer_verify_alg),
                },
            );
        }
        let mut md_consistent = Map::new();
        let mut unknown_fencing_peers = Map::new();
        for (v, d) in &self.devs {
            let Some(l) = &d.ldev else { continue };
            let newest = d.works_on_own_disk() || !self.follows(Rule::SeenNewerWhileAttaching);
            let was_up_to_date = l.sb.flags.contains(DeviceFlags::WAS_UP_TO_DATE) && newest;
            md_consistent.insert(*v, (l.sb.flags.contains(DeviceFlags::CONSISTENT), was_up_to_date));
            let unknown = NodeMask(self.known_nodes(*v) & !self.configured_mask()).without(self.me);
            let to_fence =
                |p: PeerSlot| p.flags & (PeerFlags::FENCING | PeerFlags::OUTDATED) == PeerFlags::FENCING;
            unknown_fencing_peers.insert(*v, unknown.iter().any(|n| to_fence(self.noted(n, *v))));
        }
        f(&Facts {
            rules: &self.rules,
            pd,
            md_consistent,
            openers_rw: self.devs.iter().map(|(v, d)| (*v, d.openers_rw)).collect(),
            openers_ro: self.devs.iter().map(|(v, d)| (*v, d.openers_ro)).collect(),
            clients: self.devs.iter().filter(|(_, d)| d.client).map(|(v, _)| *v).collect(),
            on_no_quorum: self.cfg.resource.on_no_quorum,
            on_no_data: self.cfg.resource.on_no_data,
            quorum: &|s: &State, v: VolumeNr| self.has_quorum(s, v),
            judge_by_roster: &|s: &mut State, v: VolumeNr| self.judge_by_roster(s, v),
            unknown_fencing_peers,
            new_volumes: self.devs.iter().filter(|(_, d)| d.is_new()).map(|(v, _)| *v).collect(),
        })
    }
}
