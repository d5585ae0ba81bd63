//! From the comparison to the action: reconciliation, split brain, policies, the Primary that shall be target.
//!
//! [`negotiate`] is `spec/state-machine.md` §9.5 from start to end, with §10 in its middle, as a pure function:
//! facts in, [`Outcome`] out. It runs no handler and demotes nobody; it says who has to.

use palisade_wire::Features;
use palisade_wire::UuidFlags;
use palisade_wire::enums::{DiskState, ReplState, Role};

use crate::rule::{Rule, Rules};

use super::compare::{
    Compare, Row, Side, Strategy, Verdict, by_disk_states, by_disk_states_text, missed_end_without_bits,
    resulting_repl, uuid_compare,
};
use super::uuid::same;

pub use palisade_wire::enums::AfterSb;

/// The option `rr-conflict`: what to do when a Primary is to become sync target (§9.5 step 11).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum RrConflict {
    /// `disconnect`
    #[default]
    Disconnect,
    /// `retry-connect`
    RetryConnect,
    /// `call-pri-lost`
    CallPriLost,
    /// `violently`
    Violently,
    /// `auto-discard`
    AutoDiscard,
}

/// The options that decide.
#[derive(Clone, Copy, Debug)]
pub struct Policies {
    /// `after-sb-0pri`.
    pub after_sb_0pri: AfterSb,
    /// `after-sb-1pri`.
    pub after_sb_1pri: AfterSb,
    /// `after-sb-2pri`.
    pub after_sb_2pri: AfterSb,
    /// `always-asbp`.
    pub always_asbp: bool,
    /// `rr-conflict`.
    pub rr_conflict: RrConflict,
    /// The option `quorum` is not `off`.
    pub quorum_enabled: bool,
    /// `connect --tentative`: a dry run.
    pub tentative: bool,
}

/// When the comparison runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// While connecting.
    Connect,
    /// While attaching to a disk, connected already.
    Attach,
    /// Again on an established connection (§9.6).
    Again,
}

/// A Primary that both sides lost and named, and how far they got in its write stream (§9.5 step 6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostPrimary {
    /// Own position (dagtag).
    pub my_position: u64,
    /// The peer's position (dagtag).
    pub peer_position: u64,
}

/// Everything that goes into a negotiation about one volume.
#[derive(Clone, Copy, Debug)]
pub struct Negotiation<'a> {
    /// The two sides.
    pub compare: Compare<'a>,
    /// Options.
    pub policies: Policies,
    /// Occasion.
    pub phase: Phase,
    /// The own disk is the one being attached: its state is that of the metadata, nobody uses its data yet.
    pub attaching: bool,
    /// The peer follows the same rules; a kernel does not.
    pub alike: bool,
    /// The peer is an engine, and one side is a Secondary with a stale disk whose only Primary is the other side.
    pub beside_its_primary: bool,
    /// Self is a Primary that works on the peer's data already, and not on that of its own disk.
    pub works_on_peers: bool,
    /// Writes of the own generation were completed with quorum. The other side may have quorum by now: a promotion was
    /// forced, or a lost node counted as gone.
    pub served_with_quorum: bool,
    /// The own disk's roster was dissolved. It was forced, or may hold flushed writes that a forced replica lacks.
    pub roster_dissolved: bool,
    /// While connecting: the common lost Primary, if there is one.
    pub lost_primary: Option<LostPrimary>,
    /// How the demotion asked for by [`Action::Demote`] went. Repeat the call with otherwise the same
    /// input; what the first call logged and ran is not named again.
    pub demoted: Option<bool>,
}

/// What has to happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Go to this replication state, after modifying the bitmap as the strategy wants (§9.5 step 13).
    Go(ReplState),
    /// The handshake answers retry.
    Retry,
    /// Drop the connection; it becomes StandAlone.
    Disconnect,
    /// Attaching only: no result from this peer; the connection stays.
    NoResult,
    /// Try to demote self, without waiting, under this change tag; then call [`negotiate`] again.
    Demote(&'static str),
    /// Self is a Primary without quorum, and the peer's data went on without it (§15.5).
    Superseded,
    /// Self is a Primary that lacks nothing. It begins a generation, and the handshake answers retry.
    BeginGeneration,
}

