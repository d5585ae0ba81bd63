//! An established link: one receive and one send at a time per socket, everything bounded.
//!
//! A stream has one socket, or one on each path that is up ([`super::lanes`]). Then operations are told apart by the path.

use super::dial::Path;
use super::lanes::{End, Got, Lanes};
use super::records::{Records, SEAL_BYTES_MAX};
use crate::core_api::{Stream, Time};
use crate::ring::{Buf, Fd, Op, SEND_CHUNKS_MAX};
use bytes::{Bytes, BytesMut};
use palisade_export::{AlignedBuf, BufferPool};
use palisade_host::packets::{Head, head};
use palisade_host::secure::{self, Sessions};
use palisade_tls::{Failure, Session};
use palisade_wire::chunks::{CHUNK_WHOLE_MAX, ChunkError};
use palisade_wire::{DecodeCtx, Packet, Tail, WireError, encode};
use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::time::Duration;

/// Names a link, or one path of it; never used again for another one.
pub type LinkId = u64;

/// Bytes asked from a stream at once. Small payloads are copied out of this buffer into aligned ones.
const STAGING_LEN: usize = 128 << 10;
/// Payloads with at least this many bytes still to come are received straight into their buffer.
const DIRECT_MIN: usize = 16 << 10;
/// Bytes asked for after such a payload: enough for the head of the next packet, whose payload is probably as large.
const HEAD_LEN: usize = 256;
/// Outgoing headers share blocks of this size, until less than [`HEAD_ROOM_MIN`] is left.
const HEAD_BLOCK: usize = 2048;
const HEAD_ROOM_MIN: usize = 64;
/// Queued bytes beyond which front ends wait.
pub const SEND_QUEUE_SOFT: usize = 32 << 20;
/// Bytes of one send; its last chunk may exceed that.
const SEND_BYTES_MAX: usize = 2 << 20;
/// How often to see whether each path still carries what was given to it.
const LISTEN_INTERVAL: Duration = Duration::from_millis(100);

/// A packet that came in.
#[derive(Debug)]
pub struct Received {
    /// Volume of the header.
    pub volume: Option<u16>,
    /// Fixed part.
    pub packet: Packet,
    /// Digest.
    pub digest: Bytes,
    /// Bulk data, aligned to 4096 bytes.
    pub data: Bytes,
}

/// A packet whose bulk data is not complete.
#[derive(Debug)]
struct Partial {
    head: Head,
    /// None while the ring receives into it.
    buf: Option<AlignedBuf>,
    filled: usize,
}

impl Received {
    fn new(head: Head, data: Bytes) -> Self {
        Self { volume: head.volume, packet: head.packet, digest: head.digest, data }
    }
}

