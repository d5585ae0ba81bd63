//! `palisade node list`, `node show` and `volume show`. Their JSON is the matching part of `palisade status --json`.

use std::slice;

use anyhow::{Context, Result, ensure};
use palisade_conf::hostnames_equal;
use palisade_control::render::plain;
use palisade_inspect::status::volume::{self, Member};
use palisade_inspect::status::{Status, gather_with};
use palisade_node::manager;
use palisade_ui::print;
use palisade_ui::text::table;
use palisade_volume::config::is_local;
use serde::Serialize;

use super::text;
use crate::commands::json;

/// List the nodes with their state, version and pools
#[derive(Debug, clap::Args)]
pub struct NodeList {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Show a node with its volumes and its problems
#[derive(Debug, clap::Args)]
pub struct Node {
    /// Name of the node (default: this one)
    node: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Show a volume with its state on each node, and its problems
#[derive(Debug, clap::Args)]
pub struct Volume {
    /// Name of the volume
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl NodeList {
    pub fn run(&self) -> Result<()> {
        let nodes = gather()?.nodes;
        output(self.json, &nodes, [text::nodes(&nodes)])
    }
}

impl Node {
    pub fn run(&self) -> Result<()> {
        let (name, status) = (self.node.clone().unwrap_or_else(palisade_os::hostname), gather()?);
        let node = status.nodes.iter().find(|node| hostnames_equal(&node.name, &name));
        let node =
            node.with_context(|| format!("node '{}' not found; see 'palisade node list'", plain(&name)))?;
        let (mut rows, mut notes) = (Vec::new(), Vec::from_iter(node.error.clone()));
        notes.extend(node.problems.iter().map(|problem| problem.text.clone()));
        for volume in &status.volumes {
            let members = volume.members.iter().filter(|member| member.node == node.name);
            rows.extend(members.map(|member| row(&volume.name, volume, member)));
            let problems = volume.problems.iter().filter(|one| one.node == node.name);
            notes.extend(problems.map(|one| format!("{}: {}", volume.name, one.problem.text)));
        }
        output(self.json, node, [text::nodes(slice::from_ref(node)), members("VOLUME", rows), lines(notes)])
    }
}

impl Volume {
    pub fn run(&self) -> Result<()> {
        let (name, status) = (&self.name, gather()?);
        // Other nodes may have a volume of their own with the same name.
        let named = status.volumes.iter().filter(|volume| volume.name == *name);
        let volume = named.max_by_key(|volume| volume.members.iter().any(|member| is_local(&member.node)));
        let volume = volume.with_context(|| {
            format!("volume '{}' not found on any reachable node; see 'palisade status --all'", plain(name))
        })?;
        let one = slice::from_ref(volume);
        let parts = [
            text::volumes(one, usize::MAX),
            members("NODE", volume.members.iter().map(|member| row(&member.node, volume, member)).collect()),
            text::lags(one, usize::MAX).unwrap_or_default(),
            text::backups(one, usize::MAX).unwrap_or_default(),
            lines(volume.problems.iter().map(|one| format!("{}: {}", one.node, one.problem.text))),
        ];
        output(self.json, volume, parts)
    }
}

fn gather() -> Result<Status> {
    ensure!(nix::unistd::geteuid().is_root(), "must run as root");
    Ok(gather_with(&manager::known_members(), None))
}

fn members(title: &str, rows: Vec<[String; 4]>) -> String {
    if rows.is_empty() { String::new() } else { table([title, "KIND", "DISK", "IN USE"], rows.into_iter()) }
}

fn row(name: &str, volume: &volume::Volume, member: &Member) -> [String; 4] {
    let kind = match member {
        Member { has_disk: false, .. } => "diskless",
        Member { lag: Some(_), .. } => "async replica",
        _ => "replica",
    };
    let in_use = if volume.in_use_on.contains(&member.node) { "yes" } else { "-" };
    [name, kind, &member.disk, in_use].map(str::to_owned)
}

fn lines(notes: impl IntoIterator<Item = String>) -> String {
    notes.into_iter().map(|note| format!("{}\n", plain(&note))).collect()
}

fn output(is_json: bool, value: &impl Serialize, parts: impl IntoIterator<Item = String>) -> Result<()> {
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    print(&if is_json { json(value)? } else { parts.join("\n") });
    Ok(())
}
