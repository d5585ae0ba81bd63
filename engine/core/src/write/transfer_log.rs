//! The stream of this node's writes, and the peer-acks that tell who has which of them (`spec/wire-protocol.md` §9.9).
//!
//! Peer-acks go out in the order of the stream. One speaks for all writes up to its position that the same nodes have.

use crate::types::{NodeId, NodeMask, Time};
use palisade_wire::PeerAck;
use std::collections::{BTreeMap, VecDeque};

/// A submitted write.
#[derive(Clone, Copy, Debug)]
struct Entry {
    dagtag: u64,
    sectors: u64,
    /// Set when it is settled everywhere: nodes that have it, and nodes that wait to hear that.
    settled: Option<(NodeMask, NodeMask)>,
}

/// Peer-acks that are still being merged.
#[derive(Clone, Debug, Default)]
struct Batch {
    have: NodeMask,
    sectors: u64,
    /// How far each node that waits has the stream.
    last: BTreeMap<NodeId, u64>,
    since: Option<Time>,
}

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransferLog {
    dagtag: u64,
    entries: VecDeque<Entry>,
    batch: Batch,
}

impl TransferLog {
    /// The position behind the last write.
    pub fn dagtag(&self) -> u64 {
        self.dagtag
    }

    /// Takes a write in; the position behind it.
    pub fn append(&mut self, sectors: u64) -> u64 {
        self.dagtag += sectors;
        self.entries.push_back(Entry { dagtag: self.dagtag, sectors, settled: None });
        self.dagtag
    }

    /// Continues the stream past a position that it has not reached. Returns whether it has moved. It goes past, because equal
    /// positions stand for equal data. It ignores the upper half of the range, so that later writes cannot overflow.
    pub fn skip_past(&mut self, dagtag: u64) -> bool {
        let skips = self.dagtag < dagtag && dagtag < u64::MAX / 2;
        if skips {
            self.dagtag = dagtag + 1;
        }
        skips
    }

    /// Of the oldest write whose peer-ack is not decided.
    pub fn oldest(&self) -> Option<u64> {
        self.entries.front().map(|e| e.dagtag)
    }

    /// These nodes have the write at that position, and those wait to hear it.
    pub fn settled(&mut self, dagtag: u64, have: NodeMask, wait: NodeMask) {
        if let Ok(i) = self.entries.binary_search_by_key(&dagtag, |e| e.dagtag)
            && let Some(e) = self.entries.get_mut(i)
        {
            e.settled = Some((have, wait));
        }
    }

    /// The link to a node is gone: it waits for nothing.
    pub fn link_lost(&mut self, n: NodeId) {
        self.batch.last.remove(&n);
        for (_, wait) in self.entries.iter_mut().filter_map(|e| e.settled.as_mut()) {
            *wait = wait.without(n);
        }
    }

    /// Merges what is settled. Gives the peer-acks that cannot wait: others have the next write, or one speaks for
    /// `window` sectors.
    pub fn advance(&mut self, window: u64, now: Time) -> Vec<(NodeId, PeerAck)> {
        let mut due = Vec::new();
        while let Some((e, (have, wait))) = self.entries.front().and_then(|e| Some((*e, e.settled?))) {
            self.entries.pop_front();
            if self.batch.have != have && !self.batch.last.is_empty() {
                due.extend(self.take_acks());
            }
            let b = &mut self.batch;
            b.have = have;
            b.sectors += e.sectors;
            b.last.extend(wait.iter().map(|n| (n, e.dagtag)));
            if b.since.is_none() && !b.last.is_empty() {
                b.since = Some(now);
            }
            if b.sectors >= window {
                due.extend(self.take_acks());
            }
        }
        due
    }

    /// All peer-acks that can be told.
    pub fn take_acks(&mut self) -> impl Iterator<Item = (NodeId, PeerAck)> + use<> {
        let Batch { have, last, .. } = std::mem::take(&mut self.batch);
        last.into_iter().map(move |(n, dagtag)| (n, PeerAck { mask: have.0, dagtag }))
    }

    /// Since when some node could have heard something.
    pub fn owes_acks_since(&self) -> Option<Time> {
        self.batch.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: u64 = 100;
    const A: NodeMask = NodeMask(1);
    const AB: NodeMask = NodeMask(3);
    const B: NodeId = NodeId::new(1).unwrap();

    fn log(writes: u64) -> TransferLog {
        let mut log = TransferLog::default();
        for i in 1..=writes {
            assert_eq!(log.append(8), i * 8);
        }
        log
    }

    fn acks(acks: impl IntoIterator<Item = (NodeId, PeerAck)>) -> Vec<(u8, u64, u64)> {
        acks.into_iter().map(|(n, a)| (n.get(), a.mask, a.dagtag)).collect()
    }

    #[test]
    fn a_peer_ack_speaks_for_all_writes_before_it() {
        let mut log = log(3);
        log.settled(16, AB, B.mask());
        assert_eq!(acks(log.advance(WINDOW, Time(5))), []);
        assert_eq!((acks(log.take_acks()), log.oldest()), (vec![], Some(8)), "the first write is open");
        log.settled(8, AB, B.mask());
        assert_eq!(acks(log.advance(WINDOW, Time(6))), []);
        assert_eq!((log.owes_acks_since(), log.oldest()), (Some(Time(6)), Some(24)));
        assert_eq!(acks(log.take_acks()), [(1, 3, 16)]);
        assert_eq!(log.owes_acks_since(), None);
    }

    #[test]
    fn writes_that_other_nodes_have_get_a_peer_ack_of_their_own() {
        let mut log = log(3);
        log.settled(8, AB, B.mask());
        log.settled(16, A, B.mask());
        log.settled(24, A, B.mask());
        assert_eq!(acks(log.advance(WINDOW, Time(5))), [(1, 3, 8)]);
        assert_eq!(acks(log.take_acks()), [(1, 1, 24)]);
    }

    #[test]
    fn a_full_window_is_told_at_once() {
        let mut log = log(5);
        (1..=5).for_each(|i| log.settled(i * 8, AB, B.mask()));
        assert_eq!(acks(log.advance(16, Time(5))), [(1, 3, 16), (1, 3, 32)]);
        assert_eq!(acks(log.take_acks()), [(1, 3, 40)]);
    }

    #[test]
    fn the_stream_skips_only_forward_and_not_to_a_position_that_could_overflow() {
        let mut log = log(2);
        assert!(!log.skip_past(16));
        assert!(log.skip_past(100));
        assert!(!log.skip_past(u64::MAX));
        assert!(!log.skip_past(u64::MAX / 2));
        assert_eq!(log.append(8), 109);
    }

    #[test]
    fn who_is_gone_hears_nothing() {
        let mut log = log(2);
        log.settled(8, AB, B.mask());
        log.advance(WINDOW, Time(5));
        log.settled(16, AB, B.mask());
        log.link_lost(B);
        log.advance(WINDOW, Time(6));
        assert_eq!((acks(log.take_acks()), log.oldest()), (vec![], None));
    }
}
