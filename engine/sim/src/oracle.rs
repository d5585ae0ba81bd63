//! Judges what front ends see: every completion, flush and read, against the [history](crate::history).
//!
//! With protocol C among engines the oracle is strict: a successful flush covers every write that its Primary completed
//! before, every read counts, and one Primary writes at a time. [`crate::exceptions`] lists everything else.

use crate::disk::to_stamps;
use crate::exceptions::{Excuse, Known};
use crate::history::{Completion, Stale, Verdict, Version};
use crate::known::cause_of_loss;
use crate::node::{Node, Request, RequestKind, VOLUME};
use crate::world::{World, node_id};
use palisade_core::config::{Fencing, QuorumOption};
use palisade_core::io::BlockResult;
use palisade_core::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{DiskState, WireProtocol};

impl World {
    /// Why this cluster may lose even a flushed write in a fail-over.
    pub(crate) fn lossy(&self) -> Option<Excuse> {
        let connections = || self.nodes.iter().flat_map(|n| &n.config.net);
        if connections().any(|c| c.protocol != WireProtocol::C) {
            Some(Excuse::AsynchronousProtocol)
        } else {
            connections().any(|c| c.fencing == Fencing::ResourceOnly).then_some(Excuse::ResourceOnlyFencing)
        }
    }

    /// Why the strict promises do not apply to this cluster.
    pub(crate) fn lenient(&self) -> Option<Excuse> {
        let kernel = self.drbd84 || self.nodes.iter().any(|n| n.config.kernel);
        kernel.then_some(Excuse::KernelPeer).or_else(|| self.lossy())
    }

    pub(crate) fn has_quorum_option(&self) -> bool {
        self.nodes.iter().any(|m| m.config.resource.quorum != QuorumOption::Off)
    }

    /// Records a violation, under the name of the known failure that it shows, if any.
    pub(crate) fn fail_as(&mut self, known: Option<Known>, text: String) {
        match known.filter(|_| self.failure.is_none() && !self.is_guaranteed()) {
            Some(known) => {
                self.tally.failure(known);
                self.known = Some(known);
                self.fail(format!("known failure {}: {text}", <&str>::from(known)));
            }
            None => self.fail(text),
        }
    }

    // ----- answers to front ends -----

    pub(crate) fn block_done(&mut self, n: usize, id: u64, r: &BlockResult) {
        let Some(req) = self.nodes[n].requests.remove(&id) else {
            return self.fail(format!("{}: request {id} was answered twice", self.name(n)));
        };
        let ok = matches!(r, BlockResult::Done | BlockResult::Data(_));
        if !ok {
            self.results.insert(id, false);
        } else if self.nodes[n].front_end && !self.first_answers.contains_key(&req.era) {
            self.first_answers.insert(req.era, self.now);
            self.volumes().for_each(|v| self.note_failover(v));
        } else if self.nodes[n].front_end && self.is_first_answer_of_owner(n, req.vnr) {
            self.note_failover(req.vnr);
        }
        if ok && req.kind != RequestKind::Flush {
            self.check_reader_continues(n, &req);
        }
        match (req.kind, r) {
            (RequestKind::Write { fua }, _) if ok => self.write_completed(n, id, &req, fua),
            // It may be on its way to the other Primary.
            (RequestKind::Write { .. }, _) if self.migrates() => {
                self.histories[usize::from(req.vnr.0)].orphan(id, (req.sector, req.count), self.now);
            }
            (RequestKind::Write { .. }, _) => {
                self.histories[usize::from(req.vnr.0)].fail(id, (req.sector, req.count), self.now);
            }
            (RequestKind::Flush, _) if ok => self.flush_completed(n, &req),
            (RequestKind::Read, BlockResult::Data(data)) => self.read_completed(n, &req, data),
            (RequestKind::Flush | RequestKind::Read, _) => {}
        }
    }

