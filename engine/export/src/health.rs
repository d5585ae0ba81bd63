//! Faults of nbd and loop devices that the engine's state does not show. It reads /sys and /proc, and never opens a device.

use crate::owner::label_of;
use crate::sys::DevNumber;
use crate::{DeviceParams, User, fuse, kernel_nbd, sys, users};
use std::collections::BTreeMap;
use std::fs;

/// What is wrong with a device of a volume.
#[derive(Debug, PartialEq, Eq)]
pub enum DeviceFault {
    /// An nbd device has an I/O scheduler. Before Linux 6.14, a request whose transmission a signal interrupts is queued again, a
    /// scheduler may give it another tag, and the kernel drops the connection at the reply.
    Scheduler {
        /// The N of `nbdN`.
        number: u32,
    },
    /// Another device has replaced it, but it is still in use.
    Lost {
        /// All their I/O fails.
        users: Vec<User>,
    },
}

/// The faults of these volumes, each with the minor.
#[must_use]
pub fn device_faults(volumes: &[DeviceParams]) -> Vec<(u32, DeviceFault)> {
    let volumes = BTreeMap::from_iter(volumes.iter().map(|volume| (volume.label().to_string(), volume)));
    let of = |(driver, number, label)| {
        let volume = volumes.get(&label)?;
        Some((volume.minor, fault(driver, number, volume)?))
    };
    labelled_devices().filter_map(of).collect()
}

/// The users of the device that a minor still has although its engine is dead.
#[must_use]
pub fn users_of_dead(minor: u32) -> Vec<User> {
    let volume = DeviceParams::new(minor, 0);
    // The number may belong to another device by now. A removed ublk device keeps it while it is in use.
    let is_ours = |dev: &DevNumber| {
        fs::metadata(format!("/sys/dev/block/{dev}")).is_err()
            || labelled_devices().any(|(driver, number, label)| {
                label == volume.label().to_string()
                    && DevNumber::of_disk(driver, number).is_ok_and(|found| found == *dev)
            })
    };
    let dev = sys::block_device_of(&volume.node()).filter(is_ours);
    dev.and_then(|dev| users::users_of(dev).ok()).unwrap_or_default()
}

/// The driver, number and label of each nbd and loop device that an engine has created.
fn labelled_devices() -> impl Iterator<Item = (&'static str, u32, String)> {
    let of = |driver, number, tag: Option<String>| Some((driver, number, label_of(&tag?)?.to_owned()));
    let loops =
        sys::disk_numbers("loop").filter_map(move |number| of("loop", number, fuse::backing_name(number)));
    sys::disk_numbers("nbd")
        .filter_map(move |number| of("nbd", number, kernel_nbd::backend(number)))
        .chain(loops)
}

fn fault(driver: &str, number: u32, volume: &DeviceParams) -> Option<DeviceFault> {
    let (dev, current) =
        (DevNumber::of_disk(driver, number).ok()?, sys::dev_number(&fs::metadata(volume.node()).ok()?));
    if dev == current {
        let schedulers = fs::read_to_string(format!("/sys/block/{driver}{number}/queue/scheduler")).ok()?;
        let has_one = driver == "nbd" && schedulers.contains('[') && !schedulers.contains("[none]");
        return has_one.then_some(DeviceFault::Scheduler { number });
    }
    // While the first device is being created, the node is a placeholder without a device.
    fs::metadata(format!("/sys/dev/block/{current}")).ok()?;
    let users = users::users_of(dev).ok()?;
    (!users.is_empty()).then_some(DeviceFault::Lost { users })
}
