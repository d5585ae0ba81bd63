//! Founds and dissolves the roster, as [`Mode`] says.
//!
//! A roster is founded when all nodes are connected, and either equal or being filled from the only copy. It is dissolved when
//! one of them cannot keep it: a kernel or an older engine, or options that rule it out. The generation identifiers then
//! decide until all are equal again. Until then the disk remembers the dissolution, because it may hold flushed writes that
//! a forced replica lacks: quorum does not resolve a split brain against either of them.

use super::RosterView;
use super::agreement::Agreement;
use super::learners::DRAIN_TIMEOUT;
use crate::config::QuorumOption;
use crate::connection::Connection;
use crate::core::Core;
use crate::device::Device;
use crate::state::is_target;
use crate::tables::uuid::same;
use crate::twopc::state::Change;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_metadata::Version;
use palisade_roster::{
    Ancestry, Cause, Mode, Progress, Roster, Stance, Term, Transition, Voter, wanted_voters,
};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{ReportFlags, RosterAnnex, RosterReport};
use std::fmt::Display;
use std::time::Duration;

/// Begins the log line that says why a roster was dissolved.
pub const DISSOLVED: &str = "the roster is not in force until all replicas are back in sync";
/// Between a dissolution and the next founding, so that the nodes do not chase each other's reports.
const FOUNDING_PAUSE: Duration = Duration::from_secs(1);
/// Requests wait while a roster is founded.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(10);
/// After a state file could not take the first roster.
const FOUNDING_RETRY: Duration = Duration::from_secs(300);
/// Between the commands with which `drbdadm adjust` deletes a peer and creates another.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether a volume has a roster, and if not, why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RosterState {
    /// It decides.
    InForce(RosterView),
    /// The options rule it out.
    UnsuitableOptions,
    /// The metadata is v08, which has no place for it.
    UnsuitableMetadata,
    /// A connected peer does not offer it.
    UnsuitablePeer(NodeId),
    /// It is founded when all nodes are connected and all replicas are equal.
    Waiting,
}

fn flags_of(stance: Stance) -> ReportFlags {
    match stance {
        Stance::Unknown => ReportFlags::empty(),
        Stance::Off { ready: false } => ReportFlags::OFF,
        Stance::Off { ready: true } => ReportFlags::OFF | ReportFlags::READY,
        Stance::Dissolves => ReportFlags::OFF | ReportFlags::DISSOLVES,
        Stance::InForce { founds: false } => ReportFlags::IN_FORCE,
        Stance::InForce { founds: true } => ReportFlags::IN_FORCE | ReportFlags::FOUNDS,
    }
}

fn stance_of(flags: ReportFlags) -> Stance {
    let has = |flag| flags.contains(flag);
    if has(ReportFlags::OFF | ReportFlags::DISSOLVES) {
        Stance::Dissolves
    } else if has(ReportFlags::OFF) {
        Stance::Off { ready: has(ReportFlags::READY) }
    } else if has(ReportFlags::IN_FORCE) {
        Stance::InForce { founds: has(ReportFlags::FOUNDS) }
    } else {
        Stance::Unknown
    }
}

impl Core {
    /// `None` if this core does not offer the roster.
    pub(crate) fn roster_state(&self, v: VolumeNr) -> Option<RosterState> {
        self.offers_roster.then(|| {
            let lacks = |c: &&Connection| self.st.connected(c.peer) && !c.link.roster;
            match self.conns.values().find(lacks) {
                _ if self.roster_decides(v) => RosterState::InForce(self.roster_view(v)),
                _ if !self.options_allow_roster(v) => RosterState::UnsuitableOptions,
                _ if !self.metadata_allows_roster(v) => RosterState::UnsuitableMetadata,
                Some(c) => RosterState::UnsuitablePeer(c.peer),
                None => RosterState::Waiting,
            }
        })
    }

