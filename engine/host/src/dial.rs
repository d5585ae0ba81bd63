//! The connect loop of one peer (`spec/wire-protocol.md` §2.3), without an event loop: it is told what happened
//! and says what to do.
//!
//! It departs from the kernel's loop in four ways: after an attempt it waits for an incoming
//! connection only 0.1 s at first, twice as long each time up to connect-int; an outgoing attempt that
//! hangs is given up when the peer calls; the check of the sockets ends when the peer uses them; and after the check
//! it may yield to sockets that the peer has opened meanwhile.

use crate::options::Transport;
use crate::sockets;
use palisade_core::io::Stream;
use palisade_core::types::Time;
use palisade_wire::chunks::FIRST_CHUNK;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

/// Most sockets that the peer opened and that wait for their turn.
const BACKLOG_MAX: usize = 4;
/// First wait for an incoming connection after a failed attempt.
const WAIT_FIRST: Duration = Duration::from_millis(100);
/// How often an own address that cannot be used is tried again: an IPv6 address comes a second or two after its link.
pub const ADDRESS_RETRY: Duration = Duration::from_millis(200);
/// An attempt older than this is given up when the peer calls.
const DIAL_TIMEOUT: Duration = Duration::from_millis(200);

/// How often the check looks for data. An engine that takes over from another one checks for only so long.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A socket that is closed with its last user.
pub type Fd = Rc<OwnedFd>;

/// A pair of addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Path {
    /// Own end.
    pub local: SocketAddr,
    /// The peer's end.
    pub remote: SocketAddr,
}

/// The options that matter here.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// `connect-int`.
    pub connect_int: Duration,
    /// `socket-check-timeout`, or `ping-timeout` when that is 0.
    pub check: Duration,
    /// `sndbuf-size`, 0 for the system's choice.
    pub sndbuf: u32,
    /// `rcvbuf-size`, 0 for the system's choice.
    pub rcvbuf: u32,
    /// All paths carry the connection (`load-balance-paths`), so that everything travels in chunks.
    pub balanced: bool,
}

impl From<&Transport> for Timing {
    fn from(transport: &Transport) -> Self {
        Self {
            connect_int: transport.connect_int,
            check: transport.check,
            sndbuf: transport.sndbuf,
            rcvbuf: transport.rcvbuf,
            balanced: transport.balanced,
        }
    }
}

/// What to do next.
#[derive(Debug)]
pub enum Action {
    /// Connect this socket; report with [`Dialer::dialed`] and the serial number.
    Dial {
        /// Bound socket.
        fd: Fd,
        /// Where to.
        to: SocketAddr,
        /// For the report.
        serial: u64,
    },
    /// Both sockets are there.
    Up {
        /// Data stream.
        data: Fd,
        /// Control stream.
        control: Fd,
        /// This node accepted the control stream.
        resolve_conflicts: bool,
        /// This node accepted the data stream.
        data_accepted: bool,
    },
}

#[derive(Debug)]
enum Step {
    /// An outgoing connect runs.
    Dial { serial: u64, fd: Fd, path: usize, started: Time, until: Time },
    /// Both sockets exist. Then it is checked whether they are still alive.
    Check { until: Time, end: Time },
    /// Waiting for an incoming connection.
    Wait { until: Time },
}

#[derive(Debug)]
struct Socket {
    fd: Fd,
    path: usize,
    /// The peer opened it.
    accepted: bool,
}

/// The loop of one peer. Lives from `Connect` to `LinkUp` or `CloseLink`.
#[derive(Debug)]
pub struct Dialer {
    paths: Vec<Path>,
    path_next: usize,
    timing: Timing,
    step: Step,
    data: Option<Socket>,
    control: Option<Socket>,
    resolve_conflicts: bool,
    backlog: VecDeque<(Socket, Stream)>,
    wait: Duration,
    serial: u64,
    random: u64,
    /// Why the last attempt failed, told once.
    told: Option<String>,
}

