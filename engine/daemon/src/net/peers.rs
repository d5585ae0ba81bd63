//! All peers of the resource: their paths, connect loops and links, and the listeners they share.

use super::dial::{ADDRESS_RETRY, Action, Dialer, Greeting, Path, Timing, greeting, other_paths};
use super::link::{Broken, Link, LinkId};
use super::secure::Sockets;
use crate::core_api::{Input, LinkError, NodeId, Stream, Time};
use crate::engine::{Engine, LINGER, Token};
use crate::options::Transport;
use crate::ring::{Buf, Fd, Key, Op};
use bytes::Bytes;
use palisade_host::secure::{Sessions, unexpected};
use palisade_wire::{DecodeCtx, Packet};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

/// Incoming sockets whose first packet has not come yet.
const INCOMING_MAX: usize = 64;
/// How long streams may still deliver what the peer sent, after the control stream ended or a send failed.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// A peer as the network sees it.
#[derive(Debug)]
pub(crate) struct NetPeer {
    pub paths: Vec<Path>,
    pub transport: Transport,
    /// Connect loops, each with the number of its attempt: one, or one for each path that does not carry the link yet.
    pub(super) dialers: Vec<(u64, Dialer)>,
    /// Both sockets are there, and the handshakes of TLS run: which attempt it is.
    pub(super) securing: Option<(u64, Sockets)>,
    pub(super) link: Option<LinkId>,
    /// The path of the link. With several, the first one.
    pub established: Option<Path>,
    /// The other paths that carry the link as well.
    pub others: Vec<Path>,
    /// The log has said that the peer uses its paths in another way.
    told_of_paths: bool,
    /// The link is encrypted. The options may have changed since it began.
    pub is_encrypted: bool,
    /// Why there is no encrypted connection: a sentence without its full stop.
    pub trouble: Option<String>,
    /// When to look for the peer after that. Until then its calls are not answered either: a peer without TLS cannot know why
    /// it fails, and would call again at once.
    pub(super) search_at: Option<Time>,
}

impl NetPeer {
    pub(crate) fn new(transport: Transport) -> Self {
        Self {
            paths: Vec::new(),
            transport,
            dialers: Vec::new(),
            securing: None,
            link: None,
            established: None,
            others: Vec::new(),
            told_of_paths: false,
            is_encrypted: false,
            trouble: None,
            search_at: None,
        }
    }

    /// What kept it away may be over.
    pub(crate) fn search_now(&mut self) {
        self.search_at = self.search_at.map(|_| Time(0));
    }

    /// Whether it tries to connect or is connected.
    pub(crate) fn is_active(&self) -> bool {
        !self.dialers.is_empty() || self.securing.is_some() || self.link.is_some() || self.search_at.is_some()
    }
}

#[derive(Debug)]
struct Listener {
    fd: Fd,
    accept: Key,
}

#[derive(Debug)]
struct Incoming {
    fd: Fd,
    peer: u8,
    /// The connect loop that it belongs to, and its path there.
    attempt: u64,
    path: usize,
    /// The first packet is in a chunk, whose header has come.
    has_begun: bool,
    until: Time,
}

/// Everything about replication sockets.
#[derive(Debug, Default)]
pub(crate) struct Net {
    pub peers: BTreeMap<u8, NetPeer>,
    pub(super) links: BTreeMap<LinkId, Link>,
    listeners: BTreeMap<SocketAddr, Listener>,
    listen_retry: Option<Time>,
    /// Addresses on which nobody could listen so far, as the log says.
    unavailable: BTreeSet<SocketAddr>,
    incoming: BTreeMap<u64, Incoming>,
}

