//! The control socket of `palisade-tiebreaker`: its messages, and a client.

use crate::{FrameDecoder, FrameError, ResourceStatus, encode};
use serde::{Deserialize, Serialize};
use std::fs::{File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Where the running process listens, unless it is told otherwise.
pub const SOCKET: &str = "/run/palisade-tiebreaker/socket";
/// How long a client waits for the next part of an answer. A large configuration takes a second to read.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two looks at a process that ends.
const POLL: Duration = Duration::from_millis(5);

/// What a client wants.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// The state of all resources.
    Status,
    /// The same in numbers, for Prometheus.
    Metrics,
    /// Read the configuration again.
    Reload,
    /// End, if nobody needs a vote; with force also then.
    Stop {
        /// See above.
        force: bool,
    },
}

/// A resource as `status` shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Shown {
    /// In the words of `drbdsetup status`.
    pub status: ResourceStatus,
    /// Whose it is, where each cluster has a file.
    pub cluster: Option<String>,
    /// Who has quorum only because of this process.
    pub needed_by: Vec<Dependent>,
}

/// A peer that needs the vote.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Dependent {
    /// Its connection name.
    pub name: String,
    /// Its device is in use: without the vote its I/O freezes or fails.
    pub primary: bool,
}

/// Parts of the answer. The last one is [`Answer::Done`] or [`Answer::Refused`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// One resource.
    Resource(Box<Shown>),
    /// Lines to print.
    Text(String),
    /// That was all.
    Done,
    /// Nothing was done: why, and what to do.
    Refused(String),
}

/// Why the running process could not be asked.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing listens on the socket.
    #[error(
        "Cannot connect to palisade-tiebreaker at {path}: {source}. Start it with 'systemctl start \
         palisade-tiebreaker' or 'palisade-tiebreaker run', or specify its socket with --socket."
    )]
    Connect {
        /// The socket.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The connection failed before the answer was complete.
    #[error("Incomplete reply from palisade-tiebreaker: {0}.")]
    Broken(#[from] io::Error),
    /// The answer is invalid.
    #[error("The running palisade-tiebreaker is a different version: {0}. Restart it.")]
    Frame(#[from] FrameError),
    /// The request was refused.
    #[error("{0}")]
    Refused(String),
}

/// Waits until the process that has answered [`Request::Stop`] is gone, so that the next one can have its addresses.
///
/// # Errors
/// It still runs after a minute, or that cannot be seen.
pub fn wait_for_end(socket: &Path) -> io::Result<()> {
    let lock = File::open(crate::lock_path(socket))?;
    let end = Instant::now() + REQUEST_TIMEOUT;
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(e)) => return Err(e),
            Err(TryLockError::WouldBlock) if Instant::now() >= end => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the process is still running"));
            }
            Err(TryLockError::WouldBlock) => std::thread::sleep(POLL),
        }
    }
}

/// The resources that the tiebreaker of this host votes for. Empty if none answers.
#[must_use]
pub fn resources() -> Vec<ResourceStatus> {
    let mut resources = Vec::new();
    // Most hosts run none.
    let _ = ask(Path::new(SOCKET), &Request::Status, |answer| {
        if let Answer::Resource(shown) = answer {
            resources.push(shown.status);
        }
    });
    resources
}

/// Asks the running process; `part` gets the answer piece by piece.
///
/// # Errors
/// It does not run, or refused.
pub fn ask(socket: &Path, request: &Request, mut part: impl FnMut(Answer)) -> Result<(), Error> {
    let connected = UnixStream::connect(socket);
    let mut stream = connected.map_err(|source| Error::Connect { path: socket.to_owned(), source })?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(&encode(request)?)?;
    let mut decoder = FrameDecoder::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        while let Some(answer) = decoder.next_message::<Answer>()? {
            match answer {
                Answer::Done => return Ok(()),
                Answer::Refused(why) => return Err(Error::Refused(why)),
                other => part(other),
            }
        }
        match stream.read(&mut buffer)? {
            0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            count => decoder.push(buffer.get(..count).unwrap_or_default()),
        }
    }
}
