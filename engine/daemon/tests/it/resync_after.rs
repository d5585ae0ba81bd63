//! `resync-after`: engines of a host let each other's resyncs go first.

use crate::support::{Cluster, Node, Setup, until};
use palisade_control::{Command, Options, code};

fn after(node: &Node, before: &str) -> Command {
    let options: Options = [("resync-after", before)].into_iter().collect();
    Command::DiskOptions { minor: node.minor, options, set_defaults: false }
}

/// Replication state, and why a resync is suspended.
fn resync(node: &mut Node, peer: usize) -> [String; 2] {
    let device = &node.connection(peer).peer_devices[0];
    [device.replication_state.to_string(), device.resync_suspended.to_string()]
}

fn becomes(node: &mut Node, peer: usize, expected: [&str; 2]) {
    until(&format!("{expected:?} on node {}", node.id), || (resync(node, peer) == expected).then_some(()));
}

#[test]
fn a_resync_waits_while_the_one_before_is_paused_and_no_longer() {
    let mut before = Cluster::ready(&Setup::default());
    let mut waits = Cluster::prepare(&Setup { name: "r1".into(), minor: 901, ..Setup::default() });
    // The first nodes of both are one host.
    waits.nodes[0].dir.clone_from(&before.nodes[0].dir);
    (0..2).for_each(|n| waits.up(n));
    waits.skip_initial_sync();
    let command = after(&waits.nodes[0], "900");
    waits.nodes[0].ok(command);

    before.nodes[0].ok(Command::PauseSync { peer_node_id: 1, volume: 0 });
    // Otherwise a fast resync could end before the engine looks at the other volume.
    becomes(&mut waits.nodes[0], 1, ["Established", "dependency"]);
    waits.nodes[0].ok(Command::InvalidateRemote { peer_node_id: 1, volume: 0, reset_bitmap: true });
    becomes(&mut waits.nodes[0], 1, ["PausedSyncS", "dependency"]);
    becomes(&mut waits.nodes[1], 0, ["PausedSyncT", "peer"]);
    let refused = waits.nodes[0].refused(Command::ResumeSync { peer_node_id: 1, volume: 0 });
    assert_eq!(refused.code, 156);

    before.nodes[0].ok(Command::ResumeSync { peer_node_id: 1, volume: 0 });
    becomes(&mut waits.nodes[0], 1, ["Established", "no"]);
    waits.in_sync();

    // Nobody waits for an engine that is gone.
    before.nodes[0].ok(Command::PauseSync { peer_node_id: 1, volume: 0 });
    becomes(&mut waits.nodes[0], 1, ["Established", "dependency"]);
    waits.nodes[0].ok(Command::InvalidateRemote { peer_node_id: 1, volume: 0, reset_bitmap: true });
    becomes(&mut waits.nodes[0], 1, ["PausedSyncS", "dependency"]);
    before.nodes[0].kill();
    becomes(&mut waits.nodes[0], 1, ["Established", "no"]);
    waits.down_equal();
}

#[test]
fn volumes_that_would_wait_for_each_other_are_refused() {
    let mut one = Cluster::start(&Setup { nodes: 1, ..Setup::default() });
    let mut other = Cluster::prepare(&Setup { nodes: 1, name: "r1".into(), minor: 901, ..Setup::default() });
    other.nodes[0].dir.clone_from(&one.nodes[0].dir);
    other.up(0);
    let (one, other) = (&mut one.nodes[0], &mut other.nodes[0]);
    one.ok(after(one, "901"));
    assert_eq!(other.refused(after(other, "900")).code, code::RESYNC_AFTER_CYCLE);
    assert_eq!(other.refused(after(other, "-2")).code, code::RESYNC_AFTER);
    assert_eq!(other.running().volumes[0].backing.as_ref().unwrap().options.get("resync-after"), None);
    one.ok(after(one, "-1"));
    other.ok(after(other, "900"));
}