/// Why a stream is of no use any more.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    /// Bytes that are no acceptable packet.
    #[error("{0}")]
    Packet(#[from] WireError),
    /// The peer has ended the encryption.
    #[error("{0}")]
    Tls(#[from] Failure),
    /// Bytes of several paths that do not make one stream.
    #[error("{0}")]
    Chunk(#[from] ChunkError),
    /// There is TLS where a packet should be.
    #[error("the peer uses TLS, but this node does not")]
    Encrypted,
}

/// Bytes on their way in.
#[derive(Debug)]
pub(super) struct Inbound {
    staging: Option<AlignedBuf>,
    start: usize,
    end: usize,
    partial: Option<Partial>,
    /// The last packet had a large payload.
    expects_large: bool,
}

impl Inbound {
    fn new() -> Self {
        // Control streams and idle links use only its first page.
        let staging = Some(AlignedBuf::sparse(STAGING_LEN));
        Self { staging, start: 0, end: 0, partial: None, expects_large: false }
    }

    /// The next complete packet. One at a time: what a packet changes holds for the next one.
    fn next(
        &mut self,
        stream: Stream,
        ctx: &DecodeCtx,
        pool: &BufferPool,
    ) -> Result<Option<Received>, WireError> {
        if let Some(partial) = &self.partial {
            if partial.filled < partial.head.data_len {
                return Ok(None);
            }
            return Ok(self.partial.take().and_then(|p| Some(Received::new(p.head, p.buf?.freeze()))));
        }
        let Some(staging) = &self.staging else { return Ok(None) };
        let waiting = staging.get(self.start..self.end).unwrap_or_default();
        let Some(head) = head(waiting, stream, ctx)? else { return Ok(None) };
        let (start, len) = (head.len, head.data_len);
        self.start += start;
        self.expects_large = len >= 4 * DIRECT_MIN;
        if len == 0 {
            return Ok(Some(Received::new(head, Bytes::new())));
        }
        let mut buf = pool.alloc(len);
        let here = waiting.get(start..).unwrap_or_default();
        let filled = here.len().min(len);
        let (now, _) = here.split_at(filled);
        if let Some(to) = buf.get_mut(..filled) {
            to.copy_from_slice(now);
        }
        self.start += filled;
        if filled == len {
            return Ok(Some(Received::new(head, buf.freeze())));
        }
        self.partial = Some(Partial { head, buf: Some(buf), filled });
        Ok(None)
    }

    /// Whether there is TLS where a packet should be.
    fn is_tls(&self) -> bool {
        let waiting = self.staging.as_ref().and_then(|staging| staging.get(self.start..self.end));
        self.partial.is_none() && waiting.is_some_and(secure::is_tls)
    }

    /// What to receive into next; none while a receive is running.
    pub(super) fn take_buffer(&mut self) -> Option<(Buf, bool)> {
        if let Some(partial) = &mut self.partial
            && partial.head.data_len - partial.filled >= DIRECT_MIN
        {
            let (buf, start) = (partial.buf.take()?, partial.filled);
            return Some((Buf::Aligned { buf, start }, true));
        }
        let mut buf = self.staging.take()?;
        buf.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        if self.expects_large && self.end == 0 && self.partial.is_none() {
            (self.start, self.end) = (STAGING_LEN - HEAD_LEN, STAGING_LEN - HEAD_LEN);
        }
        Some((Buf::Aligned { buf, start: self.end }, false))
    }

    pub(super) fn give_buffer(&mut self, buf: AlignedBuf, start: usize, received: usize) {
        let reached = (start + received).min(buf.len());
        match &mut self.partial {
            Some(partial) if partial.buf.is_none() => {
                partial.filled = reached;
                partial.buf = Some(buf);
            }
            _ => {
                self.staging = Some(buf);
                self.end = reached;
                self.fill_partial();
            }
        }
    }

    /// Moves staged bytes into a payload that waits for them.
    fn fill_partial(&mut self) {
        let (Some(partial), Some(staging)) = (&mut self.partial, &self.staging) else { return };
        let Some(buf) = &mut partial.buf else { return };
        let here = staging.get(self.start..self.end).unwrap_or_default();
        let count = here.len().min(partial.head.data_len - partial.filled);
        let (now, _) = here.split_at(count);
        if let Some(to) = buf.get_mut(partial.filled..partial.filled + count) {
            to.copy_from_slice(now);
        }
        partial.filled += count;
        self.start += count;
    }
}

/// Bytes on their way out.
#[derive(Debug, Default)]
pub(super) struct Outbound {
    /// Headers and fixed parts not yet sealed into a chunk.
    head: BytesMut,
    queue: VecDeque<Bytes>,
    /// Bytes in `queue`, without `head` and what is being sent.
    queued: usize,
    sending: usize,
    /// Since when nothing moved although something is being sent.
    stalled_since: Option<Time>,
}

impl Outbound {
    fn seal(&mut self) {
        if !self.head.is_empty() {
            let chunk = self.head.split().freeze();
            self.queued += chunk.len();
            self.queue.push_back(chunk);
            // Left to itself, a buffer that began small is allocated again for each packet.
            if self.head.capacity() < HEAD_ROOM_MIN {
                self.head.reserve(HEAD_BLOCK);
            }
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.queued + self.head.len() + self.sending
    }

    /// Packets that are not cut have to fit into a chunk: whatever stands in front of the last one is a piece of its own if
    /// both are too long. That one begins at `begin`.
    fn seal_whole(&mut self, begin: usize) {
        if begin > 0 && self.head.len() > CHUNK_WHOLE_MAX {
            let last = self.head.split_off(begin);
            self.seal();
            self.head = last;
        }
    }

    /// Takes what `cut` takes from the next piece.
    pub(super) fn take_piece(&mut self, cut: impl FnOnce(&mut Bytes) -> [Bytes; 2]) -> Option<[Bytes; 2]> {
        self.seal();
        let mut piece = self.queue.pop_front()?;
        let len = piece.len();
        let parts = cut(&mut piece);
        self.queued -= len - piece.len();
        if !piece.is_empty() {
            self.queue.push_front(piece);
        }
        Some(parts)
    }

    fn take_chunks(&mut self, bytes_max: usize) -> Vec<Bytes> {
        self.seal();
        let mut chunks = Vec::new();
        let mut bytes = 0;
        while chunks.len() < SEND_CHUNKS_MAX && bytes < bytes_max {
            let Some(chunk) = self.queue.pop_front() else { break };
            bytes += chunk.len();
            chunks.push(chunk);
        }
        self.queued -= bytes;
        self.sending = bytes;
        chunks
    }

    /// Puts back what was not sent.
    fn sent(&mut self, chunks: Vec<Bytes>, count: usize) {
        self.sending = 0;
        let rest = crate::ring::unsent(chunks, count);
        for chunk in rest.into_iter().rev() {
            self.queued += chunk.len();
            self.queue.push_front(chunk);
        }
    }
}

/// The only socket of a stream.
#[derive(Debug)]
struct Socket {
    fd: Fd,
    receiving: bool,
    ended: bool,
    /// With `tls yes`.
    records: Option<Box<Records>>,
}

impl Socket {
    /// What to send next.
    fn take_chunks(&mut self, outbound: &mut Outbound) -> Vec<Bytes> {
        let Some(records) = &mut self.records else { return outbound.take_chunks(SEND_BYTES_MAX) };
        let sealed = records.seal(|| outbound.take_chunks(SEAL_BYTES_MAX));
        let sealed = sealed.unwrap_or_else(|failure| {
            tracing::error!("{failure}");
            self.ended = true;
            Vec::new()
        });
        outbound.sending = sealed.iter().map(Bytes::len).sum();
        sealed
    }

    /// The socket took `count` bytes of what was to be sent.
    fn sent(&mut self, outbound: &mut Outbound, chunks: Vec<Bytes>, count: usize) {
        let Some(records) = &mut self.records else { return outbound.sent(chunks, count) };
        outbound.sending = 0;
        records.sent(chunks, count);
    }
}

#[derive(Debug)]
enum Wire {
    Socket(Socket),
    Lanes(Lanes),
}

#[derive(Debug)]
struct StreamIo {
    inbound: Inbound,
    outbound: Outbound,
    wire: Wire,
}

impl StreamIo {
    fn new(wire: Wire) -> Self {
        Self { inbound: Inbound::new(), outbound: Outbound::default(), wire }
    }

    /// A stream with one socket.
    fn alone(fd: Fd, stream: Stream, session: Option<Session>, pool: &BufferPool) -> Self {
        let records = session.map(|session| Box::new(Records::new(session, stream, pool)));
        Self::new(Wire::Socket(Socket { fd, receiving: false, ended: false, records }))
    }

    fn lanes(&mut self) -> Option<&mut Lanes> {
        match &mut self.wire {
            Wire::Socket(_) => None,
            Wire::Lanes(lanes) => Some(lanes),
        }
    }

    /// Bytes that the kernel does not have yet.
    fn waiting(&self) -> usize {
        let wire = match &self.wire {
            Wire::Socket(socket) => socket.records.as_ref().map_or(0, |records| records.unsent()),
            Wire::Lanes(lanes) => lanes.waiting(),
        };
        self.outbound.waiting() + wire
    }

    fn ended(&self) -> bool {
        match &self.wire {
            Wire::Socket(socket) => socket.ended,
            Wire::Lanes(lanes) => lanes.ended(None),
        }
    }

    /// Since when a socket takes nothing although it should.
    fn blocked_since(&self) -> Option<Time> {
        match &self.wire {
            Wire::Socket(_) => self.outbound.stalled_since,
            Wire::Lanes(lanes) => lanes.blocked_since(),
        }
    }

    fn next_send(&mut self, now: Time) -> Option<(Option<LinkId>, Op)> {
        let socket = match &mut self.wire {
            Wire::Socket(socket) => socket,
            Wire::Lanes(lanes) => {
                return lanes.next_send(&mut self.outbound, now).map(|(path, op)| (Some(path), op));
            }
        };
        if self.outbound.sending > 0
            || socket.ended
            || socket.records.is_none() && self.outbound.waiting() == 0
        {
            return None;
        }
        let chunks = socket.take_chunks(&mut self.outbound);
        if chunks.is_empty() {
            return None;
        }
        self.outbound.stalled_since = Some(now);
        Some((None, Op::send(Fd::clone(&socket.fd), chunks)))
    }

    fn sent(&mut self, path: LinkId, chunks: Vec<Bytes>, result: std::io::Result<u32>) -> bool {
        let socket = match &mut self.wire {
            Wire::Socket(socket) => socket,
            Wire::Lanes(lanes) => return lanes.sent(path, chunks, result),
        };
        match result {
            Ok(count) => {
                socket.sent(&mut self.outbound, chunks, count as usize);
                self.outbound.stalled_since = None;
                true
            }
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {
                socket.sent(&mut self.outbound, chunks, 0);
                true
            }
            Err(_) => {
                self.outbound.sending = 0;
                socket.ended = true;
                false
            }
        }
    }

    fn next_receive(&mut self) -> Option<(Option<LinkId>, Op)> {
        let socket = match &mut self.wire {
            Wire::Socket(socket) => socket,
            Wire::Lanes(lanes) => return lanes.next_receive().map(|(path, op)| (Some(path), op)),
        };
        if socket.receiving || socket.ended {
            return None;
        }
        let (buf, all) = match &mut socket.records {
            None => self.inbound.take_buffer()?,
            Some(records) => (records.take_buffer()?, false),
        };
        socket.receiving = true;
        Some((None, Op::Recv { fd: Fd::clone(&socket.fd), buf, all }))
    }

    /// A receive on the only socket has ended. `false`: the stream ended or broke.
    fn received(&mut self, buf: AlignedBuf, start: usize, result: std::io::Result<u32>) -> bool {
        let Wire::Socket(socket) = &mut self.wire else { return false };
        socket.receiving = false;
        let (count, good) = match result {
            Ok(0) => (0, false),
            Ok(count) => (count as usize, true),
            Err(e) => (0, matches!(e.kind(), std::io::ErrorKind::Interrupted)),
        };
        match &mut socket.records {
            None => self.inbound.give_buffer(buf, start, count),
            Some(records) => records.give_buffer(buf, start, count),
        }
        socket.ended |= !good;
        good
    }

    /// Brings more of the stream to where its packets are looked for. `false`: more has to arrive first.
    fn open(&mut self) -> Result<bool, Broken> {
        Ok(match &mut self.wire {
            Wire::Socket(Socket { records: Some(records), .. }) => records.open(&mut self.inbound)?,
            Wire::Socket(_) => false,
            Wire::Lanes(lanes) => lanes.open(&mut self.inbound)?,
        })
    }

    /// Forgets what arrived and was not delivered.
    fn discard(&mut self) {
        match &mut self.wire {
            Wire::Socket(socket) if socket.receiving => return,
            Wire::Socket(socket) => socket.records.iter_mut().for_each(|records| records.discard()),
            Wire::Lanes(lanes) => lanes.discard(),
        }
        self.inbound.partial = None;
        (self.inbound.start, self.inbound.end) = (0, 0);
    }

    /// Does something with each socket.
    fn each(&self, act: impl Fn(&Fd)) {
        match &self.wire {
            Wire::Socket(socket) => act(&socket.fd),
            Wire::Lanes(lanes) => lanes.each(act, None),
        }
    }
}

/// A path of a link that several carry.
#[derive(Debug)]
struct Way {
    id: LinkId,
    path: Path,
    /// Since when only one of its sockets has ended, or those of all paths have, and something is still missing.
    halved_since: Option<Time>,
    /// The peer was told that nothing more will come here.
    finished: bool,
}

/// Both streams to one peer.
#[derive(Debug)]
pub struct Link {
    /// Node id of the peer.
    pub peer: u8,
    data: StreamIo,
    control: StreamIo,
    rx: DecodeCtx,
    tx: DecodeCtx,
    /// Set when the core gave the link up: what is queued is still sent until then, nothing is delivered.
    pub closing: Option<Time>,
    /// Set when the control stream ended or a send failed: until then, what the peer sent before is still delivered.
    pub control_gone: Option<Time>,
    /// The core takes no data of this peer for the moment.
    pub paused: bool,
    /// The peer was told that nothing more will come.
    pub finished: bool,
    /// With `tls yes`: nothing has come on the data stream yet. Until then a kernel does not look at the control stream, and
    /// may miss what came there.
    silent: bool,
    /// The paths, if several can carry it.
    ways: Vec<Way>,
    /// When to see whether the peer confirms what is on its way on each of them.
    listen_at: Option<Time>,
    pool: BufferPool,
}

impl Link {
    /// A link over two connected sockets, perhaps encrypted.
    pub fn new(peer: u8, data: Fd, control: Fd, sessions: Option<Sessions>, pool: BufferPool) -> Self {
        let silent = sessions.is_some();
        let (of_data, of_control) = sessions.map(|s| (s.data, s.control)).unzip();
        crate::sys::tune_link(data.as_fd(), true);
        crate::sys::tune_link(control.as_fd(), false);
        let data = StreamIo::alone(data, Stream::Data, of_data, &pool);
        let control = StreamIo::alone(control, Stream::Control, of_control, &pool);
        Self { silent, ..Self::over(peer, data, control, pool) }
    }

    /// A link that all paths carry. They join it one by one.
    pub fn balanced(peer: u8, pool: &BufferPool) -> Self {
        let lanes = |stream| StreamIo::new(Wire::Lanes(Lanes::new(stream, pool.clone())));
        Self::over(peer, lanes(Stream::Data), lanes(Stream::Control), pool.clone())
    }

    fn over(peer: u8, data: StreamIo, control: StreamIo, pool: BufferPool) -> Self {
        Self {
            peer,
            data,
            control,
            rx: DecodeCtx::initial(),
            tx: DecodeCtx::initial(),
            closing: None,
            control_gone: None,
            paused: false,
            finished: false,
            silent: false,
            ways: Vec::new(),
            listen_at: None,
            pool,
        }
    }

    fn io(&mut self, stream: Stream) -> &mut StreamIo {
        match stream {
            Stream::Data => &mut self.data,
            Stream::Control => &mut self.control,
        }
    }

    /// Changes the parameters of one direction for the packets that follow.
    pub fn set_codec(&mut self, receive: bool, ctx: DecodeCtx) {
        *(if receive { &mut self.rx } else { &mut self.tx }) = ctx;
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
        data: Bytes,
    ) -> Result<(), WireError> {
        let ctx = self.tx;
        let io = self.io(stream);
        let is_balanced = io.lanes().is_some();
        let out = &mut io.outbound;
        let begin = out.head.len();
        encode(packet, volume, &ctx, digest, data.len(), &mut out.head)?;
        if is_balanced {
            // Nothing else may be cut.
            let data = if packet.cmd().tail() == Tail::Block { &[][..] } else { &data };
            out.head.extend_from_slice(data);
            out.seal_whole(begin);
        }
        if !data.is_empty() && (!is_balanced || packet.cmd().tail() == Tail::Block) {
            out.seal();
            out.queued += data.len();
            out.queue.push_back(data);
        }
        Ok(())
    }

    /// The send to start now, if one is due and none is running, and the path that it belongs to.
    pub fn next_send(&mut self, stream: Stream, now: Time) -> Option<(Option<LinkId>, Op)> {
        if self.silent && stream == Stream::Control {
            return None;
        }
        let next = self.io(stream).next_send(now)?;
        if next.0.is_some() {
            self.listen_at.get_or_insert(now + LISTEN_INTERVAL);
        }
        Some(next)
    }

    /// A send completed on a path, or on the link itself. `false`: the stream is broken.
    pub fn sent(&mut self, path: LinkId, stream: Stream, op: Op, result: std::io::Result<u32>) -> bool {
        let Op::Send { message, .. } = op else { return false };
        self.io(stream).sent(path, message.chunks, result)
    }

    /// The receive to start now, if a socket is not read and its stream goes on, and the path that it belongs to.
    pub fn next_receive(&mut self, stream: Stream) -> Option<(Option<LinkId>, Op)> {
        self.io(stream).next_receive()
    }

    /// A receive completed on a path, or on the link itself. `false`: the stream ended or broke.
    pub fn received(&mut self, path: LinkId, stream: Stream, op: Op, result: std::io::Result<u32>) -> bool {
        let Op::Recv { buf: Buf::Aligned { buf, start }, .. } = op else { return false };
        let (io, other) = match stream {
            Stream::Data => (&mut self.data, &mut self.control),
            Stream::Control => (&mut self.control, &mut self.data),
        };
        match (&mut io.wire, &mut other.wire) {
            (Wire::Lanes(lanes), Wire::Lanes(other)) => match lanes.received(path, buf, result) {
                Got::Good => true,
                Got::Silence => other.end_unused(path),
                Got::Loss => false,
            },
            _ => io.received(buf, start, result),
        }
    }

    /// Forgets what arrived and was not delivered.
    pub fn discard(&mut self) {
        self.data.discard();
        self.control.discard();
    }

    /// Whether a stream will not deliver any more bytes.
    pub fn ended(&self, stream: Stream) -> bool {
        match stream {
            Stream::Data => self.data.ended(),
            Stream::Control => self.control.ended(),
        }
    }

    /// The next packet of a stream.
    ///
    /// # Errors
    /// Bytes that are no acceptable packet; the link has to end.
    pub fn next_packet(&mut self, stream: Stream) -> Result<Option<Received>, Broken> {
        if self.closing.is_some() {
            return Ok(None);
        }
        let (ctx, pool) = (self.rx, self.pool.clone());
        let io = self.io(stream);
        loop {
            let next = io.inbound.next(stream, &ctx, &pool);
            // An alert is shorter than a packet.
            let is_plain = matches!(&io.wire, Wire::Socket(socket) if socket.records.is_none());
            if !matches!(next, Ok(Some(_))) && is_plain && io.inbound.is_tls() {
                return Err(Broken::Encrypted);
            }
            let next = next?;
            if next.is_some() || !io.open()? {
                return Ok(next);
            }
        }
    }

    /// Whether this is the first packet of a peer. `true` once at most, and never without TLS.
    pub fn breaks_silence(&mut self, stream: Stream) -> bool {
        stream == Stream::Data && std::mem::take(&mut self.silent)
    }

    /// Whether so much waits to be sent that front ends should wait.
    pub fn is_congested(&self) -> bool {
        self.data.waiting() > SEND_QUEUE_SOFT
    }

    /// Whether everything queued was handed to the kernel.
    pub fn is_flushed(&self) -> bool {
        (self.data.waiting() == 0 || self.data.ended())
            && (self.control.waiting() == 0 || self.control.ended() || self.silent)
    }

    /// When a send has been blocked for too long: `timeout` on the control stream, `timeout` times
    /// `ko-count` on the data stream (`spec/wire-protocol.md` §2.7).
    pub fn send_deadline(&self, timeout: Duration, ko_count: u32) -> Option<Time> {
        let of = |io: &StreamIo, limit: Duration| io.blocked_since().map(|t| t + limit);
        let data = if ko_count == 0 { None } else { of(&self.data, timeout * ko_count) };
        [data, of(&self.control, timeout)].into_iter().flatten().min()
    }

    /// Tells the peer that nothing more will come.
    pub fn finish_sending(&self) {
        self.each(|fd| crate::sys::shutdown_write(fd.as_fd()));
    }

    /// Ends both streams; operations in flight complete.
    pub fn abort(&self) {
        if self.is_balanced() && self.closing.is_none() {
            // The peer must not take this for the end of one path.
            self.each(|fd| crate::sys::reset(fd.as_fd()));
        } else {
            self.each(|fd| crate::sys::shutdown(fd.as_fd()));
        }
    }

    fn each(&self, act: impl Fn(&Fd) + Copy) {
        self.data.each(act);
        self.control.each(act);
    }

    /// Whether several paths can carry it.
    pub fn is_balanced(&self) -> bool {
        matches!(self.data.wire, Wire::Lanes(_))
    }

    /// Both sockets of another path are there.
    pub fn join(&mut self, id: LinkId, path: Path, data: Fd, control: Fd, ping_int: Duration) {
        for (io, fd) in [(&mut self.data, data), (&mut self.control, control)] {
            crate::sys::tune_path(fd.as_fd(), ping_int);
            if let Some(lanes) = io.lanes() {
                lanes.add(id, fd);
            }
        }
        self.ways.push(Way { id, path, halved_since: None, finished: false });
    }

    /// The paths that carry it, if several can.
    pub fn paths(&self) -> impl Iterator<Item = Path> {
        self.ways.iter().filter(|way| !way.finished).map(|way| way.path)
    }

    /// Whether these addresses carry it, or did and are not closed yet.
    pub fn is_on(&self, path: Path) -> bool {
        self.ways.iter().any(|way| way.path == path)
    }

    /// Whether it has this path.
    pub fn has(&self, id: LinkId) -> bool {
        self.ways.iter().any(|way| way.id == id)
    }

    /// Paths that have come to their end leave the link, and those that are not `wanted` are brought to it. `false`: the link
    /// cannot go on.
    pub fn settle(&mut self, now: Time, wanted: &[Path]) -> bool {
        let (Some(data), Some(control)) = (self.data.lanes(), self.control.lanes()) else { return true };
        let mut is_whole = true;
        let is_over = data.ended(None) && control.ended(None);
        self.ways.retain_mut(|way| {
            let id = way.id;
            let ended = [data.ended(Some(id)), control.ended(Some(id))];
            if ended != [false; 2] || !wanted.contains(&way.path) {
                data.leave(id);
                control.leave(id);
                if !way.finished && data.is_flushed(id) && control.is_flushed(id) {
                    way.finished = true;
                    data.each(|fd| crate::sys::shutdown_write(fd.as_fd()), Some(id));
                    control.each(|fd| crate::sys::shutdown_write(fd.as_fd()), Some(id));
                }
            }
            if ended[0] != ended[1] || is_over {
                way.halved_since.get_or_insert(now);
                self.listen_at.get_or_insert(now + LISTEN_INTERVAL);
            }
            if ended != [true; 2] {
                return true;
            }
            let ends = [data.end_of(id), control.end_of(id)];
            is_whole &= !ends.contains(&End::Lossy);
            let stays = ends != [End::Clean; 2];
            if !stays {
                data.remove(id);
                control.remove(id);
            }
            stays
        });
        is_whole && !self.ways.is_empty()
    }

    /// When to call [`Self::listen`]. A link that is given up has its own end.
    pub fn listen_at(&self) -> Option<Time> {
        self.listen_at.filter(|_| self.closing.is_none())
    }

    /// Names a path that is of no use any more although its sockets do not say so: the peer has confirmed nothing for
    /// `limit`, or the rest of what it began does not come for so long.
    pub fn listen(&mut self, now: Time, limit: Duration) -> Option<Path> {
        let mut again = false;
        let mut silent = None;
        for io in [&mut self.data, &mut self.control] {
            match io.lanes().map(|lanes| lanes.listen(now, limit)) {
                Some(Ok(more)) => again |= more,
                Some(Err(path)) => silent = Some(path),
                None => {}
            }
        }
        let halves = self.ways.iter().filter_map(|way| Some((way.id, way.halved_since?)));
        for (id, since) in halves {
            again = true;
            if now.since(since) >= limit {
                silent = Some(id);
            }
        }
        self.listen_at = again.then_some(now + LISTEN_INTERVAL);
        self.ways.iter().find(|way| Some(way.id) == silent).map(|way| way.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_wire::{Data, DpFlags};

    fn ctx() -> DecodeCtx {
        DecodeCtx { apv: 124, ..DecodeCtx::initial() }
    }

    fn stream_of(sizes: &[usize]) -> Vec<u8> {
        let mut out = Vec::new();
        for (n, size) in sizes.iter().enumerate() {
            let mut head = BytesMut::new();
            let packet = if *size == 0 {
                Packet::Ping
            } else {
                Packet::Data(Data { sector: n as u64, block_id: 1, seq_num: 1, dp_flags: DpFlags::empty() })
            };
            encode(&packet, Some(0), &ctx(), &[], *size, &mut head).unwrap();
            out.extend_from_slice(&head);
            out.extend(std::iter::repeat_n(n as u8, *size));
        }
        out
    }

    #[test]
    fn packets_survive_any_cut_and_payloads_are_aligned() {
        let sizes = [4096, 512, 1 << 20, 65536, 4096];
        let bytes = stream_of(&sizes);
        let pool = BufferPool::new(1 << 20);
        for step in [1 << 20, 100_000, 4099, 700] {
            let mut inbound = Inbound::new();
            let (mut at, mut got) = (0, Vec::new());
            while at < bytes.len() || inbound.partial.is_some() {
                let Some((Buf::Aligned { mut buf, start }, _)) = inbound.take_buffer() else {
                    panic!("buffer")
                };
                let space = buf.get_mut(start..).unwrap();
                assert!(!space.is_empty(), "room for progress");
                let count = space.len().min(bytes.len() - at).min(step);
                space[..count].copy_from_slice(&bytes[at..at + count]);
                at += count;
                inbound.give_buffer(buf, start, count);
                while let Some(r) = inbound.next(Stream::Data, &ctx(), &pool).unwrap() {
                    assert_eq!(r.data.as_ptr() as usize % 4096, 0);
                    assert!(r.data.iter().all(|b| usize::from(*b) == got.len()));
                    got.push(r.data.len());
                }
            }
            assert_eq!(got, sizes, "step {step}");
        }
    }

    #[test]
    fn a_hostile_length_is_refused_from_the_header() {
        let pool = BufferPool::new(1 << 20);
        let mut inbound = Inbound::new();
        let Some((Buf::Aligned { mut buf, start }, _)) = inbound.take_buffer() else { panic!("buffer") };
        let header = [0x86, 0x20, 0xec, 0x20, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0, 0, 0, 0, 0];
        buf.get_mut(start..start + 16).unwrap().copy_from_slice(&header);
        inbound.give_buffer(buf, start, 16);
        assert!(inbound.next(Stream::Data, &ctx(), &pool).is_err());
        assert!(inbound.partial.is_none());
    }

    #[test]
    fn what_was_not_sent_is_sent_again_in_order() {
        let mut out = Outbound::default();
        for chunk in ["abc", "defg", "hi"] {
            out.queue.push_back(Bytes::from(chunk));
            out.queued += chunk.len();
        }
        let chunks = out.take_chunks(SEND_BYTES_MAX);
        assert_eq!((out.sending, out.queued), (9, 0));
        out.sent(chunks, 5);
        assert_eq!(out.queue.iter().map(|c| c.to_vec()).collect::<Vec<_>>().concat(), b"fghi");
        assert_eq!(out.waiting(), 4);
    }

    /// Nobody reads what the control stream would have said to a peer that never spoke.
    #[test]
    fn a_link_that_ends_does_not_wait_for_a_silent_peer() {
        let fd = || Fd::new(std::os::unix::net::UnixStream::pair().unwrap().0.into());
        let mut link = Link::new(1, fd(), fd(), None, BufferPool::new(1 << 20));
        link.silent = true;
        link.send(Stream::Control, None, &Packet::Ping, &[], Bytes::new()).unwrap();
        assert!(link.next_send(Stream::Control, Time(0)).is_none());
        assert!(link.is_flushed());
        assert!(link.breaks_silence(Stream::Data) && !link.is_flushed());
        assert!(link.next_send(Stream::Control, Time(0)).is_some());
    }

    /// A kernel reads everything but bulk data in one piece from one socket.
    #[test]
    fn balanced_paths_cut_only_between_packets_and_inside_bulk_data() {
        use std::io::Read;
        use std::net::{Ipv4Addr, TcpListener, TcpStream};
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let at = listener.local_addr().unwrap();
        let pair = || {
            let near = TcpStream::connect(at).unwrap();
            (Fd::new(near.into()), listener.accept().unwrap().0)
        };
        let mut link = Link::balanced(1, &BufferPool::new(1 << 20));
        link.set_codec(false, ctx());
        let mut far = Vec::new();
        for id in [10, 11] {
            let ((data, far_data), (control, far_control)) = (pair(), pair());
            far.push((far_data, far_control));
            link.join(id, Path { local: at, remote: at }, data, control, Duration::from_secs(10));
        }
        for size in [0, 512, 0, 4096, 99_840, 8192, 0, 0, 1 << 20, 512] {
            let packet = if size == 0 {
                Packet::Bitmap
            } else {
                Packet::Data(Data { sector: 0, block_id: 1, seq_num: 1, dp_flags: DpFlags::empty() })
            };
            let size = if size == 0 { 4080 } else { size };
            link.send(Stream::Data, Some(0), &packet, &[], Bytes::from(vec![7; size])).unwrap();
        }
        let reader = |(mut data, control): (TcpStream, TcpStream)| {
            std::thread::spawn(move || {
                let mut bytes = Vec::new();
                data.read_to_end(&mut bytes).unwrap();
                drop(control);
                bytes
            })
        };
        let readers: Vec<_> = far.into_iter().map(reader).collect();
        while link.data.waiting() > 0 {
            while let Some((path, mut op)) = link.next_send(Stream::Data, Time(0)) {
                let sent = op.send_now().unwrap_or(Ok(0)).unwrap();
                assert!(link.sent(path.unwrap(), Stream::Data, op, Ok(sent)));
            }
        }
        link.finish_sending();
        assert!(link.listen_at().is_some());
        link.closing = Some(Time(u64::MAX));
        assert_eq!(link.listen_at(), None, "what it says last has more time than that");
        let mut chunks = std::collections::BTreeMap::new();
        for reader in readers {
            let bytes = reader.join().unwrap();
            let mut rest = &bytes[..];
            while let Some((header, behind)) = rest.split_first_chunk::<8>() {
                let field = |at: usize| u32::from_be_bytes(header[at..at + 4].try_into().unwrap());
                let (chunk, behind) = behind.split_at(field(4) as usize);
                assert!(!chunk.is_empty() && chunks.insert(field(0), chunk.to_vec()).is_none());
                rest = behind;
            }
        }
        assert!(chunks.keys().copied().eq(1..=chunks.len() as u32), "{:?}", chunks.keys());
        let stream: Vec<u8> = chunks.values().flatten().copied().collect();
        let (mut at, mut bulk) = (0, Vec::new());
        while at < stream.len() {
            let head = head(&stream[at..], Stream::Data, &ctx()).unwrap().unwrap();
            let (begin, end) = (at + head.len, at + head.len + head.data_len);
            bulk.push(if matches!(head.packet, Packet::Data(_)) { begin..=end } else { end..=end });
            at = end;
        }
        let mut cut = 0;
        for chunk in chunks.values() {
            cut += chunk.len();
            assert!(bulk.iter().any(|allowed| allowed.contains(&cut)), "cut at {cut}");
        }
    }
}
