//! TCP sockets between peers, as far as the standard library has no safe call: they bind before they connect.

#![allow(unsafe_code)]

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType, sockopt};
use std::io;
use std::mem;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

/// The order of two addresses as the transport compares them: family, port, then IP, in network order
/// (`spec/wire-protocol.md` §2.3).
#[must_use]
pub fn compare_addresses(a: SocketAddr, b: SocketAddr) -> std::cmp::Ordering {
    let bytes = |address: SocketAddr| -> Vec<u8> {
        let family = if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 } as u16;
        let mut out = family.to_ne_bytes().to_vec();
        out.extend(address.port().to_be_bytes());
        match address {
            SocketAddr::V4(a) => out.extend(a.ip().octets()),
            SocketAddr::V6(a) => {
                out.extend(a.flowinfo().to_ne_bytes());
                out.extend(a.ip().octets());
            }
        }
        out
    };
    bytes(a).cmp(&bytes(b))
}

/// A TCP socket bound to the address of `local` with an ephemeral port.
///
/// # Errors
/// The address is not there, or no descriptor is left.
pub fn tcp_socket(mut local: SocketAddr) -> io::Result<OwnedFd> {
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let fd = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    // Only the port changes: a link-local address is valid together with its interface.
    local.set_port(0);
    net::bind(&fd, &local)?;
    Ok(fd)
}

/// Begins to connect a socket and does not wait: it becomes writable when the attempt has ended, and [`connected`] says
/// how. From here on no call on the socket waits.
///
/// # Errors
/// The attempt failed at once.
pub fn begin_connect(fd: BorrowedFd<'_>, to: SocketAddr) -> io::Result<()> {
    fcntl_setfl(fd, fcntl_getfl(fd)? | OFlags::NONBLOCK)?;
    match net::connect(fd, &to) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// How an attempt to connect ended; `None` while it runs.
pub fn connected(fd: BorrowedFd<'_>) -> Option<io::Result<()>> {
    match sockopt::socket_error(fd).flatten() {
        Ok(()) => is_established(fd).then_some(Ok(())),
        Err(errno) => Some(Err(errno.into())),
    }
}

/// What both sockets of a link get: no delay, and on the data socket keepalive as the kernel's transport
/// sets it (`spec/wire-protocol.md` §2.5).
pub fn tune_link(fd: BorrowedFd<'_>, keepalive: bool) {
    log_failure("TCP_NODELAY", sockopt::set_tcp_nodelay(fd, true));
    if keepalive {
        set_keepalive(fd, Duration::from_secs(23), Duration::from_secs(23), 9);
    }
}

/// What a socket gets whose path carries a connection together with others: no delay, and a question after `idle` without
/// traffic, so that a path that nobody uses is not thought to be there for ever.
pub fn tune_path(fd: BorrowedFd<'_>, idle: Duration) {
    const SECOND: Duration = Duration::from_secs(1);
    log_failure("TCP_NODELAY", sockopt::set_tcp_nodelay(fd, true));
    set_keepalive(fd, Duration::from_secs(idle.as_secs()).max(SECOND), SECOND, 2);
}

fn set_keepalive(fd: BorrowedFd<'_>, idle: Duration, interval: Duration, probes: u32) {
    log_failure("SO_KEEPALIVE", sockopt::set_socket_keepalive(fd, true));
    log_failure("TCP_KEEPIDLE", sockopt::set_tcp_keepidle(fd, idle));
    log_failure("TCP_KEEPINTVL", sockopt::set_tcp_keepintvl(fd, interval));
    log_failure("TCP_KEEPCNT", sockopt::set_tcp_keepcnt(fd, probes));
}

fn log_failure(option: &str, result: Result<(), Errno>) {
    if let Err(error) = result {
        tracing::debug!("cannot set socket option {option}: {error}");
    }
}

fn tcp_info(fd: BorrowedFd<'_>) -> Option<libc::tcp_info> {
    // SAFETY: all-zero is a valid tcp_info.
    let mut info: libc::tcp_info = unsafe { mem::zeroed() };
    let mut len = mem::size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes.
    let result = unsafe {
        libc::getsockopt(
            fd.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            std::ptr::from_mut(&mut info).cast(),
            &raw mut len,
        )
    };
    (result == 0).then_some(info)
}

/// Whether a TCP socket is in state ESTABLISHED.
#[must_use]
pub fn is_established(fd: BorrowedFd<'_>) -> bool {
    const TCP_ESTABLISHED: u8 = 1;
    tcp_info(fd).is_some_and(|info| info.tcpi_state == TCP_ESTABLISHED)
}

/// If something is on its way that the other end has not confirmed: how long ago it last confirmed anything. A peer that
/// takes nothing for the moment says so, and nothing is on its way then.
#[must_use]
pub fn unconfirmed(fd: BorrowedFd<'_>) -> Option<Duration> {
    let info = tcp_info(fd).filter(|info| info.tcpi_unacked > 0)?;
    Some(Duration::from_millis(info.tcpi_last_ack_recv.into()))
}

/// Bytes that a socket has taken and the other end has not confirmed.
#[must_use]
pub fn queued(fd: BorrowedFd<'_>) -> usize {
    let mut count: libc::c_int = 0;
    // SAFETY: writes one int.
    let result = unsafe { libc::ioctl(fd.as_raw_fd(), libc::TIOCOUTQ, &raw mut count) };
    if result == 0 { usize::try_from(count).unwrap_or(0) } else { 0 }
}

/// Ends a connection in a way that the other end cannot take for an orderly one. What is still on its way is lost.
pub fn reset(fd: BorrowedFd<'_>) {
    if net::connect_unspec(fd).is_err() {
        shutdown(fd);
    }
}

/// Sends a few bytes on a fresh socket, whose buffer is empty.
///
/// # Errors
/// The socket is not connected any more.
pub fn send_now(fd: BorrowedFd<'_>, bytes: &[u8]) -> io::Result<()> {
    let sent = io::Write::write(&mut NonBlocking(fd), bytes)?;
    if sent == bytes.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}

/// A socket whose calls never wait, whatever mode it is in.
#[derive(Debug)]
pub struct NonBlocking<'a>(pub BorrowedFd<'a>);

