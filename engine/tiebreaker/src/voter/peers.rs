//! The sockets of a resource's peers: finding each other, then packets in and out.

use super::Voter;
use crate::link::{Broken, Link};
use crate::sources::{Loop, Source};
use mio::{Interest, Token};
use palisade_control::{Endpoint, PathStatus};
use palisade_core::io::{Input, LinkError};
use palisade_core::types::{NodeId, Time};
use palisade_host::dial::{Action, Dialer, Fd, Path, Timing, resolves_conflicts};
use palisade_host::options::Transport;
use palisade_host::secure::{self, Handshakes, Sessions};
use palisade_host::sockets;
use palisade_tls::Failure;
use palisade_wire::Stream;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

/// How long a closed link may still send what was queued.
const LINGER: Duration = Duration::from_secs(2);
/// How long the data stream may still deliver what the peer sent, after the control stream ended.
const DRAIN: Duration = Duration::from_millis(200);

/// An attempt to connect.
#[derive(Debug)]
pub(super) struct Dial {
    fd: Fd,
    token: Token,
    serial: u64,
}

/// Both sockets are there, and the handshakes of TLS run.
#[derive(Debug)]
pub(super) struct Securing {
    handshakes: Handshakes,
    /// Data, then control.
    tokens: [Token; 2],
    until: Time,
    resolve_conflicts: bool,
}

/// A peer, and how far this node is with reaching it.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) id: NodeId,
    pub(super) paths: Vec<Path>,
    pub(super) transport: Transport,
    pub(super) dialer: Option<Dialer>,
    pub(super) dial: Option<Dial>,
    pub(super) securing: Option<Securing>,
    /// Why there is no encrypted connection: a sentence without its full stop.
    pub(super) trouble: Option<String>,
    /// When to look for the peer after that. Until then its calls are not answered either: a peer without TLS cannot know why
    /// it fails, and would call again at once.
    pub(super) search_at: Option<Time>,
    pub(super) link: Option<Link>,
    /// The path of the link.
    pub(super) established: Option<Path>,
    /// The core took no more of the data stream.
    pub(super) paused: bool,
}

impl Voter {
    /// The core wants a link.
    pub(super) fn connect(&mut self, id: NodeId, io: &Loop<'_>) {
        let random = palisade_os::random_bytes().map_or(io.now.0, u64::from_ne_bytes);
        let Some(peer) = self.peer(id) else { return };
        if peer.search_at.is_some_and(|at| at > io.now) {
            return;
        }
        peer.search_at = None;
        let timing = Timing::from(&peer.transport);
        peer.dialer = Some(Dialer::new(peer.paths.clone(), timing, io.now, random));
    }

    /// The core wants the link closed, or no further attempts to get one.
    pub(super) fn close(&mut self, id: NodeId, io: &mut Loop<'_>) {
        let Some(peer) = self.peer(id) else { return };
        peer.dialer = None;
        peer.drop_dial(io);
        peer.drop_securing(io);
        (peer.trouble, peer.search_at) = (None, None);
        peer.established = None;
        if let Some(mut link) = peer.link.take() {
            link.closing = Some(io.now + LINGER);
            self.parting.push(link);
            self.inbox.push_back(Input::LinkDown { peer: id, why: LinkError::Closed });
        }
    }

    pub(super) fn link_failed(&mut self, id: NodeId, why: LinkError, io: &mut Loop<'_>) {
        let Some(peer) = self.peer(id) else { return };
        if let Some(link) = peer.link.take() {
            peer.established = None;
            drop_link(&link, io);
            self.inbox.push_back(Input::LinkDown { peer: id, why });
        }
    }

    /// A socket to a peer is ready.
    pub fn ready(&mut self, id: NodeId, token: Token, io: &mut Loop<'_>) {
        self.parting.iter_mut().for_each(|link| link.readable(token));
        let Some(peer) = self.peer(id) else { return };
        if let Some(dial) = peer.dial.take_if(|dial| dial.token == token) {
            match sockets::connected(dial.fd.as_fd()) {
                None => peer.dial = Some(dial),
                Some(result) => {
                    io.forget(&dial.fd, dial.token);
                    let Dial { fd, serial, .. } = dial;
                    // The dialer has the socket now, alone.
                    drop(fd);
                    let action = peer.dialer.as_mut().and_then(|d| d.dialed(io.now, serial, result));
                    self.act(id, action, io);
                }
            }
        } else if let Some(link) = peer.link.as_mut().filter(|link| link.tokens().contains(&token)) {
            link.readable(token);
            self.deliver(id, io);
        } else {
            self.secure(id, Some(token), io);
        }
    }

