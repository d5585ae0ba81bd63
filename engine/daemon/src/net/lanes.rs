//! One stream of a link that all paths carry (`load-balance-paths`, `spec/wire-protocol.md` §2.10): a socket on each of them,
//! chunks in and out.
//!
//! What comes too early waits here for its turn, up to a limit for each path; then that path is not read. Whether the link
//! can do without a path is for [`super::link`] to say.

use super::link::{Inbound, LinkId, Outbound};
use crate::core_api::{Stream, Time};
use crate::ring::{Buf, Fd, Op, SEND_CHUNKS_MAX, unsent};
use bytes::Bytes;
use palisade_export::{AlignedBuf, BufferPool};
use palisade_wire::chunks::{ChunkError, Incoming, Outgoing, PathCursor};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::Duration;

/// Bytes that one path takes at once. Then the path with the least data in its queue may be another one.
const BATCH_BYTES: usize = 64 << 10;
/// Bytes asked from a data socket at once.
const DATA_LEN: usize = 256 << 10;
/// The same for a control socket, where packets are small.
const CONTROL_LEN: usize = 16 << 10;
/// Bytes of one path that wait for their turn.
const EARLY_BYTES_MAX: usize = 1 << 20;

/// The socket of one path.
#[derive(Debug)]
struct Lane {
    path: LinkId,
    fd: Fd,
    /// Begun chunks that the socket did not take whole.
    unsent: Vec<Bytes>,
    sending: usize,
    /// Since when the socket takes nothing although it should.
    blocked_since: Option<Time>,
    place: PathCursor,
    /// What came and was not taken by the stream.
    early: VecDeque<Bytes>,
    early_bytes: usize,
    receiving: bool,
    /// Nothing more comes from the peer.
    ended: bool,
    /// It gets no new chunks.
    leaving: bool,
    /// Since when the peer confirms nothing of what is on its way.
    silent_since: Option<Time>,
}

impl Lane {
    fn keep(&mut self, mut buf: AlignedBuf, count: usize) {
        // A large buffer with a few bytes in it would cost more than a copy.
        let bytes = if count < buf.len() / 2 {
            Bytes::copy_from_slice(buf.get(..count).unwrap_or_default())
        } else {
            buf.truncate(count);
            buf.freeze()
        };
        self.early_bytes += bytes.len();
        self.early.push_back(bytes);
    }

    /// Bytes that the kernel does not have yet.
    fn waiting(&self) -> usize {
        self.sending + self.unsent.iter().map(Bytes::len).sum::<usize>()
    }
}

/// What a receive has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Got {
    /// Bytes, or an orderly end.
    Good,
    /// Nothing is on its way, and the peer does not answer on this path.
    Silence,
    /// A part of the stream is lost.
    Loss,
}

/// How a path ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Chunks are still on their way, here or there.
    Going,
    /// Nothing is missing.
    Clean,
    /// A part of the stream is lost.
    Lossy,
}

/// The sockets of one stream.
#[derive(Debug)]
pub(super) struct Lanes {
    stream: Stream,
    lanes: Vec<Lane>,
    outgoing: Outgoing,
    incoming: Incoming,
    pool: BufferPool,
}

impl Lanes {
    pub fn new(stream: Stream, pool: BufferPool) -> Self {
        let (outgoing, incoming) = (Outgoing::default(), Incoming::default());
        Self { stream, lanes: Vec::new(), outgoing, incoming, pool }
    }

    pub fn add(&mut self, path: LinkId, fd: Fd) {
        self.lanes.push(Lane {
            path,
            fd,
            unsent: Vec::new(),
            sending: 0,
            blocked_since: None,
            place: PathCursor::default(),
            early: VecDeque::new(),
            early_bytes: 0,
            receiving: false,
            ended: false,
            leaving: false,
            silent_since: None,
        });
    }

    fn lane(&mut self, path: LinkId) -> Option<&mut Lane> {
        self.lanes.iter_mut().find(|lane| lane.path == path)
    }

