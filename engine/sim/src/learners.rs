//! Asynchronous replicas: their images, and the check that those are crash-consistent.

use crate::world::{MS, SECOND, What, World, node_id};
use palisade_core::io::{HandlerId, ImageTask};
use palisade_core::types::{NodeMask, VolumeNr};
use palisade_wire::enums::DiskState;

/// How long after a write a learner may still pass for UpToDate without it.
const LAG_NS: u64 = SECOND;

impl World {
    pub(crate) fn site_of(&self, n: usize) -> NodeMask {
        (0..self.nodes.len())
            .filter(|m| self.nodes[*m].config.site == self.nodes[n].config.site)
            .map(node_id)
            .collect()
    }

    /// No node of its site is a holder, as far as the node knows.
    pub(crate) fn is_learner(&self, n: usize, v: VolumeNr) -> bool {
        self.nodes.iter().any(|node| node.config.site != 0)
            && self
                .core(n)
                .and_then(|c| c.roster(v))
                .is_some_and(|r| r.holders.and(self.site_of(n)).is_empty())
    }

    /// The marks that say what this learner lacks may be on their way.
    pub(crate) fn may_lag(&self, n: usize, v: VolumeNr) -> bool {
        self.is_learner(n, v) && self.history(v).is_written_after(self.now.saturating_sub(LAG_NS))
    }

    pub(crate) fn run_image_task(&mut self, n: usize, id: HandlerId, v: VolumeNr, task: ImageTask) {
        self.check_image(n);
        let image_id = self.core(n).and_then(|c| c.image_id(v));
        let drive = self.nodes[n].drive_mut(v);
        match (task, &drive.image) {
            (ImageTask::Keep, _) => drive.image = image_id.map(|id| (id, drive.data.current.clone())),
            (ImageTask::Restore, Some((_, image))) => drive.data.write(0, image, true),
            (ImageTask::Restore, None) => {}
        }
        let (life, at) = (self.nodes[n].life, self.now + self.delay((MS, 10 * MS)));
        self.schedule(at, What::Handler { node: n, life, id: id.0, exit: Some(0) });
    }

    /// A learner's disk is crash-consistent unless it is Inconsistent.
    pub(crate) fn check_image(&mut self, n: usize) {
        for v in self.volumes() {
            if self.nodes[n].drive(v).image.is_some() && self.nodes[n].disk(v) >= DiskState::Inconsistent {
                let wanted = self.core(n).and_then(|c| c.image_id(v));
                self.nodes[n].drive_mut(v).image.take_if(|(id, _)| Some(*id) != wanted);
            }
            if self.is_guaranteed()
                && self.is_learner(n, v)
                && self.nodes[n].disk(v) > DiskState::Inconsistent
                && let Some(gap) = self.history(v).first_gap(&self.nodes[n].drive(v).data.current)
            {
                self.fail(format!("{}: the image is not crash-consistent: {}", self.name(n), gap.text));
            }
        }
    }
}
