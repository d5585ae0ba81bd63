//! The form of pcs: a shell script that changes a copy of the configuration and hands it over as a whole.

use super::cluster::{Cluster, Comparison, Constraint, Primitive, Resource, Role, RoleNames};
use super::shell_word;

const BEGIN: &str = "set -e\ncib=$(mktemp)\npcs cluster cib \"$cib\"\ncp \"$cib\" \"$cib.before\"\n";
const END: &str = "pcs cluster cib-push \"$cib\" diff-against=\"$cib.before\"\nrm \"$cib\" \"$cib.before\"\n";

/// The commands between [`BEGIN`] and [`END`], each for the copy.
pub fn text(cluster: &Cluster, roles: RoleNames) -> String {
    let mut lines = Vec::new();
    if !cluster.properties.is_empty() {
        lines.push(format!("property set{}", settings(&cluster.properties)));
    }
    for resource in &cluster.resources {
        match resource {
            Resource::Primitive(primitive) => lines.push(create(primitive, roles)),
            Resource::Group { id, members, meta } => {
                lines.extend(members.iter().map(|member| create(member, roles)));
                let members: Vec<&str> = members.iter().map(|member| member.id.as_str()).collect();
                lines.push(format!("resource group add {id} {}", members.join(" ")));
                if !meta.is_empty() {
                    lines.push(format!("resource meta {id}{}", settings(meta)));
                }
            }
            Resource::Clone { id, of, meta } => {
                lines.push(create(of, roles));
                // Every release of pcs takes `meta` here. Older ones misread it in `resource create`.
                lines.push(format!("resource clone {} {id} meta{}", of.id, settings(meta)));
            }
        }
    }
    lines.extend(cluster.constraints.iter().map(|constraint| self::constraint(constraint, roles)));
    let lines: String = lines.iter().map(|line| format!("pcs -f \"$cib\" {line}\n")).collect();
    format!("{BEGIN}{lines}{END}")
}

fn create(primitive: &Primitive, roles: RoleNames) -> String {
    let (kind, agent) = match primitive.agent.strip_prefix("stonith:") {
        Some(agent) => ("stonith", agent),
        None => ("resource", primitive.agent.as_str()),
    };
    // pcs would add every operation that the agent knows, such as those of a database that replicates by itself.
    let only = if kind == "resource" { " --no-default-ops" } else { "" };
    let mut out = format!("{kind} create {} {agent}{}{only}", primitive.id, settings(&primitive.parameters));
    for operation in primitive.operations() {
        out.push_str(&format!(" \\\n    op {}{}", operation.name, settings(&operation.attributes(roles))));
    }
    if !primitive.meta.is_empty() {
        out.push_str(&format!(" \\\n    meta{}", settings(&primitive.meta)));
    }
    out
}

/// Scores are left out where they are the default: releases of pcs differ in how they are written.
fn constraint(constraint: &Constraint, roles: RoleNames) -> String {
    let promoted = roles.name(Role::Promoted);
    match constraint {
        Constraint::Colocation { id, rsc, with, promoted: false } => {
            format!("constraint colocation add {rsc} with {with} id={id}")
        }
        Constraint::Colocation { id, rsc, with, promoted: true } => {
            format!("constraint colocation add {rsc} with {promoted} {with} id={id}")
        }
        Constraint::Order { id, first: (action, first), then, mandatory } => {
            let kind = if *mandatory { "Mandatory" } else { "Optional" };
            format!("constraint order {} {first} then start {then} kind={kind} id={id}", action.word())
        }
        // pcs gives it a name of its own.
        Constraint::Never { rsc, node, .. } => {
            format!("constraint location {rsc} avoids {}", shell_word(node))
        }
        Constraint::OnlyOn { id, rsc, nodes } => {
            let others: Vec<String> =
                nodes.iter().map(|node| format!("'#uname' ne {}", shell_word(node))).collect();
            format!(
                "constraint location {rsc} rule constraint-id={id} resource-discovery=never score=-INFINITY \\\n    {}",
                others.join(" and ")
            )
        }
        Constraint::PreferPromoted { id, rsc, score, tests } => format!(
            "constraint location {rsc} rule constraint-id={id} role={promoted} score={score} \\\n    {}",
            Comparison::all(tests)
        ),
        Constraint::NeverPromoted { id, rsc, node } => {
            let node = shell_word(node);
            format!(
                "constraint location {rsc} rule constraint-id={id} role={promoted} score=-INFINITY \\\n    \
                 '#uname' eq {node}"
            )
        }
    }
}

fn settings(settings: &[(impl AsRef<str>, String)]) -> String {
    settings
        .iter()
        .map(|(name, value)| format!(" {}", shell_word(&format!("{}={value}", name.as_ref()))))
        .collect()
}
