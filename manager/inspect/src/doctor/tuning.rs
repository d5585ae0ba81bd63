//! The host settings that affect the speed of replication, each with the command that changes it.
//!
//! The defaults work, so a setting is advice only if it defeats something, and never a warning.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};
use palisade_conf::view::HostView;
use palisade_os::human;

use super::report::Finding;
use crate::host::{links, pools};

/// LVM on LUKS on RAID has three layers.
const LAYERS_MAX: u32 = 16;

/// Devices without hardware of their own, whose settings mean nothing.
const VIRTUAL: [&str; 8] = ["loop", "zd", "nbd", "ublk", "drbd", "ram", "zram", "dm-"];

const JUMBO_MTU: usize = 9000;

/// Enough for 1 Gbit/s with a round trip of 100 ms.
const LARGE_BUFFER: u64 = 16 << 20;

pub fn look(views: &[HostView], findings: &mut Vec<Finding>) {
    let backing = pools::disks(views).into_iter().filter_map(|(_, path)| in_sysfs(&path));
    let disks: BTreeSet<PathBuf> = backing.flat_map(|device| disks_below(&device, LAYERS_MAX)).collect();
    for disk in &disks {
        findings.extend(scheduler(disk).into_iter().chain(write_cache(disk)));
    }
    findings.extend(links::interfaces(views).into_iter().map(|(interface, bytes)| mtu(&interface, bytes)));
    if views.iter().any(|view| !view.peers.is_empty()) {
        let sysctls = Path::new("/proc/sys/net");
        findings.extend(automatic_buffers(sysctls));
        // Kernel DRBD sets its buffers directly.
        if !palisade_control::Kernel::loaded() {
            for (option, limit) in [("sndbuf-size", "wmem_max"), ("rcvbuf-size", "rmem_max")] {
                findings.extend(fixed_buffer(sysctls, option, limit, largest(views, option)));
            }
        }
    }
}

/// The directory of a block device, or of the one that holds a file.
fn in_sysfs(path: &Path) -> Option<PathBuf> {
    let found = fs::metadata(path).ok()?;
    let number = if found.file_type().is_block_device() { found.rdev() } else { found.dev() };
    Some(format!("/sys/dev/block/{}:{}", major(number), minor(number)).into())
}

/// The whole disks at the bottom of a stack of partitions, device-mapper and RAID.
fn disks_below(device: &Path, layers: u32) -> Vec<PathBuf> {
    let Ok(mut device) = fs::canonicalize(device) else { return Vec::new() };
    if device.join("partition").exists() {
        device.pop();
    }
    let lower: Vec<_> = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten().collect();
    match layers.checked_sub(1) {
        Some(left) if !lower.is_empty() => {
            lower.iter().flat_map(|one| disks_below(&one.path(), left)).collect()
        }
        _ if VIRTUAL.iter().any(|prefix| name(&device).starts_with(prefix)) => Vec::new(),
        _ => vec![device],
    }
}

fn name(disk: &Path) -> String {
    disk.file_name().unwrap_or_default().display().to_string()
}

fn setting(directory: &Path, file: &str) -> Option<String> {
    Some(fs::read_to_string(directory.join(file)).ok()?.trim().to_owned())
}

fn scheduler(disk: &Path) -> Option<Finding> {
    let (name, choices) = (name(disk), setting(disk, "queue/scheduler")?);
    let active = choices.split_once('[')?.1.split_once(']')?.0;
    let set =
        |scheduler: &str, why: &str| format!("echo {scheduler} >/sys/block/{name}/queue/scheduler   # {why}");
    let text = format!("the I/O scheduler is {active}.");
    Some(match active {
        "bfq" => {
            Finding::advice("scheduler", &name, text + " It trades latency for fairness between processes.")
                .remedy(set("mq-deadline", "make it permanent with a udev rule"))
        }
        "mq-deadline" => {
            Finding::good("scheduler", &name, text).remedy(set("none", "optional, for a fast SSD"))
        }
        _ => Finding::good("scheduler", &name, text)
            .remedy(set("mq-deadline", "optional, for a rotating disk")),
    })
}

/// Writing to `queue/write_cache` would only stop the flushes and leave the cache on, so that is never the command.
fn write_cache(disk: &Path) -> Option<Finding> {
    let (name, is_on) = (name(disk), setting(disk, "queue/write_cache")? == "write back");
    let command = if disk.join("cache_type").exists() {
        format!("echo 'write {}' >/sys/block/{name}/cache_type", if is_on { "through" } else { "back" })
    } else if name.starts_with("nvme") {
        format!("nvme set-feature /dev/{name} --feature-id=6 --value={}", u8::from(!is_on))
    } else {
        format!("sdparm --{}=WCE --save /dev/{name}", if is_on { "clear" } else { "set" })
    };
    let (text, why) = if is_on {
        ("the volatile write cache is on, so 'disk-flushes' and 'md-flushes' must stay on.", "turns it off")
    } else {
        ("the disk reports no volatile write cache.", "turns it on, if it has one")
    };
    Some(Finding::good("write-cache", &name, text).remedy(format!("{command}   # optional: {why}")))
}

