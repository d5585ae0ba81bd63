//! The nodes of a group.

use std::borrow::Cow;
use std::net::SocketAddr;

use palisade_conf::hostnames_equal;
use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::epoch::Seat;
use crate::merge::merge;
use crate::token::{self, Credential};
use crate::{Draft, Kind, Record, Refusal};

/// One installation. A server that was reinstalled is another node with the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The SHA-256 of its CA certificate, in hex.
    pub fingerprint: String,
    /// As `uname -n` prints it.
    pub name: String,
    /// Where its manager was last reached by a node that joined, or joined from.
    pub address: Option<SocketAddr>,
    /// Its place in a Raft group.
    pub seat: Option<Seat>,
    /// It has no access any more. The object stays, so that the node can still be sent its last changes.
    pub is_removed: bool,
}

impl Kind for Node {
    const PREFIX: &'static str = "node/";

    fn id(&self) -> Cow<'_, str> {
        (&self.fingerprint).into()
    }
}

impl Node {
    pub(crate) fn unite(self, other: &Self) -> Self {
        Self {
            is_removed: self.is_removed || other.is_removed,
            address: self.address.or(other.address),
            ..self
        }
    }
}

/// What the administrator has said about a server. It outlasts a reinstallation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Settings {
    /// As `uname -n` prints it.
    pub name: String,
    /// The rack, room or host with which it fails.
    pub domain: Option<String>,
    /// Automatic placement gives it nothing.
    pub is_excluded: bool,
}

impl Settings {
    /// Keeps what either side has said against placing replicas there.
    pub(crate) fn unite(self, other: &Self) -> Self {
        Self {
            domain: self.domain.or_else(|| other.domain.clone()),
            is_excluded: self.is_excluded || other.is_excluded,
            ..self
        }
    }
}

impl Kind for Settings {
    const PREFIX: &'static str = "node-settings/";

    fn id(&self) -> Cow<'_, str> {
        (&self.name).into()
    }
}

/// Returns the nodes that were not removed.
pub fn members(record: &Record) -> impl Iterator<Item = Node> {
    record.list::<Node>().filter(|node| !node.is_removed)
}

/// Gives a node a seat, and merges its record. Without a token, the caller has checked that some member knows it.
///
/// A member with the same name is removed: the token names it, and so says that the server was reinstalled.
pub fn admit(
    draft: &mut Draft<'_>,
    node: &Node,
    theirs: &Record,
    token: Option<&Credential>,
) -> Result<(), Refusal> {
    let ours = draft.record;
    match token {
        Some(credential) => token::redeem(draft, credential, &node.name)?,
        None if ours.get::<Node>(&node.fingerprint).is_none_or(|known| !known.is_removed) => {}
        None => return Err(Refusal::NotMember(node.name.clone())),
    }
    let is_new = |other: &Node| {
        other.fingerprint != node.fingerprint && ours.get::<Node>(&other.fingerprint).is_none()
    };
    let is_other_group = token.is_some() && ours.get::<Node>(&node.fingerprint).is_none();
    let clashes = |other: &Node| {
        named(ours, &other.name).any(|own| is_other_group || theirs.get::<Node>(&own.fingerprint).is_none())
    };
    if let Some(other) = members(theirs).filter(is_new).find(clashes).filter(|_| token.is_some()) {
        return Err(Refusal::NameClash(other.name));
    }
    if token.is_some() {
        check_no_stale_change(ours, theirs).and_then(|()| check_no_stale_change(theirs, ours))?;
    }
    merge(draft, theirs);
    if is_other_group {
        // That group may once have removed our members, which would then discard this record. By joining, it trusts them again.
        members(ours)
            .filter(|own| theirs.get::<Node>(&own.fingerprint).is_some())
            .for_each(|own| draft.put(&own));
    }
    if token.is_some() {
        mark_removed(draft, &node.name);
    }
    draft.put(node);
    Ok(())
}

/// Fails if `other` is the group of a node that `group` has removed, and has a change for one of that group's members.
fn check_no_stale_change(group: &Record, other: &Record) -> Result<(), Refusal> {
    let is_removed = |node: &Node| group.get::<Node>(&node.fingerprint).is_some_and(|known| known.is_removed);
    let is_foreign =
        |name: &String| named(group, name).next().is_some() && named(other, name).next().is_none();
    let target = other.list::<Change>().flat_map(|change| change.nodes).find(is_foreign);
    match members(other).find(is_removed).zip(target) {
        Some((removed, target)) => Err(Refusal::StaleChange { removed: removed.name, target }),
        None => Ok(()),
    }
}

/// Ends the access of a node. Returns whether it was a member.
pub fn remove(draft: &mut Draft<'_>, name: &str) -> bool {
    token::withdraw_invitations(draft, name);
    draft.delete::<Settings>(name);
    mark_removed(draft, name);
    named(draft.record, name).next().is_some()
}

fn mark_removed(draft: &mut Draft<'_>, name: &str) {
    for node in named(draft.record, name) {
        draft.put(&Node { is_removed: true, ..node });
    }
}

/// Whether a removed node has to keep trusting the group, because a change still waits for it.
#[must_use]
pub fn is_awaited(record: &Record, node: &Node) -> bool {
    let mut awaited = record.list::<Change>().flat_map(|change| change.nodes);
    named(record, &node.name).next().is_none() && awaited.any(|name| hostnames_equal(&name, &node.name))
}

fn named(record: &Record, name: &str) -> impl Iterator<Item = Node> {
    members(record).filter(move |node| hostnames_equal(&node.name, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Version;
    use crate::token::{Role, Token};

    fn node(name: &str) -> Node {
        Node { fingerprint: format!("of {name}"), name: name.to_owned(), ..Node::default() }
    }

    /// A group that has a change for one node, and invites the other group's first node.
    fn group(writer: u64, members: [&str; 2], removed: &[&str], awaited: &str) -> Record {
        let mut record = Record::default();
        record.update(Version { writer, counter: 1 }, |draft| {
            members.iter().for_each(|name| draft.put(&node(name)));
            removed.iter().for_each(|name| draft.put(&Node { is_removed: true, ..node(name) }));
            draft.put(&Change {
                id: writer.to_string(),
                nodes: [awaited.to_owned()].into(),
                ..Change::default()
            });
            for name in ["alice", "bob"] {
                let (digest, name) = (name.to_owned(), name.to_owned());
                draft.put(&Token { digest, name, role: Role::Join, expires: None, is_suspended: false });
            }
        });
        record
    }

    #[test]
    fn removed_servers_bring_no_change_for_their_former_group() {
        let join = |ours: &Record, name: &str, theirs: &Record| {
            let token = Credential { digest: name.to_owned(), now: 0 };
            admit(&mut ours.draft(Version { writer: 3, counter: 1 }), &node(name), theirs, Some(&token))
        };
        let live = group(1, ["alice", "dave"], &["bob"], "bob");
        for (awaited, is_refused) in [("alice", true), ("frank", false), ("zoe", false)] {
            let stale = group(2, ["bob", "frank"], &[], awaited);
            let refusal = || Refusal::StaleChange { removed: "bob".to_owned(), target: "alice".to_owned() };
            for result in [join(&live, "bob", &stale), join(&stale, "alice", &live)] {
                assert_eq!(result.err(), is_refused.then(refusal), "{awaited}");
            }
        }
        // Groups that have never parted may share a diskless node.
        assert_eq!(join(&live, "bob", &group(2, ["erin", "frank"], &[], "alice")), Ok(()));
    }
}
