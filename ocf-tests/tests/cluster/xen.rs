//! docs/xen.md with real volumes. A stand-in plays xenstore, and the test calls the block script as `xl` would.
#![allow(clippy::unwrap_used)]

use crate::servers::{NODES, fails, shell, some_servers, succeeds};
use palisade_ocf_tests::{Lab, Turn, top};

/// The line of the page that contains these words.
fn documented(words: &str) -> String {
    let page = std::fs::read_to_string(top().join("docs/xen.md")).unwrap();
    page.lines().map(str::trim).find(|line| line.contains(words)).unwrap().to_owned()
}

/// The first disk of a domain on a host.
struct Disk<'l>(&'l Lab, &'l str, u32);

impl Disk<'_> {
    fn path(&self) -> String {
        format!("backend/vbd/{}/51712", self.2)
    }

    fn script(&self, verb: &str) -> String {
        format!("XENBUS_PATH={} /etc/xen/scripts/block-drbd {verb}", self.path())
    }

    /// Returns the status and the error that the script reports. As `xl` does, it removes a disk that has failed.
    fn add(&self, guest: &str, target: &str, mode: &str) -> String {
        let (Self(lab, host, domain), path) = (self, self.path());
        let keys = format!("{path}/params '{target}' {path}/mode {mode} {path}/frontend-id {domain}");
        succeeds(lab, host, &format!("xenstore-write {keys} /local/domain/{domain}/vm /vm/{guest}"));
        let is_added = shell(lab, host, &self.script("add")).success;
        let report = format!("xenstore-read {path}/hotplug-status; xenstore-read {path}/hotplug-error");
        let report = shell(lab, host, &report).out;
        assert_eq!(is_added, report == "connected\n", "{report}");
        if !is_added {
            self.remove();
        }
        report
    }

    fn remove(&self) {
        succeeds(self.0, self.1, &format!("{} && xenstore-rm {}", self.script("remove"), self.path()));
    }

    /// Runs dd on `/dev/guest`, which has the numbers that the script has given to Xen.
    fn dd(&self, operands: &str) -> String {
        let numbers = format!("$(xenstore-read {}/physical-device | sed 's/^/0x/; s/:/ 0x/')", self.path());
        let node = format!("rm -f /dev/guest && mknod /dev/guest b {numbers}");
        succeeds(self.0, self.1, &format!("{node} && echo hello | dd {operands} status=none | tr -d '\\0'"))
    }
}

fn hosts() -> Lab {
    let lab = some_servers(3);
    let stand_in = std::fs::read_to_string(top().join("packaging/xen/xenstore-stand-in")).unwrap();
    for node in &NODES[..2] {
        for verb in ["read", "write", "list", "rm"] {
            lab.write(node, &format!("/usr/bin/xenstore-{verb}"), &stand_in).unwrap();
        }
        let prepare =
            "chmod +x /usr/bin/xenstore-* && mkdir -p /etc/xen/scripts && rm -f /etc/xen/scripts/block-drbd";
        succeeds(&lab, node, &format!("{prepare} && {}", documented("ln -s")));
    }
    succeeds(&lab, "alice", "palisade volume create guest1 --size 8M --on alice,bob --tiebreaker charlie");
    lab
}

#[track_caller]
fn assert_roles(lab: &Lab, expected: [&str; 2]) {
    let role = |node| succeeds(lab, node, "palisade drbdadm role guest1").trim().to_owned();
    assert_eq!(["alice", "bob"].map(role), expected);
}

#[test]
fn a_disk_follows_its_guest() {
    let _turn = Turn::take().unwrap();
    let lab = hosts();
    let (first, second, remote) = (Disk(&lab, "alice", 1), Disk(&lab, "alice", 2), Disk(&lab, "bob", 1));
    fails(&lab, "alice", "/etc/xen/scripts/block-drbd add", &["usage: "]);
    for (target, why) in
        [("all", "invalid disk"), ("a; b", "invalid disk"), ("guest9", "cannot find 'guest9'")]
    {
        assert!(first.add("one", target, "w").contains(why), "{target}");
    }
    assert_roles(&lab, ["Secondary", "Secondary"]);

    assert_eq!(first.add("one", "guest1", "w"), "connected\n");
    first.dd("of=/dev/guest conv=fsync");
    assert!(remote.add("one", "guest1", "w").starts_with("error\ncannot promote 'guest1'"));
    assert!(second.add("two", "guest1/0", "r").starts_with("busy\n/dev/drbd100 is in use by domain 1"));
    assert_roles(&lab, ["Primary", "Secondary"]);

    // The same guest in a new domain.
    assert_eq!(second.add("one", "guest1/0", "w"), "connected\n");
    first.remove();
    assert_roles(&lab, ["Primary", "Secondary"]);

    succeeds(&lab, "alice", &documented("allow-two-primaries=yes"));
    assert_eq!(remote.add("one", "guest1", "w"), "connected\n");
    assert_roles(&lab, ["Primary", "Primary"]);
    second.remove();
    succeeds(&lab, "alice", &documented("drbdadm adjust"));
    assert!(first.add("one", "guest1", "w").starts_with("error\ncannot promote"));
    assert_roles(&lab, ["Secondary", "Primary"]);
    assert_eq!(remote.dd("if=/dev/guest bs=4k count=1"), "hello\n");
    remote.remove();
    assert_roles(&lab, ["Secondary", "Secondary"]);

    for (disk, guest) in [(&first, "one"), (&second, "two")] {
        assert_eq!(disk.add(guest, "guest1", "r"), "connected\n");
    }
}
