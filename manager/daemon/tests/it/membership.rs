//! Joining and leaving.

use palisade_api::call;
use palisade_api::types::Secret;
use palisade_testing::Wait;

use crate::node::{Node, converged, group};

#[test]
fn a_token_admits_one_named_node_in_time() {
    let [alice, bob, twin, carol] = ["alice", "bob", "bob", "carol"].map(Node::new);
    let refusal = |node: &Node, token: &Secret| node.call(&call::join(token)).unwrap_err().message;
    let token = alice.invite("bob", 1);
    Wait::seconds(30).until("the token to expire", || refusal(&carol, &token).contains("expired"));
    assert!(refusal(&bob, &token).contains("expired"));

    let token = alice.invite("bob", 600);
    assert!(refusal(&carol, &token).contains("is for bob, but this node is carol"));
    assert!(refusal(&bob, &Secret { token: token.token[..99].to_owned() }).contains("incomplete"));
    let mailed = Secret { token: format!("\u{feff}{}\r\n{}\r\n", &token.token[..72], &token.token[72..]) };
    for _ in 0..2 {
        assert_eq!(bob.call(&call::join(&mailed)).unwrap().members.len(), 2);
    }
    assert!(refusal(&twin, &token).contains("has been used"));
}

#[test]
fn a_removed_leader_loses_the_record_and_can_join_again() {
    let nodes = group(&["alice", "bob", "carol"]);
    nodes[0].create("before").unwrap();
    assert!(nodes[1].call(&call::remove_node("alice")).unwrap());
    nodes[2].create("after").unwrap();
    Wait::seconds(60)
        .until("alice to be alone", || nodes[0].group().members.len() == 1 && nodes[0].objects().is_empty());
    assert_eq!(converged(&nodes[1..]), ["after", "before"]);
    nodes[0].join(&nodes[2]);
    assert_eq!(converged(&nodes), ["after", "before"]);
}

#[test]
fn a_group_can_join_nodes_that_it_has_removed() {
    let nodes = group(&["alice", "bob", "carol", "dave"]);
    for node in &nodes[2..] {
        assert!(nodes[0].call(&call::remove_node(&node.name)).unwrap());
        Wait::seconds(60).until(
            "it to be alone",
            || matches!(&node.group().members[..], [only] if only.name == node.name),
        );
    }
    nodes[3].join(&nodes[2]);
    nodes[0].create("ours").unwrap();
    nodes[2].create("theirs").unwrap();
    nodes[0].join(&nodes[2]);
    assert_eq!(converged(&nodes), ["ours", "theirs"]);
}

#[test]
fn a_reinstalled_node_locks_out_its_predecessor() {
    let mut nodes = group(&["alice", "bob"]);
    let mut old = std::mem::replace(&mut nodes[1], Node::new("bob"));
    old.kill();
    nodes[1].join(&nodes[0]);
    nodes[1].create("new").unwrap();
    old.start();
    Wait::seconds(60).until("the old bob to be alone", || old.group().members.len() == 1);
    assert!(old.objects().is_empty());
    assert_eq!(converged(&nodes), ["new"]);
}

#[test]
fn two_groups_become_one_unless_names_clash() {
    let mut nodes = group(&["alice", "bob"]);
    let other = group(&["zoe", "bob"]);
    let refusal = other[0].call(&call::join(&nodes[0].invite("zoe", 600))).unwrap_err();
    assert!(refusal.message.contains("both groups have a node named bob"), "{refusal}");
    other[0].create("still-works").unwrap();
    nodes[0].call(&call::delete_token("zoe")).unwrap();

    nodes.extend(group(&["carol", "dave", "erin"]));
    nodes[1].create("left").unwrap();
    nodes[4].create("right").unwrap();
    nodes[3].join(&nodes[1]);
    assert_eq!(converged(&nodes), ["left", "right"]);
}