    /// Closes the socket of a path, and forgets what is left of it.
    pub fn remove(&mut self, path: LinkId) {
        self.each(|fd| crate::sys::shutdown(fd.as_fd()), Some(path));
        self.lanes.retain(|lane| lane.path != path);
    }

    /// Does something with the socket of one path, or with all.
    pub fn each(&self, act: impl Fn(&Fd), path: Option<LinkId>) {
        self.lanes
            .iter()
            .filter(|lane| path.is_none_or(|path| lane.path == path))
            .for_each(|lane| act(&lane.fd));
    }

    /// The next send, if one is due: the rest of the last one on a path, or new chunks for the path that is to have them.
    pub fn next_send(&mut self, outbound: &mut Outbound, now: Time) -> Option<(LinkId, Op)> {
        let rest = self.lanes.iter().position(|lane| lane.sending == 0 && !lane.unsent.is_empty());
        let (at, chunks) = match rest {
            Some(at) => (at, std::mem::take(&mut self.lanes.get_mut(at)?.unsent)),
            None if outbound.waiting() == 0 => return None,
            None => (self.next_lane()?, self.cut(outbound)),
        };
        let lane = self.lanes.get_mut(at)?;
        lane.sending = chunks.iter().map(Bytes::len).sum();
        lane.blocked_since = Some(now);
        Some((lane.path, Op::send(Fd::clone(&lane.fd), chunks)))
    }

    /// Data go to the path with the least data in its queue, control packets to the first one.
    fn next_lane(&self) -> Option<usize> {
        let mut open = self.lanes.iter().enumerate().filter(|(_, lane)| !lane.leaving);
        let found = match self.stream {
            Stream::Control => open.next().filter(|(_, lane)| lane.sending == 0),
            Stream::Data => {
                let idle = open.filter(|(_, lane)| lane.sending == 0);
                idle.min_by_key(|(_, lane)| crate::sys::queued(lane.fd.as_fd()))
            }
        };
        found.map(|(at, _)| at)
    }

    fn cut(&mut self, outbound: &mut Outbound) -> Vec<Bytes> {
        let (mut chunks, mut room) = (Vec::new(), BATCH_BYTES);
        while room > 0 && chunks.len() + 2 <= SEND_CHUNKS_MAX {
            let cut = outbound.take_piece(|piece| self.outgoing.cut(piece, room));
            let Some([header, chunk]) = cut else { break };
            room = room.saturating_sub(chunk.len());
            chunks.extend([header, chunk]);
        }
        chunks
    }

    /// A send has ended. `false`: a part of the stream is lost.
    pub fn sent(&mut self, path: LinkId, chunks: Vec<Bytes>, result: io::Result<u32>) -> bool {
        let Some(lane) = self.lane(path) else { return true };
        lane.sending = 0;
        match result {
            Ok(count) => {
                lane.unsent = unsent(chunks, count as usize);
                lane.blocked_since = None;
            }
            Err(e) if e.kind() == ErrorKind::Interrupted => lane.unsent = chunks,
            Err(_) => return false,
        }
        true
    }

    /// The next receive, if a path is not read that should be.
    pub fn next_receive(&mut self) -> Option<(LinkId, Op)> {
        let is_due = |lane: &&mut Lane| !lane.receiving && !lane.ended && lane.early_bytes < EARLY_BYTES_MAX;
        let lane = self.lanes.iter_mut().find(is_due)?;
        lane.receiving = true;
        let buf = self.pool.alloc(if self.stream == Stream::Data { DATA_LEN } else { CONTROL_LEN });
        let buf = Buf::Aligned { buf, start: 0 };
        Some((lane.path, Op::Recv { fd: Fd::clone(&lane.fd), buf, all: false }))
    }