    fn write_completed(&mut self, n: usize, id: u64, req: &Request, fua: bool) {
        let v = req.vnr;
        let superseded = self.lossy().filter(|_| self.eras > req.era);
        let excuse = superseded.or_else(|| self.trusts_the_dead(n));
        let reached = self.core(n).map_or(NodeMask::EMPTY, |c| c.state().connected_mask()).with(node_id(n));
        // What only an Inconsistent disk has is lost with it: a replica that died unnoticed confirmed it from its cache.
        let held = |sector: u64, stamp: u64| {
            let holds =
                |m: &Node| m.disk(v) > DiskState::Inconsistent && m.joined && m.drive(v).has(sector, stamp);
            stamp == 0 || self.nodes.iter().any(holds)
        };
        let how = Completion { fua, reached, excuse };
        self.histories[usize::from(v.0)].complete(id, (req.sector, req.count), self.now, how, held);
        self.counts.0 += 1;
        // A replica may have acknowledged it from a cache that is gone by now.
        let is_current = |m: &Node| m.disk(v) == DiskState::UpToDate && (m.joined || self.is_guaranteed());
        let is_gone =
            reached.iter().any(|m| self.core(m.idx()).is_none()) || !self.nodes.iter().any(is_current);
        if is_gone {
            self.lost_a_copy(NodeMask::EMPTY);
        }
        if fua {
            self.check_holders(v);
        }
        if self.migrates() {
            self.check_one_owner(n, v, id);
        } else if excuse.is_none() {
            self.check_one_writer(n, req);
        }
    }

    fn flush_completed(&mut self, n: usize, req: &Request) {
        if self.trusts_the_dead(n).is_some() {
            return;
        }
        let (strict, node) = (self.lenient().is_none(), &self.nodes[n]);
        // Writes of an earlier Primary may have been lost in the fail-over; those that survived it are covered.
        let survived = |sector: u64, w: &Version| {
            w.stamp != 0
                && node.disk(req.vnr) == DiskState::UpToDate
                && node.drive(req.vnr).has(sector, w.stamp)
        };
        let vouches = |sector: u64, w: &Version| strict && (w.era == req.era || survived(sector, w));
        // A Primary that has nothing left to flush asks no peer, so it may not know yet that it was replaced.
        let began = self.first_answers.get(&req.era).filter(|_| self.is_guaranteed());
        let successors = self.first_answers.iter().filter(|(_, at)| began.is_some_and(|began| *at > began));
        self.histories[usize::from(req.vnr.0)].flushed(
            (req.issued, self.now),
            &successors.map(|(era, _)| *era).collect::<Vec<_>>(),
            node.served_without_disk.then_some(req.era),
            vouches,
        );
        self.check_holders(req.vnr);
    }

    fn read_completed(&mut self, n: usize, req: &Request, data: &[u8]) {
        self.counts.1 += 1;
        let Some(stamps) = to_stamps(data).filter(|s| s.len() as u64 == req.count) else {
            return self.fail(format!(
                "{}: a read of sector {} returned damaged data",
                self.name(n),
                req.sector
            ));
        };
        self.check_read_is_final(n, req, &stamps);
        for (sector, stamp) in (req.sector..).zip(stamps) {
            match self.history(req.vnr).check(sector, stamp, req.issued, self.now) {
                Verdict::Right => {}
                Verdict::Excused(excuse) => self.tally.excuse(excuse),
                Verdict::Wrong(stale) => self.stale_read(n, req, (sector, stamp), &stale),
            }
        }
    }

    fn stale_read(&mut self, n: usize, req: &Request, found: (u64, u64), stale: &Stale) {
        let deposed = self.nodes.iter().any(|m| m.era > req.era) || self.is_deserted(n);
        if let Some(excuse) = self.reads_excused.or(self.lenient().filter(|_| deposed)) {
            self.tally.excuse(excuse);
        } else if self.misses_lost_cache(n, req.vnr, stale) {
            self.tally.excuse(Excuse::UnflushedWrite);
        } else if self.is_guaranteed() || !self.reads_while_cut_off(n, req, found, stale) {
            let known = self.was_resynced_as_deposed(n).or_else(|| cause_of_loss(stale));
            self.fail_as(known, format!("{}: wrong data read: {}", self.name(n), stale.text));
        } else if self.nodes[n].front_end || self.has_quorum_option() {
            // The stored data is intact, so the run continues.
            self.tally.failure(Known::DeposedPrimaryRead);
        } else {
            self.tally.excuse(Excuse::ReaderWithoutQuorum);
        }
    }

