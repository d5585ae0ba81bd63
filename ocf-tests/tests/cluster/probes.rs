//! Brief users of a device, such as udev on a slow machine, fail no command.

#![allow(clippy::unwrap_used)]

use crate::servers::{healthy, shows, some_servers, succeeds};
use palisade_ocf_tests::{Lab, Turn};

/// Waits for a device that has data, and then keeps it open for some seconds under another name, as udev does.
const PROBE: &str = r#"
import contextlib, ctypes, os, sys, time
ctypes.CDLL(None).prctl(15, b"(udev-worker)")
seconds, number = float(sys.argv[1]), sys.argv[2:]
print("waiting", flush=True)
while True:
    with contextlib.suppress(OSError):
        os.unlink("/dev/probed")
    with contextlib.suppress(OSError):
        os.mknod("/dev/probed", 0o60600, int(number[0]) if number else os.stat("/dev/drbd100").st_rdev)
        with open("/dev/probed", "rb", buffering=0) as device:
            if device.read(4096):
                print("holding", flush=True)
                time.sleep(seconds)
                break
    time.sleep(0.002)
"#;

/// Starts a probe of this node's device, or of the one with this number, and waits until it prints `state`.
fn probe(lab: &Lab, node: &str, seconds: u32, number: &str, state: &str) {
    lab.write(node, "/root/probe", PROBE).unwrap();
    succeeds(lab, node, &format!("python3 /root/probe {seconds} {number} >/root/probe.log 2>&1 &"));
    shows(lab, node, "cat /root/probe.log", state);
}

/// The nodes share a kernel but not their processes, so `owner` cannot see who reads its device.
fn probe_unseen(lab: &Lab, owner: &str, seconds: u32) {
    let number = succeeds(lab, owner, "stat -c %r /dev/drbd100");
    probe(lab, "alice", seconds, number.trim(), "holding");
}

#[test]
fn a_new_volume_is_formatted_although_a_peer_is_slow_to_probe_it() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(2);
    // Longer than one promotion waits for it.
    probe(&lab, "bob", 30, "", "waiting");
    succeeds(
        &lab,
        "alice",
        "palisade volume create web --size 32M --on alice,bob --mkfs ext4 --mount /srv/web",
    );
}

#[test]
fn a_reader_that_a_tiebreaker_cannot_see_only_delays_a_down() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    succeeds(&lab, "alice", "palisade volume create web --size 32M --on alice,bob --tiebreaker charlie");
    healthy(&lab, "alice");
    probe_unseen(&lab, "charlie", 5);
    succeeds(&lab, "charlie", "palisade drbdadm down web && palisade drbdadm up web");

    // The tiebreaker would refuse to let its reader's last copy leave.
    healthy(&lab, "alice");
    succeeds(&lab, "alice", "palisade drbdadm down web");
    probe_unseen(&lab, "charlie", 5);
    succeeds(&lab, "bob", "palisade drbdadm down web");
}