impl Net {
    /// When something has to happen without I/O.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let dialers = self.peers.values().flat_map(|p| &p.dialers).map(|(_, d)| d.deadline());
        let links = self.links.values().filter_map(|l| self.link_deadline(l));
        let incoming = self.incoming.values().map(|i| i.until);
        let later = self.peers.values().filter_map(|p| p.search_at);
        Time::earliest([dialers.min(), links.min(), incoming.min(), later.min(), self.listen_retry])
    }

    fn link_deadline(&self, link: &Link) -> Option<Time> {
        let stalled = self
            .peers
            .get(&link.peer)
            .and_then(|p| link.send_deadline(p.transport.timeout, p.transport.ko_count));
        Time::earliest([link.closing, link.control_gone, stalled, link.listen_at()])
    }

    /// The link with this number, or with a path of this number.
    fn link_with(&mut self, id: LinkId) -> Option<(LinkId, &mut Link)> {
        let found = if self.links.contains_key(&id) { Some(id) } else { None };
        let found = found.or_else(|| self.links.iter().find(|(_, link)| link.has(id)).map(|(id, _)| *id))?;
        Some((found, self.links.get_mut(&found)?))
    }

    /// How long a peer may take to accept a new connection.
    pub(crate) fn longest_check(&self) -> Duration {
        self.peers.values().map(|p| p.transport.check).max().unwrap_or_default()
    }

    /// Whether writers should wait because a peer's stream is full.
    pub(crate) fn is_congested(&self) -> bool {
        self.links.values().any(|l| l.closing.is_none() && l.is_congested())
    }

    /// Whether a peer has yet to read the last packets of a closed link, and to close its end.
    pub(crate) fn has_closing_links(&self) -> bool {
        self.links
            .values()
            .any(|l| l.closing.is_some() && !(l.ended(Stream::Data) && l.ended(Stream::Control)))
    }
}

impl Engine {
    /// The core wants a link.
    pub(crate) fn peer_connect(&mut self, peer: u8) {
        let now = self.now();
        let Some(p) = self.net.peers.get_mut(&peer) else { return };
        if p.search_at.is_some_and(|at| at > now) {
            return self.listen();
        }
        p.search_at = None;
        p.dialers.clear();
        if p.transport.balanced {
            self.search_paths(peer);
        } else {
            let paths = p.paths.clone();
            self.search(peer, paths);
        }
        self.listen();
    }

    /// Begins a connect loop over some paths of a peer.
    pub(super) fn search(&mut self, peer: u8, paths: Vec<Path>) {
        let (now, attempt) = (self.now(), self.id());
        let random = palisade_os::random_bytes().map_or(attempt, u64::from_ne_bytes);
        let Some(p) = self.net.peers.get_mut(&peer) else { return };
        let mut timing = Timing::from(&p.transport);
        if self.record.resumes || self.front.takeover.is_busy() {
            timing.check = timing.check.min(palisade_host::dial::CHECK_INTERVAL);
        }
        p.dialers.push((attempt, Dialer::new(paths, timing, now, random)));
    }

    /// The core wants the link closed, or no further attempts to get one.
    pub(crate) fn peer_close(&mut self, peer: u8) {
        let until = self.now() + LINGER;
        let Some(p) = self.net.peers.get_mut(&peer) else { return };
        p.dialers.clear();
        p.established = None;
        p.others.clear();
        // Whoever does not look for the peer has no trouble with it.
        (p.trouble, p.search_at) = (None, None);
        if let Some((_, sockets)) = p.securing.take() {
            sockets.end();
        }
        if let Some(id) = p.link.take()
            && let Some(link) = self.net.links.get_mut(&id)
        {
            link.closing = Some(until);
            link.discard();
            self.link_is_down(peer, LinkError::Closed);
        }
        self.listen();
    }

    fn link_is_down(&mut self, peer: u8, why: LinkError) {
        if let Some(peer) = NodeId::new(peer) {
            self.inbox.push_back(Input::LinkDown { peer, why });
        }
        self.status_changed = true;
    }

