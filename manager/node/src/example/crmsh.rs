//! The form of crmsh: the text of `crm configure`.

use super::cluster::{Cluster, Comparison, Constraint, Primitive, Resource, Role, RoleNames};

/// The statements, one resource or constraint each.
pub fn text(cluster: &Cluster, roles: RoleNames) -> String {
    let mut out = String::new();
    if !cluster.properties.is_empty() {
        out.push_str(&format!("property{}\n", settings(&cluster.properties)));
    }
    for resource in &cluster.resources {
        match resource {
            Resource::Primitive(primitive) => out.push_str(&self::primitive(primitive, roles)),
            Resource::Group { id, members, meta } => {
                members.iter().for_each(|member| out.push_str(&self::primitive(member, roles)));
                let members: Vec<&str> = members.iter().map(|member| member.id.as_str()).collect();
                out.push_str(&format!("group {id} {}{}\n", members.join(" "), section("meta", meta)));
            }
            Resource::Clone { id, of, meta } => {
                out.push_str(&self::primitive(of, roles));
                out.push_str(&format!("clone {id} {}{}\n", of.id, section("meta", meta)));
            }
        }
    }
    cluster.constraints.iter().for_each(|constraint| out.push_str(&self::constraint(constraint, roles)));
    out
}

fn primitive(primitive: &Primitive, roles: RoleNames) -> String {
    let mut out = format!("primitive {} {}", primitive.id, primitive.agent);
    out.push_str(&section("params", &primitive.parameters));
    out.push_str(&section("meta", &primitive.meta));
    for operation in primitive.operations() {
        out.push_str(&section(&format!("op {}", operation.name), &operation.attributes(roles)));
    }
    out.push('\n');
    out
}

fn constraint(constraint: &Constraint, roles: RoleNames) -> String {
    let promoted = roles.name(Role::Promoted);
    match constraint {
        Constraint::Colocation { id, rsc, with, promoted: false } => {
            format!("colocation {id} inf: {rsc} {with}\n")
        }
        Constraint::Colocation { id, rsc, with, promoted: true } => {
            format!("colocation {id} inf: {rsc} {with}:{promoted}\n")
        }
        Constraint::Order { id, first: (action, first), then, mandatory } => {
            let kind = if *mandatory { "Mandatory" } else { "Optional" };
            format!("order {id} {kind}: {first}:{} {then}:start\n", action.word())
        }
        Constraint::Never { id, rsc, node } => format!("location {id} {rsc} -inf: {}\n", quoted(node)),
        Constraint::OnlyOn { id, rsc, nodes } => {
            let others: Vec<String> =
                nodes.iter().map(|node| format!("#uname ne {}", quoted(node))).collect();
            format!(
                "location {id} {rsc} resource-discovery=never \\\n    rule -inf: {}\n",
                others.join(" and ")
            )
        }
        Constraint::PreferPromoted { id, rsc, score, tests } => {
            format!("location {id} {rsc} \\\n    rule $role={promoted} {score}: {}\n", Comparison::all(tests))
        }
        Constraint::NeverPromoted { id, rsc, node } => {
            format!("location {id} {rsc} \\\n    rule $role={promoted} -inf: #uname eq {}\n", quoted(node))
        }
    }
}

/// Settings on a line of their own, if there are any.
fn section(keyword: &str, all: &[(impl AsRef<str>, String)]) -> String {
    if all.is_empty() { String::new() } else { format!(" \\\n    {keyword}{}", settings(all)) }
}

fn settings(settings: &[(impl AsRef<str>, String)]) -> String {
    settings.iter().map(|(name, value)| format!(" {}={}", name.as_ref(), quoted(value))).collect()
}

/// A word that crmsh reads as this text.
fn quoted(text: &str) -> String {
    super::shell_word(text)
}
