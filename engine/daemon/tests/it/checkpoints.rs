//! Changed blocks since a checkpoint, as `nbdinfo` and `qemu-img` see them. The tests with loop devices need root.

use crate::support::loop_device::{Loop, run};
use crate::support::views::{MIB, Workload, content, request, setup};
use crate::support::{Cluster, MINOR, Node, Setup, map_of, nbd_uri};
use palisade_control::{Command, NewView, ViewVolume};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

const GRANULARITY: u64 = 64 << 10;

fn checkpoint(node: &mut Node, name: &str) {
    node.create_view(NewView { checkpoint: Some(name.into()), ..request("first") });
    node.delete_view("first");
}

fn view_since(node: &mut Node, since: &str) -> ViewVolume {
    node.create_view(NewView { since: Some(since.into()), ..request("since") })
}

/// Offset and length of each run that a view reports as changed.
fn dirty_runs(view: &ViewVolume, since: &str) -> Vec<[u64; 2]> {
    let map = map_of(&view.socket, &format!("qemu:dirty-bitmap:{since}"));
    map.into_iter().filter(|run| run[2] == 1).map(|[offset, len, _]| [offset, len]).collect()
}

/// Bytes that node 1 reports as changed since checkpoint `c`; `None` for all of the volume.
fn changed(cluster: &mut Cluster) -> Option<u64> {
    let view = view_since(&mut cluster.nodes[1], "c");
    let bytes = dirty_runs(&view, "c").iter().map(|run| run[1]).sum();
    cluster.nodes[1].delete_view("since");
    (bytes < view.size).then_some(bytes)
}

fn checkpoint_file(node: &Node) -> PathBuf {
    node.dir.join(format!("drbd-minor-{MINOR}.checkpoints"))
}

/// Starts node 1 as `drbdadm up` does.
fn bring_up(cluster: &mut Cluster) {
    cluster.nodes[1].apply_al();
    cluster.up(1);
    cluster.await_equal(1, 0);
}

/// Node 1 has the checkpoint `c`, and one write since.
fn tracked(on_device: bool) -> (Option<Loop>, Cluster) {
    let mut cluster = Cluster::prepare(&setup());
    let device = on_device.then(|| Loop::under(&mut cluster.nodes[1], 512));
    cluster.start_prepared();
    checkpoint(&mut cluster.nodes[1], "c");
    cluster.nodes[0].nbd().write(MIB, &[1; 512]).unwrap();
    (device, cluster)
}

#[test]
fn incremental_copies_stay_equal_through_switchovers_resyncs_and_restarts() {
    let mut cluster = Cluster::ready(&setup());
    let mut workload = Workload::new(4, &mut cluster.nodes[0]);
    let mut backup = vec![0xff; workload.content.len()];
    for round in 0..6 {
        workload.run(&cluster.nodes[0], 10);
        match round {
            2 => {
                cluster.switch_over(0, 1);
                workload.run(&cluster.nodes[1], 10);
                cluster.switch_over(1, 0);
            }
            3 => {
                cluster.nodes[1].down();
                assert_eq!(checkpoint_file(&cluster.nodes[1]).metadata().unwrap().mode() & 0o777, 0o600);
                workload.run(&cluster.nodes[0], 10);
                bring_up(&mut cluster);
            }
            4 => cluster.nodes[1].reattach(),
            _ => {}
        }
        let (node, since) = (&mut cluster.nodes[1], format!("c{round}"));
        assert_eq!(node.views().checkpoints.len(), round.min(1), "round {round}");
        let next = Some(format!("c{}", round + 1));
        let view = node.create_view(NewView { since: Some(since.clone()), checkpoint: next, ..request("v") });
        let expected = workload.content.clone();
        // These belong to the next round.
        workload.run(&cluster.nodes[0], 10);
        let (image, runs) = (content(&view).unwrap(), dirty_runs(&view, &since));
        for [offset, len] in runs.iter().map(|run| run.map(|n| n as usize)) {
            backup[offset..][..len].copy_from_slice(&image[offset..][..len]);
        }
        assert!(backup == expected, "round {round}");
        let copied: u64 = runs.iter().map(|run| run[1]).sum();
        // After a detach under a Primary, the activity log's extents are resynced, and they cover this small volume.
        assert!(copied < view.size || matches!(round, 0 | 4), "round {round} copied {copied} bytes");
        cluster.nodes[1].delete_view("v");
        cluster.nodes[1].ok(Command::DeleteCheckpoint { name: since });
    }
    assert_eq!(Vec::from_iter(cluster.nodes[1].views().checkpoints.into_iter().map(|c| c.name)), ["c6"]);
}

