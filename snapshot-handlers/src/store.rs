//! LVM and ZFS behind one interface.

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Error, Result, anyhow};
use palisade_storage::lvm::{LogicalVolume, Lvm};
use palisade_storage::zfs::{Zfs, dataset_of, pool_of};

use crate::group::{Mark, Snapshot, Tags};
use crate::size::Request;
use crate::{Deadline, lvm, zfs};

/// With more of its metadata used a thin pool is about to stop, so it counts as full.
const POOL_METADATA_MAX_PERCENT: f64 = 95.0;

/// Where a snapshot is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A logical volume.
    Lvm {
        /// Volume group.
        vg: String,
        /// The snapshot.
        name: String,
        /// What it is a snapshot of.
        origin: String,
        /// It has no room of its own.
        thin: bool,
    },
    /// A snapshot of a ZFS volume.
    Zfs {
        /// The volume.
        dataset: String,
        /// The part after the `@`.
        name: String,
    },
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lvm { vg, name, .. } => write!(f, "{vg}/{name}"),
            Self::Zfs { dataset, name } => write!(f, "{dataset}@{name}"),
        }
    }
}

/// What a snapshot can be made of.
#[derive(Debug, Clone)]
pub enum Origin {
    /// A logical volume.
    Lvm(Box<LogicalVolume>),
    /// A ZFS volume.
    Zfs {
        /// Its name.
        dataset: String,
        /// Its size.
        kib: u64,
        /// What may still be written.
        available_kib: u64,
    },
}

impl Origin {
    /// What the name of a snapshot starts with.
    pub fn base_name(&self) -> &str {
        match self {
            Self::Lvm(lv) => &lv.name,
            // The snapshot's full name starts with the volume's.
            Self::Zfs { .. } => "",
        }
    }

    /// Size in KiB.
    pub fn kib(&self) -> u64 {
        match self {
            Self::Lvm(lv) => lv.kib,
            Self::Zfs { kib, .. } => *kib,
        }
    }

    /// Whether a snapshot of it has a size.
    pub fn is_thick(&self) -> bool {
        matches!(self, Self::Lvm(lv) if !lv.is_thin)
    }
}

/// A snapshot to be made.
#[derive(Debug)]
pub struct Planned {
    /// Of what.
    pub origin: Origin,
    /// Under which name.
    pub name: String,
    /// Room for changes in KiB, for thick ones.
    pub size_kib: Option<u64>,
    /// What is written on it.
    pub tags: Tags,
}

/// What there is on this node.
#[derive(Debug)]
pub struct Stores {
    lvm: Option<Lvm>,
    zfs: Option<Zfs>,
    lvs: Vec<LogicalVolume>,
    snapshots: Vec<Snapshot>,
}

impl Stores {
    /// Looks at everything.
    pub fn open(deadline: Deadline) -> Result<Self> {
        let mut stores = Self {
            lvm: Lvm::find(deadline)?,
            zfs: Zfs::find(deadline).ok(),
            lvs: Vec::new(),
            snapshots: Vec::new(),
        };
        stores.refresh()?;
        Ok(stores)
    }

    /// Looks again.
    pub fn refresh(&mut self) -> Result<()> {
        self.lvs = self.lvm.as_ref().map(Lvm::volumes).transpose()?.unwrap_or_default();
        let with_fill = |lv: &LogicalVolume| {
            let mut snapshot = lvm::snapshot(lv)?;
            if lv.is_thin {
                snapshot.fill_percent = self.pool(lv).and_then(|pool| pool.data_percent);
            }
            Some(snapshot)
        };
        self.snapshots = self.lvs.iter().filter_map(with_fill).collect();
        if let Some(zfs) = &self.zfs {
            match zfs::snapshots(zfs) {
                Ok(found) => self.snapshots.extend(found),
                // ZFS is installed but not loaded: it has no volumes either.
                Err(e) => tracing::debug!("Cannot list ZFS snapshots: {e}"),
            }
        }
        self.snapshots
            .sort_by(|a, b| (&a.tags.resource, a.tags.volume).cmp(&(&b.tags.resource, b.tags.volume)));
        Ok(())
    }

