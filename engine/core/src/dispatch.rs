//! Where a packet of a peer and a completion of a disk go: each to the file that knows what it means.
//!
//! A packet for a volume that is not here must never change anything.

use crate::connection::Phase;
use crate::connection::pending::Tail;
use crate::core::Core;
use crate::core::tags::{Io, IoTag, Todo};
use crate::io::{IoError, IoId, Stream};
use crate::resync::{self, without_dagtag};
use crate::twopc::state::Answer;
use crate::types::{NodeId, NodeMask, VolumeNr};
use bytes::Bytes;
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{BlockAck, DpFlags, Packet, RosterAnnex};

impl Core {
    pub(crate) fn packet(
        &mut self,
        n: NodeId,
        stream: Stream,
        volume: Option<u16>,
        packet: Packet,
        tail: Tail,
    ) {
        let Some(c) = self.conns.get_mut(&n).filter(|c| c.link.is_up()) else { return };
        if stream == Stream::Control && c.link.ping_sent.is_none() {
            c.is_there(self.now, self.me);
        }
        // Packets of 8.4 are translated only once the peer has authenticated itself.
        let known = c.link.phase >= Phase::Protocol;
        let packet = if known && self.speaks_84(n) {
            self.meaning_of_84(n, volume, packet, tail.data.len())
        } else {
            Some(packet)
        };
        if let Some(packet) = packet {
            self.take_packet(n, volume, packet, tail);
        }
    }

    /// A packet as DRBD 9 means it.
    pub(crate) fn take_packet(&mut self, n: NodeId, volume: Option<u16>, packet: Packet, tail: Tail) {
        let Some(c) = self.conns.get(&n) else { return };
        match packet {
            Packet::Ping => self.answer_ping(n),
            Packet::PingAck => self.got_ping_ack(n),
            Packet::ConnectionFeatures(f) => self.got_features(n, &f),
            Packet::AuthChallenge => self.got_challenge(n, &tail.data),
            Packet::AuthResponse => self.got_response(n, &tail.digest),
            Packet::Protocol(p) => self.got_protocol(n, &p),
            _ if c.link.phase < Phase::Protocol => {
                let why = "unexpected packet before the handshake completed";
                self.drop_link(n, ConnState::ProtocolError, why);
            }
            Packet::ProtocolUpdate(p) => self.got_protocol_update(n, &p),
            Packet::TwopcPrepare(r) | Packet::TwopcPrepRsz(r) => self.twopc_prepare(n, volume, r),
            Packet::TwopcCommit(r) => self.twopc_verdict(n, r, true),
            Packet::TwopcAbort(r) => self.twopc_verdict(n, r, false),
            Packet::TwopcYes(r) => self.twopc_reply(n, r, Answer::Yes),
            Packet::TwopcNo(r) => self.twopc_reply(n, r, Answer::No),
            Packet::TwopcRetry(r) => self.twopc_reply(n, r, Answer::Retry),
            Packet::Disconnect => self.give_up(n, "the peer declined the connection"),
            Packet::State(w) if volume.is_none() => self.got_role(n, w),
            Packet::Barrier(b) => self.got_barrier(n, b.barrier),
            Packet::BarrierAck(a) => self.got_barrier_ack(n, a.barrier, a.set_size),
            Packet::BarrierNegAck(a) => self.got_barrier_neg_ack(n, a.barrier, a.set_size),
            Packet::ConfirmStable(c) => self.got_confirm_stable(n, &c),
            Packet::PeerAck(a) => self.got_peer_ack(n, NodeMask(a.mask), a.dagtag),
            Packet::Dagtag(d) => self.got_dagtag(n, d.dagtag),
            Packet::PeerDagtag(d) if c.link.roster && d.node_id == u32::from(self.me.get()) => {
                self.got_awaited_position(d.dagtag);
            }
            Packet::PeerDagtag(d) => self.got_peer_dagtag(n, d.node_id, d.dagtag),
            Packet::FlushRequests(f) => self.got_flush_requests(n, f.flush_sequence),
            Packet::FlushForward(f) => self.got_flush_forward(n, f.flush_sequence, f.initiator_node_id),
            Packet::FlushRequestsAck(f) => self.got_flush_ack(n, f.flush_sequence, f.primary_node_id),
            Packet::Restart(r) => self.got_restart(n, r.step),
            Packet::Scrub(s) => self.got_scrub(n, volume, s, Bytes::new()),
            Packet::ScrubData(s) => {
                if self.digest_ok(n, &tail.digest, &tail.data) {
                    self.got_scrub(n, volume, s, tail.data);
                }
            }
            Packet::UnplugRemote | Packet::DelayProbe(_) => {}
            other => self.volume_packet(n, volume.map(VolumeNr), other, tail),
        }
    }

