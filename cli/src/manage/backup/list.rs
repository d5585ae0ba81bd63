//! `palisade backup list`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use palisade_os::human;

use super::latest::Owner;
use super::peers::Peers;
use crate::config::layout::{check_name, own_path};
use crate::config::load_layout;
use crate::errors::Errors;
use crate::journal::notice;
use crate::node::backup::catalog::{Backup, Catalog};
use crate::node::backup::repository::{self, Repository};
use crate::node::backup::{damage, identity, settings};
use crate::output::{local_time, print, table};

/// List the backups of a volume, or all backups in the repositories of this node
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: Option<String>,
    #[command(flatten)]
    repository: repository::Options,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The backups of one name or of all, each with whether it is of another volume than this node's of that name.
fn all(repository: &Repository, name: Option<&str>) -> Result<Vec<(Backup, bool)>> {
    name.map_or(Ok(()), check_name)?;
    let peers = Peers::of(name.unwrap_or_default(), repository, &[])?;
    let Catalog { mut backups, unreadable } = peers.catalog(repository)?;
    let damage = damage::read(&repository.id()?);
    backups.retain(|backup| name.is_none_or(|name| backup.volume == name));
    let mut owners = BTreeMap::from_iter(name.map(|name| (name.to_owned(), peers.owner)));
    let with_owner = |backup: Backup| {
        let owner = owners.entry(backup.volume.clone()).or_insert_with_key(|name| {
            // Only a replica knows the IDs of a volume.
            let is_replica = load_layout(name).is_ok_and(|layout| own_path(&layout).is_some());
            if is_replica { Owner::new(name, repository, identity::read(name)) } else { Owner::default() }
        });
        let is_namesake = owner.is_namesake(&backup);
        (backup, is_namesake)
    };
    let rows = backups.into_iter().map(with_owner).collect();
    let advice: BTreeSet<String> = owners.keys().filter_map(|name| damage.advice(name)).collect();
    for why in unreadable.into_iter().chain(advice) {
        notice(&format!("warning: {}: {why}", repository.location));
    }
    Ok(rows)
}

pub fn run(args: &Args) -> Result<()> {
    let mut reasons = Errors::default();
    let backups = match (args.name.as_deref(), args.repository.given()?) {
        (name, Some(repository)) => all(&repository, name)?,
        (Some(name), None) => all(&args.repository.or_of(name)?, Some(name))?,
        (None, None) => {
            let mut stored = settings::all();
            if stored.is_empty() {
                bail!(
                    "this node has no backup settings; see 'palisade backup set', or add --target, or --repository and --password-file"
                );
            }
            let mut seen = BTreeSet::new();
            stored.retain(|settings| seen.insert(settings.repository_id.clone()));
            let of = |name: &str| all(&settings::repository_here(name)?, None);
            stored.iter().filter_map(|settings| reasons.ok(of(&settings.volume))).flatten().collect()
        }
    };
    let row = |(backup, is_namesake): &(Backup, bool)| {
        let state = backup.state.name().to_owned() + if *is_namesake { ", of another volume" } else { "" };
        let by = if backup.schedule.is_some() { "schedule" } else { "manual" };
        let Backup { id, volume, node, .. } = backup.clone();
        [volume, id, local_time(backup.time_ms / 1000), human::size(backup.size), by.to_owned(), node, state]
    };
    if args.json {
        print(
            &(serde_json::to_string_pretty(&Vec::from_iter(backups.iter().map(|(backup, _)| backup)))?
                + "\n"),
        );
    } else if !backups.is_empty() {
        print(&table(
            ["VOLUME", "ID", "CREATED", "SIZE", "TAKEN BY", "NODE", "STATE"],
            backups.iter().map(row),
        ));
    } else if reasons.is_empty() {
        print("No backups.\n");
    }
    reasons.check()
}
