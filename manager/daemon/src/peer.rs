//! Answers another manager. Membership is checked for every request, so a removal also ends open connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use palisade_api::{Code, Error};
use palisade_record::epoch::Seat;
use palisade_record::node::{self, Node};
use palisade_record::operation::{self, Operation};
use palisade_record::record::Seen;
use palisade_record::token::{self, Credential};
use palisade_record::{Record, change};
use palisade_store::Image;
use serde_json::{Value, to_value};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tracing::info;

use crate::group::{survey, votes};
use crate::link::{self, CONNECT_TIMEOUT, FRAME_BYTES_MAX, Greeting, Introduction, Request};
use crate::manager::{Manager, random_id};
use crate::{agree, identity, restored, session};

/// For a frame from a node that is neither a member nor invited.
const STRANGER_BYTES_MAX: u32 = 4096;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

struct Peer {
    manager: Arc<Manager>,
    fingerprint: String,
    local: SocketAddr,
    remote: SocketAddr,
    /// Set by a successful [`Request::Introduce`].
    introduced: Option<(Node, Option<Credential>)>,
}

pub async fn serve(
    manager: Arc<Manager>,
    mut stream: TlsStream<TcpStream>,
    fingerprint: String,
) -> io::Result<()> {
    let socket = stream.get_ref().0;
    let [local, remote] = [socket.local_addr()?, socket.peer_addr()?]
        .map(|at| SocketAddr::new(at.ip().to_canonical(), at.port()));
    let mut peer = Peer { manager, fingerprint, local, remote, introduced: None };
    loop {
        let bytes_max =
            if peer.is_member() || peer.introduced.is_some() { FRAME_BYTES_MAX } else { STRANGER_BYTES_MAX };
        let request = timeout(IDLE_TIMEOUT, link::read_frame(&mut stream, bytes_max)).await??;
        let is_session = matches!(request, Request::Session);
        let answer = peer.answer(request).await;
        timeout(IDLE_TIMEOUT, link::write_frame(&mut stream, &answer)).await??;
        if is_session && answer.is_ok() {
            let _active = peer.manager.activity.read().await;
            // This node forgets its group after its own removal. That must not end a command that adds it again.
            let is_allowed =
                || peer.manager.nodes().get(&peer.fingerprint).is_none_or(|node| !node.is_removed);
            return session::serve(stream, remote, local, is_allowed).await;
        }
    }
}

pub fn credential(secret: &str) -> Credential {
    Credential { digest: identity::digest(secret.as_bytes()), now: palisade_os::clock::unix_seconds() }
}

impl Peer {
    fn is_member(&self) -> bool {
        self.manager.is_member(&self.fingerprint)
    }

    fn refusal(&self) -> Error {
        Code::Forbidden.with(format!("this node is not a member of the group of {}", self.manager.name))
    }

    async fn answer(&mut self, request: Request) -> Result<Value, Error> {
        Ok(match request {
            Request::Hello(seen) => to_value(self.greeting(&seen).ok_or_else(|| self.refusal())?)?,
            Request::Introduce(introduction) => to_value(self.introduce(introduction).await?)?,
            Request::Join(record) => to_value(self.admit(&record).await?)?,
            _ if !self.is_member() => return Err(self.refusal()),
            Request::Raft(message) => self.manager.store()?.handle(*message).await?,
            Request::Rebalance => {
                self.manager
                    .nodes()
                    .get(&self.fingerprint)
                    .iter()
                    .for_each(|node| survey::note(&self.manager, node, None));
                votes::rebalance(&self.manager).await;
                Value::Null
            }
            Request::Session => Value::Null,
        })
    }

    fn greeting(&self, seen: &Seen) -> Option<Greeting> {
        if self.is_member() {
            return Some(Greeting::Member(self.manager.standing_for(Some(seen))));
        }
        let record = self.manager.record.borrow();
        let node = record.get::<Node>(&self.fingerprint).filter(|node| node.is_removed)?;
        // It cannot open a session to fetch its changes, so they have to be brought to it.
        let (manager, name) = (Arc::clone(&self.manager), node.name.clone());
        tokio::spawn(async move {
            agree::commit_if_changed(&manager, |draft| change::recall(draft, &name)).await
        });
        Some(Greeting::Removed {
            version: record.version::<Node>(&self.fingerprint)?,
            is_awaited: node::is_awaited(&record, &node),
        })
    }

    async fn introduce(&mut self, Introduction { name, port, secret }: Introduction) -> Result<Seen, Error> {
        let (manager, token) = (&self.manager, secret.as_deref().map(credential));
        // A member whose join was interrupted has used up its token.
        let checked = token
            .map(|token| token::check_invitation(&manager.record.borrow(), &token, &name).map(|()| token));
        let token = match checked {
            Some(Ok(token)) => Some(token),
            _ if self.is_member() => None,
            Some(Err(refusal)) => return Err(refusal.into()),
            None => return Err(self.refusal()),
        };
        let address = Some(SocketAddr::new(self.remote.ip(), port));
        let node = Node { fingerprint: self.fingerprint.clone(), name, address, ..Node::default() };
        // Raft needs both directions.
        let back = manager.links.connect(&node, &[], CONNECT_TIMEOUT).await;
        let back = back.map_err(|why| {
            why.code.with(format!("{} {why}; is a firewall blocking that port?", manager.name))
        })?;
        agree::writable(manager).await?;
        // The copy has to include any suspensions. A member cannot wait for more: it may bring what this node lacks.
        match token {
            Some(_) => restored::check_tokens(manager).await?,
            None => drop(restored::settle_tokens(manager).await?),
        }
        self.introduced = Some((Node { address: back.get_ref().0.peer_addr().ok(), ..node }, token));
        Ok(manager.record.borrow().position.seen.clone())
    }

    async fn admit(&mut self, theirs: &Record) -> Result<(Seat, Image), Error> {
        let (node, token) = self.introduced.take().ok_or_else(|| self.refusal())?;
        let manager = &self.manager;
        let store = agree::writable(manager).await?;
        let seat = Seat { epoch: store.seat.epoch, id: random_id()? };
        let node = Node { seat: Some(seat), ..node };
        let joined = Operation {
            node: node.name.clone(),
            ..manager.operation(&format!("token:{}", node.name), "manager join".to_owned())?
        };
        agree::commit(manager, |draft| {
            node::admit(draft, &node, theirs, token.as_ref())?;
            if token.is_some() {
                operation::begin(draft, &joined);
            }
            if let Some(own) =
                draft.record.get::<Node>(manager.fingerprint()).filter(|own| own.address.is_none())
            {
                draft.put(&Node { address: Some(self.local), ..own });
            }
            Ok(())
        })
        .await?;
        if manager.store()?.seat != store.seat {
            return Err(Code::Unavailable.with("the group has changed meanwhile; retry"));
        }
        info!("admitted {}", node.name);
        manager.report("nodes", manager.nodes().save());
        Ok((seat, store.image()?))
    }
}
