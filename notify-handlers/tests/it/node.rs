//! A node for one test: everything the program uses lies below a temporary directory.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Longest wait for anything. A test that waited in vain says for what.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Node {
    root: tempfile::TempDir,
    log: UnixDatagram,
}

impl Node {
    /// A node with this `notify.toml`.
    pub fn new(config: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        for directory in ["etc/palisade", "dev", "run/palisade", "run/systemd/journal", "proc", "bin", "h"] {
            std::fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        let log = UnixDatagram::bind(root.path().join("dev/log")).unwrap();
        log.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        std::fs::write(root.path().join("proc/sysrq-trigger"), "").unwrap();
        let node = Self { root, log };
        node.configure(config);
        node
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub fn configure(&self, config: &str) {
        std::fs::write(self.path("etc/palisade/notify.toml"), config).unwrap();
    }

    /// Replaces every `@ROOT@`.
    pub fn configure_here(&self, config: &str) {
        self.configure(&config.replace("@ROOT@", self.root.path().to_str().unwrap()));
    }

    pub fn script(&self, name: &str, text: &str) {
        let path = self.path(name);
        palisade_testing::write_executable(&path, text.replace("@ROOT@", self.root.path().to_str().unwrap()));
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        let path = format!("{}:/usr/bin:/bin", self.path("bin").display());
        command.env_clear().env("PALISADE_NOTIFY_ROOT", self.root.path()).env("PATH", path).current_dir("/");
        command.stdin(Stdio::null());
        command
    }

    /// The program as an administrator calls it.
    pub fn own(&self, args: &[&str]) -> Output {
        let mut command = self.command(Path::new(env!("CARGO_BIN_EXE_palisade-notify")));
        command.args(args).output().unwrap()
    }

    /// A handler with an environment of lines `NAME=value`.
    pub fn handler(&self, name: &str, environment: &str) -> Command {
        let link = self.path("h").join(name);
        if !link.exists() {
            // Another thread of the test may have made it just now.
            let _ = std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_palisade-notify"), &link);
        }
        let mut command = self.command(&link);
        let variables = environment.lines().filter_map(|line| line.trim().split_once('='));
        command.envs(variables.filter(|(name, _)| *name != "PATH"));
        command
    }

    /// Calls a handler for resource r0 and returns its exit code and how long it took.
    pub fn call(&self, name: &str, args: &[&str]) -> (i32, Duration) {
        let begun = Instant::now();
        let status = self
            .handler(name, "DRBD_RESOURCE=r0\nDRBD_VOLUME=0\nDRBD_MINOR=0\nDRBD_PEER=beta")
            .args(args)
            .stderr(Stdio::null())
            .status();
        (status.unwrap().code().unwrap(), begun.elapsed())
    }

    pub fn status(&self) -> serde_json::Value {
        serde_json::from_slice(&self.own(&["status", "--json"]).stdout).unwrap()
    }

    /// Waits until the status fulfils a condition.
    pub fn until(&self, what: &str, fulfilled: impl Fn(&serde_json::Value) -> bool) -> serde_json::Value {
        let begun = Instant::now();
        loop {
            let status = self.status();
            if fulfilled(&status) {
                return status;
            }
            assert!(begun.elapsed() < TEST_TIMEOUT, "{what}: {status:#}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until the spool is empty and no process delivers.
    pub fn idle(&self) {
        self.until("the spool is not emptied", |status| {
            status["spool"]["events"] == 0 && status["spool"]["deliverer"].is_null()
        });
    }

    /// The next line of the system's log that holds the text.
    pub fn logged(&self, text: &str) -> String {
        let mut buffer = [0; 8192];
        let mut seen = Vec::new();
        let begun = Instant::now();
        while begun.elapsed() < TEST_TIMEOUT {
            let Ok(count) = self.log.recv(&mut buffer) else { break };
            let line = String::from_utf8_lossy(&buffer[..count]).into_owned();
            if line.contains(text) {
                return line;
            }
            seen.push(line);
        }
        panic!("\"{text}\" was not logged: {seen:#?}");
    }

    /// Kills the deliverer, and any process that takes its place.
    pub fn crash_deliverer(&self) {
        self.until("the deliverer is still there", |status| {
            let pid = status["spool"]["deliverer"].as_i64().and_then(|pid| i32::try_from(pid).ok());
            if let Some(pid) = pid {
                // It may have ended by itself.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            pid.is_none()
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.crash_deliverer();
        }
        // After a panic it ends by itself when it finds its spool gone.
    }
}

/// The counters of a sink.
pub fn sink<'a>(status: &'a serde_json::Value, name: &str) -> &'a serde_json::Value {
    let sinks = status["sinks"].as_array().unwrap();
    sinks.iter().find(|sink| sink["name"] == name).unwrap_or(&serde_json::Value::Null)
}
