//! `palisade backup list`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use palisade_node::backup::catalog::{Backup, Catalog};
use palisade_node::backup::repository::{self, Repository};
use palisade_node::backup::{damage, identity, settings};
use palisade_ui::{Errors, notice};
use palisade_volume::config::layout::{check_name, own_path};
use palisade_volume::config::load_layout;

use super::latest::Owner;
use super::peers::Peers;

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

/// As [`all`], in the repository that is given or set. The errors are those of repositories that cannot be read.
pub fn run(name: Option<&str>, repository: &repository::Options) -> Result<(Vec<(Backup, bool)>, Errors)> {
    let mut reasons = Errors::default();
    let backups = match (name, repository.given()?) {
        (name, Some(repository)) => all(&repository, name)?,
        (Some(name), None) => all(&repository.or_of(name)?, Some(name))?,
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
    Ok((backups, reasons))
}
