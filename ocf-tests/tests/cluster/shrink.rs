//! `drbdadm adjust` and `drbdadm resize` with a size below the current one.
#![allow(clippy::unwrap_used)]

use crate::servers::{shell, until};
use palisade_ocf_tests::{Lab, Turn, staged};

const NODES: [&str; 2] = ["alice", "bob"];

const CONFIGURATION: &str = r#"
global { usage-count no; }
resource r0 {
    options { auto-promote no; }
    disk { size SIZE; }
    device /dev/drbd0 minor 0; disk /dev/vdb; meta-disk internal;
    on alice { node-id 0; address ipv4 10.43.71.11:7789; }
    on bob { node-id 1; address ipv4 10.43.71.12:7789; }
}
"#;

struct Replicas(Lab);

impl Replicas {
    /// A volume of 48 MiB, Primary on alice.
    fn new() -> Self {
        let site = Self(Lab::up(2, &staged().unwrap(), &["--no-cluster", "--disk-size", "64M"]).unwrap());
        site.configure("48M");
        for node in NODES {
            site.run(node, "palisade drbdadm create-md r0 && palisade drbdadm up r0");
        }
        site.run(
            "alice",
            "palisade drbdadm wait-connect r0 && palisade drbdadm new-current-uuid --clear-bitmap r0/0",
        );
        until("a promotion", || shell(&site.0, "alice", "palisade drbdadm primary r0").success);
        site
    }

    fn configure(&self, size: &str) {
        for node in NODES {
            self.0.write(node, "/etc/drbd.conf", &CONFIGURATION.replace("SIZE", size)).unwrap();
        }
    }

    /// Returns what the command printed.
    #[track_caller]
    fn run(&self, node: &str, line: &str) -> String {
        let ran = shell(&self.0, node, line);
        assert!(ran.success, "{node}# {line}\n{}{}", ran.out, ran.err);
        ran.out + &ran.err
    }

    fn mib(&self) -> u64 {
        self.run("alice", "blockdev --getsize64 /dev/drbd0").trim().parse::<u64>().unwrap() >> 20
    }

    #[track_caller]
    fn refused(&self, node: &str, verb: &str, why: &str) {
        let ran = shell(&self.0, node, &format!("palisade drbdadm {verb} r0"));
        let mib = self.mib();
        assert!(!ran.success && ran.err.contains(why) && mib == 48, "{node}: {verb}: {mib} MiB\n{}", ran.err);
    }
}

#[test]
fn a_mounted_volume_does_not_shrink() {
    let _turn = Turn::take().unwrap();
    let site = Replicas::new();
    // It would fit, so only its use stands in the way.
    site.run("alice", "mkfs.ext4 -q /dev/drbd0 16M && mount /dev/drbd0 /mnt");
    site.configure("32M");
    site.refused("alice", "adjust", "/mnt");
    site.refused("bob", "adjust", "Declined by peer alice");
    site.run("alice", "umount /mnt");
    until("the close", || site.run("alice", "palisade drbdadm status r0").contains("open:no"));
    assert!(
        site.run("bob", "palisade drbdadm adjust r0").contains("r0/0: shrunk from 49152 KiB to 32768 KiB.")
    );
    assert_eq!(site.run("alice", "palisade drbdadm adjust r0 && palisade drbdadm secondary r0"), "");
}

#[test]
fn a_volume_does_not_shrink_below_its_contents() {
    let _turn = Turn::take().unwrap();
    let site = Replicas::new();
    site.configure("32M");
    for (create, why) in [
        ("mkswap /dev/drbd0", "the swap space on it needs 49152 KiB"),
        ("mkfs.ext4 -q /dev/drbd0", "the file system on it needs 49152 KiB"),
    ] {
        site.run(
            "alice",
            &format!("dd if=/dev/zero of=/dev/drbd0 bs=1M count=1 && {create} && sync /dev/drbd0"),
        );
        site.refused("bob", "adjust", why);
    }
    for verb in ["adjust", "resize", "resize --size 40M"] {
        site.refused("alice", verb, "the file system on it needs");
    }

    site.run("alice", "e2fsck -fp /dev/drbd0 && resize2fs /dev/drbd0 32M");
    assert!(site.run("alice", "palisade drbdadm resize --size 40M r0").contains("to 40960 KiB."));
    assert!(site.run("bob", "palisade drbdadm adjust r0").contains("shrunk from 40960 KiB to 32768 KiB."));
    until("the new size", || site.mib() == 32);
    site.run("alice", "e2fsck -fn /dev/drbd0");
}

#[test]
fn a_physical_volume_shrinks_after_pvresize() {
    let _turn = Turn::take().unwrap();
    let site = Replicas::new();
    let only = "--driverloaded n --devices /dev/drbd0";
    site.run("alice", &format!("vgcreate {only} data /dev/drbd0"));
    site.refused("alice", "resize --size 32M", "the LVM physical volume on it needs 46080 KiB");
    site.run("alice", &format!("pvresize {only} --yes --setphysicalvolumesize 32M /dev/drbd0"));
    site.run("alice", "palisade drbdadm resize --size 32M r0");
    assert_eq!(site.mib(), 32);
}
