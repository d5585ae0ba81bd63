//! Whether LVM on this node is kept off what guests store on their volumes. The kernel knows the devices of the bundled
//! engine as `loopN`, `nbdN` and `ublkbN`, so a filter for `/dev/drbd` works only together with our udev rules.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use nix::sys::stat::{major, minor};
use palisade_conf::view::HostView;
use palisade_control::ResourceStatus;

use super::host::MAJOR_DRBD;
use super::report::Finding;
use crate::lint::lvm::{self, Lvm};

const AREA: &str = "lvm";

pub fn look(views: &[HostView], running: &[ResourceStatus], findings: &mut Vec<Finding>) {
    let Some(lvm) = Lvm::load(lvm::FOLDER) else { return };
    for resource in running {
        let mut peers =
            views.iter().filter(|view| view.resource == resource.name).flat_map(|view| &view.peers);
        let migrates = peers.any(|peer| peer.net.value("allow-two-primaries") == Some("yes"));
        for device in &resource.devices {
            let path = format!("/dev/drbd{}", device.minor);
            let Some(node) = fs::metadata(&path).ok().filter(|node| node.file_type().is_block_device())
            else {
                continue;
            };
            if major(node.rdev()) != MAJOR_DRBD {
                let number = format!("{}:{}", major(node.rdev()), minor(node.rdev()));
                let about = format!("{}/{}", resource.name, device.volume);
                findings.extend(check(
                    Path::new("/"),
                    &about,
                    &number,
                    migrates,
                    lvm.scans(&path) == Some(true),
                ));
            }
        }
    }
}

/// `number` is `major:minor` of the device. A guest is assumed if the volume has partitions or may be live-migrated.
fn check(root: &Path, about: &str, number: &str, migrates: bool, is_scanned: bool) -> Option<Finding> {
    // Without udev nothing is activated automatically.
    let properties = fs::read_to_string(root.join(format!("run/udev/data/b{number}")));
    if properties.is_ok_and(|text| !text.lines().any(|line| line == "E:PALISADE_DEVICE=1")) {
        let text = "Palisade's udev rules were not applied to the device, so this node may activate a \
             guest's volume group.";
        let remedy = format!(
            "udevadm control --reload && udevadm trigger /sys/dev/block/{number}   # needs 60-palisade.rules and \
             61-palisade-contents.rules"
        );
        return Some(Finding::warning(AREA, about, text).remedy(remedy));
    }
    let mut entries = fs::read_dir(root.join("sys/dev/block").join(number)).into_iter().flatten().flatten();
    let has_partitions = entries.any(|entry| entry.path().join("partition").exists());
    (is_scanned && (migrates || has_partitions)).then(|| {
        let text = "LVM on this node scans the device. If it is a guest's disk, LVM will find the guest's volume groups.";
        Finding::advice(AREA, about, text)
            .remedy(r#"add "r|/dev/drbd.*|" to global_filter in /etc/lvm/lvm.conf   # only if no volume has a group of this host"#)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_rules_and_a_missing_filter_are_found() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let said =
            |migrates, is_scanned| format!("{:?}", check(root.path(), "r0/0", "43:0", migrates, is_scanned));
        assert_eq!(said(false, true), "None");
        write("run/udev/data/b43:0", "E:ID_FS_TYPE=LVM2_member\n");
        assert!(said(false, false).contains("udevadm trigger /sys/dev/block/43:0"));
        write("run/udev/data/b43:0", "E:PALISADE_DEVICE=1\n");
        assert_eq!([said(false, true), said(true, false)], ["None"; 2]);
        assert!(said(true, true).contains("global_filter"));
        write("sys/dev/block/43:0/nbd0p1/partition", "1\n");
        assert!(said(false, true).contains("global_filter"));
    }
}
