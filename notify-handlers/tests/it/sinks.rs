//! Each kind of sink with a real other side, and what can go wrong there.

use crate::node::{Node, sink};
use crate::servers::{self, Tls};
use crate::weaknesses::NINE;

fn private(node: &Node, name: &str, text: &str) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::write(node.path(name), text).unwrap();
    std::fs::set_permissions(node.path(name), std::fs::Permissions::from_mode(0o600)).unwrap();
}

#[test]
fn https_checks_the_certificate_and_carries_the_token() {
    let (tls, other) = (Tls::new(), Tls::new());
    let server = servers::https(&tls, &[200]);
    let node = Node::new("");
    private(&node, "token", "t0ken\n");
    std::fs::write(node.path("ca.pem"), &tls.pem).unwrap();
    std::fs::write(node.path("other.pem"), &other.pem).unwrap();
    let config = |ca: &str| {
        format!(
            "[[sink]]\nname = 'hook'\ntype = 'webhook'\nformat = 'slack'\ntoken-file = '@ROOT@/token'\n\
             url = 'https://localhost:{}/services/s3cret'\n{ca}",
            server.port
        )
    };
    for ca in ["ca-file = '@ROOT@/other.pem'\n", ""] {
        node.configure_here(&config(ca));
        let test = node.own(&["test"]);
        let said = String::from_utf8_lossy(&test.stdout).into_owned();
        assert!(
            !test.status.success() && said.contains("hook (webhook): FAILED: POST to https://localhost:"),
            "{said}"
        );
        assert!(!said.contains("s3cret") && !said.contains("t0ken"), "{said}");
    }
    node.configure_here(&config("ca-file = '@ROOT@/ca.pem'\n"));
    let test = node.own(&["test"]);
    assert!(test.status.success(), "{}", String::from_utf8_lossy(&test.stdout));
    let got = server.next();
    assert!(
        got.lines.iter().any(|line| line.eq_ignore_ascii_case("authorization: bearer t0ken")),
        "{:?}",
        got.lines
    );
    let payload: serde_json::Value = serde_json::from_str(&got.text).unwrap();
    assert_eq!(payload.as_object().unwrap().len(), 1, "a chat service takes only a text: {payload}");
}

#[test]
fn an_address_that_is_a_secret_comes_from_a_file_and_is_never_told() {
    let server = servers::http(&[404]);
    let node = Node::new("");
    private(&node, "url", &format!("http://127.0.0.1:{}/s3cret\n", server.port));
    node.configure_here("[[sink]]\nname = 'hook'\ntype = 'webhook'\nurl-file = '@ROOT@/url'\n");
    let test = node.own(&["test"]);
    let said = String::from_utf8_lossy(&test.stdout).into_owned();
    assert!(said.contains("returned HTTP status 404") && !said.contains("s3cret"), "{said}");
    assert!(!node.status().to_string().contains("s3cret"));
}

#[test]
fn mail_goes_over_starttls_with_a_password_from_a_private_file() {
    let tls = Tls::new();
    let (server, plain) = (servers::smtp_starttls(&tls), servers::smtp());
    let node = Node::new("");
    std::fs::write(node.path("ca.pem"), &tls.pem).unwrap();
    private(&node, "password", "pass\n");
    let config = |port: u16| {
        format!(
            "[[sink]]\nname = 'mail'\ntype = 'mail'\nto = ['ops@example.com']\ntransport = 'smtp'\n\
             server = 'localhost'\nport = {port}\nsecurity = 'starttls'\nca-file = '@ROOT@/ca.pem'\n\
             user = 'drbd'\npassword-file = '@ROOT@/password'\n"
        )
    };
    node.configure_here(&config(server.port));
    let test = node.own(&["test", "mail"]);
    assert!(test.status.success(), "{}", String::from_utf8_lossy(&test.stdout));
    let mail = server.next();
    assert_eq!(mail.lines, ["ops@example.com"]);
    assert!(mail.auth.starts_with("AUTH "), "{}", mail.auth);
    // Nothing is sent to a server without encryption, least of all the password.
    node.configure_here(&config(plain.port));
    let test = node.own(&["test", "mail"]);
    let said = String::from_utf8_lossy(&test.stdout).into_owned();
    assert!(!test.status.success() && said.contains("FAILED"), "{said}");
    assert!(plain.nothing_more());
    // Nor is a password taken from a file that others can read.
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(node.path("password"), std::fs::Permissions::from_mode(0o644)).unwrap();
    node.configure_here(&config(server.port));
    let said = String::from_utf8_lossy(&node.own(&["test", "mail"]).stdout).into_owned();
    assert!(said.contains("is accessible by group or others; run 'chmod 600"), "{said}");
}

