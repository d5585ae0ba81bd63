//! Nodes, their attributes, and what the cluster believes of each, in the shapes of Pacemaker 1.1 to 3.x
//! (`spec/fence-peer.md` §3.4).

use super::xml::Element;
use super::{Cib, is_true};

/// A node of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Node<'a> {
    element: &'a Element,
    /// Its id in the membership layer, or a UUID.
    pub id: &'a str,
    /// Its name in the cluster, which need not be its host name.
    pub name: &'a str,
}

impl<'a> Node<'a> {
    /// Whether it only answers pings and can run nothing.
    #[must_use]
    pub fn is_ping(&self) -> bool {
        self.element.get("type") == Some("ping")
    }

    /// Whether it has an entry in `<nodes>`. A remote or guest node gets one only with its first permanent attribute.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.element.name == "node"
    }

    /// A permanent attribute; `#uname` is the name.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&'a str> {
        if name == "#uname" {
            return Some(self.name);
        }
        if name == "#id" {
            return Some(self.id);
        }
        self.element
            .named("instance_attributes")
            .flat_map(|set| set.named("nvpair"))
            .find(|nvpair| nvpair.get("name") == Some(name))
            .and_then(|nvpair| nvpair.get("value"))
    }
}

/// What the cluster believes of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeState {
    /// Member of the membership layer; `None` if it is not said.
    pub in_ccm: Option<bool>,
    /// Its controller answers to the cluster; `None` if it is not said.
    pub controller_online: Option<bool>,
    /// How far it joined: `member`, `pending`, `banned`, `down`…
    pub join: Option<String>,
    /// What it should be: `member` or `down`.
    pub expected: Option<String>,
    /// Known dead, as very old clusters without fencing say it.
    pub ha_dead: bool,
    /// A remote or guest node: it has no controller of its own.
    pub remote: bool,
    /// Known to have been fenced (remote nodes).
    pub fenced: bool,
}

impl NodeState {
    fn read(element: &Element) -> Self {
        Self {
            in_ccm: element.get("in_ccm").and_then(presence),
            controller_online: element.get("crmd").and_then(presence),
            join: element.get("join").map(str::to_owned),
            expected: element.get("expected").map(str::to_owned),
            ha_dead: element.get("ha") == Some("dead"),
            remote: element.get("remote_node").is_some_and(is_true),
            // The time of the fencing, reset to 0 when the node returns.
            fenced: element.get("node_fenced").and_then(presence) == Some(true),
        }
    }
}

/// `true`/`false`, `online`/`offline`, or since feature set 3.18 the time since when it is so, 0 for not.
fn presence(text: &str) -> Option<bool> {
    match text.trim() {
        "true" | "online" => Some(true),
        "false" | "offline" => Some(false),
        number => number.parse::<i64>().ok().map(|since| since > 0),
    }
}

impl Cib {
    /// The nodes of the configuration, then the remote and guest nodes that only the status section lists.
    pub fn nodes(&self) -> impl Iterator<Item = Node<'_>> {
        let configured = || self.configuration("nodes").into_iter().flat_map(|nodes| nodes.named("node"));
        let remote = self.node_states().filter(move |state| {
            state.get("remote_node").is_some_and(is_true) && configured().all(|node| node.id() != state.id())
        });
        configured()
            .chain(remote)
            .filter_map(|element| Some(Node { element, id: element.id()?, name: element.get("uname")? }))
    }

    fn node_states(&self) -> impl Iterator<Item = &Element> {
        self.root().child("status").into_iter().flat_map(|status| status.named("node_state"))
    }

    /// The cluster node that runs the connection resource of this remote or guest node, according to the resource
    /// history. Its controller acts for the remote node.
    #[must_use]
    pub fn connection_host(&self, remote: &str) -> Option<&str> {
        let last = format!("{remote}_last_0");
        let started = |op: &Element| {
            op.id() == Some(&last)
                && op.get("rc-code") == Some("0")
                && matches!(
                    op.get("operation"),
                    Some("start" | "migrate_from" | "monitor" | "reload" | "reload-agent")
                )
        };
        let runs_it = |state: &&Element| {
            let history =
                state.at(&["lrm", "lrm_resources"]).into_iter().flat_map(|all| all.named("lrm_resource"));
            history
                .filter(|resource| resource.id() == Some(remote) && resource.get("type") == Some("remote"))
                .any(|resource| resource.named("lrm_rsc_op").any(started))
        };
        self.node_states().find(runs_it)?.get("uname")
    }

    /// The node of that name: exactly, else without regard to case, else the only one whose name and this
    /// one are the same up to the domain.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<Node<'_>> {
        let all: Vec<Node<'_>> = self.nodes().collect();
        let exact = all.iter().find(|node| node.name == name);
        let any_case = || all.iter().find(|node| node.name.eq_ignore_ascii_case(name));
        let by_host = || {
            let host = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
            // One of the two must be the bare host name: two domains are two nodes.
            let alike = |node: &&Node<'_>| {
                host(node.name) == host(name) && node.name.contains('.') != name.contains('.')
            };
            let mut found = all.iter().filter(alike);
            found.next().filter(|_| found.next().is_none())
        };
        exact.or_else(any_case).or_else(by_host).copied()
    }

    /// What the status section says of the node of that name.
    #[must_use]
    pub fn node_state(&self, name: &str) -> Option<NodeState> {
        let id = self.nodes().find(|node| node.name == name).map(|node| node.id);
        self.node_states()
            .find(|state| match state.get("uname") {
                Some(uname) => uname.eq_ignore_ascii_case(name),
                None => id.is_some() && state.id() == id,
            })
            .map(NodeState::read)
    }

    /// Name of the designated controller's node.
    #[must_use]
    pub fn dc_name(&self) -> Option<&str> {
        let id = self.dc_id()?;
        self.nodes().find(|node| node.id == id).map(|node| node.name)
    }
}
