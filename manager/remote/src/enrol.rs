//! Brings the nodes of a command into one group, through the sessions that it has with them.
//!
//! A node that cannot join stays reachable over ssh, and the members deliver its changes that way.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_api::call;
use palisade_api::types::{Group, Invite};
use palisade_node::manager::{self, Candidate};
use palisade_node::message::Task;
use palisade_record::volume::{Edit, Update};
use palisade_ui::Errors;
use palisade_ui::text::listed;
use palisade_volume::config::is_local;
use palisade_volume::config::layout::Layout;

use crate::catalog;
use crate::nodes::{Node, Nodes};

/// For a token that is used at once.
pub const TOKEN_SECONDS: u32 = 300;

/// The nodes that a command is about.
#[derive(Default)]
pub struct Parties {
    /// Replicas and cluster nodes. Their groups are merged.
    pub core: BTreeSet<String>,
    /// These join only if they are in no other group, because a diskless node may serve several clusters.
    pub others: BTreeSet<String>,
    /// Enters their volume in the record.
    pub volume: Option<Update>,
}

impl Parties {
    pub fn of_volume(layout: &Layout) -> Self {
        Self {
            core: layout.replicas().map(|member| member.host.clone()).collect(),
            others: layout.hosts(),
            volume: Some(catalog::update(layout, Edit::Adopt(catalog::entry(layout)))),
        }
    }

    pub fn of_cluster(nodes: &Nodes) -> Self {
        Self { core: nodes.names(), ..Self::default() }
    }

    /// For a command that merges no groups.
    pub fn loosely(nodes: &Nodes) -> Self {
        Self { others: nodes.names(), ..Self::default() }
    }

    pub fn has(&self, node: &str) -> bool {
        self.core.contains(node) || self.others.contains(node)
    }
}

/// The nodes that may join, each with its state or with why its manager fails.
pub type Candidates = Vec<(Node, Result<Candidate>)>;

/// Starts the managers.
pub fn candidates(nodes: &Nodes) -> Candidates {
    let answers = nodes.sessions.iter().cloned().zip(nodes.results::<Option<Candidate>>(&Task::Candidate));
    answers.filter_map(|(node, (_, answer))| Some((node, answer.transpose()?))).collect()
}

/// Fails if a core party's group and this node's have parted, and uniting them would bring back a stale configuration.
pub fn check_not_parted(candidates: &Candidates, parties: &Parties) -> Result<()> {
    let own = LazyCell::new(|| {
        let is_running = manager::is_set_up() && manager::start().is_ok();
        is_running.then(|| manager::peek(&call::known_group()).ok()).flatten()
    });
    let removed_by = |one: &Group, other: &Group| {
        let found = other.members.iter().find(|member| one.former_members.contains(&member.fingerprint));
        found.map(|member| member.name.clone())
    };
    for (Node { name, .. }, answer) in candidates {
        let Ok(Candidate { group: theirs, .. }) = answer else { continue };
        if is_local(name) || !parties.core.contains(name) {
            continue;
        }
        let is_listed = theirs.members.iter().any(|member| is_local(&member.name));
        ensure!(
            is_listed || theirs.former_members.is_empty() || own.is_some() || !manager::is_set_up(),
            "cannot tell whether the group of {name} has removed this node, because its own manager is not responding; see 'systemctl status palisade-manager'"
        );
        // It is in this group, or was removed and has nothing but its old record.
        let Some(own) = own.as_ref().filter(|own| !knows(theirs, own)) else { continue };
        // One that has stayed alone may return.
        let has_continued = theirs.members.len() > 1;
        // Until a removed node has discarded its record, it is no member of its own group.
        let itself = theirs.former_members.contains(&own.fingerprint).then(palisade_os::hostname);
        let removed = itself.or_else(|| removed_by(theirs, own));
        if let Some(removed) = removed.or_else(|| removed_by(own, theirs).filter(|_| has_continued)) {
            // Neither side can tell which one is obsolete.
            bail!(
                "{name}: its group ({}) and this node's have parted, because {removed} was removed; nothing was changed. Reinstall removed servers before you reuse them, or see 'Membership' in manager.md",
                listed(theirs.members.iter().map(|member| &member.name))
            );
        }
    }
    Ok(())
}

/// Chooses the node whose record the command uses.
pub fn choose_home(candidates: &Candidates, parties: &Parties) -> Result<Node> {
    let running = candidates.iter().filter_map(|(node, answer)| Some((node, &answer.as_ref().ok()?.group)));
    let rank = |(node, group): &(&Node, &Group)| {
        let has_core = group.members.iter().any(|member| parties.core.contains(&member.name));
        (
            has_core,
            group.members.len() > 1,
            !group.removed,
            group.epoch.is_some(),
            is_local(&node.name),
            group.members.len(),
        )
    };
    let failure = candidates.iter().find_map(|(_, answer)| answer.as_ref().err());
    match (running.clone().max_by_key(rank), failure) {
        (Some((node, group)), _) if group.members.len() > 1 || failure.is_none() => {
            let mut fellows = running.filter(|(_, other)| {
                !group.writable && other.writable && knows(group, other) && knows(other, group)
            });
            Ok(fellows.next().map_or(node, |(fellow, _)| fellow).clone())
        }
        // The manager that fails may be the only one that knows the group.
        (_, Some(why)) => Err(anyhow!("{why:#}")),
        _ => Node::local(),
    }
}

/// Has the candidates join the group of `home`. Returns why some did not.
pub fn unite(home: &Node, candidates: Candidates, parties: &Parties) -> Errors {
    let unite = |(node, candidate): (Node, Result<Candidate>)| {
        let candidate = candidate?;
        let own: Candidate = home.request(&Task::Candidate)?;
        let is_member = knows(&own.group, &candidate.group) && knows(&candidate.group, &own.group);
        // A removed node may still have its old record. It returns only as a node of a volume, not to get a last change.
        let returns = knows(&candidate.group, &own.group) && !parties.core.is_empty();
        let is_taken = candidate.group.members.len() > 1 && !knows(&own.group, &candidate.group);
        if is_member || is_taken && !returns && !parties.core.contains(&node.name) {
            return Ok(());
        }
        let used = own.endpoints.map(|(_, own)| own).or(candidate.endpoints.map(|(asking, _)| asking));
        let addresses = used.filter(|ip| !ip.is_loopback()).into_iter().chain(own.addresses).collect();
        let token = home.manager(call::invite(&Invite {
            node: node.name.clone(),
            addresses,
            lifetime: TOKEN_SECONDS,
        }));
        let joined = token.and_then(|token| node.manager(call::join(&token)));
        joined.map(drop).with_context(|| {
            format!("{} has not joined the managers, and is still reached over ssh", node.name)
        })
    };
    candidates
        .into_iter()
        .filter(|(node, _)| node.name != home.name)
        .filter_map(|one| unite(one).err())
        .collect()
}

fn knows(one: &Group, other: &Group) -> bool {
    one.members.iter().any(|member| member.fingerprint == other.fingerprint)
}
