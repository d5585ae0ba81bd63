//! Scrubs of a node's only volume, and damage for them to find.

use super::{Cluster, LIMIT, Node, until};
use palisade_control::{Command, ScrubAction, ScrubProgress, ScrubStatus};
use palisade_testing::Wait;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// A busy chunk gets 8 attempts, each with a pause of up to 5 s.
const PAUSES_MAX: Duration = Duration::from_secs(40);

impl Node {
    pub fn scrub_status(&mut self) -> ScrubStatus {
        *self.status().devices.remove(0).scrub.unwrap()
    }

    pub fn scrub_command(&self, action: ScrubAction) -> Command {
        Command::Scrub { minor: self.minor, action }
    }

    pub fn order_scrub(&mut self, action: ScrubAction) {
        until("all replicas", || self.scrub_status().obstacle.is_none().then_some(()));
        self.ok(self.scrub_command(action));
    }

    /// Only each chunk has a timeout: a scrub yields to writes, so the load decides how long all of it takes.
    pub fn await_scrub(&mut self) -> ScrubProgress {
        let mut progress = self.scrub_status().progress;
        let position =
            |p: &ScrubProgress| p.resolving.as_ref().or(p.running.as_ref()).map(|pass| pass.position);
        while let before @ Some(_) = position(&progress) {
            progress = Wait::every_ms(LIMIT + PAUSES_MAX, 20).until_some("progress of the scrub", || {
                Some(self.scrub_status().progress).filter(|now| position(now) != before)
            });
        }
        progress
    }

    pub fn scrub(&mut self) -> ScrubProgress {
        self.order_scrub(ScrubAction::Start);
        self.await_scrub()
    }

    /// Inverts a byte of the disk without the engine's knowledge.
    pub fn flip(&self, position: u64) {
        let disk = File::options().read(true).write(true).open(&self.disk).unwrap();
        let mut byte = [0];
        disk.read_exact_at(&mut byte, position).unwrap();
        disk.write_all_at(&[!byte[0]], position).unwrap();
        disk.sync_all().unwrap();
    }

    /// The start of the disk.
    pub fn stored(&self, len: usize) -> Vec<u8> {
        let mut data = vec![0; len];
        File::open(&self.disk).unwrap().read_exact_at(&mut data, 0).unwrap();
        data
    }
}

impl Cluster {
    /// Writes the start of the volume on node 0.
    pub fn fill(&self, content: &[u8]) {
        let mut nbd = self.nodes[0].nbd();
        for (index, piece) in (0..).zip(content.chunks(1 << 20)) {
            nbd.write(index << 20, piece).unwrap();
        }
        nbd.flush().unwrap();
    }
}
