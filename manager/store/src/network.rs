//! The messages between stores.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::alias::{LogIdOf, SnapshotOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use palisade_record::Record;
use palisade_record::record::{Seen, Transaction};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use crate::{Image, Types};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// For a message that may be as large as the record.
const BULK_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const BULK_OBJECTS: usize = 32;

/// Carries messages to other nodes.
pub trait Transport: Send + Sync {
    /// Passes a message to [`Store::handle`](crate::Store::handle) on the node with this fingerprint, and returns the result.
    fn call<'t>(&'t self, fingerprint: &'t str, message: Message) -> BoxFuture<'t, io::Result<Value>>;
}

/// A request to another store.
#[derive(Serialize, Deserialize)]
pub struct Message {
    /// The Raft ID of the receiver. A node that has moved since must not answer for its old seat.
    pub(crate) to: u64,
    /// What the sender's record includes.
    pub(crate) seen: Seen,
    pub(crate) request: Request,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Append(AppendEntriesRequest<Types>),
    PreVote(VoteRequest<Types>),
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, Image),
    /// To the leader. Answer: a [`Seen`] with all that was committed before the request.
    Read,
    /// To the leader. Answer: as for `Read`.
    Write(Transaction),
}

/// The answer to [`Request::Append`]. openraft's own type cannot be serialised.
#[derive(Serialize, Deserialize)]
pub(crate) enum Appended {
    Matched(Option<LogIdOf<Types>>),
    Conflict(LogIdOf<Types>),
    HigherVote(VoteOf<Types>),
}

impl From<AppendResult<Types>> for Appended {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(last) => Self::Matched(last),
            Err(AppendError::Conflict { log_id, .. }) => Self::Conflict(log_id),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl Request {
    fn timeout(&self) -> Duration {
        let objects = |entry: &openraft::alias::EntryOf<Types>| match &entry.payload {
            openraft::EntryPayload::Normal(transaction) => transaction.writes.len(),
            _ => 0,
        };
        let count = match self {
            Self::Append(request) => request.entries.iter().map(objects).sum(),
            Self::Snapshot(_, image) => image.record.objects.len(),
            Self::Write(transaction) => transaction.writes.len(),
            _ => 0,
        };
        if count > BULK_OBJECTS { BULK_TIMEOUT } else { CALL_TIMEOUT }
    }
}

#[derive(Clone)]
pub(crate) struct Network {
    pub transport: Arc<dyn Transport>,
    pub record: watch::Receiver<Record>,
}

impl Network {
    pub fn peer(&self, id: u64, node: &BasicNode) -> Peer {
        Peer { network: self.clone(), id, fingerprint: node.addr.clone() }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, id: u64, node: &BasicNode) -> Peer {
        self.peer(id, node)
    }
}

pub(crate) struct Peer {
    network: Network,
    id: u64,
    fingerprint: String,
}

impl Peer {
    pub async fn send(&self, request: Request) -> io::Result<Value> {
        let (timeout, seen) = (request.timeout(), self.network.record.borrow().position.seen.clone());
        let call = self.network.transport.call(&self.fingerprint, Message { to: self.id, seen, request });
        tokio::time::timeout(timeout, call).await?
    }

    async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, Unreachable<Types>> {
        let answer = self.send(request).await.and_then(|answer| Ok(serde_json::from_value(answer)?));
        answer.map_err(|error| Unreachable::new(&error))
    }

    async fn ballot(
        &self,
        kind: fn(VoteRequest<Types>) -> Request,
        request: VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let own = request.vote.leader_id;
        let mut response: VoteResponse<Types> = self.call(kind(request)).await?;
        // A node that was restored from a backup can be refused with a later vote for itself. openraft 0.10.2 adopts that
        // vote but continues the campaign, and could then lead in a term that it has used before. A vote for another node ends it.
        let theirs = &mut response.vote.leader_id;
        if !response.vote_granted && theirs.node_id == own.node_id && theirs.term >= own.term {
            theirs.node_id = self.id;
        }
        Ok(response)
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Record;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(match self.call(Request::Append(request)).await? {
            Appended::Matched(last) => Ok(last),
            Appended::Conflict(log_id) => Err(AppendError::Conflict { log_id, hint: None }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ballot(Request::PreVote, request).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ballot(Request::Vote, request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Record>,
        cancelled: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let image = Image { applied: snapshot.meta, record: snapshot.snapshot };
        tokio::select! {
            answer = self.call(Request::Snapshot(vote, image)) => Ok(answer?),
            closed = cancelled => Err(closed.into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_INTERVAL)))
    }
}
