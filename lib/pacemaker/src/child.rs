//! Runs other programs with a time limit.
//!
//! No program is started through a shell. When the time of a program is over, it is ended together with everything in
//! its process group.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{Read, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Most bytes kept of each output of a program; the rest is read and dropped.
pub const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// Most bytes of an output that a message repeats.
const LINE_BYTES_MAX: usize = 1000;

/// Longest pause between two looks at a program. It is for one that has closed its outputs and runs on, and for one
/// whose outputs are held open by a program that it left behind.
const POLL_MAX: Duration = Duration::from_millis(20);

/// How long a program may tidy up between SIGTERM and SIGKILL.
const TERM_GRACE: Duration = Duration::from_millis(200);

/// Most reads of one output in a row. A pipe holds 1 MiB at most.
const READS_MAX: usize = 1024;

/// Directories that are searched after `$PATH`, which need not hold the sbin ones (`spec/ocf-agents.md` §1.2).
const PATH_EXTRA: [&str; 5] = ["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/bin", "/bin"];

/// What a program left when it ended by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// Exit code, or 128 plus the number of the signal that ended it.
    pub code: i32,
    /// Standard output, at most [`OUTPUT_BYTES_MAX`] bytes.
    pub stdout: String,
    /// Standard error, at most [`OUTPUT_BYTES_MAX`] bytes.
    pub stderr: String,
}

impl Output {
    /// Whether the program ended with exit code 0.
    #[must_use]
    pub const fn success(&self) -> bool {
        self.code == 0
    }

    /// Standard error on one line.
    #[must_use]
    pub fn complaint(&self) -> String {
        one_line(&self.stderr)
    }

    /// Why it failed, in its own words: standard error on one line, or standard output if that is empty.
    #[must_use]
    pub fn reason(&self) -> String {
        Some(self.complaint()).filter(|text| !text.is_empty()).unwrap_or_else(|| one_line(&self.stdout))
    }
}

/// The words of a text, up to [`LINE_BYTES_MAX`] bytes.
fn one_line(text: &str) -> String {
    let mut line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
    line
}

/// Why a program gave no result.
#[derive(Debug, thiserror::Error)]
pub enum ChildError {
    /// It is not installed.
    #[error("The program {program} was not found in $PATH or the system's sbin directories; install it.")]
    NotFound {
        /// What was looked for.
        program: String,
    },
    /// The system refused to start or to watch it.
    #[error("Running \"{command}\" failed: {source}.")]
    Start {
        /// Program and arguments.
        command: String,
        /// The system's reason.
        source: std::io::Error,
    },
    /// It did not end in time and was killed.
    #[error("\"{command}\" did not end within {} ms and was killed.", limit.as_millis())]
    TimedOut {
        /// Program and arguments.
        command: String,
        /// The time it had.
        limit: Duration,
    },
}

/// Finds an executable file by name in `$PATH` and then in the system's directories; a name with a slash is a path.
pub fn find_program(name: impl AsRef<OsStr>) -> Result<PathBuf, ChildError> {
    which::which_in(&name, Some(search_path()), ".")
        .map_err(|_| ChildError::NotFound { program: name.as_ref().to_string_lossy().into_owned() })
}

/// `$PATH` with the system's directories appended where they are missing.
fn search_path() -> OsString {
    let mut directories: Vec<PathBuf> =
        std::env::var_os("PATH").map(|path| std::env::split_paths(&path).collect()).unwrap_or_default();
    for extra in PATH_EXTRA {
        if !directories.iter().any(|have| have == Path::new(extra)) {
            directories.push(extra.into());
        }
    }
    std::env::join_paths(directories).unwrap_or_else(|_| OsString::from("/usr/sbin:/sbin:/usr/bin:/bin"))
}

/// Runs a program and returns how it ended, or kills it when `limit` is over.
///
/// It gets no input and the C locale. `extra_env` is added to the environment of this process.
pub fn run(
    program: &Path,
    args: &[&str],
    extra_env: &[(&str, &str)],
    limit: Duration,
) -> Result<Output, ChildError> {
    run_with_input(program, args, extra_env, Stdio::null(), limit)
}

