//! Where the disks of volumes come from: pools of LVM, ZFS, or files in a folder.
//!
//! `palisade_storage` runs the tools. The names, tags, snapshot sizes and guards of `palisade volume` are here.

mod dependents;
pub mod pool_mounts;
mod pools;
mod reserve;
pub mod seed;
pub mod snapshots;

use std::fs::File;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_metadata::{Kind, Superblock, image};
use palisade_os::deadline::{DURATION_MAX, Deadline};
use palisade_os::file;
use palisade_storage::lvm::Lvm;
use palisade_storage::zfs::{self, Zfs};
use palisade_storage::{Space, files};
use serde::{Deserialize, Serialize};

pub use pools::{Usage, all, choose, name_of, no_pool, usage};
pub use reserve::thick_snapshot_bytes;

/// The LVM tag and the ZFS user property that hold the claim of a new disk.
const CLAIM_TAG: &str = "palisade.volume";
const CLAIM_PROPERTY: &str = "palisade:volume";

/// What the name of a logical volume must not start with, and must not contain; see lvm(8).
const LVM_PREFIXES: [&str; 2] = ["snapshot", "pvmove"];
const LVM_INFIXES: [&str; 17] = [
    "_cdata", "_cmeta", "_corig", "_cpool", "_cvol", "_imeta", "_iorig", "_mimage", "_mlog", "_pmspare",
    "_rimage", "_rmeta", "_tdata", "_tmeta", "_vdata", "_vorigin", "_wcorig",
];

/// The superblock of a disk with internal metadata.
pub fn superblock(path: &Path) -> Option<Superblock> {
    Some(image::read_superblock(&File::open(path).ok()?, Kind::Internal, None).ok()?.0)
}

/// Why a thin pool that skips zeroing gets no new disk, and no restore.
///
/// An unallocated chunk reads as zeroes there, but the first write to it fills the rest with old data, which differs between
/// the replicas. No comparison of blocks stays true.
pub fn skips_zeroing(pool: &str) -> anyhow::Error {
    anyhow!(
        "thin pool {pool} does not zero new blocks, so old data would appear in the volume; run 'lvchange --zero y {pool}', \
         which is safe while the pool is in use"
    )
}

/// Each command has its own timeout, so there is no overall deadline.
fn lvm() -> Result<Lvm> {
    Lvm::find(Deadline::after(DURATION_MAX))?.context("LVM is not installed")
}

fn zfs() -> Result<Zfs> {
    Ok(Zfs::find(Deadline::after(DURATION_MAX))?)
}

/// Room from which disks are made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pool {
    /// A volume group of LVM, or a thin pool in it.
    Lvm {
        /// The group.
        group: String,
        /// The thin pool.
        thin: Option<String>,
    },
    /// A dataset of ZFS.
    Zfs {
        /// Its name.
        dataset: String,
    },
    /// A folder of sparse files.
    Files {
        /// The folder.
        directory: PathBuf,
    },
}

impl std::fmt::Display for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Lvm { group, thin: None } => f.write_str(group),
            Self::Lvm { group, thin: Some(thin) } => write!(f, "{group}/{thin}"),
            Self::Zfs { dataset } => f.write_str(dataset),
            Self::Files { directory } => write!(f, "{}", directory.display()),
        }
    }
}

impl Pool {
    /// How much there is.
    pub fn space(&self) -> Result<Space> {
        Ok(match self {
            Self::Lvm { group, thin } => lvm()?.space(group, thin.as_deref())?,
            Self::Zfs { dataset } => zfs()?.space(dataset)?,
            Self::Files { directory } => {
                pool_mounts::check_usable(directory)?;
                files::space(directory)?
            }
        })
    }

    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Files { directory } if palisade_os::mounts::is_read_only(directory))
    }

    /// Whether a new disk occupies only what was written to it.
    pub fn is_thin(&self) -> bool {
        !matches!(self, Self::Lvm { thin: None, .. })
    }

    /// Whether writes to its existing disks can fill it. A zvol of an earlier release has its space reserved.
    fn can_fill_up(&self) -> bool {
        match self {
            Self::Zfs { dataset } => zfs().is_ok_and(|zfs| zfs.has_sparse_volume(dataset).unwrap_or(true)),
            _ => self.is_thin(),
        }
    }

    /// Whether new disks read as zeroes, so that two of them are equal.
    pub fn is_zeroed(&self) -> Result<bool> {
        match self {
            Self::Lvm { thin: None, .. } => Ok(false),
            Self::Lvm { thin: Some(_), .. } => Ok(!self.space()?.skips_zeroing),
            Self::Zfs { .. } | Self::Files { .. } => Ok(true),
        }
    }
}