fn mtu(interface: &str, bytes: usize) -> Finding {
    let (other, why) = if bytes < JUMBO_MTU {
        (JUMBO_MTU, "optional, and only if every node and switch has jumbo frames")
    } else {
        (1500, "only if a node or a switch lacks jumbo frames")
    };
    Finding::good("mtu", interface, format!("the MTU is {bytes}."))
        .remedy(format!("ip link set {interface} mtu {other}   # {why}"))
}

fn automatic_buffers(sysctls: &Path) -> Option<Finding> {
    let range = |name: &str| {
        let text = setting(&sysctls.join("ipv4"), name)?;
        <[u64; 3]>::try_from(text.split_whitespace().flat_map(str::parse).collect::<Vec<_>>()).ok()
    };
    let (send, receive) = (range("tcp_wmem")?, range("tcp_rmem")?);
    let text = format!(
        "TCP grows its buffers up to {} for sending, and {} for receiving.",
        human::size(send[2]),
        human::size(receive[2])
    );
    let larger = |[least, default, most]: [u64; 3]| format!("'{least} {default} {}'", most.max(LARGE_BUFFER));
    Some(Finding::good("socket-buffers", "", text).remedy(format!(
        "sysctl -w net.ipv4.tcp_wmem={} net.ipv4.tcp_rmem={}   # optional, for a fast link with a long round trip",
        larger(send),
        larger(receive)
    )))
}

/// The largest value of a `net` option; 0 if none is set.
fn largest(views: &[HostView], option: &str) -> u64 {
    let peers = views.iter().flat_map(|view| &view.peers);
    peers
        .filter_map(|peer| peer.net.get(option)?.canonical().ok()?.to_string().parse().ok())
        .max()
        .unwrap_or(0)
}

/// The kernel silently reduces a size that a process asks for.
fn fixed_buffer(sysctls: &Path, option: &str, limit: &str, wanted: u64) -> Option<Finding> {
    let most = setting(&sysctls.join("core"), limit)?.parse().ok().filter(|most| *most < wanted)?;
    let text = format!(
        "'{option}' is {}, but net.core.{limit} limits it to {}.",
        human::size(wanted),
        human::size(most)
    );
    let remedy =
        format!("sysctl -w net.core.{limit}={wanted}   # then reconnect; make it permanent in /etc/sysctl.d");
    Some(Finding::advice("socket-buffers", "", text).remedy(remedy))
}

#[cfg(test)]
mod tests {
    use super::super::report::{status, text};
    use super::*;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, contents) in files {
            fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            fs::write(root.path().join(path), format!("{contents}\n")).unwrap();
        }
        root
    }

    #[test]
    fn the_disks_are_found_below_partitions_and_layers() {
        let root = tree(&[("sda/sda2/partition", "2"), ("nvme0n1/size", "1"), ("loop0/size", "1")]);
        let at = |path: &str| root.path().canonicalize().unwrap().join(path);
        for (upper, lower) in [("dm-1", "md0"), ("md0", "sda/sda2"), ("md0", "nvme0n1"), ("md0", "loop0")] {
            fs::create_dir_all(at(upper).join("slaves")).unwrap();
            std::os::unix::fs::symlink(at(lower), at(upper).join("slaves").join(name(&at(lower)))).unwrap();
        }
        assert_eq!(
            BTreeSet::from_iter(disks_below(&at("dm-1"), LAYERS_MAX)),
            [at("nvme0n1"), at("sda")].into()
        );
    }

    #[test]
    fn a_default_host_gets_commands_and_no_advice() {
        let root = tree(&[
            ("sda/queue/scheduler", "none [mq-deadline]"),
            ("sda/queue/write_cache", "write back"),
            ("ipv4/tcp_wmem", "4096\t16384\t4194304"),
            ("ipv4/tcp_rmem", "4096\t131072\t33554432"),
            ("core/wmem_max", "212992"),
        ]);
        let (sysctls, disk) = (root.path(), root.path().join("sda"));
        let unset = fixed_buffer(sysctls, "sndbuf-size", "wmem_max", 0);
        let all = [
            scheduler(&disk),
            write_cache(&disk),
            Some(mtu("eth1", 1500)),
            automatic_buffers(sysctls),
            unset,
        ];
        let printed = text(&all.into_iter().flatten().collect::<Vec<_>>());
        for expected in [
            "> echo none >/sys/block/sda/queue/scheduler ",
            "> sdparm --clear=WCE --save /dev/sda ",
            "> ip link set eth1 mtu 9000 ",
            "tcp_wmem='4096 16384 16777216' net.ipv4.tcp_rmem='4096 131072 33554432' ",
            "errors: 0, warnings: 0, advice: 0",
        ] {
            assert!(printed.contains(expected), "{printed}");
        }
    }

    #[test]
    fn a_setting_that_hurts_is_advice() {
        let root = tree(&[("sda/queue/scheduler", "mq-deadline [bfq] none"), ("core/wmem_max", "212992")]);
        let found = [
            scheduler(&root.path().join("sda")),
            fixed_buffer(root.path(), "sndbuf-size", "wmem_max", 2 << 20),
        ];
        let found = found.map(Option::unwrap);
        assert!(text(&found).contains("net.core.wmem_max=2097152") && text(&found).ends_with("advice: 2\n"));
        assert_eq!(status(&found), 0);
    }
}
