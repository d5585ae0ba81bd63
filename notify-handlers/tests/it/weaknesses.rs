//! The defects of drbd-utils' script, numbered, with a test each.

use std::os::unix::net::UnixDatagram;

use crate::node::{Node, TEST_TIMEOUT, sink};
use crate::servers;

/// As a kernel of DRBD 9.2.18 and its tools called the handler `split-brain`.
pub const NINE: &str = "\
DRBD_BACKING_DEV=/dev/mapper/d0
DRBD_CONF=/etc/drbd.conf
DRBD_CSTATE=Connecting
DRBD_LL_DISK=/dev/mapper/d0
DRBD_MINOR=0
DRBD_MY_ADDRESS=10.77.0.1
DRBD_MY_AF=ipv4
DRBD_MY_NODE_ID=0
DRBD_NODE_ID_0=vm1
DRBD_NODE_ID_1=vm2
DRBD_PEER_ADDRESS=10.77.0.2
DRBD_PEER_AF=ipv4
DRBD_PEER_NODE_ID=1
DRBD_RESOURCE=r0
DRBD_VOLUME=0
HOME=/
TERM=linux";

/// As a kernel of DRBD 8.4.11 and its tools called the handler `local-io-error`.
const EIGHT: &str = "\
DRBD_CONF=/etc/drbd.conf
DRBD_DONT_WARN_ON_VERSION_MISMATCH=1
DRBD_LL_DISK=/dev/mapper/d0
DRBD_MINOR=0
DRBD_PEER=vm2
DRBD_PEERS=vm2
DRBD_PEER_ADDRESS=10.77.0.2
DRBD_PEER_AF=ipv4
DRBD_RESOURCE=r0
DRBD_VOLUME=0
HOME=/
TERM=linux";

fn mail_config(port: u16) -> String {
    format!("[mail]\ntransport = 'smtp'\nserver = '127.0.0.1'\nport = {port}\ndomain = 'example.com'\n")
}

/// The script fails under DRBD 9, which gives no `DRBD_PEER`.
#[test]
fn weakness_4_1_both_generations_name_their_peer() {
    let server = servers::smtp();
    let node = Node::new(&mail_config(server.port));
    assert!(node.handler("notify-split-brain.sh", NINE).arg("root").status().unwrap().success());
    let mail = server.next();
    assert!(mail.text.contains("Subject: DRBD split brain on resource r0/0 (drbd0)\r\n"), "{}", mail.text);
    assert!(mail.text.contains("and peer node ID 1 (vm2)."), "{}", mail.text);
    assert!(
        mail.text.contains("\r\n\r\n\r\nDRBD has detected"),
        "the body opens with an empty line: {}",
        mail.text
    );
    assert!(node.handler("notify-split-brain.sh", EIGHT).arg("root").status().unwrap().success());
    let mail = server.next();
    assert!(mail.text.contains("and vm2.\r\n"), "{}", mail.text);
}

/// The sample configuration of drbd-utils names a handler that does not exist.
#[test]
fn weakness_4_2_quorum_lost_is_there() {
    let server = servers::smtp();
    let node = Node::new(&mail_config(server.port));
    let status =
        node.handler("notify-quorum-lost.sh", "DRBD_RESOURCE=r0\nDRBD_VOLUME=0\nDRBD_MINOR=0").status();
    assert!(status.unwrap().success());
    let mail = server.next();
    assert_eq!(mail.lines, ["root@example.com"]);
    assert!(mail.text.contains("Subject: DRBD resource r0/0 (drbd0) lost quorum on "), "{}", mail.text);
}

/// With the script a slow mail server holds the kernel's thread that called the handler.
#[test]
fn weakness_4_3_a_mail_server_that_hangs_holds_nobody() {
    let (hanging, alive) = (servers::hanging(), servers::http(&[200]));
    let node = Node::new(&format!(
        "{}timeout-s = 300\n[[sink]]\nname = 'hook'\ntype = 'webhook'\nurl = 'http://127.0.0.1:{}/'\n",
        mail_config(hanging.port),
        alive.port
    ));
    for _ in 0..3 {
        // A handler that waited for the mail would time out first, and exit with 1.
        assert_eq!(node.call("notify-io-error.sh", &["root"]).0, 0);
    }
    for _ in 0..3 {
        alive.next();
    }
    let status = node.status();
    let mut sinks = status["sinks"].as_array().unwrap().iter();
    assert!(
        sinks.all(|sink| sink["failed"].as_u64().unwrap_or(0) == 0),
        "the first mail no longer hangs: {status:#}"
    );
}

/// Without the program `mail` the script sends nothing.
#[test]
fn weakness_4_3_no_mail_program_is_needed_and_sendmail_is_used_where_it_is() {
    let node = Node::new("[mail]\nsendmail = '@ROOT@/bin/sendmail'\n");
    node.configure_here("[mail]\nsendmail = '@ROOT@/bin/sendmail'\n");
    node.script(
        "bin/sendmail",
        "#!/bin/sh\necho \"$@\" > @ROOT@/args; cat > @ROOT@/mail.tmp; mv @ROOT@/mail.tmp @ROOT@/mail\n",
    );
    assert_eq!(node.call("notify-io-error.sh", &["root", "ops@example.com"]).0, 0);
    node.idle();
    assert_eq!(std::fs::read_to_string(node.path("args")).unwrap(), "-i -- root ops@example.com\n");
    let mail = std::fs::read_to_string(node.path("mail")).unwrap();
    assert!(mail.contains("Auto-Submitted: auto-generated"), "{mail}");
}

