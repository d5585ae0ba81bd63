//! An established link: two streams with packets in and out. Buffers exist only while something is in them, because
//! there are thousands of links and most of them rest.

use bytes::Bytes;
use mio::Token;
use palisade_core::types::Time;
use palisade_host::packets::head;
use palisade_host::secure::{Sessions, is_tls};
use palisade_host::sockets;
use palisade_tls::{Failure, Session};
use palisade_wire::chunks::{ChunkError, Incoming, Outgoing, PathCursor};
use palisade_wire::{DecodeCtx, Packet, Stream, WireError, encode};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// Most bulk data in a packet. Peers send data to nodes with a disk only, so what comes here is small.
const DATA_MAX: usize = 64 << 10;
/// Bytes that may wait to be sent before the link counts as broken: this node sends short packets, and few.
const WAITING_MAX: usize = 1 << 20;
/// Bytes taken from a socket at once.
const READ_LEN: usize = 16 << 10;
/// An empty buffer with more room than this gives it back.
const KEPT_MAX: usize = 512;

/// Why a link has to end.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    /// Not a packet, or one that makes no sense here.
    #[error("{0}")]
    Packet(#[from] WireError),
    /// More data than anybody has to send here.
    #[error("received {packet} with {len} bytes of data, but this node is diskless")]
    Data {
        /// Its name.
        packet: &'static str,
        /// Bytes of data.
        len: usize,
    },
    /// The peer has ended the encryption.
    #[error("{0}")]
    Tls(#[from] Failure),
    /// It begins with TLS where a packet should be.
    #[error("the peer uses TLS but this node does not")]
    Encrypted,
}

/// A packet that came in.
#[derive(Debug)]
pub struct Received {
    pub volume: Option<u16>,
    pub packet: Packet,
    pub digest: Bytes,
    pub data: Bytes,
}

#[derive(Debug)]
struct Half {
    socket: TcpStream,
    token: Token,
    inbound: Vec<u8>,
    outbound: Vec<u8>,
    /// Bytes may have arrived since the last read that found none: the event loop tells of changes only.
    readable: bool,
    ended: bool,
    /// The sending side is shut down. Each further shutdown would wake the event loop.
    shut_down: bool,
    /// Since when the socket takes nothing although something waits.
    stalled_since: Option<Time>,
    /// With `tls yes`.
    records: Option<Box<Records>>,
    /// With `load-balance-paths`.
    chunks: Option<Box<Chunks>>,
}

/// What stands between a socket and its packets where the peer uses all paths at once. This node has little to say, and
/// gives it one path at a time.
#[derive(Debug, Default)]
struct Chunks {
    outgoing: Outgoing,
    incoming: Incoming,
    place: PathCursor,
}

impl Chunks {
    /// Takes the headers out. `false`: a chunk is missing in front of what came, and no other path can bring it.
    fn open(&mut self, mut bytes: &[u8], inbound: &mut Vec<u8>) -> Result<bool, ChunkError> {
        while !bytes.is_empty() {
            let (done, taken) = self.incoming.take(&mut self.place, bytes, usize::MAX)?;
            if done == 0 {
                return Ok(false);
            }
            inbound.extend_from_slice(taken);
            bytes = bytes.get(done..).unwrap_or_default();
        }
        Ok(true)
    }
}

/// What stands between an encrypted socket and its packets.
#[derive(Debug)]
struct Records {
    session: Session,
    /// What came and is no whole record yet.
    sealed: Vec<u8>,
    /// What is still to be encrypted.
    plain: Vec<u8>,
    /// Why the stream has ended.
    failure: Option<Failure>,
}

impl Records {
    /// Opens what has come as a whole.
    fn open(&mut self, bytes: &[u8], inbound: &mut Vec<u8>) -> Result<(), Failure> {
        self.sealed.extend_from_slice(bytes);
        let mut at = 0;
        while let Some(opened) = self.session.opener.open(self.sealed.get_mut(at..).unwrap_or_default())? {
            let data = at + opened.data.start..at + opened.data.end;
            inbound.extend_from_slice(self.sealed.get(data).unwrap_or_default());
            at += opened.len;
        }
        self.sealed.drain(..at);
        shrink(&mut self.sealed);
        Ok(())
    }
}

impl Half {
    fn new(fd: OwnedFd, token: Token, session: Option<Session>) -> io::Result<Self> {
        let socket = TcpStream::from(fd);
        socket.set_nonblocking(true)?;
        let (inbound, outbound) = (Vec::new(), Vec::new());
        let records = session.map(|session| {
            Box::new(Records { session, sealed: Vec::new(), plain: Vec::new(), failure: None })
        });
        Ok(Self {
            socket,
            token,
            inbound,
            outbound,
            readable: true,
            ended: false,
            shut_down: false,
            stalled_since: None,
            records,
            chunks: None,
        })
    }

    /// Takes what has arrived, up to one buffer.
    fn fill(&mut self) {
        let mut buffer = [0; READ_LEN];
        while self.readable && !self.ended {
            match (&self.socket).read(&mut buffer) {
                Ok(0) => self.ended = true,
                Ok(count) => {
                    let came = buffer.get(..count).unwrap_or_default();
                    match (&mut self.records, &mut self.chunks) {
                        (None, None) => self.inbound.extend_from_slice(came),
                        (None, Some(chunks)) => {
                            let opened = chunks.open(came, &mut self.inbound);
                            if !matches!(opened, Ok(true)) {
                                tracing::warn!("closing connection: chunks are out of order ({opened:?})");
                                self.ended = true;
                            }
                        }
                        (Some(records), _) => {
                            if let Err(failure) = records.open(came, &mut self.inbound) {
                                records.failure = Some(failure);
                                self.ended = true;
                            }
                        }
                    }
                    return;
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => self.readable = false,
                Err(_) => self.ended = true,
            }
        }
    }

    fn take(&mut self, count: usize) {
        self.inbound.drain(..count.min(self.inbound.len()));
        shrink(&mut self.inbound);
    }

    /// Sends what waits, as far as the socket takes it.
    fn flush(&mut self, now: Time) {
        if let Some(records) = self.records.as_mut().filter(|records| !records.plain.is_empty()) {
            let plain = Bytes::from(std::mem::take(&mut records.plain));
            match records.session.sealer.seal(&[plain]) {
                Ok(sealed) => sealed.iter().for_each(|record| self.outbound.extend_from_slice(record)),
                Err(failure) => {
                    records.failure = Some(failure);
                    self.ended = true;
                }
            }
        }
        while !self.outbound.is_empty() && !self.ended {
            match (&self.socket).write(&self.outbound) {
                Ok(count) => {
                    self.outbound.drain(..count);
                    self.stalled_since = None;
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    self.stalled_since.get_or_insert(now);
                    return;
                }
                Err(_) => self.ended = true,
            }
        }
        self.stalled_since = None;
        shrink(&mut self.outbound);
    }
}

fn shrink(buffer: &mut Vec<u8>) {
    if buffer.is_empty() && buffer.capacity() > KEPT_MAX {
        *buffer = Vec::new();
    }
}

/// Both streams to one peer.
#[derive(Debug)]
pub struct Link {
    data: Half,
    control: Half,
    rx: DecodeCtx,
    tx: DecodeCtx,
    /// The core gave the link up: what is queued is still sent until then ([`Self::part`]).
    pub closing: Option<Time>,
    /// The control stream ended. Until then what the peer sent before on the other one is still delivered.
    pub draining: Option<Time>,
    /// With `tls yes`: nothing has come on the data stream yet. Until then a kernel does not look at the control stream, and
    /// may miss what came there.
    silent: bool,
    /// The link ends, and bytes of the peer wait: when to go on with them.
    unread: Option<Time>,
}

impl Link {
    /// A link over two connected sockets, with the tokens they are watched by, perhaps encrypted.
    ///
    /// # Errors
    /// A socket does not take its options.
    pub fn new(
        [data, control]: [OwnedFd; 2],
        tokens: [Token; 2],
        sessions: Option<Sessions>,
    ) -> io::Result<Self> {
        let silent = sessions.is_some();
        let (of_data, of_control) = sessions.map(|s| (s.data, s.control)).unzip();
        let data = Half::new(data, tokens[0], of_data)?;
        let control = Half::new(control, tokens[1], of_control)?;
        sockets::tune_link(data.socket.as_fd(), true);
        sockets::tune_link(control.socket.as_fd(), false);
        let (rx, tx) = (DecodeCtx::initial(), DecodeCtx::initial());
        Ok(Self { data, control, rx, tx, closing: None, draining: None, silent, unread: None })
    }

    /// The peer uses all paths at once: what travels is in chunks.
    #[must_use]
    pub fn in_chunks(mut self) -> Self {
        self.data.chunks = Some(Box::default());
        self.control.chunks = Some(Box::default());
        self
    }

    /// The tokens of both streams.
    pub fn tokens(&self) -> [Token; 2] {
        [self.data.token, self.control.token]
    }

    fn half(&mut self, stream: Stream) -> &mut Half {
        match stream {
            Stream::Data => &mut self.data,
            Stream::Control => &mut self.control,
        }
    }

    /// Changes the parameters of one direction for the packets that follow.
    pub fn set_codec(&mut self, receive: bool, ctx: DecodeCtx) {
        *(if receive { &mut self.rx } else { &mut self.tx }) = ctx;
    }

    /// Something arrived, or the stream ended.
    pub fn readable(&mut self, token: Token) {
        for half in [&mut self.data, &mut self.control] {
            half.readable |= half.token == token;
        }
    }

    /// Queues a packet.
    ///
    /// # Errors
    /// The packet cannot be encoded under what was agreed.
    pub fn send(
        &mut self,
        stream: Stream,
        volume: Option<u16>,
        packet: &Packet,
        digest: &[u8],
        data: &[u8],
    ) -> Result<(), WireError> {
        let ctx = self.tx;
        let mut bytes = bytes::BytesMut::new();
        encode(packet, volume, &ctx, digest, data.len(), &mut bytes)?;
        bytes.extend_from_slice(data);
        let half = self.half(stream);
        if let Some(chunks) = &mut half.chunks {
            let mut packet = bytes.freeze();
            while !packet.is_empty() {
                let chunk = chunks.outgoing.cut(&mut packet, 0);
                chunk.iter().for_each(|part| half.outbound.extend_from_slice(part));
            }
            return Ok(());
        }
        let out = half.records.as_mut().map_or(&mut half.outbound, |records| &mut records.plain);
        out.extend_from_slice(&bytes);
        Ok(())
    }

    /// Sends what waits, as far as the sockets take it.
    pub fn flush(&mut self, now: Time) {
        if !self.silent {
            self.control.flush(now);
        }
        self.data.flush(now);
    }

    /// The next packet of a stream, if it has come in whole.
    ///
    /// # Errors
    /// Bytes that are no acceptable packet; the link has to end.
    pub fn next_packet(&mut self, stream: Stream) -> Result<Option<Received>, Broken> {
        let ctx = self.rx;
        let half = self.half(stream);
        loop {
            let head = head(&half.inbound, stream, &ctx);
            // An alert is shorter than a packet.
            if !matches!(head, Ok(Some(_))) && half.records.is_none() && is_tls(&half.inbound) {
                return Err(Broken::Encrypted);
            }
            if let Some(head) = head? {
                if head.data_len > DATA_MAX {
                    return Err(Broken::Data { packet: head.packet.cmd().name(), len: head.data_len });
                }
                let end = head.len + head.data_len;
                if let Some(data) = half.inbound.get(head.len..end) {
                    let data = Bytes::copy_from_slice(data);
                    half.take(end);
                    let (volume, packet, digest) = (head.volume, head.packet, head.digest);
                    return Ok(Some(Received { volume, packet, digest, data }));
                }
            }
            if let Some(failure) = half.records.as_mut().and_then(|records| records.failure.take()) {
                return Err(failure.into());
            }
            if !half.readable || half.ended {
                return Ok(None);
            }
            half.fill();
        }
    }

    /// Whether this is the first packet of a peer. `true` once at most, and never without TLS.
    pub fn breaks_silence(&mut self, stream: Stream) -> bool {
        stream == Stream::Data && std::mem::take(&mut self.silent)
    }

    /// Whether a stream will not deliver any more bytes.
    pub fn ended(&self, stream: Stream) -> bool {
        match stream {
            Stream::Data => self.data.ended,
            Stream::Control => self.control.ended,
        }
    }

    /// When a send has been blocked for too long: `timeout` on the control stream, `timeout` times `ko-count` on the
    /// data stream (`spec/wire-protocol.md` §2.7). A peer that takes nothing while much waits is given up at once.
    pub fn send_deadline(&self, timeout: Duration, ko_count: u32) -> Option<Time> {
        if [&self.data, &self.control].iter().any(|half| half.outbound.len() > WAITING_MAX) {
            return Some(Time(0));
        }
        let data = self.data.stalled_since.filter(|_| ko_count > 0).map(|t| t + timeout * ko_count);
        let control = self.control.stalled_since.map(|t| t + timeout);
        [data, control].into_iter().flatten().min()
    }

    /// A link that is given up sends what waits and says that nothing more will come. `true`: it is over.
    pub fn part(&mut self, now: Time) -> bool {
        self.flush(now);
        for half in [&mut self.data, &mut self.control] {
            if half.outbound.is_empty() && !half.ended && !std::mem::replace(&mut half.shut_down, true) {
                sockets::shutdown_write(half.socket.as_fd());
            }
            // Bytes that nobody read would reset the connection, and the peer would lose what it has not read yet.
            half.fill();
            half.inbound = Vec::new();
        }
        let is_unread = [&self.data, &self.control].iter().any(|half| half.readable && !half.ended);
        self.unread = is_unread.then_some(now + Duration::from_nanos(1));
        (self.data.ended && self.control.ended) || self.closing.is_none_or(|until| until <= now)
    }

    /// When to call [`Self::part`] again although nothing new has come.
    pub fn parts_at(&self) -> Option<Time> {
        self.unread.or(self.closing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mio::unix::SourceFd;
    use mio::{Events, Interest, Poll};
    use palisade_wire::{Data, DpFlags};
    use std::net::TcpListener;
    use std::os::fd::AsRawFd;

    const CTX: DecodeCtx = DecodeCtx { apv: 124, ..DecodeCtx::initial() };

    /// A link whose data stream is the socket that is returned.
    fn link() -> (Link, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = || TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (data, control) = (connect(), connect());
        let far = listener.accept().unwrap().0;
        far.set_nodelay(true).unwrap();
        let mut link = Link::new([data.into(), control.into()], [Token(0), Token(1)], None).unwrap();
        link.set_codec(true, CTX);
        (link, far)
    }

    fn packet(len: usize) -> Vec<u8> {
        let data = Data { sector: 0, block_id: 1, seq_num: 1, dp_flags: DpFlags::empty() };
        let mut bytes = bytes::BytesMut::new();
        encode(&Packet::Data(data), Some(0), &CTX, &[], len, &mut bytes).unwrap();
        bytes.extend(std::iter::repeat_n(7, len));
        bytes.to_vec()
    }

    /// Looks until the socket has something to tell.
    fn next(link: &mut Link) -> Result<Option<Received>, Broken> {
        loop {
            link.readable(Token(0));
            match link.next_packet(Stream::Data) {
                Ok(None) if !link.ended(Stream::Data) => std::thread::yield_now(),
                other => return other,
            }
        }
    }

    #[test]
    fn packets_come_in_whole_however_they_were_cut() {
        let (mut link, mut far) = link();
        let bytes = [packet(512), packet(4096)].concat();
        let writer = std::thread::spawn(move || {
            bytes.chunks(300).for_each(|part| far.write_all(part).unwrap());
        });
        let lens = [next(&mut link), next(&mut link)].map(|r| r.unwrap().unwrap().data.len());
        assert_eq!(lens, [512, 4096]);
        writer.join().unwrap();
        assert!(next(&mut link).unwrap().is_none(), "the end of the stream");
        assert_eq!(link.data.inbound.capacity(), 0, "a link at rest holds no buffer");
    }

    #[test]
    fn a_peer_that_goes_on_sending_does_not_hold_the_others_up() {
        let (mut link, mut far) = link();
        link.closing = Some(Time(1000));
        // No socket buffer holds 1 GiB: only a link that keeps reading lets the peer send it all.
        let sender = std::thread::spawn(move || (0..1 << 18).any(|_| far.write_all(&[0; 4096]).is_err()));
        while link.parts_at() != Some(Time(1)) {
            link.readable(Token(0));
            assert!(!link.part(Time(0)));
        }
        assert!(link.part(Time(1000)), "its time is over");
        drop(link);
        assert!(sender.join().unwrap(), "the link read until the peer stopped");
    }

    #[test]
    fn a_closing_link_with_a_silent_peer_does_not_wake_the_event_loop() {
        let (mut link, _far) = link();
        link.closing = Some(Time(1000));
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(1));
        let socket = link.data.socket.as_raw_fd();
        let interest = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(&mut SourceFd(&socket), Token(0), interest).unwrap();
        // The first shutdown and its acknowledgement are events. Calling it again would be one every time.
        let is_quiet = |_| {
            assert!(!link.part(Time(0)));
            poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
            events.is_empty()
        };
        assert!((0..10).any(is_quiet));
    }

    #[test]
    fn data_that_nobody_asked_for_is_refused_before_it_comes() {
        let (mut link, mut far) = link();
        far.write_all(packet(1 << 20).get(..100).unwrap()).unwrap();
        assert!(matches!(next(&mut link), Err(Broken::Data { packet: "P_DATA", len: 1_048_576 })));
    }
}