/// The result of a negotiation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// What to do.
    pub action: Action,
    /// The final strategy and its reason.
    pub verdict: Verdict,
    /// Handlers to run first, in this order.
    pub handlers: Vec<&'static str>,
    /// Lines for the log, in order.
    pub log: Vec<String>,
    /// As target of a skipped resync: clear the slot for this peer into the history (§9.5 step 12).
    pub clear_slot: bool,
    /// The peer, a Primary that crashed, waits until this survivor calls itself UpToDate.
    pub awaited: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Source,
    Target,
}

impl Direction {
    fn source_if(condition: bool) -> Self {
        if condition { Self::Source } else { Self::Target }
    }

    fn strategy(self) -> Strategy {
        match self {
            Self::Source => Strategy::SyncSourceUseBitmap,
            Self::Target => Strategy::SyncTargetUseBitmap,
        }
    }

    fn node_name(self) -> &'static str {
        match self {
            Self::Source => "this",
            Self::Target => "peer",
        }
    }
}

/// What a policy says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recovery {
    Solved(Direction),
    Unresolved,
    Demote(&'static str),
}

impl From<Option<Direction>> for Recovery {
    fn from(direction: Option<Direction>) -> Self {
        direction.map_or(Self::Unresolved, Self::Solved)
    }
}

/// Decides about one volume (§9.5 steps 1 to 14, §10), by the rules that this node follows.
pub fn negotiate(n: &Negotiation<'_>, rules: &Rules) -> Outcome {
    let mut work = Work { n, rules, c: n.compare, out: Outcome::start(uuid_compare(&n.compare)) };
    match work.decide() {
        Ok(()) => work.finish(),
        Err(action) => work.out.action = action,
    }
    if n.phase == Phase::Attach && work.out.action == Action::Disconnect {
        work.out.action = Action::NoResult;
    }
    work.out
}

impl Outcome {
    fn start(verdict: Verdict) -> Self {
        Self {
            action: Action::Disconnect,
            verdict,
            handlers: vec![],
            log: vec![verdict.log_line()],
            clear_slot: false,
            awaited: false,
        }
    }
}

struct Work<'n, 'a> {
    n: &'n Negotiation<'a>,
    rules: &'n Rules,
    /// The two sides; the own role changes here when self was demoted in between.
    c: Compare<'a>,
    out: Outcome,
}

impl Work<'_, '_> {
    /// The steps in order; `Err` is an action that ends the negotiation.
    fn decide(&mut self) -> Result<(), Action> {
        self.out.verdict = missed_end_without_bits(&self.c, self.out.verdict);
        self.terminal()?;
        self.wait_for_survivor()?;
        if let Some(verdict) =
            by_disk_states(&self.c, &self.out.verdict).filter(|v| !self.source_is_behind(v))
        {
            self.out.verdict = verdict;
            self.log(by_disk_states_text(&self.c, verdict.strategy));
        }
        self.reconcile();
        self.ignore_while_unstable();
        if self.strategy().is_split_brain() {
            self.split_brain()?;
        }
        self.reverse_by_discard();
        self.rr_conflict()?;
        self.skip_without_uptodate_source();
        self.dry_run()
    }

    /// The source would be a node that is Behind a third one.
    fn source_is_behind(&self, verdict: &Verdict) -> bool {
        let source = if verdict.strategy.is_source() { &self.c.me } else { &self.c.peer };
        self.n.alike && source.has(UuidFlags::SYNC_TARGET) && self.rules.follows(Rule::BehindFillsNobody)
    }

    fn strategy(&self) -> Strategy {
        self.out.verdict.strategy
    }

    fn set(&mut self, strategy: Strategy) {
        self.out.verdict = self.out.verdict.with_strategy(strategy);
    }

    fn log(&mut self, text: impl Into<String>) {
        self.out.log.push(text.into());
    }

    /// Steps 1 to 4.
    fn terminal(&mut self) -> Result<(), Action> {
        match self.strategy() {
            Strategy::Retry => Err(Action::Retry),
            Strategy::UnrelatedData => {
                self.log("Unrelated data, aborting!");
                Err(Action::Disconnect)
            }
            Strategy::RequiresProto124 => {
                self.log("To resolve this both sides have to support at least protocol 124");
                // Only step 4 asks for one, and there the peer's cleanup resolves it.
                Err(Action::Retry)
            }
            _ => Ok(()),
        }
    }