impl Dialer {
    /// Begins. `random` seeds the jitter.
    pub fn new(paths: Vec<Path>, timing: Timing, now: Time, random: u64) -> Self {
        Self {
            paths,
            path_next: 0,
            timing,
            step: Step::Wait { until: now },
            data: None,
            control: None,
            resolve_conflicts: false,
            backlog: VecDeque::new(),
            wait: WAIT_FIRST,
            serial: 0,
            random: random | 1,
            told: None,
        }
    }

    /// The path an incoming connection belongs to.
    pub fn path_of(&self, local: SocketAddr, remote: std::net::IpAddr) -> Option<usize> {
        self.paths.iter().position(|p| p.local == local && p.remote.ip() == remote)
    }

    /// Own addresses to listen on.
    pub fn locals(&self) -> impl Iterator<Item = SocketAddr> {
        self.paths.iter().map(|p| p.local)
    }

    /// Whether it looks for the peer on this path.
    #[must_use]
    pub fn is_for(&self, path: Path) -> bool {
        self.paths.contains(&path)
    }

    /// The path both sockets are on.
    pub fn established_path(&self) -> Option<Path> {
        self.data.as_ref().and_then(|s| self.paths.get(s.path).copied())
    }

    /// When to call [`Self::tick`].
    pub fn deadline(&self) -> Time {
        match self.step {
            Step::Dial { until, .. } | Step::Check { until, .. } | Step::Wait { until } => until,
        }
    }

    fn coin(&mut self) -> bool {
        // xorshift64: jitter needs no more.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random >> 40 & 1 == 0
    }

    /// Time passed.
    pub fn tick(&mut self, now: Time) -> Option<Action> {
        if now < self.deadline() {
            return None;
        }
        match &self.step {
            Step::Dial { fd, .. } => {
                sockets::shutdown(fd.as_fd());
                self.failed(now, &io::ErrorKind::TimedOut.into())
            }
            Step::Check { end, .. } if now < *end && !self.has_peer_begun() => {
                self.check_until(now, *end);
                None
            }
            Step::Check { .. } => self.check(now),
            Step::Wait { .. } => self.dial(now),
        }
    }

    /// Step 1: one outgoing attempt.
    fn dial(&mut self, now: Time) -> Option<Action> {
        // Both sockets have to be on one path.
        let path = self.data.as_ref().or(self.control.as_ref()).map_or(self.path_next, |s| s.path);
        let Some(pair) = self.paths.get(path).copied() else {
            self.step = Step::Wait { until: now + self.timing.connect_int };
            return None;
        };
        self.path_next = (path + 1) % self.paths.len();
        let fd = match sockets::tcp_socket(pair.local) {
            Ok(fd) => Rc::new(fd),
            Err(e) => {
                self.wait = self.timing.connect_int.min(ADDRESS_RETRY);
                return self.failed(now, &e);
            }
        };
        self.set_buffers(&fd);
        self.serial += 1;
        let (serial, to) = (self.serial, pair.remote);
        let until = now + self.timing.connect_int;
        self.step = Step::Dial { serial, fd: Rc::clone(&fd), path, started: now, until };
        Some(Action::Dial { fd, to, serial })
    }

    fn set_buffers(&self, fd: &Fd) {
        // Larger than the system allows is cut by the kernel, as for every program.
        let size = |bytes| i32::try_from(bytes).unwrap_or(i32::MAX) as usize;
        if self.timing.sndbuf > 0 {
            let _ = rustix::net::sockopt::set_socket_send_buffer_size(fd, size(self.timing.sndbuf));
        }
        if self.timing.rcvbuf > 0 {
            let _ = rustix::net::sockopt::set_socket_recv_buffer_size(fd, size(self.timing.rcvbuf));
        }
    }

