//! Writes of the front end, from the moment they hold their range until every peer has confirmed them or is known to
//! lack them (`spec/wire-protocol.md` §9, `spec/state-machine.md` §13, §16).
//!
//! This part knows no disks, links and states. [`crate::core::Core`] tells it every answer, and does what follows.

use crate::io::{BlockId, BlockOp};
use crate::types::{NodeId, NodeMask, VolumeNr, sectors};
use bytes::Bytes;
use palisade_wire::BlockAck;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Range;

/// An acknowledgement that the peer cannot mean.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidAck {
    #[error("acknowledgement of an unknown write")]
    Unknown,
    #[error("acknowledgement of a write that was not sent")]
    NotSent,
}

/// What a write does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Payload {
    Data { data: Bytes, fua: bool },
    Discard,
    Zeroes { unmap: bool },
}

/// One leg of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Leg {
    /// Asked, not answered.
    Pending,
    /// On the peer (protocol A: on its way), or on the local disk.
    Ok,
    /// The peer or the disk could not write it.
    Failed,
    /// The link went away first.
    Lost,
    /// The peer has written it, and its disk has failed before the flush.
    Unflushed,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerLeg {
    pub node: NodeId,
    pub leg: Leg,
    /// The completion waits for this peer: with B until it has received the write, with C until it has written it.
    pub needed: bool,
    /// The barrier of the epoch (or the loss of the link) settled it.
    pub settled: bool,
    /// The link it went over is gone.
    pub gone: bool,
    /// The peer's disk was UpToDate: its success alone makes the write good.
    pub up_to_date: bool,
    /// The peer has counted as UpToDate ever since the write was sent.
    pub trusted: bool,
}

impl PeerLeg {
    pub fn new(node: NodeId, needed: bool, up_to_date: bool) -> Self {
        Self { node, leg: Leg::Pending, needed, settled: false, gone: false, up_to_date, trusted: up_to_date }
    }
}

/// A write of the front end.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub block: BlockId,
    pub vnr: VolumeNr,
    pub sector: u64,
    pub len: u32,
    pub payload: Payload,
    pub local: Option<Leg>,
    /// The own disk was UpToDate: its success alone makes the write good.
    pub local_up_to_date: bool,
    /// The own disk was released since.
    local_released: bool,
    pub peers: PeerLegs,
    pub dagtag: u64,
    pub epoch: u32,
    pub submitted: bool,
    pub completed: bool,
    pub al_held: bool,
    /// A peer was lost before it confirmed this write, and I/O was frozen until then: the peer may be back without it.
    pub again: bool,
}

/// Up to three nodes need no allocation.
pub(crate) type PeerLegs = SmallVec<PeerLeg, 2>;

/// What becomes of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// A leg that it needs has not answered, or it has been completed.
    Waits,
    /// Only a peer can still make it good, and tells that by the barrier of its epoch.
    NeedsBarrier,
    /// A peer has refused it and still counts as UpToDate. Its new disk state is on its way, on the other stream.
    NeedsPeerState,
    /// Nobody can say whether the lost peer counts: it is issued anew.
    Again,
    /// An UpToDate disk has it.
    Good {
        /// A disk that was UpToDate may lack it: its node was lost, or it refused the write.
        lost: bool,
    },
    Bad,
}

/// Where a write was sent.
pub(crate) struct Sent {
    pub dagtag: u64,
    pub epoch: u32,
    pub peers: PeerLegs,
    /// To the own disk; whether that was UpToDate.
    pub local: Option<bool>,
}

/// A write that is forgotten.
pub(crate) struct Settled {
    pub write: Request,
    /// Who has it.
    pub have: NodeMask,
    /// Who waits to hear that.
    pub wait: NodeMask,
}