#[test]
fn a_command_gets_json_and_variables_and_no_shell_sees_them() {
    let node = Node::new("");
    node.configure_here(
        "[[sink]]\nname = 'page'\ntype = 'command'\nargv = ['@ROOT@/bin/page', '$(touch @ROOT@/pwned)']\n",
    );
    node.script("bin/page", "#!/bin/sh\nenv > @ROOT@/env; echo \"$1\" > @ROOT@/arg; cat > @ROOT@/json\n");
    let evil = NINE.replace("DRBD_RESOURCE=r0", "DRBD_RESOURCE=r0;$(touch /tmp/x)`id`");
    assert!(node.handler("notify-split-brain.sh", &evil).status().unwrap().success());
    node.idle();
    let event: serde_json::Value =
        serde_json::from_slice(&std::fs::read(node.path("json")).unwrap()).unwrap();
    assert_eq!(event["resource"], "r0;$(touch /tmp/x)`id`");
    let env = std::fs::read_to_string(node.path("env")).unwrap();
    assert!(env.lines().any(|line| line == "PALISADE_EVENT=split-brain"), "{env}");
    assert!(env.lines().any(|line| line == "DRBD_NODE_ID_1=vm2"), "{env}");
    assert!(!node.path("pwned").exists());
}

#[test]
fn a_command_that_hangs_or_fails_is_reported() {
    let node = Node::new("");
    node.configure_here(
        "[[sink]]\nname = 'slow'\ntype = 'command'\nargv = ['@ROOT@/bin/slow']\ntimeout-s = 1\n\
         [[sink]]\nname = 'bad'\ntype = 'command'\nargv = ['@ROOT@/bin/bad']\n\
         [[sink]]\nname = 'absent'\ntype = 'command'\nargv = ['@ROOT@/bin/absent']\n",
    );
    node.script("bin/slow", "#!/bin/sh\nsleep 60\n");
    node.script("bin/bad", "#!/bin/sh\necho no modem >&2; exit 3\n");
    let test = node.own(&["test"]);
    let said = String::from_utf8_lossy(&test.stdout).into_owned();
    assert!(!test.status.success());
    assert!(said.contains("timed out after 1000 ms"), "{said}");
    assert!(said.contains("exited with status 3: no modem"), "{said}");
    assert!(said.contains("absent (command): FAILED"), "{said}");
    assert_eq!(sink(&node.status(), "bad")["failed"], 1);
}

#[test]
fn syslog_without_a_journal_gets_a_line_under_the_handlers_name() {
    let node = Node::new("[[sink]]\nname = 'log'\ntype = 'syslog'\nfacility = 'local3'\n");
    assert_eq!(node.call("notify-pri-lost.sh", &["-l", "daemon"]).0, 0);
    let invoked = node.logged("invoked for r0/0 (drbd0)");
    assert!(invoked.starts_with("<30>notify-pri-lost.sh["), "{invoked}");
    let line = node.logged("is currently Primary, but is to become SyncTarget");
    assert!(line.starts_with("<154>notify-pri-lost.sh: DRBD resource r0/0 (drbd0)"), "{line}");
}
