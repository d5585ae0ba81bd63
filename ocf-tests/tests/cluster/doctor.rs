//! `palisade doctor` on two nodes: what it says of a healthy pair, of configurations that differ, and of a peer that is
//! down.
#![allow(clippy::unwrap_used)]

use palisade_ocf_tests::{Lab, Turn};

use crate::outdating::{CONFIGURATION, know_bob, replicated, sshd_on_bob};

fn doctor(lab: &Lab) -> (Option<i32>, String) {
    let ran = lab.on("alice", &["palisade", "doctor"], "").unwrap();
    assert!(!ran.out.contains("of this test"), "a secret was printed: {}", ran.out);
    (ran.code, ran.out)
}

#[test]
fn the_doctor_tells_healthy_nodes_from_others() {
    let _turn = Turn::take().unwrap();
    let lab = replicated();
    let (_, alone) = doctor(&lab);
    assert!(alone.contains("advice   peers: bob: cannot compare configuration and clock"), "{alone}");

    sshd_on_bob(&lab);
    know_bob(&lab);
    let (code, healthy) = doctor(&lab);
    assert!(
        healthy.contains("ok       peers: bob: same configuration, version and time as this node."),
        "{healthy}"
    );
    assert!(healthy.contains("ok       ports: all peers are connected (1)."), "{healthy}");
    assert!(healthy.contains("ok       resource: r0: up, Primary, and UpToDate."), "{healthy}");
    for line in ["ok       mtu: eth", " mtu 9000 ", "ok       socket-buffers: TCP grows"] {
        assert!(healthy.contains(line), "{healthy}");
    }
    // Two nodes without quorum and without fencing: that is worth a warning, and no more is.
    assert!(healthy.contains("neither quorum nor fencing is configured"), "{healthy}");
    assert_eq!(code, Some(1), "{healthy}");

    let bind = "mkdir -p /var/lib/drbd && mount -o bind,ro /var/lib/drbd /var/lib/drbd";
    lab.must_on("alice", &["sh", "-c", bind]).unwrap();
    let (_, read_only) = doctor(&lab);
    assert!(read_only.contains("warning  engine: /var/lib/drbd is read-only"), "{read_only}");
    lab.must_on("alice", &["umount", "--lazy", "/var/lib/drbd"]).unwrap();

    let other =
        CONFIGURATION.replace("of this test", "of this test too").replace("net {", "net { ping-int 3;");
    lab.write("bob", "/etc/drbd.conf", &other).unwrap();
    let (code, differs) = doctor(&lab);
    assert!(differs.contains("'net of bob: ping-int' differs: not set on alice, 3 on bob."), "{differs}");
    assert!(differs.contains("'net of bob: shared-secret' differs: (hidden) on alice"), "{differs}");
    assert_eq!(code, Some(2), "{differs}");

    lab.write("bob", "/etc/drbd.conf", CONFIGURATION).unwrap();
    lab.must_on("bob", &["palisade", "drbdadm", "down", "r0"]).unwrap();
    let (_, down) = doctor(&lab);
    assert!(down.contains("warning  ports: r0:bob: bob is there, but nothing listens"), "{down}");
    assert!(down.contains("> bob# palisade drbdadm adjust r0"), "{down}");
}
