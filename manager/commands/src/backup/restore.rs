//! `palisade backup restore`. [`crate::volume::restore`] does the work for a volume.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, anyhow};
use palisade_node::backup::catalog::Backup;
use palisade_node::backup::image::print_damage;
use palisade_node::backup::repository::{self, Repository};
use palisade_node::backup::settings;
use palisade_remote::dry_run;
use palisade_remote::nodes::Nodes;
use palisade_remote::view::View;
use palisade_ui::{Errors, notice};
use palisade_volume::config::{is_local, load_layout};
use palisade_volume::guard::restore::Kind;
use rangemap::RangeSet;

use super::peers::Peers;
use super::{Finished, files, lock_holder, warn_of_state};
use crate::volume::compare;
use crate::volume::restore::{self, Check, NEW_VOLUME, Options, Request, Source, new_volume};

/// Restore a backup: in place, into another volume, as a new one, or single files
///
/// In place, it replaces the data of the volume on all replicas, and the volume must not be in use. If the command is
/// interrupted, no node serves the volume until you have repeated it.
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Name of the volume that was backed up
    pub name: String,
    /// ID of the backup, or 'latest'
    pub id: String,
    #[command(flatten)]
    pub options: Options,
    /// Replace the data of this existing volume instead
    #[arg(long, value_name = "VOLUME", conflicts_with_all = NEW_VOLUME, conflicts_with_all = ["file", "to"])]
    pub into: Option<String>,
    /// Copy only this file or directory, given from the root of the volume's file system; may be repeated
    #[arg(long, value_name = "PATH", requires = "to", conflicts_with_all = NEW_VOLUME, conflicts_with_all = ["abandon", "yes"])]
    pub file: Vec<PathBuf>,
    /// Empty or new directory for the files
    #[arg(long, value_name = "DIRECTORY", requires = "file", conflicts_with_all = NEW_VOLUME, conflicts_with_all = ["abandon", "yes"])]
    pub to: Option<PathBuf>,
    /// Continue past damage in the backup, list the damaged ranges, and exit with status 3
    #[arg(long, conflicts_with = "abandon")]
    pub allow_damage: bool,
    #[command(flatten)]
    pub repository: repository::Options,
}

impl Args {
    /// The volume that a restore in place overwrites.
    fn target(&self) -> &str {
        self.into.as_ref().unwrap_or(&self.name)
    }

    /// The volume whose settings name the repository. The original may no longer exist.
    fn configured(&self) -> Result<&str> {
        let uses_target = self.into.is_some() && settings::read(&self.name)?.is_none();
        Ok(if uses_target { self.target() } else { &self.name })
    }

    fn confirm(&self, request: &Request<'_>) -> Result<View> {
        restore::confirm(request, self.target(), &lock_holder("restore", self.target()))
    }
}

pub fn run(args: &Args) -> Result<Finished> {
    let (name, options) = (&args.name, &args.options);
    let names_files = args.repository.is_given();
    let request =
        Request { name, kind: Kind::Backup, label: &args.id, typed: &args.id, names_files, options };
    if options.abandon {
        return restore::abandon(&request, &args.confirm(&request)?).map(|()| Finished::Fully);
    }
    let repository = args.repository.or_of(args.configured()?)?;
    let peers = Peers::of(name, &repository, &options.on)?;
    let catalog = peers.catalog(&repository)?;
    let backup = peers.owner.find(&catalog, &args.id)?;
    notice(&format!("{name}: found {}", backup.describe()));
    let finished = warn_of_state(backup);
    let result = match &args.to {
        Some(to) => {
            let copy = |file: &PathBuf| {
                format!("{}: would be copied to {}, if the backup has it", file.display(), to.display())
            };
            dry_run::stop(|| args.file.iter().map(copy))?;
            files::restore(&repository, backup, &args.file, to, args.allow_damage)
        }
        None => restore_volume(args, &Request { label: &backup.id, ..request }, &repository, backup),
    };
    peers.share_damage();
    let damaged = result?;
    if damaged.is_empty() {
        return Ok(finished);
    }
    print_damage(name, &damaged);
    let is_in_place = args.to.is_none() && options.new.is_none();
    notice(&format!(
        "warning: backup {} is damaged in {}, where {}; check the data before you use it",
        backup.id,
        compare::describe(&damaged),
        if is_in_place { "the volume is unchanged" } else { "it was read as zeroes" }
    ));
    if args.to.is_some() {
        notice(
            "To find the affected files, restore them without --allow-damage, which fails for each and names it.",
        );
    }
    Ok(Finished::WithDamage)
}

/// Returns the bytes that are damaged in the backup.
fn restore_volume(
    args: &Args,
    request: &Request<'_>,
    repository: &Repository,
    backup: &Backup,
) -> Result<RangeSet<u64>> {
    let (options, holder) = (&args.options, lock_holder("restore", &args.name));
    let original = load_layout(args.target());
    let Some(new) = &options.new else {
        let change = if args.into.is_some() { "replace --into with" } else { "add" };
        let hint = || anyhow!("to create it from the backup, {change} --as {} --on NODE,NODE", args.target());
        original.map_err(|why| Errors::from(why).and(hint()))?;
        let view = args.confirm(request)?;
        let hosts = view.replicas().names();
        return restore::in_place(request, &view, |check| source(args, repository, backup, &hosts, check));
    };
    let original = original.ok();
    let hosts = new_volume::hosts(options, new, original.as_ref())?;
    let is_replica = |host: &String| {
        options.on.contains(host)
            || options.on.is_empty() && original.iter().any(|layout| layout.is_replica(host))
    };
    let replicas = hosts.iter().filter(|host| is_replica(host)).cloned().collect();
    let source = source(args, repository, backup, &replicas, &|_| Ok(()))?;
    new_volume::run(request, new, original.as_ref(), &Nodes::connect(&hosts, &holder.of(&[new]))?, &source)
}

/// Chooses the one of `hosts` that downloads: this node if possible.
fn source(
    args: &Args,
    repository: &Repository,
    backup: &Backup,
    hosts: &BTreeSet<String>,
    check: Check<'_>,
) -> Result<Source> {
    let settings = if args.repository.is_given() { None } else { settings::read(args.configured()?)? };
    let has_access = |host: &str| {
        is_local(host)
            || settings.as_ref().map_or(repository.directory().is_none(), |settings| settings.is_on(host))
    };
    let mut hosts: Vec<&String> = hosts.iter().collect();
    hosts.sort_by_key(|host| !is_local(host));
    let mut reasons = Errors::default();
    for host in hosts {
        let usable = if has_access(host) {
            check(host)
        } else {
            Err(anyhow!("it does not have {}, or the command must run there", repository.location))
        };
        if reasons.ok(usable.map_err(|why| why.context(format!("cannot restore on {host}")))).is_some() {
            let source = Some(Box::new((repository.clone(), backup.clone())));
            return Ok(Source {
                node: host.clone(),
                bytes: backup.size,
                is_size_known: true,
                backup: source,
                allows_damage: args.allow_damage,
            });
        }
    }
    Err(reasons.into())
}
