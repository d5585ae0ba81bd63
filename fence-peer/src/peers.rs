//! Host names of the lost peers. 8.4 gives names, 9 gives node ids (`spec/fence-peer.md` §1, §9).
//!
//! The peers that are named here may be shot or outdated. So the answer is exact, or an error: never this node, never a
//! node that DRBD is still connected to, never a guess among several.

use palisade_control::{ConnectionState, ResourceStatus};
use palisade_pacemaker::Environment;
use palisade_pacemaker::handler::InvalidNodeId;
use palisade_pacemaker::handler::{NODE_ID_MAX, UpToDateNodes};

use crate::host::Host;

/// Why the peers are not known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeersError {
    /// Nothing in the environment names a peer.
    #[error(
        "Cannot determine the lost peer from DRBD_PEERS, DRBD_PEER, DRBD_PEER_NODE_ID or UP_TO_DATE_NODES. This \
         program works only as a DRBD fence-peer handler."
    )]
    Unnamed,
    /// A variable holds no node id or mask.
    #[error("Invalid {variable}={text}; cannot determine the lost peer.")]
    Malformed {
        /// The variable.
        variable: &'static str,
        /// Its value.
        text: String,
    },
    /// A node id without host name.
    #[error("No host name for node ID {0}: DRBD_NODE_ID_{0} is not set. Run the handler through drbdadm.")]
    NoName(u8),
    /// The peer's bit is set.
    #[error("Refusing to fence node {0}: UP_TO_DATE_NODES lists it as UpToDate.")]
    PeerCounts(u8),
    /// The environment names this node.
    #[error("Refusing to fence {0}: it is the local node.")]
    Myself(String),
    /// A text that cannot be a host name.
    #[error("Invalid host name '{0}'.")]
    NoHostName(String),
}

/// Host names of the peers that were lost.
///
/// With 9 the lost peer is that of the connection (`DRBD_PEER_NODE_ID`). Without this variable the lost peers are those
/// whose bit in the mask is clear. The peers that `status` shows as connected are not lost: the bit of a peer that is
/// being resynced is clear too. If a node id has several names, all of them are given, since any may be the right one.
pub fn lost_peers(
    environment: &Environment,
    status: Option<&ResourceStatus>,
    host: &Host,
) -> Result<Vec<String>, PeersError> {
    let names = match by_name(environment) {
        Some(names) => names,
        None => by_node_id(environment, status)?,
    };
    for name in &names {
        if !is_host_name(name) {
            return Err(PeersError::NoHostName(name.clone()));
        }
        if host.is_me(name) {
            return Err(PeersError::Myself(name.clone()));
        }
    }
    Ok(names)
}

/// 8.4: `DRBD_PEERS`, else `DRBD_PEER`.
fn by_name(environment: &Environment) -> Option<Vec<String>> {
    let text =
        environment.engine_variable("DRBD_PEERS").or_else(|| environment.engine_variable("DRBD_PEER"))?;
    let names: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
    (!names.is_empty()).then_some(names)
}

fn by_node_id(environment: &Environment, status: Option<&ResourceStatus>) -> Result<Vec<String>, PeersError> {
    let malformed = |variable| move |InvalidNodeId(text)| PeersError::Malformed { variable, text };
    let me = environment.my_node_id().map_err(malformed("DRBD_MY_NODE_ID"))?;
    let peer = environment.peer_node_id().map_err(malformed("DRBD_PEER_NODE_ID"))?;
    let mask = match environment.up_to_date_nodes() {
        UpToDateNodes::Malformed(text) => return Err(malformed("UP_TO_DATE_NODES")(InvalidNodeId(text))),
        UpToDateNodes::Absent => None,
        UpToDateNodes::Mask(mask) => Some(mask),
    };
    let counts = |id: u8| mask.is_some_and(|mask| mask & (1 << id) != 0);
    let names = environment.nodes();
    let ids: Vec<u8> = match (peer, mask) {
        (Some(id), _) if counts(id) => return Err(PeersError::PeerCounts(id)),
        (Some(id), _) => vec![id],
        (None, None) => return Err(PeersError::Unnamed),
        (None, Some(_)) => (0..=NODE_ID_MAX)
            .filter(|id| names.contains_key(id) && !counts(*id) && Some(*id) != me)
            .filter(|id| !is_connected(status, *id))
            .collect(),
    };
    let mut lost = Vec::new();
    for id in ids {
        if Some(id) == me {
            return Err(PeersError::Myself(format!("node id {id}")));
        }
        let all = names.get(&id).ok_or(PeersError::NoName(id))?;
        lost.extend(all.split_whitespace().map(str::to_owned));
    }
    if lost.is_empty() { Err(PeersError::Unnamed) } else { Ok(lost) }
}

