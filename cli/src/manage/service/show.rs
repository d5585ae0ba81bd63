//! `palisade service show`.

use std::collections::BTreeMap;

use anyhow::Result;
use palisade_plan::definition;
use serde::Serialize;

use super::access;
use super::convert::agent_of;
use crate::inspect::status::service::{self, Row};
use crate::node::service::files::File;
use crate::node::service::in_cluster::Service;
use crate::output::{print, table};
use crate::remote::nodes::Node;
use crate::remote::pacemaker::Pacemaker;

/// Show the state, the settings and the resources of a service
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the service
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Details {
    #[serde(flatten)]
    row: Row,
    no_carrier: Vec<String>,
    settings: definition::Service,
    chap_user: Option<String>,
    resources: Vec<Resource>,
}

#[derive(Serialize)]
struct Resource {
    id: String,
    agent: String,
    /// By node.
    roles: BTreeMap<String, String>,
    failures: Vec<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let local = Node::local()?;
    let (cib, status) = (Pacemaker(&local).cib()?, Pacemaker(&local).status()?);
    let service = Service::find(&cib, &args.name)?;
    let resource = |id: &str| {
        let failures = status.failures.iter().filter(|one| one.resource == id);
        Resource {
            id: id.to_owned(),
            agent: cib.resource(id).map(agent_of).unwrap_or_default(),
            roles: status.active(id).filter_map(|one| Some((one.node.clone()?, one.role.clone()))).collect(),
            failures: failures
                .map(|one| format!("{} of {id} on {}: {}", one.action, one.node, one.reason))
                .collect(),
        }
    };
    let settings = service.definition(&cib);
    let details = Details {
        no_carrier: service.unplugged.clone(),
        chap_user: settings.chap_password_file.as_ref().map(|_| access::chap::user(&args.name)),
        settings,
        resources: service.primitives().map(resource).collect(),
        row: service::row(service, &status),
    };
    print(&if args.json { serde_json::to_string_pretty(&details)? + "\n" } else { text(details) });
    Ok(())
}

fn text(Details { row, no_carrier, mut settings, chap_user, resources }: Details) -> String {
    let list = |all: &[String]| (!all.is_empty()).then(|| all.join(", "));
    let paths = settings.files().map(|path| path.take().map(|path| path.display().to_string()));
    let mut lines = vec![
        ("name", Some(row.name)),
        ("kind", Some(row.kind)),
        ("state", Some(row.state)),
        ("node", row.node),
        ("replicas", list(&row.replicas)),
        ("unavailable", list(&row.unavailable)),
        ("no carrier", list(&no_carrier)),
        ("ip", settings.ip),
        ("mount", settings.mount),
        ("fstype", settings.fstype),
        ("unit", settings.unit),
        ("guest", settings.guest.map(|path| path.display().to_string())),
        ("image", settings.image),
        ("data", settings.data),
        ("allow", list(&settings.allow)),
        ("chap-user", chap_user),
    ];
    lines.extend(File::ALL.map(File::option).into_iter().zip(paths));
    lines.extend(resources.iter().flat_map(|one| &one.failures).map(|text| ("failed", Some(text.clone()))));
    let expired = row.failed_starts.iter().filter(|(node, _)| !row.failed.contains(node));
    lines.extend(expired.map(|(node, why)| ("failed", Some(format!("last start on {node}: {why}")))));
    let head: String =
        lines.into_iter().filter_map(|(key, value)| Some(format!("{key:20}{}\n", value?))).collect();
    let rows = resources.into_iter().map(|Resource { id, agent, roles, .. }| {
        let roles: Vec<_> = roles.iter().map(|(node, role)| format!("{role} on {node}")).collect();
        [id, agent, list(&roles).unwrap_or_else(|| "Stopped".to_owned())]
    });
    format!("{head}\n{}", table(["RESOURCE", "AGENT", "STATE"], rows))
}
