//! One node and what else runs on it: udev, LINSTOR's helpers, a hanging disk, Pacemaker's attribute daemon.
#![allow(clippy::unwrap_used)]

use palisade_ocf_tests::{Lab, Turn, staged};

const CONFIGURATION: &str = "
global { usage-count no; }
common { net { allow-two-primaries yes; } }
resource r0 {
    options { auto-promote no; }
    device minor 7; disk /dev/vdb; meta-disk internal;
    on alice { node-id 0; address 10.43.71.11:7789; }
    on bob { node-id 1; address 10.43.71.12:7789; }
}
";

/// Shell functions: `await COMMAND` retries for a minute.
const PRELUDE: &str = r#"PATH=/usr/lib/palisade/compat:$PATH
await() { for _ in $(seq 300); do eval "$1" >/dev/null 2>&1 && return; sleep 0.2; done; echo "timed out: $1" >&2; return 1; }
"#;

fn node(options: &[&str]) -> Lab {
    let lab = Lab::up(1, &staged().unwrap(), &[options, &["--disk-size", "64M"]].concat()).unwrap();
    lab.write("alice", "/etc/drbd.conf", CONFIGURATION).unwrap();
    sh(&lab, "drbdadm create-md --force r0");
    lab
}

fn sh(lab: &Lab, script: &str) -> String {
    lab.must_on("alice", &["sh", "-ec", &format!("{PRELUDE}{script}")]).unwrap()
}

#[test]
fn a_disk_is_attached_while_udev_holds_its_lock() {
    let _turn = Turn::take().unwrap();
    let lab = node(&["--no-cluster"]);
    sh(&lab, "flock --shared --close /dev/vdb drbdadm up r0");
    sh(&lab, "flock --shared --nonblock /dev/vdb true");
    assert_eq!(sh(&lab, "stat -c %a /run/palisade/*.lock | sort -u"), "600\n");
}

#[test]
fn a_secondary_without_a_device_is_known_to_lsblk_and_udevadm() {
    let _turn = Turn::take().unwrap();
    let lab = node(&["--no-cluster"]);
    sh(&lab, "drbdadm up r0; drbdadm primary --force r0; drbdadm secondary r0");
    let look = "lsblk -bno SIZE /dev/drbd7; echo $(($(cat /sys/block/drbd7/size) * 512))";
    let script = format!(
        "udevadm info -q symlink /dev/drbd7 >/dev/null; {look}; drbdadm primary r0; {look}; drbdadm secondary r0; {look}"
    );
    let sizes = sh(&lab, &format!("palisade client --sysfs sh -ec '{script}'"));
    let real = sh(&lab, "drbdadm primary r0; blockdev --getsize64 /dev/drbd7");
    assert_eq!(sizes.split_whitespace().collect::<Vec<_>>(), [real.trim(); 6]);
}

#[test]
fn a_hanging_disk_is_reported() {
    let _turn = Turn::take().unwrap();
    let lab = node(&["--no-cluster"]);
    sh(
        &lab,
        "mkfs.ext4 -qF /dev/vdb; mount /dev/vdb /mnt; truncate -s 16M /mnt/disk; sed -i s,/dev/vdb,/mnt/disk, /etc/drbd.conf
         drbdadm create-md --force r0; drbdadm up r0; drbdadm primary --force r0
         trap 'fsfreeze -u /mnt; wait' EXIT; fsfreeze -f /mnt
         dd if=/dev/zero of=/dev/drbd7 bs=4k count=1 oflag=direct &
         await 'drbdsetup status r0 --statistics | grep blocked:lower'
         await 'grep \"backing device has not completed\" /var/log/syslog'",
    );
    sh(&lab, "await 'drbdsetup status r0 --statistics --verbose | grep blocked:no'");
}

#[test]
fn the_agent_sees_options_of_the_common_section() {
    let _turn = Turn::take().unwrap();
    let lab = node(&["--no-cluster"]);
    sh(
        &lab,
        "OCF_RESKEY_drbd_resource=r0 OCF_RESKEY_wfc_timeout=0 OCF_RESKEY_CRM_meta_notify=true \
         OCF_RESKEY_CRM_meta_promoted_max=2 /usr/lib/ocf/resource.d/palisade/drbd start",
    );
}

#[test]
fn drbd_attr_keeps_the_promotion_score_in_a_node_attribute() {
    let _turn = Turn::take().unwrap();
    let lab = node(&[]);
    let agent = |action: &str| {
        let command =
            ["env", "OCF_RESKEY_dampening_delay=0", "/usr/lib/ocf/resource.d/palisade/drbd-attr", action];
        lab.on("alice", &command, "").unwrap().code.unwrap()
    };
    let query = "crm_attribute -N alice -l reboot -n drbd-promotion-score-r0 -q";
    let is_set = || sh(&lab, &format!("await '[ $({query}) = 10101 ]'"));
    let is_unset = || sh(&lab, &format!("await '! {query}'"));
    sh(&lab, "await 'crm_mon -1 | grep Online.*alice'; drbdadm up r0; drbdadm primary --force r0");
    assert_eq!(["monitor", "start", "start", "monitor"].map(agent), [7, 0, 0, 0]);
    is_set();
    sh(&lab, "drbdadm down r0");
    is_unset();
    sh(&lab, "drbdadm up r0; drbdadm primary --force r0");
    is_set();

    // A follower that has died is a failure, and stop cleans up after it.
    sh(&lab, "kill -9 $(cat /run/resource-agents/drbd-attr-default/pid)");
    sh(&lab, "await '! /usr/lib/ocf/resource.d/palisade/drbd-attr monitor'");
    assert_eq!(["monitor", "stop", "monitor"].map(agent), [1, 0, 7]);
    is_unset();
    assert_eq!(agent("start"), 0);
    is_set();
    assert_eq!(["stop", "stop", "monitor"].map(agent), [0, 0, 7]);
    is_unset();
}

/// udevd does not run in the lab; `udevadm test` applies the real rules, LVM's among them, to the real device.
#[test]
fn udev_does_not_activate_a_volume_group_on_a_volume() {
    let _turn = Turn::take().unwrap();
    let lab = node(&["--no-cluster"]);
    sh(&lab, "drbdadm up r0; drbdadm primary --force r0; pvcreate /dev/drbd7; mkdir -p /run/udev/rules.d");
    let event = "name=$(basename $(readlink /sys/dev/block/$(stat -c %Hr:%Lr /dev/drbd7)))
        [ -e /dev/$name ] || cp -a /dev/drbd7 /dev/$name; rm -rf /run/udev/data; udevadm test -a change /sys/block/$name 2>&1";
    assert!(sh(&lab, event).contains("pvscan"), "LVM's rule does not run here at all");
    for rules in ["60-palisade.rules", "61-palisade-contents.rules"] {
        let text = std::fs::read_to_string(staged().unwrap().join("usr/lib/udev/rules.d").join(rules));
        lab.write("alice", &format!("/run/udev/rules.d/{rules}"), &text.unwrap()).unwrap();
    }
    let said = sh(&lab, event);
    assert!(!said.contains("pvscan") && said.contains("/dev/drbd/by-kernel-name/"), "{said}");
}
