//! Fencing. The handler looks at the peers until their states are known or the time is over. Then it decides whether to
//! place the constraint (`spec/fence-peer.md` §3).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::bail;
use palisade_os::Deadline;
use palisade_os::clock::unix_time;
use palisade_pacemaker::cib::tool::{ControllerQuery, QuorumQuery, Writer};
use palisade_pacemaker::cib::{Cib, CibError, Location};

use super::decision::{
    Decision, Facts, Fencing, PeerCheck, PeerState, UNCONFIRMED, are_confirmed, decide, look,
    when_time_is_over,
};
use super::disks::Disks;
use super::members::{Members, desired};
use super::{Context, Read, Reader, Verdict, has_quorum};
use crate::outcome::Outcome;

/// Interval between checks of a peer.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of one query to a peer's controller.
const CONTROLLER_TIMEOUT: Duration = Duration::from_millis(3600);

/// The result of an older early query is stale.
const EARLY_QUERY_MAX_AGE: Duration = Duration::from_secs(1);

/// Timeout of one CIB write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before the next attempt, if the CIB changed during a write.
const RETRY_DELAY: Duration = Duration::from_millis(40);

/// Why no constraint is needed.
pub(super) const OUTSIDER_LOST: &str = "the lost peer is diskless and not a cluster node: nothing to fence";
const ALREADY_PLACED: &str = "suitable constraint already placed";

/// Fences and says how it ended.
pub(super) fn run(context: &Context<'_>) -> Verdict {
    Fence::new(context).run().unwrap_or_else(|broken| Verdict::bad(Outcome::Undecided, broken.to_string()))
}

/// What an existing constraint with this handler's id means.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Existing {
    /// There is none.
    None,
    /// It bans every peer that is to be fenced, and not this node.
    Suitable,
    /// It keeps the role from this node.
    Rejects,
    /// It does not have the form of a fence handler's constraint, or it is about another role.
    Foreign,
    /// Narrowed to this it is suitable.
    Narrow(Location),
}

/// Table §3.2. Constraints are compared by what they mean.
pub(super) fn judge(cib: &Cib, members: &Members, wanted: &Location) -> Existing {
    let Some(element) = cib.constraint(&wanted.id) else { return Existing::None };
    let Some(have) = Location::read(element) else { return Existing::Foreign };
    let of_wanted_kind = Location { admitted: wanted.admitted.clone(), ..have.clone() };
    if !of_wanted_kind.at_least_as_strict_as(wanted) {
        return Existing::Foreign;
    }
    if members.rejects_own(cib, &have) {
        return Existing::Rejects;
    }
    if have.at_least_as_strict_as(wanted) {
        return Existing::Suitable;
    }
    let mut narrowed = have.without(&members.excluded_nodes(cib));
    narrowed.admitted.retain(|e| {
        e.attribute != "#uname" || !members.excluded.iter().any(|m| m.name.eq_ignore_ascii_case(&e.value))
    });
    if members.rejects_own(cib, &narrowed) {
        return Existing::Foreign;
    }
    if narrowed == have && !members.peer_unknown { Existing::Suitable } else { Existing::Narrow(narrowed) }
}

/// One reading of the CIB and what is wanted in it.
pub(super) struct Plan {
    pub(super) cib: Cib,
    pub(super) members: Members,
    pub(super) wanted: Location,
    pub(super) existing: Existing,
    /// The lost peer is a diskless node outside the cluster, and every other node has current data.
    pub(super) only_outsider_lost: bool,
    /// The cluster did not answer; this is an old or local copy.
    dc_lost: bool,
}

/// All that is known at the end of the wait.
struct Observation {
    peers: Vec<PeerState>,
    quorum: bool,
    disks: Option<Disks>,
}

/// Queries started while the CIB is being read.
struct EarlyQueries {
    asked: Instant,
    controller: Option<ControllerQuery>,
    quorum: QuorumQuery,
}

pub(super) struct Fence<'a> {
    context: &'a Context<'a>,
    early: Option<EarlyQueries>,
    /// Started while the CIB is read.
    writer: Option<Writer>,
    pub(super) reader: Reader,
    node_deadline: Deadline,
    hickup: Deadline,
    complaints: BTreeSet<String>,
}

