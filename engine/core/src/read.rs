//! Reads: from the own disk, or from a peer (`spec/state-machine.md` §13.2, `spec/wire-protocol.md` §9.11).

use crate::config::ReadBalancing;
use crate::core::Core;
use crate::core::tags::{IoTag, ReadRequest, Todo};
use crate::intervals::overlap;
use crate::io::{BlockId, BlockOp, BlockResult, IoError, IoId, Stream};
#[cfg(doc)]
use crate::io::{Input, Output};
use crate::ldev::Ldev;
use crate::replica::peer_writes::PeerRequest;
use crate::tables::refusal::Refusal;
use crate::types::{BIO_SIZE_MAX, NodeId, NodeMask, SECTOR, VolumeNr, sectors};
use bytes::Bytes;
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{BlockReq, Data, DpFlags, Packet};
use std::cmp::Reverse;
use std::ops::Range;

impl Core {
    /// Whether a front end may begin to read a volume on this node, which need not be Primary
    /// (`spec/state-machine.md` §15.8). It counts as a reader from then on: tell the core with [`Input::Openers`].
    ///
    /// # Errors
    /// Another node is Primary or about to be, quorum is missing, or no UpToDate data can be reached.
    pub fn may_read(&self, v: VolumeNr) -> Result<(), Refusal> {
        if self.is_primary() {
            return Ok(());
        }
        let alone = |n: &NodeId| self.conns.get(n).is_none_or(|c| !c.net.two_primaries);
        if self.st.primary_peers().iter().any(|n| alone(&n)) {
            Err(Refusal::TwoPrimaries)
        } else if self.transaction.as_ref().is_some_and(|t| t.initiator != self.me) {
            // This node may have agreed to another Primary.
            Err(Refusal::InTransientState)
        } else if self.st.fail_io || self.short_of_quorum(&self.st) || !self.st.quorum(v) {
            // Also with `suspend-io`: a frozen read cannot be killed.
            Err(Refusal::NoQuorum)
        } else if !self.st.data_accessible(v) {
            Err(Refusal::NoUpToDateData)
        } else if self.reader_lacks_vote(v) {
            Err(Refusal::NoQuorum)
        } else {
            Ok(())
        }
    }

    /// Somebody has the volume open to read. As long as that is so, no peer becomes Primary, and a Secondary serves reads.
    pub(crate) fn has_reader(&self, v: VolumeNr) -> bool {
        self.devs.get(&v).is_some_and(|d| d.openers_ro > 0)
    }

    /// Whether this request is a read that needs no promotion.
    pub(crate) fn secondary_serves(&self, v: VolumeNr, op: &BlockOp) -> bool {
        matches!(op, BlockOp::Read { .. }) && self.has_reader(v) && self.may_read(v).is_ok()
    }

    pub(crate) fn start_read(&mut self, v: VolumeNr, block: BlockId, sector: u64, len: u32) {
        let id = self.id();
        let r = ReadRequest {
            block,
            vnr: v,
            sector,
            len,
            tried: NodeMask::EMPTY,
            local_failed: false,
            heals: false,
            parked: false,
        };
        self.reads.insert(id, r);
        self.count_reads(v, u64::from(len) / SECTOR);
        self.route_read(id);
    }

    /// The front-end request for which a [`DiskRead`](Output::DiskRead) is.
    pub fn reads_for(&self, id: IoId) -> Option<BlockId> {
        let IoTag::AppRead(read) = self.ios.get(&id.0)?.tag else { return None };
        Some(self.reads.get(&read)?.block).filter(|block| !crate::roster::is_of_guest(*block))
    }

