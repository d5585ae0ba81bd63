//! The log of a process around cores: to stderr where somebody reads it, else to syslog. It must never hang the event
//! loop.

use nix::sys::socket::{self, MsgFlags};
use std::io::{self, IsTerminal, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tracing_subscriber::EnvFilter;

/// How long lines may wait, all together in one [`WINDOW`], for a log daemon whose queue is full. Queues are as
/// short as 10 messages (`net.unix.max_dgram_qlen`), and the loss of a peer is told in more lines at once.
const SEND_TIMEOUT: Duration = Duration::from_millis(100);
const WINDOW: Duration = Duration::from_secs(10);
/// The kernel's timeouts are not finer.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// Starts logging; syslog names the lines after `program`. `RUST_LOG` filters. Gives the descriptor that every thread needs
/// to log, if that is none of the standard ones.
pub fn start(program: &'static str) -> Option<RawFd> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_target(false);
    let journal = std::env::var_os("JOURNAL_STREAM").is_some();
    let stderr_is_null = std::fs::read_link("/proc/self/fd/2").is_ok_and(|p| p == Path::new("/dev/null"));
    if stderr_is_null && let Ok(syslog) = Syslog::connect(program, Path::new("/dev/log")) {
        let descriptor = syslog.descriptor();
        let writer = move || syslog.clone();
        builder.with_ansi(false).without_time().with_level(true).with_writer(writer).init();
        return Some(descriptor);
    } else if journal {
        builder.with_ansi(false).without_time().with_writer(io::stderr).init();
    } else {
        builder.with_ansi(io::stderr().is_terminal()).with_writer(io::stderr).init();
    }
    None
}

/// Lines for the log daemon. What it cannot take in time is lost, and the next line says how much.
#[derive(Clone)]
struct Syslog(Arc<Mutex<Sender>>);

struct Sender {
    program: &'static str,
    socket: UnixDatagram,
    window_begun: Instant,
    /// What is left of the patience in this window.
    patience: Duration,
    lost: u64,
}

impl Syslog {
    fn connect(program: &'static str, path: &Path) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path)?;
        let mut sender =
            Sender { program, socket, window_begun: Instant::now(), patience: SEND_TIMEOUT, lost: 0 };
        sender.may_wait(SEND_TIMEOUT)?;
        Ok(Self(Arc::new(Mutex::new(sender))))
    }

    fn descriptor(&self) -> RawFd {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).socket.as_raw_fd()
    }
}

impl Write for Syslog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).tell(line.trim_ascii());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sender {
    fn tell(&mut self, line: &[u8]) {
        if self.window_begun.elapsed() > WINDOW {
            self.window_begun = Instant::now();
            if self.patience < SEND_TIMEOUT {
                let _ = self.may_wait(SEND_TIMEOUT);
            }
        }
        if self.lost > 0 {
            let text = format!("WARN dropped {} log lines: the syslog daemon did not accept them", self.lost);
            if self.send(text.as_bytes()) {
                self.lost = 0;
            }
        }
        if !self.send(line) {
            self.lost += 1;
        }
    }

    fn send(&mut self, line: &[u8]) -> bool {
        // daemon.notice or daemon.err; the level is also in the text.
        let severity = if line.starts_with(b"ERROR") { 27 } else { 29 };
        let mut message = format!("<{severity}>{}[{}]: ", self.program, std::process::id()).into_bytes();
        message.extend_from_slice(line);
        let begun = Instant::now();
        // In a thread with descriptors of its own, the number may be that of a disk. The socket's own method would write
        // the line to it; this call refuses everything that is no socket.
        let sent = socket::send(self.socket.as_raw_fd(), &message, MsgFlags::MSG_NOSIGNAL).is_ok();
        let waited = begun.elapsed();
        if waited >= WAIT_MIN && !self.patience.is_zero() {
            let _ = self.may_wait(self.patience.saturating_sub(waited));
        }
        sent
    }

    /// Longest wait of the lines to come.
    fn may_wait(&mut self, patience: Duration) -> io::Result<()> {
        let patience = if patience < WAIT_MIN { Duration::ZERO } else { patience };
        self.patience = patience;
        self.socket.set_nonblocking(patience.is_zero())?;
        if patience.is_zero() { Ok(()) } else { self.socket.set_write_timeout(Some(patience)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn daemon() -> (tempfile::TempDir, UnixDatagram, Syslog) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let receiver = UnixDatagram::bind(&path).unwrap();
        let syslog = Syslog::connect("palisaded", &path).unwrap();
        (directory, receiver, syslog)
    }

    fn received(receiver: &UnixDatagram) -> String {
        let mut buffer = [0; 1024];
        let count = receiver.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..count]).into_owned()
    }

    /// More lines at once than the socket's queue takes.
    #[test]
    fn a_burst_of_lines_is_not_lost() {
        let (_directory, receiver, mut syslog) = daemon();
        let reader = std::thread::spawn(move || {
            for number in 0..40 {
                assert!(received(&receiver).ends_with(&format!(" line {number}")));
            }
        });
        for number in 0..40 {
            syslog.write_all(format!("INFO line {number}\n").as_bytes()).unwrap();
        }
        reader.join().unwrap();
    }

    /// As in a thread that has opened a device under the number of the socket.
    #[test]
    fn a_line_never_goes_to_what_is_no_socket() {
        let (directory, _receiver, mut syslog) = daemon();
        let disk = std::fs::File::create_new(directory.path().join("disk")).unwrap();
        {
            let mut sender = syslog.0.lock().unwrap();
            sender.socket = std::os::fd::OwnedFd::from(disk).into();
        }
        syslog.write_all(b"WARN of a disk\n").unwrap();
        assert_eq!(std::fs::read(directory.path().join("disk")).unwrap(), b"");
        assert_eq!(syslog.0.lock().unwrap().lost, 1);
    }

    #[test]
    fn a_log_daemon_that_hangs_costs_one_short_wait_and_the_loss_is_told() {
        let (_directory, receiver, mut syslog) = daemon();
        let begun = Instant::now();
        for _ in 0..2000 {
            syslog.write_all(b"ERROR line\n").unwrap();
        }
        assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
        receiver.set_nonblocking(true).unwrap();
        let mut buffer = [0; 1024];
        let mut taken = 0;
        while receiver.recv(&mut buffer).is_ok() {
            taken += 1;
        }
        syslog.write_all(b"INFO at last\n").unwrap();
        assert!(received(&receiver).contains(&format!("WARN dropped {} log lines", 2000 - taken)));
        assert!(received(&receiver).ends_with("INFO at last"));
    }
}
