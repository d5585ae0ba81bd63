//! Two Primaries that write the same blocks at the same time: one order on both nodes.
//!
//! A replicated write meets a write of this node's application that its sender had not got when it wrote. Nothing says
//! which one is older, so the two nodes only have to agree: the write of the node with the lower id is the later one.
//! That node keeps its own content where both wrote; the other lets its own write end and then applies the peer's. Only
//! the latter waits for an answer of the other, so no two writes wait for each other.
//!
//! DRBD 9.2 ends the connection instead, and the replicas differ (`spec/wire-protocol.md` §9.7). So does this node
//! where a third replica would have to know the order, too.

use crate::core::Core;
use crate::core::tags::Todo;
use crate::intervals::Holder;
use crate::replica::peer_writes::{PeerPayload, PeerRequest};
use crate::types::{BIO_SIZE_MAX, NodeId, SECTOR, VolumeNr};
use crate::write::writes::{Leg, Payload};
use bytes::{Bytes, BytesMut};
use palisade_wire::Packet;
use palisade_wire::enums::DiskState;

/// What a replicated write meets.
pub(crate) enum Meeting {
    /// Something that has to end first.
    Earlier,
    /// Writes of this node that come after it.
    Later(Vec<u64>),
    /// Writes in no order that all replicas would know.
    Unordered,
}

impl Core {
    /// Acknowledgements count for what later writes of the peer have seen.
    pub(crate) fn note_sequence(&mut self, n: NodeId, v: VolumeNr, packet: &Packet) {
        let number = match packet {
            Packet::RecvAck(a)
            | Packet::WriteAck(a)
            | Packet::WriteAckInSync(a)
            | Packet::RsWriteAck(a)
            | Packet::NegAck(a)
            | Packet::NegDreply(a)
            | Packet::NegRsDreply(a)
            | Packet::RsNegAck(a)
            | Packet::RsIsInSync(a)
            | Packet::RsCancel(a)
            | Packet::RsCancelAhead(a)
            | Packet::OvResult(a) => a.seq_num,
            Packet::OvResultId(r) => r.seq_num,
            _ => return,
        };
        self.update_peer_device(n, v, |p| p.link.sequence.ack = number);
        if self.is_primary() && self.peer_writes.waiting(v).next().is_some() {
            self.todo(Todo::KickPeers(v));
        }
    }

    /// Why a write whose range is taken does not start.
    pub(crate) fn meeting(&self, r: &PeerRequest) -> Meeting {
        let (n, v) = (r.peer, r.vnr);
        let seen = self.pds.get(&(n, v)).is_some_and(|p| p.link.sequence.has(r.after));
        let Some(d) = self.devs.get(&v).filter(|_| self.is_primary() && !r.orphan && seen) else {
            return Meeting::Earlier;
        };
        let end = r.sector + u64::from(r.len) / SECTOR;
        let mut later = Vec::new();
        let mut waits = false;
        let asked = |h: &Holder| *h == Holder::ResyncAsked(n);
        for (id, holder) in d.locks.overlapping(r.sector, end).filter(|(_, h)| !asked(h)) {
            let own = self.writes.get(id).filter(|_| holder == Holder::App);
            let unseen = own.is_some_and(|w| {
                !w.submitted || w.peers.iter().any(|l| l.node == n && l.leg == Leg::Pending && !l.gone)
            });
            if unseen {
                later.push(id);
            }
            // A write that has not left this node may still fail as a whole: its content must not be on the disk.
            waits |= !unseen || own.is_some_and(|w| !w.submitted);
        }
        let third = || {
            self.st
                .peers_of(v)
                .any(|(m, p)| m != n && self.st.connected(m) && p.pdsk >= DiskState::Inconsistent)
        };
        if !later.is_empty() && (third() || r.len > BIO_SIZE_MAX) {
            return Meeting::Unordered;
        }
        if waits || n < self.me { Meeting::Earlier } else { Meeting::Later(later) }
    }

    /// The content of the write after the later ones of this node, which have the rest of their way before them.
    pub(crate) fn overwritten(&self, r: &PeerRequest, later: &[u64]) -> PeerPayload {
        let mut content = match &r.payload {
            PeerPayload::Data(data) => BytesMut::from(data.as_ref()),
            PeerPayload::Zero { .. } => BytesMut::zeroed(r.len as usize),
        };
        for w in later.iter().filter_map(|id| self.writes.get(*id)) {
            let own = match &w.payload {
                Payload::Data { data, .. } => data.clone(),
                Payload::Discard | Payload::Zeroes { .. } => Bytes::from(vec![0; w.len as usize]),
            };
            let to = (w.sector.saturating_sub(r.sector) * SECTOR) as usize;
            let from = (r.sector.saturating_sub(w.sector) * SECTOR) as usize;
            let both = content.iter_mut().skip(to).zip(own.iter().skip(from));
            both.for_each(|(theirs, ours)| *theirs = *ours);
        }
        PeerPayload::Data(content.freeze())
    }
}
