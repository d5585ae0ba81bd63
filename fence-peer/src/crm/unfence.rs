//! Unfencing admits the peers whose data are current again. When the data of all are current, it removes the constraint
//! (`spec/fence-peer.md` §4). It never admits a peer that is not UpToDate: the engine's state decides, whatever the
//! environment says.

use std::time::Duration;

use palisade_os::Deadline;
use palisade_pacemaker::cib::{Cib, Expression, Location, Node};
use palisade_pacemaker::handler::UpToDateNodes;

use super::decision::LocalData;
use super::disks::{Disks, Peer, PeerData};
use super::fence::jitter;
use super::members::{Member, Members, expressions};
use super::{Context, ENGINE_TIMEOUT, QUORUM_TIMEOUT, Read, Reader, Verdict};
use crate::outcome::Outcome;

/// Limit of all writes together. No I/O waits for them, and a constraint that stays only keeps nodes from being
/// promoted.
const WRITE_BUDGET: Duration = Duration::from_secs(30);

/// Least and most time of one write: a busy cluster needs seconds for it.
const WRITE_TIMEOUT_RANGE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(10));

/// What is done to a constraint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Plan {
    /// `--unfence-only-if-owner-match` forbids to touch it.
    NotOwner,
    /// Every node is UpToDate, or would be admitted: it is removed.
    Remove,
    /// No further node is admitted.
    StillInPlace,
    /// It becomes this.
    Admit(Location),
    /// It does not have the form of a handler's constraint, and some node is not UpToDate.
    Foreign,
    /// A node that it admits may have put it there, and may go on as Primary without this one.
    HolderAway,
}

/// What table §4 depends on.
pub(super) struct Facts<'a> {
    /// The constraint, if it has the form of a handler's.
    pub have: Option<&'a Location>,
    /// It bans this node.
    pub rejects_own: bool,
    /// A node that it admits is not connected, and no Primary is: whoever is UpToDate here may have been left behind.
    pub holder_away: bool,
    /// `--unfence-only-if-owner-match`: a constraint that bans this node is not touched.
    pub owner_match: bool,
    /// The engine's state.
    pub disks: &'a Disks,
    /// Node ids that must be connected, besides this node's.
    pub others: &'a [u8],
    /// The nodes that may be admitted, with their expressions. The flag marks this node.
    pub candidates: &'a [(Member, bool, Expression)],
    /// All nodes of the resource, none if the cluster does not know all of them.
    pub nodes: &'a [Node<'a>],
}

/// Table §4.
pub(super) fn plan(facts: &Facts<'_>) -> Plan {
    if facts.owner_match && (facts.rejects_own || facts.have.is_none()) {
        return Plan::NotOwner;
    }
    if facts.disks.local() == LocalData::UpToDate && facts.disks.all_peers_up_to_date(facts.others) {
        return Plan::Remove;
    }
    let Some(have) = facts.have else { return Plan::Foreign };
    if facts.holder_away {
        return Plan::HolderAway;
    }
    let good = |member: &Member, own: bool| match own {
        true => facts.disks.local() == LocalData::UpToDate,
        false => member.id.is_some() && facts.disks.is_up_to_date(member.id),
    };
    let mut wider = have.clone();
    for (member, own, expression) in facts.candidates {
        let there = |e: &Expression| (&e.attribute, &e.value) == (&expression.attribute, &expression.value);
        if good(member, *own) && !have.admitted.iter().any(there) {
            wider.admitted.push(expression.clone());
        }
    }
    // A constraint that bans no node protects nothing, and misleads its readers. Only a node with current data removes
    // it; on another node it stays.
    if !facts.nodes.is_empty() && !facts.nodes.iter().any(|node| wider.bans(node)) {
        return if facts.disks.local() == LocalData::UpToDate { Plan::Remove } else { Plan::StillInPlace };
    }
    if wider == *have { Plan::StillInPlace } else { Plan::Admit(wider) }
}

/// Unfences and says how it ended.
pub(super) fn run(context: &Context<'_>) -> Verdict {
    attempt(context).unwrap_or_else(|broken| Verdict::warning(Outcome::Undecided, broken.to_string()))
}

