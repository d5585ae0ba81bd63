//! No event is lost, no wait is endless, and nothing grows without limit.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use crate::node::{Node, TEST_TIMEOUT, sink};
use crate::servers;

fn hook(port: u16) -> String {
    format!("[[sink]]\nname = 'hook'\ntype = 'webhook'\nurl = 'http://127.0.0.1:{port}/'\n")
}

#[test]
fn a_failed_delivery_is_tried_again() {
    let server = servers::http(&[500, 503, 200]);
    let node = Node::new(&hook(server.port));
    assert_eq!(node.call("notify-io-error.sh", &[]).0, 0);
    server.next();
    node.idle();
    let status = node.status();
    assert_eq!((&sink(&status, "hook")["sent"], &sink(&status, "hook")["failed"]), (&1.into(), &2.into()));
    assert!(node.logged("next attempt in 2 s").contains("returned HTTP status 503"));
}

#[test]
fn a_crash_of_the_deliverer_loses_nothing() {
    let gone = servers::http(&[500]);
    let node = Node::new(&hook(gone.port));
    for _ in 0..3 {
        assert_eq!(node.call("notify-io-error.sh", &[]).0, 0);
    }
    node.until("no attempt", |status| sink(status, "hook")["failed"].as_u64() > Some(0));
    node.crash_deliverer();
    assert_eq!(node.status()["spool"]["events"], 3);
    let server = servers::http(&[200]);
    node.configure(&hook(server.port));
    assert!(node.own(&["deliver"]).status.success());
    let ids: BTreeSet<String> = (0..3)
        .map(|_| serde_json::from_str::<serde_json::Value>(&server.next().text).unwrap()["id"].to_string())
        .collect();
    assert_eq!(ids.len(), 3);
    assert_eq!(node.status()["spool"]["events"], 0);
}

#[test]
fn many_handlers_at_once_all_arrive_once() {
    const HANDLERS: usize = 24;
    let server = servers::http(&[200]);
    let node = Node::new(&format!("[rate-limit]\nburst = 100\n{}", hook(server.port)));
    std::thread::scope(|scope| {
        for _ in 0..HANDLERS {
            scope.spawn(|| assert_eq!(node.call("notify-io-error.sh", &[]).0, 0));
        }
    });
    let ids: BTreeSet<String> = (0..HANDLERS)
        .map(|_| serde_json::from_str::<serde_json::Value>(&server.next().text).unwrap()["id"].to_string())
        .collect();
    assert_eq!(ids.len(), HANDLERS);
    node.idle();
    assert!(server.nothing_more(), "an event was delivered twice");
}

#[test]
fn a_full_spool_refuses_loudly() {
    let server = servers::hanging();
    let node = Node::new(&format!("[spool]\nevents-max = 2\n{}timeout-s = 300\n", hook(server.port)));
    assert_eq!(node.call("notify-io-error.sh", &[]).0, 0);
    assert_eq!(node.call("notify-io-error.sh", &[]).0, 0);
    // A handler that waited for space would report its timeout instead.
    let refused = node
        .handler("notify-split-brain.sh", "DRBD_RESOURCE=r0\nDRBD_VOLUME=0\nDRBD_MINOR=0\nDRBD_PEER=beta")
        .output()
        .unwrap();
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is full (2 events"), "{refused:?}");
    let line = node.logged("is full (2 events");
    assert!(line.contains("Dropped event: DRBD split brain on resource r0/0"), "{line}");
    let status = node.status();
    assert_eq!((&status["spool"]["events"], &status["spool"]["refused"]), (&2.into(), &1.into()));
}

#[test]
fn a_sink_that_hangs_or_fails_does_not_hold_the_others() {
    let (hanging, alive) = (servers::hanging(), servers::http(&[200]));
    let node = Node::new(&format!(
        "{}[[sink]]\nname = 'stuck'\ntype = 'webhook'\nurl = 'http://127.0.0.1:{}/'\n",
        hook(alive.port),
        hanging.port
    ));
    for _ in 0..4 {
        assert_eq!(node.call("notify-io-error.sh", &[]).0, 0);
        alive.next();
    }
    let status = node.status();
    assert_eq!(sink(&status, "stuck")["waiting"], 4);
}

#[test]
fn without_a_resource_the_handler_says_so_and_ends_with_1() {
    let node = Node::new("");
    let output = node.handler("notify-io-error.sh", "").output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("DRBD_RESOURCE is not set"));
    node.logged("invoked for");
    node.logged("DRBD_RESOURCE is not set");
    assert!(!node.path("var/spool/palisade/notify").exists());
}

#[test]
fn descriptors_1_and_2_may_be_closed_as_the_kernel_closes_them() {
    let server = servers::http(&[200]);
    let node = Node::new(&hook(server.port));
    // Makes the link.
    assert_eq!(node.call("notify-io-error.sh", &[]).0, 0);
    server.next();
    let status = Command::new("/bin/sh")
        .args(["-c", "exec \"$0\" root@example.com 1>&- 2>&-"])
        .arg(node.path("h/notify-io-error.sh"))
        .env_clear()
        .env("PALISADE_NOTIFY_ROOT", node.path(""))
        .env("DRBD_RESOURCE", "r0")
        .status();
    assert_eq!(status.unwrap().code(), Some(0));
    server.next();
}

#[test]
fn the_callers_pipes_close_when_the_handler_ends() {
    let server = servers::hanging();
    let node = Node::new(&format!("{}timeout-s = 300\n", hook(server.port)));
    // Reads both outputs to their end. A process that keeps them open would delay that.
    let mut handler = node.handler("notify-io-error.sh", "DRBD_RESOURCE=r0");
    let (done, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || done.send(handler.stdout(Stdio::piped()).output().unwrap()));
    let output = ended.recv_timeout(TEST_TIMEOUT).expect("the outputs stay open");
    assert!(output.status.success());
}

#[test]
fn a_broken_configuration_is_reported_and_the_mail_goes_to_root() {
    let node = Node::new("[[sink]]\nname = 'x'\ntype = 'pager'\n");
    node.script(
        "bin/sendmail",
        "#!/bin/sh\ncat > @ROOT@/mail.tmp; echo \"$@\" > @ROOT@/args; mv @ROOT@/mail.tmp @ROOT@/mail\n",
    );
    assert_eq!(node.call("notify-split-brain.sh", &[]).0, 0);
    node.logged("notify.toml:3: The sink \"x\" needs a type");
    node.until("no mail", |status| sink(status, "arguments")["sent"] == 1);
    let mail = std::fs::read_to_string(node.path("mail")).unwrap();
    assert!(
        mail.contains("The notification configuration is invalid") && mail.contains("split brain"),
        "{mail}"
    );
    assert!(node.status()["error"].as_str().unwrap().contains("notify.toml:3"));
    // With a repaired configuration the sinks get the event, too.
    let server = servers::http(&[200]);
    node.configure(&hook(server.port));
    assert!(server.next().text.contains("split brain"));
    node.idle();
    assert!(!node.own(&["test", "arguments"]).status.success());
}

#[test]
fn a_huge_environment_and_odd_names_do_no_harm() {
    let server = servers::http(&[200]);
    let node = Node::new(&hook(server.port));
    let mut command = node.handler("notify-split-brain.sh", "DRBD_RESOURCE=r\"0\u{1}\u{e4}");
    for number in 0..200 {
        command.env(format!("DRBD_NODE_ID_{number}"), "\"\\".repeat(3000));
    }
    assert!(command.status().unwrap().success());
    let event: serde_json::Value = serde_json::from_str(&server.next().text).unwrap();
    assert_eq!(event["event"], "split-brain");
}
