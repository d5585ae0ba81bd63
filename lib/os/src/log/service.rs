//! The log of a service: standard error, or syslog if that is `/dev/null`. It must never hang an event loop.

use std::io::{self, IsTerminal};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::Level;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, Registry, fmt, reload};

use super::syslog::{self, Severity};
use super::{Sink, SinkLayer};

/// How long all lines of one [`WINDOW`] together may wait for a log daemon whose queue is full. Queues are as short as 10
/// messages (`net.unix.max_dgram_qlen`), and the loss of a peer logs more lines than that at once.
const WAIT_BUDGET: Duration = Duration::from_millis(100);
const WINDOW: Duration = Duration::from_secs(10);
/// The resolution of the kernel's timeouts.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// The installed log.
#[derive(Debug)]
pub struct Log {
    /// The syslog socket, if it is used. A thread with a descriptor table of its own must keep it open to log.
    pub descriptor: Option<RawFd>,
    filter: reload::Handle<EnvFilter, Registry>,
}

impl Log {
    /// Replaces the filter from `RUST_LOG` with one level.
    pub fn set_level(&self, level: Level) {
        // It fails only if another log was installed first.
        let _ = self.filter.reload(EnvFilter::new(level.as_str()));
    }
}

/// Installs the log, filtered by `RUST_LOG`. `program` is the tag in syslog.
#[must_use]
pub fn start(program: &str) -> Log {
    start_with(program, "info")
}

/// As [`start`], with another default for `RUST_LOG`.
#[must_use]
pub fn start_with(program: &str, default_filter: &str) -> Log {
    let (layer, filter) =
        reload::Layer::new(EnvFilter::try_from_default_env().unwrap_or_else(|_| default_filter.into()));
    let is_detached = std::fs::read_link("/proc/self/fd/2").is_ok_and(|path| path == Path::new("/dev/null"));
    let sender = is_detached.then(|| Sender::new(program, syslog::socket()).ok()).flatten();
    let descriptor = sender.as_ref().map(|sender| sender.socket.as_raw_fd());
    let stderr =
        fmt::layer().with_writer(io::stderr).with_target(false).with_ansi(io::stderr().is_terminal());
    let lines = match sender {
        Some(sender) => SinkLayer(Mutex::new(sender)).boxed(),
        // The journal adds its own time stamp.
        None if std::env::var_os("JOURNAL_STREAM").is_some() => stderr.without_time().boxed(),
        None => stderr.boxed(),
    };
    super::set_global(tracing_subscriber::registry().with(layer).with(lines));
    Log { descriptor, filter }
}

/// Sends lines to the log daemon. What it does not accept in time is dropped, and the next line reports how many.
struct Sender {
    program: String,
    path: PathBuf,
    socket: UnixDatagram,
    window_start: Instant,
    /// What remains of [`WAIT_BUDGET`] in this window.
    budget: Duration,
    dropped: u64,
}

impl Sink for Mutex<Sender> {
    fn level_max(&self) -> Level {
        Level::TRACE
    }

    fn write(&self, severity: Severity, text: &str) {
        self.lock().unwrap_or_else(PoisonError::into_inner).log(severity, text);
    }
}

impl Sender {
    fn new(program: &str, path: PathBuf) -> io::Result<Self> {
        let (program, socket) = (program.to_owned(), UnixDatagram::unbound()?);
        let mut sender =
            Self { program, path, socket, window_start: Instant::now(), budget: WAIT_BUDGET, dropped: 0 };
        sender.set_budget(WAIT_BUDGET)?;
        Ok(sender)
    }

    fn log(&mut self, severity: Severity, text: &str) {
        if self.window_start.elapsed() > WINDOW {
            self.window_start = Instant::now();
            if self.budget < WAIT_BUDGET {
                let _ = self.set_budget(WAIT_BUDGET);
            }
        }
        let notice = |dropped| format!("dropped {dropped} log messages: the log daemon did not accept them");
        if self.dropped > 0 && self.send(Severity::Warning, &notice(self.dropped)) {
            self.dropped = 0;
        }
        if !self.send(severity, text) {
            self.dropped += 1;
        }
    }

