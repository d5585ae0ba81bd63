//! What an engine and a guard send each other: packets of a letter and a number, some with descriptors.

use crate::{BackendKind, sys};
use rustix::io::retry_on_intr;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);
const ANCILLARY_BYTES: usize = rustix::cmsg_space!(ScmRights(2));

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Message {
    /// The guard answers with [`Self::Served`] or [`Self::Device`].
    Ask,
    /// The same, but with the latter the sender becomes the guard's engine, and the descriptors move to it.
    Adopt,
    /// The device has an engine, with this process ID.
    Served(u32),
    /// The front end, and the N of `nbdN` or `loopN`.
    Device(BackendKind, u32),
    Exit,
}

impl Message {
    fn encode(self) -> [u8; 5] {
        let (letter, number) = match self {
            Self::Ask => (b'?', 0),
            Self::Adopt => (b'a', 0),
            Self::Served(pid) => (b's', pid),
            Self::Device(BackendKind::KernelNbd, number) => (b'n', number),
            Self::Device(_, number) => (b'l', number),
            Self::Exit => (b'x', 0),
        };
        let [a, b, c, d] = number.to_ne_bytes();
        [letter, a, b, c, d]
    }

    fn decode([letter, number @ ..]: [u8; 5]) -> Option<Self> {
        let number = u32::from_ne_bytes(number);
        Some(match letter {
            b'?' => Self::Ask,
            b'a' => Self::Adopt,
            b's' => Self::Served(number),
            b'n' => Self::Device(BackendKind::KernelNbd, number),
            b'l' => Self::Device(BackendKind::FuseLoop, number),
            b'x' => Self::Exit,
            _ => return None,
        })
    }
}

#[derive(Debug)]
pub(super) struct Channel(OwnedFd);

fn socket() -> io::Result<OwnedFd> {
    Ok(net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?)
}

pub(super) fn listen(path: &Path) -> io::Result<OwnedFd> {
    let listener = socket()?;
    // The file gets the mode of the socket. A process that adopts a device has access to its data.
    rustix::fs::fchmod(&listener, 0o600.into())?;
    net::bind(&listener, &SocketAddrUnix::new(path)?)?;
    net::listen(&listener, 16)?;
    Ok(listener)
}

impl Channel {
    pub fn new(socket: OwnedFd) -> io::Result<Self> {
        sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(TIMEOUT))?;
        sockopt::set_socket_timeout(&socket, Timeout::Send, Some(TIMEOUT))?;
        Ok(Self(socket))
    }

    pub fn pair() -> io::Result<(Self, Self)> {
        let (one, other) =
            net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Self::new(one)?, Self::new(other)?))
    }

    pub fn connect(path: &Path) -> io::Result<Self> {
        let channel = Self::new(socket()?)?;
        net::connect(&channel, &SocketAddrUnix::new(path)?)?;
        Ok(channel)
    }

    pub fn send(&self, message: Message, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); ANCILLARY_BYTES];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(descriptors));
        let bytes = message.encode();
        retry_on_intr(|| net::sendmsg(self, &[IoSlice::new(&bytes)], &mut ancillary, SendFlags::NOSIGNAL))?;
        Ok(())
    }

    /// Fails at the end of the connection.
    pub fn receive(&self) -> io::Result<(Message, Vec<OwnedFd>)> {
        let (mut bytes, mut space) = ([0; 5], [MaybeUninit::uninit(); ANCILLARY_BYTES]);
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        retry_on_intr(|| {
            net::recvmsg(self, &mut [IoSliceMut::new(&mut bytes)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)
        })?;
        let descriptors = match ancillary.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(all)) => all.collect(),
            _ => Vec::new(),
        };
        Ok((Message::decode(bytes).ok_or(io::ErrorKind::UnexpectedEof)?, descriptors))
    }

    pub fn call(&self, message: Message) -> io::Result<(Message, Vec<OwnedFd>)> {
        self.send(message, &[])?;
        self.receive()
    }

    pub fn is_readable(&self) -> bool {
        sys::poll([(self.as_fd(), libc::POLLIN)], Some(Duration::ZERO)).is_ok_and(|[events]| events != 0)
    }

    pub fn peer(&self) -> u32 {
        sockopt::socket_peercred(self).map_or(0, |peer| peer.pid.as_raw_nonzero().get().unsigned_abs())
    }

    pub fn shut_down(&self) {
        let _ = net::shutdown(self, net::Shutdown::Write);
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<Channel> for OwnedFd {
    fn from(channel: Channel) -> Self {
        channel.0
    }
}
