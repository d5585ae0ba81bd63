//! `restore --as`: creates a volume, and restores a snapshot or a backup into it.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow, bail, ensure};
use palisade_node::message::{Facts, Task};
use palisade_remote::dry_run;
use palisade_remote::nodes::{Absent, Node, Nodes};
use palisade_remote::view::View;
use palisade_ui::{Errors, outln};
use palisade_volume::config::layout::Layout;
use palisade_volume::guard::restore::{Kind, Restore};
use rangemap::RangeSet;

use super::{Options, Request, Source, overwrite, record, release};
use crate::volume::{create, wait_connected};

/// The size of a volume is a multiple of this.
pub const BLOCK_BYTES: u64 = 4096;

/// The nodes of the new volume. Fails if the options are invalid.
pub fn hosts(options: &Options, new: &str, original: Option<&Layout>) -> Result<BTreeSet<String>> {
    ensure!(original.is_some() || !options.on.is_empty(), "name the nodes of '{new}' with --on");
    // The size is known only once the source is found.
    let wanted = creation(options, new, original, 0);
    wanted.errors().check().map(|()| wanted.nodes())
}

/// `nodes` are the locked [`hosts`]. Returns the bytes that are damaged in the source.
pub fn run(
    request: &Request<'_>,
    new: &str,
    original: Option<&Layout>,
    nodes: &Nodes,
    source: &Source,
) -> Result<RangeSet<u64>> {
    let Request { name, label, options, .. } = *request;
    let hosts = hosts(options, new, original)?;
    let facts = nodes.each::<Facts>(|_| Some(Task::Inspect { name: new.to_owned(), disk: None }))?;
    let record = request.record(new, &facts)?;
    let exists = |facts: &Facts| facts.volume.is_some() || facts.unfinished.is_some();
    let is_own = |facts: &Facts| {
        facts.restore.as_ref().is_some_and(|begun| begun.kind != Kind::Clone && begun.is_from(name, label))
    };
    if let Some((node, other)) = facts.iter().find(|(_, facts)| exists(facts) && !is_own(facts)) {
        other.restore.as_ref().map_or(Ok(()), |begun| Err(begun.refusal()))?;
        bail!("{node}: resource '{new}' already exists; choose another name");
    }
    palisade_remote::wipe::check_resumable(nodes, new)?;
    let is_created = facts.iter().all(|(_, facts)| facts.volume.is_some() && facts.unfinished.is_none());
    let filling = || {
        format!(
            "{new}: would get the data of {} '{label}' of '{name}', read on {}",
            request.kind, source.node
        )
    };
    let layout = match facts.into_iter().find_map(|(_, facts)| facts.volume).filter(|_| is_created) {
        Some(layout) => layout.map_err(anyhow::Error::msg)?,
        None => {
            let wanted = creation(options, new, original, source.bytes.next_multiple_of(BLOCK_BYTES));
            let plan = create::plan(nodes, &wanted, Errors::default())?;
            dry_run::stop(|| create::describe(&wanted, &plan.layout).into_iter().chain([filling()]))?;
            create::claim(nodes, &plan)?;
            // First, so that it is never served empty, and a repeated command knows it for its own.
            record::set_everywhere(nodes, &hosts, &record)?;
            create::execute(nodes, &wanted, &plan)?;
            plan.layout
        }
    };
    ensure!(
        layout.hosts() == hosts,
        "'{new}' was begun on other nodes; repeat the command with the same --on"
    );
    dry_run::stop(|| [filling()])?;
    let damaged = fill(nodes, &layout, &record, source, None, true)?;
    outln!("{new}: /dev/drbd{} on each node", layout.minor);
    Ok(damaged)
}

/// Writes the source to a volume that was created under the guard, and lifts that. See [`overwrite`].
pub fn fill(
    nodes: &Nodes,
    layout: &Layout,
    record: &Restore,
    source: &Source,
    reader: Option<&Node>,
    is_new: bool,
) -> Result<RangeSet<u64>> {
    wait_connected(nodes.get(&source.node)?, layout, |_| true)?;
    let view = View::of(nodes, &Absent::new(), layout)?;
    release(&view, record)?;
    let hint = || anyhow!("to give up, run 'palisade volume delete {}'", layout.name);
    Ok(overwrite(&view, record, source, reader, is_new).map_err(|why| Errors::from(why).and(hint()))?)
}

/// The arguments of `palisade volume create` for the new volume.
pub fn creation(options: &Options, new: &str, original: Option<&Layout>, bytes: u64) -> create::Args {
    let (on, tiebreaker) = if let Some(original) = original.filter(|_| options.on.is_empty()) {
        let diskless = original.members.iter().find(|member| member.disk.is_none());
        (
            original.main_site().replicas().map(|member| member.host.clone()).collect(),
            options.tiebreaker.clone().or_else(|| diskless.map(|member| member.host.clone())),
        )
    } else {
        (options.on.clone(), options.tiebreaker.clone())
    };
    let mut creation = create::Args::new(new, bytes, on, tiebreaker, options.pool.clone());
    creation.uses_tls = options.uses_tls;
    creation.network = options.network;
    creation.like = original
        .into_iter()
        .flat_map(Layout::replicas)
        .filter_map(|member| Some(member.disk.as_ref()?.with_file_name(new)))
        .collect();
    creation
}
