//! From the start of a write to its legs: range, extents, the local disk, what each peer gets
//! (`spec/wire-protocol.md` §9.1).
//!
//! A write is never submitted before its extents are in a committed journal transaction.

use super::writes::{Payload, PeerLeg, PeerLegs, Request, Sent};
use crate::connection::PeerDevice;
use crate::core::Core;
use crate::core::tags::IoTag;
use crate::intervals::Holder;
use crate::io::{BlockId, BlockResult, Output, Stream};
use crate::ldev::activity_log::Grant;
use crate::regime::interface::Share;
use crate::resync::is_syncing;
use crate::rule::Rule;
use crate::types::{BIO_SIZE_MAX, NodeId, NodeMask, SECTOR, VolumeNr, sectors};
use bytes::Bytes;
use palisade_wire::enums::{DiskState, ReplState, WireProtocol};
use palisade_wire::{BlockDesc, Dagtag, Data, DpFlags, Features, Packet, Trim};

/// A write as its peers get it.
struct Outgoing<'a> {
    id: u64,
    vnr: VolumeNr,
    sector: u64,
    len: u32,
    payload: &'a Payload,
    epoch: u32,
    /// The position in the stream of writes before it.
    before: u64,
}

impl Core {
    pub(super) fn start_write(
        &mut self,
        v: VolumeNr,
        i: usize,
        block: BlockId,
        sector: u64,
        len: u32,
        payload: Payload,
    ) -> bool {
        if !self.st.data_accessible(v) {
            self.take_waiting(v, i);
            self.finish_block(v, block, BlockResult::IoError);
            return true;
        }
        if self.devs.get(&v).is_some_and(|d| d.new_uuid_needed) {
            self.new_generation(v, false);
        }
        let end = sector + u64::from(len) / SECTOR;
        // A resync request comes first: the application could keep a block busy for ever (`spec/state-machine.md`
        // §11.5).
        if !self.may_write(v) || self.resync_waits_for(v, sector, end) {
            return false;
        }
        let Some(d) = self.devs.get_mut(&v) else { return false };
        if d.locks.overlapping(sector, end).next().is_some() {
            return false;
        }
        let grant = d.take_extents(sector, len);
        if grant == Some(Grant::Full) {
            self.close_epoch();
            return false;
        }
        d.waiting.remove(i);
        let id = self.id();
        if let Some(d) = self.devs.get_mut(&v) {
            d.locks.insert(id, sector, end, Holder::App);
            if let Some(Grant::After(seq)) = grant {
                d.al_wait_app.push((seq, id));
            }
        }
        self.writes.prepared(id, Request::new(block, v, sector, len, payload, grant.is_some()));
        match grant {
            Some(Grant::After(_)) => self.meta_next(v),
            _ => self.submit(id),
        }
        true
    }

    /// Whether a write may start: no generation is due, and everything that has to be on disk before it is there.
    pub(crate) fn may_write(&self, v: VolumeNr) -> bool {
        self.gate_open(v)
            && self.roster_admits(v)
            && self.devs.get(&v).is_none_or(|d| !d.new_uuid_needed && d.asked_for_new_uuid.is_empty())
            && !self.pds.values().any(|p| p.link.handshake.shown_unproven)
            && (self.st.disk(v) != DiskState::Negotiating || !self.follows(Rule::WritesWaitForAttachedDisk))
            && !self.st.peers_of(v).any(|(n, p)| {
                p.repl == ReplState::WFBitMapS
                    && self.expects_no_resync(n, v)
                    && self.follows(Rule::WritesWaitForTargetToKnow)
            })
    }

    /// The peer has not said that a resync with it runs, or is about to.
    ///
    /// One of the own generation gets notes in the place of writes then. If this Primary died, it would take over without
    /// those writes.
    pub(crate) fn expects_no_resync(&self, n: NodeId, v: VolumeNr) -> bool {
        self.pds.get(&(n, v)).is_some_and(|p| p.link.peer_repl <= ReplState::Established)
    }

