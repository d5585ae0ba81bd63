//! What the cluster intends with the peer, from one reading of the CIB (`spec/fence-peer.md` §12).

use anyhow::{Context as _, anyhow};
use palisade_pacemaker::cib::{Cib, Node};

/// What the cluster did or will do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Intent {
    /// The peer is down and is meant to be.
    IsDown,
    /// The peer is gone and will be fenced.
    WillFence,
    /// Neither.
    None(String),
}

/// The peer as a node of this cluster. `names` are those that DRBD has for it. If no node has one of them, the only
/// other node is the peer. Remote nodes, and nodes that only answer pings, do not count.
pub fn peer_node<'a>(cib: &'a Cib, names: &[String], me: &str) -> anyhow::Result<Node<'a>> {
    if let Some(node) = names.iter().find_map(|name| cib.node(name)) {
        return match cib.node(me) {
            Some(own) if own.id == node.id => Err(anyhow!("{} is this node, not the peer", node.name)),
            _ => Ok(node),
        };
    }
    let own = cib.node(me).with_context(|| format!("this node ({me}) is not in the cluster"))?;
    let is_remote = |name: &str| cib.node_state(name).is_some_and(|state| state.remote);
    let mut others = cib.nodes().filter(|node| node.id != own.id && !node.is_ping() && !is_remote(node.name));
    match (others.next(), others.next()) {
        (Some(node), None) => Ok(node),
        _ => Err(anyhow!("cannot match peer '{}' to a cluster node", names.join(" "))),
    }
}

/// What the cluster intends with that node.
pub fn of_node(cib: &Cib, node: &Node<'_>) -> Intent {
    let Some(state) = cib.node_state(node.name) else {
        return Intent::None(format!("the CIB has no node state for {}", node.name));
    };
    let (join, expected) = (state.join.as_deref(), state.expected.as_deref());
    match (join, expected, state.in_ccm) {
        // Its membership layer runs, so the machine does.
        (Some("down"), Some("down"), Some(true)) => {
            Intent::None(format!("{} left the cluster but is still running", node.name))
        }
        (Some("down"), Some("down"), _) => Intent::IsDown,
        (Some("down"), Some("member"), _) => Intent::WillFence,
        _ => Intent::None(format!(
            "the cluster does not intend to fence {} (join={}, expected={})",
            node.name,
            join.unwrap_or("unset"),
            expected.unwrap_or("unset")
        )),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn cib(states: &str) -> String {
        format!(
            r#"<cib admin_epoch="0" epoch="5" num_updates="3" have-quorum="1"><configuration><crm_config/>
            <nodes><node id="1" uname="alice"/><node id="2" uname="bob"/>
            <node id="r" uname="remote1" type="remote"/><node id="p" uname="gateway" type="ping"/></nodes>
            <resources/><constraints/></configuration><status>
            <node_state remote_node="true" id="r" uname="remote1" in_ccm="true"/>
            <node_state id="1" uname="alice" in_ccm="true" crmd="online" join="member" expected="member"/>
            {states}</status></cib>"#
        )
    }

    pub(crate) fn bob(in_ccm: &str, join: &str, expected: &str) -> String {
        cib(&format!(
            r#"<node_state id="2" uname="bob" in_ccm="{in_ccm}" join="{join}" expected="{expected}"/>"#
        ))
    }

    fn intent(text: &str) -> Intent {
        let cib = Cib::parse(text).unwrap();
        let node = peer_node(&cib, &["bob".into()], "alice").unwrap();
        of_node(&cib, &node)
    }

    #[test]
    fn the_table() {
        assert_eq!(intent(&bob("false", "down", "down")), Intent::IsDown);
        assert_eq!(intent(&bob("0", "down", "down")), Intent::IsDown);
        assert_eq!(intent(&bob("false", "down", "member")), Intent::WillFence);
        assert_eq!(intent(&bob("true", "down", "member")), Intent::WillFence);
        for (in_ccm, join, expected) in [
            ("true", "member", "member"),
            ("true", "down", "down"),
            ("1700000000", "down", "down"),
            ("false", "pending", "down"),
            ("false", "", ""),
        ] {
            let state = bob(in_ccm, join, expected);
            assert!(matches!(intent(&state), Intent::None(_)), "{in_ccm} {join} {expected}");
        }
        assert!(matches!(intent(&cib("")), Intent::None(_)));
    }

    /// The reference script takes the first other node for the peer.
    #[test]
    fn weakness_1_19_the_peer_is_found_among_remote_and_other_nodes() {
        let cib = Cib::parse(&bob("false", "down", "down")).unwrap();
        let find = |names: &[&str], me| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            peer_node(&cib, &names, me).map(|node| node.name.to_owned())
        };
        assert_eq!(find(&["bob"], "alice").unwrap(), "bob");
        assert_eq!(find(&["storage-bob", "BOB.example.com"], "alice").unwrap(), "bob");
        assert_eq!(find(&["storage-bob"], "alice").unwrap(), "bob", "the only other full node");
        assert_eq!(find(&[], "alice").unwrap(), "bob");
        assert!(find(&["alice"], "alice").is_err());
        assert!(find(&["storage-bob"], "dave").is_err());
        let three =
            bob("false", "down", "down").replace("</nodes>", r#"<node id="3" uname="charlie"/></nodes>"#);
        let three = Cib::parse(&three).unwrap();
        assert!(peer_node(&three, &["storage-bob".into()], "alice").is_err(), "no guess among several");
        assert_eq!(peer_node(&three, &["charlie".into()], "alice").unwrap().name, "charlie");
    }
}