    /// A peer called, and said which stream it is.
    pub fn called(&mut self, id: NodeId, fd: Fd, path: usize, stream: Stream, io: &mut Loop<'_>) {
        let dialer = self.peer(id).and_then(|peer| peer.dialer.as_mut());
        let action = dialer.and_then(|dialer| dialer.incoming(io.now, fd, path, stream));
        self.act(id, action, io);
    }

    /// Whether a connection to the peer is looked for.
    pub fn is_searching(&self, id: NodeId) -> bool {
        self.peers.iter().any(|peer| peer.id == id && peer.dialer.is_some())
    }

    /// Whether a call of that peer is expected, and by which path it comes.
    pub fn expects(&self, id: NodeId, local: SocketAddr, remote: IpAddr) -> Option<usize> {
        self.peers.iter().find(|peer| peer.id == id)?.dialer.as_ref()?.path_of(local, remote)
    }

    pub(super) fn act(&mut self, id: NodeId, mut action: Option<Action>, io: &mut Loop<'_>) {
        while let Some(next) = action.take() {
            match next {
                Action::Dial { fd, to, serial } => action = self.dial(id, fd, to, serial, io),
                Action::Up { data, control, resolve_conflicts, data_accepted } => {
                    self.up(id, (data, data_accepted), (control, resolve_conflicts), io);
                }
            }
        }
    }

    fn dial(&mut self, id: NodeId, fd: Fd, to: SocketAddr, serial: u64, io: &mut Loop<'_>) -> Option<Action> {
        let source = Source::Peer(self.id, id);
        let peer = self.peer(id)?;
        peer.drop_dial(io);
        let begun = sockets::begin_connect(fd.as_fd(), to);
        match begun.and_then(|()| io.watch(&fd, source, Interest::WRITABLE)) {
            Ok(token) => {
                peer.dial = Some(Dial { fd, token, serial });
                None
            }
            Err(e) => peer.dialer.as_mut()?.dialed(io.now, serial, Err(e)),
        }
    }

    /// Both sockets are there. With each comes whether this node accepted it.
    fn up(&mut self, id: NodeId, data: (Fd, bool), control: (Fd, bool), io: &mut Loop<'_>) {
        let source = Source::Peer(self.id, id);
        let name = self.peer_name(id);
        let Some(peer) = self.peer(id) else { return };
        peer.established = peer.dialer.take().and_then(|dialer| dialer.established_path());
        peer.drop_dial(io);
        let (keys, timeout) = (peer.transport.tls.clone(), secure::limit(&peer.transport));
        let resolve_conflicts = control.1;
        let sockets = alone(data.0).and_then(|data| Ok([data, alone(control.0)?]));
        let watched = sockets.and_then(|sockets| Ok((watch(&sockets, source, io)?, sockets)));
        let (tokens, [of_data, of_control]) = match watched {
            Ok(watched) => watched,
            Err(e) => return self.not_up(id, &e, io),
        };
        let Some(keys) = keys else {
            return self.link_up(id, [of_data, of_control], tokens, None, resolve_conflicts, io);
        };
        let ends = ((of_data, secure::role(data.1)), (of_control, secure::role(control.1)));
        match Handshakes::new(&name, &keys, ends.0, ends.1) {
            Ok(handshakes) => {
                let securing = Securing { handshakes, tokens, until: io.now + timeout, resolve_conflicts };
                self.go_on_securing(id, securing, io);
            }
            Err(failure) => {
                forget(tokens, io);
                self.not_secured(id, failure, io);
            }
        }
    }

    /// Goes on with the handshakes of a peer if one of these sockets is theirs, or if their time is over.
    pub(super) fn secure(&mut self, id: NodeId, ready: Option<Token>, io: &mut Loop<'_>) {
        let now = io.now;
        let is_due = |securing: &mut Securing| {
            securing.until <= now || ready.is_some_and(|token| securing.tokens.contains(&token))
        };
        if let Some(securing) = self.peer(id).and_then(|peer| peer.securing.take_if(is_due)) {
            self.go_on_securing(id, securing, io);
        }
    }

