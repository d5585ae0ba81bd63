//! The recorded machines as processes of this one: a network namespace with the recorded addresses, one
//! directory per node, the real tools and engines.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::Pid;
use palisade_control::Client;

use crate::disk::Disk;

const LIMIT: Duration = Duration::from_secs(15);

pub struct Lab {
    dir: tempfile::TempDir,
    /// Keeps the network namespace alive.
    network: Child,
    nodes: Vec<String>,
    /// The readers of events.
    events: Vec<(String, Child)>,
    background: Vec<Child>,
    /// First backing devices, if parts of them shall fail.
    disks: Vec<(String, Disk)>,
}

/// The engine is built by its own crate; it is beside our program. `PALISADED` names one that is there already.
pub fn engine() -> PathBuf {
    palisade_testing::engine_beside(env!("CARGO_BIN_EXE_palisade"))
}

/// What was under way when a snapshot was taken is over by then.
pub const SETTLE: Duration = Duration::from_secs(6);

pub fn until<T>(what: &str, done: impl FnMut() -> Option<T>) -> Result<T, String> {
    until_within(LIMIT, what, done)
}

pub fn until_within<T>(
    limit: Duration,
    what: &str,
    mut done: impl FnMut() -> Option<T>,
) -> Result<T, String> {
    let end = Instant::now() + limit;
    loop {
        if let Some(found) = done() {
            return Ok(found);
        }
        if Instant::now() >= end {
            return Err(format!("waited in vain for {what}"));
        }
        std::thread::sleep(Duration::from_millis(30));
    }
}