impl<'a> Fence<'a> {
    pub(super) fn new(context: &'a Context<'a>) -> Self {
        Self {
            context,
            early: None,
            writer: None,
            reader: Reader::new(context),
            node_deadline: Deadline::after(context.options.timeout),
            hickup: Deadline::after(context.options.hickup),
            complaints: BTreeSet::new(),
        }
    }

    fn run(&mut self) -> anyhow::Result<Verdict> {
        // Most of a tool's time is its start, so these start while the CIB is read.
        let tool = self.context.tool;
        self.early = Some(EarlyQueries {
            asked: Instant::now(),
            controller: self.lost_name().map(|name| tool.ask_controller(&name, CONTROLLER_TIMEOUT)),
            quorum: tool.ask_quorum(),
        });
        self.writer = tool.writer(WRITE_TIMEOUT).ok();
        let read = self.reader.read()?;
        // The time for the peers begins when the cluster has answered.
        self.node_deadline = Deadline::after(self.context.options.timeout);
        self.hickup = Deadline::after(self.context.options.hickup);
        let mut plan = self.plan(read)?;
        let known = loop {
            if let Some(verdict) = self.settled_by(&plan) {
                return Ok(verdict);
            }
            if let Some(known) = self.look(&plan) {
                break known;
            }
            self.node_deadline.sleep(POLL_INTERVAL);
            plan = self.again(plan)?;
        };
        Ok(self.conclude(plan, &known))
    }

    pub(super) fn plan(&mut self, read: Read) -> anyhow::Result<Plan> {
        let (cib, dc_lost) = match read {
            Read::Cluster(cib) => (cib, false),
            Read::Local(cib) => (cib, true),
        };
        let context = self.context;
        let target = context.target(&cib)?;
        let outsiders = context.outsiders(&cib);
        let members =
            Members::for_fencing(&cib, context.environment, &context.host, outsiders, || context.own_name())?;
        let lost = context.environment.peer_node_id().ok().flatten();
        let only_outsider_lost =
            members.excluded.is_empty() && lost.is_some_and(|id| outsiders & (1 << id) != 0);
        let (wanted, complaint) = desired(&cib, context.options, &context.ids(&target), &members);
        let existing = judge(&cib, &members, &wanted);
        let unknown = members.excluded.iter().filter(|member| !member.known);
        let foreign = unknown.map(|m| format!("The cluster has no node named {}.", m.name));
        let says: Vec<String> = complaint.into_iter().chain(foreign).collect();
        for says in says.into_iter().chain(self.name_mismatch()) {
            if self.complaints.insert(says.clone()) {
                tracing::warn!("{says}");
            }
        }
        Ok(Plan { cib, members, wanted, existing, only_outsider_lost, dc_lost })
    }

    /// The peer that was lost, by the name that DRBD has for it; mostly it is the cluster's as well.
    fn lost_name(&self) -> Option<String> {
        let environment = self.context.environment;
        let by_id = || environment.nodes().remove(&environment.peer_node_id().ok()??);
        let name = environment.peers().pop().or_else(by_id)?;
        (!name.contains(char::is_whitespace)).then_some(name)
    }

    fn name_mismatch(&self) -> Option<String> {
        let own = self.context.environment.my_node_id().ok().flatten()?;
        let nodes = self.context.environment.nodes();
        let names = nodes.get(&own)?;
        let host = &self.context.host;
        (!names.split_whitespace().any(|name| name == host))
            .then(|| format!("The host name is {host}, but DRBD_NODE_ID_{own} is {names}."))
    }

    /// Reads the CIB again. If the cluster does not answer, the last one is kept.
    fn again(&mut self, last: Plan) -> anyhow::Result<Plan> {
        match self.reader.read() {
            Ok(read) => self.plan(read),
            Err(error) if error.may_pass() => Ok(Plan { dc_lost: true, ..last }),
            Err(error) => Err(error.into()),
        }
    }

