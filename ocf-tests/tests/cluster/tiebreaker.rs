//! Two servers with the bundled engine and a third host that runs `palisade-tiebreaker` alone, on real networks: each node
//! and each link is lost.
#![allow(clippy::unwrap_used)]

use palisade_ocf_tests::{Lab, Turn, must, staged, top};
use palisade_testing::Wait;
use std::path::{Path, PathBuf};

const WAIT: Wait = Wait::seconds(90);

const CONFIGURATION: &str = r#"
global { usage-count no; }
resource r0 {
    options { quorum majority; on-no-quorum io-error; auto-promote no; }
    net { cram-hmac-alg sha256; shared-secret "of this test"; timeout 20; ping-int 2; connect-int 2; }
    device /dev/drbd0 minor 0;
    disk /dev/vdb;
    meta-disk internal;
    on alice { node-id 0; address ipv4 10.43.71.11:7789; }
    on bob { node-id 1; address ipv4 10.43.71.12:7789; }
    on charlie { node-id 2; address ipv4 10.43.71.13:7789; disk none; }
    connection-mesh { hosts alice bob charlie; }
}
"#;

/// The program as it is installed, or built beside the others.
fn program(stage: &Path) -> PathBuf {
    let installed = stage.join("usr/sbin/palisade-tiebreaker");
    if installed.exists() {
        return installed;
    }
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| top().join("target"), PathBuf::from);
    let manifest = top().join("Cargo.toml");
    must(&[
        "cargo",
        "build",
        "--quiet",
        "-p",
        "palisade-tiebreaker",
        "--manifest-path",
        manifest.to_str().unwrap(),
    ])
    .unwrap();
    target.join("debug/palisade-tiebreaker")
}

struct Cluster(Lab);

impl Cluster {
    fn status(&self, node: &str) -> String {
        let command: &[&str] = match node {
            "charlie" => &["palisade-tiebreaker", "status"],
            _ => &["palisade", "drbdsetup", "status", "r0", "--verbose"],
        };
        self.0.on(node, command, "").unwrap().out
    }

    fn writes(&self, node: &str) -> bool {
        let write = "dd if=/dev/urandom of=/dev/drbd0 bs=4k count=1 oflag=direct status=none";
        self.0.on(node, &["timeout", "20", "sh", "-c", write], "").unwrap().success
    }

    fn promotes(&self, node: &str) -> bool {
        self.0.on(node, &["palisade", "drbdadm", "primary", "r0"], "").unwrap().success
    }

    fn up(&self, node: &str) {
        self.0.write(node, "/etc/drbd.conf", CONFIGURATION).unwrap();
        if node == "charlie" {
            let start = "setsid palisade-tiebreaker run </dev/null >/var/log/tiebreaker 2>&1 &";
            self.0.must_on(node, &["sh", "-c", start]).unwrap();
        } else {
            self.0.must_on(node, &["palisade", "drbdadm", "up", "r0"]).unwrap();
        }
    }

    /// All three see each other, and both disks are current.
    fn whole(&self) {
        for node in ["alice", "bob"] {
            WAIT.until(&format!("{node} to be whole"), || {
                let status = self.status(node);
                status.matches("connection:Connected").count() == 2
                    && status.matches("disk:UpToDate").count() == 2
            });
        }
    }
}

#[test]
fn the_small_program_keeps_one_of_two_servers_writing() {
    let _turn = Turn::take().unwrap();
    let stage = staged().unwrap();
    let bind = format!("{}:/usr/sbin/palisade-tiebreaker:ro", program(&stage).display());
    let options = ["--no-cluster", "--disk-size", "64M", "--bind", &bind];
    let site = Cluster(Lab::up(3, &stage, &options).unwrap());
    for node in ["alice", "bob"] {
        site.0.write(node, "/etc/drbd.conf", CONFIGURATION).unwrap();
        site.0.must_on(node, &["palisade", "drbdadm", "create-md", "r0"]).unwrap();
    }
    ["alice", "bob", "charlie"].iter().for_each(|node| site.up(node));
    WAIT.until("connections", || site.status("alice").matches("connection:Connected").count() == 2);
    site.0.must_on("alice", &["palisade", "drbdadm", "new-current-uuid", "--clear-bitmap", "r0/0"]).unwrap();
    site.whole();
    assert!(site.promotes("alice") && site.writes("alice"));

    // Each link of the Primary, then the one between the other two.
    for (one, other) in [("alice", "bob"), ("alice", "charlie"), ("bob", "charlie")] {
        site.0.partition(&["--net", "repl", one, "|", other]).unwrap();
        WAIT.until("the loss of a link", || {
            let seen = if one == "alice" { site.status("alice") } else { site.status("bob") };
            seen.matches("connection:Connected").count() == 1
        });
        assert!(site.writes("alice"), "{one} and {other} are apart:\n{}", site.status("alice"));
        assert!(!site.promotes("bob"), "{one} and {other} are apart");
        site.0.order("heal", &[]).unwrap();
        site.whole();
    }

    // The tiebreaker: nobody needs it while both servers are there.
    site.0.power_cut("charlie").unwrap();
    WAIT.until("the loss of charlie", || site.status("alice").matches("connection:Connected").count() == 1);
    assert!(site.writes("alice"));
    site.0.order("start", &["charlie"]).unwrap();
    site.up("charlie");
    site.whole();

    // One server: the other one goes on, also while the tiebreaker restarts.
    site.0.power_cut("bob").unwrap();
    WAIT.until("the loss of bob", || site.status("alice").matches("connection:Connected").count() == 1);
    assert!(site.writes("alice"), "{}", site.status("alice"));
    WAIT.until("the decision", || {
        let status = site.status("charlie");
        status.contains("bob connection:Connecting")
            && status.contains("No peer currently depends on this vote.")
    });
    site.0.must_on("charlie", &["palisade-tiebreaker", "stop"]).unwrap();
    WAIT.until("the loss of charlie", || site.status("alice").matches("connection:Connected").count() == 0);
    assert!(site.writes("alice"), "{}", site.status("alice"));
    site.up("charlie");
    WAIT.until("charlie to be back", || site.status("alice").matches("connection:Connected").count() == 1);
    assert!(site.writes("alice"), "{}", site.status("alice"));

    // Then the other one: what bob has is outdated, and gets no vote.
    site.0.power_cut("alice").unwrap();
    site.0.order("start", &["bob"]).unwrap();
    site.up("bob");
    WAIT.until("bob and charlie", || site.status("bob").matches("connection:Connected").count() == 1);
    assert!(!site.promotes("bob"), "{}", site.status("bob"));
    site.0.order("start", &["alice"]).unwrap();
    site.up("alice");
    site.whole();
    assert!(site.promotes("bob") && site.writes("bob"));
}
