//! Frames over a TCP connection. The whole conversation has one deadline, so a sender gains no time with single bytes.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use palisade_os::Deadline;

use super::frame::{self, FrameError, Nonce};

/// Why a conversation ended early.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// Too slow.
    #[error("timed out")]
    Silent,
    /// The connection failed or was closed.
    #[error("connection error: {0}")]
    Io(std::io::Error),
    /// Not this conversation.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The system gives no random numbers.
    #[error("cannot generate a random nonce: {0}")]
    Random(#[source] std::io::Error),
}

/// One conversation.
#[derive(Debug)]
pub struct Wire {
    stream: TcpStream,
    deadline: Deadline,
}

impl Wire {
    /// A conversation on that connection, with this deadline.
    pub fn new(stream: TcpStream, deadline: Deadline) -> Self {
        // Saves a few milliseconds; without it everything works.
        let _ = stream.set_nodelay(true);
        Self { stream, deadline }
    }

    /// Sets another deadline.
    pub fn until(&mut self, deadline: Deadline) {
        self.deadline = deadline;
    }

    /// Sends bytes.
    pub fn send(&mut self, mut bytes: &[u8]) -> Result<(), WireError> {
        while !bytes.is_empty() {
            let left = self.left()?;
            self.stream.set_write_timeout(Some(left)).map_err(WireError::Io)?;
            match self.stream.write(bytes) {
                Ok(0) => return Err(WireError::Io(ErrorKind::WriteZero.into())),
                Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
                Err(error) => wait_or_fail(error)?,
            }
        }
        Ok(())
    }

    /// The body of the next frame.
    pub fn receive(&mut self) -> Result<Vec<u8>, WireError> {
        let mut prefix = [0; 2];
        self.fill(&mut prefix)?;
        let mut body = vec![0; frame::length(prefix)?];
        self.fill(&mut body)?;
        Ok(body)
    }

    fn fill(&mut self, mut space: &mut [u8]) -> Result<(), WireError> {
        while !space.is_empty() {
            let left = self.left()?;
            self.stream.set_read_timeout(Some(left)).map_err(WireError::Io)?;
            match self.stream.read(space) {
                Ok(0) => return Err(WireError::Io(ErrorKind::UnexpectedEof.into())),
                Ok(count) => space = space.get_mut(count..).unwrap_or_default(),
                Err(error) => wait_or_fail(error)?,
            }
        }
        Ok(())
    }

    fn left(&self) -> Result<Duration, WireError> {
        let left = self.deadline.left();
        if left.is_zero() { Err(WireError::Silent) } else { Ok(left) }
    }
}

fn wait_or_fail(error: std::io::Error) -> Result<(), WireError> {
    match error.kind() {
        ErrorKind::Interrupted | ErrorKind::WouldBlock | ErrorKind::TimedOut => Ok(()),
        _ => Err(WireError::Io(error)),
    }
}

/// A random number that is used once.
pub fn nonce() -> Result<Nonce, WireError> {
    palisade_os::random_bytes().map_err(WireError::Random)
}
