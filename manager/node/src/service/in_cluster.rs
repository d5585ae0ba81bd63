//! A service as the CIB has it, and its state.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_pacemaker::status::{Failure, Status};
use palisade_plan::definition;
use palisade_ui::Errors;
use palisade_ui::text::suggestion;

use super::container::Container;
use super::files::File;
use super::kind::{self, Kind};
use super::native::{self, Link};
use super::requirements::Question;
use super::settings::Settings;
use super::{failed_starts, hold, nfs, outside};
use crate::cib::meta;
use crate::example::params::Address;
use crate::example::{catalogue, volume};

/// Longer than the timeouts of all actions of a start or a stop together, so Pacemaker reports a failure first.
pub const ACTION_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a service may be without any action in progress while it is awaited.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(45);

/// How the IDs of the fence handler's constraints begin.
pub const FENCE_PREFIX: &str = "drbd-fence-by-handler-";

/// The first part of the ID of each primitive that a service may have.
const MEMBERS: [&str; 13] = [
    "fs",
    "ip",
    "unit",
    "postgresql",
    "mariadb",
    "nfs",
    "export",
    "target",
    "lun",
    "nbd",
    "guest",
    "container",
    "access",
];

pub struct Service {
    /// Also the name of its volume.
    pub name: String,
    /// The name of its example.
    pub kind: String,
    pub group: String,
    pub clone: String,
    /// The primitive in the clone.
    pub replica: String,
    /// The primitives in the group.
    pub members: Vec<String>,
    pub address: Option<IpAddr>,
    pub mount: Option<String>,
    /// The nodes of its volume, and those that can run it.
    pub nodes: Vec<String>,
    pub replicas: Vec<String>,
    /// The replicas whose link to the clients has no carrier.
    pub unplugged: Vec<String>,
    /// The nodes that a constraint such as that of `pcs resource ban` keeps it off.
    pub banned: Vec<String>,
    /// See [`failed_starts::of`].
    pub failed_starts: BTreeMap<String, String>,
    /// The node on which it had data [`outside`] its volume when that was last checked.
    pub data_outside_on: Option<String>,
    /// It is meant to be stopped.
    pub is_stopped: bool,
    /// A member uses one of [`native::AGENTS`].
    pub has_native_agents: bool,
    /// See [`hold::exists`].
    pub is_held: bool,
    pub link: Option<Link>,
}

impl Service {
    /// All of them, sorted by name.
    pub fn all(cib: &Cib) -> Vec<Self> {
        let groups =
            cib.configuration("resources").into_iter().flat_map(|resources| resources.named("group"));
        let mut services: Vec<Self> = groups.filter_map(|group| Self::of(cib, group)).collect();
        services.sort_by(|a, b| a.name.cmp(&b.name));
        services
    }

    pub fn find(cib: &Cib, name: &str) -> Result<Self> {
        let mut all = Self::all(cib);
        let Some(index) = all.iter().position(|service| service.name == name) else {
            let hint = suggestion(name, all.iter().map(|service| service.name.as_str()));
            bail!("service '{name}' not found.{hint} See 'palisade service list'");
        };
        Ok(all.swap_remove(index))
    }

