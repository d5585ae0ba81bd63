//! `palisade status`, `report`, and the causes on the host that `doctor` names.

#![allow(clippy::unwrap_used)]

use crate::servers::{fails, healthy, power_on, shell, shows, some_servers, status, succeeds, until};
use palisade_ocf_tests::{Lab, Turn};
use serde_json::json;

fn with_web() -> Lab {
    let lab = some_servers(3);
    assert_eq!(shell(&lab, "alice", "palisade status").code, Some(3));
    let create = "palisade volume create web --size 64M --on alice,bob --tiebreaker charlie --mkfs ext4 --mount /srv/web";
    succeeds(
        &lab,
        "alice",
        &format!("{create} && palisade volume set web ping-int=2 timeout=15 connect-int=2"),
    );
    lab
}

#[test]
fn status_follows_a_volume_from_redundant_to_lost() {
    let _turn = Turn::take().unwrap();
    let lab = with_web();
    let is = |node: &str, code: i32, wanted: serde_json::Value| {
        until(&format!("{wanted} on {node}"), || {
            let web = &status(&lab, node)["volumes"][0];
            json!([web["state"], web["current-copies"], web["cannot-lose"]]) == wanted
        });
        assert_eq!(shell(&lab, node, "palisade status").code, Some(code));
    };
    let version = healthy(&lab, "charlie")["nodes"][0]["version"].as_str().unwrap().to_owned();
    assert!(version.starts_with(concat!(env!("CARGO_PKG_VERSION"), "+")), "{version}");
    assert_eq!(succeeds(&lab, "alice", "palisade --version"), format!("palisade {version}\n"));
    shows(&lab, "charlie", "palisade status | grep ^alice", &version);
    is("charlie", 0, json!(["ok", 2, []]));

    succeeds(&lab, "bob", "pkill -STOP palisaded");
    is("charlie", 1, json!(["degraded", 1, ["alice"]]));
    succeeds(&lab, "bob", "pkill -CONT palisaded");
    healthy(&lab, "alice");

    let secret = succeeds(&lab, "alice", "grep -o '[0-9a-f]\\{32\\}' /etc/drbd.d/web.res");
    succeeds(&lab, "alice", "palisade volume set web 'split-brain=/bin/true --password hunter2'");
    lab.power_cut("charlie").unwrap();
    is("bob", 1, json!(["degraded", 2, ["alice", "bob"]]));
    assert_eq!(status(&lab, "bob")["nodes"][2]["state"], "down");
    succeeds(&lab, "bob", "echo mine >/root/taken.tar.gz");
    fails(&lab, "bob", "palisade cluster report /root/taken.tar.gz", &["File exists"]);
    let names =
        succeeds(&lab, "bob", "cd /root && grep mine taken.tar.gz && tar tzf $(palisade cluster report)");
    assert!(
        ["alice/palisade.log", "bob/drbd.conf", "charlie/unreachable.txt"]
            .iter()
            .all(|name| names.contains(name)),
        "{names}"
    );
    let all = succeeds(&lab, "bob", "tar xzOf /root/palisade-report-*");
    assert!(
        all.contains("quorum majority;")
            && all.contains("pdsk( ")
            && !all.contains(secret.trim())
            && !all.contains("hunter2")
    );

    lab.power_cut("alice").unwrap();
    is("bob", 2, json!(["unavailable", 0, ["alice", "bob", "charlie"]]));
    assert!(succeeds(&lab, "bob", "palisade volume list").contains("unavailable  0 of 2"));
    lab.power_cut("bob").unwrap();
    power_on(&lab, "bob");
    shows(&lab, "bob", "palisade explain", "The boot is waiting for alice");
}

