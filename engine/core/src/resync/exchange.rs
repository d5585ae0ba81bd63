//! The bitmap exchange before a resync, and the handlers that may still object
//! (`spec/state-machine.md` §11, `spec/wire-protocol.md` §8).
//!
//! Received bits are merged into the own slot; this file must never drop a bit.

use crate::connection::{BitmapExchange, OwedBits, OwnBitmap, PeerDevice, Preparation};
use crate::core::Core;
use crate::core::tags::{AfterHandler, Todo};
use crate::device::Device;
use crate::disk_event::DiskEvent;
use crate::io::Stream;
use crate::ldev::add_bits;
use crate::rule::Rule;
use crate::state::is_target;
use crate::tables::strategy::Strategy;
use crate::tables::uuid::{is_generation, is_just_created, same};
use crate::types::{NodeId, VolumeNr};
use bytes::Bytes;
use palisade_metadata::{Bitmap, PeerSlot};
use palisade_wire::bitmap::{BitmapError, Progress, Receiver, Sender};
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{HeaderKind, UuidFlags};

/// Begins the log line that says why a disk is resynced as a whole.
pub const WHOLE_DISK: &str = "Full resync required";

impl Core {
    /// What the strategy does to the bitmap before it is exchanged (`spec/state-machine.md` §9.5, step 13).
    fn prepare_bitmap(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        strategy: Strategy,
        copy_from: Option<u8>,
        theirs: u64,
    ) {
        match strategy {
            Strategy::SyncSourceCopyBitmap => {
                self.copy_bitmap(n, v, copy_from.and_then(NodeId::new), theirs);
            }
            Strategy::SyncTargetClearBitmap if self.follows(Rule::TargetKeepsOwnBits) => return,
            Strategy::SyncTargetClearBitmap => {
                if let Some((bitmap, slot)) = self.bitmap_slot(n, v) {
                    bitmap.clear_all(slot);
                }
            }
            Strategy::SyncSourceSetBitmap => {
                self.set_all_bits(v, Some(n));
                self.log_whole_disk(n, v, theirs);
                // An interruption continues from the bitmap.
                if is_generation(theirs)
                    && !is_just_created(theirs)
                    && let Some(mut set) = self.uuid_set(v)
                    && !is_just_created(set.current)
                {
                    set.replace_slot(self.me.get(), n.get(), theirs, self.transfer_log.dagtag());
                    self.store_uuids(v, &set);
                }
            }
            Strategy::SyncTargetSetBitmap => {
                let fresh = self.devs.get(&v).is_some_and(Device::is_blank);
                let already = self.st.peers_of(v).any(|(m, p)| m != n && p.repl > ReplState::Established);
                if !(fresh && already) {
                    self.set_all_bits(v, (!fresh).then_some(n));
                }
            }
            Strategy::SyncTargetUseBitmap
                if self.st.disk(v) == DiskState::Inconsistent
                    && !self.st.peers_of(v).any(|(m, p)| m != n && is_target(p.repl))
                    && self.follows(Rule::IncompleteAsksForAllMarks) =>
            {
                // Unassigned slots count every write since day 0.
                if let Some(l) = self.ldev(v)
                    && let Some(to) = l.slot(n)
                {
                    for from in l.sb.peers.iter().filter_map(PeerSlot::slot).filter(|s| *s != to) {
                        add_bits(&mut l.bitmap, from, to);
                    }
                }
            }
            _ => return,
        }
        self.write_bitmap(v);
    }

    /// The bits that a kernel target is about to clear, and that the strategy does not replace.
    fn owed_bits(&self, n: NodeId, v: VolumeNr, strategy: Strategy, copy_from: Option<u8>) -> OwedBits {
        let clears = copy_from.is_some() && !self.is_engine(n);
        let Some(u) = self.told(n, v).filter(|_| clears) else { return OwedBits::default() };
        // An interrupted resync from an older source may have overwritten more than the third node's bitmap covers.
        if u.flags.contains(UuidFlags::INCONSISTENT) || self.st.pdsk(n, v) == DiskState::Inconsistent {
            OwedBits { count: u.dirty_bits, covered_by: None }
        } else if strategy == Strategy::SyncSourceCopyBitmap {
            OwedBits::default()
        } else {
            OwedBits { count: u.dirty_bits, covered_by: copy_from.and_then(NodeId::new) }
        }
    }

