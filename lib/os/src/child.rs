//! Runs a child process with a timeout, and collects its output.
//!
//! No shell is involved, output is bounded, and no wait blocks on a process that cannot be killed. A child that uses the
//! terminal or outlives its parent is started with [`std::process::Command`] instead.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The timeout of a child that must not be killed halfway, such as `mkfs` or `fsfreeze`.
pub const NO_TIMEOUT: Duration = Duration::MAX;

/// Bytes that are kept of each output by default. The rest is read and discarded.
pub const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// Bytes of output that a message quotes.
const QUOTE_BYTES_MAX: usize = 1000;

/// Longest interval between two checks of a child. It matters only if the child has closed its output and keeps running,
/// or has left a process behind that holds the pipes open.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(20);

/// Time between SIGTERM and SIGKILL.
const TERM_GRACE: Duration = Duration::from_millis(200);

/// Reads of one pipe in a row. A pipe holds at most 1 MiB.
const READS_MAX: usize = 1024;

/// The result of a child that exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// The exit code, or 128 plus the number of the signal that killed it.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Output {
    /// Whether the exit code is 0.
    #[must_use]
    pub const fn success(&self) -> bool {
        self.code == 0
    }

    /// Standard error on one line.
    #[must_use]
    pub fn stderr_line(&self) -> String {
        one_line(&self.stderr)
    }

    /// Why it failed, on one line: standard error, or standard output if that is empty.
    #[must_use]
    pub fn reason(&self) -> String {
        Some(self.stderr_line()).filter(|text| !text.is_empty()).unwrap_or_else(|| one_line(&self.stdout))
    }

    /// Returns standard output if the child succeeded. `program` names it in the error.
    pub fn checked(self, program: &str) -> Result<String, ChildError> {
        if self.success() {
            return Ok(self.stdout);
        }
        let reason = Some(self.reason()).filter(|reason| !reason.is_empty());
        let reason = reason.unwrap_or_else(|| format!("exit code {}", self.code));
        Err(ChildError::Failed { program: program.to_owned(), reason })
    }
}

fn one_line(text: &str) -> String {
    let mut line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.truncate(line.floor_char_boundary(QUOTE_BYTES_MAX));
    line
}

/// Why a child has no result.
#[derive(Debug, thiserror::Error)]
pub enum ChildError {
    /// The program is not installed.
    #[error("cannot find {program}; is it installed?")]
    NotFound {
        /// Its name or path.
        program: String,
    },
    /// Starting it, or waiting for it, failed.
    #[error("cannot run '{command}': {source}")]
    Start {
        /// The program and its arguments.
        command: String,
        /// The cause.
        source: io::Error,
    },
    /// It was killed when its timeout expired.
    #[error("'{command}' timed out after {} ms and was killed", timeout.as_millis())]
    TimedOut {
        /// The program and its arguments.
        command: String,
        /// The time that it had.
        timeout: Duration,
    },
    /// It exited with a code other than 0. Only [`Output::checked`] treats that as an error.
    #[error("{program}: {reason}")]
    Failed {
        /// Its name.
        program: String,
        /// What it printed.
        reason: String,
    },
}

/// A child to be run. By default it gets no input, the C locale, a `PATH` with the sbin directories, and a process group
/// of its own, which a timeout kills as a whole.
#[derive(Debug)]
pub struct Command {
    inner: std::process::Command,
    own_group: bool,
    output_bytes_max: usize,
}

impl Command {
    /// A name without a slash is searched as [`crate::program::find`] does.
    pub fn new(program: impl AsRef<OsStr>, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        // With a full path, std uses posix_spawn although `PATH` changes.
        let found = crate::program::find(&program).map(std::path::PathBuf::into_os_string);
        let mut inner = std::process::Command::new(found.as_deref().unwrap_or(program.as_ref()));
        inner.args(args).envs(default_env());
        inner.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { inner, own_group: true, output_bytes_max: OUTPUT_BYTES_MAX }
    }

    /// Adds variables to the environment.
    #[must_use]
    pub fn envs(mut self, vars: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>) -> Self {
        self.inner.envs(vars);
        self
    }

    /// Passes on none of the caller's environment. Call it before [`Self::envs`].
    #[must_use]
    pub fn clean_env(mut self) -> Self {
        self.inner.env_clear().envs(default_env());
        self
    }

    /// Sets the working directory.
    #[must_use]
    pub fn current_dir(mut self, directory: &Path) -> Self {
        self.inner.current_dir(directory);
        self
    }

