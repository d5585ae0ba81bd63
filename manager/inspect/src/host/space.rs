//! File systems that are full, read-only or shut down: those on the volumes, and those with the state of the node.
//! Also the state of a service that is not on its volume.

use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use palisade_control::{ResourceStatus, Role};
use palisade_node::example::shell_word;
use palisade_node::filesystem::{self, FULL_BYTES, usage};
use palisade_node::service::in_cluster::Service;
use palisade_node::service::outside;
use palisade_os::human;
use palisade_os::mounts::{self, Mount};

use crate::problem::{Level, Problem, problem};

pub const FULL: &str = "file system is full; see 'palisade volume grow'";
pub const READ_ONLY: &str = "file system is read-only";
pub const SHUT_DOWN: &str = "file system has shut down";
pub const ALMOST_FULL: &str = "file system is almost full; see 'palisade volume grow'";
pub const OUTSIDE: &str = "data outside the volume";
const WARNING_PERCENT: u64 = 95;
const STATE_DIRECTORIES: [&str; 2] = ["/var/lib/palisade", "/var/lib/pacemaker"];

pub fn of_volumes(running: &[&ResourceStatus]) -> Vec<Problem> {
    let services = std::cell::LazyCell::new(|| super::cib().as_ref().map_or_default(Service::all));
    let of = |name: &str, Mount { mount_point, writable, .. }: Mount| {
        let at = mount_point.display();
        if !writable {
            // Any other volume may have been mounted that way on purpose.
            let text = format!("{at} is read-only, but its service has to write there.");
            let remedy = vec![format!("palisade service restart {name}")];
            return services
                .iter()
                .any(|one| one.name == name)
                .then(|| problem(Level::Bad, name, READ_ONLY, text, remedy));
        }
        let (free, percent) = usage(&mount_point).filter(|(_, percent)| *percent >= WARNING_PERCENT)?;
        let (level, short) = if free < FULL_BYTES { (Level::Bad, FULL) } else { (Level::Weak, ALMOST_FULL) };
        let text = format!("{at} is {percent} % full ({} free).", human::size(free));
        Some(problem(level, name, short, text, vec![format!("palisade volume grow {name} SIZE")]))
    };
    let dead = |name: &str, at: PathBuf| {
        let at = at.to_string_lossy();
        let text = format!("The file system at {at} has shut down after an error; see 'journalctl -k'.");
        let remedy = match services.iter().any(|one| one.name == name) {
            true => format!("palisade service restart {name}"),
            false => format!("umount {}   # then mount it again", shell_word(&at)),
        };
        problem(Level::Bad, name, SHUT_DOWN, text, vec![remedy])
    };
    let primaries = running.iter().filter(|state| state.role == Role::Primary);
    let devices = primaries.flat_map(|state| state.devices.iter().map(move |device| (state, device.minor)));
    let mut problems = Vec::new();
    for (state, minor) in devices {
        let (name, device) = (&state.name, PathBuf::from(format!("/dev/drbd{minor}")));
        if let Some(at) = filesystem::dead_mount(&device, || state.suspended()) {
            problems.push(dead(name, at));
        } else if let Some(mount) = filesystem::mounts(&device).into_iter().flatten().next() {
            problems.extend((!state.suspended()).then(|| data_outside(name, &mount.mount_point)).flatten());
            problems.extend(of(name, mount));
        }
    }
    problems
}

fn data_outside(name: &str, root: &Path) -> Option<Problem> {
    let outside::Part { what, remedy } = outside::left_behind(root)?;
    let text = format!("A failover would lose state: {what}. To fix that, {remedy}.");
    Some(problem(Level::Bad, name, OUTSIDE, text, Vec::new()))
}

/// One problem at most, because the directories usually share a file system.
pub fn of_node() -> Option<Problem> {
    let is_immutable = |path: &str| access(path, AccessFlags::W_OK) == Err(Errno::EPERM);
    STATE_DIRECTORIES.into_iter().find_map(|path| {
        let (state, remedy) = match usage(path.as_ref()) {
            _ if mounts::is_read_only(path.as_ref()) || is_immutable(path) => {
                ("read-only", "journalctl -k -e   # shows whether an error has stopped it".to_owned())
            }
            Some((..FULL_BYTES, _)) => ("full", format!("df {path}")),
            _ => return None,
        };
        let text = format!("The file system of {path} is {state}, so this node cannot store changes.");
        Some(problem(Level::Weak, "system disk", &format!("system disk is {state}"), text, vec![remedy]))
    })
}