    fn of(cib: &Cib, group: &Element) -> Option<Self> {
        let (kind, id) =
            (group.named("primitive").find_map(|member| kind::example_of(cib, member))?, group.id()?);
        let clone = cib.resource(&format!("ms_{}", id.strip_prefix("service_")?))?;
        let replica = clone.child("primitive")?;
        let parameter = |agent, name| {
            let member = group.named("primitive").find(|member| member.get("type") == Some(agent))?;
            cib.parameter(member, name)
        };
        let nodes = |id: &str| {
            let tests = cib.constraint(&format!("{id}_nodes"))?.walk();
            Some(tests.filter_map(|test| test.get("value")).map(str::to_owned).collect())
        };
        let is_stopped = |resource: &Element| {
            let held = resource.id().map(hold::set_id);
            let sets = resource.named("meta_attributes").filter(|set| set.id() != held.as_deref());
            let role =
                sets.flat_map(|set| &set.children).find(|pair| pair.get("name") == Some("target-role"));
            role.and_then(|pair| pair.get("value")).is_some_and(|role| role.eq_ignore_ascii_case("stopped"))
        };
        let is_ban = |constraint: &&Element| {
            let mut parts = group.walk().chain(clone.walk()).filter_map(Element::id);
            constraint.get("score") == Some("-INFINITY") && parts.any(|id| constraint.get("rsc") == Some(id))
        };
        let locations =
            cib.configuration("constraints").into_iter().flat_map(|all| all.named("rsc_location"));
        let name = cib.parameter(replica, "drbd_resource")?;
        let is_native = |one: &Element| {
            one.get("provider") == Some("palisade")
                && one.get("type").is_some_and(|agent| native::AGENTS.contains(&agent))
        };
        let is_loaded = |link: &Link| {
            cib.resource(&link.clone).is_some_and(|clone| clone.named("primitive").any(is_native))
        };
        Some(Self {
            unplugged: Link::of(name).unplugged(cib),
            has_native_agents: group.named("primitive").any(is_native),
            failed_starts: failed_starts::of(group),
            data_outside_on: meta(group, outside::ATTRIBUTE).map(str::to_owned),
            is_held: hold::exists(cib, id),
            link: Some(Link::of(name)).filter(is_loaded),
            banned: locations.filter(is_ban).filter_map(|ban| ban.get("node")).map(str::to_owned).collect(),
            name: name.to_owned(),
            kind: kind.to_owned(),
            group: id.to_owned(),
            clone: clone.id()?.to_owned(),
            replica: replica.id()?.to_owned(),
            members: group.named("primitive").filter_map(Element::id).map(str::to_owned).collect(),
            address: parameter("IPaddr2", "ip").and_then(|ip| ip.parse().ok()),
            mount: parameter("Filesystem", "directory").map(str::to_owned),
            nodes: nodes(clone.id()?)?,
            replicas: nodes(id)?,
            is_stopped: is_stopped(group) || is_stopped(clone),
        })
    }

