//! Palisade's own resource agents in place of the packaged ones, and the clone that watches the clients' link.

use std::net::IpAddr;

use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;

use crate::example::cluster::{
    Cluster, Comparison, Constraint, Primitive, Resource, Setting, WITHOUT_NOTIFICATIONS,
};
use crate::example::volume::id;
use crate::service::kind;

/// The agents `ocf:palisade:*` that a node needs. The first four accept the parameters of their namesakes.
pub const AGENTS: [&str; 6] = ["Filesystem", "IPaddr2", "pgsql", "mysql", "systemd", "link"];

/// An address outlives Corosync's token timeout by this many seconds.
const LEASE_MARGIN_S: u32 = 2;

/// More than stickiness and promotion scores together. It is finite, so that bans still hold.
const LINK_SCORE: u32 = 100_000;

/// The lowest promotion score of an UpToDate replica.
const UP_TO_DATE_SCORE: u32 = 1000;

/// Gives a member of a service's group its native agent, if there is one.
pub fn replace_agent(member: &mut Primitive, token_ms: u32) {
    let mut set = |name: &str, value: String| member.parameters.push((name.to_owned(), value));
    let agent = match member.agent.rsplit_once(':') {
        Some(("systemd", unit)) => {
            set("unit", unit.to_owned());
            "systemd"
        }
        Some(("ocf:heartbeat", "IPaddr2")) => {
            set("lease", (token_ms.div_ceil(1000) + LEASE_MARGIN_S).to_string());
            // A failed monitor would stop the service even if no other node has a carrier.
            set("check_link", "false".to_owned());
            "IPaddr2"
        }
        Some(("ocf:heartbeat", agent)) if AGENTS.contains(&agent) => agent,
        _ => return,
    };
    member.agent = format!("ocf:palisade:{agent}");
}

/// A failover would wait for six rounds of them. They only refresh the promotion scores, as more frequent monitors do.
pub fn omit_notifications(replica: &mut Primitive, clone_meta: &mut Vec<Setting>) {
    replica.parameters.push((WITHOUT_NOTIFICATIONS.to_owned(), "true".to_owned()));
    clone_meta.retain(|(name, _)| *name != "notify");
}

/// The IDs of what watches the clients' link of a service.
pub struct Link {
    pub clone: String,
    pub primitive: String,
    /// The constraint that prefers the replicas with a carrier.
    pub rule: String,
    /// The transient node attribute: 1 with a carrier, 0 without.
    pub attribute: String,
}

impl Link {
    pub fn of(service: &str) -> Self {
        Self {
            clone: id("links", service),
            primitive: id("link", service),
            rule: format!("{}_link", id("ms", service)),
            attribute: format!("link-{}", service.replace('+', "_")),
        }
    }

    /// The nodes that report no carrier.
    pub fn unplugged(&self, cib: &Cib) -> Vec<String> {
        let is_down =
            |pair: &Element| pair.get("name") == Some(&self.attribute) && pair.get("value") == Some("0");
        let nodes = cib.root().named("status").flat_map(|status| status.named("node_state"));
        let down =
            nodes.filter(|node| node.named("transient_attributes").flat_map(Element::walk).any(is_down));
        down.filter_map(|node| node.get("uname")).map(str::to_owned).collect()
    }
}

/// Adds the clone and its rule.
///
/// The rule is a bonus, so nothing stops if no replica has a carrier. A stale replica does not get it. A node that has not
/// reported yet does, so that the service does not move to whichever reports first.
pub fn watch_link(cluster: &mut Cluster, service: &str, ip: IpAddr) {
    let Link { clone, primitive, rule, attribute } = Link::of(service);
    let of =
        Primitive::new(primitive, "ocf:palisade:link").with("ip", ip.to_string()).with("name", &attribute);
    cluster.resources.push(Resource::Clone { id: clone, of, meta: kind::common_meta() });
    let tests = vec![
        Comparison { attribute, operation: "ne", value: 0 },
        Comparison {
            attribute: format!("master-{}", id("drbd", service)),
            operation: "gte",
            value: UP_TO_DATE_SCORE,
        },
    ];
    cluster.constraints.push(Constraint::PreferPromoted {
        id: rule,
        rsc: id("ms", service),
        score: LINK_SCORE,
        tests,
    });
}
