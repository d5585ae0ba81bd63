//! Keeps LVM from reading DRBD devices. Reading one whose I/O is frozen, or whose resync waits for this very handler,
//! would never end.
//!
//! LVM knows a device by the names of udev. `/dev/drbdN` of the bundled engine is made without udev and lies on a loop
//! or nbd device, so LVM is kept from that one as well. If LVM uses a devices file, it ignores its filter and reads
//! what the file lists. If a DRBD device is in that list, the other devices of the list become the filter.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Largest devices file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Names of DRBD's devices as udev knows them, besides `/dev/drbdN`.
pub fn behind_drbd(dev: &Path, sys: &Path) -> Vec<String> {
    let mut names: Vec<String> = std::fs::read_dir(dev)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| {
            let name = entry.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix("drbd"));
            number.is_some_and(|n| !n.is_empty() && n.bytes().all(|byte| byte.is_ascii_digit()))
        })
        .filter_map(|entry| {
            let number = std::fs::metadata(entry.path()).ok()?.rdev();
            let (major, minor) = (nix::sys::stat::major(number), nix::sys::stat::minor(number));
            let device = std::fs::read_link(sys.join(format!("dev/block/{major}:{minor}"))).ok()?;
            Some(device.file_name()?.to_str()?.to_owned())
        })
        .filter(|name| !name.starts_with("drbd"))
        .map(|name| format!("/dev/{name}"))
        .collect();
    names.sort();
    names.dedup();
    names
}

/// The devices that a devices file lists (lvmdevices(8)); `None` without such a file.
pub fn listed(file: &Path) -> Option<Vec<String>> {
    let text = palisade_os::file::read_text(file, FILE_BYTES_MAX)?;
    let name = |line: &str| {
        let mut words = line.split_whitespace();
        words.find_map(|word| word.strip_prefix("DEVNAME=")).map(str::to_owned)
    };
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    Some(lines.filter_map(name).filter(|name| name.starts_with('/')).collect())
}

/// The setting for `--config`, empty if none is needed. `own` is the administrator's filter as lvmconfig prints it,
/// `behind` the result of [`behind_drbd`], and `listed` the devices file, if one is in use.
pub fn setting(own: &str, behind: &[String], listed: Option<&[String]>) -> String {
    let mut all = vec!["\"r|^/dev/drbd.*|\"".to_owned()];
    all.extend(behind.iter().map(|name| format!("\"r|^{}$|\"", pattern(name))));
    let Some(listed) = listed else {
        let own = own.trim().strip_prefix("filter=").unwrap_or_default().trim();
        let own = own.strip_prefix('[').and_then(|o| o.strip_suffix(']')).unwrap_or(own);
        if !own.is_empty() {
            all.push(own.to_owned());
        }
        return format!("devices {{ filter=[{}] }}", all.join(","));
    };
    let is_ours = |name: &&String| name.starts_with("/dev/drbd") || behind.contains(name);
    if !listed.iter().any(|name| is_ours(&name)) {
        return String::new();
    }
    all.extend(listed.iter().filter(|name| !is_ours(name)).map(|name| format!("\"a|^{}$|\"", pattern(name))));
    all.push("\"r|.*|\"".to_owned());
    format!("devices {{ use_devicesfile=0 filter=[{}] }}", all.join(","))
}

/// A name as a regular expression of LVM. Characters with a meaning there become dots.
fn pattern(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() || "/_-".contains(c) { c } else { '.' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn weakness_5_4_every_command_keeps_away_from_drbd_devices() {
        assert_eq!(setting("", &[], None), "devices { filter=[\"r|^/dev/drbd.*|\"] }");
        assert_eq!(
            setting("filter=[\"a|/dev/sd.*|\",\"r|.*|\"]\n", &[], None),
            "devices { filter=[\"r|^/dev/drbd.*|\",\"a|/dev/sd.*|\",\"r|.*|\"] }"
        );
        assert_eq!(
            setting("filter=\"a|.*|\"", &strings(&["/dev/loop3", "/dev/nbd0"]), None),
            "devices { filter=[\"r|^/dev/drbd.*|\",\"r|^/dev/loop3$|\",\"r|^/dev/nbd0$|\",\"a|.*|\"] }"
        );
    }

    #[test]
    fn a_devices_file_with_a_drbd_device_becomes_a_filter() {
        let behind = strings(&["/dev/loop3"]);
        let plain = strings(&["/dev/sda2", "/dev/mapper/mpath.a"]);
        assert_eq!(setting("", &behind, Some(&plain)), "", "LVM reads the listed devices alone");
        for ours in ["/dev/drbd7", "/dev/loop3"] {
            let listed = [plain.clone(), strings(&[ours])].concat();
            assert_eq!(
                setting("", &behind, Some(&listed)),
                "devices { use_devicesfile=0 filter=[\"r|^/dev/drbd.*|\",\"r|^/dev/loop3$|\",\"a|^/dev/sda2$|\",\
                 \"a|^/dev/mapper/mpath.a$|\",\"r|.*|\"] }",
                "{ours}"
            );
        }
    }

    #[test]
    fn a_devices_file_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("system.devices");
        assert_eq!(listed(&file), None);
        let text = "# LVM uses devices listed in this file.\n# Created by LVM command vgcreate pid 1\nVERSION=1.1.2\n\
                    IDTYPE=sys_wwid IDNAME=t10.ATA DEVNAME=/dev/sda2 PVID=abc PART=2\n\
                    IDTYPE=devname IDNAME=/dev/drbd7 DEVNAME=/dev/drbd7 PVID=def\n\
                    IDTYPE=devname IDNAME=x DEVNAME=. PVID=ghi\n";
        std::fs::write(&file, text).unwrap();
        assert_eq!(listed(&file).unwrap(), ["/dev/sda2", "/dev/drbd7"]);
    }

    /// Needs root, as everything with device nodes.
    #[test]
    fn the_device_below_a_node_of_the_engine_is_found() {
        use nix::sys::stat::{Mode, SFlag, makedev, mknod};
        let dir = tempfile::tempdir().unwrap();
        let (dev, sys) = (dir.path().join("dev"), dir.path().join("sys"));
        std::fs::create_dir_all(sys.join("dev/block")).unwrap();
        std::fs::create_dir(&dev).unwrap();
        for (name, major, minor) in [("drbd0", 7, 3), ("drbd1", 147, 1), ("drbd_x", 7, 4), ("sda", 8, 0)] {
            mknod(&dev.join(name), SFlag::S_IFBLK, Mode::S_IRUSR, makedev(major, minor))
                .expect("this test needs root with CAP_MKNOD, to create device nodes");
        }
        for (number, name) in [("7:3", "loop3"), ("147:1", "drbd1"), ("7:4", "loop4"), ("8:0", "sda")] {
            let device = format!("../../devices/virtual/block/{name}");
            std::os::unix::fs::symlink(device, sys.join("dev/block").join(number)).unwrap();
        }
        assert_eq!(behind_drbd(&dev, &sys), ["/dev/loop3"]);
    }
}