/// Of several recipients the script takes the last.
#[test]
fn weakness_4_4_every_recipient_gets_the_mail_and_a_refused_one_spoils_nothing() {
    let server = servers::smtp();
    let node = Node::new(&mail_config(server.port));
    assert_eq!(node.call("notify-io-error.sh", &["root ops@example.com", "third@example.org"]).0, 0);
    assert_eq!(server.next().lines, ["root@example.com", "ops@example.com", "third@example.org"]);
    assert_eq!(node.call("notify-io-error.sh", &["root", "bad@example.com", "ops"]).0, 0);
    assert_eq!(server.next().lines, ["root@example.com"]);
    assert_eq!(server.next().lines, ["ops@example.com"]);
    node.idle();
    let status = node.status();
    let arguments = sink(&status, "arguments");
    assert_eq!((&arguments["sent"], &arguments["failed"]), (&2.into(), &0.into()));
    assert!(arguments["last_error"].as_str().unwrap().contains("bad@example.com"), "{arguments}");
}

/// Nothing limits how many mails the script sends.
#[test]
fn weakness_4_4_a_flood_is_limited_and_counted() {
    let server = servers::http(&[200]);
    let node = Node::new(&format!(
        "[rate-limit]\nburst = 2\nwindow-s = 8\n\
         [[sink]]\nname = 'hook'\ntype = 'webhook'\nurl = 'http://127.0.0.1:{}/'\n",
        server.port
    ));
    for _ in 0..10 {
        assert_eq!(node.call("notify-out-of-sync.sh", &[]).0, 0);
    }
    let suppressed = |got: &servers::Got| {
        let event: serde_json::Value = serde_json::from_str(&got.text).unwrap();
        event["suppressed"].as_u64().unwrap_or(0)
    };
    assert_eq!([suppressed(&server.next()), suppressed(&server.next())], [0, 0]);
    // The last event comes when the window is over, with the count of those before it.
    let last = server.next();
    assert_eq!(suppressed(&last), 7, "{}", last.text);
    assert!(last.text.contains("7 more notifications of this kind for resource r0 were suppressed"));
    node.idle();
    assert!(server.nothing_more());
    assert_eq!(sink(&node.status(), "hook")["suppressed"], 8);
}

/// The script has no metrics and no webhooks, and does not report a wrong configuration.
#[test]
fn weakness_4_5_webhook_journal_metrics_and_test() {
    let server = servers::http(&[200]);
    let node = Node::new("");
    node.configure_here(&format!(
        "[metrics]\ntextfile = '@ROOT@/notify.prom'\n\
         [[sink]]\nname = 'hook'\ntype = 'webhook'\nurl = 'http://127.0.0.1:{}/a?b=secret'\n\
         [[sink]]\nname = 'log'\ntype = 'syslog'\nfacility = 'daemon'\n",
        server.port
    ));
    let journal = UnixDatagram::bind(node.path("run/systemd/journal/socket")).unwrap();
    journal.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    assert!(node.handler("notify-split-brain.sh", NINE).status().unwrap().success());
    let event: serde_json::Value = serde_json::from_str(&server.next().text).unwrap();
    assert_eq!(event["event"], "split-brain");
    assert_eq!(event["environment"]["DRBD_PEER_NODE_ID"], "1");
    let mut buffer = [0; 8192];
    let count = journal.recv(&mut buffer).unwrap();
    let entry = String::from_utf8_lossy(&buffer[..count]).into_owned();
    for field in [
        "MESSAGE=DRBD split brain on resource r0/0 (drbd0)",
        "PRIORITY=2",
        "SYSLOG_FACILITY=3",
        "SYSLOG_IDENTIFIER=notify-split-brain.sh",
        "PALISADE_EVENT=split-brain",
        "DRBD_RESOURCE=r0",
    ] {
        assert!(entry.lines().any(|line| line == field), "{field}\n{entry}");
    }
    node.idle();
    let metrics = std::fs::read_to_string(node.path("notify.prom")).unwrap();
    for line in [
        "palisade_notify_events_total{event=\"split-brain\"} 1",
        "palisade_notify_deliveries_total{sink=\"hook\",result=\"sent\"} 1",
        "palisade_notify_deliveries_total{sink=\"log\",result=\"sent\"} 1",
        "palisade_notify_spool_events 0",
    ] {
        assert!(metrics.lines().any(|have| have == line), "{line}\n{metrics}");
    }
    let test = node.own(&["test"]);
    let said = String::from_utf8_lossy(&test.stdout);
    assert!(
        test.status.success() && said.contains("hook (webhook): ok, ") && said.contains("log (syslog): ok, "),
        "{said}"
    );
    assert_eq!(serde_json::from_str::<serde_json::Value>(&server.next().text).unwrap()["event"], "test");
    let one = node.own(&["test", "nobody"]);
    assert!(!one.status.success());
    assert!(String::from_utf8_lossy(&one.stderr).contains("Sink \"nobody\" not found"));
}
