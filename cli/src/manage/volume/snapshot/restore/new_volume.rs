//! `palisade volume snapshots restore --as`: creates a volume, and restores the snapshot into it.

use anyhow::{Result, bail, ensure};

use super::{Args, guard, overwrite, release, source};
use crate::manage::errors::Errors;
use crate::manage::remote::message::{Facts, Task};
use crate::manage::remote::nodes::Absent;
use crate::manage::volume::layout::Layout;
use crate::manage::volume::snapshot::{Named, copies};
use crate::manage::volume::view::View;
use crate::manage::volume::{create, load_layout, wait_connected};

/// The size of a volume is a multiple of this.
const BLOCK_BYTES: u64 = 4096;

pub fn run(args: &Args, new: &str) -> Result<()> {
    let Named { name, label } = &args.snapshot;
    ensure!(new != name, "'{new}' is the original; to restore it in place, leave out --as");
    let original = load_layout(name)?;
    // The size is known only once the snapshot is found.
    let wanted = creation(args, new, &original, 0);
    wanted.errors().check()?;
    let hosts = wanted.nodes();
    let more: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let view = View::lock(name, &more, &format!("snapshots restore {name} --as {new}"))?;
    let source = source::choose(&view, copies(&view, label)?, args.from.as_deref(), |host| {
        ensure!(hosts.contains(host), "it is no node of '{new}'; add it to --on");
        Ok(())
    })?;

    let nodes = view.nodes.only(|host| hosts.contains(host));
    let facts = nodes.each::<Facts>(|_| Some(Task::Inspect { name: new.to_owned(), disk: None }))?;
    let record = args.record(new, &facts)?;
    let exists = |facts: &Facts| facts.volume.is_some() || facts.unfinished.is_some();
    let is_own = |facts: &Facts| facts.restore.as_ref().is_some_and(|begun| begun.is_from(name, label));
    if let Some((node, _)) = facts.iter().find(|(_, facts)| exists(facts) && !is_own(facts)) {
        bail!("{node}: resource '{new}' already exists; choose another name");
    }
    let is_created = facts.iter().all(|(_, facts)| facts.volume.is_some() && facts.unfinished.is_none());
    let layout = match facts.into_iter().find_map(|(_, facts)| facts.volume).filter(|_| is_created) {
        Some(layout) => layout.map_err(anyhow::Error::msg)?,
        None => {
            let wanted = creation(args, new, &original, source.bytes.next_multiple_of(BLOCK_BYTES));
            let plan = create::plan(&nodes, &wanted, Errors::default())?;
            // First, so that it is never served empty, and a repeated command knows it for its own.
            guard::set_everywhere(&nodes, &hosts, &record)?;
            create::execute(&nodes, &wanted, &plan)?;
            plan.layout
        }
    };
    ensure!(
        layout.hosts() == hosts,
        "'{new}' was begun on other nodes; repeat the command with the same --on"
    );
    wait_connected(nodes.get(&source.node)?, &layout, |_| true)?;
    let view = View::of(&nodes, &Absent::new(), &layout)?;
    release(&view, &record)?;
    overwrite(&view, &record, &source)?;
    println!("{new}: /dev/drbd{} on each node", layout.minor);
    Ok(())
}

/// The arguments of `palisade volume create` for the new volume.
fn creation(args: &Args, new: &str, original: &Layout, bytes: u64) -> create::Args {
    let (on, tiebreaker) = if args.on.is_empty() {
        let diskless = original.members.iter().find(|member| member.disk.is_none());
        (
            original.replicas().map(|member| member.host.clone()).collect(),
            diskless.map(|member| member.host.clone()),
        )
    } else {
        (args.on.clone(), args.tiebreaker.clone())
    };
    let mut creation = create::Args::new(new, bytes, on, tiebreaker, args.pool.clone());
    creation.network = args.network;
    creation.like =
        original.replicas().filter_map(|member| Some(member.disk.as_ref()?.with_file_name(new))).collect();
    creation
}