/// As [`run`], for programs of the storage; `--verbose` shows what ran and how it ended.
pub fn run_logged(program: &Path, args: &[&str], limit: Duration) -> Result<Output, ChildError> {
    let output = run(program, args, &[("LVM_SUPPRESS_FD_WARNINGS", "1")], limit);
    let command = format!("{} {}", program.display(), args.join(" "));
    match &output {
        Ok(o) => tracing::debug!("{command}: exit code {} {}", o.code, o.complaint()),
        Err(e) => tracing::debug!("{command}: {e}"),
    }
    output
}

/// As [`run`], with an input. That has to be a file: nobody fills a pipe while the program runs.
pub fn run_with_input(
    program: &Path,
    args: &[&str],
    extra_env: &[(&str, &str)],
    input: Stdio,
    limit: Duration,
) -> Result<Output, ChildError> {
    start(program, args, extra_env, input, OUTPUT_BYTES_MAX)?.finish(limit)
}

/// A program that runs beside this one. Dropping it kills the program and everything that it started.
#[derive(Debug)]
pub struct Running {
    child: Child,
    command: String,
    collected: Collected,
}

/// Starts a program as [`run`] does, and returns at once. Of each output `bytes_max` bytes are kept. If `input` is
/// [`Stdio::piped`], [`Running::give`] gives the program its input.
pub fn start(
    program: &Path,
    args: &[&str],
    extra_env: &[(&str, &str)],
    input: Stdio,
    bytes_max: usize,
) -> Result<Running, ChildError> {
    let mut text = program.display().to_string();
    for arg in args {
        text.push(' ');
        text.push_str(arg);
    }
    let mut command = Command::new(program);
    command
        .args(args)
        .env("LC_ALL", OsStr::new("C"))
        .env("PATH", search_path())
        .envs(extra_env.iter().copied())
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(ChildError::NotFound { program: program.display().to_string() });
        }
        Err(source) => return Err(ChildError::Start { command: text, source }),
    };
    let collected = Collected {
        stdout: Stream::new(child.stdout.take().map(OwnedFd::from), bytes_max),
        stderr: Stream::new(child.stderr.take().map(OwnedFd::from), bytes_max),
    };
    Ok(Running { child, command: text, collected })
}

impl Running {
    /// Gives the program its whole input, without waiting until it is read. A pipe holds 64 KiB. A program that did not
    /// get everything shows that by how it ends.
    pub fn give(&mut self, input: &str) {
        let Some(pipe) = self.child.stdin.take() else { return };
        if fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).is_ok() {
            let _ = File::from(OwnedFd::from(pipe)).write_all(input.as_bytes());
        }
    }

    /// Waits for its end, or kills it when `limit`, counted from now, is over.
    pub fn finish(mut self, limit: Duration) -> Result<Output, ChildError> {
        let give_up = Instant::now().checked_add(limit);
        match wait(&mut self.child, &mut self.collected, give_up) {
            Ok(Some(status)) => Ok(Output {
                code: status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)),
                stdout: lossy(&self.collected.stdout.bytes),
                stderr: lossy(&self.collected.stderr.bytes),
            }),
            Ok(None) => {
                end(&mut self.child);
                Err(ChildError::TimedOut { command: std::mem::take(&mut self.command), limit })
            }
            Err(source) => {
                end(&mut self.child);
                Err(ChildError::Start { command: std::mem::take(&mut self.command), source })
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // After a successful wait the process id may belong to another process.
        if matches!(self.child.try_wait(), Ok(None)) {
            signal_group(&self.child, Signal::SIGKILL);
            let _ = self.child.try_wait();
        }
    }
}

