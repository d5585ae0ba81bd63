//! Options of drbd.conf that show in what reaches the disks, and in what programs for DRBD 8 see.
#![allow(clippy::unwrap_used)]

use crate::servers::succeeds;
use palisade_ocf_tests::{Lab, Turn, staged};

const CONFIGURATION: &str = "
global { usage-count no; }
resource r0 {
    options { max-io-depth 4; drbd8-api-compatibility yes; }
    disk { max-bio-size 4096; }
    device /dev/drbd0 minor 0; disk /dev/vdb; meta-disk internal;
    on alice { node-id 0; address 10.43.71.11:7789; }
    on bob { node-id 1; address 10.43.71.12:7789; }
}
";

/// Writes so many blocks at a time, until somebody has had enough.
const LOAD: &str = "for n in $(seq 16); do
    while [ ! -e /run/enough ]; do dd if=/dev/zero of=/dev/drbd0 bs=4k count=64 seek=$((n * 64)) oflag=direct status=none; done &
done; wait";

/// Reads `/proc/drbd`, is told that something has changed, and reads it again: a monitor that stays.
const MONITOR: &str = "palisade client sh -c 'cat /proc/drbd; palisade drbdadm secondary r0; cat /proc/drbd'";

#[test]
fn what_the_file_says_reaches_the_disks_and_old_monitors() {
    let _turn = Turn::take().unwrap();
    let lab = Lab::up(2, &staged().unwrap(), &["--no-cluster", "--disk-size", "100M"]).unwrap();
    let must = |node: &str, command: &str| succeeds(&lab, node, command);
    for node in ["alice", "bob"] {
        lab.write(node, "/etc/drbd.conf", CONFIGURATION).unwrap();
        must(node, "palisade drbdadm create-md r0 && palisade drbdadm up r0");
    }
    must("alice", "palisade drbdadm wait-connect r0; palisade drbdadm new-current-uuid --clear-bitmap r0/0");
    let opened = must("alice", "head -c1 /dev/drbd0 2>&1 >/dev/null && echo opened || true");
    assert!(!opened.contains("opened"), "nobody is promoted by an open");
    must("alice", "palisade drbdadm primary r0");

    // A disk counts its requests, also those that it merges.
    let writes = || {
        let stat = must("bob", "cat /sys/dev/block/$(stat -Lc %Hr:%Lr /dev/vdb)/stat");
        let fields: Vec<u64> = stat.split_whitespace().map(|n| n.parse().unwrap()).collect();
        fields[4] + fields[5]
    };
    let before = writes();
    must("alice", "dd if=/dev/urandom of=/dev/drbd0 bs=1M count=1 oflag=direct status=none");
    assert!(writes() - before >= 256, "1 MiB arrived in {} requests", writes() - before);

    std::thread::scope(|load| {
        load.spawn(|| must("alice", LOAD));
        let pending = || -> u64 {
            let status = must("alice", "palisade drbdsetup status r0 --json");
            let status: serde_json::Value = serde_json::from_str(&status).unwrap();
            status[0]["devices"][0]["upper-pending"].as_u64().unwrap()
        };
        let most = (0..40).map(|_| pending()).max().unwrap();
        must("alice", "touch /run/enough");
        // A probe of the device may read meanwhile, and reads have a limit of their own.
        assert!((2..=2 * 4).contains(&most), "{most} requests at a time");
    });

    let seen = must("alice", MONITOR);
    let lines: Vec<&str> = seen.lines().filter(|line| line.starts_with(" 0: ")).collect();
    assert_eq!(
        lines,
        [
            " 0: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----",
            " 0: cs:Connected ro:Secondary/Secondary ds:UpToDate/UpToDate C r-----"
        ]
    );
}