    /// An outgoing connect ended.
    pub fn dialed(&mut self, now: Time, serial: u64, result: io::Result<()>) -> Option<Action> {
        let Step::Dial { serial: expected, fd, path, .. } = &self.step else { return None };
        if *expected != serial {
            return None;
        }
        let (fd, path) = (Rc::clone(fd), *path);
        let pair = self.paths.get(path).copied()?;
        let stream = match (&self.data, &self.control) {
            (None, None) if sockets::compare_addresses(pair.local, pair.remote).is_gt() => Stream::Data,
            (None, None) | (Some(_), _) => Stream::Control,
            (None, Some(_)) => Stream::Data,
        };
        let mut first = if self.timing.balanced { FIRST_CHUNK.to_vec() } else { Vec::new() };
        first.extend(first_packet(stream));
        if let Err(e) = result.and_then(|()| sockets::send_now(fd.as_fd(), &first)) {
            return self.failed(now, &e);
        }
        self.told = None;
        let socket = Socket { fd, path, accepted: false };
        match stream {
            Stream::Data => self.data = Some(socket),
            Stream::Control => {
                self.control = Some(socket);
                self.resolve_conflicts = false;
            }
        }
        self.check_later(now)
    }

    fn failed(&mut self, now: Time, error: &io::Error) -> Option<Action> {
        let text = error.to_string();
        if self.told.as_ref() != Some(&text) {
            tracing::debug!("connecting to the peer failed: {text}");
            self.told = Some(text);
        }
        self.wait_incoming(now)
    }

    /// Step 3: with both sockets, plans the check whether both are alive.
    fn check_later(&mut self, now: Time) -> Option<Action> {
        if self.data.is_some() && self.control.is_some() {
            self.check_until(now, now + self.timing.check);
            return None;
        }
        self.wait_incoming(now)
    }

    fn check_until(&mut self, now: Time, end: Time) {
        self.step = Step::Check { until: end.min(now + CHECK_INTERVAL), end };
    }

    fn has_peer_begun(&self) -> bool {
        self.data
            .as_ref()
            .is_some_and(|data| rustix::io::ioctl_fionread(&data.fd).is_ok_and(|bytes| bytes > 0))
    }

    fn check(&mut self, now: Time) -> Option<Action> {
        let alive = |s: &Option<Socket>| s.as_ref().is_some_and(|s| sockets::is_established(s.fd.as_fd()));
        if !alive(&self.data) {
            self.data = None;
        }
        if !alive(&self.control) {
            self.control = None;
        }
        if self.yield_to_peer() {
            return self.check_later(now);
        }
        if let (Some(data), Some(control)) = (&self.data, &self.control) {
            let resolve_conflicts = self.resolve_conflicts;
            return Some(Action::Up {
                data: Rc::clone(&data.fd),
                control: Rc::clone(&control.fd),
                resolve_conflicts,
                data_accepted: data.accepted,
            });
        }
        // A peer may use some of the paths only, and close the sockets of the others each time.
        if !self.timing.balanced {
            self.wait = WAIT_FIRST;
        }
        self.wait_incoming(now)
    }

    /// Replaces the sockets with those that the peer has opened during the check, with a chance of one half.
    ///
    /// On a link that is slower than [`WAIT_FIRST`], each node can have a pair of its own. If both used theirs, both would fail
    /// at the same moment, and repeat that for ever. The addresses cannot decide, because both nodes may see a local proxy.
    fn yield_to_peer(&mut self) -> bool {
        let Some(path) = self.data.as_ref().zip(self.control.as_ref()).map(|(data, _)| data.path) else {
            return false;
        };
        let is_rival = |socket: &Socket| socket.path == path && sockets::is_established(socket.fd.as_fd());
        if !self.backlog.iter().any(|(socket, _)| is_rival(socket)) || self.coin() {
            return false;
        }
        for (socket, stream) in
            std::mem::take(&mut self.backlog).into_iter().filter(|(socket, _)| is_rival(socket))
        {
            self.keep(socket, stream);
        }
        true
    }

