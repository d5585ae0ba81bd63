//! Finds the right content of every piece before anything is uploaded, by the rule of a scrub.
//!
//! Each replica has a view of the same moment. All of them read the pieces that may have changed, and only digests cross the
//! network. A replica that fails drops out, unless it is the one that uploads.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, Result};
use palisade_control::{Role, SCRUB_CHUNK};
use palisade_metadata::scrub::{Digest, Record, Report, right_digest};
use palisade_node::backup::catalog::State;
use palisade_node::backup::ledger::{Entry, Known};
use palisade_node::backup::pieces::Pieces;
use palisade_node::backup::proof::{Proof, Verdict};
use palisade_node::backup::record::DiskDamage;
use palisade_node::backup::{Bytes, Task};
use palisade_node::digest;
use palisade_remote::nodes::Nodes;
use palisade_remote::view::View;
use palisade_roster::NodeId;
use palisade_ui::notice;
use palisade_ui::progress::Counter;
use rangemap::RangeSet;
use serde::de::DeserializeOwned;

use crate::volume::compare;

/// Of the volume, for each request that reads no data.
const BATCH_BYTES: u64 = 4 << 30;
/// For each request that does. A session ends only between two requests.
const READ_BYTES: u64 = 128 << 20;

/// Ranges of bytes.
#[derive(Default)]
pub struct Findings {
    pub unproven: RangeSet<u64>,
    pub undecided: RangeSet<u64>,
    /// By node: where its copy is wrong or unreadable, and the backup has that of another node.
    pub wrong: BTreeMap<String, RangeSet<u64>>,
}

/// The replicas that have a view.
pub struct Witnesses<'v> {
    view: &'v View,
    nodes: Nodes,
    /// The one that uploads.
    pub reader: &'v str,
    pub pieces: Pieces,
    /// The bytes that a scrub has left undecided.
    disputed: RangeSet<u64>,
    /// The scrub's list of them is incomplete.
    has_unlisted: bool,
    pub findings: Findings,
}

/// For each node, one value for each piece of a request.
type Answers<T> = BTreeMap<String, Vec<T>>;

impl Findings {
    pub fn disk_damage(&self, time: u64) -> DiskDamage {
        const OFFSETS_MAX: usize = 64;
        let known = self.wrong.iter().map(|(node, ranges)| (node.as_str(), ranges));
        let places =
            known.chain([("an unknown replica", &self.undecided)]).filter(|(_, ranges)| !ranges.is_empty());
        let places = places.map(|(node, ranges)| format!("on {node} in {}", compare::describe(ranges)));
        let offsets = self.wrong.values().flat_map(RangeSet::iter).map(|range| range.start);
        DiskDamage {
            time,
            nodes: self.wrong.keys().cloned().collect(),
            places: Vec::from_iter(places).join(", and "),
            offsets: offsets.take(OFFSETS_MAX).collect(),
        }
    }

    pub fn state(&self) -> State {
        match (self.undecided.is_empty(), self.unproven.is_empty()) {
            (false, _) => State::Undecided,
            (true, false) => State::Unproven,
            (true, true) => State::Good,
        }
    }
}

impl<'v> Witnesses<'v> {
    pub fn new(view: &'v View, nodes: Nodes, reader: &'v str, bytes: u64) -> Self {
        let devices = view.states.iter().flat_map(|(_, state)| &state.devices);
        let scrubs: Vec<_> = devices.filter_map(|device| Some(&device.scrub.as_ref()?.progress)).collect();
        let chunks = scrubs.iter().flat_map(|scrub| &scrub.undecided).filter(|at| **at < bytes);
        Self {
            view,
            nodes,
            reader,
            pieces: Pieces::of(bytes),
            disputed: chunks.map(|at| *at..at + SCRUB_CHUNK).collect(),
            has_unlisted: scrubs.iter().any(|scrub| scrub.unlisted() > 0),
            findings: Findings::default(),
        }
    }

    /// Decides on every piece, and has the replicas store the verdicts.
    pub fn compare(&mut self, is_full: bool) -> Result<()> {
        let counter =
            Counter::start(format!("{}: comparing the replicas", self.view.name()), self.pieces.bytes);
        let (count, step) = (self.pieces.count(), BATCH_BYTES.div_ceil(self.pieces.piece_bytes));
        self.findings = Findings::default();
        for first in (0..count).step_by(step as usize) {
            let verdicts =
                self.decide(first..count.min(first + step), is_full || self.has_unlisted, &counter)?;
            for (verdict, piece) in verdicts.iter().zip(first..) {
                match verdict.proof {
                    Proof::Proven => {}
                    Proof::Unproven => self.findings.unproven.insert(self.pieces.range(piece)),
                    Proof::Undecided => self.findings.undecided.insert(self.pieces.range(piece)),
                }
            }
            self.ask::<()>(Task::Enter { first, verdicts, is_alone: self.nodes.sessions.len() == 1 })?;
        }
        self.ask::<()>(Task::SaveLedger).map(drop)
    }

