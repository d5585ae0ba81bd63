//! `palisade backup delete`. It never deletes a snapshot that is not a backup of the volume.

use anyhow::{Context, Result, bail, ensure};
use palisade_node::backup::catalog::{Backup, Catalog};
use palisade_node::backup::expire::{LOCK_TIMEOUT, needed_by};
use palisade_node::backup::{repository, restic};
use palisade_remote::dry_run;
use palisade_ui::outln;

use super::latest::LATEST;
use super::peers::{Peers, amend};
use crate::confirmed;

/// Delete backups, and free the space that only they use
///
/// All other backups stay complete, also the later ones.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// IDs of the backups, as 'palisade backup list' shows them
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    repository: repository::Options,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    // A repeated command would delete another one.
    ensure!(
        args.ids.iter().all(|id| id != LATEST),
        "name the backup by its ID; see 'palisade backup list {name}'"
    );
    let repository = args.repository.or_of(name)?;
    let peers = Peers::of(name, &repository, &[])?;
    let catalog = peers.catalog(&repository)?;
    let chosen =
        args.ids.iter().map(|id| peers.owner.find(&catalog, id).cloned()).collect::<Result<Vec<_>>>()?;
    if let Some(restore) = chosen.iter().find_map(needed_by) {
        bail!(
            "backup {} is needed to finish '{}'; finish that first, or add --abandon to it",
            restore.label,
            restore.command
        );
    }
    let described: Vec<String> = chosen.iter().map(Backup::describe).collect();
    dry_run::stop(|| described.iter().map(|backup| format!("{name}: would delete {backup}")))?;
    let question = format!("This deletes {}. Type the volume name to confirm", described.join(", "));
    if !args.yes && !confirmed(&question, name, &[name]) {
        bail!("aborted; nothing was changed");
    }
    let result =
        restic::forget(&repository, &Vec::from_iter(chosen.iter().map(|backup| &*backup.id)), LOCK_TIMEOUT);
    let left = Catalog::read(&repository)?;
    peers.share_damage();
    for backup in chosen.iter().filter(|backup| left.find(name, &backup.id).is_err()) {
        outln!("{name}: deleted {}", backup.describe());
    }
    if peers.owner.last_sound(&catalog).is_some_and(|last| left.find(name, &last.id).is_err()) {
        amend(name, &repository, "forget", |record| record.revise(peers.owner.last_sound(&left)));
    }
    result?;
    let pruned = restic::prune(&repository, LOCK_TIMEOUT).context("the space is not freed yet");
    peers.share_damage();
    pruned
}