    /// What is decided without a look at the peers (§3.2).
    fn settled_by(&self, plan: &Plan) -> Option<Verdict> {
        let id = &plan.wanted.id;
        match plan.existing {
            Existing::None | Existing::Narrow(_) | Existing::Suitable if plan.only_outsider_lost => {
                Some(Verdict::good(Outcome::PeerFenced, OUTSIDER_LOST))
            }
            Existing::None | Existing::Narrow(_) => None,
            Existing::Suitable if self.must_confirm(plan) => None,
            Existing::Suitable => Some(self.recheck(plan, Outcome::PeerFenced, ALREADY_PLACED)),
            Existing::Rejects => Some(rejected(id)),
            Existing::Foreign => {
                let why =
                    format!("constraint {id} does not look like a fencing constraint; leaving it unchanged");
                Some(Verdict::bad(Outcome::Undecided, why))
            }
        }
    }

    /// An earlier call may have placed the constraint without a confirmation, in a CIB that the peer cannot see.
    pub(super) fn must_confirm(&self, plan: &Plan) -> bool {
        self.context.options.require_confirmed && plan.existing == Existing::Suitable
    }

    pub(super) fn looks(&self, plan: &Plan) -> Vec<(String, PeerCheck)> {
        let options = self.context.options;
        let fencing = Fencing {
            stonith_enabled: plan.cib.switch("fencing-enabled"),
            startup_fencing: plan.cib.switch("startup-fencing"),
            cts_mode: options.cts_mode,
        };
        let have = plan.cib.constraint(&plan.wanted.id).and_then(Location::read);
        let have = have.filter(|_| !self.must_confirm(plan));
        let of = |name: &str| {
            let node = plan.cib.nodes().find(|node| node.name == name);
            if node.zip(have.as_ref()).is_some_and(|(node, have)| have.bans(&node)) {
                return PeerCheck::Is(PeerState::Banned);
            }
            if plan.dc_lost {
                return PeerCheck::Is(PeerState::DcUnreachable);
            }
            let state = plan.cib.node_state(name);
            match look(state.as_ref(), fencing) {
                // Without a known connection host there is no controller to ask; the scheduler enforces the constraint.
                PeerCheck::Ask
                    if state.is_some_and(|state| state.remote)
                        && plan.cib.connection_host(name).is_none() =>
                {
                    PeerCheck::Is(PeerState::Reachable)
                }
                look => look,
            }
        };
        plan.members.excluded.iter().map(|member| (member.name.clone(), of(&member.name))).collect()
    }

    /// One look at all peers. `None`: not known yet, and there is time left.
    fn look(&mut self, plan: &Plan) -> Option<Observation> {
        let looks = self.looks(plan);
        let over = self.node_deadline.is_over() || plan.dc_lost;
        let waiting = plan.members.peer_unknown || looks.iter().any(|(_, look)| *look == PeerCheck::Wait);
        if waiting && !over {
            return None;
        }
        let (answers, quorum, disks) = self.ask_everybody(plan, &looks);
        let disks = disks.inspect_err(|error| tracing::error!("{error}")).ok().flatten();
        let state = |(name, look): &(String, PeerCheck)| match look {
            PeerCheck::Is(state) => Some(*state),
            PeerCheck::Ask if answers.contains(name) => Some(PeerState::Reachable),
            PeerCheck::Ask | PeerCheck::Wait if over => {
                Some(when_time_is_over(plan.cib.node_state(name).as_ref()))
            }
            PeerCheck::Ask | PeerCheck::Wait => None,
        };
        let peers: Option<Vec<PeerState>> = looks.iter().map(state).collect();
        let mut known = Observation { peers: peers.unwrap_or_default(), quorum, disks };
        if plan.members.peer_unknown {
            known.peers = vec![PeerState::Unknown];
        }
        let others = self.context.other_ids();
        let healed = known.disks.as_ref().is_some_and(|disks| disks.all_peers_up_to_date(&others));
        let complete = known.peers.len() == looks.len() || plan.members.peer_unknown;
        let reachable = !known.peers.is_empty() && known.peers.iter().all(|p| *p == PeerState::Reachable);
        let hickup = complete && reachable && !self.hickup.is_over();
        (healed || over || (complete && !hickup)).then_some(known)
    }

