//! The replica's side of the data path: writes from a peer, their epochs and acknowledgements, peer-acks
//! (`spec/wire-protocol.md` §9).
//!
//! A barrier is acknowledged when every write of its epoch is finished and flushed. Later epochs wait for that, unless
//! the writer keeps the order itself. A write holds its activity-log extents until the writer's peer-ack says which nodes
//! have it.

mod epochs;
mod peer_acks;
pub(crate) mod peer_writes;
pub(crate) mod received;
mod received_epochs;

use crate::auth;
use crate::conflict::Meeting;
use crate::core::Core;
use crate::core::tags::{IoTag, Todo};
use crate::intervals::{Holder, Intervals};
use crate::io::{IoError, Output};
use crate::ldev::activity_log::Grant;
use crate::resync::is_syncing;
use crate::rule::Rule;
use crate::types::{NodeId, NodeMask, SECTOR, VolumeNr, sectors};
use bytes::Bytes;
use palisade_wire::enums::{ConnState, DiskState, WireProtocol};
use palisade_wire::{BlockAck, Data, DpFlags, Packet, Trim};
use peer_writes::{Incoming, PeerPayload, PeerRequest};
use received_epochs::Order;

/// Epochs, notes and requests of one peer that may wait at once; a sane peer stays far below.
const QUEUED_MAX: usize = 4096;

impl Core {
    pub(crate) fn got_data(&mut self, n: NodeId, v: VolumeNr, d: &Data, digest: &Bytes, data: Bytes) {
        if !self.digest_ok(n, digest, &data) {
            return;
        }
        let Data { sector, block_id, seq_num, dp_flags: flags } = *d;
        let w = Incoming { sector, len: data.len() as u32, block_id, seq_num, flags };
        self.peer_write(n, v, w, PeerPayload::Data(data));
    }

    /// A discard, or zeroes.
    pub(crate) fn got_zeroes(&mut self, n: NodeId, v: VolumeNr, t: &Trim, unmap: bool) {
        let Trim { sector, size: len, block_id, seq_num, dp_flags: flags } = *t;
        let w = Incoming { sector, len, block_id, seq_num, flags };
        self.peer_write(n, v, w, PeerPayload::Zero { unmap });
    }

    /// A peer names the position of its next write in the stream of writes.
    pub(crate) fn got_dagtag(&mut self, n: NodeId, dagtag: u64) {
        self.update_connection(n, |c| c.received.dagtag = dagtag);
        // Requests of a resync may have waited for that.
        for v in self.vnrs() {
            self.todo(Todo::KickPeers(v));
        }
    }

    /// Checks a data integrity digest.
    pub(crate) fn digest_ok(&mut self, n: NodeId, digest: &Bytes, data: &Bytes) -> bool {
        let alg = self.conns.get(&n).and_then(|c| c.peer_integrity);
        let ok = alg.is_none_or(|a| auth::digest(a, data) == **digest);
        if !ok {
            self.drop_link(n, ConnState::ProtocolError, "Digest integrity check FAILED");
        }
        ok
    }

    pub(crate) fn inside(&self, v: VolumeNr, sector: u64, len: u32) -> bool {
        len > 0
            && u64::from(len).is_multiple_of(SECTOR)
            && self
                .devs
                .get(&v)
                .is_some_and(|d| sector.checked_add(u64::from(len) / SECTOR).is_some_and(|e| e <= d.size))
    }