impl Request {
    /// A write that holds its range, and its extents if there is a log.
    pub fn new(
        block: BlockId,
        vnr: VolumeNr,
        sector: u64,
        len: u32,
        payload: Payload,
        al_held: bool,
    ) -> Self {
        Self {
            block,
            vnr,
            sector,
            len,
            payload,
            local: None,
            local_up_to_date: false,
            local_released: false,
            peers: PeerLegs::new(),
            dagtag: 0,
            epoch: 0,
            submitted: false,
            completed: false,
            al_held,
            again: false,
        }
    }

    /// What the front end asked for, to be done anew.
    pub fn op(&self) -> BlockOp {
        let (sector, len) = (self.sector, self.len);
        match &self.payload {
            Payload::Data { data, fua } => BlockOp::Write { sector, data: data.clone(), fua: *fua },
            Payload::Discard => BlockOp::Discard { sector, len },
            Payload::Zeroes { unmap } => BlockOp::WriteZeroes { sector, len, unmap: *unmap },
        }
    }

    pub fn sectors(&self) -> Range<u64> {
        sectors(self.sector, self.len)
    }

    /// It was sent, and the front end has no answer yet.
    pub fn is_open(&self) -> bool {
        self.submitted && !self.completed
    }

    /// The peer got it over the link that is up, or over an earlier one and has not confirmed it.
    pub fn is_unconfirmed(&self, n: NodeId) -> bool {
        self.submitted && self.peers.iter().any(|l| l.node == n && !l.settled)
    }

    /// No peer owes an answer.
    pub fn is_answered(&self) -> bool {
        self.peers.iter().all(|l| l.leg != Leg::Pending)
    }

    /// The nodes that have it and have not been lost since. `None` unless it is open and all but learners have answered.
    pub fn confirmed_by(&self, me: NodeId) -> Option<NodeMask> {
        let answered = self.is_open()
            && self.local != Some(Leg::Pending)
            && !self.peers.iter().any(|l| l.needed && l.leg == Leg::Pending);
        let peers = self.peers.iter().filter(|l| l.leg == Leg::Ok && !l.gone).map(|l| l.node);
        let own = (self.local == Some(Leg::Ok) && !self.local_released).then_some(me);
        answered.then(|| peers.chain(own).collect())
    }

    /// Every replica that got it has it on stable storage, or is known to lack it.
    fn is_settled(&self) -> bool {
        self.submitted
            && self.completed
            && self.local != Some(Leg::Pending)
            && self.peers.iter().all(|l| l.settled)
    }

    fn leg(&mut self, n: NodeId) -> Option<&mut PeerLeg> {
        self.peers.iter_mut().find(|l| l.node == n)
    }

    /// Whether it may be completed. `frozen`: I/O is, for a reason that decides what a lost peer means. `has_copy`: the
    /// own disk is still there.
    ///
    /// A write is good only if a disk that was UpToDate, and still is there, has it.
    pub fn verdict(&self, frozen: bool, has_copy: bool) -> Verdict {
        let awaited =
            self.local == Some(Leg::Pending) || self.peers.iter().any(|l| l.needed && l.leg == Leg::Pending);
        let lost = self.peers.iter().any(|l| matches!(l.leg, Leg::Lost | Leg::Unflushed));
        let refused = self.local == Some(Leg::Failed) && self.local_up_to_date
            || self.peers.iter().any(|l| l.leg == Leg::Failed && l.up_to_date);
        let good = self.local == Some(Leg::Ok) && self.local_up_to_date && has_copy
            || self.peers.iter().any(|l| l.up_to_date && l.leg == Leg::Ok);
        if !self.is_open() || awaited {
            Verdict::Waits
        } else if self.local != Some(Leg::Ok) && !self.is_answered() {
            Verdict::NeedsBarrier
        } else if good && self.peers.iter().any(|l| l.leg == Leg::Failed && l.trusted) {
            Verdict::NeedsPeerState
        } else if self.again || (lost || good && refused) && frozen {
            // Until the thaw nothing may wait for this write: a resync that has to read its range may end the freeze.
            Verdict::Again
        } else if good {
            Verdict::Good { lost: lost || refused }
        } else {
            Verdict::Bad
        }
    }
}

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes(BTreeMap<u64, Request>);