    /// Sets the name by which the program believes it was called.
    #[must_use]
    pub fn arg0(mut self, name: &str) -> Self {
        self.inner.arg0(name);
        self
    }

    /// Sets standard input: a file, or [`Stdio::piped`] for [`Running::input`].
    #[must_use]
    pub fn stdin(mut self, stdin: impl Into<Stdio>) -> Self {
        self.inner.stdin(stdin);
        self
    }

    /// Keeps this many bytes of each output, instead of [`OUTPUT_BYTES_MAX`].
    #[must_use]
    pub const fn output_bytes_max(mut self, bytes: usize) -> Self {
        self.output_bytes_max = bytes;
        self
    }

    /// Leaves the child in the caller's process group, so that Ctrl-C, or Pacemaker's kill of an agent, also stops it.
    /// A timeout then kills only the child.
    #[must_use]
    pub const fn in_foreground(mut self) -> Self {
        self.own_group = false;
        self
    }

    /// Runs the child until it exits or `timeout` expires. A non-zero exit code is not an error.
    pub fn run(self, timeout: Duration) -> Result<Output, ChildError> {
        self.start()?.finish(timeout)
    }

    /// Starts the child and returns at once.
    pub fn start(mut self) -> Result<Running, ChildError> {
        if self.own_group {
            self.inner.process_group(0);
        }
        let program = self.inner.get_program().to_string_lossy().into_owned();
        let command =
            self.inner.get_args().fold(program.clone(), |line, arg| format!("{line} {}", arg.display()));
        let mut child = match self.inner.spawn() {
            Ok(child) => child,
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    && program.contains('/')
                    && Path::new(&program).is_file() =>
            {
                let why =
                    "its interpreter is missing; check the '#!' line, and that the line endings are not CRLF";
                return Err(ChildError::Start { command, source: io::Error::other(why) });
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(ChildError::NotFound { program });
            }
            Err(source) => return Err(ChildError::Start { command, source }),
        };
        Ok(Running {
            stdin: Pipe::new(None::<File>),
            stdout: Pipe::new(child.stdout.take()),
            stderr: Pipe::new(child.stderr.take()),
            child,
            command,
            own_group: self.own_group,
            output_bytes_max: self.output_bytes_max,
        })
    }
}

fn default_env() -> [(&'static str, std::ffi::OsString); 2] {
    [("LC_ALL", "C".into()), ("PATH", crate::program::search_path())]
}

/// A running child. Dropping it kills the child.
#[derive(Debug)]
pub struct Running {
    child: Child,
    command: String,
    own_group: bool,
    output_bytes_max: usize,
    stdin: Pipe,
    stdout: Pipe,
    stderr: Pipe,
}

impl Running {
    /// Sends the whole input, without blocking: what the pipe cannot hold now is written during [`Self::finish`].
    pub fn input(&mut self, bytes: impl Into<Vec<u8>>) {
        self.stdin = Pipe { bytes: bytes.into(), ..Pipe::new(self.child.stdin.take()) };
        self.stdin.write_pending();
    }

    /// Collects its output until the child exits, at most for `timeout`. Returns whether [`Self::finish`] has the result.
    pub fn has_finished(&mut self, timeout: Duration) -> bool {
        !matches!(self.wait(Instant::now().checked_add(timeout)), Ok(None))
    }

    /// The standard error that has been collected so far.
    #[must_use]
    pub fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.stderr.bytes).into_owned()
    }

    /// Sends SIGKILL, and returns at once.
    pub fn kill(&mut self) {
        // After a successful wait, the process ID may belong to another process.
        if self.is_running() {
            self.signal(Signal::SIGKILL);
        }
    }

    /// Waits until the child exits, or kills it when `timeout`, counted from now, expires.
    pub fn finish(mut self, timeout: Duration) -> Result<Output, ChildError> {
        let command = std::mem::take(&mut self.command);
        let error = match self.wait(Instant::now().checked_add(timeout)) {
            Ok(Some(status)) => {
                return Ok(Output {
                    code: status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)),
                    stdout: String::from_utf8_lossy(&self.stdout.bytes).into_owned(),
                    stderr: String::from_utf8_lossy(&self.stderr.bytes).into_owned(),
                });
            }
            Ok(None) => ChildError::TimedOut { command, timeout },
            Err(source) => ChildError::Start { command, source },
        };
        self.terminate();
        Err(error)
    }

    /// Serves the pipes until the child exits. Returns `None` at the deadline.
    fn wait(&mut self, deadline: Option<Instant>) -> io::Result<Option<ExitStatus>> {
        let mut interval = Duration::from_millis(1);
        loop {
            let status = self.child.try_wait()?;
            // After the exit, everything that it wrote is in the pipes.
            self.stdin.write_pending();
            self.stdout.read_available(self.output_bytes_max);
            self.stderr.read_available(self.output_bytes_max);
            let left = deadline.map_or(interval, |at| at.saturating_duration_since(Instant::now()));
            if status.is_some() || left.is_zero() {
                return Ok(status);
            }
            self.poll(interval.min(left));
            interval = (interval * 2).min(POLL_INTERVAL_MAX);
        }
    }

    /// Waits until a pipe is ready, at most for `interval`.
    fn poll(&self, interval: Duration) {
        let pipes = [
            (&self.stdin, PollFlags::POLLOUT),
            (&self.stdout, PollFlags::POLLIN),
            (&self.stderr, PollFlags::POLLIN),
        ];
        let open =
            pipes.iter().filter_map(|(pipe, flags)| Some(PollFd::new(pipe.file.as_ref()?.as_fd(), *flags)));
        let mut open: Vec<PollFd<'_>> = open.collect();
        // A child that has closed its output is about to exit.
        let millis = if open.is_empty() { 1 } else { interval.as_millis().max(1) };
        // An interrupted wait is merely short.
        let _ = poll(&mut open, PollTimeout::try_from(millis).unwrap_or(PollTimeout::ZERO));
    }

    fn terminate(&mut self) {
        self.signal(Signal::SIGTERM);
        let until = Instant::now() + TERM_GRACE;
        while Instant::now() < until && self.is_running() {
            std::thread::sleep(Duration::from_millis(5));
        }
        // The group may have other members. The rest is left to `drop`.
        if self.own_group {
            self.signal(Signal::SIGKILL);
        }
    }

    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn signal(&self, signal: Signal) {
        if let Ok(pid) = i32::try_from(self.child.id()) {
            // It may have exited already.
            let _ = kill(Pid::from_raw(if self.own_group { -pid } else { pid }), signal);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill();
        // It may be in uninterruptible sleep: reap it if possible, but do not wait.
        let _ = self.child.try_wait();
    }
}

