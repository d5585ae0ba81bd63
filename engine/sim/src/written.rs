//! Plans as text: they outlive a change of how a seed becomes a plan.

use crate::bypass::Bypass;
use crate::node::NodeConfig;
use crate::options::{self, FENCING, NO_QUORUM, ON_CONGESTION, PROTOCOL, READ_BALANCING, name_of};
use crate::plan::{Op, Plan, Step};
use crate::world::Speed;
use anyhow::{Context, Result};
use palisade_core::config::{NetConfig, OnCongestion, OnSuspendedPrimaryOutdated, QuorumOption};
use ron::ser::PrettyConfig;
use serde::{Deserialize, Serialize};

/// A plan as its file has it.
#[derive(Serialize, Deserialize)]
struct Written {
    /// Decides about all delays.
    seed: u64,
    speed: Speed,
    skip_initial_sync: bool,
    careful: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    managed: Vec<usize>,
    fencing: bool,
    drbd84: bool,
    /// Options as in drbd.conf, one in each text, that all nodes have.
    options: Vec<String>,
    nodes: Vec<Machine>,
    /// When, nanoseconds after the cluster is ready, and what.
    steps: Vec<(u64, Op)>,
}

#[derive(Serialize, Deserialize)]
struct Machine {
    name: String,
    #[serde(default = "one")]
    volumes: u16,
    sectors: u64,
    max_peers: u32,
    internal: bool,
    /// It plays the kernel's DRBD 9.2, or 9.2.18.
    kernel: bool,
    kernel_18: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    roster: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    scrub: bool,
    #[serde(default, skip_serializing_if = "Bypass::is_never")]
    bypass: Bypass,
    #[serde(default, skip_serializing_if = "is_first")]
    site: u8,
    /// Options that not all nodes have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    options: Vec<String>,
}

fn is_first(site: &u8) -> bool {
    *site == 0
}

fn one() -> u16 {
    1
}

/// The options that plans choose.
fn chosen(node: &NodeConfig) -> Vec<String> {
    let (resource, disk, rate) = (&node.resource, &node.disk, &node.peer_device.rate);
    let quorum = match resource.quorum {
        QuorumOption::Off => "off".to_owned(),
        QuorumOption::Majority => "majority".to_owned(),
        QuorumOption::All => "all".to_owned(),
        QuorumOption::Nodes(n) => n.to_string(),
    };
    let no_quorum = name_of(&resource.on_no_quorum, NO_QUORUM);
    let reads = name_of(&disk.read_balancing, READ_BALANCING);
    let mut all = vec![
        format!("quorum {quorum}"),
        format!("on-no-quorum {no_quorum}"),
        format!("twopc-timeout {}", resource.twopc_timeout.as_millis() / 100),
        format!("al-extents {}", disk.al_extents),
        format!("read-balancing {reads}"),
        format!("resync-rate {}", rate.resync_rate),
        format!("c-plan-ahead {}", rate.plan_ahead),
        format!("c-max-rate {}", rate.max_rate),
    ];
    if resource.on_suspended_primary_outdated == OnSuspendedPrimaryOutdated::ForceSecondary {
        all.push("on-suspended-primary-outdated force-secondary".to_owned());
    }
    all.extend(node.net.first().into_iter().flat_map(chosen_for_peers));
    all
}

