//! Plain servers that reach each other by ssh.

#![allow(clippy::unwrap_used)]

use palisade_ocf_tests::{Lab, Ran, staged};
use palisade_testing::Wait;
use std::io::{BufRead, BufReader};
use std::process::Child;

pub const NODES: [&str; 4] = ["alice", "bob", "charlie", "dave"];

/// A lab node has no devtmpfs that would create them. All labs share them, so a scan by LVM would keep the devices of other
/// tests busy.
pub const LOOP_DEVICES: &str = r#"mkdir -p /etc/lvm &&
    echo 'devices { global_filter = [ "r|^/dev/loop|" ] }' >/etc/lvm/lvmlocal.conf &&
    perl -e 'syscall(259, -100, $name = "/dev/loop$_", 060600, 7 << 8 | $_) for 0..255'"#;

/// So that the volume `web` soon notices a node that is down.
pub const SHORT_TIMEOUTS: &str = "palisade volume set web ping-int=3 connect-int=3 timeout=25";

#[track_caller]
pub fn until(what: &str, done: impl FnMut() -> bool) {
    Wait::seconds(180).until(what, done);
}

pub fn shell(lab: &Lab, node: &str, line: &str) -> Ran {
    lab.on(node, &["sh", "-c", line], "").unwrap()
}

/// Runs a line that has to succeed, and returns its standard output.
#[track_caller]
pub fn succeeds(lab: &Lab, node: &str, line: &str) -> String {
    let ran = shell(lab, node, line);
    assert!(ran.success, "{node}: {line}: {}{}\n{}", ran.out, ran.err, shell(lab, node, "crm_mon -1rf").out);
    ran.out
}

/// The replication traffic, for [`add_firewall`].
pub const REPLICATION: [&str; 2] = ["tcp dport 7700-7999", "tcp sport 7700-7999"];

/// Drops the incoming packets that match one of these nftables expressions, until [`remove_firewall`].
pub fn add_firewall(lab: &Lab, node: &str, matches: &[&str]) {
    succeeds(
        lab,
        node,
        "nft add table inet f; nft add chain inet f i '{ type filter hook input priority 0; }'",
    );
    for expression in matches {
        succeeds(lab, node, &format!("nft add rule inet f i {expression} drop"));
    }
}

pub fn remove_firewall(lab: &Lab, node: &str) {
    succeeds(lab, node, "nft delete table inet f");
}

/// Runs a line that has to fail with all these reasons.
#[track_caller]
pub fn fails(lab: &Lab, node: &str, line: &str, reasons: &[&str]) {
    let ran = shell(lab, node, line);
    let is_explained = reasons.iter().all(|reason| ran.err.contains(reason));
    assert!(
        !ran.success && is_explained,
        "{node}: {line}: expected {reasons:?}, got: {}{}",
        ran.out,
        ran.err
    );
}

/// Waits until the output of a line contains a text.
#[track_caller]
pub fn shows(lab: &Lab, node: &str, line: &str, text: &str) {
    Wait::seconds(180).until_ok(&format!("'{text}' from '{line}' on {node}"), || {
        let ran = shell(lab, node, line);
        // Only a timeout prints this, and crm_mon costs more than most lines.
        let seen = format!("{}{}", ran.out, ran.err);
        let report = std::fmt::from_fn(move |f| write!(f, "{seen}{}", shell(lab, node, "crm_mon -1rf").out));
        ran.out.contains(text).then_some(()).ok_or(report)
    });
}

/// A line that runs `command` on a terminal, and `meanwhile` before it answers the prompt.
pub fn answered_after(meanwhile: &str, command: &str, answer: &str) -> String {
    let input = format!(
        "(until grep -qs Type /root/screen; do sleep 0.1; done; {meanwhile}) >/dev/null; echo {answer}"
    );
    format!("rm -f /root/screen; ( {input}) | script -qefc '{command}' /root/screen >&2")
}

/// Kills a command as soon as it reports a step. The managers do not resume it.
#[track_caller]
pub fn interrupt(lab: &Lab, node: &str, command: &str, step: &str) {
    kill_at(lab, node, &format!("env PALISADE_RESUME=no {command}"), step);
}

/// Kills a command as soon as it reports a step.
#[track_caller]
pub fn kill_at(lab: &Lab, node: &str, command: &str, step: &str) {
    let mut running = lab.begin(node, &["sh", "-c", &format!("echo $$ > /tmp/pid; exec {command}")]).unwrap();
    let mut lines = BufReader::new(running.stderr.take().unwrap()).lines().map(Result::unwrap);
    let mut seen = Vec::new();
    let is_reached = lines.by_ref().inspect(|line| seen.push(line.clone())).any(|line| line.contains(step));
    assert!(is_reached, "{command}: no step '{step}' in {seen:?}");
    succeeds(lab, node, "kill -KILL $(cat /tmp/pid)");
    assert!(!running.wait().unwrap().success());
}

