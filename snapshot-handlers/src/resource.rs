//! The resource: its volumes, what state they are in, and which devices are behind them.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use palisade_control::{Backend, DeviceStatus, DiskState, ResourceStatus, all_status};
use palisade_pacemaker::Environment;

use crate::Deadline;
use crate::decide::VolumeNow;

/// Longest time for one answer about the state.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Block devices of the kernel's DRBD.
const DRBD_MAJOR: u64 = 147;

/// What the handler was called for.
#[derive(Debug)]
pub struct Invocation {
    /// Resource name.
    pub resource: String,
    volumes: Vec<u16>,
    minors: Vec<u32>,
    /// Backing devices in the order of the volumes.
    disks: Vec<String>,
}

impl Invocation {
    /// Reads it from the environment.
    pub fn of(env: &Environment) -> Result<Self> {
        let unset = |name| anyhow!("{name} is not set; this handler is called by the replication engine");
        let resource = env.resource().ok_or_else(|| unset("DRBD_RESOURCE"))?.to_owned();
        let disks = env.engine_variable("DRBD_LL_DISK").ok_or_else(|| unset("DRBD_LL_DISK"))?;
        Ok(Self {
            resource,
            volumes: env.volumes(),
            minors: env.minors(),
            disks: disks.split_whitespace().map(str::to_owned).collect(),
        })
    }

    /// The volumes that the call is about. The engine may give numbers that no volume has; then it is about all.
    pub fn called(&self, resource: &Resource) -> Vec<u16> {
        let known = |v: &u16| resource.volumes.contains_key(v);
        let called: Vec<u16> = self.volumes.iter().copied().filter(known).collect();
        if !called.is_empty() {
            return called;
        }
        let by_minor = resource.volumes.iter().filter(|(_, v)| self.minors.contains(&v.minor));
        let called: Vec<u16> = by_minor.map(|(nr, _)| *nr).collect();
        if called.is_empty() { resource.volumes.keys().copied().collect() } else { called }
    }

    fn disk_of(&self, volume: u16) -> Option<&str> {
        let position = self.volumes.iter().position(|v| *v == volume)?;
        let disk = (self.disks.len() == self.volumes.len()).then(|| self.disks.get(position))??;
        Some(disk.as_str()).filter(|d| *d != "none")
    }
}

/// A volume with a disk.
#[derive(Debug, Clone)]
pub struct Volume {
    /// Device minor.
    pub minor: u32,
    /// State of the disk, and of the replication.
    pub now: VolumeNow,
    /// KiB that a resync will overwrite.
    pub out_of_sync_kib: u64,
    told: Option<String>,
}

/// The resource as the engine shows it.
#[derive(Debug)]
pub struct Resource {
    /// Who serves it.
    pub backend: Backend,
    /// Whether it is configured at all.
    pub status: Option<ResourceStatus>,
    /// Volumes with a disk.
    pub volumes: BTreeMap<u16, Volume>,
    name: String,
}

impl Resource {
    /// Asks the engine.
    pub fn look(name: &str, deadline: Deadline) -> Result<Self> {
        let backend = Backend::of(name, deadline.step(QUERY_TIMEOUT))?;
        let status = backend.status(name, deadline.step(QUERY_TIMEOUT))?;
        let volumes = status.as_ref().map_or_default(volumes);
        Ok(Self { backend, status, volumes, name: name.to_owned() })
    }

    /// Disk states.
    pub fn disks(&self) -> BTreeMap<u16, DiskState> {
        self.volumes.iter().map(|(nr, v)| (*nr, v.now.disk)).collect()
    }

    /// All that is known of the volumes' progress.
    pub fn now(&self) -> BTreeMap<u16, VolumeNow> {
        self.volumes.iter().map(|(nr, v)| (*nr, v.now.clone())).collect()
    }

    /// The device below a volume, and whether that is the device of another resource (a stacked one).
    pub fn backing(
        &self,
        volume: u16,
        invocation: &Invocation,
        deadline: Deadline,
    ) -> Result<(PathBuf, bool)> {
        let told = self.volumes.get(&volume).and_then(|v| v.told.clone());
        let device = match invocation.disk_of(volume).map(str::to_owned).or(told) {
            Some(device) => device,
            None => configured(&self.backend, &self.name, volume, deadline)?,
        };
        let device = PathBuf::from(device);
        let Some(minor) = drbd_minor(&device) else { return Ok((device, false)) };
        let lower = all_status(deadline.step(QUERY_TIMEOUT))?;
        let found = lower
            .iter()
            .find_map(|r| r.devices.iter().find(|d| d.minor == minor).map(|d| (r.name.clone(), d)));
        let (name, below) = found
            .with_context(|| format!("{} does not belong to any resource on this node", device.display()))?;
        let path = match &below.backing_dev {
            Some(path) => path.clone(),
            None => {
                let backend = Backend::of(&name, deadline.step(QUERY_TIMEOUT))?;
                configured(&backend, &name, below.volume, deadline)?
            }
        };
        Ok((PathBuf::from(path), true))
    }
}

