//! What uses the volumes during a plan: bursts of requests on a Primary, readers on Secondaries, and a manager.

use super::Run;
use crate::rng::Rng;
use crate::world::{FrontOp, MS, US};
use palisade_core::types::VolumeNr;
use palisade_wire::enums::Role;

/// Requests of one front end in progress at most.
const REQUESTS_MAX: usize = 64;
/// Most requests go to this many sectors at the start, so that they meet.
const HOT_SECTORS: u64 = 64;
/// Time between two turns of the manager and the readers.
const TICK: u64 = 700 * MS;

/// A burst of requests.
#[derive(Clone)]
pub(super) struct Load {
    /// When the next one is due.
    next: u64,
    left: u32,
    /// Longest pause between two.
    gap: u64,
    rng: Rng,
}

impl Load {
    pub(super) fn new(now: u64, count: u32, gap: u64, seed: u64) -> Self {
        Self { next: now, left: count, gap, rng: Rng::new(seed) }
    }
}

impl Run<'_> {
    /// When [`Self::run_clients`] has work next.
    pub(super) fn clients_due(&self) -> Option<u64> {
        let tick = (!self.plan.managed.is_empty()).then_some(self.tick);
        self.loads.iter().map(|load| load.next).chain(tick).min()
    }

    pub(super) fn run_clients(&mut self) {
        let now = self.w.now;
        if !self.plan.managed.is_empty() && self.tick <= now {
            self.tick = now + TICK;
            self.promote_managed();
            self.loads.push(Load::new(now, 4, 500 * US, self.plan.seed ^ now));
            self.close_readers();
            (0..self.count()).for_each(|n| self.read_as_reader(n));
        }
        let mut loads = std::mem::take(&mut self.loads);
        for load in loads.iter_mut().filter(|load| load.next <= now) {
            load.left -= 1;
            load.next = now + load.rng.below(load.gap);
            self.issue_request(&mut load.rng);
        }
        loads.retain(|load| load.left > 0);
        self.loads = loads;
    }

    /// Issues one request on any Primary.
    fn issue_request(&mut self, rng: &mut Rng) {
        let primaries = self.w.primaries();
        let Some(n) = primaries.get(rng.below(primaries.len() as u64) as usize).copied() else { return };
        let volumes = self.w.histories.len() as u64;
        let vnr = VolumeNr(if volumes > 1 { rng.below(volumes) as u16 } else { 0 });
        let sectors = self.w.nodes[n].drive(vnr).size / 512;
        if self.w.nodes[n].requests.len() >= REQUESTS_MAX || sectors < HOT_SECTORS {
            return;
        }
        let area = if rng.chance(70) { HOT_SECTORS } else { sectors - 32 };
        let sector = rng.below(area);
        let count = [1, 8, 8, 16, 3][rng.below(5) as usize];
        let op = match rng.below(100) {
            0..=59 => FrontOp::Write { sector, count, fua: rng.chance(10) },
            60..=84 => FrontOp::Read { sector, count },
            85..=89 => FrontOp::Zero { sector, count, discard: rng.chance(50) },
            _ => FrontOp::Flush,
        };
        if self.w.nodes[n].openers == 0 {
            self.w.openers(n, 1);
        }
        self.w.request(n, vnr, op);
        // A grant lasts only while reads keep coming.
        if !self.w.nodes[n].config.bypass.is_never() {
            let sector = self.w.rng.below(HOT_SECTORS);
            self.w.request(n, vnr, FrontOp::Read { sector, count: 8 });
        }
    }

    /// Each node acts on what its own engine shows, like a promoter: it tries a promotion if it sees no Primary, and its
    /// client exits after a forced demotion.
    pub(super) fn promote_managed(&mut self) {
        // Each tick starts with another node.
        let first = (self.w.now / TICK) as usize;
        for i in 0..self.plan.managed.len() {
            let n = self.plan.managed[(first + i) % self.plan.managed.len()];
            let Some(s) = self.w.core(n).map(palisade_core::Core::state).filter(|s| s.role != Role::Primary)
            else {
                continue;
            };
            let promotes = s.primary_peers().is_empty() && !self.is_promoting(n);
            if self.w.nodes[n].openers > 0 {
                self.w.openers(n, 0);
            }
            if promotes {
                self.promote(n);
            }
        }
    }

    pub(super) fn open_reader(&mut self, n: usize) {
        self.closing.remove(&n);
        let node = &self.w.nodes[n];
        if node.core.is_some() && !node.front_end && node.openers == 0 && self.w.open_to_read(n).is_ok() {
            self.read_as_reader(n);
        }
    }

    fn read_as_reader(&mut self, n: usize) {
        if self.w.nodes[n].reader && self.w.nodes[n].requests.is_empty() {
            for vnr in self.w.volumes() {
                self.w.request(n, vnr, FrontOp::Read { sector: 0, count: HOT_SECTORS });
            }
        }
    }

    /// A process cannot exit while its read is in flight.
    pub(super) fn close_readers(&mut self) {
        for n in self.closing.clone() {
            if self.w.nodes[n].reader && self.w.nodes[n].requests.is_empty() {
                self.w.openers(n, 0);
            }
        }
    }
}
