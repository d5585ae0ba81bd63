//! Connections and requests to other managers. A frame is a length of four bytes, then JSON.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::FuturesUnordered;
use palisade_api::{Code, Error, PORT};
use palisade_record::Record;
use palisade_record::epoch::Standing;
use palisade_record::node::Node;
use palisade_record::record::{Seen, Version};
use palisade_store::{Message, Transport};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsConnector;

use crate::directory::Directory;
use crate::identity::{self, Identity};

/// For a frame from a member, which may be a whole record.
pub const FRAME_BYTES_MAX: u32 = 256 << 20;
/// Long enough for two SYNs.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that has accepted the connection is up, but may be busy.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Each address of a node is tried this much later than the one before it.
const STAGGER: Duration = Duration::from_millis(100);
/// An older idle connection may have died unnoticed.
const REUSE_WITHIN: Duration = Duration::from_secs(5);

pub type Stream = tokio_rustls::client::TlsStream<TcpStream>;

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Has what the sender's record includes. Answer: [`Greeting`].
    Hello(Seen),
    Raft(Box<Message>),
    /// Checks that the sender may join, and that it can be reached. `Join` follows on the same connection.
    /// Answer: what the record includes.
    Introduce(Introduction),
    /// Merges the sender's record. Answer: its seat, and the image to start from.
    Join(Record),
    /// Has the leader add the nodes that have joined, and choose the voters.
    Rebalance,
    /// Turns the connection into a [session](crate::session).
    Session,
}

#[derive(Serialize, Deserialize)]
pub struct Introduction {
    pub name: String,
    pub port: u16,
    /// That of a join token. A member needs none.
    pub secret: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub enum Greeting {
    /// Without [`Standing::nodes`] if both records are equal, so that an idle group's traffic does not grow with the square of
    /// its size.
    Member(Standing),
    /// The sender was removed by this transaction.
    Removed { version: Version, is_awaited: bool },
}

pub struct Links {
    pub identity: Identity,
    pub directory: Directory,
    idle: Mutex<HashMap<String, Vec<(Instant, Stream)>>>,
}

impl Links {
    pub fn new(identity: Identity, directory: Directory) -> Self {
        Self { identity, directory, idle: Mutex::default() }
    }

    /// Connects to a node at its recorded address, by its name, or at one of `more`.
    pub async fn connect(&self, node: &Node, more: &[SocketAddr], limit: Duration) -> Result<Stream, Error> {
        let deadline = Instant::now() + limit;
        let at = |address: &SocketAddr| self.handshake(*address, node, deadline).boxed();
        let port = node.address.as_ref().or(more.first()).map_or(PORT, SocketAddr::port);
        let is_loopback = node.address.is_some_and(|address| address.ip().is_loopback());
        let by_name =
            (!is_loopback).then(|| self.handshake((node.name.as_str(), port), node, deadline).boxed());
        let attempts = node.address.iter().map(at).chain(by_name).chain(more.iter().map(at));
        let mut running = FuturesUnordered::new();
        for (attempt, rank) in attempts.zip(0_u32..) {
            running.push(
                sleep((STAGGER * rank).min(limit / 2))
                    .then(|()| attempt)
                    .map(move |result| (rank, result))
                    .boxed(),
            );
        }
        let mut reason = String::new();
        while let Some((rank, result)) = running.next().await {
            match result {
                Ok(stream) => return Ok(stream),
                Err(error) if rank == 0 => reason = error.to_string(),
                Err(_) => {}
            }
        }
        let reason = reason.split(" (os error").next().unwrap_or_default();
        Err(Code::Unavailable.with(format!("cannot connect to host {} port {port}: {reason}", node.name)))
    }

    async fn handshake(
        &self,
        address: impl ToSocketAddrs,
        node: &Node,
        deadline: Instant,
    ) -> io::Result<Stream> {
        let socket = timeout_at(deadline, TcpStream::connect(address)).await??;
        socket.set_nodelay(true)?;
        let handshake = TlsConnector::from(self.identity.configs().client)
            .connect(socket.peer_addr()?.ip().into(), socket);
        let stream = timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        if identity::peer_fingerprint(stream.get_ref().1).as_ref() != Some(&node.fingerprint) {
            return Err(io::Error::other("it has another identity, as after a reinstallation"));
        }
        Ok(stream)
    }

    /// Sends a request that is safe to repeat, on an idle connection if there is one.
    pub async fn request<T: DeserializeOwned>(
        &self,
        fingerprint: &str,
        request: &Request,
    ) -> Result<T, Error> {
        let node = self.directory.get(fingerprint).filter(|node| !node.is_removed);
        let node = node.ok_or_else(|| Code::Forbidden.with("not a member of the group"))?;
        let idle = self.idle().get_mut(fingerprint).and_then(Vec::pop);
        if let Some((_, mut stream)) = idle
            && let Ok(answer) = exchange(&mut stream, request).await
        {
            self.keep(fingerprint, stream);
            return Ok(serde_json::from_value(answer?)?);
        }
        let mut stream = self.connect(&node, &[], CONNECT_TIMEOUT).await?;
        let answer = exchange(&mut stream, request).await?;
        self.keep(fingerprint, stream);
        Ok(serde_json::from_value(answer?)?)
    }

    fn keep(&self, fingerprint: &str, stream: Stream) {
        self.idle().entry(fingerprint.to_owned()).or_default().push((Instant::now(), stream));
    }

    fn idle(&self) -> MutexGuard<'_, HashMap<String, Vec<(Instant, Stream)>>> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.values_mut().for_each(|streams| streams.retain(|(since, _)| since.elapsed() < REUSE_WITHIN));
        idle
    }
}

impl Transport for Links {
    fn call<'t>(&'t self, fingerprint: &'t str, message: Message) -> BoxFuture<'t, io::Result<Value>> {
        Box::pin(async move {
            self.request(fingerprint, &Request::Raft(Box::new(message))).await.map_err(io::Error::other)
        })
    }
}

/// Sends a request on this connection, and returns the answer.
pub async fn ask<T: DeserializeOwned>(
    stream: &mut Stream,
    request: &Request,
    limit: Duration,
) -> Result<T, Error> {
    match timeout(limit, exchange(stream, request)).await {
        Ok(Ok(answer)) => Ok(serde_json::from_value(answer?)?),
        _ => Err(Code::Unconfirmed.with("the other manager stopped responding")),
    }
}

async fn exchange(stream: &mut Stream, request: &Request) -> io::Result<Result<Value, Error>> {
    write_frame(stream, request).await?;
    read_frame(stream, FRAME_BYTES_MAX).await
}

pub async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), value: &impl Serialize) -> io::Result<()> {
    let body = serde_json::to_vec(value)?;
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), &body[..]].concat()).await?;
    stream.flush().await
}

pub async fn read_frame<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: u32,
) -> io::Result<T> {
    let length = stream.read_u32().await?;
    if length > bytes_max {
        return Err(io::Error::other("the message is too large"));
    }
    let mut body = Vec::new();
    stream.take(length.into()).read_to_end(&mut body).await?;
    Ok(serde_json::from_slice(&body)?)
}
