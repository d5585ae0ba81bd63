//! Clients of the control socket: bytes in, bytes out. What a request means is for [`crate::server`] to say.

use crate::sources::{Loop, Source, VoterId};
use mio::{Interest, Token};
use palisade_control::tiebreaker::{Answer, Request};
use palisade_control::{FrameDecoder, encode};
use palisade_core::types::Time;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Clients at a time.
const SESSIONS_MAX: usize = 64;
/// An answer is made piece by piece: the next one when less than this waits to be read.
const OUTPUT_LOW: usize = 64 << 10;
/// A client that does nothing for so long is cut off.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Session {
    socket: File,
    token: Token,
    decoder: FrameDecoder,
    output: Vec<u8>,
    /// Resources that are still to be shown.
    showing: VecDeque<VoterId>,
    /// Nothing more is read; over when the output is sent.
    ending: bool,
    until: Time,
}

/// All clients.
#[derive(Debug, Default)]
pub struct Sessions {
    open: BTreeMap<u64, Session>,
    next: u64,
}

impl Sessions {
    /// A client connected.
    pub fn begin(&mut self, socket: OwnedFd, io: &mut Loop<'_>) {
        if self.open.len() >= SESSIONS_MAX {
            tracing::warn!("rejected a client: too many connections (the limit is {SESSIONS_MAX})");
            return;
        }
        self.next += 1;
        let source = Source::Session(self.next);
        let Ok(token) = io.watch(&socket, source, Interest::READABLE | Interest::WRITABLE) else { return };
        let session = Session {
            socket: File::from(socket),
            token,
            decoder: FrameDecoder::new(),
            output: Vec::new(),
            showing: VecDeque::new(),
            ending: false,
            until: io.now + IDLE_TIMEOUT,
        };
        self.open.insert(self.next, session);
    }

    fn end(&mut self, id: u64, io: &mut Loop<'_>) {
        if let Some(session) = self.open.remove(&id) {
            io.forget(&session.socket, session.token);
        }
    }

    /// Bytes of a client; gives its wish once that is complete.
    pub fn hear(&mut self, id: u64, io: &mut Loop<'_>) -> Option<Request> {
        let session = self.open.get_mut(&id).filter(|session| !session.ending)?;
        let mut buffer = [0; 4096];
        loop {
            match session.socket.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => match session.heard(buffer.get(..count).unwrap_or_default()) {
                    Ok(None) => {}
                    Ok(Some(wish)) => {
                        session.ending = true;
                        session.until = io.now + IDLE_TIMEOUT;
                        return Some(wish);
                    }
                    Err(()) => break,
                },
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return None,
                Err(_) => break,
            }
        }
        self.end(id, io);
        None
    }

    /// Part of an answer on the control socket.
    pub fn answer(&mut self, id: u64, answer: &Answer) {
        let Some(session) = self.open.get_mut(&id) else { return };
        match encode(answer) {
            Ok(bytes) => session.output.extend_from_slice(&bytes),
            Err(e) => tracing::error!("cannot encode the response to a client: {e}"),
        }
    }

    /// These resources are shown, one after the other as the client reads.
    pub fn show(&mut self, id: u64, voters: impl Iterator<Item = VoterId>) {
        if let Some(session) = self.open.get_mut(&id) {
            session.showing = voters.collect();
        }
    }

    /// Sends what waits; gives the resource to show next, if the client has read enough.
    pub fn flush(&mut self, id: u64, io: &mut Loop<'_>) -> Option<VoterId> {
        let session = self.open.get_mut(&id)?;
        while !session.output.is_empty() {
            match session.socket.write(&session.output) {
                Ok(count) => {
                    session.output.drain(..count);
                    session.until = io.now + IDLE_TIMEOUT;
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                Err(_) => {
                    self.end(id, io);
                    return None;
                }
            }
        }
        if session.output.len() < OUTPUT_LOW
            && let Some(next) = session.showing.pop_front()
        {
            return Some(next);
        }
        if session.ending && session.output.is_empty() {
            self.end(id, io);
        }
        None
    }

    /// Whether resources are still to be shown to a client.
    pub fn is_showing(&self, id: u64) -> bool {
        self.open.get(&id).is_some_and(|session| !session.showing.is_empty())
    }

    /// When to call [`Self::turn`].
    pub fn deadline(&self) -> Option<Time> {
        self.open.values().map(|session| session.until).min()
    }

    /// Cuts off who does nothing.
    pub fn turn(&mut self, io: &mut Loop<'_>) {
        let late = self.open.iter().filter(|(_, session)| session.until <= io.now).map(|(id, _)| *id);
        for id in late.collect::<Vec<_>>() {
            self.end(id, io);
        }
    }
}

impl Session {
    fn heard(&mut self, bytes: &[u8]) -> Result<Option<Request>, ()> {
        self.decoder.push(bytes);
        let request = self.decoder.next_message();
        request.map_err(|e| tracing::warn!("disconnecting a client after an invalid request: {e}"))
    }
}