/// A disk in a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Where it is.
    pub pool: Pool,
    /// Its name there.
    pub name: String,
}

impl Disk {
    /// The disk that a configuration names.
    pub fn at(path: &Path) -> Result<Self> {
        let shown = path.display();
        let name = || Some(path.file_name()?.to_str()?.to_owned());
        if let Ok(volume) = path.strip_prefix(zfs::VOLUMES) {
            let parts = volume.parent().and_then(Path::to_str).zip(name());
            let (dataset, name) = parts.with_context(|| format!("{shown} is not a zvol"))?;
            return Ok(Self { pool: Pool::Zfs { dataset: dataset.to_owned() }, name });
        }
        if path.is_file() {
            let (directory, name) =
                path.parent().zip(name()).with_context(|| format!("{shown} has no parent directory"))?;
            return Ok(Self { pool: Pool::Files { directory: directory.to_owned() }, name });
        }
        // An inactive logical volume has no path either, but LVM knows it.
        match lvm().and_then(|lvm| lvm.volume_at(path)?.context("not listed by lvs")) {
            Ok((group, name, thin)) => Ok(Self { pool: Pool::Lvm { group, thin }, name }),
            Err(_) if !path.exists() => {
                pool_mounts::check_usable(path)?;
                bail!("disk {shown} is missing; create or activate it, then attach it")
            }
            Err(why) => {
                Err(why.context(format!("{shown} is not a logical volume, a zvol or a regular file")))
            }
        }
    }

    /// Whether a path is a partition, a whole drive or another block device that no pool can have.
    pub fn is_outside_pools(path: &Path) -> bool {
        let Ok(found) = path.metadata() else { return false };
        let number = found.rdev();
        let (major, minor) = (nix::sys::stat::major(number), nix::sys::stat::minor(number));
        let sysfs = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
        let is_lvm = std::fs::read(sysfs.join("dm/uuid")).is_ok_and(|uuid| uuid.starts_with(b"LVM-"));
        found.file_type().is_block_device() && !is_lvm && Self::at(path).is_err()
    }

    /// Fails if its pool does not allow its name.
    pub fn check_name(&self) -> Result<()> {
        let name = &self.name;
        match self.pool {
            Pool::Lvm { .. } => {
                let prefix = LVM_PREFIXES.iter().find(|prefix| name.starts_with(**prefix));
                if let Some(part) = prefix.or_else(|| LVM_INFIXES.iter().find(|infix| name.contains(**infix)))
                {
                    bail!("invalid name '{name}': LVM reserves '{part}'; choose another name");
                }
            }
            Pool::Zfs { .. } => ensure!(
                !name.contains('+'),
                "invalid name '{name}': ZFS does not allow '+'; choose another name"
            ),
            Pool::Files { .. } => {}
        }
        Ok(())
    }

    /// The path for `drbd.conf`.
    pub fn path(&self) -> PathBuf {
        match &self.pool {
            Pool::Lvm { group, .. } => Path::new("/dev").join(group).join(&self.name),
            Pool::Zfs { dataset } => Path::new(zfs::VOLUMES).join(dataset).join(&self.name),
            Pool::Files { directory } => directory.join(&self.name),
        }
    }

