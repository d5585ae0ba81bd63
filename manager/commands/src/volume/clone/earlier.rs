//! Finds what an earlier run of the same command has left. A comment in the clone's file names its origin, and so follows the
//! volume to new nodes, and ends with it.

use anyhow::{Result, bail, ensure};
use palisade_node::message::{DiskRequest, Facts, Task};
use palisade_node::{interrupted, tasks};
use palisade_remote::nodes::Nodes;
use palisade_remote::{catalog, view};
use palisade_ui::text::listed;
use palisade_volume::config::layout::Layout;
use palisade_volume::config::{edit, size};
use palisade_volume::guard;
use palisade_volume::guard::restore::Kind;

use super::Args;
use crate::volume::placement;

const ID_PREFIX: &str = "# ID of the origin: ";

pub enum Earlier {
    Nothing,
    /// No node has served it. It has a size if all nodes have created it.
    Unfinished {
        layout: Layout,
        bytes: Option<u64>,
    },
    Finished(Layout),
}

pub fn comment(args: &Args) -> String {
    let id = origin_ids(args).into_iter().map(|id| format!("\n{ID_PREFIX}{id}"));
    format!("# Cloned from {}.{}", args.origin(), String::from_iter(id))
}

fn origin_ids(args: &Args) -> Vec<String> {
    catalog::known().into_iter().filter(|entry| entry.name == args.name).map(|entry| entry.id).collect()
}

/// The origin may be gone, but its name must not belong to another volume now.
fn has_comment(args: &Args, text: &str) -> bool {
    let (now, then) =
        (origin_ids(args), Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix(ID_PREFIX))));
    text.lines().any(|line| line == format!("# Cloned from {}.", args.origin()))
        && (now.is_empty() || then.is_empty() || now.iter().any(|id| then.contains(&id.as_str())))
}

pub fn is_finished_here(args: &Args) -> bool {
    tasks::file(&args.new).is_ok_and(|(_, text)| has_comment(args, &text)) && !guard::is_set(&args.new)
}

/// Fails if any of the nodes has another volume of that name. `facts` are theirs about it.
pub fn find(args: &Args, nodes: &Nodes, facts: &[(String, Facts)]) -> Result<Earlier> {
    let (new, mut found, mut is_served) = (&args.new, None, false);
    for (node, facts) in facts {
        if let Some(why) = &facts.config_error {
            bail!("{node}: {why}");
        }
        let is_guarded = facts
            .restore
            .as_ref()
            .is_some_and(|begun| begun.kind == Kind::Clone && begun.is_from(&args.name, args.label()));
        match (&facts.volume, &facts.unfinished) {
            (None, None) => {}
            (None, Some(begun)) if is_guarded => found = Some((begun.layout.clone(), None)),
            (None, Some(begun)) => return Err(interrupted::refusal(node, begun)),
            (Some(_), _) => {
                let (_, text): (String, String) =
                    nodes.get(node)?.request(&Task::ReadConfig { name: new.clone() })?;
                ensure!(
                    has_comment(args, &text),
                    "{node}: resource '{new}' already exists, and is no clone of {}; choose another name",
                    args.origin()
                );
                let bytes = edit::value(new, &text, "size").and_then(|value| size::parse(value).ok());
                let layout = edit::read(new, &text)?;
                args.platform.check(&layout, &text)?;
                ensure!(
                    !args.live_migration || edit::has_option(new, &text, "allow-two-primaries"),
                    "'{new}' was created without --live-migration"
                );
                found = Some((layout, bytes));
                is_served |= !is_guarded;
            }
        }
    }
    let Some((layout, bytes)) = found else { return Ok(Earlier::Nothing) };
    view::check_same_volume(&layout, facts)?;
    check_placed(args, nodes, &layout)?;
    // One node without the guard is enough for it to have data of its own.
    if is_served {
        return view::check_finished_on(new, facts).map(|()| Earlier::Finished(layout));
    }
    ensure!(
        layout.hosts() == nodes.names(),
        "'{new}' was begun on {}; name these nodes, or delete it",
        listed(layout.hosts())
    );
    let is_created = facts.iter().all(|(_, facts)| facts.volume.is_some() && facts.unfinished.is_none());
    Ok(Earlier::Unfinished { layout, bytes: bytes.filter(|_| is_created) })
}

/// Compares the options that were given.
fn check_placed(args: &Args, nodes: &Nodes, layout: &Layout) -> Result<()> {
    let Args { new, on, tiebreaker, pool, network, .. } = args;
    let missing = on.iter().find(|host| !layout.is_replica(host));
    if let Some(host) = missing.or(tiebreaker.as_ref().filter(|host| layout.member(host).is_none())) {
        bail!("'{new}' already exists, but not on {host}; nothing was changed");
    }
    let disk = pool.is_some().then(|| DiskRequest { pool: pool.clone(), ..DiskRequest::default() });
    layout.replicas().filter(|member| nodes.has(&member.host)).try_for_each(|member| {
        let facts =
            nodes.get(&member.host)?.request(&Task::Inspect { name: new.clone(), disk: disk.clone() })?;
        placement::check_placed(member, &facts, pool.as_deref(), *network)
    })
}