    /// At most one Primary writes: terms do not interleave. What was issued before the successor began may complete
    /// later, once every replica that missed it is known to be lost.
    fn check_one_writer(&mut self, n: usize, req: &Request) {
        if self.writer.0 == req.era {
            return;
        }
        // Under the guarantee a term begins with its election, which may be long after the promotion.
        let had_begun =
            !self.is_guaranteed() || self.first_answers.get(&req.era).is_some_and(|at| *at <= self.writer.1);
        let (has_written, is_older) = (self.past_writers.contains(&req.era), req.era < self.writer.0);
        // A predecessor may get the answers to its only writes when a link works again.
        if (has_written || is_older) && req.issued < self.writer.1 {
            return;
        }
        if has_written || is_older && had_begun {
            match self.writers_excused {
                Some(excuse) => self.tally.excuse(excuse),
                None => {
                    let text = format!("{}: two Primaries complete writes at the same time", self.name(n));
                    self.fail_as(
                        self.was_resynced_as_deposed(n).or_else(|| self.counts_a_missing_disk(n, req.vnr)),
                        text,
                    );
                }
            }
        }
        self.past_writers.insert(self.writer.0);
        self.writer = (req.era, self.now);
    }

    // ----- what changes the promises -----

    /// The node has become Primary.
    pub(crate) fn promoted(&mut self, n: usize) {
        // The predecessor may have completed what only it has, and continues to.
        if (0..self.nodes.len()).any(|m| m != n && self.nodes[m].front_end) {
            self.give_up_writes();
        }
        if self.replaces_unnoticed(n) {
            self.writers_excused.get_or_insert(Excuse::KernelPeer);
        }
        if std::mem::take(&mut self.nodes[n].promotion_splits) {
            self.excuse_split_brain(Excuse::Unprotected);
        }
        self.volumes().for_each(|v| self.check_holders(v));
        let era = self.nodes[n].era;
        self.nodes[n].readings.retain(|_, reading| reading.era == era);
        self.eras += 1;
        self.nodes[n].era = self.eras;
    }

    /// From here on two sides may have data of their own.
    pub(crate) fn excuse_split_brain(&mut self, excuse: Excuse) {
        self.reads_excused.get_or_insert(excuse);
        self.writers_excused.get_or_insert(excuse);
    }

    /// A fail-over in a [lossy](Self::lossy) cluster: no write so far is certain.
    pub(crate) fn give_up_writes(&mut self) {
        if let Some(excuse) = self.lossy() {
            self.histories.iter_mut().for_each(|history| history.excuse(excuse, |_, _| true));
        }
    }

    /// The core has released a disk.
    pub(crate) fn disk_released(&mut self, n: usize, v: VolumeNr) {
        self.lost_a_copy(self.left_behind(n));
        self.note_missing_disk(n, v);
        if let Some(excuse) = self.lenient()
            && self.nodes[n].drive(v).failing.data
            && self.is_last_copy(n, v)
        {
            self.reads_excused.get_or_insert(excuse);
        }
    }

    /// The disk is about to be replaced by a blank one.
    pub(crate) fn disk_discarded(&mut self, n: usize, v: VolumeNr) {
        self.check_holders(v);
        let nodes = &self.nodes;
        // Zeroes have no number: a disk that lacks other writes may have them from before.
        let complete: Vec<bool> = (0..nodes.len()).map(|m| self.stale_in(m, v).is_none()).collect();
        let elsewhere = |sector: u64, stamp: u64| {
            let has = |m: usize| nodes[m].drive(v).has(sector, stamp) && (stamp != 0 || complete[m]);
            (0..nodes.len()).any(|m| m != n && has(m))
        };
        // Where the disk is unique, so are the writes that led to its content.
        let unique = |sector: u64| {
            nodes[n].drive(v).data.current.get(sector as usize).is_some_and(|own| !elsewhere(sector, *own))
        };
        let only_here = |sector: u64, stamp: u64| unique(sector) && !elsewhere(sector, stamp);
        self.histories[usize::from(v.0)].excuse(Excuse::LastCopyReplaced, only_here);
    }

