//! The constraints that refer to a service, and which of them an administrator has added.

use anyhow::{Result, anyhow};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_ui::Errors;

use super::in_cluster::{self, Service};

/// The IDs of the constraints that the fence handler and the `move` and `ban` of Pacemaker's tools leave behind.
const TEMPORARY: [&str; 3] = [in_cluster::FENCE_PREFIX, "cli-prefer-", "cli-ban-"];

/// The constraints that name a part of the service, each with whether it belongs to the service.
pub fn constraints<'c>(cib: &'c Cib, service: &'c Service) -> impl Iterator<Item = (&'c str, bool)> {
    let names_it = |element: &Element| {
        let keys: &[&str] =
            if element.name == "resource_ref" { &["id"] } else { &["rsc", "with-rsc", "first", "then"] };
        keys.iter().filter_map(|key| element.get(key)).any(|id| service.has(id))
    };
    let all = cib.configuration("constraints").into_iter().flat_map(|all| &all.children);
    all.filter(move |constraint| constraint.walk().any(names_it)).filter_map(Element::id).map(|id| {
        let of_group =
            ["on_primary", "after_promote", "nodes", "move"].map(|end| format!("{}_{end}", service.group));
        let of_clone = [format!("{}_nodes", service.clone), service.move_constraint()];
        let is_own = of_group.iter().chain(&of_clone).any(|own| own == id)
            || service
                .link
                .as_ref()
                .is_some_and(|link| id == link.rule || id == format!("{}_nodes", link.clone))
            || id.starts_with(&service.ban_prefix())
            || TEMPORARY.iter().any(|start| id.starts_with(start));
        (id, is_own)
    })
}

/// Fails for what an administrator has attached to the service, and would lose with it.
pub fn check_unshared(cib: &Cib, service: &Service) -> Result<()> {
    let members = service.members.iter().filter(|id| !service.has_created(id));
    let members = members
        .map(|id| anyhow!("resource '{id}' was added to the group {}; remove it first", service.group));
    let foreign = constraints(cib, service).filter(|(_, is_own)| !is_own);
    let foreign = foreign.map(|(id, _)| anyhow!("constraint '{id}' refers to the service; remove it first"));
    members.chain(foreign).collect::<Errors>().check()
}
