//! What runs where, as `crm_mon --output-as=xml --inactive` of Pacemaker 2.1 and later reports it.

use crate::ParseError;
use crate::cib::xml::Element;

/// The state of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The partition has a designated controller and quorum, so it can start resources.
    pub has_quorum: bool,
    /// The cluster nodes, without remote and guest nodes.
    pub nodes: Vec<Node>,
    /// Every primitive, and every instance of one in a clone.
    pub instances: Vec<Instance>,
    /// The failed actions that have not been cleaned up or expired.
    pub failures: Vec<Failure>,
}

/// A cluster node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Its name in the cluster.
    pub name: String,
    /// It has joined the cluster.
    pub is_online: bool,
    /// It is to run no resources.
    pub is_standby: bool,
    /// It is lost and not fenced yet.
    pub is_unclean: bool,
}

/// A primitive, or one instance of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// The ID of the primitive.
    pub id: String,
    /// As `Started`, `Stopped` or `Promoted`.
    pub role: String,
    /// Where it is active.
    pub node: Option<String>,
    /// It has neither failed, nor is it starting, stopping or changing its role.
    pub is_settled: bool,
    /// Pacemaker starts and stops it.
    pub is_managed: bool,
}

/// A failed action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The ID of the primitive.
    pub resource: String,
    /// As `start` or `monitor`.
    pub action: String,
    /// Where it failed.
    pub node: String,
    /// The agent's explanation, or the name of its exit code.
    pub reason: String,
    /// Tells two failures of the same action apart.
    pub call: String,
}

impl Status {
    /// Reads the output of `crm_mon`.
    ///
    /// # Errors
    /// It is not well-formed, or has no summary.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let root = Element::parse(text)?;
        let summary = root.child("summary").ok_or(ParseError::Structure("missing <summary> element"))?;
        let section = |name| root.child(name).into_iter();
        let nodes = section("nodes").flat_map(|nodes| nodes.named("node"));
        let resources = section("resources").flat_map(Element::walk);
        Ok(Self {
            has_quorum: summary.child("current_dc").is_some_and(|dc| flag(dc, "with_quorum")),
            nodes: nodes.filter(|node| node.get("type") != Some("remote")).map(Node::read).collect(),
            instances: resources.filter(|element| element.name == "resource").map(Instance::read).collect(),
            failures: section("failures").flat_map(|all| all.named("failure")).map(Failure::read).collect(),
        })
    }

    /// The node of that name.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Whether a node can run resources: it is online, and not in standby.
    #[must_use]
    pub fn is_available(&self, name: &str) -> bool {
        self.node(name).is_some_and(|node| node.is_online && !node.is_standby)
    }

    /// The instances of a primitive that are active somewhere.
    pub fn active<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a Instance> {
        self.instances.iter().filter(move |instance| instance.id == id && instance.node.is_some())
    }
}

fn flag(element: &Element, name: &str) -> bool {
    element.get(name) == Some("true")
}

fn text(element: &Element, name: &str) -> String {
    element.get(name).unwrap_or_default().to_owned()
}

impl Node {
    fn read(node: &Element) -> Self {
        Self {
            name: text(node, "name"),
            is_online: flag(node, "online") && !flag(node, "pending") && !flag(node, "unclean"),
            is_standby: flag(node, "standby") && !flag(node, "pending"),
            is_unclean: flag(node, "unclean"),
        }
    }
}

impl Instance {
    fn read(resource: &Element) -> Self {
        let role = text(resource, "role");
        Self {
            id: text(resource, "id"),
            node: resource.child("node").map(|node| text(node, "name")),
            is_settled: !flag(resource, "failed") && !role.ends_with("ing"),
            is_managed: flag(resource, "managed"),
            role,
        }
    }
}

impl Failure {
    fn read(failure: &Element) -> Self {
        let action = text(failure, "task");
        // The key is RESOURCE_ACTION_INTERVAL.
        let key = failure.get("op_key").unwrap_or_default();
        let resource = key.rsplit_once(&format!("_{action}_")).map_or(key, |(resource, _)| resource);
        let explained = failure.get("exitreason").filter(|reason| !reason.is_empty());
        Self {
            resource: resource.to_owned(),
            node: text(failure, "node"),
            // crm_mon escapes it twice.
            reason: explained.map_or_else(
                || text(failure, "exitstatus"),
                |reason| quick_xml::escape::unescape(reason).unwrap_or(reason.into()).into_owned(),
            ),
            call: text(failure, "call"),
            action,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str = r#"<pacemaker-result><summary><current_dc present="true" with_quorum="true"/></summary>
      <nodes><node name="alice" online="true" type="member"/><node name="bob" online="false" unclean="true" type="member"/>
        <node name="guest" online="true" type="remote"/></nodes>
      <resources>
        <clone id="ms_db"><resource id="drbd_db" role="Promoted" managed="true"><node name="alice"/></resource>
          <resource id="drbd_db" role="Stopped" managed="true"/></clone>
        <group id="service_db"><resource id="fs_db" role="Starting" managed="true"><node name="alice"/></resource></group>
      </resources>
      <failures><failure op_key="unit_a_start_b_start_0" node="bob" exitstatus="error" exitreason="" task="start" call="7"/>
      </failures></pacemaker-result>"#;

    #[test]
    fn nodes_instances_and_failures_are_read() {
        let status = Status::parse(STATUS).unwrap();
        assert!(status.has_quorum);
        let nodes: Vec<_> = status.nodes.iter().map(|n| (&*n.name, n.is_online, n.is_unclean)).collect();
        assert_eq!(nodes, [("alice", true, false), ("bob", false, true)]);
        assert_eq!(status.active("drbd_db").map(|one| one.is_settled).collect::<Vec<_>>(), [true]);
        assert_eq!(status.active("fs_db").map(|one| one.is_settled).collect::<Vec<_>>(), [false]);
        assert_eq!((&*status.failures[0].resource, &*status.failures[0].reason), ("unit_a_start_b", "error"));
    }

    #[test]
    fn an_error_report_is_no_status() {
        assert!(Status::parse(r#"<pacemaker-result><status code="102"/></pacemaker-result>"#).is_err());
        assert!(Status::parse(&STATUS[..200]).is_err());
    }
}