    /// The disk has completed writes that no other disk has.
    fn is_last_copy(&self, n: usize, v: VolumeNr) -> bool {
        let elsewhere = |sector: u64, stamp: u64| {
            self.nodes.iter().enumerate().any(|(i, m)| i != n && m.drive(v).has(sector, stamp))
        };
        !self.history(v).all_held(elsewhere)
    }

    /// An administrator chose a side: its data counts from here on.
    pub fn start_over(&mut self, n: usize) {
        self.volumes().for_each(|v| self.start_volume_over(n, v));
    }

    pub(crate) fn start_volume_over(&mut self, n: usize, v: VolumeNr) {
        if self.stale_in(n, v).is_some() {
            self.tally.excuse(self.writers_excused.unwrap_or(Excuse::DiscardedByAdministrator));
        }
        // A learner that is forced during a resync returns to its image.
        let drive = self.nodes[n].drive(v);
        let image = drive.image.as_ref().filter(|_| self.nodes[n].disk(v) == DiskState::Inconsistent);
        let data = image.map_or(&drive.data.current, |(_, image)| image);
        self.histories[usize::from(v.0)].start_over(data, self.now);
        // An Inconsistent disk may have returned to the size from before a resize.
        if self.nodes[n].disk(v) == DiskState::Inconsistent {
            self.histories[usize::from(v.0)].truncate(self.nodes[n].drive(v).size / 512);
        }
        self.past_writers.clear();
        self.writer = (0, 0);
    }

    pub(crate) fn stale_in(&self, n: usize, v: VolumeNr) -> Option<Stale> {
        self.history(v).first_stale(&self.nodes[n].drive(v).data.current, self.now)
    }

    /// The first write that the disks of a node lack without an excuse.
    pub(crate) fn first_stale(&self, n: usize) -> Option<Stale> {
        self.volumes().find_map(|v| self.stale_in(n, v))
    }

    /// Whether a node has every completed write that is certain.
    #[must_use]
    pub fn has_everything(&self, n: usize) -> bool {
        self.first_stale(n).is_none()
    }

    // ----- clusters that are not strict -----

    /// All peers have lost the node, which has not noticed.
    fn is_deserted(&self, n: usize) -> bool {
        self.core(n).is_some_and(|own| {
            let peers = own.state().connected_mask();
            let sees = |m: NodeId| self.core(m.idx()).is_some_and(|c| c.state().connected(node_id(n)));
            !peers.is_empty() && !peers.iter().any(sees)
        })
    }

    /// A kernel without a disk completes what a lost peer did not confirm on the word of the others, even if they have lost
    /// power since. With protocols A and B so does an engine (`docs/limits.md`).
    fn trusts_the_dead(&self, n: usize) -> Option<Excuse> {
        let up_to_date = |m: &Node| m.disk(VOLUME) == DiskState::UpToDate;
        let node = &self.nodes[n];
        // It does not ping its peers first, either.
        if node.config.kernel
            && (self.is_deserted(n) || !self.nodes.iter().any(|m| m.joined && up_to_date(m)))
        {
            return Some(Excuse::KernelPeer);
        }
        let asynchronous = node.config.net.iter().any(|c| c.protocol != WireProtocol::C);
        (asynchronous && !up_to_date(node)).then_some(Excuse::AsynchronousProtocol)
    }

    /// A kernel that takes over from a Primary without a disk may start no new generation. The other Primary resumes when it
    /// returns, as if there had been no writes (`docs/kernels.md`).
    fn replaces_unnoticed(&self, n: usize) -> bool {
        let without = |m: &Node, worst| m.front_end && m.disk(VOLUME) <= worst;
        // Nor does a kernel with an Inconsistent disk check whether the data that it read from peers has changed.
        let (kernel, worst) = (self.nodes[n].config.kernel, DiskState::Inconsistent);
        let returns =
            |m: &Node| kernel && without(m, DiskState::Diskless) || m.config.kernel && without(m, worst);
        self.nodes.iter().enumerate().any(|(i, m)| i != n && returns(m))
    }
}
