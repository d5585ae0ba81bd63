//! Checks by the packets that a volume has one owner, also while two Primaries use it, and that no holder is overwritten.

use crate::disk::to_stamps;
use crate::history::request_of;
use crate::world::{World, node_id};
use palisade_core::Term;
use palisade_core::types::VolumeNr;
use palisade_wire::Packet;
use std::collections::BTreeMap;

/// Who has replicated the writes of one volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owners {
    /// The size in sectors before any resize.
    first_size: u64,
    /// The node that has sent the writes of each term.
    senders: BTreeMap<Term, usize>,
    /// By request: the term in which it was last sent, and the highest one that had completed a write by then.
    sent: BTreeMap<u64, (Term, Term)>,
    completed: Term,
    /// The promotion in which a request has last succeeded.
    answered: u64,
}

impl Owners {
    pub fn new(first_size: u64) -> Self {
        Self { first_size, ..Self::default() }
    }

    pub fn first_size(&self) -> u64 {
        self.first_size
    }
}

impl World {
    /// A node sends a packet about a volume.
    pub(crate) fn check_packet(&mut self, n: usize, v: VolumeNr, packet: &Packet, bulk: &[u8]) {
        match packet {
            _ if !self.is_guaranteed() => {}
            Packet::Data(_) if self.migrates() => self.write_is_sent(n, v, bulk),
            Packet::RsDagtagReq(r) | Packet::RsThinDagtagReq(r) | Packet::RsCsumDagtagReq(r) => {
                self.block_is_requested(n, v, r.sector + u64::from(r.blksize) / 512);
            }
            _ => {}
        }
    }

    fn write_is_sent(&mut self, n: usize, v: VolumeNr, bulk: &[u8]) {
        let stamp = bulk.get(..512).and_then(to_stamps).and_then(|stamps| stamps.first().copied());
        let Some((stamp, roster)) = stamp.zip(self.core(n).and_then(|c| c.roster(v))) else { return };
        let (owners, term) = (self.owners.entry(v).or_default(), roster.version.term);
        owners.sent.insert(request_of(stamp), (term, owners.completed));
        if *owners.senders.entry(term).or_insert(n) != n {
            self.fail(format!("{}: two nodes replicate writes in one term", self.name(n)));
        }
    }

    /// No write succeeds that was sent after a later owner had completed one.
    pub(crate) fn check_one_owner(&mut self, n: usize, v: VolumeNr, request: u64) {
        let owners = self.owners.entry(v).or_default();
        let Some((term, completed)) = owners.sent.remove(&request) else { return };
        owners.completed = owners.completed.max(term);
        if term < completed && self.is_guaranteed() {
            self.fail(format!("{}: two owners complete writes at the same time", self.name(n)));
        }
    }

    /// A guest that takes over is a new Primary, although it has completed requests before.
    pub(crate) fn is_first_answer_of_owner(&mut self, n: usize, v: VolumeNr) -> bool {
        let roster = self.core(n).filter(|_| self.migrates()).and_then(|c| c.roster(v));
        roster.map(|roster| roster.version.term.promotion).is_some_and(|promotion| {
            std::mem::replace(&mut self.owners.entry(v).or_default().answered, promotion) != promotion
        })
    }

    /// A holder fetches only the space that a resize has added.
    fn block_is_requested(&mut self, n: usize, v: VolumeNr, end: u64) {
        let holds = self.core(n).and_then(|c| c.roster(v)).is_some_and(|r| r.holders.has(node_id(n)));
        if holds && self.owners.get(&v).is_some_and(|owners| end <= owners.first_size) {
            self.fail(format!("{} is a holder, and fetches blocks that no resize has added", self.name(n)));
        }
    }
}