    /// The peer lacks what another node lacks, or nobody knows what.
    fn copy_bitmap(&mut self, n: NodeId, v: VolumeNr, from: Option<NodeId>, theirs: u64) {
        let from = from.and_then(|f| self.attached(v)?.slot(f));
        let Some((bitmap, to)) = self.bitmap_slot(n, v) else { return };
        if let Some(from) = from {
            // The own slot may know of writes the other does not.
            add_bits(bitmap, from, to);
        } else {
            bitmap.set_all(to);
            self.log_whole_disk(n, v, theirs);
        }
    }

    fn log_whole_disk(&mut self, n: NodeId, v: VolumeNr, since: u64) {
        if !is_just_created(since) && self.devs.get(&v).is_some_and(|d| !d.is_blank()) {
            let text = format!("{WHOLE_DISK}: no bitmap tracks the changes since generation {since:016X}");
            self.warn((n, v), text);
        }
    }

    pub(crate) fn begin_exchange(&mut self, n: NodeId, v: VolumeNr) {
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        let mut owed = OwedBits::default();
        let own = match p.link.handshake.preparation.take() {
            Some(Preparation::Whole) => OwnBitmap::Whole,
            Some(Preparation::Compared { strategy, copy_from, theirs }) => {
                owed = self.owed_bits(n, v, strategy, copy_from);
                self.prepare_bitmap(n, v, strategy, copy_from, theirs);
                OwnBitmap::Due
            }
            None => {
                self.regime(v).prepare_marks(self, n, v);
                OwnBitmap::Due
            }
        };
        let wire = self.wire_block(n, v);
        let bits = self.ldev(v).map_or(0, |l| wire.bits(&l.bitmap));
        let generation = self.my_generation(v);
        let serial = self.id();
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.link.target_done = None;
            p.link.bitmap = BitmapExchange {
                serial,
                receiver: (own == OwnBitmap::Due).then(|| Receiver::new(bits, HeaderKind::H100)),
                generation,
                own,
                owed,
                ..BitmapExchange::default()
            };
        }
        self.mark_unacked(n, v);
        if is_target(self.st.repl(n, v)) {
            self.share_marks(v);
        }
    }

    fn share_marks(&mut self, v: VolumeNr) {
        let sources = self.peers_at(v, is_target);
        let is_full = |n| self.pds.get(&(n, v)).is_some_and(|p| p.link.bitmap.own == OwnBitmap::Whole);
        let shared = sources.filter(|n| is_full(n) || self.equal_generation(n, v));
        if sources.len() > 1 && !shared.is_empty() && self.follows(Rule::SourcesShareMarks) {
            for n in shared.iter() {
                sources.without(n).iter().for_each(|other| self.add_marks(v, n, other));
            }
        }
    }

    fn add_marks(&mut self, v: VolumeNr, from: NodeId, to: NodeId) {
        if let Some(l) = self.ldev(v)
            && let Some((from, to)) = l.slot(from).zip(l.slot(to))
        {
            add_bits(&mut l.bitmap, from, to);
        }
    }

    /// The end of a resync from `source` clears the marks towards all peers, so it has to fetch what a verify with any of
    /// them has found.
    pub(crate) fn add_verify_marks(&mut self, source: NodeId, v: VolumeNr) {
        for n in self.peers() {
            if n != source && self.verify_found(n, v) > 0 {
                self.add_marks(v, n, source);
            }
        }
    }

    pub(crate) fn send_bitmap(&mut self, n: NodeId, v: VolumeNr) {
        // Once in an exchange, and not at all for a full resync.
        if self.pds.get(&(n, v)).is_some_and(|p| p.link.bitmap.own != OwnBitmap::Due) {
            return;
        }
        let rle = self.conns.get(&n).is_some_and(|c| c.net.use_rle);
        let Some(l) = self.attached(v) else { return };
        let Some(slot) = l.slot(n) else { return };
        let wire = self.wire_block(n, v);
        let word_at = |index: u64| wire.word_at(&l.bitmap, slot, index);
        let run_at = |bit: u64| wire.run_at(&l.bitmap, slot, bit);
        let mut sender = Sender::new(wire.bits(&l.bitmap), HeaderKind::H100, rle);
        let packets: Vec<_> = std::iter::from_fn(|| sender.next_packet(run_at, word_at)).collect();
        for (packet, data) in packets {
            self.send(n, Stream::Data, Some(v.0), packet, Bytes::new(), data);
        }
        self.update_peer_device(n, v, |p| p.link.bitmap.own = OwnBitmap::Sent);
    }

    pub(crate) fn got_plain_bitmap(&mut self, n: NodeId, v: VolumeNr, data: &Bytes) {
        let wire = self.wire_block(n, v);
        self.got_bitmap(n, v, |r, l, slot| {
            let mut bits = 0;
            let progress = r.plain(data, |i, w| {
                wire.mark_word(l, slot, i, w);
                bits += u64::from(w.count_ones());
            })?;
            Ok((progress, bits))
        });
    }

    pub(crate) fn got_compressed_bitmap(&mut self, n: NodeId, v: VolumeNr, encoding: u8, data: &Bytes) {
        let wire = self.wire_block(n, v);
        self.got_bitmap(n, v, |r, l, slot| {
            let mut bits = 0;
            let progress = r.compressed(encoding, data, |first, count| {
                wire.mark_run(l, slot, first..first + count);
                bits += count;
            })?;
            Ok((progress, bits))
        });
    }

    fn got_bitmap(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        take: impl FnOnce(&mut Receiver, &mut Bitmap, usize) -> Result<(Progress, u64), BitmapError>,
    ) {
        use ReplState as R;
        if !matches!(self.st.repl(n, v), R::WFBitMapS | R::WFBitMapT) {
            return self.drop_link(n, ConnState::ProtocolError, "unexpected bitmap");
        }
        let l = self.devs.get_mut(&v).and_then(|d| d.ldev.as_mut());
        let (Some(p), Some(l)) = (self.pds.get_mut(&(n, v)), l) else { return };
        p.link.bitmap.packets += 1;
        let (Some(r), Some(slot)) = (&mut p.link.bitmap.receiver, l.slot(n)) else { return };
        let (progress, bits) = match take(r, &mut l.bitmap, slot) {
            Ok(taken) => taken,
            Err(e) => return self.drop_link(n, ConnState::ProtocolError, &format!("bad bitmap: {e}")),
        };
        p.link.bitmap.owed.count = p.link.bitmap.owed.count.saturating_sub(bits);
        if progress == Progress::More {
            return;
        }
        p.link.bitmap.receiver = None;
        let owed = std::mem::take(&mut p.link.bitmap.owed);
        if owed.count > 0 {
            self.copy_bitmap(n, v, owed.covered_by, self.their_generation(n, v));
        }
        self.send_bitmap(n, v);
        self.write_bitmap(v);
        self.todo(Todo::BitmapDone(n, v));
    }

    /// Calls the handler that may object to a resync.
    pub(crate) fn before_resync(&mut self, n: NodeId, v: VolumeNr, source: bool, after: AfterHandler) {
        let name = if source { "before-resync-source" } else { "before-resync-target" };
        self.call_handler(name, Some(v), Some(n), after);
    }

    /// Whether that handler objects. The connection ends then.
    pub(crate) fn resync_is_refused(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        source: bool,
        exit: Option<i32>,
    ) -> bool {
        let refused = exit.is_none_or(|e| e > 0 && !(source && e == 3));
        if refused {
            self.error((n, v), format!("before-resync handler returned {exit:?}, dropping connection."));
            self.disconnect_now(n);
        }
        refused
    }

    /// Both bitmaps are merged, or all bits set: the handlers may still object.
    pub(crate) fn bitmap_done(&mut self, n: NodeId, v: VolumeNr) {
        let source = match self.st.repl(n, v) {
            ReplState::WFBitMapS if !self.target_knows(n, v) => return,
            ReplState::WFBitMapS => true,
            ReplState::WFBitMapT => false,
            _ => return,
        };
        let exchange = self.pds.get(&(n, v)).map_or(0, |p| p.link.bitmap.serial);
        self.before_resync(n, v, source, AfterHandler::BeforeResync { peer: n, vnr: v, source, exchange });
    }

    /// A target sends its bitmap. In a full resync there is none, and the peer may never have heard of the resync: it is
    /// current as long as it has not said that it is a target.
    fn target_knows(&self, n: NodeId, v: VolumeNr) -> bool {
        let says_so = |p: &PeerDevice| {
            p.link.bitmap.own != OwnBitmap::Whole
                || is_target(p.link.peer_repl)
                || p.link.target_done.is_some()
        };
        let waits = !self.speaks_84(n) && self.follows(Rule::FullResyncWhenTargetKnows);
        !waits || self.pds.get(&(n, v)).is_some_and(says_so)
    }

    /// A before-resync handler ended. One that was called for an exchange of bitmaps that is over says nothing about
    /// the present one, whose bitmap may not be complete.
    pub(crate) fn before_resync_done(
        &mut self,
        peer: NodeId,
        vnr: VolumeNr,
        source: bool,
        exchange: u64,
        exit: Option<i32>,
    ) {
        if self.pds.get(&(peer, vnr)).is_none_or(|p| p.link.bitmap.serial != exchange)
            || self.resync_is_refused(peer, vnr, source, exit)
        {
            return;
        }
        let better_source = !source && self.has_a_better_source(peer, vnr);
        if better_source && self.follows(Rule::BetterSourceMayComeLater) {
            return self.connect_anew(peer, "another node that survived the peer's crash has better data");
        }
        let noted = matches!(self.st.repl(peer, vnr), ReplState::Ahead | ReplState::Behind);
        let overtaken = !source && !noted && self.overtaken(peer, vnr);
        let (from, to) = match (source, overtaken) {
            (true, _) if noted => (ReplState::Ahead, ReplState::SyncSource),
            (true, _) => (ReplState::WFBitMapS, ReplState::SyncSource),
            (false, false) if noted => (ReplState::Behind, ReplState::SyncTarget),
            (false, false) => (ReplState::WFBitMapT, ReplState::SyncTarget),
            // The same happens to sources that were paused until then: this one has nothing left to give.
            (false, true) => (ReplState::WFBitMapT, ReplState::Established),
        };
        if self.st.repl(peer, vnr) != from || self.begins_with_sync_uuid(peer, vnr, source) {
            return;
        }
        if !source && self.keep_image(peer, vnr, AfterHandler::BeforeResync { peer, vnr, source, exchange }) {
            return;
        }
        let disk = if overtaken { self.disk_after_overtaking(vnr) } else { None };
        self.force("receive-bitmap", |s| {
            s.set_repl(peer, vnr, to);
            let target = |p: ReplState| matches!(p, ReplState::WFBitMapT | ReplState::SyncTarget);
            let waits = s.peers_of(vnr).any(|(_, p)| target(p.repl));
            if let Some(disk) = disk.filter(|_| !waits) {
                s.disk_event(vnr, DiskEvent::Judged(disk.max(s.disk(vnr))));
            }
        });
    }

    /// A resync from another source ended since the exchange with this one began, and its data is at least as new.
    fn overtaken(&self, n: NodeId, v: VolumeNr) -> bool {
        let (Some(p), Some(own)) = (self.pds.get(&(n, v)), self.uuid_set(v)) else { return false };
        // A Primary can begin a generation before its own disk is whole, and write while its bitmap is on the way.
        self.st.disk(v) > DiskState::Inconsistent
            && !p.link.noted
            && !same(p.link.bitmap.generation, own.current)
            && p.told.of_disk().is_some_and(|theirs| own.knows(theirs.set.current))
            && self.peer_was_spared(n, v) != Some(true)
            && self.regime(v).infers_by(self, Rule::PassedSourceHasNothing)
    }

    /// The disk state after a resync that overtook this one: the best state of a peer that the disk is equal to.
    fn disk_after_overtaking(&self, v: VolumeNr) -> Option<DiskState> {
        let l = self.attached(v)?;
        let equal = |n: NodeId| {
            self.equal_generation(n, v) && l.slot(n).is_some_and(|slot| l.bitmap.weight(slot) == 0)
        };
        let peers = self.st.peers_of(v).filter(|(n, p)| p.repl == ReplState::Established && equal(*n));
        peers.map(|(_, p)| p.pdsk).max()
    }
}
