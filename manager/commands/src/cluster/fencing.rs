//! How a cluster fences: with `fence_palisade`, with the administrator's devices, or with sbd's watchdog.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use palisade_node::cib::{self, has_watchdog, is_fence_device, primitives};
use palisade_node::cluster::{self as local, watchdog};
use palisade_node::example::catalogue;
use palisade_node::example::cluster::{Cluster, Constraint, Primitive, Resource};
use palisade_node::fence::verdict;
use palisade_node::message::Task;
use palisade_node::pacemaker::Tool;
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::cib::xml::Element;
use palisade_remote::dry_run;
use palisade_remote::nodes::Nodes;
use palisade_remote::pacemaker::Pacemaker;
use palisade_ui::Errors;
use serde::Deserialize;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why two nodes need a device, and what to do instead.
pub const TWO_NODES: &str = "two nodes cannot tell a dead peer from a broken link, so they need a device that powers \
    the peer off. Name one with --fence-devices (IPMI, a switched power outlet, a hypervisor), or add a third node: \
    a small machine without storage is enough";

/// A table of the file given with `--fence-devices`.
#[derive(Debug, Deserialize)]
struct Device {
    agent: String,
    /// The nodes that it can fence.
    nodes: Vec<String>,
    #[serde(flatten)]
    options: BTreeMap<String, toml::Value>,
}

/// The devices of a file, by name.
#[derive(Debug)]
pub struct Devices(BTreeMap<String, Device>);

impl Device {
    fn options(&self) -> Vec<(String, String)> {
        let text = |value: &toml::Value| match value {
            toml::Value::Integer(number) => number.to_string(),
            toml::Value::Boolean(switch) => switch.to_string(),
            text => text.as_str().unwrap_or_default().to_owned(),
        };
        self.options.iter().map(|(name, value)| (name.clone(), text(value))).collect()
    }
}

impl Devices {
    pub fn read(path: &Path) -> Result<Self> {
        let text = palisade_conf::text::read_text(path, FILE_BYTES_MAX);
        Self::parse(&text.with_context(|| format!("cannot read {}", path.display()))?)
            .with_context(|| path.display().to_string())
    }

