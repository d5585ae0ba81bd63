//! Reads the CIB that Pacemaker has stored on this node, and finds resources in a CIB.

use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;

/// The oldest release that these commands support. Its tools report in XML.
pub const OLDEST: (u32, u32) = (2, 1);

/// Pacemaker's copy of the configuration, which is there while it is stopped too.
pub const CIB_FILE: &str = "/var/lib/pacemaker/cib/cib.xml";

/// The packages with the agents `ocf:heartbeat:*`, for messages.
pub const AGENT_PACKAGES: &str = "resource-agents (on Ubuntu: resource-agents-base resource-agents-extra)";

/// Largest CIB that is read.
pub const CIB_BYTES_MAX: usize = 64 << 20;

/// The agent of `fence_palisade`.
pub const FENCE_AGENT: &str = "fence_palisade";

/// `ocf:palisade:access`, which applies the settings of a service.
pub const ACCESS_AGENT: &str = "access";

/// The node attribute that is set while `palisade upgrade` has the node in maintenance.
pub const RESTARTING: &str = "palisade-restarting";

/// The configuration that Pacemaker has stored on this node, if any.
pub fn stored_cib() -> Option<String> {
    palisade_os::file::read_text(CIB_FILE.as_ref(), CIB_BYTES_MAX as u64)
}

/// All primitives, also those in groups and clones.
pub fn primitives(cib: &Cib) -> impl Iterator<Item = &Element> {
    cib.configuration("resources").into_iter().flat_map(Element::walk).filter(|one| one.name == "primitive")
}

pub fn is_fence_device(primitive: &Element) -> bool {
    primitive.get("class") == Some("stonith")
}

/// A meta attribute of a resource.
pub fn meta<'e>(resource: &'e Element, name: &str) -> Option<&'e str> {
    let mut pairs = resource.named("meta_attributes").flat_map(|set| set.named("nvpair"));
    pairs.find(|pair| pair.get("name") == Some(name))?.get("value")
}

/// Whether the cluster fences with `fence_palisade`.
pub fn has_fence_agent(cib: &Cib) -> bool {
    primitives(cib).any(|primitive| primitive.get("type") == Some(FENCE_AGENT))
}

pub fn has_watchdog(cib: &Cib) -> bool {
    cib.property("stonith-watchdog-timeout").is_some_and(|timeout| !matches!(timeout, "0" | "0s"))
}