    /// Finds somebody to read from.
    fn route_read(&mut self, id: u64) {
        self.fail_unhealed(id);
        let Some(r) = self.reads.get(&id) else { return };
        let (v, sector, len, tried, local_failed) = (r.vnr, r.sector, r.len, r.tried, r.local_failed);
        let local = !local_failed && self.may_read_from(self.me, v) && self.local_read_ok(v, sector, len);
        let remote = self.read_source(v, sectors(sector, len), tried);
        let balance = self.devs.get(&v).map_or_default(|d| d.cfg.read_balancing);
        let prefer_remote = match balance {
            ReadBalancing::PreferLocal => false,
            ReadBalancing::PreferRemote => true,
            ReadBalancing::RoundRobin => {
                self.read_toggle = !self.read_toggle;
                self.read_toggle
            }
            ReadBalancing::LeastPending => remote.is_some_and(|n| self.is_busier_than(v, n)),
            ReadBalancing::Striping(stripe) => sector / u64::from(stripe.max(1)) % 2 == 1,
        };
        match (local, remote) {
            (true, Some(n)) if prefer_remote => self.read_remote(id, n),
            (true, _) => self.read_disk(v, IoTag::AppRead(id), sector, len),
            (false, Some(n)) => self.read_remote(id, n),
            (false, None) if self.is_primary() && self.st.data_accessible(v) && !self.roster_admits(v) => {
                if let Some(r) = self.reads.remove(&id) {
                    self.requeue(v, r.block, BlockOp::Read { sector, len });
                    self.todo(Todo::Kick(v));
                }
            }
            (false, None) if self.st.susp_nod => {
                if let Some(r) = self.reads.get_mut(&id) {
                    r.parked = true;
                    r.tried = NodeMask::EMPTY;
                }
            }
            // A reader on a Secondary: after the loss of a Primary no disk is current for a moment.
            (false, None) if !self.is_primary() && !local_failed => {
                self.finish_read(id, BlockResult::NotPrimary);
            }
            (false, None) => self.finish_read(id, BlockResult::IoError),
        }
    }

    /// Reports the failure of a local read after all, if no peer is left to serve it.
    fn fail_unhealed(&mut self, id: u64) {
        let Some(r) = self.reads.get(&id).filter(|r| r.heals) else { return };
        let (v, range) = (r.vnr, sectors(r.sector, r.len));
        if self.read_source(v, range.clone(), r.tried).is_none() {
            self.reads.entry(id).and_modify(|r| r.heals = false);
            self.end_healing(v, id);
            self.unreadable(v, range);
        }
    }

    /// Whether the own disk has more requests to answer than a peer.
    fn is_busier_than(&self, v: VolumeNr, n: NodeId) -> bool {
        let here = self.disk_requests(v).count();
        let writes = self.pds.get(&(n, v)).map_or(0, |p| p.link.pending as usize);
        let reads = self.conns.get(&n).map_or(0, |c| c.reads.len());
        here > writes + reads
    }

    fn local_read_ok(&self, v: VolumeNr, sector: u64, len: u32) -> bool {
        let Some(l) = self.devs.get(&v).and_then(|d| d.ldev.as_ref()) else { return false };
        match self.st.disk(v) {
            DiskState::UpToDate => true,
            DiskState::Inconsistent if self.bitmap_names_all_stale_blocks(v, l) => {
                let bits = l.bitmap.bits_touching(sectors(sector, len));
                (0..l.bitmap.slots()).all(|s| l.bitmap.count(s, bits.clone()) == 0)
            }
            _ => false,
        }
    }

    /// Whether the unmarked blocks of an Inconsistent disk are UpToDate. A Secondary cannot know: it may have missed writes.
    /// A Primary knows once it has the bitmap of its sync source, or if only an I/O error made the disk Inconsistent.
    fn bitmap_names_all_stale_blocks(&self, v: VolumeNr, l: &Ldev) -> bool {
        let resynced = |n| matches!(self.st.repl(n, v), ReplState::SyncTarget | ReplState::PausedSyncT);
        let only_io_error = l.passed_on_error && !self.st.is_sync_target(v);
        self.is_primary() && (only_io_error || self.st.peers_with_data(v).any(resynced))
    }