    /// The peers' controllers, the membership layer and the replication engine, all at once.
    pub(super) fn ask_everybody(
        &mut self,
        plan: &Plan,
        looks: &[(String, PeerCheck)],
    ) -> (BTreeSet<String>, bool, Result<Option<Disks>, palisade_control::BackendError>) {
        let tool = self.context.tool;
        let nodes = looks.iter().filter(|(_, look)| *look == PeerCheck::Ask).map(|(name, _)| name);
        // An answer from before a long wait does not count.
        let early = self.early.take().filter(|early| early.asked.elapsed() < EARLY_QUERY_MAX_AGE);
        let (mut asked, quorum) =
            early.map_or_else(|| (None, tool.ask_quorum()), |early| (early.controller, early.quorum));
        let question = |name: &String| {
            let controller = plan.cib.connection_host(name).unwrap_or(name);
            let early = asked.take_if(|asked| asked.node() == controller);
            (name.clone(), early.unwrap_or_else(|| tool.ask_controller(controller, CONTROLLER_TIMEOUT)))
        };
        let questions: Vec<(String, ControllerQuery)> = nodes.map(question).collect();
        let disks = self.context.disks();
        let quorum = has_quorum(&plan.cib, &quorum);
        let deadline =
            Deadline::after(self.node_deadline.left().clamp(Duration::from_secs(1), CONTROLLER_TIMEOUT));
        let answered = |(name, question): (String, ControllerQuery)| {
            question.is_answered(deadline.left()).then_some(name)
        };
        (questions.into_iter().filter_map(answered).collect(), quorum, disks)
    }

    /// Quorum, table §3.3, and the constraint.
    fn conclude(&mut self, plan: Plan, known: &Observation) -> Verdict {
        let others = self.context.other_ids();
        let data = known.disks.as_ref().map(|disks| (disks.reached(), disks.all_peers_up_to_date(&others)));
        let options = self.context.options;
        let decision = decide(&Facts {
            data,
            peers: &known.peers,
            unreachable_is_outdated: options.unreachable_is_outdated,
            require_confirmed: options.require_confirmed,
        });
        let seen = described(&plan.members, &known.peers);
        // If all peers are back, there is nothing to protect. Without quorum nothing can be protected.
        if !known.quorum && decision.row != 1 {
            return Verdict::bad(Outcome::Undecided, format!("this partition has no quorum ({seen})"));
        }
        if self.must_confirm(&plan) && decision.row != 1 {
            return match are_confirmed(&known.peers) {
                true => self.recheck(&plan, Outcome::PeerFenced, ALREADY_PLACED),
                false => {
                    Verdict::bad(Outcome::Undecided, format!("{ALREADY_PLACED}, but {UNCONFIRMED} ({seen})"))
                }
            };
        }
        if !decision.place {
            let hopeless = !matches!(decision.row, 1 | 2);
            let why = format!("{} Did not place the constraint ({seen})", sentence(decision.why));
            return Verdict { outcome: decision.outcome, why, warn: decision.warn, hopeless };
        }
        match self.place(plan) {
            Ok(plan) => self.placed(&plan, decision, &seen),
            Err(verdict) => verdict,
        }
    }

    fn placed(&self, plan: &Plan, decision: Decision, seen: &str) -> Verdict {
        let why = format!("{}; placed constraint {} ({seen})", decision.why, plan.wanted.id);
        if decision.outcome.resumes() && decision.outcome != Outcome::PeerUnreachable {
            return self.recheck(plan, decision.outcome, &why);
        }
        Verdict { outcome: decision.outcome, why, warn: decision.warn, hopeless: !decision.outcome.resumes() }
    }