/// A non-blocking pipe, with what was read from it or is still to be written.
#[derive(Debug)]
struct Pipe {
    file: Option<File>,
    bytes: Vec<u8>,
}

impl Pipe {
    fn new(end: Option<impl Into<OwnedFd>>) -> Self {
        let set_nonblocking = |fd: &OwnedFd| fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).is_ok();
        Self { file: end.map(Into::into).filter(set_nonblocking).map(File::from), bytes: Vec::new() }
    }

    /// The number of reads is limited because a child may never stop writing. The limit is above what a pipe holds, so
    /// the output of a child that has exited is complete.
    fn read_available(&mut self, bytes_max: usize) {
        let mut buffer = [0_u8; 16 << 10];
        for _ in 0..READS_MAX {
            let Some(file) = &mut self.file else { return };
            match file.read(&mut buffer) {
                Ok(count @ 1..) => {
                    self.bytes
                        .extend(buffer.iter().take(bytes_max.saturating_sub(self.bytes.len()).min(count)));
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Ok(_) | Err(_) => self.file = None,
            }
        }
    }

    /// Closes the pipe when everything is written. A child that stops reading reports that in its own way.
    fn write_pending(&mut self) {
        while let Some(file) = &mut self.file {
            match file.write(&self.bytes) {
                Ok(count @ 1..) => drop(self.bytes.drain(..count)),
                Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {
                    return;
                }
                Ok(_) | Err(_) => self.file = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::wait::{WaitStatus, waitpid};

    const TIMEOUT: Duration = Duration::from_secs(20);
    const SHORT: Duration = Duration::from_millis(100);

    fn sh(script: &str) -> Command {
        Command::new("sh", ["-c", script])
    }

    #[test]
    fn a_script_with_crlf_is_not_called_missing() {
        let directory = tempfile::tempdir().unwrap();
        let script = directory.path().join("hook");
        let write = Command::new(
            "sh",
            ["-c", r#"printf '#!/bin/sh\r\n' >"$0" && chmod +x "$0""#, script.to_str().unwrap()],
        );
        assert!(write.run(NO_TIMEOUT).unwrap().success());
        assert!(Command::new(script, [""; 0]).start().unwrap_err().to_string().contains("CRLF"));
    }

    #[test]
    fn outputs_and_code_are_kept_apart() {
        let command = sh("echo out $EXTRA $LC_ALL; echo err >&2; exit 17").envs([("EXTRA", "e")]);
        let output = command.run(TIMEOUT).unwrap();
        assert_eq!(output, Output { code: 17, stdout: "out e C\n".into(), stderr: "err\n".into() });
        assert_eq!(sh("kill -9 $$").run(TIMEOUT).unwrap().code, 137);
    }

    #[test]
    fn a_timeout_kills_the_whole_group() {
        // Every process of the group inherits the write end, so end-of-file means that all have exited.
        let (reader, writer) = io::pipe().unwrap();
        let script = "exec 3<&0; trap '' TERM; (sleep 60; echo grandchild >&3) & sleep 60; echo child >&3";
        let command = sh(script).stdin(writer);
        assert!(matches!(command.run(SHORT), Err(ChildError::TimedOut { .. })));
        assert_eq!(io::read_to_string(reader).unwrap(), "", "it outlived the timeout");
    }

    #[test]
    fn a_foreground_child_shares_the_process_group_and_is_still_killed() {
        let group = sh("cut -d ' ' -f 5 /proc/$$/stat").in_foreground().run(TIMEOUT).unwrap().stdout;
        assert_eq!(group.trim(), nix::unistd::getpgrp().to_string());
        let (reader, writer) = io::pipe().unwrap();
        // Only the shell is killed, and a long sleep would keep the pipe open.
        let script = "exec 3<&0; trap '' TERM; for _ in $(seq 600); do sleep 0.1; done; echo child >&3";
        sh(script).stdin(writer).in_foreground().run(SHORT).unwrap_err();
        assert_eq!(io::read_to_string(reader).unwrap(), "", "it outlived the timeout");
    }

    #[test]
    fn input_may_exceed_the_pipe_and_need_not_be_read() {
        let run = |script, timeout| {
            let mut running = sh(script).stdin(Stdio::piped()).start().unwrap();
            running.input(vec![b'x'; 500_000]);
            running.finish(timeout)
        };
        assert_eq!(run("cat", TIMEOUT).unwrap().stdout.len(), 500_000);
        assert!(matches!(run("sleep 30", SHORT), Err(ChildError::TimedOut { .. })));
    }

    #[test]
    fn a_dropped_child_is_killed() {
        let running = sh("trap '' TERM; cat").stdin(Stdio::piped()).start().unwrap();
        let pid = Pid::from_raw(i32::try_from(running.child.id()).unwrap());
        drop(running);
        // Without the kill it would exit by itself, at the end of its input.
        let status = waitpid(pid, None);
        let is_reaped = status == Err(nix::errno::Errno::ECHILD);
        assert!(is_reaped || matches!(status, Ok(WaitStatus::Signaled(_, Signal::SIGKILL, _))), "{status:?}");
    }

    /// On a busy machine this process may not be scheduled for a while. That must not truncate the output.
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
            let run = |_| {
                sh("head -c 300000 /dev/zero; echo; echo 1").run(TIMEOUT).map(|output| output.stdout.len())
            };
            let lengths: Vec<_> = (0..40).map(run).collect();
            stop.store(true, std::sync::atomic::Ordering::Relaxed);
            assert!(lengths.iter().all(|length| matches!(length, Ok(300_003))), "{lengths:?}");
        });
    }

    #[test]
    fn a_daemon_that_holds_the_pipes_does_not_delay_the_result() {
        // The daemon runs until the test closes its input, so waiting for it would also collect its last line.
        let (reader, _writer) = io::pipe().unwrap();
        let command = sh("exec 3<&0; (timeout 60 cat <&3; echo exited) & echo started").stdin(reader);
        assert_eq!(command.run(NO_TIMEOUT).unwrap().stdout, "started\n");
    }

    #[test]
    fn long_output_is_truncated() {
        let output = sh("head -c 3000000 /dev/zero").run(TIMEOUT).unwrap();
        assert_eq!((output.code, output.stdout.len()), (0, OUTPUT_BYTES_MAX));
    }

    #[test]
    fn a_missing_program_is_named() {
        let error = Command::new("/nonexistent/x", ["y"]).run(TIMEOUT).unwrap_err();
        assert_eq!(error.to_string(), "cannot find /nonexistent/x; is it installed?");
    }

    #[test]
    fn a_failure_is_reported_on_one_line() {
        let error = |script| sh(script).run(TIMEOUT).unwrap().checked("tool").unwrap_err().to_string();
        assert_eq!(error("echo '<cib/>'; printf 'not\\n  connected' >&2; exit 1"), "tool: not connected");
        assert_eq!(error("echo; echo refused; exit 1"), "tool: refused");
        assert_eq!(error("exit 3"), "tool: exit code 3");
    }
}
