//! A change of the constraints, bound to the version of the CIB it was computed from.
//!
//! `cibadmin --patch` refuses a change whose source version is not the current one. So what was read is
//! still true when the change is made, and of two handlers that race the later one must read again. That
//! takes one child and needs no lock of the cluster.

use super::xml::Element;
use super::{Cib, Location, Version};

const CONSTRAINTS: &str = "/cib/configuration/constraints";

/// One change; made by [`Cib::patch_to`] or [`Cib::patch_without`] only, so it is never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Patch {
    version: Version,
    changes: Vec<Element>,
}

impl Patch {
    /// The version it applies to.
    #[must_use]
    pub const fn version(&self) -> Version {
        self.version
    }

    /// The document `cibadmin --patch` takes.
    #[must_use]
    pub fn to_xml(&self) -> String {
        let next = Version { epoch: self.version.epoch.saturating_add(1), num_updates: 0, ..self.version };
        let versions = vec![version_element("source", self.version), version_element("target", next)];
        let mut children = vec![Element::new("version", &[]).with(versions)];
        children.extend(self.changes.iter().cloned());
        Element::new("diff", &[("format", "2")]).with(children).to_xml()
    }
}

fn version_element(name: &str, version: Version) -> Element {
    let [admin, epoch, updates] =
        [version.admin_epoch, version.epoch, version.num_updates].map(|number| number.to_string());
    Element::new(name, &[("admin_epoch", &admin), ("epoch", &epoch), ("num_updates", &updates)])
}

impl Cib {
    /// The change after which this constraint is in force; `None` if there is nothing to change.
    ///
    /// A constraint with its id must have the form of [`Location`]; only its expressions are changed.
    #[must_use]
    pub fn patch_to(&self, wanted: &Location) -> Option<Patch> {
        let changes = match self.constraint(&wanted.id).map(Location::read) {
            None => {
                let count = self.configuration("constraints").map_or(0, |all| all.children.len());
                vec![create(CONSTRAINTS, count, wanted.to_element())]
            }
            Some(None) => Vec::new(),
            Some(Some(have)) => changes_between(&have, wanted),
        };
        (!changes.is_empty()).then_some(Patch { version: self.version, changes })
    }

    /// The change that removes the constraint with that id; `None` if there is none.
    #[must_use]
    pub fn patch_without(&self, id: &str) -> Option<Patch> {
        let path = format!("{CONSTRAINTS}/{}[@id='{}']", self.constraint(id)?.name, quoted(id)?);
        let change = Element::new("change", &[("operation", "delete"), ("path", &path)]);
        Some(Patch { version: self.version, changes: vec![change] })
    }
}

fn changes_between(have: &Location, wanted: &Location) -> Vec<Element> {
    let (Some(id), Some(rule_id)) = (quoted(&have.id), quoted(&have.rule_id)) else { return Vec::new() };
    let rule = format!("{CONSTRAINTS}/rsc_location[@id='{id}']/rule[@id='{rule_id}']");
    let missing_in = |list: &[super::Expression], one: &super::Expression| {
        !list.iter().any(|other| (&other.attribute, &other.value) == (&one.attribute, &one.value))
    };
    let gone = have.admitted.iter().filter(|one| missing_in(&wanted.admitted, one));
    let added = wanted.admitted.iter().filter(|one| missing_in(&have.admitted, one));
    let mut changes: Vec<Element> = gone
        .filter_map(|one| quoted(&one.id))
        .map(|id| format!("{rule}/expression[@id='{id}']"))
        .map(|path| Element::new("change", &[("operation", "delete"), ("path", &path)]))
        .collect();
    let kept = have.admitted.len() - changes.len();
    let new = wanted.to_element().children.pop().map_or_default(|rule| rule.children);
    let added = added.filter_map(|one| new.iter().find(|e| e.id() == Some(one.id.as_str())));
    changes.extend(added.enumerate().map(|(index, one)| create(&rule, kept + index, one.clone())));
    changes
}

fn create(path: &str, position: usize, element: Element) -> Element {
    let position = position.to_string();
    Element::new("change", &[("operation", "create"), ("path", path), ("position", &position)])
        .with(vec![element])
}

/// An id that can stand between single quotes of a path. The schema allows no others.
fn quoted(id: &str) -> Option<&str> {
    (!id.contains('\'')).then_some(id)
}