fn chosen_for_peers(net: &NetConfig) -> Vec<String> {
    let protocol = name_of(&net.protocol, PROTOCOL);
    let fencing = name_of(&net.fencing, FENCING);
    let mut all = vec![
        format!("protocol {protocol}"),
        format!("fencing {fencing}"),
        format!("ping-int {}", net.ping_int.as_secs()),
        format!("timeout {}", net.timeout.as_millis() / 100),
        format!("use-rle {}", if net.use_rle { "yes" } else { "no" }),
        format!("max-epoch-size {}", net.max_epoch_size),
        format!("after-sb-0pri {}", net.after_sb_0pri.name()),
    ];
    if net.on_congestion != OnCongestion::Block {
        all.push(format!("on-congestion {}", name_of(&net.on_congestion, ON_CONGESTION)));
        all.push(format!("congestion-fill {}", net.congestion_fill));
    }
    all.extend(net.two_primaries.then(|| "allow-two-primaries yes".to_owned()));
    all.extend(net.integrity_alg.map(|a| format!("data-integrity-alg {}", a.name())));
    all.extend(net.verify_alg.map(|a| format!("verify-alg {}", a.name())));
    all
}

impl Machine {
    fn new(node: &NodeConfig, common: &[String]) -> Self {
        let NodeConfig { volumes, sectors, max_peers, internal, kernel, kernel_18, roster, .. } = *node;
        let options = chosen(node).into_iter().filter(|option| !common.contains(option)).collect();
        Self {
            name: node.name.clone(),
            volumes,
            sectors,
            max_peers,
            internal,
            kernel,
            kernel_18,
            roster,
            scrub: node.scrub,
            bypass: node.bypass,
            site: node.site,
            options,
        }
    }

    fn config(self, nodes: usize, common: &[String]) -> Result<NodeConfig> {
        let Self { volumes, sectors, max_peers, internal, kernel, kernel_18, roster, scrub, .. } = self;
        let new = NodeConfig {
            bypass: self.bypass,
            site: self.site,
            ..NodeConfig::new(&self.name, nodes, sectors)
        };
        let mut node = NodeConfig { volumes, max_peers, internal, kernel, kernel_18, roster, scrub, ..new };
        for option in common.iter().chain(&self.options) {
            let (key, value) = option.split_once(' ').with_context(|| format!("'{option}' has no value"))?;
            options::set(&mut node, key, value)?;
        }
        Ok(node)
    }
}

impl Plan {
    /// The plan as text.
    ///
    /// # Errors
    /// Whatever the library has against it.
    pub fn written(&self) -> Result<String> {
        let all: Vec<Vec<String>> = self.nodes.iter().map(chosen).collect();
        let mut options = all.first().cloned().unwrap_or_default();
        options.retain(|option| all.iter().all(|of_node| of_node.contains(option)));
        let written = Written {
            seed: self.seed,
            speed: self.speed,
            skip_initial_sync: self.skip_initial_sync,
            careful: self.careful,
            managed: self.managed.clone(),
            fencing: self.fencing,
            drbd84: self.drbd84,
            nodes: self.nodes.iter().map(|node| Machine::new(node, &options)).collect(),
            options,
            steps: self.steps.iter().map(|s| (s.at, s.op)).collect(),
        };
        Ok(ron::ser::to_string_pretty(&written, PrettyConfig::new().depth_limit(2))?)
    }

    /// Reads what [`Self::written`] gave.
    ///
    /// # Errors
    /// The place that is no plan.
    pub fn read(text: &str) -> Result<Self> {
        let written: Written = ron::from_str(text)?;
        let count = written.nodes.len();
        let node = |machine: Machine| machine.config(count, &written.options);
        let nodes = written.nodes.into_iter().map(node).collect::<Result<_, _>>()?;
        Ok(Self {
            seed: written.seed,
            nodes,
            speed: written.speed,
            skip_initial_sync: written.skip_initial_sync,
            careful: written.careful,
            managed: written.managed,
            fencing: written.fencing,
            drbd84: written.drbd84,
            steps: written.steps.into_iter().map(|(at, op)| Step { at, op }).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Family;

    #[test]
    fn a_written_plan_is_the_same() {
        for family in Family::ALL {
            for seed in 0..200 {
                let plan = family.plan(seed);
                let read = plan.written().and_then(|text| Plan::read(&text));
                assert_eq!(format!("{:?}", read.unwrap()), format!("{plan:?}"));
            }
        }
    }
}