    /// A receive has ended.
    pub fn received(&mut self, path: LinkId, buf: AlignedBuf, result: io::Result<u32>) -> Got {
        let Some(lane) = self.lane(path) else { return Got::Good };
        lane.receiving = false;
        match result {
            Ok(0) => lane.ended = true,
            Ok(count) => lane.keep(buf, count as usize),
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) => {
                lane.ended = true;
                return if is_silence(&e) && lane.waiting() == 0 { Got::Silence } else { Got::Loss };
            }
        }
        Got::Good
    }

    /// Ends a path that does not answer on its other stream. `false`: something was on its way here.
    pub fn end_unused(&mut self, path: LinkId) -> bool {
        let Some(lane) = self.lane(path) else { return true };
        crate::sys::shutdown(lane.fd.as_fd());
        lane.waiting() == 0 && lane.silent_since.is_none()
    }

    /// Passes on what is next in the stream. `false`: more has to come first.
    pub fn open(&mut self, inbound: &mut Inbound) -> Result<bool, ChunkError> {
        for lane in &mut self.lanes {
            while let Some(front) = lane.early.front_mut() {
                let Some((Buf::Aligned { mut buf, start }, _)) = inbound.take_buffer() else {
                    return Ok(false);
                };
                let room = buf.get_mut(start..).unwrap_or_default();
                let taken = self.incoming.take(&mut lane.place, front, room.len());
                let count = taken.as_ref().map_or(0, |(_, due)| due.len());
                if let (Some(to), Ok((_, due))) = (room.get_mut(..count), &taken) {
                    to.copy_from_slice(due);
                }
                inbound.give_buffer(buf, start, count);
                let (done, _) = taken?;
                let _ = front.split_to(done);
                lane.early_bytes -= done;
                if front.is_empty() {
                    lane.early.pop_front();
                }
                if count > 0 {
                    return Ok(true);
                }
                if done == 0 {
                    break;
                }
            }
        }
        Ok(false)
    }

    /// Forgets what arrived and was not passed on.
    pub fn discard(&mut self) {
        for lane in &mut self.lanes {
            lane.early.clear();
            lane.early_bytes = 0;
        }
    }

    /// Whether the peer sends nothing more on a path, or on all.
    pub fn ended(&self, path: Option<LinkId>) -> bool {
        self.lanes.iter().filter(|lane| path.is_none_or(|path| lane.path == path)).all(|lane| lane.ended)
    }

    /// Gives a path no more chunks. Those that it has are still sent.
    pub fn leave(&mut self, path: LinkId) {
        if let Some(lane) = self.lane(path) {
            lane.leaving = true;
        }
    }

    /// Whether a path that leaves has nothing to send any more.
    pub fn is_flushed(&mut self, path: LinkId) -> bool {
        self.lane(path).is_none_or(|lane| lane.leaving && lane.waiting() == 0)
    }

    /// What becomes of a path on which nothing more comes.
    pub fn end_of(&mut self, path: LinkId) -> End {
        match self.lane(path) {
            Some(lane) if lane.place.is_cut_off(lane.early_bytes) => End::Lossy,
            Some(lane) if lane.early_bytes > 0 || lane.waiting() > 0 => End::Going,
            _ => End::Clean,
        }
    }

    /// Bytes that the kernel does not have yet.
    pub fn waiting(&self) -> usize {
        self.lanes.iter().map(Lane::waiting).sum()
    }

    /// Since when a path takes nothing.
    pub fn blocked_since(&self) -> Option<Time> {
        self.lanes.iter().filter_map(|lane| lane.blocked_since).min()
    }

    /// Looks at what is on its way. `Err` names a path on which the peer has confirmed nothing for `limit`; `Ok` says whether
    /// to look again.
    pub fn listen(&mut self, now: Time, limit: Duration) -> Result<bool, LinkId> {
        let mut again = false;
        for lane in &mut self.lanes {
            // It may have been silent for long because nobody asked.
            let since = crate::sys::unconfirmed(lane.fd.as_fd())
                .map(|ago| lane.silent_since.unwrap_or(now).max(now - ago));
            lane.silent_since = since;
            again |= since.is_some();
            if since.is_some_and(|since| now.since(since) >= limit) {
                return Err(lane.path);
            }
        }
        Ok(again)
    }
}

/// How the kernel tells that the other end does not answer.
fn is_silence(e: &io::Error) -> bool {
    matches!(e.kind(), ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)
}
