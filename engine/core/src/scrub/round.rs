//! The coordinator's side of the comparison of one chunk: collects the digests, fetches the right copy, and sends it to the
//! other replicas. It sends no repair once a write has touched the chunk.

use super::messages::{Event, Outcome};
use super::state::Round;
use crate::core::Core;
use crate::io::Output;
use crate::types::{NodeId, NodeMask, SECTOR, VolumeNr};
use bytes::Bytes;
use palisade_metadata::scrub::{Record, Report, right_digest};
use palisade_wire::{Scrub, ScrubStep};

impl Core {
    pub(super) fn begin_round(&mut self, v: VolumeNr, chunk: u64, trusted: Option<NodeId>, disputed: bool) {
        let team = self.settled_team(v).filter(|team| team.coordinator == self.me);
        let id = self.id();
        self.update_device(v, |d| d.scrub.round = None);
        let Some((team, range)) = team.zip(self.chunk_range(v, chunk)) else {
            return self.compared(v, Outcome::Interrupted);
        };
        if self.being_written(v, &range) {
            return self.compared(v, Outcome::Busy);
        }
        let len = ((range.end - range.start) * SECTOR) as u32;
        let round = Round {
            packet: Scrub { round: id, sector: range.start, len, ..Scrub::default() },
            written: false,
            replicas: team.replicas,
            trusted,
            disputed,
            awaited: NodeMask::EMPTY,
            reports: Vec::new(),
            repaired: NodeMask::EMPTY,
        };
        self.update_device(v, |d| d.scrub.round = Some(round));
        self.ask_replicas(v, team.replicas, ScrubStep::Examine, &Bytes::new());
    }

    fn round(&mut self, v: VolumeNr) -> Option<&mut Round> {
        self.scrubber(v)?.round.as_mut()
    }

    fn ask_replicas(&mut self, v: VolumeNr, nodes: NodeMask, step: ScrubStep, data: &Bytes) {
        let Some(round) = self.round(v) else { return };
        (round.packet.step, round.awaited) = (step, nodes);
        let packet = round.packet;
        // This node last: its answer may end the round at once.
        for n in nodes.without(self.me).iter().chain(nodes.and(self.me.mask()).iter()) {
            self.scrub_send(n, v, packet, data.clone());
        }
    }

    pub(super) fn replica_answered(&mut self, n: NodeId, v: VolumeNr, answer: Scrub, data: &Bytes) {
        use ScrubStep as S;
        let is_awaited = |round: &&mut Round| round.packet.round == answer.round && round.awaited.has(n);
        let Some(round) = self.round(v).filter(is_awaited) else { return };
        round.awaited = round.awaited.without(n);
        match (round.packet.step, answer.step) {
            // A write that follows the repair is applied after it.
            (S::Repair, step) => {
                if step == S::Repaired {
                    round.repaired = round.repaired.with(n);
                }
                if round.awaited.is_empty() {
                    self.end_round(v, Outcome::Busy);
                }
            }
            (_, step) if step == S::Busy || round.written => self.end_round(v, Outcome::Busy),
            (S::Examine, S::Digest | S::Unreadable) => {
                let digest = (answer.step == S::Digest).then_some(answer.digest);
                round.reports.push(Report { node: n, digest, record: Record(answer.record) });
                if round.awaited.is_empty() {
                    self.judge_chunk(v);
                }
            }
            (S::Fetch, S::Content) if data.len() == round.packet.len as usize => {
                let bad = round.lacking(round.packet.digest);
                self.ask_replicas(v, bad, S::Repair, data);
            }
            _ => self.end_round(v, Outcome::Interrupted),
        }
    }

    /// All replicas have reported.
    fn judge_chunk(&mut self, v: VolumeNr) {
        let me = self.me;
        let Some(round) = self.round(v) else { return };
        let Some(digest) = right_digest(&round.reports, round.trusted, round.disputed) else {
            let copies: Vec<String> = round.reports.iter().map(ToString::to_string).collect();
            let text = format!(
                "Undecided chunk at MiB {}: {}",
                (round.packet.sector * SECTOR) >> 20,
                copies.join("; ")
            );
            self.warn(v, text);
            return self.end_round(v, Outcome::Undecided);
        };
        round.packet.digest = digest;
        let good = round.replicas.and(round.lacking(digest).not());
        match good.iter().min_by_key(|n| *n != me) {
            Some(source) if good != round.replicas => {
                self.ask_replicas(v, source.mask(), ScrubStep::Fetch, &Bytes::new());
            }
            _ => self.end_round(v, Outcome::Equal),
        }
    }

    /// Releases the replicas, and reports the outcome. A repair is reported however the round ends.
    pub(super) fn end_round(&mut self, v: VolumeNr, outcome: Outcome) {
        let Some(round) = self.scrubber(v).and_then(|s| s.round.take()) else { return };
        let step = if outcome == Outcome::Equal { ScrubStep::Record } else { ScrubStep::Release };
        for n in round.replicas.iter() {
            self.scrub_send(n, v, Scrub { step, ..round.packet }, Bytes::new());
        }
        self.compared(v, if round.repaired.is_empty() { outcome } else { Outcome::Repaired(round.repaired) });
    }

    fn compared(&mut self, v: VolumeNr, outcome: Outcome) {
        self.emit(Output::Scrub { vnr: v, event: Event::Compared(outcome) });
    }
}
