//! Writes of all peers that are not done here, each volume's in the order of their arrival (`spec/wire-protocol.md` §9.5).
//!
//! This part knows no disks, links and states. [`crate::core::Core`] starts what may start, and tells it what has ended.

use crate::types::{NodeId, VolumeNr};
use bytes::Bytes;
use palisade_wire::DpFlags;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// What a replicated write does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PeerPayload {
    /// Content.
    Data(Bytes),
    /// Discard or zero.
    Zero { unmap: bool },
}

/// A write as its packet describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Incoming {
    pub sector: u64,
    pub len: u32,
    pub block_id: u64,
    pub seq_num: u32,
    pub flags: DpFlags,
}

/// A write of a peer.
#[derive(Clone, Debug)]
pub(crate) struct PeerRequest {
    pub peer: NodeId,
    pub vnr: VolumeNr,
    pub sector: u64,
    pub len: u32,
    pub payload: PeerPayload,
    pub block_id: u64,
    pub flags: DpFlags,
    /// No earlier epoch holds it back.
    pub turn: bool,
    /// Its extents are hot (or need not be).
    pub hot: bool,
    pub al_asked: bool,
    /// Holds references on its extents.
    pub al_held: bool,
    /// Its link is gone: it is still applied, but nobody awaits an answer, and it puts its extents back itself.
    pub orphan: bool,
    /// The acknowledgement its sender had sent before it.
    pub after: u32,
}

impl PeerRequest {
    pub fn new(
        peer: NodeId,
        vnr: VolumeNr,
        w: &Incoming,
        payload: PeerPayload,
        turn: bool,
        after: u32,
    ) -> Self {
        Self {
            peer,
            vnr,
            sector: w.sector,
            len: w.len,
            payload,
            block_id: w.block_id,
            flags: w.flags,
            turn,
            hot: false,
            al_asked: false,
            al_held: false,
            orphan: false,
            after,
        }
    }
}

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerWrites {
    writes: BTreeMap<u64, PeerRequest>,
    /// Those that wait for an extent, a range or the write gate.
    waiting: BTreeMap<VolumeNr, VecDeque<u64>>,
}

impl PeerWrites {
    pub fn get(&self, id: u64) -> Option<&PeerRequest> {
        self.writes.get(&id)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &PeerRequest)> {
        self.writes.iter().map(|(id, r)| (*id, r))
    }

    pub fn of(&self, v: VolumeNr) -> impl DoubleEndedIterator<Item = (u64, &PeerRequest)> {
        self.iter().filter(move |(_, r)| r.vnr == v)
    }

    /// Those of a peer that is still connected.
    pub fn from(&self, n: NodeId) -> impl DoubleEndedIterator<Item = (u64, &PeerRequest)> {
        self.iter().filter(move |(_, r)| r.peer == n && !r.orphan)
    }

    pub fn waiting(&self, v: VolumeNr) -> impl DoubleEndedIterator<Item = &PeerRequest> {
        self.waiting.get(&v).into_iter().flatten().filter_map(|id| self.writes.get(id))
    }

    /// The one at this place of the queue.
    pub fn waiting_at(&self, v: VolumeNr, place: usize) -> Option<(u64, &PeerRequest)> {
        let id = *self.waiting.get(&v)?.get(place)?;
        Some((id, self.writes.get(&id)?))
    }

    pub fn arrived(&mut self, id: u64, write: PeerRequest) {
        self.waiting.entry(write.vnr).or_default().push_back(id);
        self.writes.insert(id, write);
    }

    /// Its epoch is the oldest one. Gives its volume.
    pub fn has_turn(&mut self, id: u64) -> Option<VolumeNr> {
        let r = self.writes.get_mut(&id)?;
        r.turn = true;
        Some(r.vnr)
    }

    /// It has asked for its extents. `held`: there is a log. `hot`: nothing has to be written before.
    pub fn asked(&mut self, id: u64, held: bool, hot: bool) {
        if let Some(r) = self.writes.get_mut(&id) {
            (r.al_asked, r.al_held, r.hot) = (true, held, hot);
        }
    }