/// Waits for the end of the child, collecting its output meanwhile; `None` when the time is over.
fn wait(
    child: &mut Child,
    collected: &mut Collected,
    give_up: Option<Instant>,
) -> std::io::Result<Option<ExitStatus>> {
    let mut pause = Duration::from_millis(1);
    loop {
        if let Some(status) = child.try_wait()? {
            // Everything it wrote is in the pipes. Only a program that it left behind can hold them open longer.
            collected.read_what_is_there();
            return Ok(Some(status));
        }
        let now = Instant::now();
        let left = give_up.map_or(POLL_MAX, |at| at.saturating_duration_since(now));
        if left.is_zero() {
            return Ok(None);
        }
        // Usually both outputs close at the end, which ends this wait at once. The pause is for programs that end
        // otherwise.
        collected.wait(pause.min(left));
        collected.read_what_is_there();
        pause = (pause * 2).min(POLL_MAX);
    }
}

fn signal_group(child: &Child, signal: Signal) {
    if let Ok(group) = i32::try_from(child.id()) {
        // The group may be gone already.
        let _ = killpg(Pid::from_raw(group), signal);
    }
}

fn end(child: &mut Child) {
    signal_group(child, Signal::SIGTERM);
    let until = Instant::now() + TERM_GRACE;
    while Instant::now() < until {
        if !matches!(child.try_wait(), Ok(None)) {
            break;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    signal_group(child, Signal::SIGKILL);
    // A killed process may sit in an uninterruptible system call: look once more, and do not wait.
    let _ = child.try_wait();
}

#[derive(Debug)]
struct Collected {
    stdout: Stream,
    stderr: Stream,
}

impl Collected {
    /// Waits until there is something to read, or for `pause`.
    fn wait(&self, pause: Duration) {
        let open = [&self.stdout, &self.stderr].into_iter().filter_map(|stream| stream.pipe.as_ref());
        let mut watched: Vec<PollFd<'_>> =
            open.map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)).collect();
        if watched.is_empty() {
            // The outputs are closed and the program still runs: its end is near.
            std::thread::sleep(pause.min(Duration::from_millis(1)));
            return;
        }
        let pause = PollTimeout::try_from(pause.max(Duration::from_millis(1))).unwrap_or(PollTimeout::ZERO);
        // An interrupted wait is merely short.
        let _ = poll(&mut watched, pause);
    }

    fn read_what_is_there(&mut self) {
        self.stdout.read_what_is_there();
        self.stderr.read_what_is_there();
    }
}

/// One output, read without ever blocking.
#[derive(Debug)]
struct Stream {
    pipe: Option<File>,
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Stream {
    fn new(pipe: Option<OwnedFd>, bytes_max: usize) -> Self {
        let nonblocking = |pipe: &OwnedFd| fcntl(pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).is_ok();
        Self { pipe: pipe.filter(nonblocking).map(File::from), bytes: Vec::new(), bytes_max }
    }

    /// Reads what is there. The number of reads is limited, because a program may never stop writing. The limit is
    /// above what a pipe holds, so of a program that has ended everything is read.
    fn read_what_is_there(&mut self) {
        let mut buffer = [0_u8; 16 << 10];
        for _ in 0..READS_MAX {
            let Some(pipe) = &mut self.pipe else { return };
            match pipe.read(&mut buffer) {
                Ok(count @ 1..) => {
                    let room = self.bytes_max.saturating_sub(self.bytes.len()).min(count);
                    self.bytes.extend_from_slice(buffer.get(..room).unwrap_or_default());
                }
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return,
                Ok(_) | Err(_) => self.pipe = None,
            }
        }
    }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str, limit_ms: u64) -> Result<Output, ChildError> {
        run(Path::new("/bin/sh"), &["-c", script], &[("EXTRA", "e")], Duration::from_millis(limit_ms))
    }

    #[test]
    fn outputs_and_code_are_kept_apart() {
        let output = sh("echo out $EXTRA $LC_ALL; echo err >&2; exit 17", 5000).unwrap();
        assert_eq!(output, Output { code: 17, stdout: "out e C\n".into(), stderr: "err\n".into() });
        assert!(!output.success());
    }

    #[test]
    fn a_signal_is_128_and_its_number() {
        assert_eq!(sh("kill -9 $$", 5000).unwrap().code, 137);
    }