#[test]
fn a_node_that_a_new_volume_waits_for_is_missed() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    // This file delays charlie's join after its return.
    succeeds(&lab, "charlie", "mkdir -p /var/lib/volumes && echo mine >/var/lib/volumes/web && sync");
    lab.power_cut("charlie").unwrap();
    let create = "palisade volume create web --size 8M --on alice,charlie --tiebreaker bob --allow-degraded";
    succeeds(&lab, "alice", create);
    let status = shell(&lab, "alice", "palisade status");
    assert!(status.code == Some(1) && status.out.contains("2 of 3 nodes up"), "{}", status.out);
    power_on(&lab, "charlie");
    fails(&lab, "bob", "palisade volume move web alice charlie", &["charlie is already being added"]);
    // The volume gets quorum even if its tiebreaker is missing by then.
    succeeds(&lab, "bob", "palisade drbdadm down web");
    succeeds(&lab, "charlie", "rm /var/lib/volumes/web");
    shows(&lab, "alice", "palisade status --json", "\"pending\": []");
    succeeds(
        &lab,
        "alice",
        "grep 'quorum majority' /etc/drbd.d/web.res && echo data | dd of=/dev/drbd/by-res/web/0 conv=fsync,nocreat",
    );
}

#[test]
fn doctor_names_the_causes_on_the_host() {
    let _turn = Turn::take().unwrap();
    let lab = with_web();
    healthy(&lab, "alice");
    let findings = "palisade doctor --no-ssh --record >/dev/null; palisade monitor metrics --once | grep ^palisade_doctor_finding";
    let before = shell(&lab, "alice", findings).out;
    let names = |node: &str, area: &str, text: &str| {
        shows(&lab, node, "palisade doctor --no-ssh", text);
        let label = format!("area=\"{area}\"");
        assert!(succeeds(&lab, node, findings).contains(&label) && !before.contains(&label), "{before}");
    };

    succeeds(&lab, "bob", "systemctl -q disable palisade@web.target");
    names("bob", "boot", "systemctl enable palisade@web.target");

    succeeds(&lab, "bob", "iptables -A INPUT -p tcp --syn --dport 7790 -j DROP");
    names("alice", "firewall", "a firewall blocks one direction");
    succeeds(&lab, "bob", "iptables -F");

    succeeds(&lab, "alice", "ip link set eth0 mtu 9000");
    names("alice", "mtu", "Large packets do not reach bob");
    succeeds(&lab, "alice", "ip link set eth0 mtu 1500");

    let connected = |node: &str| shows(&lab, node, "palisade drbdadm cstate web:alice", "Connected");
    for _ in 0..3 {
        succeeds(&lab, "bob", "palisade drbdadm disconnect web && palisade drbdadm connect web");
        connected("bob");
    }
    assert!(!shell(&lab, "alice", "palisade doctor --no-ssh").out.contains("keeps breaking"));
    for _ in 0..3 {
        connected("charlie");
        lab.partition(&["charlie"]).unwrap();
        shows(&lab, "alice", "palisade drbdadm cstate web:charlie", "Connecting");
        lab.order("heal", &[]).unwrap();
        shows(&lab, "alice", "palisade drbdadm cstate web:charlie", "Connected");
    }
    names("alice", "flapping", "The connection to charlie keeps breaking");

    let small = "mv /var/lib/volumes /root/pool && mkdir /var/lib/volumes && mount -t tmpfs -o size=200M none /var/lib/volumes";
    succeeds(
        &lab,
        "bob",
        &format!(
            "palisade drbdadm detach web && {small} && cp /root/pool/web /var/lib/volumes && palisade drbdadm attach web"
        ),
    );
    succeeds(&lab, "bob", "fallocate -l 160M /var/lib/volumes/filler");
    names("bob", "pool", "its volumes can fill it");
    shell(&lab, "bob", "cat /dev/zero >>/var/lib/volumes/filler");
    succeeds(&lab, "alice", "dd if=/dev/urandom of=/srv/web/file bs=1M count=16 conv=fsync status=none");
    shows(&lab, "bob", "palisade explain web", "Pool files is full");

    let squat = "systemd-run -q python3 -c 'import socket, signal; s = socket.create_server((\"\", 7790)); signal.pause()'";
    succeeds(&lab, "charlie", &format!("palisade drbdadm disconnect web && {squat}"));
    names("charlie", "port-in-use", "python3 (PID");
}