    /// The log names its extents.
    pub fn is_hot(&mut self, id: u64) {
        if let Some(r) = self.writes.get_mut(&id) {
            r.hot = true;
        }
    }

    /// It goes to the disk, with this content if another one was put in the place of its own.
    pub fn start(&mut self, id: u64, content: Option<PeerPayload>) -> Option<&PeerRequest> {
        let r = self.writes.get_mut(&id)?;
        r.payload = content.unwrap_or_else(|| r.payload.clone());
        if let Some(waiting) = self.waiting.get_mut(&r.vnr)
            && let Ok(i) = waiting.binary_search(&id)
        {
            waiting.remove(i);
        }
        Some(r)
    }

    /// The disk has answered.
    pub fn end(&mut self, id: u64) -> Option<PeerRequest> {
        self.writes.remove(&id)
    }

    /// The link to a peer is gone. What it sent is still applied: it belongs to the stream up to the position that this
    /// node reports for the lost writer.
    pub fn link_lost(&mut self, n: NodeId) {
        for r in self.writes.values_mut().filter(|r| r.peer == n) {
            (r.turn, r.orphan) = (true, true);
        }
    }

    /// The disk is released, and its log with it. Gives the writes that never end there.
    pub fn disk_released(&mut self, v: VolumeNr) -> Vec<u64> {
        self.waiting.remove(&v);
        self.writes.values_mut().filter(|r| r.vnr == v).for_each(|r| r.al_held = false);
        self.of(v).map(|(id, _)| id).collect()
    }

    /// Numbers that the peer gave to its writes.
    pub fn unfinished(&self, n: NodeId) -> BTreeSet<u64> {
        self.from(n).map(|(_, r)| r.block_id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V: VolumeNr = VolumeNr(0);
    const B: NodeId = NodeId::new(1).unwrap();
    const C: NodeId = NodeId::new(2).unwrap();

    fn arrived() -> PeerWrites {
        let mut writes = PeerWrites::default();
        for (id, peer) in [(1, B), (2, C), (3, B)] {
            let payload = PeerPayload::Data(Bytes::from_static(&[1; 4096]));
            let (sector, block_id) = (id * 8, id + 70);
            let w = Incoming { sector, len: 4096, block_id, seq_num: 1, flags: DpFlags::empty() };
            writes.arrived(id, PeerRequest::new(peer, V, &w, payload, false, 0));
        }
        writes
    }

    fn waiting(writes: &PeerWrites) -> Vec<u64> {
        writes.waiting(V).map(|r| r.block_id).collect()
    }

    #[test]
    fn writes_wait_in_order_until_they_start() {
        let mut writes = arrived();
        assert_eq!((writes.has_turn(2), writes.has_turn(9)), (Some(V), None));
        let zero = PeerPayload::Zero { unmap: false };
        assert_eq!(writes.start(2, Some(zero.clone())).unwrap().payload, zero);
        assert_eq!(waiting(&writes), [71, 73]);
        assert_eq!(writes.waiting_at(V, 1).unwrap().0, 3);
        assert_eq!(writes.unfinished(C), [72].into(), "the disk has it");
        writes.end(2);
        assert_eq!(writes.unfinished(C), [].into());
    }

    #[test]
    fn what_a_lost_peer_sent_is_applied_and_not_answered() {
        let mut writes = arrived();
        writes.link_lost(B);
        assert_eq!(writes.from(B).count(), 0);
        assert!(writes.of(V).all(|(_, r)| (r.turn, r.orphan) == (r.peer == B, r.peer == B)));
        assert_eq!(waiting(&writes), [71, 72, 73]);
    }

    #[test]
    fn a_released_disk_leaves_nothing_waiting() {
        let mut writes = arrived();
        writes.asked(1, true, false);
        writes.is_hot(1);
        writes.start(1, None);
        assert_eq!(writes.disk_released(V), [1, 2, 3]);
        assert!(waiting(&writes).is_empty() && writes.of(V).all(|(_, r)| !r.al_held));
    }
}
