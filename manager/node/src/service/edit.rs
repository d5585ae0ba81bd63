//! Changes single values in a resource from the CIB, and keeps all that an administrator has added.

use anyhow::{Context, Result};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;

pub const PARAMETERS: &str = "instance_attributes";
pub const META: &str = "meta_attributes";

pub fn copy_of(cib: &Cib, id: &str) -> Result<Element> {
    cib.resource(id).cloned().with_context(|| format!("resource '{id}' is no longer in the cluster"))
}

pub fn member<'e>(group: &'e mut Element, id: &str) -> Result<&'e mut Element> {
    let found = group.children.iter_mut().find(|member| member.id() == Some(id));
    found.with_context(|| format!("the service has no resource '{id}'; was it renamed?"))
}

pub fn set_attribute(element: &mut Element, name: &str, value: &str) {
    match element.attributes.iter_mut().find(|(own, _)| own == name) {
        Some((_, old)) => value.clone_into(old),
        None => element.attributes.push((name.to_owned(), value.to_owned())),
    }
}

/// Sets a pair in the [`PARAMETERS`] or the [`META`] attributes. Sets with a rule, and shared ones, stay as they are.
pub fn set_pair(resource: &mut Element, tag: &str, name: &str, value: &str) {
    let is_plain = |set: &Element| set.name == tag && set.id().is_some() && set.child("rule").is_none();
    if !resource.children.iter().any(is_plain) {
        let id = format!("{}-{tag}", resource.id().unwrap_or_default());
        resource.children.insert(0, Element::new(tag, &[("id", &id)]));
    }
    let is_it = |pair: &Element| pair.get("name") == Some(name);
    let sets = resource.children.iter_mut().filter(|set| is_plain(set));
    let Some(set) = sets.min_by_key(|set| !set.children.iter().any(is_it)) else { return };
    let id = format!("{}-{name}", set.id().unwrap_or_default());
    match set.children.iter_mut().find(|pair| is_it(pair)) {
        Some(pair) => set_attribute(pair, "value", value),
        None => set.children.push(Element::new("nvpair", &[("id", &id), ("name", name), ("value", value)])),
    }
}
