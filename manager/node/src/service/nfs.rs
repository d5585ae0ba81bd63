//! The exports for several networks of clients. The agent `exportfs` takes one, so each further network gets a copy of the export.

use anyhow::{Result, ensure};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;

use super::edit::{self, PARAMETERS};
use super::requirements::Question;
use crate::example::cluster::Primitive;
use crate::example::volume::id;

/// The agent's parameter for the network.
pub const CLIENTS: &str = "clientspec";
const PREFIX: &str = "export-allow";

/// The ID and the network of each export after the first.
fn further(Question { name, settings, .. }: &Question) -> impl Iterator<Item = (String, &String)> {
    settings
        .allow
        .iter()
        .enumerate()
        .skip(1)
        .map(|(index, network)| (id(&format!("{PREFIX}{index}"), name), network))
}

pub fn is_further_export(member: &str, service: &str) -> bool {
    member.split_once('_').is_some_and(|(what, _)| what.starts_with(PREFIX) && member == id(what, service))
}

/// For a new service.
pub fn add_exports(members: &mut Vec<Primitive>, question: &Question) {
    let Some(first) = members.iter().position(|one| one.id == id("export", &question.name)) else { return };
    for (index, (id, network)) in (first + 1..).zip(further(question)) {
        let mut copy = Primitive::new(id, &members[first].agent);
        copy.parameters.extend(members[first].parameters.iter().filter(|(name, _)| name != CLIENTS).cloned());
        members.insert(index, copy.with(CLIENTS, network));
    }
}

/// For an existing one. The copies get the options that the first export has now.
pub fn replace_exports(cib: &Cib, group: &mut Element, old: &Question, new: &Question) -> Result<()> {
    let is_old = |id: &str| further(old).any(|(own, _)| own == id);
    group.children.retain(|member| !member.id().is_some_and(is_old));
    let first = edit::member(group, &id("export", &new.name))?.clone();
    let after = group.children.iter().take_while(|member| **member != first).count() + 1;
    for (index, (id, network)) in (after..).zip(further(new)) {
        ensure!(
            is_old(&id) || cib.resource(&id).is_none(),
            "the cluster already has a resource '{id}'; rename it"
        );
        let mut copy = first.clone();
        prefix_ids(&mut copy, &id);
        edit::set_attribute(&mut copy, "id", &id);
        edit::set_pair(&mut copy, PARAMETERS, CLIENTS, network);
        group.children.insert(index, copy);
    }
    Ok(())
}

fn prefix_ids(element: &mut Element, prefix: &str) {
    if let Some(id) = element.id().map(|id| format!("{prefix}-{id}")) {
        edit::set_attribute(element, "id", &id);
    }
    element.children.iter_mut().for_each(|child| prefix_ids(child, prefix));
}
