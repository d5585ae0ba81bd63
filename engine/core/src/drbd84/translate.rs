//! Packets on their way between the core, which speaks DRBD 9, and a peer of 8.4.
//!
//! In 8.4 all blocks of a resync have the same id. For the core, the id of a peer's request is its first sector. The
//! peer's answers are matched to this node's requests by their sector.

use super::HELD_MAX;
use crate::connection::pending::Tail;
use crate::core::Core;
use crate::io::{Output, Stream};
use crate::types::{NodeId, VolumeNr};
use bytes::Bytes;
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use palisade_wire::{BlockAck, BlockDesc, BlockReq, CurrentUuid, ID_SYNCER, Packet, PeerAck, StateWord};

fn syncer(a: BlockAck) -> BlockAck {
    BlockAck { block_id: ID_SYNCER, ..a }
}

fn syncer_request(r: BlockReq) -> BlockReq {
    BlockReq { block_id: ID_SYNCER, ..r }
}

/// As source: gives a request of the target its first sector as id.
fn by_sector(r: BlockReq) -> BlockReq {
    BlockReq { block_id: r.sector, ..r }
}

fn by_sector_ack(a: BlockAck) -> BlockAck {
    BlockAck { block_id: a.sector, ..a }
}

impl Core {
    /// Translates a packet for a peer of 8.4, and sends what is left of it.
    pub(crate) fn send_to_84(
        &mut self,
        peer: NodeId,
        stream: Stream,
        volume: Option<u16>,
        packet: Packet,
        digest: Bytes,
        data: Bytes,
    ) {
        let Some(packet) = self.for_84(peer, volume, packet) else { return };
        if stream == Stream::Data && !matches!(packet, Packet::Uuids(_)) {
            self.send_states_to_84(peer, true);
        }
        self.emit(Output::Send { peer, stream, volume, packet, digest, data });
    }

    /// Sends a packet that is in the words of 8.4 already.
    pub(super) fn emit_as_is(&mut self, peer: NodeId, stream: Stream, volume: Option<u16>, packet: Packet) {
        let (digest, data) = (Bytes::new(), Bytes::new());
        self.emit(Output::Send { peer, stream, volume, packet, digest, data });
    }

    fn for_84(&mut self, n: NodeId, volume: Option<u16>, packet: Packet) -> Option<Packet> {
        Some(match packet {
            // 8.4 knows none of these.
            Packet::Dagtag(_)
            | Packet::PeerDagtag(_)
            | Packet::PeerAck(_)
            | Packet::PeersInSync(_)
            | Packet::CurrentUuid(_)
            | Packet::Disconnect => return None,
            Packet::State(w) => {
                let told = volume.filter(|v| self.tells_84(n, VolumeNr(*v), w));
                let yields = told.is_some_and(|v| self.yields_to_84(n, VolumeNr(v)));
                let w = if yields { w.with_disk(DiskState::Inconsistent) } else { w }.with_quorum(false);
                if !self.st.connected(n) {
                    return told.map(|_| Packet::State(w));
                }
                if let (Some(v), Some(c)) = (told, self.conns.get_mut(&n)) {
                    c.link.old.states.push_back((v, w));
                }
                return None;
            }
            Packet::Uuids110(u) => Packet::Uuids(self.uuids_for_84(n, &u)),
            Packet::Sizes(mut s) => {
                // 8.4 would grow the device as soon as both disks have room, without asking this node.
                if self.st.connected(n) || self.agreed_size(volume) {
                    s.d_size = s.d_size.min(s.c_size);
                }
                Packet::Sizes(s)
            }
            Packet::TwopcPrepare(r) | Packet::TwopcPrepRsz(r) => return self.ask_84(n, volume, &r),
            Packet::TwopcCommit(r) => {
                self.verdict_for_84(n, r.tid, true);
                return None;
            }
            Packet::TwopcAbort(r) => {
                self.verdict_for_84(n, r.tid, false);
                return None;
            }
            Packet::TwopcYes(r) => return self.answer_84(n, &r, Some(true)),
            Packet::TwopcNo(r) => return self.answer_84(n, &r, Some(false)),
            Packet::TwopcRetry(r) => return self.answer_84(n, &r, None),
            Packet::BarrierAck(mut a) => {
                a.set_size += self.conns.get_mut(&n).map_or(0, |c| std::mem::take(&mut c.link.old.confirmed));
                self.stable_for_84(n);
                Packet::BarrierAck(a)
            }
            Packet::ConfirmStable(s) => {
                self.update_connection(n, |c| c.link.old.confirmed += s.set_size);
                self.stable_for_84(n);
                return None;
            }
            Packet::WriteAckInSync(a) => Packet::RsWriteAck(a),
            Packet::RsWriteAck(a) => Packet::RsWriteAck(syncer(a)),
            Packet::RsNegAck(a) => Packet::NegAck(syncer(a)),
            Packet::RsIsInSync(a) => Packet::RsIsInSync(syncer(a)),
            Packet::RsCancel(a) => Packet::RsCancel(syncer(a)),
            Packet::NegRsDreply(a) => Packet::NegRsDreply(syncer(a)),
            Packet::RsDataRequest(r) => Packet::RsDataRequest(syncer_request(r)),
            Packet::OvRequest(r) => Packet::OvRequest(syncer_request(r)),
            Packet::OvReply(r) => Packet::OvReply(syncer_request(r)),
            Packet::CsumRsRequest(r) => Packet::CsumRsRequest(syncer_request(r)),
            Packet::RsThinReq(r) => Packet::RsThinReq(syncer_request(r)),
            Packet::RsDataReply(mut d) => {
                d.block_id = ID_SYNCER;
                Packet::RsDataReply(d)
            }
            other => other,
        })
    }

