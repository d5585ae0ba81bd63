//! A client that measures for how long a service does not answer. It needs no account, and changes nothing.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

const INTERVAL: Duration = Duration::from_millis(25);

/// Well below the second after which TCP would repeat a lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a service may stay silent after Pacemaker has started it.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// PostgreSQL's error field for "cannot connect now", as during recovery.
const NOT_READY: &[u8] = b"C57P03\0";

pub struct Client<'k> {
    pub endpoint: SocketAddr,
    /// The kind of service, if this is its usual port.
    pub kind: Option<&'k str>,
}

impl Client<'_> {
    pub fn answers_within(&self, timeout: Duration) -> bool {
        let deadline = palisade_os::Deadline::after(timeout);
        while !self.ask().unwrap_or(false) {
            if deadline.is_over() {
                return false;
            }
            deadline.sleep(INTERVAL);
        }
        true
    }

    /// A refused login counts as an answer.
    fn ask(&self) -> io::Result<bool> {
        let mut stream = TcpStream::connect_timeout(&self.endpoint, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let mut answer = [0; 512];
        match self.kind {
            Some("postgresql") => {
                stream.write_all(b"\0\0\0\x1d\0\x03\0\0user\0palisade-drill\0\0")?;
                Ok(stream.read(&mut answer)? > 0
                    && !answer.windows(NOT_READY.len()).any(|field| field == NOT_READY))
            }
            Some("mariadb") => {
                let has_greeted = stream.read(&mut answer)? > 0;
                // The server blocks a host that breaks off too many handshakes, so send a login of protocol 4.1.
                let login = [&b"\x30\0\0\x01\x01\x82\0\0\0\0\0\x01\x21"[..], &[0; 23], b"palisade-drill\0\0"]
                    .concat();
                let _ = stream.write_all(&login).and_then(|()| stream.read(&mut answer));
                Ok(has_greeted)
            }
            Some("nbd") => Ok(stream.read(&mut answer)? > 0),
            _ => Ok(true),
        }
    }

    /// Returns the longest time between two answers, from the start of `work` to the first answer after it.
    pub fn downtime(&self, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
        let (running, finished) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            let watcher = scope.spawn(move || {
                let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
                while finished.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    if self.ask().unwrap_or(false) {
                        (longest, last) = (longest.max(last.elapsed()), Instant::now());
                    }
                }
                (last, longest)
            });
            let result = work();
            drop(running);
            let (last, longest) = watcher.join().ok().context("the measurement failed")?;
            result?;
            anyhow::ensure!(
                self.answers_within(RECOVERY_TIMEOUT),
                "the service has started, but does not answer at {}",
                self.endpoint
            );
            Ok(longest.max(last.elapsed()))
        })
    }
}
