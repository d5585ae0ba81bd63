//! A volume that is deleted here while the peer keeps it (`spec/wire-protocol.md` §4.12).
//!
//! The peer goes on taking the volume for connected, with a diskless replica here. So the last that it told is kept.
//! Added again, the volume is in the state that the peer knows, and its disk must negotiate like any other.

use crate::connection::{Deleted, PeerDevice};
use crate::core::Core;
use crate::handshake::Occasion;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::Packet;
use palisade_wire::enums::ReplState;

impl Core {
    /// Takes a volume out of the peers' states.
    pub(crate) fn delete_peer_devices(&mut self, v: VolumeNr) {
        for n in self.peers() {
            let (device, states) = (self.pds.remove(&(n, v)), self.st.pds.remove(&(n, v)));
            if self.st.connected(n)
                && let (Some(device), Some(states)) = (device, states)
                && states.repl >= ReplState::Established
                && let Some(c) = self.conns.get_mut(&n)
            {
                let (sizes, identifiers, state) = (None, None, None);
                c.link.deleted.insert(v, Deleted { device, states, sizes, identifiers, state });
            }
        }
    }

    /// A packet about a volume that is not here.
    pub(crate) fn told_of_deleted(&mut self, n: NodeId, v: VolumeNr, packet: Packet) {
        let Some(d) = self.conns.get_mut(&n).and_then(|c| c.link.deleted.get_mut(&v)) else { return };
        match packet {
            Packet::Sizes(_) => d.sizes = Some(packet),
            Packet::Uuids110(_) | Packet::CurrentUuid(_) => d.identifiers = Some(packet),
            Packet::State(_) => d.state = Some(packet),
            _ => {}
        }
    }

    /// The volume is here again. False if the peer does not take it for connected.
    pub(crate) fn restore_peer_device(&mut self, n: NodeId, v: VolumeNr) -> bool {
        let Some(d) = self.conns.get_mut(&n).and_then(|c| c.link.deleted.remove(&v)) else { return false };
        let cfg = crate::config::PeerDeviceConfig::default();
        self.pds.insert((n, v), PeerDevice { cfg, ..d.device });
        self.st.pds.insert((n, v), d.states);
        self.determine_size(v);
        for packet in [d.sizes, d.identifiers, d.state].into_iter().flatten() {
            self.take_packet(n, Some(v.0), packet, crate::connection::pending::Tail::default());
        }
        // Without a disk here, this notes the generation of the peer's data.
        let _ = self.sync_handshake(n, v, self.st.pdsk(n, v), Occasion::Again);
        true
    }
}