    fn parse(text: &str) -> Result<Self> {
        // Not the error's own text: that quotes the line, which may contain a password.
        let devices: BTreeMap<String, Device> = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let problem = error.message().split(['"', ':']).next().unwrap_or_default().trim();
            anyhow!(
                "line {}: {problem}; each device is a table with 'agent' and 'nodes'",
                before.matches('\n').count() + 1
            )
        })?;
        let is_word = |word: &str| {
            word.starts_with(|c: char| c.is_ascii_alphabetic())
                && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        };
        for (name, device) in &devices {
            let mut words = [name, &device.agent].into_iter().chain(device.options.keys());
            if let Some(word) = words.find(|word| !is_word(word)) {
                bail!(
                    "invalid name '{}'; start with a letter, and use letters, digits, '_', '-' and '.'",
                    word.escape_debug()
                );
            }
            if !device.agent.starts_with("fence_") || device.agent == cib::FENCE_AGENT {
                bail!(
                    "[{name}]: invalid agent '{}'; use one that controls a device, such as fence_ipmilan",
                    device.agent
                );
            }
            let is_plain = |value: &toml::Value| {
                value.is_integer()
                    || value.is_bool()
                    || value.as_str().is_some_and(|text| !text.contains(char::is_control))
            };
            if let Some((option, _)) = device.options.iter().find(|(_, value)| !is_plain(value)) {
                bail!("[{name}]: '{option}' must be a number, a boolean or a string on one line");
            }
        }
        Ok(Self(devices))
    }

    /// Fails unless each of `needed` has a device, and the other nodes can reach it.
    pub fn check(&self, nodes: &Nodes, members: &BTreeSet<String>, needed: &BTreeSet<String>) -> Result<()> {
        let covered: BTreeSet<&String> = self.0.values().flat_map(|device| &device.nodes).collect();
        let uncovered = needed.iter().filter(|node| !covered.contains(node));
        let mut reasons: Errors =
            uncovered.map(|node| anyhow!("no device in --fence-devices can fence {node}")).collect();
        let unknown = covered.iter().filter(|node| !members.contains(**node));
        reasons.extend(
            unknown.map(|node| anyhow!("--fence-devices names {node}, which is not a node of the cluster")),
        );
        for (name, device) in &self.0 {
            let options =
                device.options().into_iter().filter(|(option, _)| !option.starts_with("pcmk_")).collect();
            let task = Task::Cluster(local::Task::CheckDevice { agent: device.agent.clone(), options });
            let checked = nodes.chosen::<()>(|node| device.nodes != [node], &task);
            reasons.ok(checked.with_context(|| format!("device '{name}'")));
        }
        reasons.check()
    }

    pub fn ids(&self) -> impl Iterator<Item = String> {
        self.0.keys().map(|name| format!("fence_{name}"))
    }

    /// `first` survives if it and its only peer fence each other.
    pub fn configuration(&self, first: Option<&str>) -> Cluster {
        let mut cluster =
            Cluster { properties: vec![("stonith-enabled", "true".to_owned())], ..Cluster::default() };
        for (id, device) in self.ids().zip(self.0.values()) {
            let mut primitive = Primitive::new(id.clone(), format!("stonith:{}", device.agent));
            primitive.parameters = device.options();
            let delay = first.filter(|first| device.nodes.iter().any(|node| node == first));
            let defaults =
                [("pcmk_host_list", Some(device.nodes.join(" "))), ("pcmk_delay_base", delay.map(delay_for))];
            for (name, value) in defaults.into_iter().filter(|(name, _)| !device.options.contains_key(*name))
            {
                primitive.parameters.extend(value.map(|value| (name.to_owned(), value)));
            }
            // A node cannot be trusted to fence itself.
            if let [node] = &device.nodes[..] {
                let never = Constraint::Never { id: format!("{id}_elsewhere"), rsc: id, node: node.clone() };
                cluster.constraints.push(never);
            }
            cluster.resources.push(Resource::Primitive(primitive));
        }
        cluster
    }
}

/// The method that a cluster gets.
pub enum Method {
    Palisade,
    Devices(Devices),
    Watchdog(String),
}

impl Method {
    pub fn describe(&self) -> &'static str {
        match self {
            Self::Palisade => cib::FENCE_AGENT,
            Self::Devices(_) => "the fence devices",
            Self::Watchdog(_) => "sbd's watchdog",
        }
    }

    /// Fails if the method would not work on these nodes. `new` are those that it does not fence yet.
    pub fn check(&self, nodes: &Nodes, members: &BTreeSet<String>, new: &BTreeSet<String>) -> Result<()> {
        match self {
            Self::Devices(devices) => devices.check(nodes, members, new),
            _ if members.len() < 3 => bail!(TWO_NODES),
            Self::Watchdog(device) => {
                super::on(nodes, |node| new.contains(node), local::Task::CheckWatchdog(device.clone()))
            }
            Self::Palisade => {
                let mut reasons = Errors::default();
                let reachable = nodes.sessions.iter().map(|node| node.name.clone()).collect();
                // A dry run has not joined the managers, through which the nodes would reach each other.
                if !dry_run::is_enabled() {
                    reasons.ok(super::on(nodes, |_| true, local::Task::CheckSsh(reachable)));
                }
                let task = Task::Fence(palisade_node::fence::Task {
                    store: None,
                    about: None,
                    spares_copies: false,
                    members: members.clone(),
                });
                // A configuration that cannot be read is reported with the node's other problems.
                let reports = nodes.survey::<palisade_node::fence::Report>(&task, &mut Errors::default());
                let names: BTreeSet<String> =
                    reports.into_iter().flat_map(|(_, report)| report.unsuitable).collect();
                reasons.extend(names.iter().map(|name| {
                    anyhow!("{}. Change it, or use --fence-devices or --watchdog", verdict::unsuitable(name))
                }));
                reasons.check()
            }
        }
    }

    /// `watchdog_timeout_s` is the longest of all members.
    pub fn configuration(&self, members: &BTreeSet<String>, watchdog_timeout_s: u32) -> Cluster {
        match self {
            Self::Palisade => catalogue::fence_palisade(),
            Self::Devices(devices) => {
                devices.configuration(members.first().filter(|_| members.len() == 2).map(|first| &**first))
            }
            Self::Watchdog(_) => {
                let wait = format!("{}s", watchdog::wait_s(watchdog_timeout_s));
                let properties = [("stonith-enabled", "true"), ("stonith-watchdog-timeout", &wait)];
                Cluster {
                    properties: properties.map(|(name, value)| (name, value.to_owned())).into(),
                    ..Cluster::default()
                }
            }
        }
    }

    /// Whether a cluster has been given this method.
    pub fn is_in(&self, cib: &Cib) -> bool {
        match self {
            Self::Palisade => cib::has_fence_agent(cib),
            Self::Devices(devices) => devices.ids().all(|id| cib.resource(&id).is_some_and(is_fence_device)),
            Self::Watchdog(_) => has_watchdog(cib),
        }
    }
}