    fn share(&self, n: NodeId, v: VolumeNr) -> Share {
        if !self.st.connected(n) {
            return Share::Nothing;
        }
        self.regime(v).share(self, n, v)
    }

    /// The peer gets writes by the resync from here, and no copies (`resync-without-replication`). The last quarter of the
    /// resync has both, so that it comes to an end however much is written.
    pub(crate) fn resyncs_writes(&self, n: NodeId, v: VolumeNr) -> bool {
        let begins = |p: &PeerDevice| {
            p.cfg.without_replication
                && self.bits_towards(n, v) > p.resync_total_bits / 4
                && p.resync_total_bits > 0
        };
        // A peer that lacks only what a resize added is a copy, and has to stay one.
        self.is_engine(n) && self.pds.get(&(n, v)).is_some_and(begins) && !self.gives_what_was_added(n, v)
    }

    /// Sends a write to the local disk and to the peers at once.
    pub(super) fn submit(&mut self, id: u64) {
        let Some(r) = self.writes.get(id) else { return };
        if r.completed {
            return self.abandon(id);
        }
        let (v, sector, len, payload) = (r.vnr, r.sector, r.len, r.payload.clone());
        let range = sectors(sector, len);
        let me = self.me;
        self.update_device(v, |d| d.last_writer = Some(me));
        self.verify_meets_write(v, sector, len);
        self.scrub_meets_write(v, &range);
        self.close_epoch_before(v);
        let before = self.transfer_log.dagtag();
        let dagtag = self.transfer_log.append(range.end - sector);
        let epoch = self.epoch.write(self.now);
        let write = Outgoing { id, vnr: v, sector, len, payload: &payload, epoch, before };
        let mut legs = PeerLegs::new();
        let mut have = NodeMask::EMPTY;
        for n in self.peers() {
            match self.share(n, v) {
                Share::Nothing => {}
                Share::OutOfSync => {
                    // Earlier epochs end before the note (`spec/wire-protocol.md` §9.3).
                    self.close_epochs_before(n, epoch);
                    self.send_data(n, Some(v), Packet::OutOfSync(BlockDesc { sector, blksize: len }));
                }
                Share::Data => {
                    have = have.with(n);
                    legs.extend(self.send_write(n, &write));
                    self.watch_congestion(n, v);
                }
            }
        }
        self.late_acks_meet_write(v, &range, have);
        let disk = self.st.disk(v);
        let wanted = self.regime(v).writes_own_disk(self, v);
        let local = disk >= DiskState::Inconsistent && self.attached(v).is_some() && wanted;
        if let Some(d) = self.devs.get_mut(&v) {
            if let Some(l) = &mut d.ldev {
                // Marks the peers that do not get the data. If this disk does not get it, all are marked: they differ.
                l.mark_others(range.clone(), if local { have } else { NodeMask::EMPTY });
            }
            d.written_sectors += dagtag - before;
            d.own_written_sectors += dagtag - before;
            d.application_sectors += dagtag - before;
        }
        let local_up_to_date = local.then_some(disk == DiskState::UpToDate);
        self.writes.submitted(id, Sent { dagtag, epoch, peers: legs, local: local_up_to_date });
        if local {
            let io = self.io(v, IoTag::AppWrite(id));
            self.emit(match payload {
                Payload::Data { data, fua } => Output::DiskWrite { id: io, vnr: v, sector, data, fua },
                Payload::Discard => Output::DiskZero { id: io, vnr: v, sector, len, unmap: true },
                Payload::Zeroes { unmap } => Output::DiskZero { id: io, vnr: v, sector, len, unmap },
            });
        }
        self.close_epoch_for_flush();
        self.regime(v).complete_write(self, id);
    }

