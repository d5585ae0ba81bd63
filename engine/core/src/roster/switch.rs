//! The promotion of a learner, which moves the roster to its site.
//!
//! A planned switch consists of ordinary proposals. The learner *applies*, and a steward makes it a voter and a holder. Each owner
//! removes the holders and voters of other sites, so the next one completes the switch or undoes it.
//!
//! A forced promotion returns to the last whole image, and [begins an epoch](super::force).

use super::agreement::Rollback;
use crate::core::Core;
use crate::twopc::state::{Change, Operation};
use crate::types::{NodeMask, VolumeNr};
use palisade_roster::Roster;
use palisade_wire::ReportFlags;

impl Core {
    // ----- the learner -----

    /// See [`ReportFlags::APPLIES`].
    pub(super) fn applies(&self) -> bool {
        !self.remote().is_empty()
            && self.operations.iter().any(|op| matches!(op.change, Change::Promote { .. }))
            && self.devs.values().all(|d| d.ldev.is_some())
    }

    fn can_take_over(&self) -> bool {
        self.devs.keys().copied().all(|v| {
            self.attached(v).is_some()
                && self.is_unused(v)
                && self.roster(v).is_some_and(|roster| self.has_electors(v, roster))
        })
    }

    pub(super) fn is_unused(&self, v: VolumeNr) -> bool {
        let sees_primary = |n| self.reports(n, v, ReportFlags::SEES_PRIMARY);
        !self.sees_primary() && !self.st.connected_mask().iter().any(sees_primary)
    }

    /// Whether a promotion has to wait until this node is a holder. If it is forced and no other site can serve, this begins an
    /// epoch.
    pub(crate) fn awaits_site_switch(&mut self, op: &Operation) -> bool {
        let mut volumes = self.vnrs();
        volumes.retain(|v| self.is_learner(self.me, *v));
        let has_begun = self.is_rolling_back();
        let has_time = self.now.since(op.started) < self.cfg.resource.twopc_timeout;
        if volumes.is_empty() && !has_begun {
            let is_pending = |r: Roster| !r.decided && !r.holders.and(self.remote()).is_empty();
            let is_led = |v| self.leader(v).is_some() && self.roster(v).is_some_and(is_pending);
            return has_time && self.has_sites() && self.devs.keys().copied().any(is_led);
        }
        if !has_begun && (self.can_take_over() || !volumes.iter().all(|v| self.vote_is_stored(*v))) {
            return has_time;
        }
        let can_force = |v: &VolumeNr| {
            self.has_disk(&self.st, self.me, *v) && self.is_unused(*v) && self.overridden(*v).is_some()
        };
        op.force && (has_begun || volumes.iter().all(can_force)) && self.force_switch(&volumes)
    }

    /// Returns false if it has failed.
    fn force_switch(&mut self, volumes: &[VolumeNr]) -> bool {
        if !self.is_rolling_back() {
            self.listeners()
                .iter()
                .for_each(|n| self.connect_anew(n, "this node is being promoted by force"));
        }
        let results: Vec<_> = volumes.iter().map(|v| self.roll_back(*v)).collect();
        if results.contains(&None) {
            return true;
        }
        self.devs.iter_mut().for_each(|(_, d)| d.agreement.rollback = Rollback::Idle);
        let is_whole = !results.contains(&Some(false));
        for v in volumes.iter().copied().filter(|_| is_whole) {
            self.warn(v, "this asynchronous replica continues without the writes that it has not received");
            self.begin_epoch(v, NodeMask::EMPTY);
        }
        is_whole
    }

    // ----- the steward -----

    /// The node of another site that asks for the roster, and may have it.
    pub(super) fn applicant(&self, v: VolumeNr) -> NodeMask {
        let applies = |n: &_| self.reports(*n, v, ReportFlags::APPLIES) && self.is_unused(v);
        let remote = self.remote().and(self.st.connected_mask());
        remote
            .iter()
            .find(applies)
            .filter(|n| !self.applies() || *n < self.me && self.learns_any())
            .into_iter()
            .collect()
    }

    /// The nodes of other sites, which are to be neither holders nor voters.
    pub(super) fn outsiders(&self, v: VolumeNr) -> NodeMask {
        let takes_over = |n| self.reports(n, v, ReportFlags::APPLIES) || self.st.primary_peers().has(n);
        self.remote().filter(|n| self.is_primary() || !takes_over(n))
    }
}
