//! `palisade snapshots restore`. [`crate::volume::restore`] does the work.

use anyhow::{Result, ensure};
use palisade_remote::attempt;
use palisade_remote::operation::Holder;
use palisade_remote::view::{View, find_layout};
use palisade_volume::guard::restore::Kind;

use super::known::Known;
use super::{Named, copies, source};
use crate::volume::restore::{self, Options, Request, new_volume};

/// Restore a snapshot, in place or as a new volume
///
/// In place, it replaces the data of the volume on all replicas, and the volume must not be in use. All snapshots are kept.
/// If the command is interrupted, no node serves the volume until you have repeated it.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    snapshot: Named,
    #[command(flatten)]
    options: Options,
    /// Read the snapshot on this node, and do not compare it with those of the other replicas
    #[arg(long, value_name = "NODE", conflicts_with = "abandon")]
    from: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let Named { name, label } = &args.snapshot;
    let request = Request {
        name,
        kind: Kind::Snapshot,
        label,
        typed: label,
        names_files: false,
        options: &args.options,
    };
    if !args.options.abandon {
        attempt::resume_anywhere();
    }
    if let Some(new) = &args.options.new {
        return as_new(args, &request, new);
    }
    let known = Known::before_prompt(&args.snapshot, args.options.yes)?;
    let view =
        restore::confirm(&request, name, &Holder::new(&format!("snapshots restore {name}")).of(&[name]))?;
    if args.options.abandon {
        return restore::abandon(&request, &view);
    }
    let copies = copies(&view, label)?;
    known.check(&copies)?;
    restore::in_place(&request, &view, |check| source::choose(&view, copies, args.from.as_deref(), check))
        .map(drop)
}

fn as_new(args: &Args, request: &Request<'_>, new: &str) -> Result<()> {
    let Named { name, label } = &args.snapshot;
    ensure!(new != name, "'{new}' is the original; to restore it in place, leave out --as");
    let original = find_layout(name, &[])?;
    let hosts = new_volume::hosts(&args.options, new, Some(&original))?;
    let more: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let view = View::lock_as(
        name,
        &more,
        &Holder::new(&format!("snapshots restore {name} --as {new}")).of(&[name, new]),
    )?;
    let source = source::choose(&view, copies(&view, label)?, args.from.as_deref(), |host| {
        ensure!(hosts.contains(host), "it is no node of '{new}'; add it to --on");
        Ok(())
    })?;
    new_volume::run(request, new, Some(&original), &view.nodes.only(|host| hosts.contains(host)), &source)
        .map(drop)
}
