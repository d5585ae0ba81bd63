//! The space that snapshots need. A snapshot is taken only if its pool can hold all that it may come to keep.
//!
//! A thick snapshot gets that space at once, because one that fills up is lost. The others take it from the pool as their
//! disk is overwritten, and a full pool fails the disk itself, on all replicas at about the same time.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, bail};
use palisade_os::file::failed;
use palisade_os::human;
use palisade_storage::files;
use palisade_storage::lvm::LogicalVolume;

use super::snapshots::{FILE_ATTRIBUTE, Tag};
use super::{Disk, Pool, lvm, pools, zfs};

/// The size of a thick snapshot that cannot overflow: every chunk, 16 bytes for each, and a header, in LVM's default extents.
/// LVM reduces it to what it can use.
pub fn thick_snapshot_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes + disk_bytes / 256 + (1 << 20)).next_multiple_of(4 << 20)
}

impl Disk {
    /// Fails if the pool cannot keep another snapshot of it.
    pub fn check_snapshot(&self) -> Result<()> {
        let pool = &self.pool;
        pool.check_has_snapshots()?;
        if !pool.is_thin() {
            let hint =
                "a thick snapshot is as large as its volume; delete snapshots, or extend the volume group";
            return pool.check_free(self.thick_snapshot_bytes()?, hint);
        }
        if pools::overcommits_snapshots(pool)? {
            return Ok(());
        }
        let hint = format!(
            "the pool would fill up if the volumes that have snapshots were overwritten; delete snapshots, extend the pool, or \
             accept that risk with 'overcommit-snapshots = true' in {}",
            pools::FILE
        );
        pool.check_free(self.shared_after_snapshot()?, &hint)
    }

    /// Fails if [`Self::snapshot_copy`] is impossible, or if a thin pool has less than `bytes` free.
    pub fn check_snapshot_copy(&self, bytes: u64) -> Result<()> {
        self.pool.check_has_snapshots()?;
        let needed = if self.pool.is_thin() { bytes } else { self.thick_snapshot_bytes()? };
        self.pool.check_free(needed, "extend the pool")
    }

    pub(super) fn thick_snapshot_bytes(&self) -> Result<u64> {
        Ok(thick_snapshot_bytes(self.bytes()?.unwrap_or(0)))
    }

    /// How much data the disks of its pool share with snapshots, at most, once it has a new one. Overwriting that takes as
    /// much new space, however many snapshots there are.
    fn shared_after_snapshot(&self) -> Result<u64> {
        match &self.pool {
            Pool::Lvm { group, thin } => {
                let mut volumes = lvm()?.volumes()?;
                volumes.retain(|one| one.group == *group && one.is_thin && Some(&one.pool) == thin.as_ref());
                Ok(shared_in_thin_pool(&volumes, &self.name))
            }
            Pool::Zfs { dataset } => {
                let rows =
                    zfs()?.volumes(dataset, ["name", "refreservation", "referenced", "written", "origin"])?;
                Ok(rows.iter().map(|row| shared_by_zvol(row, &self.full_name())).sum())
            }
            Pool::Files { directory } => {
                let origin = |entry: fs::DirEntry| {
                    let tag = Tag::parse(&files::attribute(&entry.path(), FILE_ATTRIBUTE)?)?;
                    Some(entry.file_name().to_str()?.strip_suffix(&tag.label)?.strip_suffix('.')?.to_owned())
                };
                let entries = fs::read_dir(directory).map_err(failed("read", directory))?.flatten();
                let origins: BTreeSet<String> =
                    entries.filter_map(origin).chain([self.name.clone()]).collect();
                // A snapshot outlives its origin.
                Ok(origins.iter().filter_map(|name| files::allocated(&directory.join(name)).ok()).sum())
            }
        }
    }
}

impl Pool {
    fn check_free(&self, needed: u64, hint: &str) -> Result<()> {
        let free = self.space()?.free;
        if free < needed {
            let (free, needed) = (human::size(free), human::size(needed));
            bail!("not enough space: pool {self} has {free} free, {needed} needed: {hint}");
        }
        Ok(())
    }
}

/// LVM does not report what is shared, so all data of an origin counts. An inactive volume is not written, and has no usage.
fn shared_in_thin_pool(volumes: &[LogicalVolume], name: &str) -> u64 {
    let origins: BTreeSet<&str> = volumes.iter().map(|one| one.origin.as_str()).chain([name]).collect();
    let data =
        |one: &LogicalVolume| (one.kib as f64 * 1024.0 * one.data_percent.unwrap_or(0.0) / 100.0) as u64;
    volumes.iter().filter(|one| origins.contains(one.name.as_str())).map(data).sum()
}

/// `written` is what a zvol does not share with its last snapshot. ZFS itself protects one with a reservation, and the clones
/// through which snapshots are read are never written.
fn shared_by_zvol([name, reserved, referenced, written, origin]: &[String; 5], own: &str) -> u64 {
    let [reserved, referenced, written] =
        [reserved, referenced, written].map(|text| text.parse::<u64>().unwrap_or(0));
    match () {
        () if reserved > 0 => 0,
        () if name == own => referenced,
        () if origin != "-" => 0,
        () => referenced.saturating_sub(written),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_origin_in_a_thin_pool_counts_once() {
        let row = |(name, origin, percent)| {
            serde_json::json!({
                "vg_name": "vg0", "lv_name": name, "lv_attr": "V", "lv_size": "1024000", "origin": origin, "data_percent": percent
            })
        };
        let rows = [("a", "", "50"), ("a.1", "a", "40"), ("a.2", "a", ""), ("b", "", "25"), ("c", "", "100")]
            .map(row);
        let volumes =
            LogicalVolume::parse_all(&serde_json::json!({ "report": [{ "lv": rows }] }).to_string()).unwrap();
        assert_eq!(["a", "b"].map(|name| shared_in_thin_pool(&volumes, name)), [512_000, 768_000]);
    }

    #[test]
    fn a_zvol_counts_with_what_it_shares() {
        for (row, shared) in [
            (["tank/own", "0", "90", "30", "-"], 90),
            (["tank/own", "100", "90", "30", "-"], 0),
            (["tank/other", "0", "90", "30", "-"], 60),
            (["tank/other:a", "0", "90", "0", "tank/other@a"], 0),
        ] {
            assert_eq!(shared_by_zvol(&row.map(str::to_owned), "tank/own"), shared, "{row:?}");
        }
    }
}
