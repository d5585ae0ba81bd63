//! `palisade cluster fence test`: what it finds in a configuration, and how it asks the handler.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

fn script(path: &Path, body: &str) {
    palisade_testing::write_executable(path, format!("#!/bin/sh\n{body}\n"));
}

/// Runs it on `alice`; gives exit status and output.
fn test(dir: &Path, policy: &str, handlers: &str, args: &[&str]) -> (i32, String) {
    let config = format!(
        "resource r0 {{\n net {{ {policy} }}\n handlers {{ {handlers} }}\n device /dev/drbd0; disk /dev/sda1; meta-disk internal;
         on alice {{ node-id 0; address 10.0.0.1:7788; }}\n on bob {{ node-id 1; address 10.0.0.2:7788; }}
         on charlie {{ node-id 2; address 10.0.0.3:7788; }}\n connection-mesh {{ hosts alice bob charlie; }}\n}}\n"
    );
    let file = dir.join("drbd.conf");
    fs::write(&file, config).unwrap();
    script(
        &dir.join("palisade-fence-peer"),
        "echo \"  asked: $* for $DRBD_RESOURCE $DRBD_MY_NODE_ID $DRBD_PEER_NODE_ID $DRBD_NODE_ID_2\"\n[ \"$DRBD_PEER_NODE_ID\" = 1 ]",
    );
    let output = Command::new(env!("CARGO_BIN_EXE_palisade"))
        .args(["cluster", "fence", "test", "-c"])
        .arg(&file)
        .args(args)
        .env("__DRBD_NODE__", "alice")
        .env("PALISADE_FENCE_PEER", dir.join("palisade-fence-peer"))
        .output()
        .unwrap();
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.code().unwrap(), text)
}

#[test]
fn every_peer_is_tried_with_the_handlers_own_options() {
    let dir = tempfile::tempdir().unwrap();
    let link = |name: &str| {
        symlink(dir.path().join("palisade-fence-peer"), dir.path().join(name)).unwrap();
        dir.path().join(name).display().to_string()
    };
    let (fence, unfence) = (link("crm-fence-peer.9.sh"), link("crm-unfence-peer.9.sh"));
    let handlers = format!("fence-peer \"{fence} --timeout 30\"; unfence-peer \"{unfence}\";");
    let (code, text) = test(dir.path(), "fencing resource-and-stonith;", &handlers, &["r0"]);
    assert!(text.contains("asked: test --timeout 30 for r0 0 1 charlie"), "{text}");
    assert!(text.contains("asked: test --timeout 30 for r0 0 2 charlie"), "{text}");
    assert!(!text.contains("problem"), "{text}");
    assert_eq!(code, 1, "the second peer could not be fenced: {text}");
    let (code, text) = test(dir.path(), "fencing resource-only;", &handlers, &["--peer", "bob"]);
    assert!(code == 0 && !text.contains("charlie is lost"), "{text}");
    let (code, text) = test(dir.path(), "fencing resource-only;", &handlers, &["--peer", "dora"]);
    assert!(code == 1 && text.contains("no such peer"), "{text}");
}

#[test]
fn what_cannot_work_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let here = |name: &str| {
        script(&dir.path().join(name), "exit 0");
        dir.path().join(name).display().to_string()
    };
    let says = |policy: &str, handlers: &str, what: &str| {
        let (code, text) = test(dir.path(), policy, handlers, &[]);
        assert!(code == 1 && text.contains(what), "{what}: {text}");
    };
    assert_eq!(
        test(dir.path(), "", "", &[]),
        (0, "r0: no fencing is configured (fencing dont-care)\n".into())
    );
    says("fencing resource-only;", "", "there is no fence-peer handler");
    says("", &format!("fence-peer {};", here("x")), "it is never called");
    says(
        "fencing resource-only;",
        "fence-peer /sbin/kill-other-node.sh;",
        "kill-other-node.sh does not exist",
    );
    let eight = here("crm-fence-peer.sh");
    says("fencing resource-only;", &format!("fence-peer {eight};"), "is for DRBD 8.4");
    says("fencing resource-only;", &format!("fence-peer {eight};"), "leaves a constraint");
    let unfence = here("crm-unfence-peer.9.sh");
    says("fencing resource-only;", &format!("fence-peer {unfence};"), "does the opposite");
    let shoots = here("stonith_admin-fence-peer.sh");
    says(
        "fencing resource-only;",
        &format!("fence-peer {shoots};"),
        "with fencing resource-and-stonith only",
    );
    let plain = dir.path().join("plain");
    fs::write(&plain, "").unwrap();
    says("fencing resource-only;", &format!("fence-peer {};", plain.display()), "is not executable");
}
