//! Lost majorities, lost stores and restored ones.

use palisade_api::types::Publication;
use palisade_api::{Code, call};
use palisade_record::change::Change;
use palisade_record::operation::{Operation, Request};
use palisade_testing::Wait;

use crate::node::{Node, converged, group};

#[test]
fn a_minority_refuses_until_it_is_recovered_and_nothing_is_lost() {
    let mut nodes = group(&["alice", "bob", "carol"]);
    assert!(!nodes[0].call(&call::recover()).unwrap());
    nodes[0].kill();
    nodes[1].create("majority").unwrap();
    nodes[1..].iter_mut().for_each(Node::kill);
    nodes[0].start();
    let refusal = nodes[0].create("refused").unwrap_err();
    assert!(refusal.code == Code::Unavailable && refusal.message.contains("without bob, carol"), "{refusal}");
    assert!(nodes[0].call(&call::recover()).unwrap());
    nodes[0].create("minority").unwrap();
    nodes.iter_mut().for_each(Node::start);
    assert_eq!(converged(&nodes), ["majority", "minority"]);
}

#[test]
fn each_of_two_nodes_continues_alone() {
    let mut nodes = group(&["alice", "bob"]);
    for name in ["old-0", "old-1"] {
        nodes[0].create(name).unwrap();
    }
    converged(&nodes);
    for at in [0, 1] {
        nodes[1 - at].kill();
        nodes[at].start();
        nodes[at].create(&format!("new-{at}")).unwrap();
        nodes[at].call(&call::delete_token(&format!("old-{at}"))).unwrap();
    }
    nodes[0].start();
    assert_eq!(converged(&nodes), ["new-0", "new-1"]);
}

#[test]
fn two_epochs_merge_although_each_has_removed_the_leader_of_the_other() {
    let mut nodes = group(&["alice", "bob", "carol", "dave"]);
    for (side, other) in [(0, 1), (1, 0)] {
        [other, other + 2].into_iter().for_each(|at| nodes[at].kill());
        [side, side + 2].into_iter().for_each(|at| nodes[at].start());
        nodes[side].call(&call::recover()).unwrap();
        // It keeps the removed node from discarding its record.
        let change =
            Change { id: side.to_string(), nodes: [nodes[other].name.clone()].into(), ..Change::default() };
        nodes[side]
            .call(&call::publish(&Publication {
                operation: String::new(),
                change,
                replaces: Vec::new(),
                volume: None,
            }))
            .unwrap();
        nodes[side].call(&call::remove_node(&nodes[other].name)).unwrap();
        nodes[side + 2].create(&format!("side-{side}")).unwrap();
    }
    nodes.iter_mut().for_each(Node::start);
    assert_eq!(converged(&nodes[2..]), ["side-0", "side-1"]);
}

#[test]
fn damaged_stores_are_kept_and_replaced_from_the_last_good_one() {
    let mut nodes = group(&["alice", "bob", "carol"]);
    nodes[0].create("precious").unwrap();
    converged(&nodes);
    nodes[..2].iter_mut().for_each(Node::kill);
    let mut bytes = std::fs::read(nodes[0].path("record.redb")).unwrap();
    std::fs::write(nodes[1].path("record.redb"), &bytes[..5000]).unwrap();
    while let Some(at) = bytes.windows(8).position(|word| word == b"precious") {
        bytes[at] = b'x';
    }
    std::fs::write(nodes[0].path("record.redb"), bytes).unwrap();
    nodes.iter_mut().for_each(Node::start);
    assert_eq!(converged(&nodes), ["precious"]);
    for node in &nodes[..2] {
        assert!(
            node.path("").read_dir().unwrap().any(|file| file
                .unwrap()
                .file_name()
                .to_string_lossy()
                .contains("damaged"))
        );
    }
}

/// The first two nodes run on backups that have "deleted" and lack "kept". The others are off.
fn with_restored_majority(names: &[&str]) -> Vec<Node> {
    let mut nodes = group(names);
    nodes[0].create("deleted").unwrap();
    converged(&nodes);
    let copy = |nodes: &mut [Node], from, to| {
        nodes.iter_mut().for_each(Node::kill);
        for node in &mut nodes[..2] {
            std::fs::copy(node.path(from), node.path(to)).unwrap();
            node.start();
        }
    };
    copy(&mut nodes, "record.redb", "backup");
    nodes.iter_mut().for_each(Node::start);
    nodes[2].create("kept").unwrap();
    nodes[2].call(&call::delete_token("deleted")).unwrap();
    converged(&nodes);
    copy(&mut nodes, "backup", "record.redb");
    nodes
}

#[test]
fn a_majority_with_diverged_logs_continues_without_the_third_node() {
    let mut nodes = with_restored_majority(&["alice", "bob", "carol"]);
    nodes[0].create("new").unwrap();
    nodes[1].kill();
    nodes[2].start();
    Wait::seconds(60).until_some("the merged record", || {
        [0, 2].iter().all(|n| nodes[*n].objects().iter().eq(["kept", "new"])).then_some(())
    });
    nodes[1].start();
    assert_eq!(converged(&nodes), ["kept", "new"]);
}

#[test]
fn a_restored_majority_does_not_undo_what_another_node_knows() {
    for writes in [0, 2, 9] {
        let mut nodes = with_restored_majority(&["alice", "bob", "carol", "dave"]);
        let mut expected = vec!["kept".to_owned()];
        expected.extend(
            (0..writes)
                .map(|number| format!("new-{number}"))
                .inspect(|name| drop(nodes[0].create(name).unwrap())),
        );
        assert!(!nodes[0].call(&call::recover()).unwrap());
        nodes[2].start();
        assert_eq!(converged(&nodes[..3]), expected);
        // The leader now has all that dave knows, but in another log.
        nodes[3].start();
        assert_eq!(converged(&nodes), expected);
    }
}

#[test]
fn concurrent_transactions_each_commit_once_and_reach_a_node_beyond_the_log() {
    let mut nodes = group(&["alice", "bob", "carol"]);
    nodes[2].kill();
    let created: usize = std::thread::scope(|scope| {
        let count = |node: &Node| (0..280).filter(|number| node.create(&number.to_string()).is_ok()).count();
        [&nodes[0], &nodes[1]]
            .map(|node| scope.spawn(move || count(node)))
            .map(|thread| thread.join().unwrap())
            .iter()
            .sum()
    });
    nodes[2].start();
    assert_eq!((created, converged(&nodes).len()), (280, 280));
}

#[test]
fn a_later_command_takes_the_claim() {
    let alice = Node::new("alice");
    for id in ["first", "second"] {
        alice
            .call(&call::begin(&Request {
                operation: Operation {
                    id: id.to_owned(),
                    volumes: ["web".to_owned()].into(),
                    ..Operation::default()
                },
                ..Request::default()
            }))
            .unwrap();
    }
    let publish = |id: &str| {
        let change = Change { id: id.to_owned(), volume: Some("web".to_owned()), ..Change::default() };
        alice.call(&call::publish(&Publication {
            operation: id.to_owned(),
            change,
            replaces: Vec::new(),
            volume: None,
        }))
    };
    assert!(publish("first").unwrap_err().message.contains("taken over 'web'"));
    publish("second").unwrap();
}