    /// A crashed Primary is back before its survivor has settled the loss. The survivor is only Consistent, so step 5
    /// would let the crashed disk overwrite it, and acknowledged writes that the crash took would be lost. When the
    /// survivor is UpToDate, the comparison has the right result.
    fn wait_for_survivor(&mut self) -> Result<(), Action> {
        let came_back = |crashed: &Side<'_>, survivor: &Side<'_>| {
            crashed.has(UuidFlags::CRASHED_PRIMARY)
                && !survivor.has(UuidFlags::CRASHED_PRIMARY)
                && survivor.has(UuidFlags::RECONNECT)
                && crashed.real_disk() == DiskState::UpToDate
                && survivor.real_disk() == DiskState::Consistent
        };
        let (me, peer) = (&self.c.me, &self.c.peer);
        let awaited = came_back(peer, me);
        let early = self.rules.follows(Rule::CrashedPrimaryWaitsForSurvivor)
            && self.n.phase != Phase::Attach
            && self.strategy().is_if_both_failed()
            && (came_back(me, peer) || awaited);
        if early {
            self.out.awaited = awaited;
            self.log("The node that survived the Primary's crash is not UpToDate yet; deferring the UUID comparison");
            return Err(Action::Retry);
        }
        Ok(())
    }

    /// Step 6.
    fn reconcile(&mut self) {
        let (me, peer) = (&self.c.me, &self.c.peer);
        let unsure = UuidFlags::CRASHED_PRIMARY | UuidFlags::PRIMARY_LOST_QUORUM;
        let least = match self.rules.follows(Rule::ConsistentSurvivorsCompare) {
            true => DiskState::Consistent,
            false => DiskState::UpToDate,
        };
        let applies = self.c.features.contains(Features::RECONCILE_RECONNECT)
            && self.strategy() == Strategy::NoSync
            && !(me.flags | peer.flags).intersects(unsure)
            && me.real_disk().min(peer.real_disk()) >= least;
        let Some(lost) = self.n.lost_primary.filter(|_| applies) else { return };
        let (direction, row) = match (me.bits > 0, peer.bits > 0) {
            (false, false) => return,
            (true, false) => (Direction::Source, Row::ReconcileBitmap),
            (false, true) => (Direction::Target, Row::ReconcileBitmap),
            (true, true) if lost.my_position != lost.peer_position => {
                (Direction::source_if(lost.my_position > lost.peer_position), Row::ReconcileDagtag)
            }
            (true, true) => (Direction::source_if(me.node_id < peer.node_id), Row::ReconcileBitmap),
        };
        self.out.verdict = Verdict::new(direction.strategy(), row);
        self.log(self.out.verdict.log_line());
    }

    /// Step 7.
    fn ignore_while_unstable(&mut self) {
        let stable = self.c.me.has(UuidFlags::STABLE) && self.c.peer.has(UuidFlags::STABLE);
        // A Secondary that is unstable only because of the other side has nothing to wait for.
        if self.strategy() == Strategy::SplitBrainAutoRecover && !stable && !self.n.beside_its_primary {
            self.log("Ignore Split-Brain, for now, at least one side unstable");
            self.set(Strategy::NoSync);
        }
    }

    /// Steps 8 and 9 (§10.2 to §10.6).
    fn split_brain(&mut self) -> Result<(), Action> {
        let resynced = (self.c.me.flags | self.c.peer.flags).contains(UuidFlags::SYNC_TARGET);
        let waits = self.rules.follows(Rule::NoSplitBrainDuringResync);
        if waits && resynced {
            self.log("One side is being resynced from a third node; deferring the UUID comparison");
            return Err(Action::Retry);
        }
        self.out.handlers.push("initial-split-brain");
        let ambiguous = self.strategy() == Strategy::SplitBrainDisconnect;
        let primaries = self.primaries();
        let recovery = if !ambiguous || self.n.policies.always_asbp {
            self.recover(primaries)
        } else {
            Recovery::Unresolved
        };
        let (direction, how) = match recovery {
            Recovery::Demote(tag) => return Err(Action::Demote(tag)),
            Recovery::Solved(direction) => {
                (Some(direction), format!("{primaries} primaries, automatically solved"))
            }
            Recovery::Unresolved => (self.discard_my_data(), "manually solved".to_owned()),
        };
        let (subject, dropped) = match self.n.phase {
            Phase::Attach => ("Split-Brain detected during attach", "the disk"),
            Phase::Connect | Phase::Again => ("Split-Brain detected", "connection"),
        };
        let Some(direction) = direction else {
            self.set(Strategy::SplitBrainDisconnect);
            self.log(format!("{subject} but unresolved, dropping {dropped}!"));
            self.out.handlers.push("split-brain");
            return Err(Action::Disconnect);
        };
        self.log(format!("{subject}, {how}. Sync from {} node", direction.node_name()));
        self.set(direction.strategy());
        if let Some(full) = self.strategy().full().filter(|_| ambiguous) {
            self.log("Doing a full sync, since UUIDs where ambiguous.");
            self.set(full);
        }
        Ok(())
    }