    /// Uses a socket that the peer has opened. Returns whether it replaces another.
    fn keep(&mut self, socket: Socket, stream: Stream) -> bool {
        let place = match stream {
            Stream::Data => &mut self.data,
            Stream::Control => {
                self.resolve_conflicts = true;
                &mut self.control
            }
        };
        place.replace(socket).is_some()
    }

    /// Step 4.
    fn wait_incoming(&mut self, now: Time) -> Option<Action> {
        if let Some((socket, stream)) = self.backlog.pop_front() {
            return self.take(now, socket, stream);
        }
        let base = self.wait.min(self.timing.connect_int);
        self.wait = (self.wait * 2).min(self.timing.connect_int);
        let interval = if self.coin() { base * 6 / 7 } else { base * 8 / 7 };
        self.step = Step::Wait { until: now + interval };
        None
    }

    /// The peer opened a socket and said what it is.
    pub fn incoming(&mut self, now: Time, fd: Fd, path: usize, stream: Stream) -> Option<Action> {
        self.set_buffers(&fd);
        let socket = Socket { fd, path, accepted: true };
        match &self.step {
            Step::Wait { .. } => self.take(now, socket, stream),
            Step::Dial { fd, started, .. } if now >= *started + DIAL_TIMEOUT => {
                sockets::shutdown(fd.as_fd());
                self.take(now, socket, stream)
            }
            Step::Dial { .. } | Step::Check { .. } => {
                if self.backlog.len() == BACKLOG_MAX {
                    self.backlog.pop_front();
                }
                self.backlog.push_back((socket, stream));
                None
            }
        }
    }

    /// Step 5, then 3 and 1.
    fn take(&mut self, now: Time, socket: Socket, stream: Stream) -> Option<Action> {
        self.wait = WAIT_FIRST;
        let other_path = |s: &Option<Socket>| s.as_ref().is_some_and(|s| s.path != socket.path);
        let other_path = other_path(&self.data) || other_path(&self.control);
        if other_path {
            // Sockets of two paths: the newest path wins.
            self.data = None;
            self.control = None;
        }
        // Two nodes that follow each other at the same pace would change paths for ever.
        let crossed = self.keep(socket, stream) || other_path;
        if crossed && self.coin() {
            return self.wait_incoming(now);
        }
        if self.data.is_some() && self.control.is_some() {
            return self.check_later(now);
        }
        self.dial(now)
    }
}

impl Drop for Dialer {
    /// The event loop holds the socket of a pending connect. Left alone it would retransmit its SYN for two minutes, and
    /// reach the peer without a first packet if the path returns.
    fn drop(&mut self) {
        if let Step::Dial { fd, .. } = &self.step {
            sockets::shutdown(fd.as_fd());
        }
    }
}

/// The first packet on a socket, sent by whoever opened it (`spec/wire-protocol.md` §2.2).
fn first_packet(stream: Stream) -> [u8; 8] {
    let command = match stream {
        Stream::Data => 0xf2,
        Stream::Control => 0xf1,
    };
    [0x83, 0x74, 0x02, 0x67, 0xff, command, 0, 0]
}

/// What a first packet says.
#[must_use]
pub fn parse_first_packet(bytes: &[u8]) -> Option<Stream> {
    [Stream::Data, Stream::Control].into_iter().find(|s| bytes == first_packet(*s))
}

/// Whether this node has the mark `RESOLVE_CONFLICTS` on a connection that all of these paths carry. Both nodes may begin
/// with another path, and still exactly one of them has to have it.
#[must_use]
pub fn resolves_conflicts(paths: &[Path]) -> bool {
    let lowest = |end: fn(&Path) -> SocketAddr| {
        paths.iter().map(end).min_by(|a, b| sockets::compare_addresses(*a, *b))
    };
    let ends = lowest(|path| path.local).zip(lowest(|path| path.remote));
    ends.is_some_and(|(own, far)| sockets::compare_addresses(own, far).is_gt())
}

