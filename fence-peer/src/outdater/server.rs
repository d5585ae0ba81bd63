//! Answering: listens, authenticates, has the work done, answers.
//!
//! Without the secret a client can only open connections: a few at a time, for some seconds each. Before it has proved
//! that it knows the secret, nothing is run or looked up for it, and nothing that it sends is logged in full.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use palisade_os::Deadline;
use tracing::{info, warn};

use super::config::Secret;
use super::frame::{Greeting, OutdateResult, Request, Response, cut};
use super::wire::{Wire, nonce};

/// How long a client may take for its question, from the greeting on. A question can be held back on its way for that
/// long at most.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Caps the timeout that a request asks for.
const WORK_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for sending the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections at a time.
const CONNECTIONS_MAX: usize = 64;
/// Connections at a time from one address.
const CONNECTIONS_PER_ADDRESS_MAX: usize = 8;
/// Pause after the system refused a connection (out of descriptors).
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Outdates the resource of that name within the deadline.
pub type Work = fn(&str, Deadline) -> Response;

/// One node's outdater.
#[derive(Debug)]
pub struct Server {
    /// The name it answers to.
    pub node: String,
    /// What its callers must know.
    pub secret: Secret,
    /// What it does for them.
    pub work: Work,
}

/// Open connections, by address.
type ConnectionCounts = Arc<Mutex<HashMap<IpAddr, usize>>>;

/// One connection that is counted, until dropped.
struct ConnectionPermit {
    present: ConnectionCounts,
    from: IpAddr,
}

impl ConnectionPermit {
    fn new(present: &ConnectionCounts, from: IpAddr) -> Option<Self> {
        let mut counts = present.lock().unwrap_or_else(PoisonError::into_inner);
        let all: usize = counts.values().sum();
        let mine = counts.entry(from).or_default();
        if all >= CONNECTIONS_MAX || *mine >= CONNECTIONS_PER_ADDRESS_MAX {
            return None;
        }
        *mine += 1;
        Some(Self { present: Arc::clone(present), from })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.present.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = counts.get_mut(&self.from) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.from);
            }
        }
    }
}

impl Server {
    /// Serves these listeners for ever.
    pub fn serve(self, listeners: Vec<TcpListener>) {
        let server = Arc::new(self);
        let present = ConnectionCounts::default();
        std::thread::scope(|scope| {
            for listener in listeners {
                let (server, present) = (&server, &present);
                scope.spawn(move || accept(server, &listener, present));
            }
        });
    }

    fn converse(&self, stream: TcpStream, from: SocketAddr) -> anyhow::Result<()> {
        let mut wire = Wire::new(stream, Deadline::after(REQUEST_TIMEOUT));
        let greeting = Greeting { nonce: nonce()? };
        // Counted from the greeting, which the client has not seen yet: so this node does not work for longer than the
        // client waits.
        let begun = Instant::now();
        wire.send(&greeting.encode())?;
        let question = Request::decode(&wire.receive()?, &self.secret.0, &greeting)?;
        let asked = Duration::from_millis(u64::from(question.left_ms)).min(WORK_TIMEOUT);
        let deadline = Deadline::after(asked.saturating_sub(begun.elapsed()));
        let answer = self.answer(&question, deadline);
        let resource = question.resource.escape_default();
        info!("{from} asked to outdate {resource}: {:?} {}", answer.found, answer.text);
        wire.until(Deadline::after(RESPONSE_TIMEOUT));
        wire.send(&answer.encode(&self.secret.0, &greeting, &question)?)
    }

    fn answer(&self, question: &Request, deadline: Deadline) -> Response {
        let failed = |text: String| Response { found: OutdateResult::Failed, text: cut(&text) };
        if !question.node.eq_ignore_ascii_case(&self.node) {
            return failed(format!(
                "this is node {}, but the request was for {}; check the peer addresses",
                self.node, question.node
            ));
        }
        if deadline.is_over() {
            return failed("the request timed out before it could be processed".to_owned());
        }
        let answer = (self.work)(&question.resource, deadline);
        Response { text: cut(&answer.text), ..answer }
    }
}

fn accept(server: &Arc<Server>, listener: &TcpListener, present: &ConnectionCounts) {
    loop {
        let (stream, from) = match listener.accept() {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!("Cannot accept a connection: {error}.");
                std::thread::sleep(ACCEPT_PAUSE);
                continue;
            }
        };
        let Some(counted) = ConnectionPermit::new(present, from.ip()) else {
            warn!("Rejected connection from {from}: too many concurrent connections.");
            continue;
        };
        let server = Arc::clone(server);
        let talk = move || {
            let _counted = counted;
            if let Err(error) = server.converse(stream, from) {
                warn!("Request from {from} failed: {error}.");
            }
        };
        if let Err(error) = std::thread::Builder::new().name("outdater".to_owned()).spawn(talk) {
            warn!("Rejected connection from {from}: cannot spawn a thread: {error}.");
        }
    }
}