    /// The generation identifiers decide nothing.
    pub(super) fn roster_in_force(&self, v: VolumeNr) -> bool {
        self.agreement(v).is_some_and(Agreement::is_in_force)
    }

    /// The command that has dissolved the roster, perhaps on another node, may be about to say whose data counts.
    pub(crate) fn roster_was_just_dissolved(&self, v: VolumeNr) -> bool {
        self.agreement(v).is_some_and(|a| a.mode == Mode::Off && self.now < a.pause_until)
    }

    pub(crate) fn vnrs_without_roster(&self) -> Vec<VolumeNr> {
        self.devs.iter().filter(|(_, d)| !d.agreement.is_in_force()).map(|(v, _)| *v).collect()
    }

    /// In force, and the founding is complete.
    pub(crate) fn roster_decides(&self, v: VolumeNr) -> bool {
        self.mode(v) == Mode::InForce
    }

    pub(super) fn mode(&self, v: VolumeNr) -> Mode {
        self.agreement(v).map_or(Mode::Off, |a| a.mode)
    }

    pub(super) fn set_mode(&mut self, v: VolumeNr, mode: Mode) {
        self.update_agreement(v, |a| a.mode = mode);
    }

    /// What a report says of the mode.
    pub(super) fn mode_flags(&self, v: VolumeNr) -> ReportFlags {
        flags_of(self.mode(v).stance(self.stored_voter(v).0.is_some(), || self.is_ready_for_roster(v)))
    }

    /// A disk or a state file was opened. `has_data`: without a record, it has been used without a roster.
    pub(super) fn mode_from_store(&mut self, v: VolumeNr, has_record: bool, has_data: bool) {
        self.change_mode(v, self.mode(v).after_opening(has_record, has_data), None);
        self.check_lineage(v);
    }

    /// What a peer's report means for the mode.
    pub(super) fn mode_from_report(&mut self, n: NodeId, v: VolumeNr, report: &RosterReport) {
        let (connects, first) = (self.st.repl(n, v) < ReplState::Established, report.voter.roster());
        let fits = |(first, holders): (Roster, NodeMask)| holders.and(first.voters) == first.holders;
        let accepts = || {
            !self.is_primary()
                && self.is_ready_for_roster(v)
                && first.zip(self.first_holders(v)).is_some_and(fits)
        };
        let transition = self.mode(v).after_report(stance_of(report.flags), connects, accepts);
        if transition.is_some() && self.roster_decides(v) && !connects {
            self.disclaim_generation(n, v);
        }
        self.change_mode(v, transition, first);
    }

    /// `first`: the roster that a peer offers.
    pub(super) fn change_mode(&mut self, v: VolumeNr, transition: Option<Transition>, first: Option<Roster>) {
        match transition {
            None => {}
            Some(Transition::Join) => self.set_mode(v, Mode::InForce),
            Some(Transition::Accept) => {
                if let Some(first) = first {
                    self.found_roster(v, first, false);
                }
            }
            Some(Transition::Decline) => self.announce_dissolution(v),
            Some(Transition::Dissolve(cause)) => self.dissolve_roster(v, cause),
        }
    }

    /// Founds or dissolves the roster, if that is due.
    pub(super) fn choose_mode(&mut self, v: VolumeNr) {
        let has_data = self.devs.get(&v).is_some_and(|d| d.ldev.is_some() && !d.is_blank());
        match self.mode(v) {
            Mode::Unknown => self.change_mode(v, Mode::Unknown.after_opening(false, has_data), None),
            Mode::Off | Mode::Draining => {
                self.forget_dissolution_if_in_sync(v);
                self.found_if_due(v);
            }
            _ if !self.metadata_allows_roster(v) => self.dissolve_roster(v, "the metadata format is v08"),
            // The resource is still being configured, or is being taken down.
            Mode::InForce if self.conns.is_empty() && !self.is_primary() || self.down.is_some() => {}
            _ if !self.options_allow_roster(v) && self.may_apply_options(v) => {
                if self.has_come(v, self.agreement(v).map_or(self.now, |a| a.awaits_successor)) {
                    self.dissolve_roster(v, "the configured options do not allow it");
                }
            }
            Mode::Founding { .. } => self.tend_founding(v),
            Mode::InForce => {}
        }
    }