/// What the first 8 bytes of a caller mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// It opened this stream.
    Stream(Stream),
    /// The first packet follows: it is in a chunk.
    Chunk,
    /// The caller uses all paths at once, or one at a time, and this node does not.
    OtherPaths,
    /// That is no DRBD.
    Unknown,
}

/// Looks at the first 8 bytes of a caller, or at the next 8 if it `has_begun` with a chunk. `balanced`: this node uses all
/// paths at once.
#[must_use]
pub fn greeting(bytes: &[u8], balanced: bool, has_begun: bool) -> Greeting {
    match parse_first_packet(bytes) {
        Some(stream) if balanced == has_begun => Greeting::Stream(stream),
        Some(_) => Greeting::OtherPaths,
        None if bytes != FIRST_CHUNK || has_begun => Greeting::Unknown,
        None if balanced => Greeting::Chunk,
        None => Greeting::OtherPaths,
    }
}

/// What a node says that was greeted with [`Greeting::OtherPaths`].
#[must_use]
pub fn other_paths(peer: &str, balanced: bool) -> String {
    let (one, other) = if balanced { ("this node", peer) } else { (peer, "this node") };
    format!(
        "closed a connection from {peer}: {one} load-balances across paths, but {other} does not; use the \
         same 'load-balance-paths' and 'transport' on both nodes, then run 'drbdadm adjust' on both"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::socket::{getsockopt, sockopt};
    use std::net::{TcpListener, TcpStream};

    const TIMING: Timing = Timing {
        connect_int: Duration::from_secs(10),
        check: Duration::from_millis(500),
        sndbuf: 0,
        rcvbuf: 0,
        balanced: false,
    };

    fn pair() -> (Fd, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let far = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (Rc::new(OwnedFd::from(listener.accept().unwrap().0)), far)
    }

    fn dialer(local: &str, remote: &str) -> Dialer {
        let paths = vec![Path { local: local.parse().unwrap(), remote: remote.parse().unwrap() }];
        Dialer::new(paths, TIMING, Time(0), 7)
    }

    fn at(ms: u64) -> Time {
        Time(ms * 1_000_000)
    }

    #[test]
    fn a_pending_connect_ends_with_its_loop() {
        let mut dialer = dialer("127.0.0.1:1", "127.0.0.1:2");
        let (fd, mut far) = pair();
        dialer.step = Step::Dial { serial: 1, fd: Rc::clone(&fd), path: 0, started: at(0), until: at(1) };
        drop(dialer);
        far.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        assert_eq!(std::io::Read::read(&mut far, &mut [0]).unwrap(), 0);
    }

    #[test]
    fn first_packets_are_those_of_the_specification() {
        assert_eq!(first_packet(Stream::Data), [0x83, 0x74, 0x02, 0x67, 0xff, 0xf2, 0, 0]);
        assert_eq!(parse_first_packet(&first_packet(Stream::Control)), Some(Stream::Control));
        assert_eq!(parse_first_packet(b"GET / HT"), None);
    }

    #[test]
    fn a_greeting_has_to_fit_the_own_paths() {
        let (plain, stream) = (first_packet(Stream::Data), Greeting::Stream(Stream::Data));
        assert_eq!(greeting(&plain, false, false), stream);
        assert_eq!(greeting(&plain, true, false), Greeting::OtherPaths);
        assert_eq!(greeting(&FIRST_CHUNK, true, false), Greeting::Chunk);
        assert_eq!(greeting(&plain, true, true), stream);
        assert_eq!(greeting(&FIRST_CHUNK, false, false), Greeting::OtherPaths);
        assert_eq!(greeting(&FIRST_CHUNK, true, true), Greeting::Unknown);
        assert_eq!(greeting(b"GET / HT", true, false), Greeting::Unknown);
    }

    #[test]
    fn one_of_two_nodes_resolves_conflicts_whatever_the_order_of_its_paths() {
        let path = |local: &str, remote: &str| Path {
            local: local.parse().unwrap(),
            remote: remote.parse().unwrap(),
        };
        let one = [path("10.0.0.1:1", "10.0.0.2:1"), path("10.1.0.2:1", "10.1.0.1:1")];
        let other = [path("10.1.0.1:1", "10.1.0.2:1"), path("10.0.0.2:1", "10.0.0.1:1")];
        assert!(!resolves_conflicts(&one) && resolves_conflicts(&other));
    }

    #[test]
    fn with_balanced_paths_the_first_packet_is_a_chunk() {
        let mut d = dialer("127.0.0.2:7788", "127.0.0.1:7788");
        d.timing.balanced = true;
        let Some(Action::Dial { serial, .. }) = d.tick(at(0)) else { panic!("dial") };
        let (ours, mut far) = pair();
        if let Step::Dial { fd, .. } = &mut d.step {
            *fd = ours;
        }
        assert!(d.dialed(at(1), serial, Ok(())).is_none());
        let mut got = [0; 16];
        std::io::Read::read_exact(&mut far, &mut got).unwrap();
        assert_eq!(got, [0, 0, 0, 0, 0, 0, 0, 8, 0x83, 0x74, 0x02, 0x67, 0xff, 0xf2, 0, 0]);
    }

    #[test]
    fn the_higher_address_opens_data_and_resolves_conflicts() {
        let mut d = dialer("127.0.0.2:7788", "127.0.0.1:7788");
        let Some(Action::Dial { serial, .. }) = d.tick(at(0)) else { panic!("dial") };
        let (ours, _far) = pair();
        if let Step::Dial { fd, .. } = &mut d.step {
            *fd = ours;
        }
        assert!(d.dialed(at(1), serial, Ok(())).is_none());
        assert!(d.data.is_some() && d.control.is_none());
        let (control, _far2) = pair();
        assert!(d.incoming(at(2), control, 0, Stream::Control).is_none());
        assert!(d.tick(at(400)).is_none(), "the check comes after ping-timeout");
        let Some(Action::Up { resolve_conflicts, data_accepted, .. }) = d.tick(at(502)) else { panic!("up") };
        assert_eq!((resolve_conflicts, data_accepted), (true, false));
    }

    /// The same, as net options say.
    fn configured(options: &[(&str, &str)]) -> Dialer {
        let (_, transport) = crate::options::net(&options.iter().copied().collect(), true).unwrap();
        let mut d = dialer("127.0.0.1:7788", "127.0.0.2:7788");
        d.timing = Timing::from(&transport);
        d
    }

    #[test]
    fn sockets_have_the_configured_buffers_whoever_opened_them() {
        let mut d = configured(&[("sndbuf-size", "20000"), ("rcvbuf-size", "30000")]);
        let Some(Action::Dial { fd: opened, .. }) = d.tick(at(0)) else { panic!("dial") };
        let (accepted, _far) = pair();
        let _ = d.incoming(at(1), Rc::clone(&accepted), 0, Stream::Data);
        for fd in [opened, accepted] {
            let sizes =
                (getsockopt(&*fd, sockopt::SndBuf).unwrap(), getsockopt(&*fd, sockopt::RcvBuf).unwrap());
            // The kernel adds as much for its own needs.
            assert_eq!(sizes, (40_000, 60_000));
        }
    }

    #[test]
    fn a_link_is_watched_as_long_as_configured() {
        for (options, ms) in [
            (&[("ping-timeout", "7")][..], 700),
            (&[("ping-timeout", "7"), ("socket-check-timeout", "20")], 2000),
        ] {
            let mut d = configured(options);
            let ((data, _far), (control, _far2)) = (pair(), pair());
            d.control = Some(Socket { fd: control, path: 0, accepted: false });
            let _ = d.incoming(at(0), data, 0, Stream::Data);
            assert!(d.tick(at(ms - 1)).is_none());
            assert_eq!(d.deadline(), at(ms));
            assert!(matches!(d.tick(at(ms)), Some(Action::Up { .. })));
        }
    }

    #[test]
    fn the_check_ends_when_the_peer_uses_the_link() {
        let mut d = configured(&[("ping-timeout", "100")]);
        let ((data, far), (control, _far2)) = (pair(), pair());
        d.control = Some(Socket { fd: control, path: 0, accepted: false });
        let _ = d.incoming(at(0), data, 0, Stream::Data);
        assert!(d.tick(at(100)).is_none());
        rustix::io::write(&far, b"x").unwrap();
        assert!(matches!(d.tick(at(200)), Some(Action::Up { .. })));
    }

    #[test]
    fn a_dead_socket_is_found_by_the_check() {
        let mut d = dialer("127.0.0.1:7788", "127.0.0.2:7788");
        let ((data, _f1), (control, f2)) = (pair(), pair());
        let _ = d.incoming(at(0), data, 0, Stream::Data);
        d.control = Some(Socket { fd: control, path: 0, accepted: false });
        d.step = Step::Check { until: at(500), end: at(500) };
        drop(f2);
        assert!(d.tick(at(600)).is_none());
        assert!(d.control.is_none() && d.data.is_some());
        assert!(matches!(d.step, Step::Wait { .. }));
    }

    #[test]
    fn retries_slow_down_to_connect_int() {
        let mut d = configured(&[("connect-int", "5")]);
        let mut now = at(0);
        for _ in 0..12 {
            let Some(Action::Dial { serial, .. }) = d.tick(now) else { panic!("dial") };
            assert!(d.dialed(now, serial, Err(io::ErrorKind::ConnectionRefused.into())).is_none());
            let wait = d.deadline().since(now);
            assert!(wait <= Duration::from_secs(5) * 8 / 7, "{wait:?}");
            now = d.deadline();
        }
        assert!(now > at(15_000), "{now:?}");
    }

    #[test]
    fn an_incoming_socket_replaces_the_old_one() {
        let mut d = dialer("127.0.0.1:7788", "127.0.0.2:7788");
        let ((one, _f1), (two, _f2)) = (pair(), pair());
        let _ = d.incoming(at(0), one, 0, Stream::Data);
        d.step = Step::Wait { until: at(1000) };
        let _ = d.incoming(at(1), Rc::clone(&two), 0, Stream::Data);
        assert!(Rc::ptr_eq(&d.data.as_ref().unwrap().fd, &two));
    }

    /// On a slow link, a node opens its second socket before the peer's first one arrives.
    #[test]
    fn of_two_nodes_that_have_opened_both_sockets_one_can_yield() {
        let yields = |seed: u64, is_peer_alive: bool| {
            let mut d = dialer("127.0.0.1:7788", "127.0.0.2:7788");
            d.random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let ((data, _far_data), (control, _far_control)) = (pair(), pair());
            d.data = Some(Socket { fd: data, path: 0, accepted: false });
            d.control = Some(Socket { fd: control, path: 0, accepted: false });
            assert!(d.check_later(at(0)).is_none());
            let calls = [Stream::Control, Stream::Data].map(|stream| {
                let (fd, far) = pair();
                if !is_peer_alive {
                    sockets::shutdown(fd.as_fd());
                }
                assert!(d.incoming(at(200), fd, 0, stream).is_none());
                far
            });
            let up = [500, 1000].into_iter().find_map(|ms| d.tick(at(ms)));
            let Some(Action::Up { resolve_conflicts, data_accepted, .. }) = up else { panic!("up") };
            drop(calls);
            assert_eq!(resolve_conflicts, data_accepted, "both sockets are of one node");
            data_accepted
        };
        let count = (1..=64).filter(|seed| yields(*seed, true)).count();
        assert!((16..=48).contains(&count), "{count}");
        assert!(!(1..=16).any(|seed| yields(seed, false)));
    }

    /// A node of two, whose loop runs on real sockets and a clock of the test.
    struct Node {
        dialer: Dialer,
        listeners: Vec<TcpListener>,
        dials: Vec<(Fd, u64)>,
        callers: Vec<(TcpStream, usize)>,
    }

    impl Node {
        fn act(&mut self, action: Option<Action>) {
            if let Some(Action::Dial { fd, to, serial }) = action {
                sockets::begin_connect(fd.as_fd(), to).unwrap();
                self.dials.push((fd, serial));
            }
        }

        /// Its sockets, if it has both.
        fn has_both(&self) -> Option<Path> {
            self.dialer.established_path().filter(|_| matches!(self.dialer.step, Step::Check { .. }))
        }

        fn connects(&mut self, now: Time) {
            for (fd, serial) in std::mem::take(&mut self.dials) {
                sockets::wait_for(&[(fd.as_fd(), true)], Duration::from_secs(9)).unwrap();
                let result = sockets::connected(fd.as_fd()).unwrap();
                let action = self.dialer.dialed(now, serial, result);
                self.act(action);
            }
        }

        fn accepts(&mut self, now: Time) {
            for (path, listener) in self.listeners.iter().enumerate() {
                while let Ok((stream, _)) = listener.accept() {
                    stream.set_nonblocking(true).unwrap();
                    self.callers.push((stream, path));
                }
            }
            for (mut stream, path) in std::mem::take(&mut self.callers) {
                let mut first = [0; 8];
                match std::io::Read::read_exact(&mut stream, &mut first) {
                    Ok(()) => {
                        let kind = parse_first_packet(&first).unwrap();
                        let action = self.dialer.incoming(now, Rc::new(stream.into()), path, kind);
                        self.act(action);
                    }
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => self.callers.push((stream, path)),
                    // It has given up meanwhile.
                    Err(_) => {}
                }
            }
        }
    }

    /// Both nodes begin at the same moment, each on another path, and every step of both takes equally long.
    #[test]
    fn two_nodes_agree_on_one_of_two_paths() {
        for random in 1..40 {
            let listen = |node: u8| {
                [1, 2].map(|net| {
                    let listener =
                        TcpListener::bind((std::net::Ipv4Addr::new(127, 0, net, node), 0)).unwrap();
                    listener.set_nonblocking(true).unwrap();
                    listener
                })
            };
            let (one, other) = (listen(1), listen(2));
            let address = |listener: &TcpListener| listener.local_addr().unwrap();
            let node = |own: &[TcpListener; 2], far: &[TcpListener; 2], first: usize| {
                let paths: Vec<Path> =
                    (0..2).map(|n| Path { local: address(&own[n]), remote: address(&far[n]) }).collect();
                let mut dialer = Dialer::new(
                    paths,
                    TIMING,
                    at(0),
                    (2 * random + first as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15),
                );
                dialer.path_next = first;
                dialer
            };
            let dialers = [node(&one, &other, 0), node(&other, &one, 1)];
            let [of_one, of_other] = dialers;
            let mut nodes = [(one, of_one), (other, of_other)].map(|(listeners, dialer)| Node {
                dialer,
                listeners: listeners.into(),
                dials: Vec::new(),
                callers: Vec::new(),
            });
            let agreed = (0..9000).find_map(|ms| {
                let now = at(ms);
                for node in &mut nodes {
                    let action = node.dialer.tick(now);
                    node.act(action);
                }
                nodes.iter_mut().for_each(|node| node.connects(now));
                nodes.iter_mut().for_each(|node| node.accepts(now));
                let both = nodes[0].has_both().zip(nodes[1].has_both());
                both.filter(|(one, other)| one.local == other.remote)
            });
            assert!(agreed.is_some(), "each stays on its own path; random {random}");
        }
    }
}
