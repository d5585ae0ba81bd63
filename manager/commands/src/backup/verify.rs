//! `palisade backup verify`.

use anyhow::{Result, anyhow, ensure};
use palisade_node::backup::catalog::{Backup, Catalog, State};
use palisade_node::backup::image::{Image, print_damage};
use palisade_node::backup::record::Outcome;
use palisade_node::backup::repository::{self, Repository};
use palisade_node::backup::{damage, repair, restic};
use palisade_os::clock::unix_millis;
use palisade_os::human;
use palisade_ui::progress::{Counter, Progress};
use palisade_ui::{Errors, outln};

use super::latest::LATEST;
use super::peers::{Peers, amend};
use super::{Finished, warn_of_state};
use crate::volume::compare;

const CHUNK_BYTES: u64 = 1 << 20;

/// Check that a backup can be restored
///
/// Downloads the backup as a restore would, and checks every hash. A damaged backup is listed as such, 'palisade status'
/// warns, and the next backup repairs the repository.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// ID of the backup
    #[arg(default_value = LATEST)]
    id: String,
    /// Check all data in the repository, and that every backup of the volume is complete
    #[arg(long, conflicts_with = "id")]
    all: bool,
    #[command(flatten)]
    repository: repository::Options,
}

pub fn run(args: &Args) -> Result<Finished> {
    let (name, repository) = (&args.name, args.repository.or_of(&args.name)?);
    let peers = Peers::of(name, &repository, &[])?;
    let catalog = peers.catalog(&repository)?;
    let is_whole = args.all && !(catalog.named(name).is_empty() && catalog.unreadable.is_empty());
    let backup = (!is_whole).then(|| peers.owner.find(&catalog, &args.id)).transpose()?;
    let result = backup.map_or_else(
        || check_all(&repository, name, &catalog.unreadable),
        |backup| read(&repository, backup),
    );
    let advice = peers.share_damage().advice(name);
    // Another restic that is in the way says nothing about the backups.
    if result.as_ref().is_err_and(|why| why.to_string().contains(restic::LOCKED)) {
        return result;
    }
    // Damage has its own record, which a repair clears.
    let error = result.as_ref().err().filter(|_| advice.is_none()).map(|why| format!("{why:#}"));
    amend(name, &repository, "verify", |record| {
        record.verification = Some(Outcome { ended_ms: unix_millis(), error });
    });
    result.map_err(|why| Errors::from_iter([why].into_iter().chain(advice.map(anyhow::Error::msg))).into())
}

fn read(repository: &Repository, backup: &Backup) -> Result<Finished> {
    let (name, mut image) = (&backup.volume, Image::open(repository, backup, true)?);
    let counter = Counter::start(format!("{name}: verifying"), backup.size);
    let mut chunk = vec![0; CHUNK_BYTES as usize];
    for at in (0..backup.size).step_by(CHUNK_BYTES as usize) {
        image.read_at(&mut chunk[..CHUNK_BYTES.min(backup.size - at) as usize], at)?;
        counter.set(at);
    }
    drop(counter);
    if !image.damaged.is_empty() {
        print_damage(name, &image.damaged);
        return Err(anyhow!("{} is damaged in {}", backup.describe(), compare::describe(&image.damaged)));
    }
    image.check_manifest()?;
    if backup.state >= State::Unchecked {
        damage::update(repository, |damage| damage.enter(backup, true))?;
        // It may be the last good one now.
        Catalog::read(repository)?;
    }
    let result = if backup.initial_state.is_sound() { "intact" } else { "readable" };
    outln!("{name}: {} is {result} ({})", backup.describe(), human::size(backup.size));
    Ok(warn_of_state(backup))
}

fn check_all(repository: &Repository, name: &str, unreadable: &[String]) -> Result<Finished> {
    let progress = Progress::lasting(format!("checking {}", repository.location));
    let mut reasons: Errors = repair::check(repository)?.into_iter().collect();
    let catalog = repair::assess(repository, |backup| backup.volume == name)?;
    drop(progress);
    let damaged = catalog.backups.iter().filter(|backup| backup.state == State::Damaged);
    reasons.extend(damaged.map(|backup| anyhow!("{}: {} is damaged", backup.volume, backup.describe())));
    reasons.check()?;
    ensure!(unreadable.is_empty(), "{}", unreadable.join("; "));
    let named = catalog.named(name);
    let doubtful = Vec::from_iter(named.iter().filter(|backup| !backup.state.is_sound()));
    let result = if doubtful.is_empty() { "complete" } else { "readable" };
    outln!("{name}: the repository is intact, and every backup is {result} ({} checked)", named.len());
    Ok(doubtful.iter().map(|backup| warn_of_state(backup)).max().unwrap_or(Finished::Fully))
}