    fn tend_founding(&mut self, v: VolumeNr) {
        let (now, deadline) = (self.now, self.agreement(v).map_or(self.now, |a| a.founding_deadline));
        let progress = Progress {
            is_whole: self.is_whole_for_roster(v),
            is_stored: self.stored_voter(v).0.is_some(),
            peers_have_stored: self.peers().into_iter().all(|n| self.reports(n, v, ReportFlags::IN_FORCE)),
            can_store: self.own_incarnation(v) != 0,
            is_overdue: now >= deadline,
        };
        self.change_mode(v, progress.outcome(), None);
        match progress.outcome() {
            None => _ = self.has_come(v, deadline),
            Some(Transition::Join) => self.info(v, "the roster is in force"),
            Some(Transition::Dissolve(Cause::CannotStore)) => {
                self.update_agreement(v, |a| a.unready_until = now + FOUNDING_RETRY);
            }
            Some(_) => {}
        }
    }

    /// A site of three is too small while one of its nodes is being replaced. Without the roster, a Primary there would need
    /// the vote of the other site, and lose quorum.
    pub(crate) fn await_successor(&mut self) {
        let until = self.now + SUCCESSOR_TIMEOUT;
        if !self.remote().is_empty() && !self.fence_is_a_vote() {
            for (_, d) in self.devs.iter_mut().filter(|(_, d)| d.agreement.mode == Mode::InForce) {
                d.agreement.awaits_successor = until;
            }
        }
    }

    /// Options that rule out the roster take effect when the replicas are equal, or when a Primary needs them. A node without
    /// quorum would otherwise end the guarantee of the majority. It can do so only by being promoted with another `quorum`.
    fn may_apply_options(&self, v: VolumeNr) -> bool {
        let promotes = self.operations.iter().any(|op| matches!(op.change, Change::Promote { .. }));
        let overrides = self.cfg.resource.quorum != QuorumOption::Majority;
        let can_serve = self.st.quorum(v) && self.st.data_accessible(v);
        self.conns.is_empty()
            || !self.roster_decides(v)
            || self.all_are_up_to_date(v)
            || (self.is_primary() || promotes) && (can_serve || overrides)
    }

    fn metadata_allows_roster(&self, v: VolumeNr) -> bool {
        self.attached(v).is_none_or(|l| l.sb.version == Version::V09)
    }

    /// Every node is connected, and every disk is UpToDate.
    fn all_are_up_to_date(&self, v: VolumeNr) -> bool {
        let wanted = |n| if self.is_client(n, v) { DiskState::Diskless } else { DiskState::UpToDate };
        let whole = |c: &Connection| self.st.rests_beside(c.peer, v, wanted(c.peer));
        self.st.disk(v) == wanted(self.me) && self.conns.values().all(whole)
    }

    fn is_whole_for_roster(&self, v: VolumeNr) -> bool {
        self.first_holders(v).is_some() && self.conns.values().all(|c| c.link.roster)
    }

    /// The replicas that a roster could begin with: all, or the source of an initial sync.
    fn first_holders(&self, v: VolumeNr) -> Option<NodeMask> {
        let replicas = NodeMask(self.configured_mask()).with(self.me).filter(|n| !self.is_client(n, v));
        if self.all_are_up_to_date(v) {
            return Some(replicas);
        }
        let source = replicas.iter().find(|n| self.disk_of(&self.st, *n, v) == DiskState::UpToDate)?;
        let is_target = |n| self.disk_of(&self.st, n, v) == DiskState::Inconsistent;
        let is_as_expected = |n: NodeId| match self.st.repl(n, v) {
            repl if !replicas.contains(n.mask().with(self.me)) => repl == ReplState::Established,
            repl if source == self.me => matches!(repl, ReplState::SyncSource | ReplState::PausedSyncS),
            repl if source == n => matches!(repl, ReplState::SyncTarget | ReplState::PausedSyncT),
            repl => repl == ReplState::Established,
        };
        (replicas.without(source).iter().all(is_target) && self.conns.keys().copied().all(is_as_expected))
            .then(|| source.mask())
    }

