//! Runs the agreement of [`palisade_roster`] for each volume. Where a roster is in force, it alone decides who has quorum,
//! which disks are UpToDate, who resyncs whom, and when a request may start and complete. Generation identifiers are still
//! maintained, for the day when a peer without a roster connects, but nothing is inferred from them.
//!
//! | file | job |
//! | --- | --- |
//! | `agreement`, `peer` | the state |
//! | `mode` | founds the first roster, and dissolves it when it cannot be kept |
//! | `lineage` | refuses a disk of another volume |
//! | `seat` | sends orders and reports |
//! | `vote` | a voter: obeys orders, and stores its record before it answers |
//! | `store` | keeps that record on the disk or in a state file |
//! | `witness` | detects a store that was restored from an older copy |
//! | `fork` | keeps a roster that a restored or forced node has elected from doing harm |
//! | `force` | lets an administrator override the roster |
//! | `lead` | says who leads: the Primary, or a *steward*, a Secondary that leads only while there is something to repair |
//! | `situation` | tells the [`Leader`] what this node knows, and carries out its effects |
//! | `fence` | lets a fence vote for one of two nodes |
//! | `refill` | resyncs a node that is no holder, until it is one |
//! | `catch_up` | resyncs a node that reaches a holder, but no owner |
//! | `commands` | has a holder removed before it is detached, disconnected, outdated or invalidated |
//! | `growth` | makes the holders equal in the space that a resize has added |
//! | `guest`, `host` | forward the requests of a second Primary to the owner |
//! | `sites` | says which nodes are learners, and which options allow a roster |
//! | `learners`, `lag` | feed the replicas of other sites, and measure how far those are behind |
//! | `image` | keeps a learner's last whole image through a resync |
//! | `switch` | moves the roster to another site |
//! | `requests` | holds back reads, writes and flushes that the roster does not allow |
//! | `readers` | holds back a Secondary's reads until the holders agree, and fails them once the data has changed |
//! | `tenure` | tells the next engine of a Primary that is no holder whether the data has changed |
//! | `view` | derives quorum and disk states |
//! | `generation` | maintains the generation identifiers |
//!
//! Orders and reports state a whole situation, not a change. So [`Core::roster_step`] does not depend on which event made it
//! run, and a lost link needs no recovery. A node exchanges them with itself too, without packets.
//!
//! A resync sends the blocks that either side has marked for the other. So **a block in which two disks differ is marked on
//! one of them**. Bits are cleared only by a resync between the two, or when an owner has both current. Where a
//! disk's [`palisade_metadata::Seal`] does not vouch for its marks, it marks everything, and the resync compares digests.

pub(crate) mod agreement;
mod catch_up;
mod commands;
mod fence;
mod force;
mod fork;
mod generation;
mod growth;
mod guest;
mod host;
mod image;
mod lag;
mod lead;
mod learners;
mod lineage;
mod mode;
pub(crate) mod peer;
mod readers;
mod refill;
mod requests;
mod seat;
mod sites;
mod situation;
mod store;
mod switch;
pub(crate) mod tenure;
mod view;
mod vote;
mod witness;

use crate::core::Core;
use crate::core::tags::Todo;
use crate::types::{Time, VolumeNr};
use agreement::Agreement;
pub(crate) use force::Override;
pub(crate) use host::is_of_guest;
pub use lag::Lag;
pub use mode::{DISSOLVED, RosterState};
use palisade_roster::{Effects, Roster};
pub(crate) use requests::Completion;
pub use store::STORE_RETRY;
pub use view::RosterView;
pub use witness::RESTORED;

impl Core {
    /// A core that offers the roster to its peers. Its caller must carry out [`crate::io::Output::StoreVote`], and give
    /// [`crate::io::Command::RestoreVote`] for each new volume.
    #[must_use]
    pub fn with_roster(self) -> Self {
        Self { offers_roster: true, ..self }
    }

    /// Without leases, the core asks the voters before every read, so that reads do not depend on its clock. A new core uses them.
    pub fn use_leases(&mut self, uses_leases: bool) {
        self.uses_leases = uses_leases;
    }

    /// The newest roster that this node knows of, if one is in force.
    #[must_use]
    pub fn roster(&self, v: VolumeNr) -> Option<Roster> {
        self.newest_roster(v).filter(|_| self.roster_decides(v))
    }

    fn agreement(&self, v: VolumeNr) -> Option<&Agreement> {
        self.devs.get(&v).map(|d| &d.agreement)
    }

    fn update_agreement<R>(&mut self, v: VolumeNr, change: impl FnOnce(&mut Agreement) -> R) -> Option<R> {
        self.devs.get_mut(&v).map(|d| change(&mut d.agreement))
    }

    /// Schedules the step.
    pub(crate) fn roster_due(&mut self, v: VolumeNr) {
        if self.offers_roster {
            self.todo(Todo::Roster(v));
        }
    }

    pub(crate) fn rosters_due(&mut self) {
        if self.offers_roster {
            self.vnrs().into_iter().for_each(|v| self.roster_due(v));
        }
    }

    /// Does whatever the present situation calls for.
    pub(crate) fn roster_step(&mut self, v: VolumeNr) {
        let primary = self.is_primary();
        let released = self.update_agreement(v, |a| {
            a.wake = None;
            a.used &= primary;
            !primary && std::mem::take(&mut a.deposed)
        });
        self.tend_store(v);
        self.choose_mode(v);
        if self.roster_in_force(v) {
            self.obey_orders(v);
            self.check_forks(v);
            self.note_decided(v);
            self.tend_resignation(v);
        }
        if self.roster_decides(v) {
            self.rejoin_after_fork(v);
            self.note_invalidations(v);
            self.tend_serials(v);
            self.tend_reading(v);
            self.tend_reads(v);
            self.ping_for_reader(v);
            self.lead(v);
            self.note_decided(v);
            self.tend_rest(v);
            self.expose_generation(v);
            self.note_learner_generations(v);
            self.check_growth(v);
            self.tend_catch_up(v);
            self.resync_as_ordered(v);
            self.note_inconsistency(v);
            self.tend_lag(v);
            self.send_orders(v);
            self.seek_fence(v);
        }
        if self.roster_decides(v) || released == Some(true) {
            self.recalc("roster");
        }
        self.send_reports(v);
        self.todo(Todo::Kick(v));
    }

    /// Whether `time` has come. If not, the step runs again then.
    fn has_come(&mut self, v: VolumeNr, time: Time) -> bool {
        let come = self.now >= time;
        if !come {
            self.update_agreement(v, |a| a.wake = Some(a.wake.map_or(time, |wake| wake.min(time))));
        }
        come
    }

    pub(crate) fn roster_deadline(&self) -> Option<Time> {
        self.devs.values().filter_map(|d| d.agreement.wake).min()
    }

    pub(crate) fn roster_timer(&mut self) {
        if self.roster_deadline().is_some_and(|wake| wake <= self.now) {
            self.rosters_due();
        }
    }

    /// Whether every write so far is settled. If not, the step runs again when one is.
    fn has_settled(&mut self, v: VolumeNr) -> bool {
        let mut effects = Effects::new(self.next_id);
        let settled = effects.has_settled(self.transfer_log.oldest(), self.transfer_log.dagtag());
        self.carry_out(v, effects);
        settled
    }

    /// A write was settled.
    pub(crate) fn roster_log_advanced(&mut self) {
        if std::mem::take(&mut self.roster_awaits_log) {
            self.rosters_due();
        }
    }
}
