//! Handlers that are followed by the end of the node: they send the event for a moment, and then the node ends.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::node::{Node, sink};
use crate::servers;

fn hook(name: &str, port: u16) -> String {
    format!("[[sink]]\nname = '{name}'\ntype = 'webhook'\nurl = 'http://127.0.0.1:{port}/'\n")
}

fn sysrq(node: &Node) -> String {
    std::fs::read_to_string(node.path("proc/sysrq-trigger")).unwrap()
}

#[test]
fn without_act_the_handler_only_notifies_and_waits_for_the_delivery() {
    let server = servers::http(&[200]);
    let node = Node::new(&hook("hook", server.port));
    assert_eq!(node.call("notify-emergency-reboot.sh", &["--budget", "20"]).0, 0);
    assert!(!server.nothing_more(), "the event was not delivered when the handler ended");
    assert_eq!(sysrq(&node), "");
    node.idle();
    assert!(server.nothing_more(), "it was delivered twice");
}

#[test]
fn a_deliverer_that_is_at_work_leaves_the_emergency_to_its_handler() {
    let (hanging, server) = (servers::hanging(), servers::http(&[200]));
    let node = Node::new(&format!(
        "{}events = ['io-error']\n{}events = ['emergency-reboot']\n",
        hook("stuck", hanging.port),
        hook("hook", server.port)
    ));
    assert_eq!(node.call("notify-io-error.sh", &[]).0, 0);
    node.until("nobody delivers", |status| !status["spool"]["deliverer"].is_null());
    let ids: BTreeSet<String> = (0..3)
        .map(|_| {
            assert_eq!(node.call("notify-emergency-reboot.sh", &["--budget", "20"]).0, 0);
            serde_json::from_str::<serde_json::Value>(&server.next().text).unwrap()["id"].to_string()
        })
        .collect();
    assert_eq!(ids.len(), 3, "one was delivered twice");
    node.until("the delivered emergencies stay in the spool", |status| status["spool"]["events"] == 1);
    assert!(server.nothing_more(), "one was delivered twice");
}

#[test]
fn act_presses_the_key_after_the_news_left() {
    let server = servers::http(&[200]);
    let node = Node::new(&hook("hook", server.port));
    assert_eq!(node.call("notify-emergency-shutdown.sh", &["--act", "--budget", "20"]).0, 0);
    assert_eq!(sysrq(&node), "o");
    assert!(server.next().text.contains("DRBD initiating emergency shutdown of node "));
    assert_eq!(node.call("notify-emergency-reboot.sh", &["--act", "--budget", "0"]).0, 0);
    assert_eq!(sysrq(&node), "b");
}

#[test]
fn sinks_that_hang_delay_the_end_by_the_budget_and_are_tried_again_afterwards() {
    let released = Arc::new(OnceLock::new());
    let (hanging, alive) = (servers::hanging_until(Arc::clone(&released)), servers::http(&[200]));
    let node =
        Node::new(&format!("{}timeout-s = 300\n{}", hook("stuck", hanging.port), hook("alive", alive.port)));
    let (code, took) = node.call("notify-emergency-reboot.sh", &["--act", "--budget", "1"]);
    assert_eq!((code, sysrq(&node).as_str()), (0, "b"));
    assert!(took >= Duration::from_secs(1), "{took:?}");
    node.logged("After 1000 ms the event");
    alive.next();
    released.set(()).unwrap();
    let status =
        node.until("no attempt was noted", |status| sink(status, "stuck")["failed"].as_u64() > Some(0));
    assert_eq!((&status["spool"]["events"], &sink(&status, "stuck")["waiting"]), (&1.into(), &1.into()));
    assert!(alive.nothing_more());
}

#[test]
fn a_disarmed_node_only_says_what_it_would_have_done() {
    let node = Node::new("[[sink]]\nname = 'log'\ntype = 'syslog'\n");
    std::fs::write(node.path("run/palisade/emergency-disarmed"), "").unwrap();
    assert_eq!(node.call("notify-emergency-reboot.sh", &["--act"]).0, 0);
    assert_eq!(sysrq(&node), "");
    node.logged("The emergency reboot is disarmed by ");
}

#[test]
fn neither_a_dead_spool_nor_a_missing_resource_keeps_an_emergency_from_its_end() {
    let server = servers::http(&[200]);
    let node = Node::new(&hook("hook", server.port));
    std::fs::create_dir_all(node.path("var/spool")).unwrap();
    std::fs::write(node.path("var/spool/palisade"), "in the way").unwrap();
    let status = node.handler("notify-emergency-reboot.sh", "").args(["--act", "--budget", "20"]).status();
    assert_eq!(status.unwrap().code(), Some(1));
    assert_eq!(sysrq(&node), "b");
    server.next();
}
