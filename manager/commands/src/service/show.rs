//! `palisade service show`.

use std::collections::BTreeMap;

use anyhow::Result;
use palisade_inspect::status::service::{self, Row};
use palisade_node::service::in_cluster::Service;
use palisade_plan::definition;
use palisade_remote::nodes::Node;
use palisade_remote::pacemaker::Pacemaker;
use serde::Serialize;

use super::access;
use super::convert::agent_of;

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Details {
    #[serde(flatten)]
    pub row: Row,
    pub no_carrier: Vec<String>,
    pub settings: definition::Service,
    pub chap_user: Option<String>,
    pub resources: Vec<Resource>,
}

#[derive(Serialize)]
pub struct Resource {
    pub id: String,
    pub agent: String,
    /// By node.
    pub roles: BTreeMap<String, String>,
    pub failures: Vec<String>,
}

pub fn run(name: &str) -> Result<Details> {
    let local = Node::local()?;
    let (cib, status) = (Pacemaker(&local).cib()?, Pacemaker(&local).status()?);
    let service = Service::find(&cib, name)?;
    let resource = |id: &str| {
        let failures = status.failures.iter().filter(|one| one.resource == id);
        Resource {
            id: id.to_owned(),
            agent: cib.resource(id).map_or_default(agent_of),
            roles: status.active(id).filter_map(|one| Some((one.node.clone()?, one.role.clone()))).collect(),
            failures: failures
                .map(|one| format!("{} of {id} on {}: {}", one.action, one.node, one.reason))
                .collect(),
        }
    };
    let settings = service.definition(&cib);
    Ok(Details {
        no_carrier: service.unplugged.clone(),
        chap_user: settings.chap_password_file.as_ref().map(|_| access::chap::user(name)),
        settings,
        resources: service.primitives().map(resource).collect(),
        row: service::row(service, &status),
    })
}
