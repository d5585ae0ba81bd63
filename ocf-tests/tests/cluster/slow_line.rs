//! Two engines replicate by protocol A over a slow line, through relays that `drbdadm proxy-up` sets up. The configuration is
//! that of the reference's guide. Each relay is killed with a full buffer.
#![allow(clippy::unwrap_used)]

use crate::servers::succeeds;
use palisade_ocf_tests::{Lab, Turn, staged};
use palisade_testing::Wait;

const WAIT: Wait = Wait::seconds(240);

const CONFIGURATION: &str = "
global { usage-count no; }
resource r0 {
    options { auto-promote no; }
    net { protocol A; ko-count 30; }
    disk { c-max-rate 2M; }
    proxy { memlimit 16M; plugin { zstd level 3; } }
    device /dev/drbd0 minor 0; disk /dev/vdb; meta-disk internal;
    on alice {
        address 127.0.0.1:7915;
        proxy on alice { inside 127.0.0.1:7815; outside 10.43.71.11:7715; }
    }
    on bob {
        address 127.0.0.1:7915;
        proxy on bob { inside 127.0.0.1:7815; outside 10.43.71.12:7715; }
    }
}
";

/// Writes until somebody has had enough, and ends with the first write that fails.
const LOAD: &str = "n=0; while [ ! -e /run/enough ]; do
    dd if=/dev/urandom of=/dev/drbd0 bs=64k count=16 seek=$((n * 16 % 1500)) oflag=direct status=none || exit 1
    n=$((n + 1)); echo $n > /run/next; mv /run/next /run/written; done";

/// Nodes that have the relay, too.
fn up(nodes: u32) -> ProxiedNodes {
    let stage = staged().unwrap();
    let bind = format!("{}/usr/sbin/palisade-proxy:/usr/sbin/palisade-proxy:ro", stage.display());
    ProxiedNodes(Lab::up(nodes, &stage, &["--no-cluster", "--disk-size", "100M", "--bind", &bind]).unwrap())
}

struct ProxiedNodes(Lab);

impl ProxiedNodes {
    fn must(&self, node: &str, command: &str) -> String {
        succeeds(&self.0, node, command)
    }

    fn status(&self, node: &str) -> String {
        self.0
            .on(node, &["palisade", "drbdsetup", "status", "r0", "--verbose", "--statistics"], "")
            .unwrap()
            .out
    }

    fn relay(&self, node: &str) {
        self.must(
            node,
            "mkdir -p /run/palisade-proxy; setsid palisade-proxy run </dev/null >>/var/log/relay 2>&1 &",
        );
        WAIT.until("the relay", || self.0.on(node, &["palisade-proxy", "ctl", "help"], "").unwrap().success);
        self.must(node, "palisade drbdadm proxy-up r0");
    }

    fn connected(&self) -> bool {
        ["alice", "bob"].iter().all(|node| self.status(node).contains("connection:Connected"))
    }

    fn written(&self) -> u32 {
        self.must("alice", "cat /run/written").trim().parse().unwrap()
    }

    /// How full the buffer of the Primary's relay is, in per cent.
    fn full(&self) -> u32 {
        let usage = self.must("alice", "palisade-proxy ctl show memusage");
        usage.trim().trim_end_matches(" %").rsplit('\t').next().unwrap().parse().unwrap()
    }
}

#[test]
fn a_relay_that_dies_with_a_full_buffer_costs_a_resync_and_nothing_else() {
    let _turn = Turn::take().unwrap();
    let site = up(2);
    for node in ["alice", "bob"] {
        site.0.write(node, "/etc/drbd.conf", CONFIGURATION).unwrap();
        site.relay(node);
        site.must(node, "palisade drbdadm create-md r0 && palisade drbdadm up r0");
    }
    WAIT.until("the connection", || site.connected());
    site.must(
        "alice",
        "palisade drbdadm new-current-uuid --clear-bitmap r0/0 && palisade drbdadm primary r0",
    );
    site.0.order("link", &["alice", "--net", "repl", "--rate", "20mbit", "--delay", "20"]).unwrap();

    let mut load = site.0.begin("alice", &["sh", "-c", LOAD]).unwrap();
    for node in ["alice", "bob"] {
        WAIT.until("a full buffer", || site.full() > 90);
        assert!(site.connected(), "a full buffer is no reason to disconnect:\n{}", site.status("alice"));
        site.must(node, "kill -9 $(pidof palisade-proxy)");
        WAIT.until("the loss", || site.status("alice").contains("connection:Connecting"));
        let before = site.written();
        WAIT.until("writes without the line", || site.written() > before + 1);
        site.relay(node);
        WAIT.until("the way back", || site.connected());
    }
    site.must("alice", "touch /run/enough");
    assert!(load.wait().unwrap().success(), "a write failed");

    site.0.order("link", &["alice", "--net", "repl", "--reset"]).unwrap();
    WAIT.until("equal replicas", || {
        let status = site.status("alice");
        status.contains("peer-disk:UpToDate")
            && status.contains("out-of-sync:0")
            && status.contains("ap-in-flight:0")
    });
    let size = site.must("alice", "blockdev --getsize64 /dev/drbd0");
    site.must("alice", "palisade drbdadm secondary r0");
    let sum = |node| {
        site.must(node, "palisade drbdadm down r0");
        site.must(node, &format!("head -c {} /dev/vdb | sha256sum", size.trim()))
    };
    assert_eq!(sum("alice"), sum("bob"));
}

#[test]
fn adjust_follows_the_file_and_leaves_alone_what_is_right() {
    let _turn = Turn::take().unwrap();
    let site = up(1);
    site.0.write("alice", "/etc/drbd.conf", CONFIGURATION).unwrap();
    site.relay("alice");
    site.must("alice", "palisade drbdadm create-md r0 && palisade drbdadm up r0");
    let planned = || site.must("alice", "palisade drbdadm -d adjust r0");
    assert_eq!(planned(), "");

    for (from, to, command) in [
        ("zstd level 3", "zlib level 9", "set plugin r0-bob-alice 0 zlib level 9"),
        ("memlimit 16M", "memlimit 32M", "del connection r0-bob-alice"),
        ("memlimit 16M", "memlimit 16M; bwlimit 2M", "set bwlimit r0-bob-alice 2M"),
    ] {
        let text = CONFIGURATION.replace(from, to);
        site.0.write("alice", "/etc/drbd.conf", &text).unwrap();
        assert!(planned().replace('\\', "").contains(command), "{}", planned());
        site.must("alice", "palisade drbdadm adjust r0");
        assert_eq!(planned(), "");
        let settings = site.must("alice", "palisade-proxy ctl show proxy-settings r0-bob-alice");
        assert!(to.split("; ").all(|setting| settings.contains(setting)), "{settings}");
    }
    site.must("alice", "palisade drbdadm proxy-down r0");
    assert_eq!(site.must("alice", "palisade-proxy ctl show"), "");
}
