//! `palisade config example` as a program: what it says about names that it does not know, and exit statuses.

use std::fs;
use std::process::{Command, Output};

const CONF: &str = "resource r0 {
    options { auto-promote no; }
    net { fencing resource-and-stonith; }
    handlers { fence-peer /bin/true; unfence-peer /bin/true; }
    on north { node-id 0; address 192.0.2.1:7789;
        volume 0 { device minor 4; disk /dev/sda7; meta-disk internal; }
        volume 1 { device minor 5; disk /dev/sda8; meta-disk internal; } }
    on south { node-id 1; address 192.0.2.2:7789;
        volume 0 { device minor 4; disk /dev/sda7; meta-disk internal; }
        volume 1 { device minor 6; disk /dev/sda8; meta-disk internal; } }
}
resource archive {
    device minor 9; disk /dev/sda9; meta-disk internal;
    on north { node-id 0; address 192.0.2.1:7790; }
    on south { node-id 1; address 192.0.2.2:7790; }
}
";

fn example(args: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("drbd.conf"), CONF).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_palisade"));
    command.args(["config", "example"]).args(args).current_dir(folder.path());
    if args.contains(&"--resource") {
        command.args(["--config-file", "drbd.conf"]);
    }
    command.output().unwrap()
}

fn texts(args: &[&str]) -> (Option<i32>, String, String) {
    let output = example(args);
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn without_a_name_it_lists_them() {
    let (code, out, _) = texts(&[]);
    assert_eq!(code, Some(0));
    assert!(out.contains("mariadb                 MariaDB or MySQL"), "{out}");
}

#[test]
fn names_come_from_the_configuration() {
    let (code, out, err) =
        texts(&["filesystem", "--resource", "r0", "--ip", "192.0.2.9/24", "--mount", "/data"]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(out.contains("params device=/dev/drbd4 directory=/data fstype=ext4"), "{out}");
    assert!(out.contains("params ip=192.0.2.9 cidr_netmask=24"), "{out}");
    // The hosts have different minors for this volume.
    let (_, out, _) = texts(&["filesystem", "--resource", "r0/1"]);
    assert!(out.contains("device=/dev/drbd/by-res/r0/1 "), "{out}");
}

#[test]
fn what_the_configuration_lacks_is_said() {
    let (code, out, err) = texts(&["gfs2", "--resource", "r0"]);
    assert_eq!(code, Some(1));
    assert!(out.contains("fstype=gfs2"), "{out}");
    assert_eq!(
        err,
        "palisade config example: resource 'r0' in drbd.conf is missing: net { allow-two-primaries yes; }\n"
    );
    let (code, _, err) = texts(&["lvm", "--resource", "archive", "--ip", "192.0.2.9"]);
    assert_eq!((code, err.lines().count()), (Some(1), 4), "{err}");
}

/// The fence handler works only with a promotable clone.
#[test]
fn auto_promote_needs_quorum_instead_of_fencing() {
    let (code, _, err) = texts(&["auto-promote", "--resource", "r0", "--ip", "192.0.2.9"]);
    assert_eq!(code, Some(1));
    assert!(err.contains("quorum majority") && err.contains("disk none"), "{err}");
}

#[test]
fn what_makes_no_sense_is_refused_with_a_way_out() {
    let cases: &[(&[&str], &str)] = &[
        (
            &["mariadv"],
            "unknown example 'mariadv'. Did you mean 'mariadb'? Available examples: filesystem, systemd,",
        ),
        (
            &["nfs", "--resource", "r1"],
            "resource 'r1' not found in drbd.conf. Did you mean 'r0'? Configured resources: r0, archive.",
        ),
        (&["nfs", "--resource", "r0/7"], "'r0' has no volume 7; its volumes are 0, 1."),
        (&["nfs", "--resource", "r0/x"], "invalid volume number 'x'."),
        (&["nfs", "--ip", "10.0.0.300"], "invalid IP address '10.0.0.300'."),
        (&["nfs", "--ip", "127.0.0.1"], "127.0.0.1 cannot be used as a virtual IP address."),
        (&["nfs", "--resource", "r0", "--ip", "192.0.2.2"], "192.0.2.2 is the address of south"),
        (&["nfs", "--mount", "data"], "invalid mount point 'data'; use an absolute path such as /srv/data."),
        (&["nfs", "--mount", "/"], "invalid mount point '/'"),
        (&["nfs", "--mount", "/a\nb"], "contains control characters."),
        (&["nbd", "--mount", "/data"], "--mount does not apply to example 'nbd'."),
        (&["nfs", "--format", "libvirt"], "'nfs' has no virtual machine."),
        (&["nfs", "--pacemaker", "1.1"], "the examples need 2.0 or later."),
        (&["stacked", "--resource", "r0"], "'r0' is not a stacked resource"),
        (&["floating-peers", "--resource", "r0"], "'r0' has no 'floating' addresses."),
    ];
    for (args, expected) in cases {
        let (code, out, err) = texts(args);
        assert_eq!((code, out.as_str()), (Some(20), ""), "{args:?}");
        assert!(err.starts_with("palisade config example: ") && err.contains(expected), "{args:?}: {err}");
    }
}

#[test]
fn a_missing_configuration_is_named() {
    let output = Command::new(env!("CARGO_BIN_EXE_palisade"))
        .args(["config", "example", "nfs", "--resource", "r0", "--config-file", "/no/such/drbd.conf"])
        .output()
        .unwrap();
    let err = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(20) && err.contains("/no/such/drbd.conf"), "{err}");
}
