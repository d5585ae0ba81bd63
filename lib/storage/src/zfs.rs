//! ZFS volumes (zvols) and their snapshots, through the program `zfs`.

use std::path::Path;
use std::time::Duration;

use palisade_os::Deadline;

use crate::tool::{self, COMMAND_TIMEOUT};
use crate::{Result, Space, StorageError};

/// Where udev links each volume by its name.
pub const VOLUMES: &str = "/dev/zvol";
/// Most links that are followed if only the number of a device is known.
const LINKS_MAX: usize = 100_000;
/// Hides the partitions of a guest from the host.
const NO_PARTITIONS: &str = "volmode=dev";
const UDEV_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `zfs`. Datasets have their full names, such as `tank/vm/disk0` or `tank/vm/disk0@daily`.
#[derive(Debug)]
pub struct Zfs {
    deadline: Deadline,
}

impl Zfs {
    /// ZFS, if it is installed. No command runs past `deadline`.
    pub fn find(deadline: Deadline) -> Result<Self> {
        palisade_os::program::find("zfs")?;
        Ok(Self { deadline })
    }

    /// The root dataset of each pool.
    pub fn pools(&self) -> Result<Vec<String>> {
        self.lines(&["list", "-H", "-d", "0", "-o", "name"])
    }

    /// All file system datasets, at any depth.
    pub fn filesystems(&self) -> Result<Vec<String>> {
        self.lines(&["list", "-H", "-t", "filesystem", "-o", "name"])
    }

    /// Whether there is a volume, file system or snapshot of that name.
    pub fn exists(&self, name: &str) -> Result<bool> {
        match self.run(&["list", "-H", "-t", "all", "-d", "0", "-o", "name", "--", name]) {
            Err(StorageError::Tool { reason, .. }) if reason.contains("does not exist") => Ok(false),
            listed => listed.map(|_| true),
        }
    }

    /// These properties of each snapshot of a dataset, or of all snapshots.
    pub fn snapshots<const N: usize>(
        &self,
        dataset: Option<&str>,
        properties: [&str; N],
    ) -> Result<Vec<[String; N]>> {
        self.list("snapshot", dataset, properties)
    }

    /// These properties of each volume directly below a dataset.
    pub fn volumes<const N: usize>(&self, dataset: &str, properties: [&str; N]) -> Result<Vec<[String; N]>> {
        self.list("volume", Some(dataset), properties)
    }

    fn list<const N: usize>(
        &self,
        kind: &str,
        dataset: Option<&str>,
        properties: [&str; N],
    ) -> Result<Vec<[String; N]>> {
        let properties = properties.join(",");
        let mut args = vec!["list", "-Hp", "-t", kind, "-o", &properties];
        args.extend(dataset.into_iter().flat_map(|dataset| ["-d", "1", dataset]));
        let row = |line: &str| {
            let mut values = line.splitn(N, '\t');
            std::array::from_fn(|_| values.next().unwrap_or_default().to_owned())
        };
        Ok(self.run(&args)?.lines().map(row).collect())
    }

    /// The snapshots that have received or inherited a property. `zfs send -p` copies properties to a backup.
    pub fn snapshots_with_copied(&self, property: &str) -> Result<Vec<String>> {
        self.lines(&["get", "-H", "-t", "snapshot", "-s", "received,inherited", "-o", "name", property])
    }

    /// The value of a property; `-` if it is not set.
    pub fn get(&self, name: &str, property: &str) -> Result<String> {
        Ok(self.run(&["get", "-H", "-o", "value", property, name])?.trim().to_owned())
    }

    /// The values of numeric properties. Sizes are in bytes.
    pub fn numbers<const N: usize>(&self, name: &str, properties: [&str; N]) -> Result<[u64; N]> {
        let property = properties.join(",");
        let lines = self.lines(&["get", "-Hp", "-o", "value", &property, name])?;
        let numbers: Vec<u64> = lines.iter().filter_map(|line| line.parse().ok()).collect();
        numbers.try_into().map_err(|_| StorageError::Property { property, dataset: name.to_owned() })
    }

    /// The space of a dataset.
    pub fn space(&self, dataset: &str) -> Result<Space> {
        let [free, used] = self.numbers(dataset, ["available", "used"])?;
        Ok(Space { free, total: free.saturating_add(used), ..Space::default() })
    }