    /// Opens and closes listeners so that there is one per own address of every searching peer.
    pub(super) fn listen(&mut self) {
        let wanted: Vec<SocketAddr> =
            self.net.peers.values().flat_map(|p| &p.dialers).flat_map(|(_, d)| d.locals()).collect();
        let idle: Vec<SocketAddr> =
            self.net.listeners.keys().filter(|a| !wanted.contains(a)).copied().collect();
        for address in idle {
            if let Some(listener) = self.net.listeners.remove(&address) {
                self.ring.push(Token::Nobody, Op::Cancel { key: listener.accept });
                crate::sys::shutdown(std::os::fd::AsFd::as_fd(&*listener.fd));
            }
        }
        self.net.listen_retry = None;
        self.net.unavailable.retain(|address| wanted.contains(address));
        for address in wanted {
            if self.net.listeners.contains_key(&address) {
                continue;
            }
            match TcpListener::bind(address) {
                Ok(socket) => {
                    if self.net.unavailable.remove(&address) {
                        tracing::info!("listening on {address}");
                    }
                    let fd: Fd = Rc::new(OwnedFd::from(socket));
                    let accept = self.ring.push(Token::Accept(address), Op::Accept { fd: Rc::clone(&fd) });
                    self.net.listeners.insert(address, Listener { fd, accept });
                }
                Err(e) => {
                    if self.net.unavailable.insert(address) {
                        tracing::warn!("cannot listen on {address}: {e}; will keep retrying");
                    }
                    self.net.listen_retry = Some(self.now() + ADDRESS_RETRY);
                }
            }
        }
    }

    pub(crate) fn peer_accepted(&mut self, local: SocketAddr, socket: Option<Fd>) {
        if let Some(listener) = self.net.listeners.get_mut(&local) {
            let fd = Rc::clone(&listener.fd);
            listener.accept = self.ring.push(Token::Accept(local), Op::Accept { fd });
        }
        let Some(fd) = socket else { return };
        let Some(remote) = fd.try_clone().ok().and_then(|f| TcpStream::from(f).peer_addr().ok()) else {
            return;
        };
        let found = self.net.peers.iter().find_map(|(id, p)| {
            let found =
                p.dialers.iter().find_map(|(attempt, d)| Some((*attempt, d.path_of(local, remote.ip())?)));
            Some((*id, found?, p.transport.ping_timeout))
        });
        let Some((peer, (attempt, path), ping_timeout)) = found else {
            let is_early = |p: &NetPeer| {
                let is_awaited = p.search_at.is_some() || p.transport.balanced;
                is_awaited && p.paths.iter().any(|path| path.remote.ip() == remote.ip())
            };
            if !self.net.peers.values().any(is_early) {
                tracing::warn!("closed an unexpected connection from {remote}");
            }
            return;
        };
        if self.net.incoming.len() >= INCOMING_MAX {
            return;
        }
        let until = self.now() + ping_timeout * 4;
        self.greets(Incoming { fd, peer, attempt, path, has_begun: false, until });
    }

    /// Waits for the next 8 bytes of a caller.
    fn greets(&mut self, incoming: Incoming) {
        let (id, buf) = (self.id(), Buf::Plain(vec![0; 8]));
        self.ring.push(Token::First(id), Op::Recv { fd: Rc::clone(&incoming.fd), buf, all: true });
        self.net.incoming.insert(id, incoming);
    }

    pub(crate) fn first_packet(&mut self, id: u64, op: Op, result: io::Result<u32>) {
        let Some(incoming) = self.net.incoming.remove(&id) else { return };
        let (Op::Recv { buf: Buf::Plain(bytes), .. }, Ok(8)) = (op, result) else { return };
        let (now, peer) = (self.now(), incoming.peer);
        let name = self.peer_name(peer);
        let Some(p) = self.net.peers.get_mut(&peer) else { return };
        match greeting(&bytes, p.transport.balanced, incoming.has_begun) {
            Greeting::Chunk => self.greets(Incoming { has_begun: true, ..incoming }),
            Greeting::Unknown => {
                tracing::warn!("closed a connection that did not start with a valid initial packet");
            }
            Greeting::OtherPaths => {
                if !std::mem::replace(&mut p.told_of_paths, true) {
                    tracing::warn!("{}: {}", self.name, other_paths(&name, p.transport.balanced));
                }
            }
            Greeting::Stream(stream) => {
                let dialer = p.dialers.iter_mut().find(|(attempt, _)| *attempt == incoming.attempt);
                if let Some((attempt, dialer)) = dialer {
                    let (attempt, action) =
                        (*attempt, dialer.incoming(now, incoming.fd, incoming.path, stream));
                    self.dial_action(peer, attempt, action);
                }
            }
        }
    }