    /// 8.4 sends no P_PEER_ACK, and the core keeps a replica's extents in the activity log until one comes. So the core
    /// gets one from here for the writes that are stable.
    fn stable_for_84(&mut self, n: NodeId) {
        let mask = n.mask().with(self.me).0;
        let Some(c) = self.conns.get_mut(&n) else { return };
        if let Some(dagtag) = c.received.written_up_to() {
            c.link.old.answers.push_back((None, Packet::PeerAck(PeerAck { mask, dagtag })));
        }
    }

    /// The packet of DRBD 9 that a packet of 8.4 stands for. `None`: it is handled here, or held.
    pub(crate) fn meaning_of_84(
        &mut self,
        n: NodeId,
        volume: Option<u16>,
        packet: Packet,
        data_len: usize,
    ) -> Option<Packet> {
        let v = VolumeNr(volume.unwrap_or_default());
        let packet = match packet {
            Packet::Uuids(u) => Packet::Uuids110(self.uuids_of_84(n, v, &u)),
            Packet::State(w) => Packet::State(self.state_of_84(n, v, w)),
            Packet::StateChgReq(r) => return self.asked_by_84(n, Some(v.0), &r),
            Packet::ConnStChgReq(r) => return self.asked_by_84(n, None, &r),
            Packet::StateChgReply(r) | Packet::ConnStChgReply(r) => return self.answered_by_84(n, r),
            Packet::SyncUuid(u) => {
                self.got_sync_uuid(n, v, u.uuid);
                return None;
            }
            Packet::ProtocolUpdate(p) if p.two_primaries => {
                let why = "allow-two-primaries is not supported with DRBD 8.4";
                self.drop_link(n, ConnState::ProtocolError, why);
                return None;
            }
            Packet::NegAck(a) if a.block_id == ID_SYNCER => Packet::RsNegAck(by_sector_ack(a)),
            Packet::RsWriteAck(a) if a.block_id == ID_SYNCER => Packet::RsWriteAck(by_sector_ack(a)),
            Packet::RsWriteAck(a) => Packet::WriteAckInSync(a),
            Packet::RsDataRequest(r) => Packet::RsDataRequest(by_sector(r)),
            Packet::CsumRsRequest(r) => Packet::CsumRsRequest(by_sector(r)),
            Packet::RsThinReq(r) => Packet::RsThinReq(by_sector(r)),
            Packet::RsDataReply(mut d) => {
                let blksize = u32::try_from(data_len).unwrap_or(u32::MAX);
                d.block_id = self.asked_for(n, v, &BlockDesc { sector: d.sector, blksize });
                Packet::RsDataReply(d)
            }
            Packet::OvReply(r) => {
                Packet::OvReply(BlockReq { block_id: self.asked_to_verify(n, v, r.sector), ..r })
            }
            Packet::RsIsInSync(a) => Packet::RsIsInSync(self.named(n, v, a)),
            Packet::RsCancel(a) => Packet::RsCancel(self.named(n, v, a)),
            Packet::NegRsDreply(a) => Packet::NegRsDreply(self.named(n, v, a)),
            other => other,
        };
        // P_SIZES is not held: what this node sends depends on it.
        let handshake = matches!(packet, Packet::Uuids110(_) | Packet::State(_));
        let early =
            !self.st.connected(n) && self.conns.get(&n).is_some_and(|c| !c.link.handshake.params_sent);
        if !(handshake && early) {
            self.name_data_of_diskless(n, v, &packet);
            return Some(packet);
        }
        let held = &mut self.conns.get_mut(&n)?.link.old.held;
        held.push_back((volume, packet));
        if held.len() > HELD_MAX {
            self.drop_link(n, ConnState::ProtocolError, "too many packets in the handshake");
        }
        self.connect_when_heard(n);
        None
    }

