//! The cluster information base: read once as XML, matched by structure, changed against its version.
//!
//! | module | what it holds |
//! | --- | --- |
//! | [`xml`] | a small XML tree with bounds |
//! | [`node`] | nodes and what the cluster believes of each |
//! | [`resource`] | primitives with their effective parameters, through templates and references |
//! | [`location`] | location constraints that keep a role from nodes, compared by meaning |
//! | [`patch`] | a change bound to the version it was computed from |
//! | [`tool`] | the tools that read and change it, each a bounded child |
//!
//! Nothing is found by matching text: a name may hold any character, a comment may stand anywhere.

pub mod location;
pub mod node;
pub mod patch;
pub mod resource;
#[cfg(test)]
mod tests;
pub mod tool;
pub mod xml;

use xml::Element;

pub use location::{Expression, Location, Role};
pub use node::{Node, NodeState};
pub use patch::Patch;
pub use tool::{CibError, CibTool};

use crate::ParseError;

/// `admin_epoch`, `epoch`, `num_updates`; a later one is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// Raised by the administrator only.
    pub admin_epoch: u32,
    /// Raised with each change of the configuration.
    pub epoch: u32,
    /// Raised with each change of the status.
    pub num_updates: u32,
}

/// One reading of the cluster information base.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cib {
    root: Element,
    version: Version,
}

impl Cib {
    /// Reads what `cibadmin --query` printed.
    ///
    /// # Errors
    /// Says what is wrong if it is not well-formed, not a CIB or has no version.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let root = Element::parse(text)?;
        if root.name != "cib" {
            return Err(ParseError::Root(root.name));
        }
        let number = |name: &'static str| {
            root.get(name).and_then(|text| text.parse().ok()).ok_or(ParseError::Version(name))
        };
        let version = Version {
            admin_epoch: number("admin_epoch")?,
            epoch: number("epoch")?,
            num_updates: number("num_updates")?,
        };
        if root.child("configuration").is_none() {
            return Err(ParseError::Structure("missing <configuration> element"));
        }
        Ok(Self { root, version })
    }

    /// Its version.
    #[must_use]
    pub const fn version(&self) -> Version {
        self.version
    }

    /// The whole tree.
    #[must_use]
    pub const fn root(&self) -> &Element {
        &self.root
    }

    /// `crm_feature_set` as numbers, for example `[3, 16, 1]`; empty if it is missing.
    #[must_use]
    pub fn feature_set(&self) -> Vec<u32> {
        numbers(self.root.get("crm_feature_set"))
    }

    /// The schema of `validate-with` as numbers, for example `[3, 9]`; empty if it is not `pacemaker-N.M`.
    #[must_use]
    pub fn schema(&self) -> Vec<u32> {
        numbers(self.root.get("validate-with").and_then(|schema| schema.strip_prefix("pacemaker-")))
    }

    /// Whether this partition had quorum when this was written.
    #[must_use]
    pub fn have_quorum(&self) -> bool {
        self.root.get("have-quorum").is_some_and(is_true)
    }

    /// Node id of the designated controller, if one is known.
    #[must_use]
    pub fn dc_id(&self) -> Option<&str> {
        self.root.get("dc-uuid").filter(|id| !id.is_empty())
    }

    /// A section of the configuration.
    #[must_use]
    pub fn configuration(&self, section: &str) -> Option<&Element> {
        self.root.at(&["configuration", section])
    }

    /// A cluster option. Since Pacemaker 3.0.2 the options `stonith-*` are called `fencing-*`. Either name finds either
    /// option; if both are set, `fencing-*` counts.
    #[must_use]
    pub fn property(&self, name: &str) -> Option<&str> {
        match name.strip_prefix("fencing-").or_else(|| name.strip_prefix("stonith-")) {
            Some(rest) => ["fencing", "stonith"]
                .iter()
                .find_map(|prefix| self.property_named(&format!("{prefix}-{rest}"))),
            None => self.property_named(name),
        }
    }

    /// Dashes and underscores in the name are alike. If several sets have the option, the one with the id of the
    /// bootstrap options wins, then the first, as in Pacemaker.
    fn property_named(&self, name: &str) -> Option<&str> {
        let same = |have: &str| have.replace('_', "-") == name.replace('_', "-");
        let mut sets: Vec<&Element> =
            self.configuration("crm_config")?.named("cluster_property_set").collect();
        sets.sort_by_key(|set| set.id() != Some("cib-bootstrap-options"));
        sets.into_iter()
            .flat_map(|set| set.walk().filter(|element| element.name == "nvpair"))
            .find(|nvpair| nvpair.get("name").is_some_and(same))
            .and_then(|nvpair| nvpair.get("value"))
    }

    /// A cluster option that is a switch: off for `no`, `n`, `false`, `0`, `off`; anything else, and
    /// nothing, is on (`spec/fence-peer.md` §3.1).
    #[must_use]
    pub fn switch(&self, name: &str) -> bool {
        let off = |value: &str| {
            ["no", "n", "false", "0", "off"].contains(&value.trim().to_ascii_lowercase().as_str())
        };
        !self.property(name).is_some_and(off)
    }

    /// A cluster option that is off by default, such as `maintenance-mode`.
    #[must_use]
    pub fn is_on(&self, name: &str) -> bool {
        self.property(name).is_some() && self.switch(name)
    }
}

fn numbers(text: Option<&str>) -> Vec<u32> {
    text.unwrap_or_default().split('.').map_while(|part| part.parse().ok()).collect()
}

fn is_true(text: &str) -> bool {
    ["1", "true", "yes", "y", "on"].contains(&text.trim().to_ascii_lowercase().as_str())
}
