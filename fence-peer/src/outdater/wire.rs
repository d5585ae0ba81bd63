//! Frames over a TCP connection. The whole conversation has one deadline, so a sender gains no time with single bytes.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use palisade_os::Deadline;

use super::frame::{self, Nonce};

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
    pub fn send(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let left = self.left()?;
            self.stream.set_write_timeout(Some(left)).map_err(broken)?;
            match self.stream.write(bytes) {
                Ok(0) => return Err(broken(ErrorKind::WriteZero)),
                Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
                Err(error) => wait_or_fail(error)?,
            }
        }
        Ok(())
    }

    /// The body of the next frame.
    pub fn receive(&mut self) -> Result<Vec<u8>> {
        let mut prefix = [0; 2];
        self.fill(&mut prefix)?;
        let mut body = vec![0; frame::length(prefix)?];
        self.fill(&mut body)?;
        Ok(body)
    }

    fn fill(&mut self, mut space: &mut [u8]) -> Result<()> {
        while !space.is_empty() {
            let left = self.left()?;
            self.stream.set_read_timeout(Some(left)).map_err(broken)?;
            match self.stream.read(space) {
                Ok(0) => return Err(broken(ErrorKind::UnexpectedEof)),
                Ok(count) => space = space.get_mut(count..).unwrap_or_default(),
                Err(error) => wait_or_fail(error)?,
            }
        }
        Ok(())
    }

    fn left(&self) -> Result<Duration> {
        let left = self.deadline.left();
        ensure!(!left.is_zero(), "timed out");
        Ok(left)
    }
}

fn broken(error: impl Into<std::io::Error>) -> anyhow::Error {
    anyhow!("connection error: {}", error.into())
}

fn wait_or_fail(error: std::io::Error) -> Result<()> {
    match error.kind() {
        ErrorKind::Interrupted | ErrorKind::WouldBlock | ErrorKind::TimedOut => Ok(()),
        _ => Err(broken(error)),
    }
}

/// A random number that is used once.
pub fn nonce() -> Result<Nonce> {
    palisade_os::random_bytes().map_err(|error| anyhow!("cannot generate a random nonce: {error}"))
}