    /// A diskless Primary of 8.4 does not send the current UUID of its data. It connects only to a disk that has this
    /// data. So this node's current UUID is taken for it, unless the peer had newer data when it lost its disk.
    pub(super) fn name_data_of_diskless(&mut self, n: NodeId, v: VolumeNr, packet: &Packet) {
        if let Packet::State(w) = packet
            && !self.st.connected(n)
            && w.disk() == Some(DiskState::Diskless)
            && w.role() == Some(Role::Primary)
        {
            let own = self.my_generation(v);
            let newer = self.pds.get(&(n, v)).and_then(|p| match p.told.of_disk() {
                Some(u) => u.set.knows(own).then_some(u.set.current),
                None => p.told.exposed().filter(|u| self.uuid_set(v).is_some_and(|own| !own.knows(*u))),
            });
            let uuid = newer.unwrap_or(own);
            let named = Packet::CurrentUuid(CurrentUuid { uuid, weak_nodes: 0 });
            self.take_packet(n, Some(v.0), named, Tail::default());
        }
    }

    fn named(&self, n: NodeId, v: VolumeNr, a: BlockAck) -> BlockAck {
        let block_id = if self.st.repl(n, v) == ReplState::VerifyS {
            self.asked_to_verify(n, v, a.sector)
        } else {
            self.asked_for(n, v, &BlockDesc { sector: a.sector, blksize: a.blksize })
        };
        BlockAck { block_id, ..a }
    }

    /// The peer is Primary as long as one of its volumes is.
    fn state_of_84(&mut self, n: NodeId, v: VolumeNr, w: StateWord) -> StateWord {
        self.resync_ended_at_84(n, v, w);
        self.check_direction(n, v, w);
        let Some(c) = self.conns.get_mut(&n) else { return w };
        let primary = &mut c.link.old.primary;
        if w.role() == Some(Role::Primary) {
            primary.insert(v);
        } else {
            primary.remove(&v);
        }
        if primary.is_empty() { w } else { w.with_role(Role::Primary) }
    }

    /// Whether the peer is told of a state. It is not told of steps at the start of a resync that it takes by itself.
    fn tells_84(&self, n: NodeId, v: VolumeNr, w: StateWord) -> bool {
        use ReplState as R;
        let whole = self.conns.get(&n).is_some_and(|c| c.link.old.whole.contains(&v));
        match ReplState::from_u8(w.conn()) {
            Some(R::StartingSyncS | R::StartingSyncT | R::WFSyncUUID) => false,
            Some(R::WFBitMapS | R::WFBitMapT) => !whole,
            _ => true,
        }
    }

    /// The size of the volume is on disk already.
    fn agreed_size(&self, volume: Option<u16>) -> bool {
        let l = volume.and_then(|v| self.attached(VolumeNr(v)));
        l.is_some_and(|l| l.sb.effective_size_sectors > 0)
    }
}