    pub(crate) fn dialed(&mut self, peer: u8, attempt: u64, serial: u64, result: io::Result<()>) {
        let now = self.now();
        let Some(p) = self.net.peers.get_mut(&peer) else { return };
        if let Some((_, dialer)) = p.dialers.iter_mut().find(|(current, _)| *current == attempt) {
            let action = dialer.dialed(now, serial, result);
            self.dial_action(peer, attempt, action);
        }
    }

    fn dial_action(&mut self, peer: u8, attempt: u64, action: Option<Action>) {
        match action {
            None => {}
            Some(Action::Dial { fd, to, serial }) => {
                self.ring.push(Token::Dial { peer, attempt, serial }, Op::connect(fd, to));
            }
            Some(Action::Up { data, control, resolve_conflicts, data_accepted }) => {
                let Some(p) = self.net.peers.get_mut(&peer) else { return };
                let Some(at) = p.dialers.iter().position(|(current, _)| *current == attempt) else { return };
                let path = p.dialers.remove(at).1.established_path();
                let sockets = Sockets { data, control, resolve_conflicts, data_accepted, path };
                if p.transport.balanced {
                    self.path_up(peer, sockets);
                } else if p.transport.tls.is_some() {
                    self.begin_tls(peer, sockets);
                    self.listen();
                } else {
                    self.link_up(peer, sockets, None);
                }
            }
        }
    }

    /// Both streams are there, and encrypted if they are to be.
    pub(super) fn link_up(&mut self, peer: u8, sockets: Sockets, sessions: Option<Sessions>) {
        let id = self.id();
        let pool = self.pool.clone();
        let Sockets { data, control, resolve_conflicts, path, .. } = sockets;
        let Some(p) = self.net.peers.get_mut(&peer) else { return };
        p.established = path;
        p.is_encrypted = sessions.is_some();
        self.begin_link(id, Link::new(peer, data, control, sessions, pool), resolve_conflicts);
    }

    /// Gives the core a link.
    pub(super) fn begin_link(&mut self, id: LinkId, link: Link, resolve_conflicts: bool) {
        let peer = link.peer;
        let Some(p) = self.net.peers.get_mut(&peer) else { return };
        p.link = Some(id);
        p.told_of_paths = false;
        self.net.links.insert(id, link);
        self.listen();
        if let Some(node) = NodeId::new(peer) {
            self.inbox.push_back(Input::LinkUp { peer: node, resolve_conflicts });
        }
        self.status_changed = true;
        // The core's codec and features come before the first byte is looked at.
        self.feed();
        self.receive_more(id);
    }