    fn volume_packet(&mut self, n: NodeId, volume: Option<VolumeNr>, packet: Packet, tail: Tail) {
        let known = volume.filter(|v| self.pds.contains_key(&(n, *v)));
        let Some(v) = known else {
            // Configuration for a volume that is not here changes nothing (`spec/wire-protocol.md` §7.2).
            let config = matches!(
                packet,
                Packet::SyncParam89(_)
                    | Packet::Sizes(_)
                    | Packet::Uuids110(_)
                    | Packet::State(_)
                    | Packet::CurrentUuid(_)
                    | Packet::EnableReplicationNext(_)
                    | Packet::RosterOrder(_)
                    | Packet::RosterReport(_)
                    | Packet::RosterWitness(_)
                    | Packet::AnnexedOrder(_)
                    | Packet::AnnexedReport(_)
            );
            if !config {
                self.drop_link(n, ConnState::ProtocolError, "packet for an unknown volume");
            } else if let Some(v) = volume {
                self.told_of_deleted(n, v, packet);
            }
            return;
        };
        match packet {
            Packet::SyncParam89(s) => self.got_sync_param(n, &s),
            Packet::Sizes(s) => self.got_sizes(n, v, &s),
            Packet::Uuids110(u) => self.got_uuids(n, v, &u),
            Packet::CurrentUuid(u) => self.got_current_uuid(n, v, &u),
            Packet::State(w) => self.got_state(n, v, w),
            Packet::RosterOrder(order) => self.got_order(n, v, &order, &RosterAnnex::default()),
            Packet::AnnexedOrder(order) => self.got_order(n, v, &order.0, &order.1),
            Packet::RosterReport(report) => self.got_report(n, v, &report, &RosterAnnex::default()),
            Packet::AnnexedReport(report) => self.got_report(n, v, &report.0, &report.1),
            Packet::RosterWitness(witness) => self.got_witness(n, v, witness),
            Packet::Bitmap => self.got_plain_bitmap(n, v, &tail.data),
            Packet::CompressedBitmap(c) => self.got_compressed_bitmap(n, v, c.encoding, &tail.data),
            other => self.data_packet(n, v, other, tail),
        }
    }

    /// Packets of the data path that name a volume.
    fn data_packet(&mut self, n: NodeId, v: VolumeNr, packet: Packet, tail: Tail) {
        if !self.st.connected(n) && !matches!(packet, Packet::OutOfSync(_)) {
            return self.drop_link(
                n,
                ConnState::ProtocolError,
                "data packet received before the connection was established",
            );
        }
        self.note_sequence(n, v, &packet);
        let Tail { digest, data } = tail;
        match packet {
            Packet::Data(d) => self.got_data(n, v, &d, &digest, data),
            Packet::Trim(t) => self.got_zeroes(n, v, &t, true),
            Packet::Zeroes(t) => self.got_zeroes(n, v, &t, t.dp_flags.contains(DpFlags::DISCARD)),
            Packet::OutOfSync(o) => self.got_out_of_sync(n, v, o.sector, o.blksize),
            Packet::WriteAck(a) => self.got_write_ack(n, v, &a, false, false),
            Packet::WriteAckInSync(a) => self.got_write_ack(n, v, &a, false, true),
            Packet::RecvAck(a) => self.got_write_ack(n, v, &a, true, false),
            Packet::NegAck(a) => self.got_neg_ack(n, v, &a),
            Packet::DataRequest(r) => self.got_read_request(n, v, &r),
            Packet::DataReply(d) => {
                if self.digest_ok(n, &digest, &data) {
                    self.got_read_reply(n, &d, data);
                }
            }
            Packet::Forward(head) => self.got_forward(n, v, head, Bytes::new()),
            Packet::ForwardData(head) => {
                if self.digest_ok(n, &digest, &data) {
                    self.got_forward(n, v, head, data);
                }
            }
            Packet::NegDreply(a) => self.got_read_refusal(n, a.block_id),
            Packet::PeersInSync(p) => self.got_peers_in_sync(n, v, &p),
            other => self.resync_packet(n, v, &other, &digest, data),
        }
    }

