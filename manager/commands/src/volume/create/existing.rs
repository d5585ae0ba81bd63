//! Compares a volume that exists with the arguments of a repeated command. It changes nothing.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow};
use palisade_control::ResourceStatus;
use palisade_node::example::volume::Volume;
use palisade_node::message::{Facts, Task};
use palisade_node::state::{device_bytes, is_up_to_date};
use palisade_os::human;
use palisade_remote::nodes::Nodes;
use palisade_remote::{catalog, view};
use palisade_ui::Errors;
use palisade_ui::text::listed;
use palisade_volume::config::layout::Layout;
use palisade_volume::config::{edit, size};

use super::{Args, inspect_nodes};
use crate::volume::placement;

pub struct Existing {
    pub layout: Layout,
    text: String,
    facts: Vec<(String, Facts)>,
}

impl Existing {
    /// `None` unless a node has the volume, and no command for it was interrupted.
    pub fn find(nodes: &Nodes, args: &Args) -> Result<Option<Self>> {
        let facts = inspect_nodes(nodes, args, &mut Errors::default())?;
        let found = facts.iter().find_map(|(node, facts)| Some((node, facts.volume.clone()?.ok()?)));
        let is_finished = facts.iter().all(|(_, facts)| facts.unfinished.is_none());
        let Some((node, layout)) = found.filter(|_| is_finished) else { return Ok(None) };
        let (_, text): (String, String) =
            nodes.get(node)?.request(&Task::ReadConfig { name: args.name.clone() })?;
        Ok(Some(Self { layout, text, facts }))
    }

    /// Fails for each difference.
    pub fn check(&self, nodes: &Nodes, args: &Args) -> Result<()> {
        let name = &args.name;
        view::check_finished_on(name, &self.facts)?;
        view::check_same_volume(&self.layout, &self.facts)?;
        let states = nodes.each::<Option<ResourceStatus>>(|_| Some(Task::Status { name: name.clone() }))?;
        let mut found = Errors::default();
        found.ok(self.check_nodes(args));
        found.ok(args.platform.check(&self.layout, &self.text));
        found
            .ok(self.check_options(args, states.iter().find_map(|(_, state)| device_bytes(state.as_ref()?))));
        if let Some(wanted) = &args.mkfs {
            let current = states.iter().find(|(_, state)| state.as_ref().is_some_and(is_up_to_date));
            found.ok(check_filesystem(nodes, current.map(|(node, _)| node.as_str()), name, wanted));
        }
        if let Some(at) = args.mount.clone() {
            found.ok(nodes.get(args.user())?.request::<()>(&Task::CheckMounted { name: name.clone(), at }));
        }
        let messages = found.messages().into_iter();
        messages
            .map(|why| anyhow!("volume '{name}' already exists, but differs: {why}"))
            .collect::<Errors>()
            .check()
    }

    fn check_nodes(&self, args: &Args) -> Result<()> {
        let (mut site, mut found) = (self.layout.main_site(), Errors::default());
        let clients = catalog::find(&site)?.clients;
        site.members.retain(|member| member.disk.is_some() || !clients.contains(&member.host));
        let shown =
            |hosts: &BTreeSet<&String>| if hosts.is_empty() { "none".to_owned() } else { listed(hosts) };
        for (option, has_disk, wanted) in
            [("--on", true, &args.on[..]), ("--tiebreaker", false, args.tiebreaker.as_slice())]
        {
            let members = site.members.iter().filter(|member| member.disk.is_some() == has_disk);
            let (hosts, wanted) = (members.map(|member| &member.host).collect(), BTreeSet::from_iter(wanted));
            if wanted != hosts {
                found.push(anyhow!("{option} is {}, not {}", shown(&hosts), shown(&wanted)));
            }
        }
        for (node, facts) in &self.facts {
            let Some(member) = site.member(node) else { continue };
            if facts.volume.is_none() || facts.is_disk_missing {
                found.push(anyhow!("{node} has lost it; see 'palisade node replace'"));
            }
            found.ok(placement::check_placed(member, facts, args.pool.as_deref(), args.network));
        }
        found.check()
    }

    fn check_options(&self, args: &Args, running_bytes: Option<u64>) -> Result<()> {
        let (name, mut found) = (&args.name, Errors::default());
        let configured = edit::value(name, &self.text, "size").and_then(|value| size::parse(value).ok());
        match configured.or(running_bytes) {
            Some(bytes) if bytes == args.size => {}
            Some(bytes) => {
                found.push(anyhow!("--size is {}, not {}", human::size(bytes), human::size(args.size)));
            }
            None => found.push(anyhow!("its size is unknown while it is down")),
        }
        let migrates =
            Volume::of_text(name, edit::section(name, &self.text)?)?.has("net", "allow-two-primaries", "yes");
        if migrates != args.live_migration {
            found.push(anyhow!("--live-migration is {}", if migrates { "on" } else { "off" }));
        }
        found.check()
    }
}

fn check_filesystem(nodes: &Nodes, current: Option<&str>, name: &str, wanted: &str) -> Result<()> {
    let node = nodes.get(current.context("its file system is unknown while no replica is UpToDate")?)?;
    match node.request::<Option<String>>(&Task::Service(palisade_node::service::Task::FindFilesystem(
        name.to_owned(),
    )))? {
        Some(kind) if kind == wanted => Ok(()),
        kind => Err(anyhow!("--mkfs is {}, not {wanted}", kind.as_deref().unwrap_or("none"))),
    }
}