    /// What a write waits for from this peer.
    pub(crate) fn protocol_for(&self, n: NodeId, v: VolumeNr) -> WireProtocol {
        match self.conns.get(&n).map_or(WireProtocol::C, |c| c.net.protocol) {
            WireProtocol::C => WireProtocol::C,
            _ if self.is_fed_asynchronously(n, v) => WireProtocol::A,
            // Protocols A and B build on the local copy. Without one a write is nowhere until a peer has stored it.
            _ if self.regime(v).has_owner() || self.st.disk(v) != DiskState::UpToDate => WireProtocol::C,
            protocol => protocol,
        }
    }

    fn send_write(&mut self, n: NodeId, w: &Outgoing<'_>) -> Option<PeerLeg> {
        let (v, sector, sectors) = (w.vnr, w.sector, u64::from(w.len) / SECTOR);
        self.close_epochs_before(n, w.epoch);
        // A learner's answer could clear the mark of a later write that it has missed.
        let syncing = is_syncing(self.st.repl(n, v)) && !self.is_fed_asynchronously(n, v);
        let up_to_date = self.st.pdsk(n, v) == DiskState::UpToDate;
        let protocol = self.protocol_for(n, v);
        let seq_num = self.next_seq(n, v);
        let c = self.conns.get_mut(&n)?;
        // With an integrity algorithm kernels expect a digest of zeroes that nobody sends (§6.4).
        let knows_zeroes = c.features.contains(Features::WZEROES) && c.net.integrity_alg.is_none();
        let told = c.link.tx_dagtag.replace(w.before + sectors);
        self.sent_in_epoch(n, w.epoch, w.id, sectors);
        if told != Some(w.before) {
            self.send_data(n, None, Packet::Dagtag(Dagtag { dagtag: w.before }));
        }
        let mut flags = DpFlags::empty();
        flags.set(DpFlags::SEND_RECEIVE_ACK, protocol == WireProtocol::B);
        flags.set(DpFlags::SEND_WRITE_ACK, protocol == WireProtocol::C || syncing);
        flags.set(DpFlags::MAY_SET_IN_SYNC, syncing);
        let is_answered = !flags.is_empty();
        let trim = |dp_flags| Trim { sector, block_id: w.id, seq_num, dp_flags, size: w.len };
        let mut send_data = |dp_flags, data: Bytes| {
            let digest = self.integrity_digest(n, &data);
            let p = Packet::Data(Data { sector, block_id: w.id, seq_num, dp_flags });
            self.send(n, Stream::Data, Some(v.0), p, digest, data);
        };
        match w.payload {
            Payload::Data { data, fua } => {
                flags.set(DpFlags::FUA | DpFlags::RW_SYNC, *fua);
                send_data(flags, data.clone());
            }
            Payload::Zeroes { unmap } if knows_zeroes => {
                flags.insert(DpFlags::ZEROES);
                flags.set(DpFlags::DISCARD, *unmap);
                self.send_data(n, Some(v), Packet::Zeroes(trim(flags)));
            }
            Payload::Zeroes { .. } if w.len <= BIO_SIZE_MAX => {
                send_data(flags, Bytes::from(vec![0u8; w.len as usize]));
            }
            // Zeroes too large for one data packet: a trim without WZEROES semantics is executed as zero-out.
            Payload::Discard | Payload::Zeroes { .. } => {
                self.send_data(n, Some(v), Packet::Trim(trim(flags | DpFlags::DISCARD)));
            }
        }
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.link.pending += u32::from(is_answered);
            p.sent_sectors += sectors;
        }
        Some(PeerLeg::new(n, protocol != WireProtocol::A || syncing && up_to_date, up_to_date))
    }

    pub(crate) fn next_seq(&mut self, n: NodeId, v: VolumeNr) -> u32 {
        let Some(p) = self.pds.get_mut(&(n, v)) else { return 0 };
        p.link.tx_seq = p.link.tx_seq.wrapping_add(1);
        p.link.tx_seq
    }
}