    fn send(&mut self, severity: Severity, text: &str) -> bool {
        // Everything but errors is a notice, which default configurations keep. The level is in the text.
        let (severity, level) = match severity {
            Severity::Emergency | Severity::Critical | Severity::Error => (Severity::Error, "ERROR"),
            Severity::Warning => (Severity::Notice, "WARN"),
            Severity::Notice | Severity::Info => (Severity::Notice, "INFO"),
            Severity::Debug => (Severity::Notice, "DEBUG"),
        };
        // The tag has the process ID, which a fork changes.
        let message =
            syslog::format(syslog::DAEMON, severity, &syslog::tag(&self.program), &format!("{level} {text}"));
        let started = Instant::now();
        // In a thread with its own descriptor table, this number may be a disk. write(2) would put the line on it;
        // sendto(2) refuses anything that is not a socket.
        let sent = self.socket.send_to(message.as_bytes(), &self.path).is_ok();
        let waited = started.elapsed();
        if waited >= WAIT_MIN && !self.budget.is_zero() {
            let _ = self.set_budget(self.budget.saturating_sub(waited));
        }
        sent
    }

    fn set_budget(&mut self, budget: Duration) -> io::Result<()> {
        self.budget = if budget < WAIT_MIN { Duration::ZERO } else { budget };
        self.socket.set_nonblocking(self.budget.is_zero())?;
        if self.budget.is_zero() { Ok(()) } else { self.socket.set_write_timeout(Some(budget)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn daemon() -> (tempfile::TempDir, UnixDatagram, Sender) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let receiver = UnixDatagram::bind(&path).unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        (directory, receiver, Sender::new("palisaded", path).unwrap())
    }

    fn received(receiver: &UnixDatagram) -> String {
        let mut buffer = [0; 1024];
        let count = receiver.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..count]).into_owned()
    }

    /// More lines at once than the socket's queue holds.
    #[test]
    fn a_burst_of_lines_is_not_lost() {
        let (_directory, receiver, mut sender) = daemon();
        // On a busy machine the reader may not run for longer than the real budget.
        sender.set_budget(Duration::from_secs(60)).unwrap();
        let reader = std::thread::spawn(move || {
            for number in 0..40 {
                assert_eq!(
                    received(&receiver),
                    format!("<29>palisaded[{}]: INFO {number}", std::process::id())
                );
            }
        });
        for number in 0..40 {
            sender.log(Severity::Info, &number.to_string());
        }
        reader.join().unwrap();
    }

    /// As in a thread that has opened a device under the number of the socket.
    #[test]
    fn a_line_is_never_written_to_a_disk() {
        let (directory, _receiver, mut sender) = daemon();
        let disk = std::fs::File::create_new(directory.path().join("disk")).unwrap();
        sender.socket = std::os::fd::OwnedFd::from(disk).into();
        sender.log(Severity::Warning, "line");
        assert_eq!(std::fs::read(directory.path().join("disk")).unwrap(), b"");
        assert_eq!(sender.dropped, 1);
    }

    #[test]
    fn a_hung_log_daemon_costs_one_short_wait_and_the_loss_is_reported() {
        let (_directory, receiver, mut sender) = daemon();
        // The kernel rounds the timeout up to its ticks.
        assert!(sender.socket.write_timeout().unwrap().unwrap() < 2 * WAIT_BUDGET);
        // All lines fall into one window, however long they take.
        let window_start = Instant::now() + Duration::from_hours(1);
        sender.window_start = window_start;
        for _ in 0..2000 {
            sender.log(Severity::Error, "line");
            // The first wait may be a tick short of the budget.
            assert!(sender.dropped < 3 || sender.budget.is_zero(), "{:?} left", sender.budget);
        }
        assert_eq!((sender.window_start, sender.budget), (window_start, Duration::ZERO));
        let flags = nix::fcntl::fcntl(&sender.socket, nix::fcntl::FcntlArg::F_GETFL).unwrap();
        assert_ne!(flags & nix::libc::O_NONBLOCK, 0, "further lines would wait");
        receiver.set_nonblocking(true).unwrap();
        let accepted = std::iter::from_fn(|| receiver.recv(&mut [0; 1024]).ok()).count();
        sender.log(Severity::Info, "at last");
        assert!(received(&receiver).contains(&format!("WARN dropped {} log messages", 2000 - accepted)));
        assert!(received(&receiver).ends_with("INFO at last"));
    }
}