    fn read_source(&self, v: VolumeNr, sectors: Range<u64>, tried: NodeMask) -> Option<NodeId> {
        // The peer may call itself UpToDate before it knows what it lacks. If it has blocks marked for this disk, a resync
        // finds out which they are. Bits of a disk that is not current tell what that disk lacks itself.
        let current = self.devs.get(&v).and_then(|d| d.ldev.as_ref());
        let current = current.filter(|_| self.st.disk(v) == DiskState::UpToDate);
        let lacks = |n: NodeId| {
            let marked = |l: &Ldev| l.differs(n, sectors.clone()) == Some(true) || self.their_bits(n, v) > 0;
            current.is_some_and(marked)
        };
        let usable =
            self.st.peers_with_data(v).filter(|n| !tried.has(*n) && !lacks(*n) && self.may_read_from(*n, v));
        let usable = usable.filter_map(|n| self.conns.get(&n)).filter(|c| c.net.allow_remote_read);
        // A synchronous peer surely has the data, unless it crashed.
        usable.min_by_key(|c| (Reverse(c.net.protocol.as_u8()), self.peer_crashed(c.peer, v))).map(|c| c.peer)
    }

    fn read_remote(&mut self, id: u64, n: NodeId) {
        let Some(r) = self.reads.get(&id) else { return };
        let (v, sector, len) = (r.vnr, r.sector, r.len);
        self.close_epochs_before(n, self.epoch.number());
        self.update_connection(n, |c| c.reads.insert(id));
        self.send_data(n, Some(v), Packet::DataRequest(BlockReq { sector, block_id: id, blksize: len }));
    }

    pub(crate) fn finish_read(&mut self, id: u64, result: BlockResult) {
        if let Some(r) = self.reads.remove(&id) {
            if r.heals {
                self.end_healing(r.vnr, id);
            }
            self.finish_block(r.vnr, r.block, result);
        }
    }

    pub(crate) fn app_read_done(&mut self, v: VolumeNr, id: u64, result: Result<Bytes, IoError>) {
        match result {
            Ok(data) => self.finish_read(id, BlockResult::Data(data)),
            Err(_) => {
                let Some(r) = self.reads.get_mut(&id) else { return self.disk_error(v, false) };
                r.local_failed = true;
                let (range, tried) = (sectors(r.sector, r.len), r.tried);
                let source = self.read_source(v, range.clone(), tried);
                if source.is_some_and(|n| self.begin_healing(v, id, range.clone(), n)) {
                    self.reads.entry(id).and_modify(|r| r.heals = true);
                } else {
                    self.unreadable(v, range);
                }
                self.route_read(id);
            }
        }
    }

