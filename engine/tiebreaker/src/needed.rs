//! Who has quorum only because of this process, as far as it can tell.
//!
//! It asks the roster, or else the table that the peers themselves decide by ([`palisade_core::tables::quorum`]) with what is known of them
//! here. Mostly nobody needs the vote: two connected servers are enough, and a server that went on with it after the loss
//! of the other one knows from then on that the other one cannot (`spec/state-machine.md` §15.6). The vote decides at the
//! moment of the loss.

use palisade_core::Roster;
use palisade_core::config::ResourceConfig;
use palisade_core::state::State;
use palisade_core::tables::quorum::{PeerFacts, QuorumInput, quorum};
use palisade_core::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::{DiskState, Role};
use std::collections::BTreeMap;

/// What this process knows of a resource.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    pub state: &'a State,
    pub config: &'a ResourceConfig,
    /// Who decided together since the last loss.
    pub members: NodeMask,
    /// Peers with a disk.
    pub servers: &'a [NodeId],
    /// The volumes whose roster is in force.
    pub rosters: &'a BTreeMap<VolumeNr, Roster>,
    /// This node.
    pub me: NodeId,
}

impl Known<'_> {
    /// Connected peers that would lose quorum, and whether they are Primary.
    pub fn needed_by(&self) -> Vec<(NodeId, bool)> {
        let needs = |id: &NodeId| self.state.devs.keys().any(|v| self.needs(*id, *v));
        let connected = self.servers.iter().filter(|id| self.state.connected(**id) && needs(id));
        connected.map(|id| (*id, self.state.peer_role(*id) == Role::Primary)).collect()
    }

    fn needs(&self, id: NodeId, v: VolumeNr) -> bool {
        let Self { state, config, .. } = self;
        if let Some(roster) = self.rosters.get(&v) {
            let others = state.connected_mask();
            return roster.holders.has(id)
                && roster.is_quorum(others.with(self.me), None)
                && !roster.is_quorum(others, None);
        }
        let others = self.servers.iter().filter(|other| **other != id).map(|other| {
            let pdsk = state.pdsk(*other, v);
            PeerFacts {
                connected: state.connected(*other) && pdsk == DiskState::UpToDate,
                pdsk,
                member: self.members.has(*other),
                seen_with_disk: true,
                ..PeerFacts::default()
            }
        });
        let others: Vec<PeerFacts> = others.collect();
        let has_quorum = |here: bool| {
            let this = PeerFacts {
                connected: here,
                pdsk: if here { DiskState::Diskless } else { DiskState::DUnknown },
                has_slot: false,
                exists: true,
                bitmap_no: true,
                ..PeerFacts::default()
            };
            let peers: Vec<PeerFacts> = others.iter().copied().chain([this]).collect();
            quorum(&QuorumInput {
                own_disk: state.pdsk(id, v),
                self_intentionally_diskless: false,
                quorum: config.quorum,
                minimum_redundancy: config.quorum_minimum_redundancy,
                had_quorum: true,
                peers: &peers,
            })
            .have
        };
        let announces = state.pds.get(&(id, v)).is_some_and(|p| p.peer_quorum);
        announces && has_quorum(true) && !has_quorum(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_core::config::QuorumOption;
    use palisade_core::state::{ConnStates, DevStates, Pause, PdStates};
    use palisade_wire::{ConnState, ReplState};

    const V: VolumeNr = VolumeNr(0);

    fn node(id: u8) -> NodeId {
        NodeId::new(id).unwrap()
    }

    /// Servers as this process sees them: the disk, or none for one that is away. The first is Primary.
    fn seen(disks: &[Option<DiskState>], members: NodeMask) -> Vec<(u8, bool)> {
        let mut state = State::default();
        state
            .devs
            .insert(V, DevStates { disk: DiskState::Diskless, quorum: true, lets_other_volume_first: false });
        for (id, disk) in (0..).zip(disks) {
            let cstate = if disk.is_some() { ConnState::Connected } else { ConnState::Connecting };
            let peer_role = if id == 0 { Role::Primary } else { Role::Secondary };
            state.conns.insert(node(id), ConnStates { cstate, peer_role });
            let states = PdStates {
                repl: ReplState::Established,
                pdsk: disk.unwrap_or(DiskState::DUnknown),
                pause: Pause::default(),
                peer_quorum: disk.is_some(),
                awaits_fencing: false,
                fenced_client: false,
            };
            state.pds.insert((node(id), V), states);
        }
        let config = ResourceConfig { quorum: QuorumOption::Majority, ..ResourceConfig::default() };
        let servers: Vec<NodeId> = state.conns.keys().copied().collect();
        let known = Known {
            state: &state,
            config: &config,
            members,
            servers: &servers,
            rosters: &BTreeMap::new(),
            me: node(31),
        };
        known.needed_by().into_iter().map(|(id, primary)| (id.get(), primary)).collect()
    }

    const CURRENT: Option<DiskState> = Some(DiskState::UpToDate);
    const ALL: NodeMask = NodeMask(0xff);

    #[test]
    fn a_server_needs_the_vote_until_it_is_decided() {
        assert_eq!(seen(&[CURRENT, CURRENT], ALL), []);
        assert_eq!(seen(&[CURRENT, None], ALL), [(0, true)]);
        assert_eq!(seen(&[None, CURRENT], ALL), [(1, false)]);
        let decided = ALL.without(node(1));
        assert_eq!(seen(&[CURRENT, None], decided), []);
        assert_eq!(
            seen(&[CURRENT, Some(DiskState::Outdated)], ALL),
            [],
            "the other one knows that it is outdated"
        );
        assert_eq!(seen(&[None, None], ALL), []);
    }

    #[test]
    fn half_of_four_servers_need_it_and_three_of_them_do_not() {
        assert_eq!(seen(&[CURRENT, CURRENT, CURRENT, None], ALL), []);
        assert_eq!(seen(&[CURRENT, CURRENT, None, None], ALL), [(0, true), (1, false)]);
    }
}
