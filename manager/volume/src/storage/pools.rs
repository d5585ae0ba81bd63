//! Which pool a disk is made in: one of `/etc/palisade/pools.toml`, or the only one that is there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::{Disk, Pool, lvm, zfs};

pub(super) const FILE: &str = "/etc/palisade/pools.toml";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// One table of the file.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Entry {
    volume_group: Option<String>,
    thin_pool: Option<String>,
    zfs: Option<String>,
    directory: Option<PathBuf>,
    #[serde(default)]
    overcommit_snapshots: bool,
}

impl Entry {
    fn pool(self) -> Result<Pool> {
        match self {
            Self { volume_group: Some(group), thin_pool: thin, zfs: None, directory: None, .. } => {
                Ok(Pool::Lvm { group, thin })
            }
            Self { zfs: Some(dataset), volume_group: None, thin_pool: None, directory: None, .. } => {
                Ok(Pool::Zfs { dataset })
            }
            Self { directory: Some(directory), volume_group: None, thin_pool: None, zfs: None, .. } => {
                if directory.is_absolute() {
                    Ok(Pool::Files { directory })
                } else {
                    bail!("'directory' must be an absolute path")
                }
            }
            _ => {
                bail!("set exactly one of 'volume-group' (optionally with 'thin-pool'), 'zfs' or 'directory'")
            }
        }
    }
}

fn read(text: &str) -> Result<BTreeMap<String, Pool>> {
    let entries: BTreeMap<String, Entry> = toml::from_str(text)?;
    let named = |(name, entry): (String, Entry)| {
        let pool = entry.pool().with_context(|| format!("pool '{name}'"))?;
        Ok((name, pool))
    };
    entries.into_iter().map(named).collect()
}

fn text() -> Result<String> {
    let path = Path::new(FILE);
    if path.exists() {
        palisade_conf::text::read_text(path, FILE_BYTES_MAX).context(FILE)
    } else {
        Ok(String::new())
    }
}

fn configured() -> Result<BTreeMap<String, Pool>> {
    read(&text()?).context(FILE)
}

/// Whether the administrator accepts that snapshots fill this pool.
pub(super) fn overcommits_snapshots(pool: &Pool) -> Result<bool> {
    let entries: BTreeMap<String, Entry> = toml::from_str(&text()?).context(FILE)?;
    Ok(entries
        .into_values()
        .any(|entry| entry.overcommit_snapshots && entry.pool().is_ok_and(|own| own == *pool)))
}

/// Thin pools, volume groups that have none, and ZFS pools.
fn found() -> BTreeMap<String, Pool> {
    let thin = lvm().and_then(|lvm| Ok(lvm.thin_pools()?)).unwrap_or_default();
    let thick = groups().into_iter().filter(|group| thin.iter().all(|[of, _]| of != group));
    let thick = thick.map(|group| Pool::Lvm { group, thin: None });
    let thin = thin.iter().cloned().map(|[group, name]| Pool::Lvm { group, thin: Some(name) });
    let datasets = zfs().and_then(|zfs| Ok(zfs.pools()?)).unwrap_or_default();
    let all = thick.chain(thin).chain(datasets.into_iter().map(|dataset| Pool::Zfs { dataset }));
    all.map(|pool| (pool.to_string(), pool)).collect()
}

fn groups() -> Vec<String> {
    lvm().and_then(|lvm| Ok(lvm.groups()?)).unwrap_or_default()
}

/// The volume group of that name, even if it has a thin pool, or the ZFS file system at any depth.
fn named(name: &str) -> Option<Pool> {
    if let Some(group) = groups().into_iter().find(|group| group == name) {
        return Some(Pool::Lvm { group, thin: None });
    }
    let dataset = zfs().ok()?.filesystems().ok()?.into_iter().find(|dataset| dataset == name)?;
    Some(Pool::Zfs { dataset })
}

/// The pools of this node by name. A configured name goes before a found one.
pub fn all() -> Result<BTreeMap<String, Pool>> {
    let mut pools = found();
    pools.extend(configured()?);
    Ok(pools)
}

/// The name by which [`choose`] finds a pool. A directory has one only if it is configured.
pub fn name_of(pool: &Pool) -> Option<String> {
    let configured = configured().ok()?.into_iter().find(|(_, other)| other == pool).map(|(name, _)| name);
    configured.or_else(|| (!matches!(pool, Pool::Files { .. })).then(|| pool.to_string()))
}

/// How full a pool is. Sizes are bytes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Usage {
    pub name: String,
    pub size: u64,
    pub free: u64,
    /// Its disks take space as they are written.
    pub thin: bool,
    /// How full the metadata of an LVM thin pool is.
    pub metadata_percent: Option<u8>,
    /// It is an LVM thin pool that hands out chunks with their old data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_zeroing: bool,
    /// The resources that have a disk in it.
    pub volumes: Vec<String>,
}

impl Usage {
    pub fn percent_used(&self) -> u64 {
        (u128::from(self.size.saturating_sub(self.free)) * 100).checked_div(self.size.into()).unwrap_or(100)
            as u64
    }
}