    pub(crate) fn got_read_reply(&mut self, n: NodeId, d: &Data, data: Bytes) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        let asked = c.reads.remove(&d.block_id);
        let fits = |r: &ReadRequest| r.sector == d.sector && r.len as usize == data.len();
        match (asked, self.reads.get(&d.block_id).map(fits)) {
            (true, Some(true)) => {
                if let Some(v) = self.reads.get(&d.block_id).filter(|r| r.heals).map(|r| r.vnr) {
                    self.heal(n, v, d.block_id, &data);
                }
                self.finish_read(d.block_id, BlockResult::Data(data));
            }
            (true, Some(false)) => {
                // Asked elsewhere when the link is gone.
                c.reads.insert(d.block_id);
                self.drop_link(n, ConnState::ProtocolError, "read reply with the wrong offset or size");
            }
            (false, None) => {
                self.drop_link(n, ConnState::ProtocolError, "unsolicited read reply");
            }
            (true, None) => self.recheck_answered(n, d.block_id, Some(data)),
            // Failed over to another source meanwhile.
            (false, Some(_)) => {}
        }
    }

    pub(crate) fn got_read_refusal(&mut self, n: NodeId, id: u64) {
        if self.conns.get_mut(&n).is_some_and(|c| c.reads.remove(&id)) {
            let Some(r) = self.reads.get_mut(&id) else { return self.recheck_answered(n, id, None) };
            r.tried = r.tried.with(n);
            self.route_read(id);
        }
    }

    pub(crate) fn reads_lost_peer(&mut self, n: NodeId) {
        let asked = self.conns.get_mut(&n).map(|c| std::mem::take(&mut c.reads));
        for id in asked.unwrap_or_default() {
            self.route_read(id);
        }
    }

    /// Data is accessible again.
    pub(crate) fn retry_reads(&mut self, v: VolumeNr) {
        let ids: Vec<u64> =
            self.reads.iter().filter(|(_, r)| r.vnr == v && r.parked).map(|(id, _)| *id).collect();
        for id in ids {
            if let Some(r) = self.reads.get_mut(&id) {
                r.parked = false;
                r.local_failed = false;
            }
            self.route_read(id);
        }
    }

    // ----- serving a peer -----

    pub(crate) fn got_read_request(&mut self, n: NodeId, v: VolumeNr, r: &BlockReq) {
        if !self.inside(v, r.sector, r.blksize) || r.blksize > BIO_SIZE_MAX {
            return self.drop_link(n, ConnState::ProtocolError, "read request out of range");
        }
        if self.st.disk(v) != DiskState::UpToDate {
            return self.send_ack(n, v, r.sector, r.blksize, r.block_id, Packet::NegDreply);
        }
        let id = self.id();
        self.update_connection(n, |c| c.link.reads_served.insert(id, (r.sector, r.blksize, r.block_id)));
        self.peer_reads_waiting.push((id, n, v));
        self.serve_peer_reads(v);
    }

    /// Reads for peers, each after the replicated writes of its range that came before it: with protocols A and
    /// B the writer may have them acknowledged already.
    pub(crate) fn serve_peer_reads(&mut self, v: VolumeNr) {
        let mut later = Vec::new();
        for (id, n, rv) in std::mem::take(&mut self.peer_reads_waiting) {
            let served = self.conns.get(&n).and_then(|c| c.link.reads_served.get(&id));
            let Some((sector, len, _)) = served.copied() else { continue };
            let range = sectors(sector, len);
            let meets = |r: &PeerRequest| overlap(&range, &sectors(r.sector, r.len));
            let busy = self.peer_writes.of(rv).any(|(w, r)| w < id && meets(r));
            if busy || rv != v {
                later.push((id, n, rv));
                continue;
            }
            if self.devs.get(&v).is_none_or(|d| d.ldev.is_none()) {
                self.peer_read_done(v, n, id, Err(IoError));
                continue;
            }
            self.read_disk(v, IoTag::PeerRead { peer: n, id }, sector, len);
        }
        self.peer_reads_waiting.extend(later);
    }

    pub(crate) fn peer_read_done(&mut self, v: VolumeNr, n: NodeId, id: u64, result: Result<Bytes, IoError>) {
        let served = self.conns.get_mut(&n).and_then(|c| c.link.reads_served.remove(&id));
        let Some((sector, len, block_id)) = served else { return };
        match result {
            Ok(data) => {
                let digest = self.integrity_digest(n, &data);
                let d = Data { sector, block_id, seq_num: 0, dp_flags: DpFlags::empty() };
                self.send(n, Stream::Data, Some(v.0), Packet::DataReply(d), digest, data);
            }
            Err(_) => {
                self.send_ack(n, v, sector, len, block_id, Packet::NegDreply);
                self.disk_error(v, false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{CoreConfig, ResourceConfig};
    use crate::core::tags::Io;
    use crate::io::{AdminId, Command, Input};
    use crate::types::Time;

    #[test]
    fn only_an_applications_read_has_a_request() {
        let me = NodeId::new(0).unwrap();
        let resource = ResourceConfig::default();
        let mut core = Core::new(CoreConfig { name: "r".into(), node_id: me, resource, seed: [0; 32] });
        let vnr = VolumeNr(0);
        let volume = Command::NewVolume { vnr, minor: 0 };
        core.handle(Time(1), Input::Admin(AdminId(1), volume));
        let (block, since, tried) = (BlockId(5), Time(1), NodeMask::EMPTY);
        let read = ReadRequest {
            block,
            vnr,
            sector: 0,
            len: 4096,
            tried,
            local_failed: false,
            heals: false,
            parked: false,
        };
        core.reads.insert(7, read);
        core.ios.insert(1, Io { vnr, tag: IoTag::AppRead(7), since });
        core.ios.insert(2, Io { vnr, tag: IoTag::PeerRead { peer: me, id: 7 }, since });
        let found = |core: &Core| [1, 2, 3].map(|id| core.reads_for(IoId(id)));
        assert_eq!(found(&core), [Some(block), None, None]);
    }
}
