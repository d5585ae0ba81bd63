//! TCP sockets between peers, as far as the standard library has no safe call: they bind before they connect.

#![allow(unsafe_code)]

use std::io;
use std::mem;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::time::Duration;

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// A socket address in the kernel's form, and its length in bytes.
#[must_use]
pub fn sockaddr(address: SocketAddr) -> (libc::sockaddr_storage, libc::socklen_t) {
    // SAFETY: all-zero is a valid sockaddr_storage.
    let mut storage: libc::sockaddr_storage = unsafe { mem::zeroed() };
    let at = std::ptr::from_mut(&mut storage);
    let len = match address {
        SocketAddr::V4(a) => {
            let sin = libc::sockaddr_in {
                sin_family: libc::AF_INET as libc::sa_family_t,
                sin_port: a.port().to_be(),
                sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(a.ip().octets()) },
                sin_zero: [0; 8],
            };
            // SAFETY: sockaddr_storage is large and aligned enough for every address family.
            unsafe { at.cast::<libc::sockaddr_in>().write(sin) };
            mem::size_of::<libc::sockaddr_in>()
        }
        SocketAddr::V6(a) => {
            let sin6 = libc::sockaddr_in6 {
                sin6_family: libc::AF_INET6 as libc::sa_family_t,
                sin6_port: a.port().to_be(),
                sin6_flowinfo: a.flowinfo(),
                sin6_addr: libc::in6_addr { s6_addr: a.ip().octets() },
                sin6_scope_id: a.scope_id(),
            };
            // SAFETY: as above.
            unsafe { at.cast::<libc::sockaddr_in6>().write(sin6) };
            mem::size_of::<libc::sockaddr_in6>()
        }
    };
    (storage, len as libc::socklen_t)
}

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
    let family = if local.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    // SAFETY: no pointers; the result is checked.
    let raw = check(unsafe { libc::socket(family, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0) })?;
    // SAFETY: a fresh descriptor that nobody else owns.
    let fd = unsafe { OwnedFd::from_raw_fd(raw) };
    // Only the port changes: a link-local address is valid together with its interface.
    local.set_port(0);
    let (storage, len) = sockaddr(local);
    // SAFETY: the address is valid for `len` bytes.
    check(unsafe { libc::bind(raw, std::ptr::from_ref(&storage).cast(), len) })?;
    Ok(fd)
}

/// Sets an integer socket option.
///
/// # Errors
/// The socket refuses.
pub fn set_option(fd: BorrowedFd<'_>, level: i32, name: i32, value: i32) -> io::Result<()> {
    let len = mem::size_of::<i32>() as libc::socklen_t;
    // SAFETY: the value is an int and lives through the call.
    check(unsafe { libc::setsockopt(fd.as_raw_fd(), level, name, std::ptr::from_ref(&value).cast(), len) })
        .map(drop)
}

/// Begins to connect a socket and does not wait: it becomes writable when the attempt has ended, and [`connected`] says
/// how. From here on no call on the socket waits.
///
/// # Errors
/// The attempt failed at once.
pub fn begin_connect(fd: BorrowedFd<'_>, to: SocketAddr) -> io::Result<()> {
    // SAFETY: no pointers.
    let flags = check(unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_GETFL) })?;
    // SAFETY: no pointers.
    check(unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_SETFL, flags | libc::O_NONBLOCK) })?;
    let (storage, len) = sockaddr(to);
    // SAFETY: the address is valid for `len` bytes.
    match check(unsafe { libc::connect(fd.as_raw_fd(), std::ptr::from_ref(&storage).cast(), len) }) {
        Ok(_) => Ok(()),
        Err(e) if e.raw_os_error() == Some(libc::EINPROGRESS) => Ok(()),
        Err(e) => Err(e),
    }
}

/// How an attempt to connect ended; `None` while it runs.
pub fn connected(fd: BorrowedFd<'_>) -> Option<io::Result<()>> {
    let mut error: libc::c_int = 0;
    let mut len = mem::size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes.
    let asked = check(unsafe {
        libc::getsockopt(
            fd.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ERROR,
            std::ptr::from_mut(&mut error).cast(),
            &raw mut len,
        )
    });
    match asked {
        Err(e) => Some(Err(e)),
        Ok(_) if error != 0 => Some(Err(io::Error::from_raw_os_error(error))),
        Ok(_) => is_established(fd).then_some(Ok(())),
    }
}