/// Whether the cluster has a device that works without a majority.
pub fn has_device(cib: &Cib) -> bool {
    primitives(cib).any(|one| is_fence_device(one) && one.get("type") != Some(cib::FENCE_AGENT))
}

/// The value of `pcmk_delay_base` that lets a node fence its peer first.
fn delay_for(node: &str) -> String {
    format!("{node}:5s")
}

/// Two nodes that lose each other would both be powered off. Delays the fencing of the first, unless one is delayed already.
pub fn ensure_delay(pacemaker: Pacemaker<'_>, members: &BTreeSet<String>) -> Result<()> {
    let Some(first) = members.first().filter(|_| members.len() == 2) else { return Ok(()) };
    let cib = pacemaker.cib()?;
    let devices = |node: &str| {
        let fences_it = |device: &&Element| {
            cib.parameter(device, "pcmk_host_list")
                .is_none_or(|list| list.split([' ', ',']).any(|one| one == node))
        };
        primitives(&cib).filter(|one| is_fence_device(one)).filter(fences_it).collect::<Vec<_>>()
    };
    let is_delayed = |node: &String| {
        let names_it = |base: &str| {
            !base.contains(':') || base.split([';', ' ']).any(|entry| entry.starts_with(&format!("{node}:")))
        };
        devices(node).into_iter().any(|device| {
            ["pcmk_delay_max", "delay"].iter().any(|name| cib.parameter(device, name).is_some())
                || cib.parameter(device, "pcmk_delay_base").is_some_and(names_it)
        })
    };
    if members.iter().any(is_delayed) {
        return Ok(());
    }
    for id in devices(first).into_iter().filter_map(Element::id) {
        let value = delay_for(first);
        pacemaker.run(
            Tool::CrmResource,
            &["--resource", id, "--set-parameter", "pcmk_delay_base", "--parameter-value", &value],
        )?;
    }
    Ok(())
}

pub fn has_any(cib: &Cib) -> bool {
    has_device(cib) || has_watchdog(cib) || cib::has_fence_agent(cib)
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_node::example::xml;
    use palisade_node::pacemaker;

    const FILE: &str =
        "[alice]\nagent = 'fence_ipmilan'\nnodes = ['alice']\npassword = 'a\"<b'\nlanplus = 1\n";

    #[test]
    fn a_device_keeps_its_options_and_avoids_its_own_node() {
        let cluster = Devices::parse(FILE).unwrap().configuration(Some("alice"));
        let text = xml::text(&cluster, pacemaker::roles());
        for part in
            [r#"value="a&quot;&lt;b""#, r#"name="lanplus" value="1""#, "alice:5s", "fence_alice_elsewhere"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn an_error_names_the_place_and_never_the_password() {
        for (text, why) in [
            (FILE.replace("'a\"<b'", "secret"), "line 4"),
            ("password = 'secret'".to_owned(), "line 1"),
            (FILE.replace("'a\"<b'", "\"secret\\naction=off\""), "on one line"),
            (FILE.replace("fence_ipmilan", "reboot"), "invalid agent"),
            (FILE.replace("nodes", "hosts"), "missing field `nodes`"),
        ] {
            let error = Devices::parse(&text).unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
    }
}