/// The usage of this node's pools, and of the directories and datasets that have disks. `disks` are resources with a disk of theirs.
pub fn usage(disks: &[(String, PathBuf)]) -> Result<Vec<Usage>> {
    let mut pools = configured()?;
    // Asking LVM is slow, so only a node with a block device does.
    if disks.iter().any(|(_, path)| path.starts_with("/dev")) {
        let known: Vec<Pool> = pools.values().cloned().collect();
        pools.extend(found().into_iter().filter(|(_, pool)| !known.contains(pool)));
    }
    // One disk of each directory shows its pool.
    let mut seen = BTreeSet::new();
    let unlisted = disks.iter().filter(|(_, path)| {
        !seen.contains(&path.parent())
            && (path.is_file() || path.starts_with(zfs::VOLUMES))
            && seen.insert(path.parent())
    });
    for Disk { pool, .. } in unlisted.filter_map(|(_, path)| Disk::at(path).ok()) {
        if !pools.values().any(|known| *known == pool) {
            pools.insert(pool.to_string(), pool);
        }
    }
    let of = |(name, pool): (String, Pool)| {
        let parent = Disk { pool: pool.clone(), name: "disk".to_owned() }.path();
        let own = disks.iter().filter(|(_, path)| path.parent() == parent.parent());
        // Asking for its space would create the directory.
        let is_missing = matches!(&pool, Pool::Files { directory } if !directory.exists());
        let space = (!is_missing).then_some(&pool)?.space().ok()?;
        let volumes = own.map(|(resource, _)| resource.clone()).collect();
        Some(Usage {
            name,
            size: space.total,
            free: space.free,
            thin: pool.can_fill_up(),
            metadata_percent: space.metadata_percent,
            skips_zeroing: space.skips_zeroing,
            volumes,
        })
    };
    Ok(pools.into_iter().filter_map(of).collect())
}

/// The pool of that name, or without a name the only one. Configured pools go before those that are found.
pub fn choose(name: Option<&str>) -> Result<Pool> {
    // Datasets and groups with a thin pool are not offered, but may be named.
    pick(name, configured()?, || {
        let mut pools = found();
        if let Some(name) = name.filter(|name| !pools.contains_key(*name)) {
            pools.extend(named(name).map(|pool| (name.to_owned(), pool)));
        }
        pools
    })
}

fn pick(
    name: Option<&str>,
    configured: BTreeMap<String, Pool>,
    found: impl Fn() -> BTreeMap<String, Pool>,
) -> Result<Pool> {
    let list = |pools: &BTreeMap<String, Pool>| pools.keys().cloned().collect::<Vec<_>>().join(", ");
    if let Some(name) = name {
        let mut all = configured.clone();
        // Asking LVM takes its time.
        if !all.contains_key(name) {
            all = found();
            all.extend(configured);
        }
        return all.remove(name).with_context(|| match list(&all) {
            others if others.is_empty() => format!("pool '{name}' not found; this node has no pools"),
            others => format!("pool '{name}' not found; available pools: {others}"),
        });
    }
    let pools = if configured.is_empty() { found() } else { configured };
    if pools.len() > 1 {
        bail!("found several pools ({}); choose one with --pool", list(&pools));
    }
    pools.into_values().next().with_context(no_pool)
}

/// The message for a node without pools.
pub fn no_pool() -> String {
    format!("no pool found; create a volume group or a ZFS pool, or define a pool in {FILE}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pool_is_of_one_kind() {
        let text = "[fast]\nvolume-group = 'vg0'\nthin-pool = 'thin'\n[tank]\nzfs = 'tank/volumes'\n[files]\ndirectory = '/srv'";
        let shown: Vec<String> = read(text).unwrap().values().map(ToString::to_string).collect();
        assert_eq!(shown, ["vg0/thin", "/srv", "tank/volumes"]);
        for (text, why) in [
            ("[a]\nzfs = 'tank'\ndirectory = '/srv'", "pool 'a': set exactly one of"),
            ("[a]\nthin-pool = 'thin'", "pool 'a': set exactly one of"),
            ("[a]\ndirectory = 'srv'", "must be an absolute path"),
            ("[a]\nvolume_group = 'vg0'", "volume_group"),
        ] {
            let error = palisade_os::error::report(&*read(text).unwrap_err());
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn without_a_name_there_has_to_be_one_pool() {
        let pools = |names: &[&str]| -> BTreeMap<String, Pool> {
            names.iter().map(|n| ((*n).to_owned(), Pool::Zfs { dataset: (*n).to_owned() })).collect()
        };
        let shown = |name, configured: &[&str], found: &[&str]| {
            pick(name, pools(configured), || pools(found))
                .map_or_else(|e| e.to_string(), |pool| pool.to_string())
        };
        assert_eq!(shown(None, &[], &["tank"]), "tank");
        assert_eq!(shown(None, &["ssd"], &["tank", "vg0"]), "ssd");
        assert_eq!(shown(Some("vg0"), &["ssd"], &["tank", "vg0"]), "vg0");
        assert!(shown(None, &[], &["tank", "vg0"]).contains("(tank, vg0); choose one with --pool"));
        assert!(shown(Some("hdd"), &["ssd"], &["tank"]).contains("available pools: ssd, tank"));
        assert!(shown(None, &[], &[]).contains("pools.toml"));
    }
}