impl io::Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(net::recv(self.0, buffer, RecvFlags::DONTWAIT)?.0)
    }
}

impl io::Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(net::send(self.0, bytes, SendFlags::NOSIGNAL | SendFlags::DONTWAIT)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until one of some sockets can be read, or takes more (`true`), or the time is over.
///
/// # Errors
/// The kernel cannot poll.
pub fn wait_for(sockets: &[(BorrowedFd<'_>, bool)], limit: Duration) -> io::Result<()> {
    let events = |write| if write { PollFlags::POLLOUT } else { PollFlags::POLLIN };
    let mut sockets: Vec<_> = sockets.iter().map(|&(fd, write)| PollFd::new(fd, events(write))).collect();
    // Rounded up: otherwise the last part of a millisecond would be waited for without a pause.
    let limit = PollTimeout::try_from(limit.as_micros().div_ceil(1000)).unwrap_or(PollTimeout::MAX);
    match poll(&mut sockets, limit) {
        Ok(_) | Err(nix::Error::EINTR) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Ends both directions; receives in flight complete. Errors do not matter: it is ended then.
pub fn shutdown(fd: BorrowedFd<'_>) {
    let _ = net::shutdown(fd, Shutdown::Both);
}

/// Says that nothing more will be sent.
pub fn shutdown_write(fd: BorrowedFd<'_>) {
    let _ = net::shutdown(fd, Shutdown::Write);
}

/// The number of a network interface.
pub fn interface_number(name: &str) -> Option<u32> {
    nix::net::if_::if_nametoindex(name).ok().filter(|number| *number != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cmp::Ordering;
    use std::os::fd::AsFd;

    #[test]
    fn addresses_compare_by_port_before_ip() {
        let a = |text: &str| text.parse::<SocketAddr>().unwrap();
        assert_eq!(compare_addresses(a("10.0.0.2:7788"), a("10.0.0.1:7788")), Ordering::Greater);
        assert_eq!(compare_addresses(a("10.0.0.1:7789"), a("10.0.0.2:7788")), Ordering::Greater);
        assert_eq!(compare_addresses(a("10.0.0.1:256"), a("10.0.0.2:255")), Ordering::Greater);
        assert_eq!(compare_addresses(a("[fd00::1]:1"), a("[fd00::2]:1")), Ordering::Less);
    }

    #[test]
    fn a_reset_is_no_orderly_end() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let near = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut far, _) = listener.accept().unwrap();
        assert_eq!((queued(near.as_fd()), unconfirmed(near.as_fd())), (0, None));
        reset(near.as_fd());
        let error = io::Read::read(&mut far, &mut [0; 8]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }
}
