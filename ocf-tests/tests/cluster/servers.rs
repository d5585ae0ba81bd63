//! Four servers that reach each other by ssh.

#![allow(clippy::unwrap_used)]

use palisade_ocf_tests::{Lab, Ran, staged};
use palisade_testing::Wait;
use std::fs;

pub const NODES: [&str; 4] = ["alice", "bob", "charlie", "dave"];

const SSHD: &str = "Port 22\nHostKey /root/.ssh/id_ed25519\nPermitRootLogin yes\nStrictModes no\nUsePAM no\n";

const SSHD_UNIT: &str = "\
[Service]
ExecStartPre=/bin/mkdir -p /run/sshd
ExecStart=/usr/sbin/sshd -D -f /root/.ssh/sshd_config
";

#[track_caller]
pub fn until(what: &str, done: impl FnMut() -> bool) {
    Wait::seconds(180).until(what, done);
}

pub fn shell(lab: &Lab, node: &str, line: &str) -> Ran {
    lab.on(node, &["sh", "-c", line], "").unwrap()
}

/// Waits until a node has booted.
pub fn booted(lab: &Lab, node: &str) {
    until("a booted node", || shell(lab, node, "systemctl is-active sshd-of-lab").success);
}

/// Servers with nothing but the product and ssh, and a folder for the disks.
pub fn servers() -> Lab {
    let stage = staged().unwrap();
    let units = fs::read_dir(stage.join("usr/lib/systemd/system")).unwrap();
    let binds: Vec<String> = units
        .map(|unit| unit.unwrap().path().display().to_string())
        .map(|unit| format!("{unit}:/usr{}:ro", unit.split_once("/usr").unwrap().1))
        .collect();
    let mut options = vec!["--no-cluster", "--init", "systemd", "--disk-size", "64M"];
    options.extend(binds.iter().flat_map(|bind| ["--bind", bind.as_str()]));
    let lab = Lab::up(4, &stage, &options).unwrap();
    let key =
        "mkdir -p -m 700 /root/.ssh; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519 </dev/null";
    lab.must_on("alice", &["sh", "-c", key]).unwrap();
    let [private, public] = ["", ".pub"]
        .map(|end| lab.must_on("alice", &["cat", &format!("/root/.ssh/id_ed25519{end}")]).unwrap());
    for node in NODES {
        lab.must_on(node, &["mkdir", "-p", "-m", "700", "/root/.ssh", "/etc/palisade"]).unwrap();
        for (path, text) in [
            ("/root/.ssh/id_ed25519", private.as_str()),
            ("/root/.ssh/authorized_keys", &public),
            ("/root/.ssh/known_hosts", &format!("* {public}")),
            ("/root/.ssh/sshd_config", SSHD),
            // Many do that, also for shells that nobody sees.
            ("/root/.bashrc", "echo 'Welcome to this server.'\n"),
            ("/etc/systemd/system/sshd-of-lab.service", SSHD_UNIT),
            ("/etc/palisade/pools.toml", "[files]\ndirectory = '/var/lib/volumes'\n"),
        ] {
            lab.write(node, path, text).unwrap();
        }
        until("systemd", || shell(&lab, node, "systemctl is-active basic.target").success);
        // A node of the lab boots to a target of its own.
        let line = "chmod 600 /root/.ssh/id_ed25519; rm -f /etc/drbd.conf; systemctl daemon-reload; \
                    systemctl add-wants lab.target sshd-of-lab.service palisade-configured.target; \
                    systemctl start sshd-of-lab";
        lab.must_on(node, &["sh", "-c", line]).unwrap();
    }
    lab
}
