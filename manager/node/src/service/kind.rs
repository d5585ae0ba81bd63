//! The kinds of service. Their resources come from the catalogue of `palisade config example`.

use anyhow::Result;
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use serde::{Deserialize, Serialize};

use super::container::Container;
use super::migration;
use super::native::{self, Link};
use crate::example;
use crate::example::cluster::{Cluster, Constraint, Resource, Setting};
use crate::example::params::Params;
use crate::example::volume::Volume;

/// A failure is forgotten after this time, so that a node can run the service again without an administrator.
const FAILURE_TIMEOUT: &str = "120s";

/// A service that fails this often within that time moves to another node.
const MIGRATION_THRESHOLD: &str = "3";

/// A service stays where it is when another node returns.
const STICKINESS: &str = "100";

/// An UpToDate node has the same promotion score with and without its peers. Each change of a score makes Pacemaker abort
/// the failover and plan it again.
const SCORES: &str = "5 10 1000 1000";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Without `.service`.
    Unit(String),
    Postgresql,
    Mariadb,
    Nfs,
    Lio,
    Tgt,
    Nbd,
    /// Its definition for libvirt.
    Guest(String),
    Container(Container),
}

impl Kind {
    /// Its name in `palisade service list`, and but for a container in `palisade config example`.
    pub fn example(&self) -> &'static str {
        match self {
            Self::Unit(_) => "systemd",
            Self::Postgresql => "postgresql",
            Self::Mariadb => "mariadb",
            Self::Nfs => "nfs",
            Self::Lio => "iscsi-lio",
            Self::Tgt => "iscsi-tgt",
            Self::Nbd => "nbd",
            Self::Guest(_) => "kvm",
            Self::Container(_) => "podman",
        }
    }

    /// The kind of an example, unless it has a unit or a definition.
    pub fn without_argument(example: &str) -> Option<Self> {
        [Self::Postgresql, Self::Mariadb, Self::Nfs, Self::Lio, Self::Tgt, Self::Nbd]
            .into_iter()
            .find(|kind| kind.example() == example)
    }

    pub fn has_filesystem(&self) -> bool {
        matches!(self, Self::Unit(_) | Self::Container(_) | Self::Postgresql | Self::Mariadb | Self::Nfs)
    }

    /// The agents `ocf:heartbeat:*` of its server.
    pub fn agents(&self) -> &'static [&'static str] {
        match self {
            Self::Unit(_) => &[],
            Self::Postgresql => &["pgsql"],
            Self::Mariadb => &["mysql"],
            Self::Nfs => &["nfsserver", "exportfs"],
            Self::Lio | Self::Tgt => &["iSCSITarget", "iSCSILogicalUnit"],
            Self::Nbd => &["anything"],
            Self::Guest(_) => &["VirtualDomain"],
            Self::Container(_) => &["podman"],
        }
    }

    /// The user who owns its files.
    pub fn user(&self) -> Option<&'static str> {
        match self {
            Self::Postgresql => Some("postgres"),
            Self::Mariadb => Some("mysql"),
            _ => None,
        }
    }

    /// The example, limited to the nodes of the volume. With Corosync's token timeout, it gets the native agents.
    pub fn configuration(&self, params: &Params, native_token_ms: Option<u32>) -> Result<Cluster> {
        // A container takes the place of the unit.
        let name = if matches!(self, Self::Container(_)) { "systemd" } else { self.example() };
        let mut cluster = (example::find(name)?.build)(params)?.cluster;
        for resource in &mut cluster.resources {
            let (id, meta, needs_disk) = match resource {
                Resource::Clone { id, of, meta } => {
                    of.parameters.push(("adjust_master_score".to_owned(), SCORES.to_owned()));
                    if native_token_ms.is_some() && params.volume.has("options", "quorum", "majority") {
                        native::omit_notifications(of, meta);
                    }
                    (id, meta, false)
                }
                Resource::Group { id, meta, members } => {
                    if let (Self::Container(container), Some(unit)) = (self, members.last_mut()) {
                        *unit = container.primitive(&params.volume.resource, &params.mount());
                    }
                    members.iter_mut().for_each(migration::prepare);
                    if let Some(token_ms) = native_token_ms {
                        members.iter_mut().for_each(|member| native::replace_agent(member, token_ms));
                    }
                    meta.push(("resource-stickiness", STICKINESS.to_owned()));
                    meta.push(("migration-threshold", MIGRATION_THRESHOLD.to_owned()));
                    (id, meta, true)
                }
                Resource::Primitive(_) => continue,
            };
            meta.extend(common_meta());
            cluster.constraints.push(only_on(id, &params.volume, needs_disk));
        }
        if let Some(address) = native_token_ms.and(params.given_ip()) {
            let volume = &params.volume;
            native::watch_link(&mut cluster, &volume.resource, address.ip);
            cluster.constraints.push(only_on(&Link::of(&volume.resource).clone, volume, true));
        }
        Ok(cluster)
    }
}

/// The meta attributes of a service's group and clones.
pub fn common_meta() -> Vec<Setting> {
    // The default is `unfencing` if a fence device provides that, and then each unfencing of a node restarts its resources.
    vec![("failure-timeout", FAILURE_TIMEOUT.to_owned()), ("requires", "fencing".to_owned())]
}

/// The systemd unit that a primitive runs, without `.service`.
pub fn unit_of<'c>(cib: &'c Cib, primitive: &'c Element) -> Option<&'c str> {
    let unit = match (primitive.get("class")?, primitive.get("type")?) {
        ("systemd" | "service", unit) => unit,
        ("ocf", "systemd") => cib.parameter(primitive, "unit")?,
        _ => return None,
    };
    Some(unit.trim_end_matches(".service"))
}

/// Limits a resource to the nodes of a volume, or to those with a disk. Other nodes need not have the software, so they are
/// not even probed.
pub fn only_on(id: &str, volume: &Volume, needs_disk: bool) -> Constraint {
    let nodes = volume.nodes.iter().filter(|node| !needs_disk || !node.is_diskless);
    Constraint::OnlyOn {
        id: format!("{id}_nodes"),
        rsc: id.to_owned(),
        nodes: nodes.map(|node| node.name.clone()).collect(),
    }
}

/// The name of the example that a member of a group is the server of.
pub fn example_of(cib: &Cib, member: &Element) -> Option<&'static str> {
    Some(match (member.get("class")?, member.get("type")?) {
        ("systemd", _) | ("ocf", "systemd") => "systemd",
        (_, "pgsql") => "postgresql",
        (_, "mysql") => "mariadb",
        (_, "nfsserver") => "nfs",
        (_, "iSCSITarget") if cib.parameter(member, "implementation") == Some("tgt") => "iscsi-tgt",
        (_, "iSCSITarget") => "iscsi-lio",
        (_, "podman") => "podman",
        (_, "anything") => "nbd",
        (_, "VirtualDomain") => "kvm",
        _ => return None,
    })
}

/// The TCP port on which the service of an example answers.
pub fn port(example: &str) -> Option<u16> {
    match example {
        "postgresql" => Some(5432),
        "mariadb" => Some(3306),
        "nfs" => Some(2049),
        "iscsi-lio" | "iscsi-tgt" => Some(3260),
        "nbd" => Some(10809),
        _ => None,
    }
}
