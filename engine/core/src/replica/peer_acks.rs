//! Which nodes have a replicated write: peer-acks, notes of blocks that were not sent, and what is assumed when the
//! writer is gone (`spec/wire-protocol.md` §9.8, §9.9).
//!
//! A node that may lack a write must have its bit set.

use super::received::{OutOfSyncRange, Unacked};
use crate::connection::Follows;
use crate::core::Core;
use crate::core::tags::Todo;
use crate::inference::state::LostPosition;
use crate::ldev::Ldev;
use crate::state::State;
use crate::types::{NodeId, NodeMask, VolumeNr, sectors};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use palisade_wire::{BlockDesc, Packet};
use std::collections::BTreeMap;

impl Core {
    pub(crate) fn got_peer_ack(&mut self, n: NodeId, mask: NodeMask, dagtag: u64) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        let Some(acked) = c.received.acked(dagtag) else {
            return self.drop_link(
                n,
                ConnState::ProtocolError,
                "P_PEER_ACK does not match any pending write",
            );
        };
        for u in acked {
            self.peer_acked(n, mask, &u);
        }
        self.todo.extend(self.devs.keys().map(|v| Todo::KickPeers(*v)));
        for v in self.vnrs() {
            self.write_flags_when_idle(v);
        }
    }

    /// Our engines send no peer-ack to a node that has failed the write, and a node that waits for one promises no new
    /// term. A kernel may send one, so its writes are kept.
    pub(crate) fn forget_failed_write(&mut self, n: NodeId, id: u64) {
        if let Some(u) = self.conns.get_mut(&n).filter(|c| c.link.roster).and_then(|c| c.received.forget(id))
        {
            self.peer_acked(n, NodeMask::EMPTY, &u);
        }
    }

    /// Marks writes of other nodes whose peer-ack has not come: `n` may lack them.
    pub(crate) fn mark_unacked(&mut self, n: NodeId, v: VolumeNr) {
        let open = self.conns.values().filter(|c| c.peer != n).flat_map(|c| c.received.unacked());
        let ranges: Vec<_> = open.filter(|u| u.vnr == v).map(|u| sectors(u.sector, u.len)).collect();
        let Some(l) = self.ldev(v) else { return };
        for r in ranges {
            l.set_out_of_sync(n, r);
        }
    }

    /// The disk is about to be released. What some peer has not confirmed is marked: the disk has it, and the loss of the
    /// peer could not be noted there any more.
    pub(crate) fn mark_unconfirmed(&mut self, v: VolumeNr) {
        for n in self.peers() {
            self.mark_unacked(n, v);
        }
        let own = self.writes.of(v).filter(|r| r.submitted);
        let open: Vec<_> =
            own.flat_map(|r| r.peers.iter().filter(|l| !l.settled).map(|l| (l.node, r.sectors()))).collect();
        let Some(l) = self.ldev(v) else { return };
        for (n, range) in open {
            l.set_out_of_sync(n, range);
        }
    }

    /// Who has the write, who has not (`spec/wire-protocol.md` §9.9).
    pub(crate) fn peer_acked(&mut self, writer: NodeId, mask: NodeMask, u: &Unacked) {
        let range = sectors(u.sector, u.len);
        let (me, v, hearsay) = (self.me, u.vnr, self.regime(u.vnr).clears_marks_by_hearsay());
        if let Some(l) = self.ldev(v) {
            let others = mask.without(me);
            l.mark_others(range.clone(), others);
            for x in others.without(writer).iter().filter(|_| hearsay && mask.has(me)) {
                l.set_in_sync(x, range.clone());
            }
            if u.al {
                l.al.put(Ldev::extents(u.sector, u.len));
            }
        }
        for ((x, pv), p) in &mut self.pds {
            let follows = matches!(p.link.follows, Follows::From(position) if u.dagtag > position);
            let current = self.st.pdsk(*x, v) == DiskState::UpToDate;
            if *pv == v && *x != writer && !mask.has(*x) && follows && current {
                p.link.follows = Follows::WithGaps;
            }
        }
        // A Primary that is being resynced may have fetched the block already. An ordered resync would wait for the new mark.
        self.tell_sync_targets(u, if self.regime(v).orders_resyncs() { mask } else { mask.with(writer) });
    }

    /// Sync targets have this node's bitmap from before the write. All but those that `have` it must add its blocks.
    fn tell_sync_targets(&mut self, u: &Unacked, have: NodeMask) {
        let is_source =
            |r| matches!(r, ReplState::SyncSource | ReplState::PausedSyncS | ReplState::WFBitMapS);
        for target in self.peers_at(u.vnr, is_source).and(have.not()).iter() {
            self.send_data(
                target,
                Some(u.vnr),
                Packet::OutOfSync(BlockDesc { sector: u.sector, blksize: u.len }),
            );
        }
    }

    /// The writer is gone. Every other node may lack the writes it had sent no peer-ack for (`spec/wire-protocol.md`
    /// §9.8), and so does the writer itself if it had no disk, then or now.
    pub(crate) fn replica_lost_peer(&mut self, n: NodeId, old: &State) {
        let primary = old.peer_role(n) == Role::Primary;
        let Some(c) = self.conns.get_mut(&n) else { return };
        let (unacked, notes) = c.received.end();
        if primary {
            self.lost_primary = Some(LostPosition {
                node: n,
                dagtag: c.received.dagtag,
                generations: self.devs.iter().map(|(v, d)| (*v, d.current_uuid())).collect(),
                suspected: BTreeMap::new(),
            });
        }
        for u in unacked {
            // The writer may never say here who lacks this write.
            for (_, p) in self.pds.iter_mut().filter(|((m, v), _)| *m != n && *v == u.vnr) {
                p.link.follows = Follows::WithGaps;
            }
            let Some(l) = self.devs.get_mut(&u.vnr).and_then(|d| d.ldev.as_mut()) else { continue };
            let range = sectors(u.sector, u.len);
            if let Some(lost) = self.lost_primary.as_mut().filter(|_| primary) {
                for m in self.conns.keys().filter(|m| **m != n) {
                    let bits = l.unset_bits(*m, range.clone());
                    lost.suspected.entry((*m, u.vnr)).or_default().extend(bits);
                }
            }
            let had_disk = !u.writer_lacks && old.pdsk(n, u.vnr) >= DiskState::Inconsistent;
            l.mark_others(range, if had_disk { n.mask() } else { NodeMask::EMPTY });
            if u.al && u.done {
                l.al.put(Ldev::extents(u.sector, u.len));
            }
            if !self.plays_kernel {
                self.tell_sync_targets(&u, n.mask());
            }
        }
        for note in notes {
            self.mark_out_of_sync(n, note.vnr, note.sector, note.len);
        }
        self.drop_later_epochs(n);
        self.peer_writes.link_lost(n);
        for v in self.vnrs() {
            self.todo(Todo::KickPeers(v));
            self.write_bitmap(v);
        }
    }

    /// P_OUT_OF_SYNC: after all writes received before it.
    pub(crate) fn got_out_of_sync(&mut self, n: NodeId, v: VolumeNr, sector: u64, len: u32) {
        if !self.inside(v, sector, len) {
            return self.drop_link(n, ConnState::ProtocolError, "P_OUT_OF_SYNC out of range");
        }
        self.source_has_written(n, v);
        let newest = self.peer_writes.from(n).rfind(|(_, r)| r.vnr == v).map(|(id, _)| id);
        match newest {
            Some(after) => {
                self.update_connection(n, |c| c.received.note(OutOfSyncRange { vnr: v, sector, len, after }));
            }
            None => self.mark_out_of_sync(n, v, sector, len),
        }
    }

    pub(crate) fn apply_out_of_sync(&mut self, n: NodeId) {
        while let Some(note) = self.conns.get_mut(&n).and_then(|c| {
            let earlier = |note: &OutOfSyncRange| {
                self.peer_writes.from(n).any(|(id, r)| id <= note.after && r.vnr == note.vnr)
            };
            c.received.next_note(|note| !earlier(note))
        }) {
            self.mark_out_of_sync(n, note.vnr, note.sector, note.len);
        }
    }

    pub(crate) fn mark_out_of_sync(&mut self, n: NodeId, v: VolumeNr, sector: u64, len: u32) {
        if let Some(l) = self.ldev(v).filter(|l| l.slot(n).is_some()) {
            let set = l.set_out_of_sync(n, sectors(sector, len));
            self.resync_more(n, v, sector);
            if set > 0 {
                self.write_bitmap(v);
            }
        }
        self.update_peer_device(n, v, |p| p.link.noted = true);
    }
}