    fn go_on_securing(&mut self, id: NodeId, mut securing: Securing, io: &mut Loop<'_>) {
        let name = self.peer_name(id);
        let Some(peer) = self.peer(id) else { return };
        let failure = match securing.handshakes.go_on() {
            Ok(false) if io.now < securing.until => {
                peer.securing = Some(securing);
                return;
            }
            Ok(false) => secure::late(&name, secure::limit(&peer.transport)),
            Ok(true) => {
                let Securing { handshakes, tokens, resolve_conflicts, .. } = securing;
                return match handshakes.finish() {
                    Ok((sessions, sockets)) => {
                        self.link_up(id, sockets, tokens, Some(sessions), resolve_conflicts, io);
                    }
                    Err(failure) => {
                        forget(tokens, io);
                        self.not_secured(id, failure, io);
                    }
                };
            }
            Err(failure) => failure,
        };
        // The sockets stay for a moment, so that the peer hears why.
        match Link::new(securing.handshakes.into_sockets(), securing.tokens, None) {
            Ok(mut link) => {
                link.closing = Some(io.now + DRAIN);
                self.parting.push(link);
            }
            Err(_) => forget(securing.tokens, io),
        }
        self.not_secured(id, failure, io);
    }

    /// There was no link yet: goes on searching.
    fn not_secured(&mut self, id: NodeId, failure: Failure, io: &Loop<'_>) {
        self.tls_failed(id, failure, io);
        self.connect(id, io);
    }

    /// Tells of a failure, unless it was told before. The next search begins later.
    fn tls_failed(&mut self, id: NodeId, failure: Failure, io: &Loop<'_>) {
        let resource = self.plan.name.clone();
        let Some(peer) = self.peer(id) else { return };
        peer.established = None;
        peer.search_at = Some(io.now + secure::pause(&failure, peer.transport.connect_int));
        if peer.trouble.as_ref() != Some(&failure.text) {
            tracing::warn!("{resource}: cannot establish a TLS connection: {failure}; retrying");
            peer.trouble = Some(failure.text);
        }
    }

    /// As the configuration calls it, and as its certificate has to.
    fn peer_name(&self, id: NodeId) -> String {
        self.plan.peer(id).map_or_else(String::new, |peer| peer.name.clone())
    }

    fn link_up(
        &mut self,
        id: NodeId,
        sockets: [OwnedFd; 2],
        tokens: [Token; 2],
        sessions: Option<Sessions>,
        resolve_conflicts: bool,
        io: &mut Loop<'_>,
    ) {
        let Some(peer) = self.peer(id) else { return };
        let balanced = peer.transport.balanced;
        let resolve_conflicts = if balanced { resolves_conflicts(&peer.paths) } else { resolve_conflicts };
        match Link::new(sockets, tokens, sessions) {
            Ok(link) => {
                peer.link = Some(if balanced { link.in_chunks() } else { link });
                self.inbox.push_back(Input::LinkUp { peer: id, resolve_conflicts });
                // The core's codec and features come before the first byte is looked at.
                self.feed(io);
                self.deliver(id, io);
            }
            Err(e) => {
                forget(tokens, io);
                self.not_up(id, &e, io);
            }
        }
    }

    fn not_up(&mut self, id: NodeId, error: &std::io::Error, io: &Loop<'_>) {
        tracing::error!("{}: cannot set up the connection to node {id}: {error}", self.plan.name);
        self.connect(id, io);
    }

