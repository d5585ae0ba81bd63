//! This node: the engine, how it does its I/O, what carries its devices, and the clock.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use nix::sys::socket::{getsockopt, sockopt};
use nix::sys::stat::{major, minor};
use nix::sys::statvfs::statvfs;
use palisade_control::{Client, ResourceStatus};
use palisade_volume::engines;

use super::STATUS_TIMEOUT;
use super::report::Finding;

/// Major numbers of the devices that can carry `/dev/drbdN`.
const MAJOR_LOOP: u64 = 7;
const MAJOR_NBD: u64 = 43;
pub const MAJOR_DRBD: u64 = 147;
/// Of all disks whose driver has no number of its own, and of partitions.
const MAJOR_SHARED: u64 = 259;

pub fn look(running: &[ResourceStatus], findings: &mut Vec<Finding>) {
    program(findings);
    let mut rings = false;
    for resource in running {
        rings |= engine(&resource.name, findings);
        let is_bundled = Client::connect(&resource.name, STATUS_TIMEOUT).is_ok();
        for device in &resource.devices {
            carrier(&format!("{}/{}", resource.name, device.volume), device.minor, is_bundled, findings);
        }
    }
    if !rings {
        let setting = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
        findings.extend(ring_setting(setting.trim()));
    }
    if running.iter().all(|resource| resource.devices.is_empty()) {
        findings.push(front_ends(Path::new("/")));
    }
    findings.extend(state_directory().filter(|_| !running.is_empty()));
    clock(findings);
}

/// An engine notices this only when it has to vote, which is during a failure.
fn state_directory() -> Option<Finding> {
    let directory = palisade_metadata::note::state_directory(None);
    let (path, file_system) = directory.ancestors().find_map(|path| Some((path, statvfs(path).ok()?)))?;
    let (fault, remedy) = if palisade_os::mounts::is_read_only(path) {
        ("read-only", "remount its file system read-write")
    } else if file_system.blocks() > 0 && file_system.blocks_free() == 0 {
        ("full", "free some space on its file system")
    } else {
        return None;
    };
    let text =
        format!("{} is {fault}, so this node may be unable to vote without a disk.", directory.display());
    Some(Finding::warning("engine", "", text).remedy(remedy))
}

fn program(findings: &mut Vec<Finding>) {
    findings.push(match palisade_os::program::ENGINE.find().ok() {
        Some(path) => Finding::good("engine", "", format!("{} is installed.", path.display())),
        None if palisade_control::Kernel::loaded() => {
            Finding::good("engine", "", "the DRBD kernel module is loaded, and palisaded is not installed.")
        }
        None => {
            let text = "cannot find palisaded next to this executable or in PATH.";
            Finding::error("engine", "", text).remedy("install the 'palisade' package, or set PALISADED")
        }
    });
}

/// Looks at a running engine of our own; says whether it has an io_uring.
fn engine(resource: &str, findings: &mut Vec<Finding>) -> bool {
    let Ok(client) = Client::connect(resource, STATUS_TIMEOUT) else { return false };
    if engines::old::version_if_old(resource).is_some() {
        let text = "the running engine is out of date: a different palisaded was installed after it started.";
        let remedy = format!(
            "palisade drbdadm down {resource} && palisade drbdadm up {resource}   # when downtime is \
             acceptable"
        );
        findings.push(Finding::advice("engine", resource, text).remedy(remedy));
    }
    let Ok(peer) = getsockopt(&client, sockopt::PeerCredentials) else { return false };
    let Ok(files) = fs::read_dir(format!("/proc/{}/fd", peer.pid())) else { return false };
    let is_ring = |path: &Path| path.to_string_lossy().contains("io_uring");
    let has = files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|to| is_ring(&to)));
    if !has {
        let text = "the engine is not using io_uring, which reduces performance.";
        findings.push(Finding::advice("io_uring", resource, text).remedy(ALLOW_RINGS));
    }
    has
}

const ALLOW_RINGS: &str = "sysctl -w kernel.io_uring_disabled=0   # before the resource is started";

fn ring_setting(value: &str) -> Option<Finding> {
    let text = "io_uring is disabled on this node. Engines still work, but are slower.";
    (value == "2").then(|| Finding::advice("io_uring", "", text).remedy(ALLOW_RINGS))
}

