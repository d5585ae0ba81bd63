//! Where the disks of volumes come from: pools of LVM, ZFS, or files in a folder.

mod files;
mod lvm;
mod pools;
mod zfs;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::manage::durable;
pub use pools::{all, choose};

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
    pub fn space(&self) -> Result<Space, String> {
        match self {
            Self::Lvm { group, thin } => lvm::space(group, thin.as_deref()),
            Self::Zfs { dataset } => zfs::space(dataset),
            Self::Files { directory } => files::space(directory),
        }
    }

    /// Whether new disks read as zeroes, so that two of them are equal.
    pub fn is_zeroed(&self) -> Result<bool, String> {
        match self {
            Self::Lvm { thin: None, .. } => Ok(false),
            Self::Lvm { group, thin: Some(thin) } => lvm::is_zeroed(group, thin),
            Self::Zfs { .. } | Self::Files { .. } => Ok(true),
        }
    }
}

/// Room of a pool, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// What new disks can have.
    pub free: u64,
    /// With what is used.
    pub total: u64,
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
    pub fn at(path: &Path) -> Result<Self, String> {
        if let Ok(volume) = path.strip_prefix("/dev/zvol") {
            return zfs::disk(volume).ok_or_else(|| format!("{} is not a zvol", path.display()));
        }
        if path.is_file() {
            return files::disk(path).ok_or_else(|| format!("{} has no parent directory", path.display()));
        }
        // An inactive logical volume has no path either, but LVM knows it.
        let missing = || format!("disk {} is missing; create or activate it, then attach it", path.display());
        lvm::disk(path).map_err(|why| if path.exists() { why } else { missing() })
    }

    /// The path for `drbd.conf`.
    pub fn path(&self) -> PathBuf {
        match &self.pool {
            Pool::Lvm { group, .. } => Path::new("/dev").join(group).join(&self.name),
            Pool::Zfs { dataset } => Path::new("/dev/zvol").join(dataset).join(&self.name),
            Pool::Files { directory } => directory.join(&self.name),
        }
    }

    /// Its size; `None` if it is not there.
    pub fn bytes(&self) -> Result<Option<u64>, String> {
        match &self.pool {
            Pool::Lvm { group, .. } => lvm::bytes(group, &self.name),
            Pool::Zfs { dataset } => zfs::bytes(dataset, &self.name),
            Pool::Files { .. } => files::bytes(&self.path()),
        }
    }

    /// Whether anything has its name.
    pub fn exists(&self) -> Result<bool, String> {
        match &self.pool {
            Pool::Lvm { .. } => Ok(self.bytes()?.is_some()),
            Pool::Zfs { dataset } => zfs::exists(&format!("{dataset}/{}", self.name)),
            Pool::Files { .. } => Ok(durable::exists(&self.path())),
        }
    }

    /// Creates it, unless it exists, and tags it with `claim`.
    pub fn create(&self, bytes: u64, claim: Option<&str>) -> Result<(), String> {
        match &self.pool {
            Pool::Lvm { .. } if self.exists()? => Ok(()),
            Pool::Lvm { group, thin } => lvm::create(group, thin.as_deref(), &self.name, bytes, claim),
            Pool::Zfs { dataset } => zfs::create(dataset, &self.name, bytes, claim),
            // A power cut may have left it empty.
            Pool::Files { .. } if self.bytes()? >= Some(bytes) => Ok(()),
            Pool::Files { .. } => files::create(&self.path(), bytes),
        }
    }

    /// Whether [`Self::create`] created it with that claim. Files have no tags: one without any data counts.
    pub fn has_claim(&self, claim: &str) -> Result<bool, String> {
        match &self.pool {
            Pool::Lvm { group, .. } => lvm::has_claim(group, &self.name, claim),
            Pool::Zfs { dataset } => zfs::has_claim(dataset, &self.name, claim),
            Pool::Files { .. } => Ok(files::is_blank(&self.path())),
        }
    }

    /// Fails if a snapshot that would be removed with it is in use.
    pub fn check_remove(&self) -> Result<(), String> {
        match &self.pool {
            Pool::Lvm { group, .. } => lvm::check_remove(group, &self.name),
            Pool::Zfs { dataset } if self.exists()? => zfs::check_remove(dataset, &self.name),
            Pool::Zfs { .. } | Pool::Files { .. } => Ok(()),
        }
    }

    /// Makes it larger, unless it is large enough.
    pub fn grow(&self, bytes: u64) -> Result<(), String> {
        match self.bytes()? {
            None => return Err(format!("{} does not exist", self.path().display())),
            Some(have) if have >= bytes => return Ok(()),
            Some(_) => {}
        }
        match &self.pool {
            Pool::Lvm { group, .. } => lvm::grow(group, &self.name, bytes),
            Pool::Zfs { dataset } => zfs::grow(dataset, &self.name, bytes),
            Pool::Files { .. } => files::create(&self.path(), bytes),
        }
    }

    /// Removes it with its data, if it is there.
    pub fn remove(&self) -> Result<(), String> {
        if !self.exists()? {
            return Ok(());
        }
        match &self.pool {
            Pool::Lvm { group, .. } => lvm::remove(group, &self.name),
            Pool::Zfs { dataset } => zfs::remove(dataset, &self.name),
            Pool::Files { .. } => durable::remove(&self.path()),
        }
    }

    /// Keeps its data as they are now, while that many bytes are overwritten; gives the command that shows them, for which
    /// `mount` needs these options. Nobody may write meanwhile.
    pub fn copy(&self, label: &str, changes: u64, options: &str) -> Result<String, String> {
        match &self.pool {
            Pool::Lvm { group, thin } => {
                let size =
                    if thin.is_some() { None } else { Some(lvm::snapshot_size(group, &self.name, changes)?) };
                let copy = lvm::snapshot(group, size.as_deref(), &self.name, label)?;
                // A snapshot in a thin pool is left out when its group is activated.
                let shown =
                    if thin.is_some() { format!("lvchange -ay -K {copy} && ") } else { String::new() };
                Ok(format!("{shown}mount {options} /dev/{copy} /mnt"))
            }
            Pool::Zfs { dataset } => {
                let (copy, clone) =
                    (zfs::snapshot(dataset, &self.name, label)?, format!("{dataset}/{label}"));
                Ok(format!(
                    "zfs clone {copy} {clone} && udevadm settle && mount {options} /dev/zvol/{clone} /mnt"
                ))
            }
            Pool::Files { .. } => {
                let copy =
                    files::snapshot(&self.path(), label).or_else(|_| files::copy(&self.path(), label))?;
                let copy = shlex::try_quote(&copy).map_err(|e| e.to_string())?;
                Ok(format!("mount {options},loop {copy} /mnt"))
            }
        }
    }

    /// The snapshot with that label, whether or not it exists.
    pub fn snapshot_of(&self, label: &str) -> Self {
        let separator = if matches!(self.pool, Pool::Zfs { .. }) { '@' } else { '.' };
        Self { pool: self.pool.clone(), name: format!("{}{separator}{label}", self.name) }
    }

    /// Keeps its data as they are now under another name, which is given back.
    pub fn snapshot(&self, label: &str) -> Result<String, String> {
        match &self.pool {
            Pool::Lvm { group, thin } => {
                let size = thin.is_none().then(|| format!("{}%ORIGIN", lvm::SNAPSHOT_PERCENT));
                lvm::snapshot(group, size.as_deref(), &self.name, label)
            }
            Pool::Zfs { dataset } => zfs::snapshot(dataset, &self.name, label),
            Pool::Files { .. } => files::snapshot(&self.path(), label),
        }
    }
}