    /// Gives the core one packet after the other: what a packet changes holds for the next one.
    pub(super) fn deliver(&mut self, id: NodeId, io: &mut Loop<'_>) {
        for stream in [Stream::Control, Stream::Data] {
            loop {
                let may = stream == Stream::Control || self.core.may_receive(id);
                let Some(peer) = self.peer(id) else { return };
                let Some(link) = &mut peer.link else { return };
                peer.paused = !may;
                if !may {
                    break;
                }
                match link.next_packet(stream) {
                    Ok(None) => break,
                    Ok(Some(r)) => {
                        if link.breaks_silence(stream) {
                            peer.trouble = None;
                        }
                        self.inbox.push_back(Input::Packet {
                            peer: id,
                            stream,
                            volume: r.volume,
                            packet: r.packet,
                            digest: r.digest,
                            data: r.data,
                        });
                        self.feed(io);
                    }
                    // The settings of one node change before those of the other: then it is tried again.
                    Err(broken @ (Broken::Tls(_) | Broken::Encrypted)) => {
                        let failure = match broken {
                            Broken::Tls(failure) => failure,
                            _ => secure::unexpected(&self.peer_name(id)),
                        };
                        self.tls_failed(id, failure, io);
                        self.link_failed(id, LinkError::BrokenPipe, io);
                        return self.feed(io);
                    }
                    Err(e) => {
                        tracing::error!("{}: connection to node {id}: {e}", self.plan.name);
                        self.link_failed(id, LinkError::Protocol, io);
                        return self.feed(io);
                    }
                }
            }
        }
        let Some(link) = self.peer(id).and_then(|peer| peer.link.as_mut()) else { return };
        if link.ended(Stream::Data) {
            self.link_failed(id, LinkError::BrokenPipe, io);
            self.feed(io);
        } else if link.ended(Stream::Control) {
            link.draining.get_or_insert(io.now + DRAIN);
        }
    }

    /// Sends what waits for a peer. A link that takes nothing for too long is given up.
    pub(super) fn send(&mut self, id: NodeId, io: &mut Loop<'_>) {
        let Some(peer) = self.peer(id) else { return };
        let Some(link) = &mut peer.link else { return };
        link.flush(io.now);
        let transport = &peer.transport;
        let stalled = link.send_deadline(transport.timeout, transport.ko_count).is_some_and(|t| t <= io.now);
        if link.draining.is_some_and(|until| until <= io.now) {
            self.link_failed(id, LinkError::BrokenPipe, io);
        } else if stalled {
            self.link_failed(id, LinkError::SendTimeout, io);
        }
    }

    /// Links that the core gave up send what was queued, and end.
    pub(super) fn part(&mut self, io: &mut Loop<'_>) {
        self.parting.retain_mut(|link| {
            let over = link.part(io.now);
            if over {
                drop_link(link, io);
            }
            !over
        });
    }
}

impl Peer {
    pub(super) fn deadline(&self) -> Option<Time> {
        let dialer = self.dialer.as_ref().map(Dialer::deadline);
        let link = self.link.as_ref().and_then(|link| {
            let stalled = link.send_deadline(self.transport.timeout, self.transport.ko_count);
            [link.draining, stalled].into_iter().flatten().min()
        });
        let securing = self.securing.as_ref().map(|securing| securing.until);
        dialer.into_iter().chain(link).chain(securing).chain(self.search_at).min()
    }

    pub(super) fn drop_securing(&mut self, io: &mut Loop<'_>) {
        if let Some(securing) = self.securing.take() {
            forget(securing.tokens, io);
        }
    }

    pub(super) fn drop_dial(&mut self, io: &mut Loop<'_>) {
        if let Some(dial) = self.dial.take() {
            io.forget(&dial.fd, dial.token);
        }
    }

    pub(super) fn path_status(&self, path: &Path) -> PathStatus {
        let endpoint = |at: SocketAddr| Endpoint::new(at.ip(), at.port());
        PathStatus {
            this_host: endpoint(path.local),
            remote_host: endpoint(path.remote),
            established: self.established.as_ref() == Some(path),
        }
    }
}

/// The socket without other owners.
fn alone(fd: Fd) -> std::io::Result<OwnedFd> {
    Rc::try_unwrap(fd).or_else(|fd| fd.try_clone())
}

fn watch(sockets: &[OwnedFd; 2], source: Source, io: &mut Loop<'_>) -> std::io::Result<[Token; 2]> {
    let both = Interest::READABLE | Interest::WRITABLE;
    let data = io.watch(&sockets[0], source, both)?;
    let control = io.watch(&sockets[1], source, both);
    Ok([data, control.inspect_err(|_| io.sources.remove(data))?])
}

/// The end of sockets that close with their owner.
fn forget(tokens: [Token; 2], io: &mut Loop<'_>) {
    tokens.into_iter().for_each(|token| io.sources.remove(token));
}

/// The end of a link.
pub(super) fn drop_link(link: &Link, io: &mut Loop<'_>) {
    forget(link.tokens(), io);
}