/// Whether the engine is connected to the peer with that node id.
pub fn is_connected(status: Option<&ResourceStatus>, id: u8) -> bool {
    status
        .and_then(|status| status.connection(i32::from(id)))
        .is_some_and(|connection| connection.connection_state == ConnectionState::Connected)
}

/// Whether a program may be given this as the name or address of a host. It must not look like an option, nor hold
/// blanks or characters that mean something to a shell.
#[must_use]
pub fn is_host_name(name: &str) -> bool {
    let ordinary = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%');
    !name.is_empty() && name.len() <= 255 && !name.starts_with('-') && name.chars().all(ordinary)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn host(name: &str) -> Host {
        Host { name: name.to_owned(), ..Host::this() }
    }

    fn lost(vars: &[(&str, &str)]) -> Result<Vec<String>, PeersError> {
        lost_peers(&Environment::from_vars(vars.iter().copied()), None, &host("alice"))
    }

    const THREE: [(&str, &str); 4] = [
        ("DRBD_MY_NODE_ID", "0"),
        ("DRBD_NODE_ID_0", "alice"),
        ("DRBD_NODE_ID_1", "bob"),
        ("DRBD_NODE_ID_2", "charlie charlie-b"),
    ];

    fn nine(extra: &[(&'static str, &'static str)]) -> Result<Vec<String>, PeersError> {
        lost(&[&THREE[..], extra].concat())
    }

    #[test]
    fn both_generations_name_their_peer() {
        assert_eq!(lost(&[("DRBD_PEER", "bob"), ("DRBD_PEERS", "bob bob2")]).unwrap(), ["bob", "bob2"]);
        assert_eq!(lost(&[("DRBD_PEER", "bob")]).unwrap(), ["bob"]);
        assert_eq!(nine(&[("DRBD_PEER_NODE_ID", "1"), ("UP_TO_DATE_NODES", "0x1")]).unwrap(), ["bob"]);
        assert_eq!(nine(&[("DRBD_PEER_NODE_ID", "2")]).unwrap(), ["charlie", "charlie-b"]);
        assert_eq!(nine(&[("UP_TO_DATE_NODES", "0x3")]).unwrap(), ["charlie", "charlie-b"]);
    }

    #[test]
    fn a_node_that_is_connected_is_not_lost() {
        let text = include_str!("../../lib/control/tests/data/status-9.2.18.json");
        let mut status = ResourceStatus::read_all(text).unwrap().remove(0);
        status.connections.truncate(1);
        status.connections[0].peer_node_id = 1;
        status.connections[0].connection_state = ConnectionState::Connected;
        let vars = [&THREE[..], &[("UP_TO_DATE_NODES", "0x1")]].concat();
        let environment = Environment::from_vars(vars);
        let lost = lost_peers(&environment, Some(&status), &host("alice")).unwrap();
        assert_eq!(lost, ["charlie", "charlie-b"], "bob is being resynced");
    }

    #[test]
    fn what_is_not_exact_is_an_error() {
        use PeersError as E;
        assert_eq!(lost(&[]), Err(E::Unnamed));
        assert_eq!(nine(&[("UP_TO_DATE_NODES", "0x7")]), Err(E::Unnamed));
        assert_eq!(nine(&[("DRBD_PEER_NODE_ID", "3")]), Err(E::NoName(3)));
        let both = [("DRBD_PEER_NODE_ID", "1"), ("UP_TO_DATE_NODES", "0x3")];
        assert_eq!(nine(&both), Err(E::PeerCounts(1)));
        assert_eq!(nine(&[("DRBD_PEER_NODE_ID", "0")]), Err(E::Myself("node id 0".into())));
        assert_eq!(lost(&[("DRBD_PEERS", "bob ALICE")]), Err(E::Myself("ALICE".into())));
        assert_eq!(lost(&[("DRBD_PEERS", "--list")]), Err(E::NoHostName("--list".into())));
        for bad in [("DRBD_PEER_NODE_ID", "x"), ("UP_TO_DATE_NODES", "7"), ("DRBD_PEER_NODE_ID", "99")] {
            assert!(matches!(nine(&[bad]), Err(E::Malformed { .. })), "{bad:?}");
        }
    }
}