impl Writes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, id: u64) -> Option<&Request> {
        self.0.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &Request)> {
        self.0.iter().map(|(id, r)| (*id, r))
    }

    pub fn of(&self, v: VolumeNr) -> impl Iterator<Item = &Request> {
        self.0.values().filter(move |r| r.vnr == v)
    }

    /// The own disk has not answered some write of this volume.
    pub fn is_writing_locally(&self, v: VolumeNr) -> bool {
        self.of(v).any(|r| r.local == Some(Leg::Pending))
    }

    /// It waits for its extents, or for the end of a freeze.
    pub fn prepared(&mut self, id: u64, write: Request) {
        self.0.insert(id, write);
    }

    /// A prepared write that is not sent.
    pub fn withdraw(&mut self, id: u64) -> Option<Request> {
        self.0.remove(&id)
    }

    pub fn submitted(&mut self, id: u64, sent: Sent) {
        let Some(r) = self.0.get_mut(&id) else { return };
        r.submitted = true;
        (r.dagtag, r.epoch, r.peers) = (sent.dagtag, sent.epoch, sent.peers);
        r.local = sent.local.map(|_| Leg::Pending);
        r.local_up_to_date = sent.local == Some(true);
    }

    /// The own disk has answered.
    pub fn written(&mut self, id: u64, ok: bool) -> Option<&Request> {
        let r = self.0.get_mut(&id)?;
        r.local = Some(if ok { Leg::Ok } else { Leg::Failed });
        Some(r)
    }

    /// A peer has received a write, or written it. Gives the write, and whether this answers it; an error if the peer
    /// cannot say that.
    pub fn acked(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        a: &BlockAck,
        received_only: bool,
    ) -> Result<(&Request, bool), InvalidAck> {
        let r = self.0.get_mut(&a.block_id).filter(|r| r.vnr == v && r.sector == a.sector);
        let r = r.ok_or(InvalidAck::Unknown)?;
        let l = r.leg(n).ok_or(InvalidAck::NotSent)?;
        let answers = l.leg == Leg::Pending;
        if answers && received_only {
            // Protocol B: enough for completion, the write itself is confirmed by the barrier.
            l.needed = false;
        } else if answers {
            l.leg = Leg::Ok;
        }
        Ok((r, answers))
    }

    /// A peer could not write it.
    pub fn refused(&mut self, n: NodeId, id: u64) {
        if let Some(l) = self.0.get_mut(&id).and_then(|r| r.leg(n)) {
            l.leg = Leg::Failed;
        }
    }

    /// A peer cannot flush it. Gives the write, unless the peer has refused it before.
    pub fn unflushed(&mut self, n: NodeId, id: u64) -> Option<&Request> {
        let r = self.0.get_mut(&id)?;
        r.leg(n).filter(|l| l.leg != Leg::Failed)?.leg = Leg::Unflushed;
        Some(r)
    }

    /// The peer's disk is not UpToDate any more.
    pub fn distrust(&mut self, n: NodeId, v: VolumeNr) {
        for l in self.0.values_mut().filter(|r| r.vnr == v).filter_map(|r| r.leg(n)) {
            l.trusted = false;
        }
    }

    /// The peer has it on stable storage, unless it has said that it failed.
    pub fn confirmed(&mut self, n: NodeId, id: u64) {
        if let Some(l) = self.0.get_mut(&id).and_then(|r| r.leg(n)) {
            if l.leg == Leg::Pending {
                l.leg = Leg::Ok;
            }
            l.settled = true;
        }
    }

    /// The link to a peer is gone. Gives those of `sent` that the peer may lack.
    pub fn link_lost(&mut self, n: NodeId, sent: impl Iterator<Item = u64>) -> Vec<u64> {
        for l in self.0.values_mut().filter_map(|r| r.leg(n)) {
            l.gone = true;
        }
        let mut lost = Vec::new();
        for id in sent {
            if let Some(l) = self.0.get_mut(&id).and_then(|r| r.leg(n)).filter(|l| !l.settled) {
                (l.leg, l.settled) = (Leg::Lost, true);
                lost.push(id);
            }
        }
        lost
    }

    /// The own disk is released, and its log with it. `has_writes`: what it has written counts all the same.
    pub fn disk_released(&mut self, v: VolumeNr, has_writes: bool) {
        for r in self.0.values_mut().filter(|r| r.vnr == v) {
            (r.al_held, r.local_released) = (false, true);
            r.local_up_to_date &= has_writes;
        }
    }

    /// A freeze has ended. What a lost peer has not confirmed is issued anew when all have answered.
    pub fn thawed(&mut self) {
        for r in self.0.values_mut().filter(|r| r.is_open()) {
            r.again = r.peers.iter().any(|l| l.leg == Leg::Lost);
        }
    }

    /// The front end gets its answer, or the write starts anew as another one. `None`: that has happened before.
    pub fn completed(&mut self, id: u64) -> Option<&Request> {
        let r = self.0.get_mut(&id).filter(|r| !r.completed)?;
        r.completed = true;
        if r.is_answered()
            && let Payload::Data { data, .. } = &mut r.payload
        {
            // Nobody needs it again; the request itself stays until its epoch is acknowledged.
            *data = Bytes::new();
        }
        Some(r)
    }

    /// Forgets a write that is settled everywhere.
    pub fn settle(&mut self, id: u64, me: NodeId) -> Option<Settled> {
        if !self.0.get(&id)?.is_settled() {
            return None;
        }
        let write = self.0.remove(&id)?;
        let mut have = if write.local == Some(Leg::Ok) { me.mask() } else { NodeMask::EMPTY };
        let mut wait = NodeMask::EMPTY;
        for l in &write.peers {
            if l.leg == Leg::Ok {
                have = have.with(l.node);
            }
            // Whoever refused it, or had it on an earlier link, does not wait for its peer-ack.
            if !matches!(l.leg, Leg::Lost | Leg::Failed) && !l.gone {
                wait = wait.with(l.node);
            }
        }
        Some(Settled { write, have, wait })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V: VolumeNr = VolumeNr(0);
    const ME: NodeId = NodeId::new(0).unwrap();
    const B: NodeId = NodeId::new(1).unwrap();
    const C: NodeId = NodeId::new(2).unwrap();

    /// One write, number 7, on its way to the own disk and to these peers, which are UpToDate.
    fn sent(local: Option<bool>, peers: &[(NodeId, bool)]) -> Writes {
        let mut writes = Writes::default();
        let payload = Payload::Data { data: Bytes::from_static(&[1; 4096]), fua: false };
        writes.prepared(7, Request::new(BlockId(70), V, 8, 4096, payload, true));
        let peers = peers.iter().map(|(n, needed)| PeerLeg::new(*n, *needed, true)).collect();
        writes.submitted(7, Sent { dagtag: 16, epoch: 3, peers, local });
        writes
    }

    fn verdict(writes: &Writes) -> Verdict {
        writes.get(7).unwrap().verdict(false, true)
    }

    fn ack(sector: u64, block_id: u64) -> BlockAck {
        BlockAck { sector, block_id, blksize: 4096, seq_num: 1 }
    }

    #[test]
    fn a_write_waits_for_the_answers_that_its_protocol_asks_for() {
        // Protocol C.
        let mut writes = sent(Some(true), &[(B, true)]);
        writes.written(7, true);
        assert_eq!(verdict(&writes), Verdict::Waits);
        assert!(writes.acked(B, V, &ack(8, 7), false).unwrap().1);
        assert_eq!(verdict(&writes), Verdict::Good { lost: false });
        assert!(!writes.acked(B, V, &ack(8, 7), false).unwrap().1, "that was known");
        // Protocol B: received is enough.
        let mut writes = sent(Some(true), &[(B, true)]);
        writes.written(7, true);
        writes.acked(B, V, &ack(8, 7), true).unwrap();
        assert_eq!(verdict(&writes), Verdict::Good { lost: false });
        // Protocol A.
        let mut writes = sent(Some(true), &[(B, false)]);
        assert_eq!(verdict(&writes), Verdict::Waits);
        writes.written(7, true);
        assert_eq!(verdict(&writes), Verdict::Good { lost: false });
    }

    #[test]
    fn only_a_disk_that_was_up_to_date_and_is_still_there_makes_a_write_good() {
        let mut writes = sent(Some(false), &[]);
        writes.written(7, true);
        assert_eq!(verdict(&writes), Verdict::Bad, "it was not UpToDate");
        let mut writes = sent(Some(true), &[]);
        writes.written(7, true);
        assert_eq!(writes.get(7).unwrap().verdict(false, false), Verdict::Bad, "it is gone");
        writes.disk_released(V, false);
        assert_eq!(verdict(&writes), Verdict::Bad, "it was released");
        let mut writes = sent(Some(true), &[(B, false)]);
        writes.written(7, false);
        assert_eq!(verdict(&writes), Verdict::NeedsBarrier, "with protocol A the peer says nothing before");
        writes.confirmed(B, 7);
        assert_eq!(verdict(&writes), Verdict::Good { lost: true }, "the own disk lacks it");
        let mut writes = sent(None, &[(B, true)]);
        writes.refused(B, 7);
        assert_eq!(verdict(&writes), Verdict::Bad);
    }

    #[test]
    fn a_refused_write_waits_until_the_peer_is_not_up_to_date() {
        let mut writes = sent(Some(true), &[(B, true)]);
        writes.written(7, true);
        writes.refused(B, 7);
        assert_eq!(verdict(&writes), Verdict::NeedsPeerState);
        writes.distrust(B, V);
        assert_eq!(verdict(&writes), Verdict::Good { lost: true });
    }

    #[test]
    fn a_write_that_a_lost_peer_did_not_confirm_is_issued_anew_after_a_freeze() {
        let mut writes = sent(Some(true), &[(B, true)]);
        writes.written(7, true);
        assert_eq!(writes.link_lost(B, [7, 8].into_iter()), [7]);
        assert_eq!(verdict(&writes), Verdict::Good { lost: true });
        assert_eq!(writes.get(7).unwrap().verdict(true, true), Verdict::Again);
        writes.thawed();
        assert_eq!(verdict(&writes), Verdict::Again);
        assert_eq!(writes.link_lost(B, [7].into_iter()), [0; 0], "the peer cannot lack it twice");
    }

    #[test]
    fn a_write_is_forgotten_when_every_peer_has_confirmed_it_or_lacks_it() {
        let mut writes = sent(Some(true), &[(B, true), (C, true)]);
        writes.written(7, true);
        writes.acked(B, V, &ack(8, 7), false).unwrap();
        writes.link_lost(C, [7].into_iter());
        assert!(writes.completed(7).is_some() && writes.completed(7).is_none());
        assert!(writes.settle(7, ME).is_none(), "an answer is no confirmation of stable storage");
        writes.confirmed(B, 7);
        let settled = writes.settle(7, ME).unwrap();
        assert_eq!((settled.have, settled.wait), (ME.mask().with(B), B.mask()));
        assert!(writes.is_empty());
    }

    #[test]
    fn a_peer_answers_only_what_it_was_sent() {
        let mut writes = sent(Some(true), &[(B, true)]);
        for (n, v, a) in
            [(C, V, ack(8, 7)), (B, V, ack(16, 7)), (B, V, ack(8, 9)), (B, VolumeNr(1), ack(8, 7))]
        {
            assert!(writes.acked(n, v, &a, false).is_err(), "{n} {v} {a:?}");
        }
        writes.refused(C, 7);
        writes.confirmed(C, 7);
        writes.written(7, true);
        assert_eq!(verdict(&writes), Verdict::Waits);
    }
}