    fn primaries(&self) -> usize {
        [self.c.me.role, self.c.peer.role].iter().filter(|role| **role == Role::Primary).count()
    }

    /// Step 10.
    fn reverse_by_discard(&mut self) {
        let strategy = self.strategy();
        let new_source = match self.discard_flags() {
            (true, false) if strategy.is_source() => self.c.peer.real_disk(),
            (false, true) if strategy.is_target() => self.c.me.real_disk(),
            _ => return,
        };
        if self.c.apv < 121 {
            return;
        }
        match strategy.inverse() {
            Some(inverse) if new_source > DiskState::Inconsistent => {
                self.log("Resync direction reversed by --discard-my-data. Reverting to older data!");
                self.set(inverse);
            }
            Some(_) => self.log("Ignoring --discard-my-data"),
            None => self.log("Can not reverse resync direction (requested via --discard-my-data)"),
        }
    }

    /// Blocks would be overwritten. Strategies that set or copy bits only later count as having bits: a
    /// running Primary must not be overwritten completely because its bitmap is still empty.
    fn overwrites(&self) -> bool {
        let later = !matches!(self.strategy(), Strategy::SyncTargetUseBitmap | Strategy::SyncSourceUseBitmap);
        later || self.c.me.bits > 0 || self.c.peer.bits > 0
    }

    /// Self is a Primary that others use, and would become target.
    fn is_primary_target(&self) -> bool {
        let strategy = self.strategy();
        strategy.is_target()
            && !strategy.is_if_both_failed()
            && !self.n.attaching
            && self.c.me.role == Role::Primary
    }

    fn would_overwrite_primary(&self) -> bool {
        self.is_primary_target() && self.c.me.real_disk() >= DiskState::Consistent && self.overwrites()
    }

    /// Self is a Primary that lost quorum, and the peer's data went on meanwhile.
    fn superseded_primary(&self) -> bool {
        let (me, peer) = (&self.c.me, &self.c.peer);
        self.rules.follows(Rule::WithoutQuorumGivesWay)
            && self.is_primary_target()
            && self.n.policies.quorum_enabled
            && !me.quorate
            && !self.n.works_on_peers
            && me.real_disk() >= DiskState::Outdated
            && !same(me.uuids.current, peer.uuids.current)
    }

    /// Self is a Primary that has not written since a resync to it, and the source has missed the end.
    fn has_finished_resync(&self) -> bool {
        let (me, peer) = (&self.c.me, &self.c.peer);
        self.out.verdict.row == Row::SyncTargetPeerMissedFinish
            && self.n.phase == Phase::Connect
            && !self.n.policies.tentative
            && me.real_disk() == DiskState::UpToDate
            && me.quorate
            && peer.role != Role::Primary
            && self.rules.follows(Rule::IdlePrimaryBeginsGeneration)
    }