/// Returns the ID of the latest job whose command contains a text.
pub fn job_of(lab: &Lab, node: &str, command: &str) -> String {
    let jobs = succeeds(lab, node, "palisade job list --all --json");
    let jobs: Vec<serde_json::Value> = serde_json::from_str(&jobs).unwrap();
    let job = jobs.iter().rfind(|job| job["command"].as_str().unwrap().contains(command));
    job.unwrap()["id"].as_str().unwrap().to_owned()
}

/// No command can finish on the node, because another drbdadm seems to be at work, until `systemctl stop hold`.
pub fn hold_drbdadm(lab: &Lab, node: &str) {
    let hold = "import fcntl, signal; file = open('/run/palisade/drbdadm.lock', 'a'); fcntl.lockf(file, fcntl.LOCK_EX); open('/run/held', 'w'); signal.pause()";
    succeeds(lab, node, &format!("systemd-run --unit hold python3 -c \"{hold}\""));
    shows(lab, node, "ls /run", "held");
}

/// Damages one MiB of a file in the pool, as a disk would.
pub fn rot(lab: &Lab, node: &str, file: &str, mib: u64) {
    let at = mib * 256;
    succeeds(
        lab,
        node,
        &format!(
            "dd if=/dev/urandom of=/var/lib/volumes/{file} bs=4k seek={at} count=1 conv=notrunc,nocreat oflag=direct"
        ),
    );
}

/// Waits until a node has booted.
pub fn booted(lab: &Lab, node: &str) {
    lab.order("wait", &["--ssh", node]).unwrap();
}

/// Four servers.
pub fn servers() -> Lab {
    some_servers(NODES.len())
}

/// Servers with nothing but the product and ssh, and a directory for the disks.
pub fn some_servers(count: usize) -> Lab {
    let lab = Lab::servers(count, &staged().unwrap()).unwrap();
    for node in &NODES[..count] {
        // Many do that, also for shells that nobody sees.
        lab.write(node, "/root/.bashrc", "echo 'Welcome to this server.'\n").unwrap();
    }
    lab
}

/// Waits until `palisade status` finds nothing wrong, and returns its JSON.
#[track_caller]
pub fn healthy(lab: &Lab, node: &str) -> serde_json::Value {
    shows(lab, node, "palisade status --all", "OK: ");
    status(lab, node)
}

pub fn status(lab: &Lab, node: &str) -> serde_json::Value {
    serde_json::from_str(&shell(lab, node, "palisade status --json").out).unwrap()
}

/// Powers a node on, and waits until it has booted.
pub fn power_on(lab: &Lab, node: &str) {
    lab.order("start", &[node]).unwrap();
    booted(lab, node);
}

/// A client that repeats a command with a rising `$n` until [`Load::finish`].
pub struct Load<'l> {
    lab: &'l Lab,
    node: &'l str,
    process: Child,
}

impl<'l> Load<'l> {
    pub fn start(lab: &'l Lab, node: &'l str, command: &str) -> Self {
        let line = format!(
            "rm -f /root/load.*; n=0; until test -e /root/load.stop; do n=$((n + 1)); \
             if {command}; then echo $n >>/root/load.done; else echo $n >>/root/load.failed; fi; sleep 0.1; done >/root/load.log 2>&1"
        );
        let process = lab.begin(node, &["sh", "-c", &line]).unwrap();
        shows(lab, node, "test -s /root/load.done && echo started", "started");
        Self { lab, node, process }
    }

    /// Returns the numbers that were acknowledged, and the errors of the others.
    pub fn finish(mut self) -> (Vec<u32>, String) {
        succeeds(self.lab, self.node, "touch /root/load.stop");
        self.process.wait().unwrap();
        let done = succeeds(self.lab, self.node, "cat /root/load.done");
        let errors = shell(self.lab, self.node, "cat /root/load.failed && cat /root/load.log").out;
        (done.lines().map(|line| line.parse().unwrap()).collect(), errors)
    }
}

/// The token is longer than the default, because many servers share the CPUs.
pub fn create_cluster(lab: &Lab, nodes: [&str; 3]) {
    succeeds(lab, nodes[0], &format!("palisade cluster create {} --token 3000", nodes.join(" ")));
}

/// Checks that the dry run of a command succeeds, and prints `plan`.
#[track_caller]
pub fn plans(lab: &Lab, node: &str, command: &str, plan: &str) {
    let output = succeeds(lab, node, &format!("{command} --dry-run 2>&1"));
    assert!(
        output.contains(plan) && output.ends_with("Dry run: nothing was changed.\n"),
        "{command}: {output}"
    );
}
