//! The state for programs that ask many engines: from a file while nothing happens, and never an old one.

use crate::support::{Cluster, LIMIT, Node, Setup, until};
use palisade_control::{Client, Command, Options, ResourceStatus};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

fn asked(node: &Node) -> Vec<ResourceStatus> {
    Client::statuses(&node.dir, std::slice::from_ref(&node.name), LIMIT).unwrap()
}

fn shown(node: &Node) -> PathBuf {
    node.dir.join(format!("{}.state", node.name))
}

fn wait_until_shown(node: &Node) {
    until("the state of an engine at rest", || shown(node).exists().then_some(()));
}

fn signal(node: &Node, name: &str) {
    let done = std::process::Command::new("kill").args([name, &node.pid().to_string()]).status().unwrap();
    assert!(done.success());
}

#[test]
fn the_state_of_an_engine_at_rest_comes_from_its_file() {
    let mut cluster = Cluster::prepare(&Setup::default());
    let node = &mut cluster.nodes[0];
    node.spawn();
    assert_eq!(asked(node), []);
    node.configure();
    let state = node.status();
    wait_until_shown(node);
    signal(node, "-STOP");
    assert_eq!(asked(node), std::slice::from_ref(&state));
    signal(node, "-CONT");

    // A killed engine leaves its file. That does not count, not even while the next engine starts.
    node.kill();
    assert!(shown(node).exists());
    assert_eq!(asked(node), []);
    node.spawn();
    assert!(!shown(node).exists());
    assert_eq!(asked(node), []);
    node.configure();
    let mut next = asked(node).remove(0);
    // It is another engine that has these states.
    next.history.clone_from(&state.history);
    assert_eq!(next, state);

    // With many volumes as well.
    for volume in 1..=600 {
        node.ok(Command::NewMinor { minor: node.minor + u32::from(volume), volume, options: Options::new() });
    }
    wait_until_shown(node);
    assert_eq!(asked(node)[0].devices.len(), 601);

    node.ok(Command::RenameResource { new_name: "data".into() });
    assert!(!shown(node).exists());
    node.name = "data".into();
    wait_until_shown(node);
    assert_eq!(asked(node)[0].name, "data");
    node.down();
    assert!(!shown(node).exists());
}

/// A node can have hundreds of engines at rest, which peers wake every few seconds.
#[test]
fn a_sign_of_life_leaves_the_file_as_it_is() {
    let mut setup = Setup::default();
    setup.net.push(("ping-int", "1"));
    let cluster = Cluster::ready(&setup);
    let node = &cluster.nodes[0];
    wait_until_shown(node);
    let found = || std::fs::metadata(shown(node)).unwrap();
    let first = found();
    until("its renewal", || (found().modified().unwrap() != first.modified().unwrap()).then_some(()));
    assert_eq!(found().ino(), first.ino());
    assert_eq!(asked(node)[0].name, node.name);
}

#[test]
fn a_change_is_never_overlooked() {
    let mut cluster = Cluster::ready(&Setup::default());
    let node = &mut cluster.nodes[0];
    let minor = node.minor;
    let changes = [(Command::SuspendIo { minor }, true), (Command::ResumeIo { minor }, false)];
    for (command, suspended) in changes.clone() {
        wait_until_shown(node);
        node.ok(command);
        assert_eq!(asked(node)[0].suspended_user, suspended);
    }
    // Around the moment in which the state is shown again.
    for wait in (90..=110).map(Duration::from_millis) {
        for (command, suspended) in changes.clone() {
            node.ok(command);
            assert_eq!(asked(node)[0].suspended_user, suspended);
            std::thread::sleep(wait);
            assert_eq!(asked(node)[0].suspended_user, suspended);
        }
    }
}