#[test]
fn scattered_changes_in_a_large_volume_are_reported_closely() {
    let mut cluster = Cluster::ready(&Setup { bytes: 10 << 30, ..setup() });
    checkpoint(&mut cluster.nodes[1], "c");
    let mut nbd = cluster.nodes[0].nbd();
    let places = || (0..100).map(|n| n * 101 * MIB);
    // Zeroes count as any write does, and keep the test's files sparse.
    places().for_each(|place| nbd.request(6, place + 4096, MIB as u32, &[]).unwrap());
    let view = view_since(&mut cluster.nodes[1], "c");
    let expected: Vec<_> = places().map(|place| [place, MIB + GRANULARITY]).collect();
    assert_eq!(dirty_runs(&view, "c"), expected);
    assert_eq!(view.changed, Some(100 * (MIB + GRANULARITY)));
    assert!(run("nbdinfo", &["--no-content", &nbd_uri(&view.socket)]).contains("qemu:dirty-bitmap:c"));

    // qemu-img shows a dirty extent as one without data.
    let source = format!(
        "driver=nbd,server.type=unix,server.path={},x-dirty-bitmap=qemu:dirty-bitmap:c",
        view.socket.display()
    );
    let map = run("qemu-img", &["map", "--output=json", "--image-opts", &source]);
    let dirty: Vec<&str> = map.lines().filter(|line| line.contains(r#""data": false"#)).collect();
    assert_eq!(dirty.len(), 100);
    for (line, [start, length]) in dirty.into_iter().zip(expected) {
        assert!(line.contains(&format!(r#""start": {start}, "length": {length},"#)), "{line}");
    }
}

#[test]
fn everything_has_changed_after_a_crash_a_resize_or_a_forced_detach() {
    let crash = |cluster: &mut Cluster| {
        cluster.nodes[1].kill();
        bring_up(cluster);
    };
    let force_detach = |cluster: &mut Cluster| {
        let node = &mut cluster.nodes[1];
        node.ok(Command::Detach { minor: MINOR, force: true, diskless: false });
        node.await_disk("Diskless");
        node.down();
        bring_up(cluster);
    };
    let events: [fn(&mut Cluster); 3] = [crash, force_detach, |cluster| cluster.grow(24 * MIB)];
    for (n, event) in events.into_iter().enumerate() {
        let (_, mut cluster) = tracked(false);
        event(&mut cluster);
        assert_eq!(changed(&mut cluster), None, "event {n}");
        assert_eq!(cluster.nodes[1].views().checkpoints, []);
    }
}

#[test]
fn everything_has_changed_if_the_disk_or_the_record_was_touched_while_down() {
    let write = |node: &Node| {
        File::options().write(true).open(&node.disk).unwrap().write_all_at(&[1; 512], 2 * MIB).unwrap();
    };
    let damage_record = |node: &Node| {
        let mut record = fs::read(checkpoint_file(node)).unwrap();
        let last_word = record.len() - 5;
        record[last_word] ^= 1;
        fs::write(checkpoint_file(node), record).unwrap();
    };
    for on_device in [false, true] {
        let events: [fn(&Node); 2] = [write, damage_record];
        for (n, event) in events.into_iter().enumerate() {
            let (_device, mut cluster) = tracked(on_device);
            cluster.nodes[1].down();
            bring_up(&mut cluster);
            assert_eq!(changed(&mut cluster), Some(GRANULARITY), "on a device: {on_device}");
            cluster.nodes[1].down();
            event(&cluster.nodes[1]);
            bring_up(&mut cluster);
            assert_eq!(changed(&mut cluster), None, "event {n}, on a device: {on_device}");
        }
    }
}

/// As with a snapshot of a logical volume, the kernel counts no write to the device.
#[test]
fn everything_has_changed_if_the_disk_was_reverted_below_its_device() {
    let (device, mut cluster) = tracked(true);
    let file = cluster.nodes[1].dir.join("disk");
    cluster.nodes[1].down();
    let snapshot = fs::read(&file).unwrap();
    bring_up(&mut cluster);
    cluster.nodes[0].nbd().write(2 * MIB, &[2; 512]).unwrap();
    checkpoint(&mut cluster.nodes[1], "later");
    cluster.nodes[1].down();
    let device = device.unwrap();
    let written = device.written();
    let below = File::options().write(true).open(&file).unwrap();
    below.write_all_at(&snapshot, 0).and_then(|()| below.sync_all()).unwrap();
    cluster.nodes[1].apply_al();
    assert_eq!(device.written(), written);
    cluster.up_alone(1);
    assert_eq!(cluster.nodes[1].views().checkpoints, []);
}

#[test]
#[ignore = "needs the engine of release 0.1.0 in PALISADED_RELEASED; see ocf-tests/tiers.toml"]
fn a_released_engine_opens_a_stamped_disk_and_everything_has_changed_after_it() {
    let (_, mut cluster) = tracked(false);
    for program in [Some(std::env::var_os("PALISADED_RELEASED").unwrap().into()), None] {
        cluster.nodes[1].down();
        cluster.nodes[1].program = program;
        bring_up(&mut cluster);
        cluster.nodes[0].nbd().write(2 * MIB, &[2; 512]).unwrap();
    }
    assert_eq!(changed(&mut cluster), None);
}