    /// Whether it has found damage that no scrub has reported.
    pub fn has_new_damage(&self) -> bool {
        let Findings { undecided, wrong, .. } = &self.findings;
        wrong.values().chain([undecided]).flat_map(RangeSet::iter).any(|range| !self.disputed.overlaps(range))
    }

    fn decide(&mut self, batch: Range<u64>, is_full: bool, counter: &Counter) -> Result<Vec<Verdict>> {
        let known: Answers<Known> = self.ask(Task::Recall { pieces: batch.clone() })?;
        let known_of = |piece: u64| column(&known, (piece - batch.start) as usize);
        let (mut verdicts, mut unknown) = (BTreeMap::new(), Vec::new());
        for piece in batch.clone() {
            let must_read = is_full || self.disputed.overlaps(&self.pieces.range(piece));
            match unchanged(&Vec::from_iter(known_of(piece).into_values())).filter(|_| !must_read) {
                Some(verdict) => drop(verdicts.insert(piece, verdict)),
                None => unknown.push(piece),
            }
        }
        for some in unknown.chunks(READ_BYTES.div_ceil(self.pieces.piece_bytes) as usize) {
            let copies: Answers<Option<Digest>> = self.ask(Task::Digest { pieces: some.to_vec() })?;
            for (index, piece) in some.iter().copied().enumerate() {
                verdicts.insert(piece, self.judge(piece, &known_of(piece), &column(&copies, index))?);
                counter.set(self.pieces.range(piece).end);
            }
        }
        Ok(verdicts.into_values().collect())
    }

    fn judge(
        &mut self,
        piece: u64,
        known: &BTreeMap<&str, Known>,
        copies: &BTreeMap<&str, Option<Digest>>,
    ) -> Result<Verdict> {
        let (view, range) = (self.view, self.pieces.range(piece));
        let mut replicas: Vec<_> = view.layout.replicas().collect();
        // If no copy is known to be right, the backup gets what the application reads.
        let is_primary = |host: &str| view.state(host).is_some_and(|state| state.role == Role::Primary);
        replicas.sort_by_key(|member| (!is_primary(&member.host), member.host != self.reader));
        let reports = replicas.iter().filter_map(|member| {
            Some(Report {
                node: NodeId::new(member.id.try_into().ok()?)?,
                digest: copies.get(&*member.host).copied().flatten(),
                record: known.get(&*member.host).map_or(Record::UNKNOWN, |known| Record(known.record)),
            })
        });
        let verdict =
            verdict(&Vec::from_iter(reports), self.disputed.overlaps(&range)).with_context(|| {
                format!("no replica can read '{}' at byte {}; check the disks", view.name(), range.start)
            })?;
        for (node, copy) in copies {
            if *copy != Some(verdict.digest) && verdict.proof != Proof::Undecided {
                self.note_wrong(node, piece);
            }
        }
        Ok(verdict)
    }

    /// Copies a piece to the reader, whose own copy is wrong. Returns whether any other replica has this content.
    pub fn supply(&mut self, piece: u64, wanted: Digest) -> Result<bool> {
        let range = self.pieces.range(piece);
        let others = self.nodes.sessions.iter().filter(|node| node.name != self.reader);
        let mut copies = others.filter_map(|node| {
            let read = |bytes| node.request(&Task::Read { bytes }.into()).ok().map(|Bytes(data)| data);
            Some(digest::split(range.clone(), SCRUB_CHUNK).map(read).collect::<Option<Vec<_>>>()?.concat())
        });
        let Some(data) = copies.find(|data| digest::of(data) == wanted) else { return Ok(false) };
        for part in data.chunks(SCRUB_CHUNK as usize) {
            self.nodes.get(self.reader)?.request::<()>(&Task::Supply(Bytes(part.to_vec())).into())?;
        }
        if !self.findings.undecided.overlaps(&range) {
            self.note_wrong(self.reader, piece);
        }
        Ok(true)
    }

    fn note_wrong(&mut self, node: &str, piece: u64) {
        self.findings.wrong.entry(node.to_owned()).or_default().insert(self.pieces.range(piece));
    }

