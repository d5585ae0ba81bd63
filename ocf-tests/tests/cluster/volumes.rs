//! `palisade volume` on fresh servers that reach each other by ssh.

#![allow(clippy::unwrap_used)]

use crate::servers::{NODES, booted, fails, servers, shell, until};
use palisade_ocf_tests::{Lab, Ran, Turn};
use std::io::{BufRead, BufReader};
use std::time::{Duration, Instant};

fn volume(lab: &Lab, node: &str, words: &str) -> Ran {
    shell(lab, node, &format!("palisade volume {words}"))
}

fn done(lab: &Lab, node: &str, words: &str) -> String {
    let ran = volume(lab, node, words);
    assert!(ran.success, "{node}: {words}: {}{}", ran.out, ran.err);
    ran.out
}

/// Nothing of a volume is left on a node.
fn is_clean(lab: &Lab, node: &str) -> bool {
    let left = "ls /etc/drbd.d/*.res /var/lib/volumes/* /var/lib/palisade/volumes/* /etc/systemd/system/*/palisade@*; \
                pidof palisaded";
    shell(lab, node, left).out.is_empty()
}

#[test]
fn one_command_makes_a_volume_and_others_change_it() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    // Everything that is in the way is told at once, and nothing is changed.
    let refused = volume(&lab, "alice", "create web --size 900T --on alice,bob,nobody");
    for why in
        ["alice: not enough space: pool /var/lib/volumes has", "bob: not enough space: pool", "nobody: ssh:"]
    {
        assert!(refused.err.contains(why), "{}", refused.err);
    }
    assert!(is_clean(&lab, "alice") && is_clean(&lab, "bob"));

    let create = "create web --size 100M --on alice,bob --tiebreaker charlie --mkfs ext4 --mount /srv/web";
    let said = done(&lab, "alice", create);
    assert!(said.contains("web: 100 MiB on alice and bob, /dev/drbd100 on each node"), "{said}");
    lab.write("alice", "/srv/web/file", "kept").unwrap();
    // In a real terminal.
    let top = "tmux new-session -d -x 80 -y 24 -s top palisade monitor top; tmux capture-pane -p -t top";
    until("the volume on the screen", || shell(&lab, "alice", top).out.contains("web  Primary"));
    lab.must_on("alice", &["sh", "-c", "tmux send-keys -t top q"]).unwrap();
    let list = done(&lab, "charlie", "list --json");
    assert!(list.contains(r#""primary": "alice""#), "{list}");
    for words in [create, "add-replica web bob", "add-replica web charlie --tiebreaker"] {
        assert!(done(&lab, "alice", words).contains("nothing was changed"));
    }
    assert!(shell(&lab, "alice", "palisade node add charlie").success);
    let other = "palisade volume create web --size 8M --on alice,dave --mkfs xfs --mount /srv/other";
    fails(
        &lab,
        "alice",
        other,
        &["--size is 100 MiB", "--on is", "--tiebreaker is charlie", "--mkfs is ext4", "not mounted at"],
    );
    fails(&lab, "bob", &format!("palisade volume {create}"), &["not mounted at /srv/web"]);
    fails(&lab, "alice", "palisade volume add-replica web bob --tiebreaker", &["not a tiebreaker"]);
    // Proxmox VE would give the disk to another guest.
    fails(&lab, "alice", &format!("palisade volume {create} --allow-degraded"), &["already exists"]);

    for (directory, run) in [("backups/settings", "backup run"), ("schedules", "snapshots run")] {
        let path = format!("/var/lib/palisade/{directory}/web.json");
        assert!(shell(&lab, "bob", &format!("install -D /dev/null {path}")).success);
        for command in ["status", "doctor --no-ssh", run] {
            let ran = shell(&lab, "bob", &format!("palisade {command} 2>&1"));
            assert!(!ran.success && ran.out.contains(&format!("{path} is damaged")), "{}", ran.out);
        }
        lab.must_on("bob", &["rm", &path]).unwrap();
    }

    assert!(done(&lab, "charlie", "move web bob dave").contains("moved from bob to dave"));
    assert!(is_clean(&lab, "bob"));
    // What has the same name there since then is not the rest of this volume.
    let other = "resource web { on bob { node-id 0; address 10.0.0.9:7999; \
        volume 0 { device minor 7; disk /var/lib/volumes/other; meta-disk internal; } } }";
    lab.write("bob", "/etc/drbd.d/web.res", other).unwrap();
    let refused = volume(&lab, "charlie", "move web bob dave");
    assert!(refused.err.contains("bob: 'web' is a different volume"), "{}", refused.err);
    lab.must_on("bob", &["rm", "/etc/drbd.d/web.res"]).unwrap();
    assert!(!volume(&lab, "dave", "delete web --yes").success, "it is mounted on alice");
    lab.must_on("alice", &["umount", "/srv/web"]).unwrap();
    until("the file on the new replica", || {
        shell(&lab, "dave", "mount /dev/drbd100 /mnt && cat /mnt/file && umount /mnt").out == "kept"
    });
    assert!(done(&lab, "dave", "grow web 150M").contains("web: 150 MiB"));
    assert!(done(&lab, "dave", "grow web 150M").contains("already"));
    until("the end of its use", || volume(&lab, "dave", "delete web --yes").success);
    assert!(NODES.iter().all(|node| is_clean(&lab, node)));
}

/// What podman needs where there are no control groups of its own, and no network.
const CONTAINERS: &str = "\
mkdir -p /etc/containers /image/bin /image/data; cp /bin/busybox /image/bin/
printf '[engine]\ncgroup_manager=\"cgroupfs\"\nevents_logger=\"file\"\nvolume_plugin_timeout=60\n[engine.volume_plugins]\npalisade=\"/run/docker/plugins/palisade.sock\"\n' >/etc/containers/containers.conf
printf '[storage]\ndriver=\"vfs\"\nrunroot=\"/run/containers/storage\"\ngraphroot=\"/var/lib/containers/storage\"\n' >/etc/containers/storage.conf
printf '{\"default\":[{\"type\":\"insecureAcceptAnything\"}]}' >/etc/containers/policy.json
tar -C /image -c . | podman import -q - image:1";

#[test]
fn a_container_finds_its_data_on_another_node() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    for node in ["alice", "bob"] {
        let ran = shell(&lab, node, CONTAINERS);
        assert!(ran.success, "{}{}", ran.out, ran.err);
        lab.must_on(node, &["systemctl", "start", "palisade-volumes.socket"]).unwrap();
    }
    let podman = |node: &str, words: &str| {
        let ran = shell(&lab, node, &format!("podman {words}"));
        if ran.success { Ok(ran.out) } else { Err(ran.err) }
    };
    let container = |script: &str| {
        format!(
            "run --rm --network none --cgroups disabled -v web:/data image:1 /bin/busybox sh -c '{script}'"
        )
    };
    let unknown = podman("alice", "volume create --driver palisade web").unwrap_err();
    assert!(unknown.contains("-o size=10G -o on=alice,bob"), "{unknown}");
    let options = "-o size=100M -o on=alice,bob -o tiebreaker=charlie";
    // What Podman gives up after a while goes on, and the next call finds it.
    let create = format!("volume create --driver palisade {options} web");
    until("a volume", || podman("alice", &create).is_ok());
    until("the volume on the other node", || podman("bob", "volume create --driver palisade web").is_ok());

    podman("alice", &container("echo kept >/data/file")).unwrap();
    let read = container("cat /data/file");
    until("the data on the other node", || podman("bob", &read).is_ok_and(|said| said == "kept\n"));

    // While one uses it, nobody else does.
    let mut user = lab
        .begin("alice", &["sh", "-c", &format!("podman {}", container("touch /data/used; sleep 1000"))])
        .unwrap();
    until("its use", || done(&lab, "bob", "list --json").contains(r#""primary": "alice""#));
    let refused = podman("bob", &read).unwrap_err();
    assert!(refused.contains("in use on alice"), "{refused}");
    // Its power goes, and the data is served elsewhere.
    lab.power_cut("alice").unwrap();
    user.wait().unwrap();
    until("the data after a power cut", || podman("bob", &read).is_ok_and(|said| said == "kept\n"));
}

/// Begins a command, cuts the power of a node when it says some words, and repeats it when the node is back.
fn interrupt(lab: &Lab, victim: &str, at: &str, words: &str) {
    let line = format!("exec palisade volume {words}");
    let mut running = lab.begin("alice", &["sh", "-c", &line]).unwrap();
    let said = BufReader::new(running.stderr.take().unwrap());
    let said: Vec<String> =
        said.lines().map_while(Result::ok).take_while(|line| !line.contains(at)).collect();
    lab.power_cut(victim).unwrap();
    running.wait().unwrap();
    lab.order("start", &[victim]).unwrap();
    booted(lab, victim);
    let end = Instant::now() + Duration::from_secs(120);
    let last = loop {
        let ran = volume(lab, "alice", words);
        let last = format!("{said:?}\n{}{}", ran.out, ran.err);
        if ran.success {
            break last;
        }
        assert!(Instant::now() < end, "{words}, {victim} off at '{at}': {last}");
    };
    eprintln!("{words}, {victim} off at '{at}': {last}");
}

#[test]
fn a_command_goes_on_after_a_power_cut() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    let create = "create web --size 100M --on alice,bob --tiebreaker charlie --mkfs ext4";
    interrupt(&lab, "bob", "disks, configuration", create);
    done(&lab, "alice", "delete web --yes");
    interrupt(&lab, "alice", "a file system", create);
    let mount = "mount /dev/drbd100 /mnt && echo kept >/mnt/file && umount /mnt";
    until("a volume that can be written", || shell(&lab, "alice", mount).success);
    interrupt(&lab, "dave", "a new replica", "move web bob dave");
    interrupt(&lab, "alice", "growing the backing disks", "grow web 150M");
    until("the data", || {
        shell(&lab, "dave", "mount /dev/drbd100 /mnt && cat /mnt/file; umount /mnt").out == "kept\n"
    });
    interrupt(&lab, "dave", "removing", "delete web --yes");
    assert!(NODES.iter().all(|node| is_clean(&lab, node)));
}
