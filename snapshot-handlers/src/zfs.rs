//! Drives ZFS by the program `zfs`.
//!
//! One command makes the snapshots of one pool, so they are of one moment. What LVM keeps in tags is in one user
//! property, `palisade:tags`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::program::find as find_program;
use palisade_pacemaker::lvm::run_logged;

use crate::group::{Snapshot, Tags};
use crate::lvm::failed;
use crate::store::Location;
use crate::{Deadline, Error, Result};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const PROPERTY: &str = "palisade:tags";
/// Where volumes are found by name.
const VOLUMES: &str = "/dev/zvol";
/// Most links that are followed if only the number of a device is known.
const LINKS_MAX: usize = 100_000;

/// The program.
#[derive(Debug)]
pub struct Zfs {
    program: PathBuf,
    deadline: Deadline,
}

/// A snapshot to be made: dataset, name, tags.
pub type Wanted = (String, String, Vec<String>);

/// Size and available space of a ZFS volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZvolSpace {
    /// Size of the volume.
    pub volume_kib: u64,
    /// What may still be written.
    pub available_kib: u64,
}

impl Zfs {
    /// ZFS, if it is installed.
    pub fn find(deadline: Deadline) -> Option<Self> {
        find_program("zfs").ok().map(|program| Self { program, deadline })
    }

    /// The pool of a dataset.
    pub fn pool(dataset: &str) -> &str {
        dataset.split('/').next().unwrap_or(dataset)
    }

    /// All snapshots that this program made.
    pub fn snapshots(&self) -> Result<Vec<Snapshot>> {
        let output = self.run(&["list", "-Hp", "-t", "snapshot", "-o", &format!("name,used,{PROPERTY}")])?;
        let mut found: Vec<Snapshot> = output.lines().filter_map(snapshot).collect();
        if !found.is_empty() {
            // `zfs send -p` copies the property to the snapshots of a backup.
            let copies = self.run(&[
                "get",
                "-H",
                "-t",
                "snapshot",
                "-s",
                "received,inherited",
                "-o",
                "name",
                PROPERTY,
            ])?;
            found.retain(|snapshot| !copies.lines().any(|copy| copy == snapshot.location.to_string()));
        }
        Ok(found)
    }

    /// Size and room of a volume.
    pub fn space(&self, dataset: &str) -> Result<ZvolSpace> {
        let output = self.run(&["get", "-Hp", "-o", "value", "volsize,available", dataset])?;
        let numbers: Vec<u64> = output.lines().filter_map(|l| l.trim().parse().ok()).collect();
        match numbers[..] {
            [size, available] => Ok(ZvolSpace { volume_kib: size / 1024, available_kib: available / 1024 }),
            _ => Err(Error::refused(format!(
                "Cannot get the size and available space of ZFS volume {dataset}"
            ))),
        }
    }

    /// Whether a snapshot of that name is there.
    pub fn exists(&self, dataset: &str, name: &str) -> Result<bool> {
        let output = self.run(&["list", "-H", "-t", "snapshot", "-o", "name", "-d", "1", dataset])?;
        Ok(output.lines().any(|l| l.trim() == format!("{dataset}@{name}")))
    }

    /// Makes snapshots of volumes of one pool, all at one moment; then each gets its own tags.
    pub fn create(&self, snapshots: &[Wanted]) -> Result<()> {
        let Some((_, _, first)) = snapshots.first() else { return Ok(()) };
        // They have the tags from the first moment on. So after a crash here they are known.
        let property = format!("{PROPERTY}={}", first.join(","));
        let names: Vec<String> = snapshots.iter().map(|(d, n, _)| format!("{d}@{n}")).collect();
        let mut args = vec!["snapshot", "-o", &property];
        args.extend(names.iter().map(String::as_str));
        self.run(&args)?;
        snapshots.iter().try_for_each(|(dataset, name, tags)| self.set(dataset, name, tags))
    }

    /// Writes the tags of a snapshot.
    pub fn set(&self, dataset: &str, name: &str, tags: &[String]) -> Result<()> {
        self.run(&["set", &format!("{PROPERTY}={}", tags.join(",")), &format!("{dataset}@{name}")]).map(drop)
    }

    /// Removes a snapshot. The caller has made sure that this program made it.
    pub fn destroy(&self, dataset: &str, name: &str) -> Result<()> {
        self.run(&["destroy", &format!("{dataset}@{name}")]).map(drop)
    }

    /// Brings the data back. ZFS refuses it while later snapshots exist.
    pub fn rollback(&self, dataset: &str, name: &str) -> Result<()> {
        self.run(&["rollback", &format!("{dataset}@{name}")]).map(drop)
    }

    fn run(&self, args: &[&str]) -> Result<String> {
        let output = run_logged(&self.program.to_string_lossy(), args, self.deadline.step(COMMAND_TIMEOUT))?;
        if output.success() { Ok(output.stdout) } else { Err(failed("zfs", args, &output)) }
    }
}

fn snapshot(line: &str) -> Option<Snapshot> {
    let mut words = line.split('\t');
    let (full, used, tags) = (words.next()?, words.next()?, words.next()?);
    let (dataset, name) = full.split_once('@')?;
    Some(Snapshot {
        location: Location::Zfs { dataset: dataset.to_owned(), name: name.to_owned() },
        tags: Tags::from_tags(tags.split(','))?,
        size_kib: used.parse::<u64>().unwrap_or(0) / 1024,
        fill_percent: None,
        invalid: false,
        merging: false,
    })
}

/// The ZFS volume behind a device path.
pub fn dataset_of(device: &Path) -> Option<String> {
    if let Ok(inner) = device.strip_prefix(VOLUMES) {
        return inner.to_str().filter(|d| d.contains('/')).map(str::to_owned);
    }
    // /dev/zdN: one of the links below /dev/zvol leads to it.
    let number = device.file_name()?.to_str()?.strip_prefix("zd")?;
    number.parse::<u32>().ok()?;
    let mut left = LINKS_MAX;
    find_link(Path::new(VOLUMES), device, &mut left)
}

fn find_link(directory: &Path, device: &Path, left: &mut usize) -> Option<String> {
    for entry in std::fs::read_dir(directory).ok()?.flatten() {
        *left = left.checked_sub(1)?;
        let (path, kind) = (entry.path(), entry.file_type().ok()?);
        let found = if kind.is_dir() {
            find_link(&path, device, left)
        } else {
            let leads_there = kind.is_symlink() && path.canonicalize().is_ok_and(|p| p == device);
            leads_there.then(|| path.strip_prefix(VOLUMES).ok()?.to_str().map(str::to_owned)).flatten()
        };
        if found.is_some() {
            return found;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_known_by_their_path() {
        assert_eq!(dataset_of(Path::new("/dev/zvol/tank/vm/disk0")), Some("tank/vm/disk0".into()));
        assert_eq!(dataset_of(Path::new("/dev/zvol/tank")), None);
        assert_eq!(dataset_of(Path::new("/dev/sda")), None);
    }

    #[test]
    fn only_tagged_snapshots_are_ours() {
        assert_eq!(snapshot("tank/a@daily\t1024\t-"), None);
        let ours =
            snapshot("tank/a@before-resync\t4096\tpalisade-snapshot,palisade-resource=r0,palisade-volume=3");
        let ours = ours.unwrap();
        assert_eq!((ours.size_kib, ours.tags.volume, ours.tags.resource.as_str()), (4, 3, "r0"));
    }
}
