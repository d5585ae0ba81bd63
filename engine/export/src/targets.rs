//! The kernel's storage targets, LIO and nvmet, as users of a device. They open it without a process, so only configfs shows them.

use crate::User;
use crate::sys::{DevNumber, block_device_of};
use std::fs;
use std::path::{Path, PathBuf};

const SYSFS: &str = "/sys";

/// A target that exports the device, a partition of it, or a device on top of it.
///
/// One among the `previous` users is checked first, because a node can have hundreds of exports and an engine for each.
pub(crate) fn target_of(dev: DevNumber, previous: &[User]) -> Option<User> {
    find(Path::new(SYSFS), dev, previous)
}

fn find(sysfs: &Path, dev: DevNumber, previous: &[User]) -> Option<User> {
    let known = previous.iter().filter_map(|user| match user {
        User::Target { object } => Some(object.clone()),
        _ => None,
    });
    let backstores = entries(&sysfs.join("kernel/config/target/core")).flat_map(|adapter| entries(&adapter));
    let namespaces = entries(&sysfs.join("kernel/config/nvmet/subsystems"))
        .flat_map(|subsystem| entries(&subsystem.join("namespaces")));
    let exports_it = |object: &PathBuf| {
        let exported = device_of_backstore(object).or_else(|| device_of_namespace(object));
        exported.is_some_and(|top| is_built_on(&sysfs.join(format!("dev/block/{top}")), dev))
    };
    known.chain(backstores).chain(namespaces).find(exports_it).map(|object| User::Target { object })
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// `info` has the numbers for as long as LIO holds the device. `udev_path` is only a label, which need not be set.
fn device_of_backstore(backstore: &Path) -> Option<DevNumber> {
    let info = fs::read_to_string(backstore.join("info")).ok()?;
    let number = |label: &str| info.split_once(label)?.1.split_whitespace().next()?.parse().ok();
    Some(DevNumber { major: number(" Major:")?, minor: number(" Minor:")? })
}

fn device_of_namespace(namespace: &Path) -> Option<DevNumber> {
    let read = |name| fs::read_to_string(namespace.join(name)).ok();
    read("enable").filter(|enabled| enabled.trim_end() == "1")?;
    block_device_of(Path::new(read("device_path")?.trim_end()))
}

/// Whether the writes to a device, given by its directory in sysfs, can reach `dev`.
fn is_built_on(device: &Path, dev: DevNumber) -> bool {
    fs::read_to_string(device.join("dev")).is_ok_and(|number| DevNumber::parse(&number) == Some(dev))
        || device.join("partition").exists() && is_built_on(&device.join(".."), dev)
        || entries(&device.join("slaves")).any(|lower| is_built_on(&lower, dev))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const VOLUME: DevNumber = DevNumber { major: 43, minor: 0 };

    /// The volume, a partition of it, a logical volume on that partition, and another disk.
    fn sysfs() -> tempfile::TempDir {
        let sysfs = tempfile::tempdir().unwrap();
        let at = |path: &str| sysfs.path().join(path);
        fs::create_dir_all(at("dev/block")).unwrap();
        for (name, number) in [("nbd0", "43:0"), ("nbd0/nbd0p1", "43:1"), ("dm-0", "253:0"), ("sda", "8:0")] {
            fs::create_dir_all(at(name).join("slaves")).unwrap();
            fs::write(at(name).join("dev"), format!("{number}\n")).unwrap();
            symlink(at(name), at("dev/block").join(number)).unwrap();
        }
        fs::write(at("nbd0/nbd0p1/partition"), "1\n").unwrap();
        symlink(at("nbd0/nbd0p1"), at("dm-0/slaves/nbd0p1")).unwrap();
        sysfs
    }

    #[test]
    fn a_backstore_uses_the_devices_below_it() {
        let sysfs = sysfs();
        let object = sysfs.path().join("kernel/config/target/core/iblock_0/san");
        fs::create_dir_all(&object).unwrap();
        let previous = [User::Target { object: object.clone() }];
        for (major, minor, uses) in
            [(43, 0, true), (43, 1, true), (253, 0, true), (8, 0, false), (0, 0, false)]
        {
            let info = format!("Status: ACTIVATED\n        Major: {major} Minor: {minor}  CLAIMED: IBLOCK\n");
            fs::write(object.join("info"), info).unwrap();
            for known in [&previous[..], &[]] {
                assert_eq!(find(sysfs.path(), VOLUME, known).as_ref(), uses.then_some(&previous[0]));
            }
        }
    }

    #[test]
    fn a_namespace_uses_its_device_while_it_is_enabled() {
        let sysfs = sysfs();
        let object = sysfs.path().join("kernel/config/nvmet/subsystems/nqn.example/namespaces/1");
        let node = sysfs.path().join("drbd0");
        fs::create_dir_all(&object).unwrap();
        crate::sys::make_block_node(&node, 0o600, VOLUME).unwrap();
        fs::write(object.join("device_path"), format!("{}\n", node.display())).unwrap();
        fs::write(object.join("enable"), "0\n").unwrap();
        assert_eq!(find(sysfs.path(), VOLUME, &[]), None);
        fs::write(object.join("enable"), "1\n").unwrap();
        assert_eq!(find(sysfs.path(), VOLUME, &[]), Some(User::Target { object }));
    }
}
