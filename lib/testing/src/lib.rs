//! Helpers that the tests of several crates share. They panic on failure, so this is only ever a dev-dependency.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Polls a condition, and fails the test if it does not hold in time.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    timeout: Duration,
    interval: Duration,
}

impl Wait {
    /// Polls every 200 ms, which suits a condition that runs a command.
    #[must_use]
    pub const fn seconds(timeout: u64) -> Self {
        Self { timeout: Duration::from_secs(timeout), interval: Duration::from_millis(200) }
    }

    /// Polls at another interval.
    #[must_use]
    pub const fn every_ms(timeout: Duration, interval: u64) -> Self {
        Self { timeout, interval: Duration::from_millis(interval) }
    }

    /// Waits until `done` returns true.
    #[track_caller]
    pub fn until(self, what: &str, mut done: impl FnMut() -> bool) {
        self.until_some(what, || done().then_some(()));
    }

    /// Waits until `found` returns a value.
    #[track_caller]
    pub fn until_some<T>(self, what: &str, mut found: impl FnMut() -> Option<T>) -> T {
        self.until_ok(what, || found().ok_or_else(String::new))
    }

    /// Waits until `found` succeeds. A timeout reports its last error.
    #[track_caller]
    pub fn until_ok<T>(self, what: &str, mut found: impl FnMut() -> Result<T, String>) -> T {
        let end = Instant::now() + self.timeout;
        loop {
            match found() {
                Ok(found) => return found,
                Err(seen) => assert!(Instant::now() < end, "timed out waiting for: {what}\n{seen}"),
            }
            std::thread::sleep(self.interval);
        }
    }
}

/// The regular files of a `.tar.zst`, by path without a leading `./`.
#[must_use]
pub fn unpack(packed: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(zstd::Decoder::new(packed).unwrap()).entries().unwrap() {
        let mut entry = entry.unwrap();
        if entry.header().entry_type().is_file() {
            let path = entry.path().unwrap().to_str().unwrap().trim_start_matches("./").to_owned();
            entry.read_to_end(files.entry(path).or_default()).unwrap();
        }
    }
    assert!(!files.is_empty());
    files
}

/// Writes a script that stands in for a program.
pub fn write_executable(path: impl AsRef<Path>, text: impl AsRef<[u8]>) {
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
}

/// The engine that `PALISADED` names. Without it, builds `palisaded`, which then lies beside `sibling` in the target
/// directory.
pub fn engine_beside(sibling: impl AsRef<Path>) -> PathBuf {
    if let Some(given) = std::env::var_os("PALISADED") {
        return given.into();
    }
    let release = sibling.as_ref().parent().is_some_and(|p| p.ends_with("release"));
    let profile = if release { "release" } else { "dev" };
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--quiet", "--package", "palisaded", "--profile", profile]);
    assert!(build.status().unwrap().success(), "palisaded cannot be built");
    sibling.as_ref().with_file_name("palisaded")
}

/// Runs the shell command `setup` in a new mount namespace. The child keeps the namespace until its input is closed.
#[must_use]
pub fn mount_namespace(setup: &str) -> Child {
    let script = format!("{setup} && echo ready && exec cat");
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--propagation", "private", "sh", "-c", &script]);
    let mut child = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0; 6]).unwrap();
    child
}
