//! Processes, held by a pidfd, so that a signal never reaches another one that has the same ID.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result, bail};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use palisade_os::Deadline;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// A process may be stopped this long, for example by a profiler, before it counts as broken.
const STOPPED_GRACE: Duration = Duration::from_secs(1);
/// The kernel reports a change of state only to the parent, so others have to sample it.
const STOPPED_POLL: Duration = Duration::from_millis(20);

/// Indexes into `proc_pid_stat(5)`, counted from the field after the name.
const STATE: usize = 0;
const PARENT: usize = 1;
const START_TIME: usize = 19;

pub struct Process {
    pub pid: u32,
    fd: OwnedFd,
}

impl Process {
    pub fn open(pid: u32) -> Option<Self> {
        let fd = pidfd_open(Pid::from_raw(pid.try_into().ok()?)?, PidfdFlags::empty()).ok()?;
        Some(Self { pid, fd })
    }

    pub fn of(child: &Child) -> Result<Self> {
        Self::open(child.id()).context("cannot open a pidfd; Linux 5.3 or later is required")
    }

    /// A text that names no other process during this boot.
    pub fn identity(&self) -> String {
        format!("{} {}", self.pid, stat(&directory(self.pid), START_TIME).unwrap_or_default())
    }

    /// The process with this [`Self::identity`], if it is alive.
    pub fn with_identity(identity: &str) -> Option<Self> {
        let process = Self::open(identity.split(' ').next()?.parse().ok()?)?;
        (process.identity() == identity && !process.has_exited()).then_some(process)
    }

    pub fn parent(&self) -> Option<u32> {
        stat(&directory(self.pid), PARENT)?.parse().ok()
    }

    pub fn signal(&self, signal: Signal) {
        // It may have exited.
        let _ = pidfd_send_signal(&self.fd, signal);
    }

    /// Waits for the exit, and returns whether it has happened.
    pub fn wait(&self, timeout: Duration) -> bool {
        readable(&[self.fd.as_fd()], timeout)
    }

    pub fn has_exited(&self) -> bool {
        self.wait(Duration::ZERO)
    }

    /// Whether a signal has stopped it. The stops of a tracer do not count.
    pub fn is_stopped(&self) -> bool {
        stat(&directory(self.pid), STATE).as_deref() == Some("T")
    }

    /// Whether it is stopped for more than a moment.
    pub fn stays_stopped(&self) -> bool {
        let grace = Deadline::after(STOPPED_GRACE);
        while self.is_stopped() {
            if grace.is_over() {
                return true;
            }
            grace.sleep(STOPPED_POLL);
        }
        false
    }

    /// Whether one of its threads or descendants runs, or waits for a CPU or a disk.
    pub fn is_working(&self) -> bool {
        let parents: Vec<(u32, u32)> =
            pids().filter_map(|pid| Some((pid, stat(&directory(pid), PARENT)?.parse().ok()?))).collect();
        let mut pending = vec![self.pid];
        while let Some(pid) = pending.pop() {
            if entries(&directory(pid).join("task"))
                .any(|task| matches!(stat(&task, STATE).as_deref(), Some("R" | "D")))
            {
                return true;
            }
            pending.extend(
                parents
                    .iter()
                    .filter(|(child, parent)| *parent == pid && *child != self.pid)
                    .map(|(child, _)| child),
            );
        }
        false
    }
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (PID {})", name(self.pid), self.pid)
    }
}

pub fn directory(pid: u32) -> PathBuf {
    format!("/proc/{pid}").into()
}

fn stat(directory: &Path, index: usize) -> Option<String> {
    Some(read(&directory.join("stat")).rsplit_once(") ")?.1.split(' ').nth(index)?.to_owned())
}

/// The text of a file in `/proc`. Empty if its process has exited.
pub fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// The entries of a directory; none if it is gone.
pub fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

pub fn name(pid: u32) -> String {
    read(&directory(pid).join("comm")).trim_end().to_owned()
}

pub fn arguments(pid: u32) -> Vec<String> {
    read(&directory(pid).join("cmdline")).split_terminator('\0').map(str::to_owned).collect()
}

pub fn pids() -> impl Iterator<Item = u32> {
    entries(Path::new("/proc")).filter_map(|path| path.file_name()?.to_str()?.parse().ok())
}

/// The live processes that match, except this one.
pub fn find(matches: impl Fn(u32) -> bool) -> Vec<Process> {
    let candidates = pids().filter(|pid| *pid != std::process::id() && matches(*pid));
    // The ID may have been reused before the pidfd was opened.
    candidates
        .filter_map(Process::open)
        .filter(|process| matches(process.pid) && !process.has_exited())
        .collect()
}

/// Sends SIGKILL, and waits until all have exited.
pub fn kill(processes: &[Process], deadline: Deadline) -> Result<()> {
    for process in processes {
        process.signal(Signal::KILL);
    }
    match processes.iter().find(|process| !process.wait(deadline.left())) {
        Some(process) => bail!("{process} has not exited after SIGKILL; it probably waits for a device"),
        None => Ok(()),
    }
}

/// Waits until one of the descriptors is readable. Returns false at the timeout.
pub fn readable(fds: &[BorrowedFd<'_>], timeout: Duration) -> bool {
    let deadline = Deadline::after(timeout);
    let mut fds: Vec<PollFd<'_>> = fds.iter().map(|fd| PollFd::new(*fd, PollFlags::POLLIN)).collect();
    loop {
        let millis = deadline.left().as_micros().div_ceil(1000);
        match poll(&mut fds, PollTimeout::try_from(millis).unwrap_or(PollTimeout::MAX)) {
            Err(Errno::EINTR) => {}
            result => return result.is_ok_and(|ready| ready > 0),
        }
    }
}