    /// No block is marked for a replica.
    fn has_no_marks(&self, v: VolumeNr) -> bool {
        self.peers().into_iter().all(|n| self.is_client(n, v) || self.bits_towards(n, v) == 0)
    }

    /// Whether this disk had a roster, and the replicas have not been in sync since.
    pub(crate) fn roster_is_dissolved(&self, v: VolumeNr) -> bool {
        self.attached(v).is_some_and(|l| l.sb.roster_dissolved)
    }

    /// A node without peers is still being configured, and knows nothing of the other replicas.
    fn forget_dissolution_if_in_sync(&mut self, v: VolumeNr) {
        if self.roster_is_dissolved(v)
            && !self.conns.is_empty()
            && self.all_are_up_to_date(v)
            && self.has_no_marks(v)
        {
            self.update_disk(v, |l| l.sb.roster_dissolved = false);
            self.store_superblock(v);
        }
    }

    fn is_ready_for_roster(&self, v: VolumeNr) -> bool {
        self.options_allow_roster(v)
            && self.metadata_allows_roster(v)
            && self.is_whole_for_roster(v)
            && self.incarnation(&self.st, self.me, v) != 0
            && self.agreement(v).is_some_and(|a| a.unready_until <= self.now)
            && self.vote_is_stored(v)
            && self.operations.is_empty()
            && self.st.primary_peers().len() + u32::from(self.is_primary()) < 2
            && self.attached(v).is_none_or(|l| {
                l.announced.is_none() && (self.has_no_marks(v) || !self.all_are_up_to_date(v))
            })
    }

    /// The Primary founds the roster, because only it can hold back writes. Without one, the first replica does.
    fn found_if_due(&mut self, v: VolumeNr) {
        let voters = wanted_voters(self.site(), self.site().filter(|n| self.is_client(n, v)));
        let whole = self.first_holders(v).unwrap_or_default();
        let holders = voters.and(whole);
        let rivals = self.remote().and(whole).filter(|n| self.reports(n, v, ReportFlags::VIABLE));
        let first = self.st.primary_peers().is_empty() && holders.or(rivals).iter().next() == Some(self.me);
        let pause_until = self.agreement(v).map_or(self.now, |a| a.pause_until.max(a.unready_until));
        let due = self.has_come(v, pause_until);
        let generation = |n| self.report_of(n, v).generation;
        let due = due
            && (self.is_primary() || first && self.site_is_viable())
            && !holders.is_empty()
            && self.peers().into_iter().all(|n| self.reports(n, v, ReportFlags::READY))
            && self.is_ready_for_roster(v)
            && holders.iter().map(generation).all(|one| holders.iter().all(|n| same(one, generation(n))));
        let has_backlog = self.remote().iter().any(|n| self.backlog_age(n) > DRAIN_TIMEOUT);
        let due = due && !has_backlog;
        if self.options_allow_roster(v)
            && self.is_whole_for_roster(v)
            && (has_backlog || !self.is_ready_for_roster(v))
        {
            // Marks and backlogs end without a change of state.
            self.has_come(v, self.now + FOUNDING_PAUSE);
        }
        self.set_mode(v, if due { Mode::Draining } else { Mode::Off });
        if due && self.has_settled(v) {
            let mut roster = Roster { lineage: self.rng.next_u64(), ..Roster::first(voters, holders) };
            roster.version.term.promotion = Term::new_promotion(self.rng.next_u64());
            self.found_roster(v, roster, true);
        }
    }

