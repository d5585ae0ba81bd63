//! A connection with two paths: each network is cut in turn while the application writes.
#![allow(clippy::unwrap_used)]

use crate::servers::succeeds;
use palisade_ocf_tests::{Lab, Turn, staged};
use palisade_testing::Wait;
use std::time::Instant;

fn configuration(net: &str) -> String {
    format!(
        "
global {{ usage-count no; }}
resource r0 {{
    options {{ auto-promote no; }}
    net {{ protocol C; ping-int 1; connect-int 1; {net} }}
    device /dev/drbd0 minor 0; disk /dev/vdb; meta-disk internal;
    on alice {{ node-id 0; }}
    on bob {{ node-id 1; }}
    connection {{
        path {{ host alice address 10.43.71.11:7789; host bob address 10.43.71.12:7789; }}
        path {{ host alice address 10.43.70.11:7789; host bob address 10.43.70.12:7789; }}
    }}
}}
"
    )
}

/// Writes blocks of a size until somebody has had enough, and ends with the first write that fails.
fn load(kib: u32) -> String {
    let blocks = 60_000 / kib;
    format!(
        "n=0; while [ ! -e /run/enough ]; do
        dd if=/dev/urandom of=/dev/drbd0 bs={kib}k count=1 seek=$((n % {blocks})) oflag=direct status=none || exit 1
        n=$((n + 1)); echo $n > /run/written; done"
    )
}

/// Two nodes with two networks between them. Alice is Primary.
struct Pair {
    lab: Lab,
    _turn: Turn,
}

impl Pair {
    fn up(net: &str) -> Self {
        let turn = Turn::take().unwrap();
        let lab = Lab::up(2, &staged().unwrap(), &["--no-cluster", "--disk-size", "100M"]).unwrap();
        let pair = Self { lab, _turn: turn };
        for node in ["alice", "bob"] {
            pair.lab.write(node, "/etc/drbd.conf", &configuration(net)).unwrap();
            pair.must(node, "palisade drbdadm create-md r0 && palisade drbdadm up r0");
        }
        pair.until("the connection", || !pair.carriers().is_empty());
        pair.must(
            "alice",
            "palisade drbdadm new-current-uuid --clear-bitmap r0/0 && palisade drbdadm primary r0",
        );
        pair.until("equal disks", || pair.is_whole());
        pair
    }

    fn must(&self, node: &str, command: &str) -> String {
        succeeds(&self.lab, node, command)
    }

    fn until(&self, what: &str, done: impl Fn() -> bool) {
        let log = std::fmt::from_fn(|f| {
            f.write_str(&self.must("alice", "palisade drbdadm status r0; tail -n 40 /var/log/syslog"))
        });
        Wait::seconds(120).until_ok(what, || done().then_some(()).ok_or(&log));
    }

    fn is_whole(&self) -> bool {
        let status = self.must("alice", "palisade drbdadm status r0");
        status.contains("bob role:Secondary") && status.contains("peer-disk:UpToDate")
    }

    /// The networks that carry the connection.
    fn carriers(&self) -> Vec<&'static str> {
        let shown = self.must("alice", "palisade drbdsetup status r0 --json");
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        let paths = shown[0]["connections"][0]["paths"].as_array().unwrap().iter();
        let network = |path: &serde_json::Value| {
            let address = path["this_host"]["address"].as_str().unwrap();
            if address.starts_with("10.43.71.") { "repl" } else { "ring" }
        };
        paths.filter(|path| path["established"] == true).map(network).collect()
    }

    fn cut(&self, network: &str) {
        self.lab.order("partition", &["alice", "|", "bob", "--net", network]).unwrap();
    }

    fn heal(&self, network: &str) {
        self.lab.order("heal", &["--net", network]).unwrap();
    }

    fn written(&self) -> u32 {
        self.must("alice", "cat /run/written 2>/dev/null || echo 0").trim().parse().unwrap()
    }

    /// The load ends well, and both disks have the same bytes.
    fn ends_equal(&self, mut load: std::process::Child) {
        self.must("alice", "touch /run/enough");
        assert!(load.wait().unwrap().success(), "a write failed");
        self.until("what the peer missed", || self.is_whole());
        self.must("alice", "palisade drbdadm secondary r0");
        let sum = |node| {
            self.must(node, "palisade drbdadm down r0");
            self.must(node, "head -c 90M /dev/vdb | sha256sum")
        };
        assert_eq!(sum("alice"), sum("bob"));
    }
}

#[test]
fn each_path_is_cut_in_turn_and_the_other_one_carries_on() {
    let pair = Pair::up("");
    let load = pair.lab.begin("alice", &["sh", "-c", &load(64)]).unwrap();
    for _ in 0..4 {
        let cut = pair.carriers()[0];
        pair.cut(cut);
        pair.until("the other path", || pair.carriers().first().is_some_and(|path| *path != cut));
        pair.until("what the peer missed", || pair.is_whole());
        pair.heal(cut);
    }
    pair.ends_equal(load);
}

#[test]
fn balanced_paths_carry_data_together_and_each_of_them_can_go() {
    let pair = Pair::up("load-balance-paths yes;");
    let both = || pair.carriers().len() == 2;
    pair.until("both paths", both);
    // Each node sends on the path that it completed first. Only a path that joins later is idle in both directions.
    let idle = "ring";
    pair.must("alice", "palisade drbdadm disconnect r0");
    pair.cut(idle);
    pair.must("alice", "palisade drbdadm connect r0");
    pair.until("the connection over one path", || pair.is_whole());
    pair.heal(idle);
    pair.until("the second path", both);
    let events = pair.must("alice", "palisade drbdsetup events2 --now r0");
    assert_eq!(events.matches("exists path").count(), 2, "{events}");
    assert_eq!(events.matches("established:yes").count(), 2, "{events}");
    let connects = || pair.must("alice", "grep -c 'Handshake to peer' /var/log/syslog");
    let before = connects();
    pair.cut(idle);
    pair.until("the loss of an idle path", || !pair.carriers().contains(&idle));
    pair.heal(idle);
    pair.until("its return", both);
    assert_eq!(connects(), before, "the connection was made anew");
    // The lines are slower than the disks, so that both are needed.
    pair.lab.order("link", &["--rate", "200mbit"]).unwrap();
    let sent = || {
        ["eth0", "eth1"].map(|card| {
            let count = pair.must("alice", &format!("cat /sys/class/net/{card}/statistics/tx_bytes"));
            count.trim().parse::<u64>().unwrap()
        })
    };
    let before = sent();
    let load = pair.lab.begin("alice", &["sh", "-c", &load(1000)]).unwrap();
    pair.until("some writes", || pair.written() >= 40);
    let shares = [0, 1].map(|card| sent()[card] - before[card]);
    let sum: u64 = shares.iter().sum();
    assert!(shares.iter().all(|share| share * 4 > sum), "one network carries nearly all: {shares:?}");

    for cut in ["repl", "ring", "repl", "ring"] {
        let since = Instant::now();
        pair.cut(cut);
        pair.until("the other path alone", || pair.carriers().iter().all(|path| *path != cut));
        pair.until("the connection over it", || !pair.carriers().is_empty());
        let writes = pair.written();
        pair.until("writes", || pair.written() > writes);
        println!("{cut}: writes go on after {:?}", since.elapsed());
        pair.until("what the peer missed", || pair.is_whole());
        pair.heal(cut);
        pair.until("both paths again", both);
    }
    pair.ends_equal(load);
}