    /// Time for connect loops, blocked sends, and sockets nobody wants.
    pub(crate) fn net_timers(&mut self, now: Time) {
        if self.net.deadline().is_none_or(|t| t > now) {
            return;
        }
        self.net.incoming.retain(|_, i| {
            let keep = i.until > now;
            if !keep {
                crate::sys::shutdown(std::os::fd::AsFd::as_fd(&*i.fd));
            }
            keep
        });
        if self.net.listen_retry.is_some_and(|t| t <= now) {
            self.listen();
        }
        let peers: Vec<u8> = self.net.peers.keys().copied().collect();
        for peer in peers {
            if self.net.peers.get(&peer).is_some_and(|p| p.search_at.is_some_and(|at| at <= now)) {
                self.peer_connect(peer);
            }
            let due = self.net.peers.get_mut(&peer).into_iter().flat_map(|p| &mut p.dialers);
            let actions: Vec<_> = due.map(|(attempt, dialer)| (*attempt, dialer.tick(now))).collect();
            for (attempt, action) in actions {
                self.dial_action(peer, attempt, action);
            }
        }
        let due: Vec<LinkId> = self
            .net
            .links
            .iter()
            .filter(|(_, l)| self.net.link_deadline(l).is_some_and(|t| t <= now))
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            if self.listens(id, now) {
                continue;
            }
            let Some(link) = self.net.links.get(&id) else { continue };
            if self.net.link_deadline(link).is_none_or(|at| at > now) {
                continue;
            }
            if link.closing.is_some() {
                link.abort();
                self.net.links.remove(&id);
            } else if link.control_gone.is_some_and(|t| t <= now) {
                self.link_failed(id, LinkError::BrokenPipe);
            } else {
                self.link_failed(id, LinkError::SendTimeout);
            }
        }
    }

    pub(super) fn link_failed(&mut self, id: LinkId, why: LinkError) {
        let Some(link) = self.net.links.remove(&id) else { return };
        link.abort();
        if let Some(p) = self.net.peers.get_mut(&link.peer)
            && p.link == Some(id)
        {
            p.link = None;
            p.established = None;
            p.others.clear();
            p.dialers.clear();
            self.link_is_down(link.peer, why);
        }
    }

    fn link_of(&mut self, peer: u8) -> Option<(LinkId, &mut Link)> {
        let id = self.net.peers.get(&peer)?.link?;
        Some((id, self.net.links.get_mut(&id)?))
    }

    pub(crate) fn link_send(
        &mut self,
        peer: u8,
        stream: Stream,
        volume: Option<u16>,
        packet: &Packet,
        digest: &[u8],
        data: Bytes,
    ) {
        let Some((id, link)) = self.link_of(peer) else { return };
        if let Err(e) = link.send(stream, volume, packet, digest, data) {
            tracing::error!("cannot send a packet to node {peer}: {e}");
            self.link_failed(id, LinkError::Protocol);
        }
    }

    pub(crate) fn link_codec(&mut self, peer: u8, receive: bool, ctx: DecodeCtx) {
        if let Some((_, link)) = self.link_of(peer) {
            link.set_codec(receive, ctx);
        }
    }

    /// Starts the sends that are due on all links; closes links that have nothing left to say.
    pub(crate) fn flush_links(&mut self) {
        self.tend_paths();
        let now = self.now();
        let mut finished = Vec::new();
        for (id, link) in &mut self.net.links {
            for stream in [Stream::Control, Stream::Data] {
                while let Some((path, mut op)) = link.next_send(stream, now) {
                    let path = path.unwrap_or(*id);
                    match op.send_now() {
                        Some(Ok(count)) => drop(link.sent(path, stream, op, Ok(count))),
                        // The ring meets the same error, if there is one.
                        _ => drop(self.ring.push(Token::Send(path, stream), op)),
                    }
                }
            }
            if link.closing.is_some() && link.is_flushed() && !link.finished {
                link.finish_sending();
                link.finished = true;
            }
            if link.closing.is_some() && link.ended(Stream::Data) && link.ended(Stream::Control) {
                finished.push(*id);
            }
        }
        for id in finished {
            if let Some(link) = self.net.links.remove(&id) {
                link.abort();
            }
        }
    }

    /// A send has ended on a path, or on the only one of a link.
    pub(crate) fn link_sent(&mut self, path: LinkId, stream: Stream, op: Op, result: io::Result<u32>) {
        let Some((_, link)) = self.net.link_with(path) else { return };
        if !link.sent(path, stream, op, result) && link.closing.is_none() {
            // What arrived before can still be read. If the peer reset the connection, receiving fails as well.
            link.control_gone.get_or_insert(Time(crate::sys::now_ns()) + DRAIN_TIMEOUT);
        }
    }

    /// A receive has ended on a path, or on the only one of a link.
    pub(crate) fn link_received(&mut self, path: LinkId, stream: Stream, op: Op, result: io::Result<u32>) {
        let now = self.now();
        let Some((id, link)) = self.net.link_with(path) else { return };
        let good = link.received(path, stream, op, result);
        if link.closing.is_some() {
            link.discard();
        } else if !good {
            let both = link.ended(Stream::Data) && link.ended(Stream::Control);
            if stream == Stream::Control && !both {
                link.control_gone = Some(now + DRAIN_TIMEOUT);
            } else {
                // Packets that came before the end still count, if the core takes them at once.
                self.deliver(id);
                self.link_failed(id, LinkError::BrokenPipe);
                return;
            }
        }
        self.receive_more(id);
    }

    /// Delivers what has arrived and asks for more.
    pub(super) fn receive_more(&mut self, id: LinkId) {
        self.deliver(id);
        let Some(peer) = self.net.links.get(&id).map(|l| l.peer) else { return };
        let may = self.may_receive(peer);
        let Some(link) = self.net.links.get_mut(&id) else { return };
        link.paused = !may && link.closing.is_none();
        for stream in [Stream::Control, Stream::Data] {
            if stream == Stream::Data && link.paused {
                continue;
            }
            while let Some((path, op)) = link.next_receive(stream) {
                self.ring.push(Token::Receive(path.unwrap_or(id), stream), op);
            }
        }
    }

    /// Gives the core one packet after the other: what a packet changes holds for the next one.
    fn deliver(&mut self, id: LinkId) {
        for stream in [Stream::Control, Stream::Data] {
            loop {
                let Some(link) = self.net.links.get_mut(&id) else { return };
                let peer = link.peer;
                if stream == Stream::Data && !self.may_receive(peer) {
                    break;
                }
                let Some(link) = self.net.links.get_mut(&id) else { return };
                match link.next_packet(stream) {
                    Ok(None) => break,
                    Ok(Some(r)) => {
                        if link.is_balanced() && self.refuses_paths(peer, &r.packet) {
                            return;
                        }
                        let Some(link) = self.net.links.get_mut(&id) else { return };
                        if link.breaks_silence(stream) {
                            self.tls_succeeded(peer);
                        }
                        let Some(peer) = NodeId::new(peer) else { return };
                        let guarded = match &r.packet {
                            Packet::TwopcPrepRsz(request) => self.guard_against_shrink(r.volume, request),
                            _ => None,
                        };
                        self.inbox.push_back(Input::Packet {
                            peer,
                            stream,
                            volume: r.volume,
                            packet: r.packet,
                            digest: r.digest,
                            data: r.data,
                        });
                        if let Some(vnr) = guarded {
                            self.openers_changed(vnr);
                        }
                        self.feed();
                    }
                    Err(Broken::Chunk(e)) => {
                        tracing::warn!("{}: connection to node {peer}: {e}", self.name);
                        self.link_failed(id, LinkError::BrokenPipe);
                        return;
                    }
                    Err(Broken::Packet(e)) => {
                        tracing::error!("{}: connection to node {peer}: {e}", self.name);
                        self.link_failed(id, LinkError::Protocol);
                        return;
                    }
                    // The settings of one node change before those of the other: then it is tried again.
                    Err(broken) => {
                        let failure = match broken {
                            Broken::Tls(failure) => failure,
                            _ => unexpected(&self.peer_name(peer)),
                        };
                        self.tls_failed(peer, failure);
                        self.link_failed(id, LinkError::BrokenPipe);
                        return;
                    }
                }
            }
        }
    }

    /// Goes on with peers whose data had to wait.
    pub(crate) fn resume_receiving(&mut self) {
        let paused: Vec<LinkId> =
            self.net.links.iter().filter(|(_, l)| l.paused).map(|(id, _)| *id).collect();
        for id in paused {
            self.receive_more(id);
        }
    }
}