/// Says what carries a device node, and why if there is something better.
fn carrier(volume: &str, minor: u32, is_bundled: bool, findings: &mut Vec<Finding>) {
    let path = format!("/dev/drbd{minor}");
    let kind = fs::metadata(&path).ok().filter(|node| node.file_type().is_block_device());
    findings.push(match kind.map(|node| major(node.rdev())) {
        // The bundled engine's node has the kernel's numbers while there is no device behind it.
        Some(MAJOR_DRBD) if is_bundled => {
            Finding::good("device", volume, format!("{path} is a placeholder until this node is promoted."))
        }
        Some(MAJOR_DRBD) => Finding::good("device", volume, format!("{path} is the kernel's DRBD.")),
        Some(MAJOR_NBD) => {
            let text = format!("{path} is backed by the nbd driver.");
            match ublk_setting(Path::new("/"), &palisade_os::kernel::release()) {
                Some(setting) => {
                    Finding::advice("device", volume, text + " This kernel has ublk, which is faster.")
                        .remedy(setting)
                }
                None => Finding::good("device", volume, text),
            }
        }
        Some(MAJOR_SHARED) if is_ublk(&path) => {
            Finding::good("device", volume, format!("{path} is backed by the ublk driver."))
        }
        Some(MAJOR_LOOP) => {
            let text = format!("{path} is backed by FUSE and a loop device because nbd was not available.");
            Finding::advice("device", volume, text).remedy("modprobe nbd   # before the resource is started")
        }
        Some(other) => {
            Finding::error("device", volume, format!("{path} belongs to another driver (major {other})."))
        }
        None => {
            let text = format!("{path} does not exist yet. It is created once UpToDate data is reachable.");
            Finding::advice("device", volume, text)
        }
    });
}

/// What would make an engine choose ublk at its next start.
fn ublk_setting(root: &Path, release: &str) -> Option<String> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let modules = read(&format!("lib/modules/{release}/modules.order"));
    let version = palisade_os::kernel::version(release);
    let select = "systemctl edit palisaded@   # add Environment=PALISADE_DEVICE=ublk; \
                  a device then cannot grow while in use";
    let settings = [
        (read("proc/sys/kernel/io_uring_disabled").trim() == "2")
            .then_some("sysctl kernel.io_uring_disabled=1"),
        (version < [6, 16, 0]).then_some(select),
    ];
    let text = settings.into_iter().flatten().collect::<Vec<_>>().join("\n");
    (modules.contains("/ublk_drv.") && version >= [6, 6, 0] && !text.is_empty()).then_some(text)
}

/// Whether a node leads to a disk of the kernel's ublk driver.
fn is_ublk(path: &str) -> bool {
    let Ok(node) = fs::metadata(path) else { return false };
    let disk = format!("/sys/dev/block/{}:{}", major(node.rdev()), minor(node.rdev()));
    fs::read_link(disk).is_ok_and(|disk| disk.to_string_lossy().contains("/ublkb"))
}

/// Whether a device could be made, where none is yet.
fn front_ends(root: &Path) -> Finding {
    let there = |path: &str| root.join(path).exists();
    if ["sys/module/ublk_drv", "sys/module/nbd", "sys/module/drbd"].into_iter().any(there) {
        return Finding::good("device", "", "the kernel has a driver for /dev/drbdN.");
    }
    if there("dev/fuse") && there("dev/loop-control") {
        let text =
            "nbd is not loaded. The engine will try to load it, and falls back to FUSE and a loop device.";
        return Finding::good("device", "", text);
    }
    let text = "this kernel supports neither nbd nor FUSE with loop devices; cannot create /dev/drbdN.";
    Finding::error("device", "", text).remedy("modprobe nbd   # or: modprobe -a fuse loop")
}

fn clock(findings: &mut Vec<Finding>) {
    if super::clock::is_synchronised() == Some(false) {
        let text = "the clock is not synchronised, so logs cannot be correlated across nodes.";
        let remedy = "systemctl enable --now chrony   # or systemd-timesyncd";
        findings.push(Finding::advice("clock", "", text).remedy(remedy));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ublk_is_advised_only_where_a_setting_selects_it() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let advice = |release| {
            write(&format!("lib/modules/{release}/modules.order"), "kernel/drivers/block/ublk_drv.ko\n");
            ublk_setting(root.path(), release)
        };
        assert_eq!(ublk_setting(root.path(), "6.12.1"), None);
        assert_eq!((advice("6.1.0-40-amd64"), advice("7.3-amd64")), (None, None));
        assert!(advice("6.12.48+deb13-amd64").unwrap().contains("PALISADE_DEVICE=ublk"));
        write("proc/sys/kernel/io_uring_disabled", "2\n");
        assert_eq!(advice("7.3-amd64").unwrap(), "sysctl kernel.io_uring_disabled=1");
    }

    #[test]
    fn front_ends_are_told_from_what_is_there() {
        let root = tempfile::tempdir().unwrap();
        let make = |path: &str| fs::create_dir_all(root.path().join(path)).unwrap();
        let none = front_ends(root.path());
        assert!(format!("{none:?}").contains("neither nbd"), "{none:?}");
        make("dev/fuse");
        make("dev/loop-control");
        let fuse = front_ends(root.path());
        assert!(format!("{fuse:?}").contains("FUSE and a loop device"), "{fuse:?}");
        make("sys/module/nbd");
        let nbd = front_ends(root.path());
        assert!(format!("{nbd:?}").contains("the kernel has a driver for"), "{nbd:?}");
    }

    #[test]
    fn only_the_setting_that_stops_root_is_told() {
        assert!(ring_setting("2").is_some());
        for value in ["0", "1", ""] {
            assert_eq!(ring_setting(value), None, "{value}");
        }
    }
}