    /// Writes until the constraint is there. If it is not known whether a write succeeded, the CIB is read again.
    fn place(&mut self, mut plan: Plan) -> Result<Plan, Verdict> {
        let budget = self.context.options.dc_timeout.max(Duration::from_secs(5));
        let deadline = Deadline::after(if plan.dc_lost { Duration::from_secs(5) } else { budget });
        let failed = |error: &CibError| {
            Verdict::bad(Outcome::Undecided, format!("cannot place the constraint: {error}"))
        };
        loop {
            let patch = match &plan.existing {
                Existing::Suitable => None,
                Existing::None => plan.cib.patch_to(&plan.wanted),
                Existing::Narrow(narrowed) => plan.cib.patch_to(narrowed),
                Existing::Rejects | Existing::Foreign => {
                    return Err(self.settled_by(&plan).unwrap_or_else(|| rejected(&plan.wanted.id)));
                }
            };
            let Some(patch) = patch else { return Ok(plan) };
            let limit = deadline.left().clamp(Duration::from_secs(1), WRITE_TIMEOUT);
            let writer = self.writer.take().map_or_else(|| self.context.tool.writer(limit), Ok);
            let error = match writer.and_then(|writer| writer.patch(&patch, limit)) {
                Ok(()) => return Ok(plan),
                Err(error) => error,
            };
            if deadline.is_over() {
                return Err(failed(&error));
            }
            let moved_on = matches!(error, CibError::MovedOn);
            deadline.sleep(RETRY_DELAY + jitter());
            let (version, before) = (plan.cib.version(), plan.existing.clone());
            plan = self.again(plan).map_err(|broken| Verdict::bad(Outcome::Undecided, broken.to_string()))?;
            let unchanged = plan.cib.version() == version && plan.existing == before;
            if !moved_on && !error.may_pass() && unchanged {
                return Err(failed(&error));
            }
            if !plan.cib.have_quorum() {
                return Err(Verdict::bad(Outcome::Undecided, "this partition has lost quorum"));
            }
        }
    }

    /// The link may have come back meanwhile (§3.5). Then the constraint only keeps the peer from being promoted.
    fn recheck(&self, plan: &Plan, outcome: Outcome, why: &str) -> Verdict {
        let others = self.context.other_ids();
        let disks = self.context.disks().inspect_err(|error| tracing::warn!("{error}")).ok().flatten();
        let healed = disks.is_some_and(|disks| disks.all_peers_up_to_date(&others));
        if !healed {
            return Verdict::good(outcome, why);
        }
        let end = match self.retract(&plan.wanted.id) {
            Ok(()) => "removed the constraint".to_owned(),
            Err(why) => format!("cannot remove the constraint: {why}"),
        };
        Verdict::warning(Outcome::Undecided, format!("all peer disks are now UpToDate; {end}"))
    }

    fn retract(&self, id: &str) -> anyhow::Result<()> {
        let deadline = Deadline::after(self.context.options.dc_timeout.max(Duration::from_secs(5)));
        let mut reader = Reader::new(self.context);
        loop {
            let quorum = self.context.tool.ask_quorum();
            let (Read::Cluster(cib) | Read::Local(cib)) = reader.read()?;
            let Some(patch) = cib.patch_without(id) else { return Ok(()) };
            if !has_quorum(&cib, &quorum) {
                bail!("this partition has no quorum");
            }
            match self.context.tool.patch(&patch, deadline.step(Duration::from_secs(10))) {
                Err(error) if error.may_pass() && !deadline.is_over() => {
                    deadline.sleep(RETRY_DELAY + jitter());
                }
                done => return Ok(done?),
            }
        }
    }
}

fn rejected(id: &str) -> Verdict {
    let why = format!("the constraint {id} rejects me. DATA INTEGRITY at RISK: a peer is probably Primary");
    Verdict::bad(Outcome::Undecided, why)
}

fn described(members: &Members, peers: &[PeerState]) -> String {
    if members.peer_unknown {
        return "cannot determine which peer was lost".to_owned();
    }
    let each = members.excluded.iter().zip(peers);
    each.map(|(member, state)| format!("{} is {}", member.name, state.as_str()))
        .collect::<Vec<_>>()
        .join(", ")
}

fn sentence(text: &str) -> String {
    if text.ends_with(['!', '.']) { text.to_owned() } else { format!("{text}.") }
}

/// A time that differs between two handlers, so that they do not collide again.
pub(super) fn jitter() -> Duration {
    let now = unix_time();
    Duration::from_millis(u64::from((now.subsec_micros() ^ std::process::id()) % 60))
}