    fn ask<T: DeserializeOwned + Send>(&mut self, task: Task) -> Result<BTreeMap<String, T>> {
        let mut answers = BTreeMap::new();
        for (node, result) in self.nodes.results(&task.into()) {
            match result {
                Ok(answer) => drop(answers.insert(node, answer)),
                Err(why) if node == self.reader => return Err(why),
                Err(why) => notice(&format!("warning: {why:#}; continuing without this replica")),
            }
        }
        self.nodes = self.nodes.only(|host| answers.contains_key(host));
        Ok(answers)
    }
}

fn column<T: Copy>(answers: &Answers<T>, index: usize) -> BTreeMap<&str, T> {
    answers.iter().filter_map(|(node, values)| Some((&**node, *values.get(index)?))).collect()
}

/// The earlier verdict on a piece, if no replica has a reason to read it again.
fn unchanged(known: &[Known]) -> Option<Verdict> {
    let mut entries = known.iter().map(|one| one.entry).filter(|entry| *entry != Entry::Untracked);
    let verdict = match entries.next().filter(|first| entries.all(|other| other == *first))? {
        Entry::Proven(digest) => Verdict { digest, proof: Proof::Proven },
        Entry::Unproven(digest) if known.len() == 1 => Verdict { digest, proof: Proof::Unproven },
        _ => return None,
    };
    let mut records = known.iter().map(|one| Record(one.record)).filter(|record| record.is_digest());
    records
        .all(|record| verdict.proof == Proof::Proven && record == Record::of(verdict.digest))
        .then_some(verdict)
}

/// The first copy is stored if none is known to be right. `None` if no replica can read the piece.
fn verdict(reports: &[Report], is_disputed: bool) -> Option<Verdict> {
    let mut copies = reports.iter().filter_map(|report| report.digest);
    let Some(digest) = right_digest(reports, None, is_disputed) else {
        return Some(Verdict { digest: copies.next()?, proof: Proof::Undecided });
    };
    let is_recorded = reports.iter().any(|report| report.record == Record::of(digest));
    let is_confirmed = is_recorded || copies.filter(|copy| *copy == digest).count() > 1;
    Some(Verdict { digest, proof: if is_confirmed { Proof::Proven } else { Proof::Unproven } })
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Digest = [10, 10];
    const B: Digest = [11, 11];

    #[test]
    fn a_piece_is_skipped_only_if_no_replica_and_no_record_objects() {
        use palisade_node::backup::ledger::Entry::Changed;
        use palisade_node::backup::ledger::Entry::Proven;
        use palisade_node::backup::ledger::Entry::Unproven;
        use palisade_node::backup::ledger::Entry::Untracked;
        let skipped = |all: &[(Entry, u64)]| {
            let known = all.iter().map(|&(entry, record)| Known { entry, record });
            unchanged(&Vec::from_iter(known)).map(|verdict| verdict.proof)
        };
        assert_eq!(skipped(&[(Untracked, 0), (Proven(A), A[0])]), Some(Proof::Proven));
        assert_eq!(skipped(&[(Unproven(A), 0)]), Some(Proof::Unproven));
        for other in [(Changed, 1), (Proven(B), B[0]), (Untracked, B[0]), (Unproven(A), 0)] {
            assert_eq!(skipped(&[(Proven(A), A[0]), other]), None, "{other:?}");
        }
        assert_eq!(skipped(&[(Unproven(A), 0), (Untracked, 0)]), None);
        assert_eq!(skipped(&[(Untracked, A[0]), (Untracked, A[0])]), None);
    }

    #[test]
    fn a_copy_is_proven_only_by_a_second_one_or_a_record() {
        let judged = |copies: [Option<Digest>; 2], record, is_disputed| {
            let report = |digest| Report { node: NodeId::new(0).unwrap(), digest, record: Record(record) };
            verdict(&copies.map(report), is_disputed).map(|verdict| (verdict.digest, verdict.proof))
        };
        assert_eq!(judged([Some(A), Some(A)], 0, false), Some((A, Proof::Proven)));
        assert_eq!(judged([Some(B), Some(A)], A[0], true), Some((A, Proof::Proven)));
        assert_eq!(judged([None, Some(A)], A[0], false), Some((A, Proof::Proven)));
        assert_eq!(judged([None, Some(A)], 0, false), Some((A, Proof::Unproven)));
        assert_eq!(judged([None, Some(A)], 0, true), Some((A, Proof::Undecided)));
        assert_eq!(judged([Some(B), Some(A)], 0, false), Some((B, Proof::Undecided)));
        assert_eq!(judged([Some(B), Some(B)], A[0], false), Some((B, Proof::Undecided)));
        assert_eq!(judged([None, None], A[0], false), None);
    }
}
