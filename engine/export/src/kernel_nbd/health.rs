//! Faults of nbd devices that the engine's state does not show. It reads /sys and /proc, and never opens a device.

use super::{backend, device_number, numbers};
use crate::owner::label_of;
use crate::{DeviceParams, User, sys, users};
use std::collections::BTreeMap;
use std::fs;

/// What is wrong with the device `nbdN` of a volume.
#[derive(Debug, PartialEq, Eq)]
pub enum NbdFault {
    /// It has an I/O scheduler. Before Linux 6.14, a request whose transmission a signal interrupts is queued again, a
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
pub fn nbd_faults(volumes: &[DeviceParams]) -> Vec<(u32, NbdFault)> {
    let volumes = BTreeMap::from_iter(volumes.iter().map(|volume| (volume.label().to_string(), volume)));
    let of = |number| {
        let volume = volumes.get(label_of(&backend(number)?)?)?;
        Some((volume.minor, fault(number, volume)?))
    };
    numbers().filter_map(of).collect()
}

fn fault(number: u32, volume: &DeviceParams) -> Option<NbdFault> {
    let (dev, current) = (device_number(number).ok()?, sys::dev_number(&fs::metadata(volume.node()).ok()?));
    if dev == current {
        let schedulers = fs::read_to_string(format!("/sys/block/nbd{number}/queue/scheduler")).ok()?;
        let has_one = schedulers.contains('[') && !schedulers.contains("[none]");
        return has_one.then_some(NbdFault::Scheduler { number });
    }
    // While the first device is being created, the node is a placeholder without a device.
    fs::metadata(format!("/sys/dev/block/{current}")).ok()?;
    let users = users::users_of(dev).ok()?;
    (!users.is_empty()).then_some(NbdFault::Lost { users })
}
