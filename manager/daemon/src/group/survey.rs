//! Asks the other members how they are.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use palisade_api::Code;
use palisade_api::types::{Group, Member, MemberRole};
use palisade_record::epoch::Survey;
use palisade_record::node::{Node, Settings};
use palisade_record::token::Token;
use tokio::time::timeout;
use tracing::info;

use crate::link::{Greeting, Request};
use crate::manager::{Manager, NO_LEADER, UNKNOWN};

const TIMEOUT: Duration = Duration::from_secs(3);

/// The news that this node was removed.
pub struct Removal {
    /// The group still has changes to deliver here.
    pub is_awaited: bool,
}

/// Asks all members.
pub async fn all(manager: &Manager) -> Survey {
    ask(manager, false).await.0
}

/// In a routine survey, a follower asks only its leader and the silent nodes, so that traffic grows linearly with the group.
pub async fn ask(manager: &Manager, is_routine: bool) -> (Survey, Option<Removal>) {
    let (own, mut nodes) = (manager.standing(), manager.other_members());
    let leader = own.leader.clone().filter(|_| is_routine && !own.is_leader());
    if let Some(leader) = &leader {
        nodes.retain(|node| {
            node.fingerprint == *leader || manager.state().silent.contains_key(&node.fingerprint)
        });
    }
    let hello = Request::Hello(own.seen.clone());
    let answers =
        join_all(nodes.iter().map(|node| timeout(TIMEOUT, manager.links.request(&node.fingerprint, &hello))))
            .await;
    let (mut found, mut removal) = (Survey { own, peers: Vec::new(), absent: Vec::new() }, None);
    let mut unaware = None;
    for (node, answer) in nodes.into_iter().zip(answers) {
        let why =
            match answer.unwrap_or_else(|_| Err(Code::Unavailable.with("its manager is not responding"))) {
                Ok(Greeting::Member(mut peer)) => {
                    if peer.seen == found.own.seen {
                        peer.nodes.clone_from(&found.own.nodes);
                    }
                    manager.nodes().learn(&peer.nodes, &peer.seen);
                    let failure = match peer.epoch() {
                        None => Some("its store is not usable"),
                        epoch => (found.own.seat.is_some() && epoch != found.own.epoch())
                            .then_some("it is in another epoch"),
                    };
                    note(manager, &node, failure.map(str::to_owned));
                    found.peers.push(peer);
                    continue;
                }
                Ok(Greeting::Removed { version, is_awaited }) => {
                    // That node may not know yet that this one has joined again.
                    if !found.own.seen.has(version) || !manager.is_member(manager.fingerprint()) {
                        removal = Some(Removal {
                            is_awaited: is_awaited || removal.is_some_and(|other: Removal| other.is_awaited),
                        });
                    }
                    "it has removed this node".to_owned()
                }
                Err(error) => {
                    if error.code == Code::Forbidden {
                        unaware = Some(node.name.clone());
                    }
                    error.message
                }
            };
        note(manager, &node, Some(why.clone()));
        found.absent.push((node, why));
    }
    if manager.standing().seat == found.own.seat {
        let lacks_majority = leader.is_none() && !found.has_majority();
        // If the others are only silent, the last finding stands.
        if found.has_majority() || found.peers.iter().any(|peer| leader.as_ref() == Some(&peer.fingerprint)) {
            manager.report(UNKNOWN, Ok::<_, String>(()));
        } else if let Some(other) = unaware.filter(|_| lacks_majority) {
            let own = &manager.name;
            let why = format!(
                "{other} does not know this node, as after a restore from backups; run 'palisade manager add {own}' there"
            );
            manager.report(UNKNOWN, Err(why));
        }
        let mut state = manager.state();
        state.lacks_majority = lacks_majority;
        state.is_removed |= removal.is_some();
    }
    (found, removal)
}

/// Remembers whether a node takes part, and logs when that changes.
pub fn note(manager: &Manager, node: &Node, failure: Option<String>) {
    let silent = &mut manager.state().silent;
    let since = silent.remove(&node.fingerprint).map(|(since, _)| since);
    match (since, &failure) {
        (Some(_), None) => info!("{} is back", node.name),
        (None, Some(why)) => info!("lost {}: {why}", node.name),
        _ => {}
    }
    silent.extend(failure.map(|why| (node.fingerprint.clone(), (since.unwrap_or_else(Instant::now), why))));
}

/// Describes the group as the last survey found it.
pub fn describe(manager: &Manager) -> Group {
    let (own, nodes, removed) = (manager.standing(), manager.nodes().nodes(), manager.is_removed());
    let settings: Vec<Settings> = manager.record.borrow().list().collect();
    let now = palisade_os::clock::unix_seconds();
    let is_due = |token: &Token| token.is_suspended && token.expires.is_none_or(|end| now < end);
    let mut suspended_tokens: Vec<String> =
        manager.record.borrow().list().filter(is_due).map(|token| token.name).collect();
    suspended_tokens.sort();
    let of = |node: &Node| settings.iter().find(|one| one.name == node.name);
    let state = manager.state();
    let member = |node: Node| Member {
        role: match node.seat {
            _ if own.leader.as_ref() == Some(&node.fingerprint) => MemberRole::Leader,
            Some(seat) if own.voters.iter().any(|voters| voters.contains(&seat.id)) => MemberRole::Voter,
            _ => MemberRole::Learner,
        },
        domain: of(&node).and_then(|own| own.domain.clone()),
        placement: of(&node).is_none_or(|own| !own.is_excluded),
        error: state.silent.get(&node.fingerprint).map(|(_, why)| why.clone()),
        address: node.address.map(|address| address.to_string()),
        fingerprint: node.fingerprint,
        name: node.name,
    };
    let (former, current): (Vec<Node>, Vec<Node>) = nodes.into_iter().partition(|node| node.is_removed);
    let mut members: Vec<Member> = current.into_iter().map(member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Group {
        epoch: own.epoch().map(|epoch| epoch.number),
        writable: own.seat.is_some()
            && !removed
            && !state.problems.contains_key(NO_LEADER)
            && (!state.lacks_majority || members.len() <= 2),
        problems: state.problems.values().cloned().collect(),
        fingerprint: own.fingerprint,
        removed,
        members,
        former_members: former.into_iter().map(|node| node.fingerprint).collect(),
        suspended_tokens,
    }
}
