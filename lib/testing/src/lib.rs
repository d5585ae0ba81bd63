//! Helpers that the tests of several crates share. They panic on failure, so this is only ever a dev-dependency.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, Permissions};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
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
    pub fn until_ok<T, E: Display>(self, what: &str, mut found: impl FnMut() -> Result<T, E>) -> T {
        let end = Instant::now() + self.timeout;
        loop {
            let began = Instant::now();
            match found() {
                Ok(found) => return found,
                Err(seen) => assert!(Instant::now() < end, "timed out waiting for: {what}\n{seen}"),
            }
            // An expensive poll would take the CPU from what it waits for.
            std::thread::sleep(began.elapsed().clamp(self.interval, self.interval * 4));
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

/// What the kernel reports about the confinement of a thread.
#[derive(Debug, PartialEq, Eq)]
pub struct Confinement {
    /// The permitted capabilities, one bit each.
    pub capabilities: u64,
    /// An exec gains no privileges.
    pub no_new_privs: bool,
    /// The number of seccomp filters.
    pub filters: u64,
}

impl Confinement {
    /// Parses `/proc/PID/status`.
    #[must_use]
    pub fn parse(status: &str) -> Self {
        let field = |name, radix| {
            let value = status.lines().find_map(|line| line.strip_prefix(name));
            u64::from_str_radix(value.unwrap().trim(), radix).unwrap()
        };
        Self {
            capabilities: field("CapPrm:", 16),
            no_new_privs: field("NoNewPrivs:", 10) == 1,
            filters: field("Seccomp_filters:", 10),
        }
    }

    /// That of a process's main thread.
    #[must_use]
    pub fn of(pid: u32) -> Self {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/status")).unwrap())
    }

    /// Asserts that each thread of a child has `no_new_privs`, a filter of its own, and only these capabilities.
    #[track_caller]
    pub fn assert_sandboxed(pid: u32, capabilities: u64) {
        let own = Self::of(std::process::id());
        let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        // A thread may exit meanwhile.
        for status in threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok()) {
            let found = Self::parse(&status);
            let has_exited = status.contains("Threads:\t0\n");
            assert!(has_exited || found.no_new_privs && found.filters > own.filters, "{status}");
            assert_eq!(found.capabilities, own.capabilities & capabilities, "{status}");
        }
    }
}

/// Writes a script that stands in for a program.
pub fn write_executable(path: impl AsRef<Path>, text: impl AsRef<[u8]>) {
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
}

/// A command that runs cargo from within a test. It lacks the variables that describe the test's package: the build script of
/// ring watches them, so ring and all its dependents would be built again, here and in the next build outside.
#[must_use]
pub fn build_command(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]
            .iter()
            .any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
        {
            command.env_remove(name);
        }
    }
    command
}

/// The engine that `PALISADED` names. Without it, builds `palisaded`, which then lies beside `sibling` in the target
/// directory.
pub fn engine_beside(sibling: impl AsRef<Path>) -> PathBuf {
    if let Some(given) = std::env::var_os("PALISADED") {
        return given.into();
    }
    let release = sibling.as_ref().parent().is_some_and(|p| p.ends_with("release"));
    let profile = if release { "release" } else { "dev" };
    let mut build = build_command(env!("CARGO"));
    // With the package alone, its dependencies would be built again, with other features. Selecting a test adds those of tests.
    build.args([
        "build",
        "--quiet",
        "--workspace",
        "--bin",
        "palisaded",
        "--test",
        "kernel",
        "--profile",
        profile,
    ]);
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

/// Runs a fuzz entry function on its seeds, and on randomly damaged copies: 3,000, or `PROPTEST_CASES`. The random numbers
/// are the same in each run, and a failure prints its input.
pub fn fuzz(entry: fn(&[u8]), seeds: &[Vec<u8>]) {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut below = |end: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state % end.max(1) as u64) as usize
    };
    let cases = std::env::var("PROPTEST_CASES").map_or(3_000, |cases| cases.parse().unwrap());
    for (case, seed) in seeds.iter().cycle().take(seeds.len() + cases).enumerate() {
        let mut input = seed.clone();
        for _ in 0..if case < seeds.len() { 0 } else { 1 + below(3) } {
            let at = below(input.len());
            let other = &seeds[below(seeds.len())];
            match (below(6), input.get_mut(at)) {
                (0 | 1, Some(byte)) => *byte ^= 1 << below(8),
                (2, Some(byte)) => *byte = [0, 1, 0x7f, 0x80, 0xff][below(5)],
                (3, Some(byte)) => *byte = below(256) as u8,
                (4, _) => {
                    drop(
                        input.splice(at..at, other.iter().skip(below(other.len())).take(below(64)).copied()),
                    );
                }
                _ => input.truncate(at),
            }
        }
        assert!(std::panic::catch_unwind(|| entry(&input)).is_ok(), "input: {input:02x?}");
    }
}