    /// Sets a property.
    pub fn set(&self, name: &str, property: &str, value: &str) -> Result<()> {
        self.run(&["set", &format!("{property}={value}"), name]).map(drop)
    }

    /// Whether a volume directly below a dataset has no reserved space.
    pub fn has_sparse_volume(&self, dataset: &str) -> Result<bool> {
        Ok(self.volumes(dataset, ["refreservation"])?.iter().any(|[bytes]| matches!(&**bytes, "0" | "none")))
    }

    /// Creates a volume that has the property from the start. Call [`wait_for_device`] before opening it.
    ///
    /// It is sparse: with a reservation, a snapshot needs as much free space as the volume has data.
    pub fn create_volume(&self, name: &str, bytes: u64, property: Option<(&str, &str)>) -> Result<()> {
        self.create(&["create", "-s", "-o", NO_PARTITIONS, "-V", &bytes.to_string()], property, &[name])
    }

    /// Creates snapshots in one pool atomically. They have the property from the start.
    pub fn create_snapshots(&self, names: &[&str], property: Option<(&str, &str)>) -> Result<()> {
        self.create(&["snapshot"], property, names)
    }

    /// Creates a read-only volume with the data of a snapshot. It has the property from the start.
    pub fn create_clone(&self, snapshot: &str, name: &str, property: (&str, &str)) -> Result<()> {
        self.create(&["clone", "-o", "readonly=on", "-o", NO_PARTITIONS], Some(property), &[snapshot, name])
    }

    /// Destroys one snapshot, and nothing else.
    pub fn destroy_snapshot(&self, dataset: &str, name: &str) -> Result<()> {
        self.run(&["destroy", &format!("{dataset}@{name}")]).map(drop)
    }

    /// Destroys a dataset with its snapshots. Fails if one of them has a clone or a hold.
    pub fn destroy_recursively(&self, name: &str) -> Result<()> {
        self.run_when_closed(&["destroy", "-r", name])
    }

    /// Destroys a volume that has no snapshots.
    pub fn destroy(&self, name: &str) -> Result<()> {
        self.run_when_closed(&["destroy", name])
    }

    /// Renames a volume. Fails if the new name is taken. Call [`wait_for_device`] before opening it.
    pub fn rename(&self, name: &str, new: &str) -> Result<()> {
        self.run_when_closed(&["rename", name, new])
    }

    fn run_when_closed(&self, args: &[&str]) -> Result<()> {
        let udev = Deadline::after(UDEV_TIMEOUT);
        loop {
            match self.run(args) {
                // udev opens a volume to probe it right after the engine has closed it.
                Err(StorageError::Tool { reason, .. }) if reason.contains("is busy") && !udev.is_over() => {
                    std::thread::sleep(RETRY_INTERVAL);
                }
                result => return result.map(drop),
            }
        }
    }

    /// Restores the data of a snapshot. ZFS refuses while later snapshots exist.
    pub fn rollback(&self, dataset: &str, name: &str) -> Result<()> {
        self.run(&["rollback", &format!("{dataset}@{name}")]).map(drop)
    }

    fn create(&self, command: &[&str], property: Option<(&str, &str)>, names: &[&str]) -> Result<()> {
        let property = property.map(|(name, value)| format!("{name}={value}"));
        let option: Vec<&str> = property.iter().flat_map(|property| ["-o", property]).collect();
        self.run(&[command, &option, names].concat()).map(drop)
    }

    fn lines(&self, args: &[&str]) -> Result<Vec<String>> {
        Ok(self.run(args)?.lines().map(|line| line.trim().to_owned()).collect())
    }

    fn run(&self, args: &[&str]) -> Result<String> {
        tool::checked("zfs", args, tool::run("zfs", args, self.deadline.step(COMMAND_TIMEOUT))?)
    }
}

/// The pool of a dataset.
pub fn pool_of(dataset: &str) -> &str {
    dataset.split('/').next().unwrap_or(dataset)
}

/// Waits for the link to a volume, which udev creates some time after `zfs create` has returned.
pub fn wait_for_device(volume: &str) -> Result<()> {
    let (link, udev) = (Path::new(VOLUMES).join(volume), Deadline::after(UDEV_TIMEOUT));
    while !link.exists() {
        if udev.is_over() {
            return Err(StorageError::Udev { link, timeout: UDEV_TIMEOUT });
        }
        udev.sleep(RETRY_INTERVAL);
    }
    Ok(())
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
}