    /// Step 11.
    ///
    /// Where auto-discard does not apply, the kernel lets the resync overwrite the Primary. Here only an explicit
    /// `violently` allows that.
    fn rr_conflict(&mut self) -> Result<(), Action> {
        let policy = self.n.policies.rr_conflict;
        if policy == RrConflict::AutoDiscard {
            self.auto_discard();
        }
        self.keep_running_primary();
        let superseded = self.superseded_primary();
        if !superseded && !self.would_overwrite_primary() {
            return Ok(());
        }
        if policy == RrConflict::Violently {
            self.log("Becoming SyncTarget as Primary, as configured: data in use changes!");
            return Ok(());
        }
        if self.has_finished_resync() {
            self.log("The peer missed the end of its resync to this Primary; retrying with a new generation");
            return Err(Action::BeginGeneration);
        }
        self.log("I shall become SyncTarget, but I am primary!");
        match policy {
            _ if superseded => Err(Action::Superseded),
            RrConflict::RetryConnect => Err(Action::Retry),
            RrConflict::CallPriLost => {
                self.out.handlers.push("pri-lost");
                Err(Action::Disconnect)
            }
            RrConflict::Disconnect | RrConflict::AutoDiscard | RrConflict::Violently => {
                Err(Action::Disconnect)
            }
        }
    }

    /// Source and target of a resync by bitmap.
    fn by_bitmap(&self) -> Option<(&Side<'_>, &Side<'_>)> {
        match self.strategy() {
            Strategy::SyncSourceUseBitmap => Some((&self.c.me, &self.c.peer)),
            Strategy::SyncTargetUseBitmap => Some((&self.c.peer, &self.c.me)),
            _ => None,
        }
    }

    /// A crashed Primary that is not sure of its data is no source for a running one that lacks nothing, also if it had
    /// begun a generation and written nothing in it: the connection would be refused for ever. Without a difference the
    /// direction does not matter.
    fn keep_running_primary(&mut self) {
        let Some((source, target)) = self.by_bitmap() else { return };
        let rows = [Row::CrashedPrimary, Row::BitmapSelf, Row::BitmapPeer];
        let refused = rows.contains(&self.out.verdict.row)
            && !self.overwrites()
            && target.role == Role::Primary
            && target.real_disk() == DiskState::UpToDate
            && source.real_disk() < DiskState::UpToDate;
        if let Some(inverse) = self.strategy().inverse().filter(|_| refused) {
            self.set(inverse);
        }
    }

    /// A running Primary becomes source towards one that crashed; both sides come to the same result.
    fn auto_discard(&mut self) {
        let running = |(_, target): (_, &Side<'_>)| {
            target.role == Role::Primary && target.real_disk() >= DiskState::Consistent
        };
        let applies = self.out.verdict.row == Row::CrashedPrimary
            && self.n.phase != Phase::Attach
            && self.overwrites()
            && self.by_bitmap().is_some_and(running);
        if let Some(inverse) = self.strategy().inverse().filter(|_| applies) {
            self.log("Resync direction reversed by auto-discard: the running Primary is the source.");
            self.set(inverse);
        }
    }

    /// Step 12, first half.
    fn skip_without_uptodate_source(&mut self) {
        let (source, target) = match self.out.verdict.row {
            Row::SyncSourceMissedFinish if self.strategy().is_source() => (self.c.me.real_disk(), false),
            Row::SyncTargetPeerMissedFinish if self.strategy().is_target() => (self.c.peer.real_disk(), true),
            _ => return,
        };
        if source != DiskState::UpToDate {
            self.log("Resync skipped: its source is not UpToDate");
            self.set(Strategy::NoSync);
            self.out.clear_slot = target;
        }
    }

    fn repl(&self) -> ReplState {
        // Everything that leads to no state has ended the negotiation before.
        resulting_repl(self.strategy(), self.c.me.role, self.c.peer.role).unwrap_or(ReplState::Off)
    }

    /// Step 12, second half.
    fn dry_run(&mut self) -> Result<(), Action> {
        if !self.n.policies.tentative {
            return Ok(());
        }
        let state = match self.repl() {
            ReplState::WFBitMapS => Some(ReplState::SyncSource),
            ReplState::WFBitMapT => Some(ReplState::SyncTarget),
            _ => None,
        };
        self.log(match state {
            None => "dry-run connect: No resync, would become Connected immediately.".to_owned(),
            Some(state) => {
                format!("dry-run connect: Would become {state}, doing a {} resync.", self.strategy())
            }
        });
        Err(Action::Disconnect)
    }

    /// Step 14.
    fn finish(&mut self) {
        if self.strategy() == Strategy::NoSync && self.c.me.bits > 0 {
            self.log(format!("No resync, but {} bits in bitmap!", self.c.me.bits));
        }
        self.out.action = Action::Go(self.repl());
    }
}

mod policies;
#[cfg(test)]
mod tests;