    /// How an administrator deletes it.
    pub fn removal_command(&self) -> String {
        let program = match self.pool {
            Pool::Lvm { .. } => "lvremove",
            Pool::Zfs { .. } => "zfs destroy",
            Pool::Files { .. } => "rm",
        };
        format!("{program} {}", shlex::try_quote(&self.full_name()).unwrap_or_default())
    }

    /// The name by which LVM or ZFS knows it, or the path of a file.
    fn full_name(&self) -> String {
        match &self.pool {
            Pool::Lvm { group: parent, .. } | Pool::Zfs { dataset: parent } => {
                format!("{parent}/{}", self.name)
            }
            Pool::Files { .. } => self.path().display().to_string(),
        }
    }

    /// Its size; `None` if it is not there.
    pub fn bytes(&self) -> Result<Option<u64>> {
        Ok(match &self.pool {
            Pool::Lvm { group, .. } => lvm()?.bytes(group, &self.name)?,
            Pool::Zfs { .. } if !self.exists()? => None,
            Pool::Zfs { .. } => Some(zfs()?.numbers(&self.full_name(), ["volsize"])?[0]),
            Pool::Files { .. } => files::bytes(&self.path())?,
        })
    }

    /// How much of its pool it occupies; `None` unless it is thin.
    pub fn allocated(&self) -> Result<Option<u64>> {
        Ok(match &self.pool {
            // A thin volume has the same two fields as its pool.
            Pool::Lvm { group, thin: Some(_) } => {
                lvm()?.space(group, Some(&self.name)).ok().map(|space| space.total.saturating_sub(space.free))
            }
            Pool::Files { .. } => Some(files::allocated(&self.path())?),
            Pool::Zfs { .. } => {
                // Before compression, which another pool may lack.
                let [reserved, data] =
                    zfs()?.numbers(&self.full_name(), ["refreservation", "logicalreferenced"])?;
                (reserved == 0).then_some(data)
            }
            Pool::Lvm { .. } => None,
        })
    }

    /// Whether anything has its name.
    pub fn exists(&self) -> Result<bool> {
        Ok(match &self.pool {
            Pool::Lvm { .. } => self.bytes()?.is_some(),
            Pool::Zfs { .. } => zfs()?.exists(&self.full_name())?,
            Pool::Files { .. } => file::exists(&self.path()),
        })
    }

    /// Creates it, unless it exists, and tags it with `claim`.
    pub fn create(&self, bytes: u64, claim: Option<&str>) -> Result<()> {
        match &self.pool {
            Pool::Lvm { .. } if self.exists()? => {}
            Pool::Lvm { group, thin } => {
                let tag = claim.map(|claim| format!("{CLAIM_TAG}={claim}"));
                lvm()?.create_volume(group, thin.as_deref(), &self.name, bytes, tag.as_deref())?;
            }
            Pool::Zfs { .. } => {
                if !self.exists()? {
                    zfs()?.create_volume(
                        &self.full_name(),
                        bytes,
                        claim.map(|claim| (CLAIM_PROPERTY, claim)),
                    )?;
                }
                zfs::wait_for_device(&self.full_name())?;
            }
            // A power cut may have left it empty.
            Pool::Files { .. } if self.bytes()? >= Some(bytes) => {}
            Pool::Files { directory } => {
                pool_mounts::check_usable(directory)?;
                pool_mounts::remember(directory);
                files::create(&self.path(), bytes)?;
            }
        }
        Ok(())
    }

    /// Whether [`Self::create`] created it with that claim. Files have no tags: one without any data counts.
    pub fn has_claim(&self, claim: &str) -> Result<bool> {
        Ok(match &self.pool {
            Pool::Lvm { .. } => lvm()?.has_tag(&self.full_name(), &format!("{CLAIM_TAG}={claim}"))?,
            Pool::Zfs { .. } => zfs()?.get(&self.full_name(), CLAIM_PROPERTY)? == claim,
            Pool::Files { .. } => files::is_blank(&self.path()),
        })
    }

