//! What the event loop hears from: each registered descriptor has a token, and each token one of these behind it.

use crate::votes::Votes;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use palisade_core::types::{NodeId, Time};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

/// Names a resource for as long as this process runs.
pub type VoterId = u32;

/// What became ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// A signal came.
    Signal,
    /// Somebody connects to an address of a resource.
    Listener(SocketAddr),
    /// Somebody who has not said yet which stream it is.
    Caller(u64),
    /// A socket to a peer.
    Peer(VoterId, NodeId),
    /// A client connects to the control socket.
    Control,
    /// A client of the control socket.
    Session(u64),
    /// The HTTP server asks for the metrics.
    Metrics,
    /// A write of the state file has ended.
    Votes,
}

/// All tokens in use. One that was given back is used again, so an event may come for what had the token before: whoever
/// gets an event looks at the socket, and does not trust the event.
#[derive(Debug, Default)]
pub struct Sources {
    known: Vec<Option<Source>>,
    free: Vec<usize>,
}

impl Sources {
    /// A token for a source.
    pub fn add(&mut self, source: Source) -> Token {
        let index = self.free.pop().unwrap_or(self.known.len());
        match self.known.get_mut(index) {
            Some(place) => *place = Some(source),
            None => self.known.push(Some(source)),
        }
        Token(index)
    }

    /// What has this token.
    pub fn get(&self, token: Token) -> Option<Source> {
        self.known.get(token.0).copied().flatten()
    }

    /// Gives a token back.
    pub fn remove(&mut self, token: Token) {
        if self.known.get_mut(token.0).and_then(Option::take).is_some() {
            self.free.push(token.0);
        }
    }
}

/// What a resource needs of the event loop.
pub struct Loop<'a> {
    pub registry: &'a Registry,
    pub sources: &'a mut Sources,
    pub votes: &'a mut Votes,
    pub now: Time,
}

impl Loop<'_> {
    /// Listens for readiness of a descriptor.
    ///
    /// # Errors
    /// The system cannot watch any more.
    pub fn watch(&mut self, fd: &impl AsRawFd, source: Source, interest: Interest) -> io::Result<Token> {
        let token = self.sources.add(source);
        let watched = self.registry.register(&mut SourceFd(&fd.as_raw_fd()), token, interest);
        watched.inspect_err(|_| self.sources.remove(token))?;
        Ok(token)
    }

    /// The end of that. The descriptor may go on living.
    pub fn forget(&mut self, fd: &impl AsRawFd, token: Token) {
        // It fails only for what is not watched.
        let _ = self.registry.deregister(&mut SourceFd(&fd.as_raw_fd()));
        self.sources.remove(token);
    }
}