    /// The pool of a thin volume.
    fn pool(&self, lv: &LogicalVolume) -> Option<&LogicalVolume> {
        self.lvs.iter().find(|pool| pool.group == lv.group && pool.name == lv.pool)
    }

    /// The snapshots of a resource that this program made.
    pub fn group(&self, resource: &str) -> Vec<Snapshot> {
        self.snapshots.iter().filter(|s| s.tags.resource == resource).cloned().collect()
    }

    /// The resources that this program made snapshots of.
    pub fn resources(&self) -> Vec<String> {
        let mut names: Vec<String> = self.snapshots.iter().map(|s| s.tags.resource.clone()).collect();
        names.dedup();
        names
    }

    /// What a backing device is; an error if no snapshot of it can be made.
    pub fn origin(&self, device: &Path) -> Result<Origin> {
        if let Some(dataset) = dataset_of(device) {
            let zfs = self.zfs.as_ref().with_context(|| {
                format!("{} is a ZFS volume but the zfs command was not found", device.display())
            })?;
            let [bytes, available] = zfs.numbers(&dataset, ["volsize", "available"])?;
            return Ok(Origin::Zfs { dataset, kib: bytes / 1024, available_kib: available / 1024 });
        }
        let numbers = std::fs::metadata(device)
            .map_err(|e| anyhow!("Cannot stat backing device {}: {e}", device.display()))?
            .rdev();
        let (major, minor) = (nix::sys::stat::major(numbers), nix::sys::stat::minor(numbers));
        let lv = self.lvs.iter().find(|lv| lv.device == Some((major, minor)));
        lv.map(|lv| Origin::Lvm(Box::new(lv.clone()))).ok_or_else(|| {
            let tools = if self.lvm.is_none() { " (the LVM tools were not found)" } else { "" };
            anyhow!(
                "The backing device {} is neither an LVM logical volume nor a ZFS volume{tools}",
                device.display()
            )
        })
    }

    /// The volume of a snapshot that has a size of its own.
    pub fn thick_origin(&self, snapshot: &Snapshot) -> Option<Origin> {
        let Location::Lvm { vg, origin, thin: false, .. } = &snapshot.location else { return None };
        let lv = self.lvs.iter().find(|lv| lv.group == *vg && lv.name == *origin)?;
        Some(Origin::Lvm(Box::new(lv.clone())))
    }

    /// The room that a snapshot of `kib` needs in its volume group or pool.
    pub fn request(&self, origin: &Origin, kib: u64) -> Request {
        match origin {
            Origin::Lvm(lv) if lv.is_thin => {
                let pool = self.pool(lv);
                let size = pool.map_or(0, |pool| pool.kib);
                let used = pool.and_then(|pool| pool.data_percent).unwrap_or(100.0).clamp(0.0, 100.0);
                let full = pool
                    .and_then(|pool| pool.metadata_percent)
                    .is_some_and(|p| p > POOL_METADATA_MAX_PERCENT);
                // Percent of the pool have two decimals; what is used is rounded up.
                #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
                let used_hundredths = (used * 100.0).ceil() as u64;
                let free = size.saturating_sub(
                    u64::try_from(u128::from(size) * u128::from(used_hundredths) / 10_000).unwrap_or(size),
                );
                Request {
                    place: format!("thin pool {}/{}", lv.group, lv.pool),
                    kib,
                    unit_kib: 1,
                    free_kib: if full { 0 } else { free },
                }
            }
            Origin::Lvm(lv) => Request {
                place: format!("volume group {}", lv.group),
                kib,
                unit_kib: lv.extent_kib,
                free_kib: lv.group_free_kib,
            },
            Origin::Zfs { dataset, available_kib, .. } => Request {
                place: format!("ZFS pool {}", pool_of(dataset)),
                kib,
                unit_kib: 1,
                free_kib: *available_kib,
            },
        }
    }

