//! `palisade cluster tls`: from fresh servers to a volume whose data nobody on the line can read.

#![allow(clippy::unwrap_used)]

use crate::servers::{servers, shell, until};
use palisade_ocf_tests::{Lab, Turn};

const MARK: &str = "a-sentence-that-nobody-on-the-line-may-read";

fn done(lab: &Lab, node: &str, line: &str) -> String {
    let ran = shell(lab, node, line);
    assert!(ran.success, "{node}: {line}: {}{}", ran.out, ran.err);
    ran.out
}

/// Writes the mark into a new place of the volume, and says whether it went over the line as it is.
fn is_read_on_the_line(lab: &Lab, place: u32) -> bool {
    let listen = "echo $$ >/root/listener; exec tcpdump -i any -U -s 0 -w /root/line tcp";
    let mut listener = lab.begin("bob", &["sh", "-c", listen]).unwrap();
    until("the capture", || shell(lab, "bob", "test -s /root/line").success);
    let write = format!(
        "yes {MARK} | head -c 1048576 | dd iflag=fullblock of=/dev/drbd100 bs=1M seek={place} oflag=direct conv=fsync status=none"
    );
    done(lab, "alice", &write);
    let count = "test $(stat -c %s /root/line) -gt 1048576";
    until("the data in the capture", || shell(lab, "bob", count).success);
    done(lab, "bob", "kill -INT $(cat /root/listener)");
    listener.wait().unwrap();
    let found = shell(lab, "bob", &format!("grep -c {MARK} /root/line")).success;
    done(lab, "bob", "rm /root/line");
    found
}

#[test]
fn a_volume_is_encrypted_from_fresh_servers_on() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    done(&lab, "alice", "palisade volume create web --size 100M --on alice,bob --tiebreaker charlie");
    done(&lab, "alice", "palisade drbdadm primary web");
    assert!(is_read_on_the_line(&lab, 1), "the capture shows nothing");

    // Without certificates it is told before anything is changed.
    let set = "echo 'common { net { tls yes; } }' >/etc/drbd.d/tls.res";
    done(&lab, "alice", set);
    let told = shell(&lab, "alice", "palisade config lint").out;
    assert!(told.contains("tls-certificate") && told.contains("palisade cluster tls init"), "{told}");

    // Charlie has a certificate where the instructions for the kernel's DRBD put it.
    done(&lab, "charlie", "mkdir -p /etc/tlshd.d && echo mine >/etc/tlshd.d/tls.crt");
    let refused = shell(&lab, "alice", "palisade cluster tls init --ssh");
    assert!(
        !refused.success && refused.err.contains("charlie: another certificate already exists"),
        "{}",
        refused.err
    );
    assert_eq!(done(&lab, "charlie", "cat /etc/tlshd.d/tls.crt; rm -r /etc/tlshd.d"), "mine\n");

    let said = done(&lab, "alice", "palisade cluster tls init --ssh");
    for node in ["alice", "bob", "charlie"] {
        assert!(said.contains(&format!("{node}: certificate installed, valid until")), "{said}");
        let open = done(
            &lab,
            node,
            "find /etc/tlshd.d /etc/palisade/tls -name '*.key' -perm /077 2>/dev/null; true",
        );
        assert_eq!(open, "", "{node}: others read a private key");
    }
    assert!(!shell(&lab, "alice", "palisade cluster tls init --ssh").success, "there is an authority");
    let shown = done(&lab, "bob", "palisade cluster tls show");
    assert!(shown.contains("certificate for bob is valid until"), "{shown}");

    for node in ["alice", "bob", "charlie"] {
        done(&lab, node, set);
        done(&lab, node, "palisade drbdadm adjust web");
    }
    let told = shell(&lab, "alice", "palisade explain web").out;
    assert!(told.contains("No encrypted connection: the connection was established before"), "{told}");
    // One node after the other: the service goes on.
    for node in ["bob", "charlie"] {
        done(&lab, node, "palisade drbdadm disconnect web && palisade drbdadm connect web");
        until("the node", || {
            shell(&lab, node, "palisade drbdadm cstate web").out == "Connected\nConnected\n"
        });
    }
    let encrypted = "palisade drbdadm status web --verbose | grep -c 'connection:Connected.*tls:yes'";
    until("encrypted connections", || shell(&lab, "alice", encrypted).out.trim() == "2");
    until("the resync", || !shell(&lab, "bob", "palisade drbdadm status web").out.contains("Inconsistent"));
    assert!(!is_read_on_the_line(&lab, 2), "the data can be read on the line");

    // New certificates do not end what runs.
    let before = done(&lab, "bob", "cat /etc/tlshd.d/tls.crt");
    done(&lab, "alice", "palisade cluster tls renew --ssh --days 400");
    assert_ne!(done(&lab, "bob", "cat /etc/tlshd.d/tls.crt"), before);
    assert_eq!(done(&lab, "alice", encrypted).trim(), "2");
    done(&lab, "bob", "palisade drbdadm disconnect web:alice && palisade drbdadm connect web:alice");
    until("a connection with them", || shell(&lab, "alice", encrypted).out.trim() == "2");
    done(&lab, "alice", "palisade drbdadm secondary web");
    done(
        &lab,
        "bob",
        &format!(
            "palisade drbdadm primary web && dd if=/dev/drbd100 bs=1M skip=2 count=1 status=none | grep -q {MARK}"
        ),
    );
}
