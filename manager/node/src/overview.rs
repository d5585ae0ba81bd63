//! What a node knows about the others: those that share a volume or a cluster with it.

use std::collections::{BTreeMap, BTreeSet};

use palisade_conf::Config;
use palisade_volume::config::{self, is_local};
use serde::{Deserialize, Serialize};

use crate::cluster::corosync::Conf;
use crate::message::Change;
use crate::{intent, pending};

/// What a node is part of.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Overview {
    /// The nodes of its cluster and of its resources.
    pub peers: BTreeSet<String>,
    /// Its resources, each with its nodes.
    pub volumes: BTreeMap<String, BTreeSet<String>>,
    /// The volumes that it has begun to join, each with the node that it replaces.
    pub joining: BTreeMap<String, Option<String>>,
    /// The nodes for which it has pending changes.
    pub awaited: BTreeSet<String>,
}

impl Overview {
    /// A configuration that cannot be read counts as empty.
    pub fn of_this_node() -> Self {
        Self::of(config::configuration().ok().flatten().as_ref())
    }

    pub fn of(config: Option<&Config>) -> Self {
        let volumes = config.into_iter().flat_map(Config::resources).map(|resource| {
            let hosts =
                resource.body.hosts.iter().filter(|host| matches!(host.kind, palisade_conf::HostKind::On(_)));
            let names = hosts.filter_map(|host| Some(host.names().first()?.to_string()));
            (resource.name.to_string(), names.collect::<BTreeSet<_>>())
        });
        let volumes: BTreeMap<_, _> =
            volumes.filter(|(_, hosts)| hosts.iter().any(|host| is_local(host))).collect();
        let joining = intent::all().into_iter().filter(|record| record.change == Change::Join);
        Self {
            peers: volumes.values().flatten().cloned().chain(Conf::member_names()).collect(),
            joining: joining.map(|record| (record.layout.name, record.replaces)).collect(),
            awaited: pending::all().into_iter().flat_map(|change| change.awaited()).collect(),
            volumes,
        }
    }
}