    fn found_roster(&mut self, v: VolumeNr, first: Roster, founder: bool) {
        let (primary, since) = (self.is_primary(), self.now);
        self.update_device(v, |d| {
            d.new_uuid_needed = false;
            d.asked_for_new_uuid.clear();
            d.unproven.clear();
            (d.agreement.mode, d.agreement.used) = (Mode::Founding { founder }, primary);
            d.agreement.founding_deadline = since + FOUNDING_TIMEOUT;
            d.agreement.awaits_first_order = since + FOUNDING_PAUSE;
        });
        // Without a roster, two targets clear their marks for each other on the word of their source.
        if self.st.disk(v) == DiskState::Inconsistent {
            let others =
                NodeMask(self.configured_mask()).and(first.holders.not()).filter(|n| !self.is_client(n, v));
            others.iter().for_each(|n| self.set_all_bits(v, Some(n)));
        }
        self.store_vote(v, Voter::new(first), Some(Ancestry::new(first.lineage)));
        if primary {
            self.stand(v, first.version.term.promotion, first.version.term.round);
        }
    }

    /// Leaves the volume to its generation identifiers, here and on every node that this one meets.
    pub(crate) fn dissolve_roster(&mut self, v: VolumeNr, why: impl Display) {
        if !self.offers_roster || matches!(self.mode(v), Mode::Off | Mode::Draining) {
            return;
        }
        self.stop_shunning(v);
        self.adopt_proposed_generation(v);
        let was_in_force = self.roster_in_force(v);
        let has_begun =
            self.roster_decides(v) || self.voter(v).roster().is_some_and(|r| r.version.term.round > 0);
        let pause_until = self.now + if was_in_force { FOUNDING_PAUSE } else { Duration::ZERO };
        self.update_agreement(v, |a| {
            let (vote, file, used, deposed) = (a.vote.take(), a.file, a.used, a.deposed);
            *a =
                Agreement { mode: Mode::Off, vote, file, used, deposed, pause_until, ..Agreement::default() };
        });
        self.towards_peers(v).for_each(|(_, p)| p.link.seat.forget_orders());
        self.announce_dissolution(v);
        self.roster_due(v);
        if !was_in_force {
            return;
        }
        self.warn(v, format!("{DISSOLVED}: {why}"));
        // Orders that are still on their way must not apply to the next roster.
        self.reincarnate(v);
        self.store_ledger(v, None);
        self.gate_writes_on_superblock(v);
        self.restart_handshakes(v);
        // A learner keeps an old generation, which only a handshake compares.
        for n in self.remote().and(self.st.connected_mask()).iter().filter(|_| has_begun) {
            self.connect_anew(n, "the roster is no longer in force");
        }
        if self.is_primary() {
            self.need_generation(v);
        }
        for n in self.peers_at(v, is_target).iter() {
            self.request_flushes(n, v);
        }
        self.recalc("roster");
        // The peers have judged this disk by the roster, not by its own word.
        self.st.connected_mask().iter().for_each(|n| self.send_state(n, v));
    }

    pub(crate) fn dissolve_rosters(&mut self, why: &str) {
        self.vnrs().into_iter().for_each(|v| self.dissolve_roster(v, why));
    }

    fn announce_dissolution(&mut self, v: VolumeNr) {
        let flags = flags_of(Stance::Dissolves);
        for n in self.listeners().iter() {
            self.send_report(n, v, RosterReport { flags, ..RosterReport::default() }, RosterAnnex::default());
        }
    }

    /// The node is meant to have no disk.
    pub(super) fn is_client(&self, n: NodeId, v: VolumeNr) -> bool {
        match self.conns.get(&n) {
            Some(c) => !c.diskful,
            None => n == self.me && self.devs.get(&v).is_some_and(|d: &Device| d.client),
        }
    }
}