/// What both sockets of a link get: no delay, and on the data socket keepalive as the kernel's transport
/// sets it (`spec/wire-protocol.md` §2.5).
pub fn tune_link(fd: BorrowedFd<'_>, keepalive: bool) {
    let mut options = vec![(libc::IPPROTO_TCP, libc::TCP_NODELAY, 1)];
    if keepalive {
        options.extend([
            (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
            (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, 23),
            (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, 23),
            (libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 9),
        ]);
    }
    for (level, name, value) in options {
        if let Err(error) = set_option(fd, level, name, value) {
            tracing::debug!("cannot set socket option {name}: {error}");
        }
    }
}

/// What a socket gets whose path carries a connection together with others: no delay, and a question after `idle` without
/// traffic, so that a path that nobody uses is not thought to be there for ever.
pub fn tune_path(fd: BorrowedFd<'_>, idle: Duration) {
    let idle = i32::try_from(idle.as_secs().max(1)).unwrap_or(i32::MAX);
    for (level, name, value) in [
        (libc::IPPROTO_TCP, libc::TCP_NODELAY, 1),
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, idle),
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, 1),
        (libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 2),
    ] {
        if let Err(error) = set_option(fd, level, name, value) {
            tracing::debug!("cannot set socket option {name}: {error}");
        }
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
    // SAFETY: all-zero is a valid sockaddr; its family is AF_UNSPEC, which dissolves the connection.
    let nowhere: libc::sockaddr = unsafe { mem::zeroed() };
    let len = mem::size_of::<libc::sockaddr>() as libc::socklen_t;
    // SAFETY: the address is valid for `len` bytes.
    if unsafe { libc::connect(fd.as_raw_fd(), &raw const nowhere, len) } != 0 {
        shutdown(fd);
    }
}

/// Sends a few bytes on a fresh socket, whose buffer is empty.
///
/// # Errors
/// The socket is not connected any more.
pub fn send_now(fd: BorrowedFd<'_>, bytes: &[u8]) -> io::Result<()> {
    let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
    // SAFETY: the buffer is valid for its length.
    let sent = unsafe { libc::send(fd.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), flags) };
    if usize::try_from(sent) == Ok(bytes.len()) { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// A socket whose calls never wait, whatever mode it is in.
#[derive(Debug)]
pub struct NonBlocking<'a>(pub BorrowedFd<'a>);

impl io::Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // SAFETY: the buffer is valid for its length.
        let got = unsafe {
            libc::recv(self.0.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len(), libc::MSG_DONTWAIT)
        };
        usize::try_from(got).map_err(|_| io::Error::last_os_error())
    }
}

impl io::Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
        // SAFETY: the buffer is valid for its length.
        let sent = unsafe { libc::send(self.0.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), flags) };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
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
    let polled = |(fd, write): &(BorrowedFd<'_>, bool)| libc::pollfd {
        fd: fd.as_raw_fd(),
        events: if *write { libc::POLLOUT } else { libc::POLLIN },
        revents: 0,
    };
    let mut sockets: Vec<libc::pollfd> = sockets.iter().map(polled).collect();
    // Rounded up: otherwise the last part of a millisecond would be waited for without a pause.
    let limit = libc::c_int::try_from(limit.as_micros().div_ceil(1000)).unwrap_or(libc::c_int::MAX);
    // SAFETY: the list is valid for its length.
    match check(unsafe { libc::poll(sockets.as_mut_ptr(), sockets.len() as libc::nfds_t, limit) }) {
        Err(e) if e.kind() != io::ErrorKind::Interrupted => Err(e),
        _ => Ok(()),
    }
}

/// Ends both directions; receives in flight complete. Errors do not matter: it is ended then.
pub fn shutdown(fd: BorrowedFd<'_>) {
    // SAFETY: no pointers.
    unsafe { libc::shutdown(fd.as_raw_fd(), libc::SHUT_RDWR) };
}

/// Says that nothing more will be sent.
pub fn shutdown_write(fd: BorrowedFd<'_>) {
    // SAFETY: no pointers.
    unsafe { libc::shutdown(fd.as_raw_fd(), libc::SHUT_WR) };
}

/// The number of a network interface.
pub fn interface_number(name: &str) -> Option<u32> {
    let name = std::ffi::CString::new(name).ok()?;
    // SAFETY: the name ends with a zero and outlives the call.
    Some(unsafe { libc::if_nametoindex(name.as_ptr()) }).filter(|number| *number != 0)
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
