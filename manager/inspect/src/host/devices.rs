//! Devices that are lost, and nbd devices that a signal to a writer could break.

use palisade_control::ResourceStatus;
use palisade_export::{DeviceFault, DeviceParams, device_faults};
use palisade_ui::text::listed;

use crate::problem::{Level, Problem, problem};

pub fn problems(running: &[&ResourceStatus]) -> Vec<Problem> {
    let devices = running.iter().flat_map(|state| &state.devices);
    let volumes: Vec<DeviceParams> = devices.map(|device| DeviceParams::new(device.minor, 0)).collect();
    let of = |(minor, fault)| {
        let state = running.iter().find(|state| state.devices.iter().any(|device| device.minor == minor))?;
        Some(describe(&state.name, minor, fault))
    };
    device_faults(&volumes).into_iter().filter_map(of).collect()
}

fn describe(name: &str, minor: u32, fault: DeviceFault) -> Problem {
    match fault {
        DeviceFault::Scheduler { number } => {
            let text = format!(
                "/dev/drbd{minor} (nbd{number}) has an I/O scheduler. Before Linux 6.14, a writer that receives signals \
                 can then break the device."
            );
            let remedy = vec![format!("echo none >/sys/block/nbd{number}/queue/scheduler")];
            problem(Level::Weak, name, "nbd has an I/O scheduler", text, remedy)
        }
        DeviceFault::Lost { users } => {
            let text = format!(
                "/dev/drbd{minor} was lost and recreated. The old device fails all I/O, and is still in use: {}. Mount \
                 the volume again, or restart those programs.",
                listed(users.iter().map(ToString::to_string))
            );
            let remedy = vec![format!("journalctl -u palisaded@{name}   # shows the cause")];
            problem(Level::Bad, name, "lost device is in use", text, remedy)
        }
    }
}