fn configured(backend: &Backend, resource: &str, volume: u16, deadline: Deadline) -> Result<String> {
    let target = format!("{resource}/{volume}");
    let output = backend.drbdadm(&["sh-ll-dev", &target], deadline.step(QUERY_TIMEOUT))?;
    let device = output.stdout.trim();
    if output.code == 0 && device.starts_with('/') && !device.contains('\n') {
        return Ok(device.to_owned());
    }
    Err(anyhow!(
        "Cannot determine the backing device of {target}: 'drbdadm sh-ll-dev {target}' exited with status \
         {}: {} {}",
        output.code,
        device,
        output.stderr.trim()
    ))
}

/// The minor of a DRBD device, of either engine.
fn drbd_minor(device: &Path) -> Option<u32> {
    let named = |path: &Path| path.to_str()?.strip_prefix("/dev/drbd")?.parse().ok();
    let by_number = || {
        let meta = std::fs::metadata(device).ok()?;
        let major = nix::sys::stat::major(meta.rdev());
        let is_drbd = meta.file_type().is_block_device() && major == DRBD_MAJOR;
        is_drbd.then(|| u32::try_from(nix::sys::stat::minor(meta.rdev())).ok())?
    };
    named(device).or_else(by_number).or_else(|| named(&std::fs::read_link(device).ok()?))
}

fn volumes(status: &ResourceStatus) -> BTreeMap<u16, Volume> {
    let has_disk = |d: &&DeviceStatus| d.disk_state >= DiskState::Negotiating;
    status.devices.iter().filter(has_disk).map(|d| (d.volume, volume(status, d))).collect()
}

fn volume(status: &ResourceStatus, device: &DeviceStatus) -> Volume {
    let over = status.connections.iter().filter_map(|c| {
        let peer = c.peer_devices.iter().find(|p| p.volume == device.volume)?;
        Some((c.connection_state, peer))
    });
    let over: Vec<_> = over.collect();
    // Resyncs from several sources, one after the other, write into the same snapshot.
    let out_of_sync_kib = over.iter().map(|(_, p)| p.out_of_sync).fold(0, u64::saturating_add);
    Volume {
        minor: device.minor,
        now: VolumeNow {
            disk: device.disk_state,
            peers: over.iter().map(|(c, p)| (*c, p.replication_state)).collect(),
        },
        out_of_sync_kib,
        told: device.backing_dev.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invocation(variables: &[(&str, &str)]) -> Result<Invocation> {
        Invocation::of(&Environment::from_vars(variables.iter().copied()))
    }

    fn resource(volumes: &[u16]) -> Resource {
        let volume = |nr: &u16| {
            let now = VolumeNow { disk: DiskState::Outdated, peers: Vec::new() };
            (*nr, Volume { minor: 10 + u32::from(*nr), now, out_of_sync_kib: 0, told: None })
        };
        Resource {
            backend: Backend::Bundled,
            status: None,
            volumes: volumes.iter().map(volume).collect(),
            name: "r0".into(),
        }
    }

    #[test]
    fn weakness_5_1_lists_of_volumes_are_several_volumes() {
        let list = invocation(&[
            ("DRBD_RESOURCE", "r0"),
            ("DRBD_VOLUME", "0 1"),
            ("DRBD_MINOR", "10 11"),
            ("DRBD_LL_DISK", "/dev/vg/a /dev/vg/b"),
        ]);
        let list = list.unwrap();
        assert_eq!(list.called(&resource(&[0, 1, 2])), [0, 1]);
        assert_eq!((list.disk_of(1), list.disk_of(2)), (Some("/dev/vg/b"), None));
    }

    #[test]
    fn weakness_5_6_the_volume_is_found_by_whole_numbers() {
        let of = |volume, minor| {
            let variables = [
                ("DRBD_RESOURCE", "r0"),
                ("DRBD_LL_DISK", "/dev/vg/a"),
                ("DRBD_VOLUME", volume),
                ("DRBD_MINOR", minor),
            ];
            invocation(&variables).unwrap().called(&resource(&[0, 1, 10]))
        };
        assert_eq!(of("1", "11"), [1]);
        assert_eq!(of("10", "20"), [10]);
        // Numbers that no volume has: the minor decides, and without it the call is about all.
        assert_eq!(of("4294967295", "20"), [10]);
        assert_eq!(of("x", "1"), [0, 1, 10]);
    }

    #[test]
    fn what_is_missing_is_named() {
        let error = |variables| invocation(variables).unwrap_err().to_string();
        assert!(error(&[]).starts_with("DRBD_RESOURCE is not set"));
        assert!(error(&[("DRBD_RESOURCE", "r0")]).starts_with("DRBD_LL_DISK is not set"));
    }

    #[test]
    fn stacked_devices_are_recognised() {
        assert_eq!(drbd_minor(Path::new("/dev/drbd10")), Some(10));
        assert_eq!(drbd_minor(Path::new("/dev/null")), None);
        assert_eq!(drbd_minor(Path::new("/dev/vg/drbd10")), None);
    }
}