    #[test]
    fn time_over_kills_the_whole_group() {
        let begun = Instant::now();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("late");
        let script = format!("(sleep 1; touch {}) & sleep 30", file.display());
        assert!(matches!(sh(&script, 100), Err(ChildError::TimedOut { .. })));
        assert!(begun.elapsed() < Duration::from_secs(1));
        std::thread::sleep(Duration::from_millis(1200));
        assert!(!file.exists(), "a grandchild outlived its time");
    }

    #[test]
    fn a_started_program_waits_for_its_input() {
        let start = |script| {
            start(Path::new("/bin/sh"), &["-c", script], &[], Stdio::piped(), OUTPUT_BYTES_MAX).unwrap()
        };
        let mut running = start("echo \"got $(cat)\"");
        running.give("it");
        assert_eq!(running.finish(Duration::from_secs(5)).unwrap().stdout, "got it\n");
        // An input that the program does not read delays nobody.
        let mut deaf = start("sleep 30");
        deaf.give(&"x".repeat(1 << 20));
        assert!(matches!(deaf.finish(Duration::from_millis(50)), Err(ChildError::TimedOut { .. })));
    }

    #[test]
    fn who_is_not_wanted_any_more_is_killed() {
        let running =
            start(Path::new("/bin/sh"), &["-c", "trap '' TERM; cat"], &[], Stdio::piped(), 0).unwrap();
        let process = Pid::from_raw(i32::try_from(running.child.id()).unwrap());
        drop(running);
        // Without the kill it would end by itself, at the end of its input.
        let ended = nix::sys::wait::waitpid(process, None);
        assert!(
            matches!(
                ended,
                Err(nix::errno::Errno::ECHILD)
                    | Ok(nix::sys::wait::WaitStatus::Signaled(_, Signal::SIGKILL, _))
            ),
            "{ended:?}"
        );
    }

    /// This process may not run for a while on a busy machine. What a child said must not be lost by that.
    #[test]
    fn output_is_complete_under_load() {
        let stop = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| {
                    while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                        std::hint::spin_loop();
                    }
                });
            }
            for _ in 0..40 {
                let output = sh("head -c 300000 /dev/zero; echo; echo 1", 20_000).unwrap();
                assert_eq!(output.stdout.len(), 300_003);
            }
            stop.store(true, std::sync::atomic::Ordering::Relaxed);
        });
    }

    #[test]
    fn deaf_program_is_killed() {
        let begun = Instant::now();
        assert!(matches!(
            sh("trap '' TERM; while :; do sleep 1; done", 100),
            Err(ChildError::TimedOut { .. })
        ));
        assert!(begun.elapsed() < Duration::from_secs(1));
    }

    #[test]
    fn a_daemon_left_behind_does_not_hold_us() {
        let begun = Instant::now();
        let output = sh("sleep 3 & echo started", 10_000).unwrap();
        assert_eq!(output.stdout, "started\n");
        assert!(begun.elapsed() < Duration::from_secs(2));
    }

    #[test]
    fn endless_output_is_cut() {
        let output = sh("head -c 3000000 /dev/zero", 10_000).unwrap();
        assert_eq!(output.stdout.len(), OUTPUT_BYTES_MAX);
        assert!(output.success());
    }

    #[test]
    fn absent_program_says_so() {
        let error = run(Path::new("/nonexistent/x"), &[], &[], Duration::from_secs(1)).unwrap_err();
        assert!(matches!(error, ChildError::NotFound { .. }));
    }

    #[test]
    fn a_failure_is_told_on_one_line() {
        let output = sh("echo '<cib/>'; printf 'not\\n  connected' >&2", 5000).unwrap();
        assert_eq!((output.complaint(), output.reason()), ("not connected".into(), "not connected".into()));
        let output = sh("echo; echo refused", 5000).unwrap();
        assert_eq!((output.complaint(), output.reason()), (String::new(), "refused".into()));
    }

    #[test]
    fn search_takes_executables_only() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tool");
        std::fs::write(&path, "").unwrap();
        assert!(matches!(find_program(&path), Err(ChildError::NotFound { .. })));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(find_program(&path).unwrap(), path);
        assert!(find_program("sh").is_ok());
    }
}
