//! Resources, and the parameters a primitive really has: its own, those it refers to, and those of its
//! template.

use super::Cib;
use super::xml::Element;

/// Most references followed one after the other.
const REFERENCES_MAX: usize = 8;

/// A clone, master or bundle and the primitive in it that was looked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promotable<'a> {
    /// Id of the outermost clone, master or bundle.
    pub id: &'a str,
    /// The primitive.
    pub primitive: &'a Element,
}

impl Cib {
    /// The element with that id anywhere in the resources.
    #[must_use]
    pub fn resource(&self, id: &str) -> Option<&Element> {
        let is_resource = |element: &&Element| {
            matches!(
                element.name.as_str(),
                "primitive" | "group" | "clone" | "master" | "bundle" | "template"
            ) && element.id() == Some(id)
        };
        self.configuration("resources")?.walk().find(is_resource)
    }

    /// An instance parameter of a primitive. Its own sets come first, then those of its template. A set may be a
    /// reference, and so may a pair in it.
    #[must_use]
    pub fn parameter<'a>(&'a self, primitive: &'a Element, name: &str) -> Option<&'a str> {
        let of_template = || {
            let template = self.resource(primitive.get("template")?)?;
            self.parameter_of(template, name)
        };
        self.parameter_of(primitive, name).or_else(of_template)
    }

    fn parameter_of<'a>(&'a self, holder: &'a Element, name: &str) -> Option<&'a str> {
        holder.named("instance_attributes").find_map(|set| {
            let pairs = self.resolve(set)?.named("nvpair");
            pairs
                .filter_map(|pair| self.named_pair(pair))
                .find(|(have, _)| *have == name)
                .map(|(_, value)| value)
        })
    }

    /// The element itself, or the one it refers to.
    fn resolve<'a>(&'a self, element: &'a Element) -> Option<&'a Element> {
        let mut found = element;
        for _ in 0..REFERENCES_MAX {
            let Some(id) = found.get("id-ref") else { return Some(found) };
            let same = |other: &&Element| other.name == element.name && other.id() == Some(id);
            found = self.root().child("configuration")?.walk().find(same)?;
        }
        None
    }

    /// Name and value of a pair. A reference may give the pair another name.
    fn named_pair<'a>(&'a self, pair: &'a Element) -> Option<(&'a str, &'a str)> {
        let real = self.resolve(pair)?;
        Some((pair.get("name").or_else(|| real.get("name"))?, real.get("value")?))
    }

    /// Every clone, master or bundle that holds a primitive for which `wanted` holds, also inside a group.
    pub fn promotables<'a>(
        &'a self,
        wanted: impl Fn(&'a Element) -> bool + 'a,
    ) -> impl Iterator<Item = Promotable<'a>> {
        let tops = self.configuration("resources").into_iter().flat_map(|resources| &resources.children);
        let holders = tops.filter(|top| matches!(top.name.as_str(), "clone" | "master" | "bundle"));
        holders.filter_map(move |holder| {
            let mut primitives = holder.walk().filter(|element| element.name == "primitive");
            Some(Promotable { id: holder.id()?, primitive: primitives.find(|primitive| wanted(primitive))? })
        })
    }

    /// Every clone, master or bundle whose DRBD resource is `resource`.
    #[must_use]
    pub fn promotables_of_drbd(&self, resource: &str) -> Vec<Promotable<'_>> {
        let resource = resource.to_owned();
        self.promotables(move |primitive| {
            self.parameter(primitive, "drbd_resource") == Some(resource.as_str())
        })
        .collect()
    }
}