fn attempt(context: &Context<'_>) -> anyhow::Result<Verdict> {
    let mut reader = Reader::new(context);
    let mut deadline = None;
    loop {
        let quorum = context.tool.ask_quorum();
        let (Read::Cluster(cib) | Read::Local(cib)) = reader.read()?;
        let deadline = *deadline.get_or_insert_with(|| Deadline::after(WRITE_BUDGET));
        let target = context.target(&cib)?;
        let ids = context.ids(&target);
        let id = ids.location();
        let Some(element) = cib.constraint(&id) else { return Ok(nothing(context)) };
        // Who has just been fenced may not have noticed that its connections are gone.
        if let Err(error) = palisade_control::ask_peers(context.resource, ENGINE_TIMEOUT) {
            tracing::debug!("cannot ping the peers: {error}");
        }
        let disks = match context.disks() {
            Ok(Some(disks)) => disks,
            Ok(None) => return Ok(kept(context, "the resource is not configured")),
            Err(error) => return Ok(kept(context, &error.to_string())),
        };
        let have = Location::read(element);
        let members = members(context, &cib, &disks);
        let rejects_own = match (&members, &have) {
            (Some(members), Some(have)) => members.rejects_own(&cib, have),
            _ => true,
        };
        let holder_away = match (&members, &have) {
            (Some(members), Some(have)) if !disks.primary && !disks.sees_primary => {
                let holder =
                    |peer: &Peer| peer.data == PeerData::Away && members.admits_peer(&cib, have, peer.id);
                disks.peers.iter().any(holder)
            }
            _ => false,
        };
        let plan = plan(&Facts {
            have: have.as_ref(),
            rejects_own,
            holder_away,
            owner_match: context.options.owner_match,
            disks: &disks,
            others: &context.other_ids(),
            candidates: &candidates(context, &cib, &target, members.as_ref()),
            nodes: &members.as_ref().and_then(|members| members.nodes(&cib)).unwrap_or_default(),
        });
        let (patch, done) = match &plan {
            Plan::NotOwner => {
                let why = format!("the owner of {id} does not match; keeping the constraint");
                return Ok(Verdict::warning(Outcome::Done, why));
            }
            Plan::Foreign => return Ok(kept(context, "it does not look like a fencing constraint")),
            Plan::HolderAway => {
                return Ok(kept(context, "a node that it allows is disconnected and may still be Primary"));
            }
            Plan::StillInPlace => return Ok(still(context, &disks, &id)),
            // With 8.4 all nodes are admitted or none.
            Plan::Admit(_) if context.is_eight() => return Ok(still(context, &disks, &id)),
            Plan::Remove => (cib.patch_without(&id), format!("Removed constraint {id}")),
            Plan::Admit(wider) => (cib.patch_to(wider), admitted(wider)),
        };
        let Some(patch) = patch else { return Ok(still(context, &disks, &id)) };
        // Without the library's answer the CIB's word is enough, although it may be late: a child process is too much
        // here.
        if !cib.have_quorum() || quorum.answer_of_library(QUORUM_TIMEOUT) == Some(false) {
            return Ok(kept(context, "this partition has no quorum"));
        }
        match context.tool.patch(&patch, deadline.left().clamp(WRITE_TIMEOUT_RANGE.0, WRITE_TIMEOUT_RANGE.1))
        {
            Ok(()) => return Ok(Verdict::good(Outcome::Done, done)),
            Err(error) if error.may_pass() && !deadline.is_over() => {
                deadline.sleep(Duration::from_millis(40) + jitter());
            }
            Err(error) => return Ok(kept(context, &error.to_string())),
        }
    }
}

/// Exit code where the constraint stays although it was to be changed: 1 from 8.4's handler, 0 from 9's.
fn kept(context: &Context<'_>, why: &str) -> Verdict {
    let outcome = if context.is_eight() { Outcome::Undecided } else { Outcome::Done };
    Verdict::warning(outcome, format!("keeping the constraint: {why}"))
}

fn nothing(context: &Context<'_>) -> Verdict {
    let mut nodes = context.environment.nodes();
    match context.environment.up_to_date_nodes() {
        UpToDateNodes::Mask(mask) => nodes.retain(|id, _| mask & (1 << id) == 0),
        _ => nodes.clear(),
    }
    let excluded: Vec<String> = nodes.into_values().collect();
    if excluded.is_empty() {
        return Verdict::good(Outcome::Done, "no constraint in place, nothing to do");
    }
    let why = format!("no constraint in place, but these nodes are not UpToDate: {}", excluded.join(", "));
    Verdict::warning(Outcome::Done, why)
}

fn still(context: &Context<'_>, disks: &Disks, id: &str) -> Verdict {
    let mine = disks.local() != LocalData::UpToDate;
    if !context.is_eight() {
        let why = if mine { "not all local disks are UpToDate" } else { "nothing to do" };
        return Verdict::good(Outcome::Done, format!("{id} is still in place; {why}"));
    }
    let whose = if mine { "The local" } else { "The peer's" };
    Verdict::warning(Outcome::Undecided, format!("{whose} disks are not all UpToDate; {id} stays in place"))
}

fn admitted(wider: &Location) -> String {
    let names: Vec<&str> = wider.admitted.iter().map(|e| e.value.as_str()).collect();
    format!("{} now allows {}", wider.id, names.join(", "))
}

/// The nodes with current data: as the mask says, else as the engine says.
fn members(context: &Context<'_>, cib: &Cib, disks: &Disks) -> Option<Members> {
    let environment = context.environment;
    let own_name = || context.own_name();
    let outsiders = context.outsiders(cib);
    let Some(own) = environment.my_node_id().ok().flatten() else {
        return Members::for_fencing(cib, environment, &context.host, outsiders, own_name).ok();
    };
    let by_state = || {
        let own_bit = u32::from(disks.local() == LocalData::UpToDate) << own;
        let peers = disks.peers.iter().filter_map(|peer| peer.id).filter(|id| *id < 32);
        peers.filter(|id| disks.is_up_to_date(Some(*id))).fold(own_bit, |mask, id| mask | 1 << id)
    };
    let mask = match environment.up_to_date_nodes() {
        UpToDateNodes::Mask(mask) => mask,
        UpToDateNodes::Absent => by_state(),
        UpToDateNodes::Malformed(text) => {
            tracing::warn!("Invalid node mask UP_TO_DATE_NODES='{text}'; using the engine's status instead.");
            by_state()
        }
    };
    Members::by_mask(cib, environment, own, mask, outsiders, own_name)
        .map_err(|error| tracing::warn!("{error}"))
        .ok()
}

fn candidates(
    context: &Context<'_>,
    cib: &Cib,
    target: &str,
    members: Option<&Members>,
) -> Vec<(Member, bool, Expression)> {
    let Some(members) = members else { return Vec::new() };
    let attribute = context.options.attribute.as_deref();
    let all = expressions(cib, &context.ids(target), attribute, &members.included);
    let own = |member: &Member| members.own.contains(member);
    members.included.iter().cloned().zip(all).map(|(m, e)| (m.clone(), own(&m), e)).collect()
}
