//! Tells a busy server from a hung one.
//!
//! Any answer, even a refusal, shows that a server is alive. Without one, the scheduler's view decides: an overloaded server
//! always has a thread that runs, or waits for a CPU or a disk, whereas a hung one sleeps.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use palisade_os::Deadline;
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use super::{HUNG, Server};
use crate::agent::{Call, Result, fail};
use crate::process::{Process, readable};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// A hung server still has timers, so it may be at work in one of this many samples.
const IDLE_RATIO: u32 = 10;

/// A connection that never blocks.
pub struct Connection(File);

impl Connection {
    /// A name that starts with `@` is in the abstract namespace.
    pub fn unix(path: &Path) -> io::Result<Self> {
        let name = path.as_os_str().as_encoded_bytes().strip_prefix(b"@");
        let address = name.map_or_else(|| SocketAddrUnix::new(path), SocketAddrUnix::new_abstract_name)?;
        let socket = net::socket_with(
            AddressFamily::UNIX,
            SocketType::STREAM,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        )?;
        net::connect(&socket, &address)?;
        Ok(Self(socket.into()))
    }

    pub fn tcp(host: &str, port: u16) -> io::Result<Self> {
        let mut attempts = (host, port)
            .to_socket_addrs()?
            .map(|address| TcpStream::connect_timeout(&address, SAMPLE_INTERVAL));
        let stream = attempts.find_map(io::Result::ok).ok_or(io::ErrorKind::ConnectionRefused)?;
        stream.set_nonblocking(true)?;
        Ok(Self(OwnedFd::from(stream).into()))
    }

    pub fn send(&self, bytes: &[u8]) -> io::Result<()> {
        (&self.0).write_all(bytes)
    }

    /// Returns the next bytes that arrive, or `WouldBlock` at the timeout.
    pub fn receive(&self, timeout: Duration) -> io::Result<Vec<u8>> {
        readable(&[self.0.as_fd()], timeout);
        let mut buffer = [0; 1024];
        match (&self.0).read(&mut buffer)? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => Ok(buffer[..count].to_vec()),
        }
    }
}

pub enum Liveness {
    /// With the start of its answer.
    Answers(Connection, Vec<u8>),
    Busy,
    Exited,
}

impl Server {
    /// Waits for an answer on a connection from `connect`. Fails if the server is stopped or hung.
    pub(super) fn liveness(
        &self,
        call: &Call,
        main: &Process,
        connect: impl Fn() -> io::Result<Connection>,
    ) -> Result<Liveness> {
        let deadline = Deadline::after(ANSWER_TIMEOUT.min(call.deadline.left() / 2));
        let (mut pending, mut samples, mut working) = (None, 0, 0);
        let mut problem = String::new();
        while !deadline.is_over() {
            if main.stays_stopped() {
                fail!(Generic, "{main} is stopped by a signal");
            }
            let next_sample = Deadline::after(SAMPLE_INTERVAL);
            problem = match pending.take().map_or_else(&connect, Ok) {
                Ok(connection) => match connection.receive(SAMPLE_INTERVAL) {
                    Ok(answer) => {
                        call.state.remove(HUNG);
                        return Ok(Liveness::Answers(connection, answer));
                    }
                    Err(error) => {
                        pending = (error.kind() == io::ErrorKind::WouldBlock).then_some(connection);
                        "does not answer".to_owned()
                    }
                },
                Err(error) => format!("accepts no connection: {error}"),
            };
            if main.wait(next_sample.left()) {
                return Ok(Liveness::Exited);
            }
            samples += 1;
            working += u32::from(main.is_working());
        }
        // Few samples mean that the monitor itself is starved.
        if samples >= IDLE_RATIO && working * IDLE_RATIO <= samples {
            call.state.cache(HUNG, &main.identity());
            fail!(Generic, "{main} is idle but {problem}");
        }
        tracing::warn!("{main} is busy and {problem}");
        Ok(Liveness::Busy)
    }
}