    fn peer_write(&mut self, n: NodeId, v: VolumeNr, w: Incoming, payload: PeerPayload) {
        let Incoming { sector, len, block_id, seq_num, flags } = w;
        if !self.inside(v, sector, len) {
            return self.drop_link(n, ConnState::ProtocolError, "write out of range");
        }
        self.scrub_meets_write(v, &sectors(sector, len));
        let after = self.pds.get_mut(&(n, v)).map_or(0, |p| p.link.sequence.write(seq_num));
        let sectors = u64::from(len) / SECTOR;
        let usable = self.st.disk(v) >= DiskState::Inconsistent
            && self.attached(v).is_some()
            && self.accepts_writes_of(n, v);
        if !usable && self.is_learner(self.me, v) {
            // Later writes are on their way already, and must not reach the disk without this one.
            return self.connect_anew(n, "this asynchronous replica cannot take a write");
        }
        if self.has_sites() {
            self.late_acks_meet_write(v, &(sector..sector + sectors), NodeMask::EMPTY);
        }
        let id = self.id();
        // Under a roster, a Primary does not write to its own disk while that waits for a resync.
        let has_owner = self.regime(v).has_owner();
        let least = if has_owner { DiskState::UpToDate } else { DiskState::Inconsistent };
        let writer_lacks = self.st.pdsk(n, v) < least;
        let Some(c) = self.conns.get_mut(&n) else { return };
        // With protocol C, an engine completes a write or a flush only when this node has acknowledged it. The offer of a
        // roster shows that the peer is such an engine.
        let waits = c.link.roster && c.net.protocol == WireProtocol::C && (has_owner || !c.net.two_primaries);
        let order = if waits { Order::ByWriter } else { Order::ByReplica };
        let may_begin = c.received.write(v, sector, len, block_id, usable.then_some(id), order);
        if !usable {
            // Counted in the epoch, but refused.
            return self.send_ack(n, v, sector, len, block_id, Packet::NegAck);
        }
        if writer_lacks {
            c.received.writer_lacks(id);
        }
        c.link.buffered += u64::from(len);
        if flags.contains(DpFlags::SEND_RECEIVE_ACK) {
            self.send_ack(n, v, sector, len, block_id, Packet::RecvAck);
        }
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.received += sectors;
            p.link.unacked += 1;
        }
        let asks = self.last_has_asked(v);
        self.peer_writes.arrived(id, PeerRequest::new(n, v, &w, payload, may_begin, after));
        if asks {
            self.ask_extents(id);
        }
        self.update_device(v, |d| d.last_writer = Some(n));
        self.verify_meets_write(v, sector, len);
        // PRIMARY_IND must be on disk before the first replicated write (`spec/metadata.md` §9.1).
        self.kick_peers(v);
    }

    /// Whether the link's data stream may be read further: a bound on what is buffered for the disk.
    #[must_use]
    pub fn may_receive(&self, n: NodeId) -> bool {
        self.conns.get(&n).is_none_or(|c| {
            c.link.buffered <= u64::from(c.net.max_buffers) * 4096
                && c.received.queued() <= QUEUED_MAX
                && c.link.reads_served.len() <= QUEUED_MAX
                && c.link.flush_requests.len() <= QUEUED_MAX
        })
    }

    /// Whether the disks may have a write without one that had completed before it was issued. That is so only while the last
    /// writes of a lost peer are applied, which no longer wait for their epochs.
    #[must_use]
    pub fn writes_out_of_order(&self) -> bool {
        self.peer_writes.iter().any(|(_, r)| r.orphan)
    }

    /// Submits replicated writes that may go.
    ///
    /// Writes of later epochs are not looked at: with protocol A thousands may wait, and this runs for each of them.
    pub(crate) fn kick_peers(&mut self, v: VolumeNr) {
        // Writes that follow a failed one would leave a gap in the image.
        if self.st.disk(v) == DiskState::Failed && self.is_learner(self.me, v) {
            return self.meta_next(v);
        }
        let mut blocked = Intervals::default();
        let mut al_full = None;
        let mut i = 0;
        while let Some((id, r)) = self.peer_writes.waiting_at(v, i) {
            let (n, sector, len, turn) = (r.peer, r.sector, r.len, r.turn);
            let end = sector + u64::from(len) / SECTOR;
            if !r.al_asked && al_full.is_none() && !self.ask_extents(id) {
                al_full = Some(n);
            }
            if !turn && (al_full.is_some() || self.last_has_asked(v)) {
                break;
            }
            let Some(r) = self.peer_writes.get(id) else { continue };
            let clash = blocked.overlapping(sector, end).next().is_some();
            let ready = turn && r.hot && !clash && self.gate_open(v);
            if ready && self.range_free(v, n, sector, end) {
                self.submit_peer(id, None);
                continue;
            }
            match if ready { self.meeting(r) } else { Meeting::Earlier } {
                Meeting::Earlier => {
                    blocked.insert(id, sector, end, Holder::PeerWrite);
                    i += 1;
                }
                Meeting::Later(own) => {
                    let content = self.overwritten(r, &own);
                    self.submit_peer(id, Some(content));
                }
                Meeting::Unordered => {
                    self.drop_link(n, ConnState::ProtocolError, "Concurrent writes detected");
                    break;
                }
            }
        }
        self.meta_next(v);
        if let Some(n) = al_full {
            self.confirm_stable(n);
        }
    }

    /// Whether all waiting writes have asked for their extents: they ask in their order.
    fn last_has_asked(&self, v: VolumeNr) -> bool {
        self.peer_writes.waiting(v).next_back().is_none_or(|r| r.al_asked)
    }

    /// Asks for the extents of a write; false if the log is full.
    fn ask_extents(&mut self, id: u64) -> bool {
        let Some(r) = self.peer_writes.get(id) else { return true };
        let grant = self.devs.get_mut(&r.vnr).and_then(|d| d.take_extents(r.sector, r.len));
        let granted = grant != Some(Grant::Full);
        if granted {
            self.extents_granted(id, grant);
        }
        granted
    }

    /// `None`: no log is kept.
    fn extents_granted(&mut self, id: u64, grant: Option<Grant>) {
        let Some((n, v)) = self.peer_writes.get(id).map(|r| (r.peer, r.vnr)) else { return };
        let after = if let Some(Grant::After(seq)) = grant { Some(seq) } else { None };
        self.peer_writes.asked(id, grant.is_some(), after.is_none());
        self.update_device(v, |d| d.al_wait_peer.extend(after.map(|seq| (seq, id))));
        self.update_connection(n, |c| c.received.holds_extents(id, grant.is_some()));
    }

    /// Nothing in flight that this write must wait for (`spec/state-machine.md` §11.5).
    fn range_free(&self, v: VolumeNr, n: NodeId, start: u64, end: u64) -> bool {
        self.devs.get(&v).is_none_or(|d| {
            d.locks.overlapping(start, end).all(|(_, h)| matches!(h, Holder::ResyncAsked(p) if p == n))
        })
    }

    /// `content`: in the place of its own.
    fn submit_peer(&mut self, id: u64, content: Option<PeerPayload>) {
        let Some(r) = self.peer_writes.start(id, content) else { return };
        let (v, sector, len, payload, flags) = (r.vnr, r.sector, r.len, r.payload.clone(), r.flags);
        if let Some(d) = self.devs.get_mut(&v) {
            d.locks.insert(id, sector, sector + u64::from(len) / SECTOR, Holder::PeerWrite);
            d.written_sectors += u64::from(len) / SECTOR;
            d.application_sectors += u64::from(len) / SECTOR;
        }
        let io = self.io(v, IoTag::PeerWrite(id));
        self.emit(match payload {
            PeerPayload::Data(data) => {
                Output::DiskWrite { id: io, vnr: v, sector, data, fua: flags.contains(DpFlags::FUA) }
            }
            PeerPayload::Zero { unmap } => Output::DiskZero { id: io, vnr: v, sector, len, unmap },
        });
    }

    pub(crate) fn peer_write_done(&mut self, v: VolumeNr, id: u64, result: Result<(), IoError>) {
        let Some(r) = self.peer_writes.end(id) else { return };
        if r.orphan {
            return self.orphan_done(v, id, &r, result);
        }
        let n = r.peer;
        let range = sectors(r.sector, r.len);
        self.update_device(v, |d| d.locks.remove(id, r.sector));
        let in_sync =
            result.is_ok() && is_syncing(self.st.repl(n, v)) && r.flags.contains(DpFlags::MAY_SET_IN_SYNC);
        // A writer without usable data of its own gets it back by resync.
        let lacks_it = self.st.pdsk(n, v) < DiskState::Inconsistent;
        if let Some(l) = self.ldev(v) {
            if in_sync {
                l.set_in_sync(n, range.clone());
            }
            if result.is_err() {
                l.mark_others(range, NodeMask::EMPTY);
            } else if lacks_it {
                l.set_out_of_sync(n, range);
            }
        }
        self.update_peer_device(n, v, |p| p.link.unacked = p.link.unacked.saturating_sub(1));
        if result.is_ok() {
            self.note_served(v);
        }
        if result.is_err() {
            self.send_ack(n, v, r.sector, r.len, r.block_id, Packet::NegAck);
        } else if r.flags.contains(DpFlags::SEND_WRITE_ACK) || in_sync {
            self.send_ack(n, v, r.sector, r.len, r.block_id, |a| {
                if in_sync { Packet::WriteAckInSync(a) } else { Packet::WriteAck(a) }
            });
        }
        if let Some(c) = self.conns.get_mut(&n) {
            c.link.buffered = c.link.buffered.saturating_sub(u64::from(r.len));
            c.received.written(id);
        }
        if result.is_err() {
            self.forget_failed_write(n, id);
            self.disk_error(v, false);
        }
        self.oldest_epoch(n);
        self.apply_out_of_sync(n);
        self.todo(Todo::KickPeers(v));
        self.todo(Todo::Kick(v));
        if in_sync {
            self.todo(Todo::CheckResyncEnd(n, v));
        }
        self.write_flags_when_idle(v);
    }

    /// Drops the writes of a lost Primary that wait for an earlier epoch. A crash must not leave a learner with them alone.
    fn drop_later_epochs(&mut self, n: NodeId) {
        let later = self.peer_writes.from(n).filter(|(_, r)| !r.turn && self.is_learner(self.me, r.vnr));
        for id in later.map(|(id, _)| id).collect::<Vec<_>>() {
            self.peer_writes.start(id, None);
            let Some(r) = self.peer_writes.end(id) else { continue };
            self.update_disk(r.vnr, |l| l.mark_others(sectors(r.sector, r.len), NodeMask::EMPTY));
            if r.al_held {
                self.update_device(r.vnr, |d| d.put_extents(r.sector, r.len));
            }
        }
    }

    fn orphan_done(&mut self, v: VolumeNr, id: u64, r: &PeerRequest, result: Result<(), IoError>) {
        if let Some(d) = self.devs.get_mut(&v) {
            d.locks.remove(id, r.sector);
            if r.al_held {
                d.put_extents(r.sector, r.len);
            }
        }
        // A resync may have brought newer data before, that of writes which the lost peer did not send here any more.
        let resynced = self.st.is_sync_target(v);
        // A target may have got the block before this write, and acknowledged it since.
        let has_it = if result.is_err() || resynced { NodeMask::EMPTY } else { r.peer.mask() };
        if self.follows(Rule::LateWriteMarksOthers) {
            self.update_disk(v, |l| l.mark_others(sectors(r.sector, r.len), has_it));
        }
        if resynced {
            for n in self.peers() {
                self.resync_more(n, v, r.sector);
            }
            self.see_ends(v);
        }
        if result.is_err() {
            self.disk_error(v, false);
        }
        self.todo(Todo::KickPeers(v));
        self.todo(Todo::Kick(v));
        self.write_flags_when_idle(v);
        self.reconcile_when_written();
    }

    /// PRIMARY_IND may be dropped once the last replicated write of a gone Primary is done.
    fn write_flags_when_idle(&mut self, v: VolumeNr) {
        if !self.is_primary() && self.st.primary_peers().is_empty() {
            self.write_flags(v);
        }
    }

    pub(crate) fn send_ack(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        sector: u64,
        blksize: u32,
        block_id: u64,
        f: impl FnOnce(BlockAck) -> Packet,
    ) {
        let seq_num = self.next_seq(n, v);
        self.send_control(n, Some(v), f(BlockAck { sector, block_id, blksize, seq_num }));
    }
}