    /// Whether a snapshot's name is in use.
    pub fn is_taken(&self, origin: &Origin, name: &str) -> Result<bool> {
        match (origin, &self.zfs) {
            (Origin::Lvm(origin), _) => {
                Ok(self.lvs.iter().any(|lv| lv.group == origin.group && lv.name == name))
            }
            (Origin::Zfs { dataset, .. }, Some(zfs)) => {
                Ok(zfs.snapshots(Some(dataset), ["name"])?.contains(&[format!("{dataset}@{name}")]))
            }
            (Origin::Zfs { .. }, None) => Ok(false),
        }
    }

    /// Makes the snapshots. After an error the caller removes those that were made.
    pub fn create(&self, planned: &[Planned], tail: &[String]) -> Result<()> {
        let mut pools: BTreeMap<&str, Vec<zfs::Wanted>> = BTreeMap::new();
        for plan in planned {
            match (&plan.origin, &self.lvm) {
                (Origin::Lvm(lv), Some(lvm)) => {
                    let tags = plan.tags.to_tags();
                    lvm.create_snapshot(&lvm::new_snapshot(lv, &plan.name, plan.size_kib, &tags, tail))?;
                }
                (Origin::Zfs { dataset, .. }, _) => {
                    let entry = (format!("{dataset}@{}", plan.name), plan.tags.to_tags());
                    pools.entry(pool_of(dataset)).or_default().push(entry);
                }
                (Origin::Lvm(_), None) => {}
            }
        }
        match &self.zfs {
            Some(zfs) => Ok(pools.values().try_for_each(|snapshots| zfs::create(zfs, snapshots))?),
            None => Ok(()),
        }
    }

    /// Adds a mark to snapshots.
    pub fn mark(&self, snapshots: &[&Snapshot], mark: Mark) -> Result<()> {
        let (lvm_names, zfs) = split(snapshots);
        if let (Some(lvm), false) = (&self.lvm, lvm_names.is_empty()) {
            lvm.add_tag(mark.tag(), &lvm_names)?;
        }
        for (_, _, snapshot) in zfs {
            let mut tags = snapshot.tags.to_tags();
            tags.push(mark.tag().to_owned());
            zfs::set_tags(self.zfs()?, &snapshot.location.to_string(), &tags)?;
        }
        Ok(())
    }

    /// Removes snapshots. It tries all of them, and gives the first error.
    pub fn remove(&self, snapshots: &[Snapshot]) -> Result<()> {
        let all: Vec<&Snapshot> = snapshots.iter().collect();
        let (lvm_names, zfs) = split(&all);
        let mut result = Ok(());
        if let Some(lvm) = &self.lvm {
            for name in lvm_names {
                result = result.and(lvm.remove(&name).map_err(Error::from));
            }
        }
        for (dataset, name, _) in zfs {
            result = result.and(self.zfs().and_then(|zfs| Ok(zfs.destroy_snapshot(dataset, name)?)));
        }
        result
    }

    /// LVM, which is there if a snapshot of it was found.
    pub fn lvm(&self) -> Result<&Lvm> {
        self.lvm.as_ref().context("The LVM tools were not found; install lvm2")
    }

    /// ZFS, which is there if a snapshot of it was found.
    pub fn zfs(&self) -> Result<&Zfs> {
        self.zfs.as_ref().context("The zfs command was not found")
    }
}

type ZfsPart<'a> = (&'a str, &'a str, &'a Snapshot);

fn split<'a>(snapshots: &[&'a Snapshot]) -> (Vec<String>, Vec<ZfsPart<'a>>) {
    let mut lvm = Vec::new();
    let mut zfs = Vec::new();
    for snapshot in snapshots {
        match &snapshot.location {
            Location::Lvm { .. } => lvm.push(snapshot.location.to_string()),
            Location::Zfs { dataset, name } => zfs.push((dataset.as_str(), name.as_str(), *snapshot)),
        }
    }
    (lvm, zfs)
}