impl Lab {
    pub fn new(nodes: Vec<String>, device_bytes: u64, failing_disks: bool) -> Self {
        engine();
        // Routes of the host itself come first: with them out of the way, packets can be dropped.
        let setup = "ip link set lo up; for n in 1 2 3; do ip address add 10.77.0.$n/32 dev lo; done; \
                     ip rule del pref 0; ip rule add pref 100 lookup local; echo ready; exec cat";
        let mut network = Command::new("unshare")
            .args(["--net", "sh", "-ec", setup])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        let out = network.stdout.as_mut().unwrap();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(out), &mut line).unwrap();
        assert_eq!(line, "ready\n", "no network namespace; this test needs root");
        let dir = tempfile::tempdir().unwrap();
        let mut disks = Vec::new();
        for (number, node) in (0..).zip(&nodes) {
            std::fs::create_dir(dir.path().join(node)).unwrap();
            for volume in 0..2 {
                let path = dir.path().join(node).join(format!("d{volume}"));
                if failing_disks && volume == 0 {
                    disks.push((node.clone(), Disk::new(&path, device_bytes, number)));
                } else {
                    File::create(path).unwrap().set_len(device_bytes).unwrap();
                }
            }
        }
        for node in &nodes {
            std::fs::write(dir.path().join(node).join("fence-peer"), "exit 0").unwrap();
        }
        let mut lab = Self { dir, network, nodes, events: Vec::new(), background: Vec::new(), disks };
        for node in lab.nodes.clone() {
            lab.follow_events(&node);
        }
        lab
    }

    pub fn nodes(&self) -> &[String] {
        &self.nodes
    }

    pub fn home(&self, node: &str) -> PathBuf {
        self.dir.path().join(node)
    }

    /// Texts name the recorded devices.
    pub fn as_recorded(&self, node: &str, text: &str) -> String {
        text.replace(&format!("{}/d", self.home(node).display()), "/dev/mapper/d")
    }

    pub fn configure(&self, node: &str, text: &str) {
        let text = text
            // The kernel asks for more than so low a rate allows: its resync was over before it was paused.
            .replace("resync-rate 500k", "resync-rate 20M")
            .replace("/dev/mapper/", &format!("{}/", self.home(node).display()))
            .replace(
                "/usr/local/bin/hrec fence-peer",
                &format!("sh {}/fence-peer", self.home(node).display()),
            )
            .replace("/usr/local/bin/hrec", "/bin/true");
        std::fs::write(self.home(node).join("drbd.conf"), text).unwrap();
    }

    /// What a handler of the node does from now on; those that no recording changes are `true`.
    pub fn handler(&self, node: &str, name: &str, code: i32, seconds: u64) {
        assert_eq!(name, "fence-peer");
        // The snapshot of the running handler is taken by several programs.
        let seconds = seconds * 4;
        std::fs::write(self.home(node).join(name), format!("sleep {seconds}; exit {code}")).unwrap();
    }

    /// The beginning of the first backing device.
    pub fn data(&self, node: &str, bytes: u64) -> Vec<u8> {
        let mut data = vec![0; bytes as usize];
        let disk = File::open(self.home(node).join("d0")).unwrap();
        disk.read_exact_at(&mut data, 0).unwrap();
        data
    }

    fn enter(&self, node: &str, program: &str) -> Command {
        let home = self.home(node);
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/proc/{}/ns/net", self.network.id()))
            .arg(program)
            .current_dir(&home)
            .env("PALISADE_RUNTIME_DIR", home.join("run"))
            .env("PALISADE_STATE_DIR", home.join("state"))
            .env("PALISADE_CONFIG", home.join("palisade.toml"))
            .env("PALISADED", Path::new(env!("CARGO_BIN_EXE_palisade")).with_file_name("palisaded"))
            .env("PALISADE_DEVICE", "none")
            .env("__DRBD_NODE__", node)
            .env("TZ", "UTC")
            .stdin(Stdio::null());
        command
    }

    /// A line that begins with a command of `palisade`, such as `drbdadm`.
    pub fn tool(&self, node: &str, line: &str) -> Command {
        let mut command = self.enter(node, env!("CARGO_BIN_EXE_palisade"));
        let mut words = line.split(' ');
        let tool = words.next().unwrap();
        command.arg(tool);
        if tool == "drbdadm" {
            command.args(["-c", "drbd.conf"]);
        }
        command.args(words);
        command
    }

    /// The backing device of volume 0 has so many sectors from now on, and some of them fail.
    pub fn table(&self, node: &str, sectors: u64, failing: &[Range<u64>]) {
        if let Some((_, disk)) = self.disks.iter().find(|(n, _)| n == node) {
            return disk.fail(failing);
        }
        let file = File::options().write(true).open(self.home(node).join("d0")).unwrap();
        file.set_len(sectors * 512).unwrap();
    }

    /// Output of both streams, as lines; exit status.
    pub fn run(&self, node: &str, line: &str) -> (Vec<String>, i32) {
        // One file for both streams keeps the order of lines.
        let path = self.home(node).join("output");
        let file = File::create(&path).unwrap();
        let mut command = self.tool(node, line);
        let status = command.stdout(file.try_clone().unwrap()).stderr(file).status().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let ours = |l: &&str| !l.is_empty() && !l.contains("__DRBD_NODE__") && !l.contains("PRETENDING");
        let lines = self.as_recorded(node, &text);
        (lines.lines().filter(ours).map(str::to_owned).collect(), status.code().unwrap())
    }

    /// Standard output, or standard error where there is none.
    pub fn output(&self, node: &str, line: &str) -> String {
        let output = self.tool(node, line).output().unwrap();
        let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
        let text = String::from_utf8_lossy(&text).into_owned();
        let banner = |l: &&str| !(l.is_empty() || l.contains("__DRBD_NODE__") || l.contains("PRETENDING"));
        if text.contains("PRETENDING") {
            return text.lines().filter(banner).collect();
        }
        self.as_recorded(node, &text)
    }

    /// I/O to a volume of a Primary, as `qemu-io` commands.
    pub fn io(&self, node: &str, volume: u16, commands: &[String]) -> Command {
        let socket = self.home(node).join(format!("run/r0.{volume}.nbd"));
        let mut command = Command::new("qemu-io");
        command.args(["-f", "raw"]);
        for c in commands {
            command.args(["-c", c]);
        }
        command.arg(format!("nbd+unix:///?socket={}", socket.display())).stdin(Stdio::null());
        command
    }

    /// Writes to a backing device that an engine has open.
    pub fn damage(&self, node: &str, volume: u16, position: u64, content: &[u8]) {
        let disk = File::options().write(true).open(self.home(node).join(format!("d{volume}"))).unwrap();
        disk.write_all_at(content, position).unwrap();
        disk.sync_all().unwrap();
    }

    pub fn background(&mut self, mut command: Command) {
        self.background.push(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    }

    /// Waits, if something runs in the background. Nothing else needs the time.
    pub fn sleep(&mut self, seconds: f64) {
        self.background.retain_mut(|c| matches!(c.try_wait(), Ok(None)));
        if !self.background.is_empty() {
            std::thread::sleep(Duration::from_secs_f64(seconds));
        }
    }

    pub fn background_ends(&mut self) {
        for mut child in std::mem::take(&mut self.background) {
            let _ = child.wait();
        }
    }

    pub fn link(&self, a: &str, b: &str, up: bool) {
        let end = |n: &str| format!("10.77.0.{}", n.trim_start_matches("vm"));
        let what = if up { "del" } else { "add" };
        for (from, to) in [(a, b), (b, a)] {
            let rule = format!("rule {what} pref 10 from {} to {} blackhole", end(from), end(to));
            let status = self.enter(a, "ip").args(rule.split(' ')).status().unwrap();
            assert!(status.success(), "ip {rule}");
        }
    }

    /// Power failure: the engine and everything else on the node ends at once.
    pub fn kill(&mut self, node: &str) {
        let socket = self.home(node).join("run/r0.sock");
        let client = Client::connect_path("r0", &socket, LIMIT).unwrap();
        let pid = getsockopt(&client, sockopt::PeerCredentials).unwrap().pid();
        kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
        self.events.retain_mut(|(n, child)| n != node || child.kill().is_err());
    }

    pub fn start(&mut self, node: &str) {
        self.follow_events(node);
    }

    fn follow_events(&mut self, node: &str) {
        let log = self.home(node).join("events");
        let file = File::options().create(true).append(true).open(&log).unwrap();
        let before = file.metadata().unwrap().len();
        let mut command = self.tool(node, "drbdsetup events2 all --timestamps --statistics");
        self.events.push((node.to_owned(), command.stdout(file).spawn().unwrap()));
        until("events2", || (std::fs::metadata(&log).ok()?.len() > before).then_some(())).unwrap();
    }

    /// The lines of events2 so far.
    pub fn events(&self, node: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.home(node).join("events")).unwrap();
        self.as_recorded(node, &text).lines().map(str::to_owned).collect()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for node in &self.nodes {
            let _ = self.tool(node, "drbdsetup down all").stderr(Stdio::null()).status();
            let socket = self.home(node).join("run/r0.sock");
            let pid = Client::connect_path("r0", &socket, LIMIT)
                .ok()
                .and_then(|c| getsockopt(&c, sockopt::PeerCredentials).ok());
            if let Some(pid) = pid {
                let _ = kill(Pid::from_raw(pid.pid()), Signal::SIGKILL);
            }
        }
        let children = self.events.iter_mut().map(|(_, c)| c).chain(&mut self.background);
        for child in children.chain(std::iter::once(&mut self.network)) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