    /// Packets of resync and verify.
    fn resync_packet(&mut self, n: NodeId, v: VolumeNr, packet: &Packet, digest: &Bytes, data: Bytes) {
        let answer = |block_id, sector, blksize| BlockAck { sector, block_id, blksize, seq_num: 0 };
        match *packet {
            Packet::RsDataRequest(r) | Packet::CsumRsRequest(r) => {
                self.got_resync_request(n, v, &without_dagtag(&r), digest, false);
            }
            Packet::RsDagtagReq(r) | Packet::RsCsumDagtagReq(r) => {
                self.got_resync_request(n, v, &r, digest, false);
            }
            Packet::RsThinReq(r) => self.got_resync_request(n, v, &without_dagtag(&r), digest, true),
            Packet::RsThinDagtagReq(r) => self.got_resync_request(n, v, &r, digest, true),
            Packet::OvRequest(r) => self.got_verify_request(n, v, &without_dagtag(&r)),
            Packet::OvDagtagReq(r) => self.got_verify_request(n, v, &r),
            Packet::OvReply(r) => self.got_verify_reply(n, v, &without_dagtag(&r), digest),
            Packet::OvDagtagReply(r) => self.got_verify_reply(n, v, &r, digest),
            Packet::OvResult(a) => self.got_verify_result(n, v, a.sector, a.blksize, a.block_id),
            Packet::OvResultId(r) => self.got_verify_result(n, v, r.sector, r.blksize, r.result.into()),
            Packet::RsCancel(a) | Packet::NegRsDreply(a) if self.st.repl(n, v) == ReplState::VerifyS => {
                self.verify_declined(n, v, &a);
            }
            Packet::RsDataReply(d) => {
                if self.digest_ok(n, digest, &data) {
                    let a = answer(d.block_id, d.sector, data.len() as u32);
                    self.got_resync_answer(n, v, &a, resync::state::Answer::Data(data));
                }
            }
            Packet::RsDeallocatedId(a) => self.got_resync_answer(n, v, &a, resync::state::Answer::Zeroes),
            Packet::RsDeallocated(d) => {
                let a = answer(self.asked_for(n, v, &d), d.sector, d.blksize);
                self.got_resync_answer(n, v, &a, resync::state::Answer::Zeroes);
            }
            Packet::RsWriteAck(a) => self.got_resync_ack(n, v, &a, true),
            Packet::RsNegAck(a) => self.got_resync_ack(n, v, &a, false),
            Packet::NegRsDreply(a) => self.resync_refused(n, v, a.block_id, true),
            Packet::RsCancel(a) | Packet::RsCancelAhead(a) => self.resync_refused(n, v, a.block_id, false),
            Packet::RsIsInSync(a) => self.got_in_sync(n, v, a.block_id),
            _ => {
                let why = "packet for a feature that was not negotiated or configured";
                self.drop_link(n, ConnState::ProtocolError, why);
            }
        }
    }

    pub(crate) fn io_done(&mut self, id: IoId, result: Result<Bytes, IoError>) {
        // A disk that was given up may answer late.
        let Some(Io { vnr: v, tag, .. }) = self.ios.remove(&id.0) else { return };
        self.update_device(v, |d| d.disk_ios = d.disk_ios.saturating_sub(tag.is_on_disk().into()));
        match tag {
            IoTag::Meta => self.meta_done(v, result.is_ok()),
            IoTag::Vote => self.vote_file_written(v, result.is_ok()),
            IoTag::AppWrite(r) => self.app_write_done(v, r, result.map(drop)),
            IoTag::AppRead(r) => self.app_read_done(v, r, result),
            IoTag::PeerWrite(r) => self.peer_write_done(v, r, result.map(drop)),
            IoTag::PeerRead { peer, id } => self.peer_read_done(v, peer, id, result),
            IoTag::ResyncSourceRead { peer, id } => self.source_read_done(v, peer, id, result),
            IoTag::ResyncTargetWrite { peer, id } => self.target_write_done(v, peer, id, result.map(drop)),
            IoTag::Sample { purpose, alg } => self.sample_data(v, purpose, result, alg),
            IoTag::Digest(purpose) => self.sample_digested(v, purpose, id, result.ok()),
            IoTag::Scrub { id, io } => self.scrub_io_done(v, id, io, result),
            IoTag::EpochFlush { peer, serial } => self.epoch_flushed(v, peer, serial, result.is_ok()),
            IoTag::AppFlush { id } => self.app_flush_done(v, id, result.is_ok()),
            IoTag::LastFlush => self.last_flush_done(v, id.0, result.is_ok()),
            IoTag::ReconcileFlush => self.reconcile_flushed(v, result.is_ok()),
            IoTag::ResyncFlush { peer, serial } => self.resync_flushed(v, peer, serial, result.is_ok()),
        }
        if matches!(self.st.disk(v), DiskState::Failed | DiskState::Detaching) {
            self.todo(Todo::DiskGone(v));
        }
    }
}
