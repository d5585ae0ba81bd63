//! The HTTP API over TLS, with curl.

use std::process::Command;

use palisade_api::call;
use palisade_api::types::{Member, NewToken};
use palisade_testing::Wait;

use crate::node::{Node, converged, group};

/// Returns the body, followed by the status.
fn curl(node: &Node, token: &str, path: &str, more: &[&str]) -> String {
    let host = format!("{}:{}", node.name, node.port());
    let mut command = Command::new("curl");
    command.args([
        "-sS",
        "--noproxy",
        "*",
        "-w",
        "%{http_code}",
        "--resolve",
        &format!("{host}:127.0.0.1"),
        "--oauth2-bearer",
        token,
    ]);
    let output = command
        .arg("--cacert")
        .arg(node.path("ca.crt"))
        .args(more)
        .arg(format!("https://{host}{path}"))
        .output()
        .unwrap();
    String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
}

#[test]
fn tokens_limit_access_on_every_member_and_cannot_be_read() {
    let nodes = group(&["alice", "bob"]);
    let (alice, bob) = (&nodes[0], &nodes[1]);
    let reader = alice.create("reader").unwrap();
    let admin = alice
        .call(&call::create_token(&NewToken { name: "ops".to_owned(), admin: true, lifetime: None }))
        .unwrap()
        .token;
    std::fs::write(bob.path("large"), vec![b' '; 2 << 20]).unwrap();
    let large = format!("@{}", bob.path("large").display());
    let cases: [(&str, &str, &[&str], &str); 9] = [
        ("wrong", "/v1/history", &[], "401"),
        (&reader, "/v1/group", &[], "200"),
        (&reader, "/v1/tokens", &["-d", r#"{"name":"x"}"#], "403"),
        (&admin, "/v1/tokens", &["-d", r#"{"name":"x"}"#], "201"),
        (&admin, "/v1/tokens", &["-d", r#"{"name":"y","admn":true}"#], "400"),
        (&admin, "/v1/tokens", &["-d", &large], "413"),
        (&admin, "/local/changes", &[], "404"),
        (&admin, "/v1/tokens/reader", &["-X", "DELETE"], "204"),
        (&reader, "/v1/group", &[], "401"),
    ];
    for (token, path, more, status) in cases {
        let answer = curl(bob, token, path, more);
        assert!(answer.ends_with(status), "{path} {more:?}: {answer}");
    }
    assert!(
        curl(alice, &admin, "/v1/history", &[])
            .contains(r#""user":"token:ops","command":"manager token create x""#)
    );
    for file in ["record.redb", "log"] {
        assert!(
            !String::from_utf8_lossy(&std::fs::read(alice.path(file)).unwrap()).contains(&admin),
            "{file}"
        );
    }
}

#[test]
fn a_rejected_request_leaves_its_connection_open() {
    let nodes = group(&["alice"]);
    let alice = &nodes[0];
    let new = NewToken { name: "ops".to_owned(), admin: true, lifetime: None };
    let admin = alice.call(&call::create_token(&new)).unwrap().token;
    // Too large to arrive with the headers.
    std::fs::write(alice.path("body"), vec![b' '; 900 << 10]).unwrap();
    let body = format!("@{}", alice.path("body").display());
    for (token, path, status) in [
        ("wrong", "/v1/volumes/web/tags", 401),
        (&admin, "/v1/volumes/%ff/tags", 400),
        (&admin, "/v1/nothing", 404),
        (&admin, "/v1/history", 405),
    ] {
        let again = format!("https://alice:{}{path}", alice.port());
        let format = "%{http_code} after %{num_connects} connects";
        let answer = curl(alice, token, path, &["-X", "PUT", "-d", &body, "-w", format, &again]);
        assert!(answer.ends_with(&format!("{status} after 0 connects")), "{path}: {answer}");
    }
}

/// Returns a group whose first `count` stores are from before the token "deleted" was deleted, and the secrets of that
/// token and of "kept". All nodes are off.
fn restored(count: usize) -> (Vec<Node>, [String; 2]) {
    let mut nodes = group(&["alice", "bob", "carol"]);
    let secrets = ["deleted", "kept"].map(|name| nodes[0].create(name).unwrap());
    converged(&nodes);
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter().for_each(|node| node.copy("record.redb", "backup"));
    nodes.iter_mut().for_each(Node::start);
    nodes[0].call(&call::delete_token("deleted")).unwrap();
    converged(&nodes);
    nodes.iter_mut().for_each(Node::kill);
    nodes[..count].iter().for_each(|node| node.copy("backup", "record.redb"));
    (nodes, secrets)
}

/// Returns the first status that is not "retry later".
fn status(node: &Node, token: &str) -> String {
    Wait::seconds(60).until_some("a final answer", || {
        let answer = curl(node, token, "/v1/history", &["-o", "/dev/null"]);
        (answer != "503" && !answer.ends_with("000")).then_some(answer)
    })
}

#[test]
fn a_deleted_token_does_not_return_with_the_backups_of_all_nodes() {
    let (mut nodes, [deleted, kept]) = restored(3);
    // This one copies the record from the others.
    std::fs::remove_file(nodes[2].path("record.redb")).unwrap();
    nodes[0].start();
    assert!(curl(&nodes[0], &deleted, "/v1/history", &[]).ends_with("503"));
    nodes.iter_mut().for_each(Node::start);
    converged(&nodes);
    for node in &nodes {
        assert_eq!([status(node, &deleted), status(node, &kept)], ["401", "401"], "{}", node.name);
        assert_eq!(node.group().suspended_tokens, ["deleted", "kept"]);
    }

    assert_eq!([0, 1].map(|at| nodes[at].call(&call::resume_token("kept")).unwrap()), [true, false]);
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::start);
    converged(&nodes);
    for node in &nodes {
        assert_eq!([status(node, &deleted), status(node, &kept)], ["401", "200"], "{}", node.name);
    }
}

/// The restored leader also meets its own later vote here.
#[test]
fn one_intact_node_keeps_the_tokens_valid() {
    let (mut nodes, [deleted, kept]) = restored(2);
    nodes.iter_mut().rev().for_each(Node::start);
    assert_eq!([status(&nodes[0], &deleted), status(&nodes[0], &kept)], ["401", "200"]);
    assert_eq!(converged(&nodes), ["kept"]);
    assert!(nodes.iter().all(|node| status(node, &kept) == "200"));
}

#[test]
fn a_deleted_token_does_not_return_with_a_newer_backup_that_is_restored_last() {
    let (mut nodes, _) = restored(0);
    nodes.iter_mut().for_each(Node::start);
    let late = nodes[2].create("late").unwrap();
    converged(&nodes);
    nodes.iter_mut().for_each(Node::kill);
    nodes[2].copy("record.redb", "backup");
    nodes.iter().for_each(|node| node.copy("backup", "record.redb"));
    nodes[..2].iter_mut().for_each(Node::start);
    let new = nodes[0].create("new").unwrap();
    nodes[2].start();
    assert_eq!(converged(&nodes), ["kept", "late", "new"]);
    for node in &nodes {
        assert_eq!([status(node, &late), status(node, &new)], ["401", "200"], "{}", node.name);
    }
}

#[test]
fn a_node_that_joined_after_the_backups_accepts_no_token_until_it_is_added_again() {
    let (mut nodes, [_, kept]) = restored(0);
    nodes.iter_mut().for_each(Node::start);
    let dave = Node::new("dave");
    dave.join(&nodes[0]);
    Wait::seconds(60).until("dave's copy of the token", || status(&dave, &kept) == "200");
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter().for_each(|node| node.copy("backup", "record.redb"));
    nodes.iter().for_each(|node| std::fs::remove_file(node.path("nodes.json")).unwrap());
    nodes.iter_mut().for_each(Node::start);
    Wait::seconds(60).until("the advice", || dave.group().problems.concat().contains("manager add dave"));
    let answer = || curl(&dave, &kept, "/v1/history", &["-o", "/dev/null"]);
    assert_eq!(answer(), "503");

    // Silence does not mean that they know it again.
    nodes.iter_mut().for_each(Node::kill);
    let is_down = |member: &Member| member.error.as_ref().is_some_and(|why| why.contains("cannot connect"));
    Wait::seconds(60)
        .until("the silence", || dave.group().members.iter().filter(|one| is_down(one)).count() == 3);
    assert_eq!(answer(), "503");

    nodes.iter_mut().for_each(Node::start);
    dave.join(&nodes[0]);
    nodes.push(dave);
    assert_eq!(converged(&nodes), ["kept"]);
    Wait::seconds(60).until("the end of the advice", || nodes[3].group().problems.is_empty());
    assert_eq!(status(&nodes[3], &kept), "401");
}
