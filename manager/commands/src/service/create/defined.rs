//! The arguments of `palisade service create` for a service of a definition.

use anyhow::{Result, bail, ensure};
use palisade_plan::definition::{Service, Volume};
use palisade_remote::nodes::Node;
use palisade_remote::pacemaker::Pacemaker;
use palisade_volume::config::network::Network;

use super::{Args, KindArgs, plan};
use crate::service::settings::Options;

impl Args {
    /// The service on a volume that exists. Fails for the combinations that the command line rejects.
    pub fn of(name: &str, service: &Service) -> Result<Self> {
        let Service { kind, ip, mount, fstype, unit, guest, image, data, .. } = service.clone();
        let (required, optional): (&[&str], &[&str]) = match &*kind {
            "postgresql" | "mariadb" | "nfs" => (&["ip"], &["mount", "fstype"]),
            "iscsi-lio" | "iscsi-tgt" | "nbd" => (&["ip"], &[]),
            "systemd" => (&["unit", "mount"], &["ip", "fstype"]),
            "podman" => (&["image", "data"], &["ip", "mount", "fstype"]),
            "kvm" => (&["guest"], &[]),
            _ => bail!(
                "unknown kind '{}'; use postgresql, mariadb, nfs, iscsi-lio, iscsi-tgt, nbd, systemd, podman or kvm",
                kind.escape_debug()
            ),
        };
        let given = [
            ("ip", &ip),
            ("mount", &mount),
            ("fstype", &fstype),
            ("unit", &unit),
            ("image", &image),
            ("data", &data),
        ]
        .map(|(key, value)| (key, value.is_some()));
        for (key, is_given) in given.into_iter().chain([("guest", guest.is_some())]) {
            let verb = if is_given { "takes no" } else { "needs" };
            ensure!(
                is_given == required.contains(&key) || optional.contains(&key),
                "a service of kind {kind} {verb} '{key}'"
            );
        }
        let kind = KindArgs {
            postgresql: kind == "postgresql",
            mariadb: kind == "mariadb",
            nfs: kind == "nfs",
            iscsi: kind.strip_prefix("iscsi-").map(str::to_owned),
            nbd: kind == "nbd",
            unit,
            guest,
            container: image,
        };
        Ok(Self {
            name: name.to_owned(),
            kind,
            ip,
            mount,
            fstype,
            data,
            settings: Options::of(service),
            ..Self::default()
        })
    }

    /// The same on a new volume.
    pub fn on_new(self, volume: &Volume, network: Option<Network>) -> Self {
        let Volume { size, nodes, tiebreakers, pool, .. } = volume.clone();
        Self {
            size: Some(size.0),
            on: nodes,
            tiebreaker: tiebreakers.into_iter().next(),
            pool,
            network,
            ..self
        }
    }

    /// The type of the file system that a new volume needs, if any.
    pub fn filesystem(&self) -> Result<Option<String>> {
        Ok(plan::question(self)?.filesystem.map(|(_, fstype)| fstype))
    }

    /// Runs the checks, and changes nothing.
    pub fn rehearse(self) -> Result<()> {
        plan::check(&Self { dry_run: Some("xml".to_owned()), ..self }, Pacemaker(&Node::local()?)).map(drop)
    }
}