    /// Makes it larger, unless it is large enough.
    pub fn grow(&self, bytes: u64) -> Result<()> {
        let have = self.bytes()?.with_context(|| format!("{} does not exist", self.path().display()))?;
        match &self.pool {
            _ if have >= bytes => {}
            Pool::Lvm { .. } => {
                if let Some(obstacle) = self.growth_obstacle()? {
                    bail!(obstacle);
                }
                lvm()?.extend_to(&self.full_name(), bytes)?;
            }
            Pool::Zfs { .. } => zfs()?.set(&self.full_name(), "volsize", &bytes.to_string())?,
            Pool::Files { .. } => files::create(&self.path(), bytes)?,
        }
        Ok(())
    }

    /// The disk of another name in the same pool, whether or not it exists.
    pub fn named(&self, name: &str) -> Self {
        Self { pool: self.pool.clone(), name: name.to_owned() }
    }

    /// Renames it, unless that was done before. It never replaces another disk.
    pub fn rename(&self, name: &str) -> Result<()> {
        let new = self.named(name);
        match &self.pool {
            _ if !self.exists()? && new.exists()? => {}
            Pool::Lvm { group, .. } => lvm()?.rename(group, &self.name, name)?,
            Pool::Zfs { .. } => {
                zfs()?.rename(&self.full_name(), &new.full_name())?;
                zfs::wait_for_device(&new.full_name())?;
            }
            Pool::Files { .. } => file::rename(&self.path(), &new.path())?,
        }
        Ok(())
    }

    /// Removes it with its data, if it is there. It never takes along a snapshot of the administrator's.
    pub fn remove(&self) -> Result<()> {
        if !self.exists()? {
            return Ok(());
        }
        self.check_only_own_snapshots()?;
        match &self.pool {
            Pool::Lvm { .. } => lvm()?.remove(&self.full_name())?,
            Pool::Zfs { .. } => zfs()?.destroy_recursively(&self.full_name())?,
            Pool::Files { .. } => file::remove(&self.path())?,
        }
        Ok(())
    }

    /// Saves its current data in a snapshot or a file. Returns the command that shows it, for which `mount` needs these options.
    /// No client may write meanwhile.
    pub fn copy(&self, label: &str, options: Option<&str>) -> Result<String> {
        let show = |path: &str, more: &str| {
            options.map_or_else(
                || format!("ls -lL {path}"),
                |options| format!("mount {options}{more} {path} /mnt"),
            )
        };
        Ok(match &self.pool {
            Pool::Lvm { thin: None, .. } => {
                self.check_snapshot()?;
                show(&format!("/dev/{}", self.snapshot(label, None)?), "")
            }
            // A snapshot in a thin pool is left out when its group is activated.
            Pool::Lvm { thin: Some(_), .. } => {
                let copy = self.snapshot(label, None)?;
                format!("lvchange -ay -K {copy} && {}", show(&format!("/dev/{copy}"), ""))
            }
            Pool::Zfs { dataset } => {
                let (copy, clone) = (self.snapshot(label, None)?, format!("{dataset}/{label}"));
                format!(
                    "zfs clone {copy} {clone} && udevadm settle && {}",
                    show(&format!("/dev/zvol/{clone}"), "")
                )
            }
            Pool::Files { .. } => {
                let (path, copy) = (self.path(), self.snapshot_of(label).path());
                files::reflink(&path, &copy).or_else(|_| files::copy(&path, &copy))?;
                show(&shlex::try_quote(&copy.to_string_lossy())?, ",loop")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_pool_has_its_own_invalid_names() {
        let pools = [
            Pool::Lvm { group: "vg0".to_owned(), thin: None },
            Pool::Zfs { dataset: "tank".to_owned() },
            Pool::Files { directory: "/srv".into() },
        ];
        let allowed =
            |name: &str| pools.clone().map(|pool| Disk { pool, name: name.to_owned() }.check_name().is_ok());
        assert_eq!(allowed("my-snapshot_data"), [true; 3]);
        assert_eq!(allowed("c++"), [true, false, true]);
        for name in ["snapshots", "pvmove0", "web_tmeta1"] {
            assert_eq!(allowed(name), [false, true, true], "{name}");
        }
    }
}