    /// A parameter of the first member that has it.
    pub fn parameter<'c>(&self, cib: &'c Cib, name: &str) -> Option<&'c str> {
        self.members.iter().find_map(|id| cib.parameter(cib.resource(id)?, name))
    }

    /// Whether a member is one of the service's own, and not the administrator's.
    pub fn has_created(&self, member: &str) -> bool {
        MEMBERS.iter().any(|what| member == volume::id(what, &self.name))
            || nfs::is_further_export(member, &self.name)
    }

    /// What `palisade service create` would need to create it again.
    pub fn definition(&self, cib: &Cib) -> definition::Service {
        let members = || self.members.iter().filter_map(|id| cib.resource(id));
        let parameter = |name| self.parameter(cib, name);
        let prefix = parameter("cidr_netmask").and_then(|bits| bits.parse::<u8>().ok());
        let unit = members().find_map(|member| kind::unit_of(cib, member)).filter(|_| self.kind == "systemd");
        let (image, data) = Container::of(cib, self).map(|one| (one.image, one.data)).unzip();
        let Settings { allow, files } = Settings::of(cib, &self.name);
        let [tls_cert, tls_key, tls_ca, chap_password_file, env_file] =
            File::ALL.map(|file| files.contains_key(&file).then(|| file.path(&self.name)));
        definition::Service {
            image,
            data,
            allow,
            tls_cert,
            tls_key,
            tls_ca,
            chap_password_file,
            env_file,
            kind: self.kind.clone(),
            ip: self.address.map(|ip| prefix.map_or_else(|| ip.to_string(), |bits| format!("{ip}/{bits}"))),
            mount: self.mount.as_ref().map(|at| at.trim_end_matches('/').to_owned()),
            fstype: parameter("fstype").map(str::to_owned),
            unit: unit.map(str::to_owned),
            guest: (self.kind == "kvm").then(|| catalogue::guest_file(&self.name).into()),
        }
    }

    /// What a node needs to run it. Files and the definition of a guest are empty, because only the replicas have them.
    pub fn question(&self, cib: &Cib) -> Result<Question> {
        let definition::Service { kind, unit, fstype, .. } = self.definition(cib);
        let kind = match unit {
            Some(unit) => Kind::Unit(unit),
            None if kind == "podman" => Kind::Container(
                Container::of(cib, self).context("the container no longer mounts the volume")?,
            ),
            None if kind == "kvm" => Kind::Guest(String::new()),
            None => {
                Kind::without_argument(&kind).with_context(|| format!("unknown kind of service '{kind}'"))?
            }
        };
        let pgctl = self.parameter(cib, "pgctl");
        Ok(Question {
            name: self.name.clone(),
            kind,
            filesystem: self.mount.clone().map(|at| (at, fstype.unwrap_or_else(|| "ext4".to_owned()))),
            address: self.address.map(|ip| Address { ip, prefix: None }),
            settings: Settings::of(cib, &self.name),
            is_native: self.has_native_agents,
            postgresql: pgctl.and_then(|path| path.strip_suffix("/pg_ctl")).map(str::to_owned),
        })
    }

    /// The IDs of its clones and its group, in the order in which they start.
    pub fn resources(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.link.iter().map(|link| &*link.clone).chain([&*self.clone, &*self.group])
    }

    /// The IDs of the primitives in them.
    pub fn primitives(&self) -> impl Iterator<Item = &str> {
        let link = self.link.iter().map(|link| &link.primitive);
        link.chain([&self.replica]).chain(&self.members).map(String::as_str)
    }

    /// The ID of the constraint that `palisade service move` adds for a moment.
    pub fn move_constraint(&self) -> String {
        hold::preference_id(&self.clone)
    }

    /// How the IDs of the constraints begin that keep a diskless node from being promoted.
    pub fn ban_prefix(&self) -> String {
        format!("{}_never_on_", self.clone)
    }

    /// Whether a replica lacks the link to the clients, while another has it.
    pub fn avoids(&self, node: &String) -> bool {
        self.unplugged.contains(node) && !self.replicas.iter().all(|one| self.unplugged.contains(one))
    }

    /// Where clients connect.
    pub fn endpoint(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.address?, kind::port(&self.kind)?))
    }

    pub fn is_database(&self) -> bool {
        matches!(self.kind.as_str(), "postgresql" | "mariadb")
    }

    pub fn has(&self, id: &str) -> bool {
        self.resources().chain(self.primitives()).any(|own| own == id)
    }

    /// The node on which all of it runs.
    pub fn runs_on<'s>(&'s self, status: &'s Status) -> Option<&'s str> {
        let of = |id: &'s String| status.active(id).find(|instance| instance.is_settled)?.node.as_deref();
        let node = of(self.members.first()?)?;
        let is_online = status.node(node).is_some_and(|node| node.is_online);
        (is_online && self.members.iter().all(|id| of(id) == Some(node))).then_some(node)
    }

    /// Whether any part of its group is active.
    pub fn is_active(&self, status: &Status) -> bool {
        self.members.iter().any(|id| status.active(id).next().is_some())
    }

    pub fn failures<'s>(&'s self, status: &'s Status) -> impl Iterator<Item = &'s Failure> {
        status.failures.iter().filter(|failure| self.has(&failure.resource))
    }

    /// Fails if Pacemaker would not act on a change.
    pub fn check_managed(&self, status: &Status) -> Result<()> {
        if let Some(node) = status.nodes.iter().find(|node| node.is_unclean) {
            bail!(
                "{} is lost and not fenced yet, so Pacemaker starts nothing; see 'stonith_admin --history {0}'",
                node.name
            );
        }
        match status.instances.iter().find(|instance| self.has(&instance.id) && !instance.is_managed) {
            Some(_) if self.is_held => Err(anyhow!(
                "'palisade service convert {}' is running or was interrupted; wait, or repeat it",
                self.name
            )),
            Some(instance) => {
                Err(anyhow!("Pacemaker does not manage {}; is the cluster in maintenance mode?", instance.id))
            }
            None => Ok(()),
        }
    }

    /// Fails for each action that has failed since `before`. Pacemaker recovers from a failed monitor by itself.
    pub fn check_no_failure(&self, before: &Status, status: &Status) -> Result<()> {
        let new =
            self.failures(status).filter(|one| one.action != "monitor" && !before.failures.contains(one));
        new.map(describe).collect::<Errors>().check()
    }
}

fn describe(Failure { resource, action, node, reason, .. }: &Failure) -> anyhow::Error {
    // These are Pacemaker's words for an agent that has given no reason.
    let reason = match reason.trim_end_matches('.') {
        "failed" | "error" | "inactive" => String::new(),
        reason => format!(": {reason}"),
    };
    anyhow!("{node}: {action} of {resource} failed{reason}; see 'journalctl -e' there")
}
