//! Asking the outdater of a peer.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};

use palisade_os::Deadline;

use super::config::Secret;
use super::frame::{self, Greeting, OutdateResult, Request};
use super::wire::{Wire, nonce};
use crate::outdate_peer::verdict::{Answer, Definite};

/// Has the outdater at `to`, which must be that of host `node`, outdate `resource`.
pub fn ask(to: SocketAddr, node: &str, resource: &str, secret: &Secret, deadline: Deadline) -> Answer {
    // The connection gets half of the time. So a host that cannot be reached is told from one that is connected and
    // silent.
    let stream = match TcpStream::connect_timeout(&to, deadline.left().max(CONNECT_TIMEOUT_MIN) / 2) {
        Ok(stream) => stream,
        Err(error) => return not_connected(&error),
    };
    match converse(Wire::new(stream, deadline), node, resource, secret, deadline) {
        Ok(answer) => answer,
        Err(error) => Answer::Undecided(format!("no valid response from the outdater at {to}: {error}")),
    }
}

/// Least time for a connection. The system refuses a limit of zero.
const CONNECT_TIMEOUT_MIN: std::time::Duration = std::time::Duration::from_millis(2);

/// Tells a host that does not answer from one that refuses, and from a network that this node does not have.
fn not_connected(error: &std::io::Error) -> Answer {
    match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock | ErrorKind::HostUnreachable => {
            Answer::Unreachable(error.to_string())
        }
        ErrorKind::ConnectionRefused => Answer::Undecided(
            "connection refused: no outdater is listening; start palisade-outdater.service on the peer"
                .to_owned(),
        ),
        _ => Answer::Undecided(error.to_string()),
    }
}

fn converse(
    mut wire: Wire,
    node: &str,
    resource: &str,
    secret: &Secret,
    deadline: Deadline,
) -> anyhow::Result<Answer> {
    let greeting = Greeting::decode(&wire.receive()?)?;
    let question = Request {
        nonce: nonce()?,
        left_ms: u32::try_from(deadline.left().as_millis()).unwrap_or(u32::MAX),
        node: node.to_owned(),
        resource: resource.to_owned(),
    };
    wire.send(&question.encode(&secret.0, &greeting)?)?;
    let answer = frame::Response::decode(&wire.receive()?, &secret.0, &greeting, &question)?;
    Ok(match answer.found {
        OutdateResult::Outdated => Answer::Definite(Definite::Outdated),
        OutdateResult::Inconsistent => Answer::Definite(Definite::Inconsistent),
        OutdateResult::Primary => Answer::Definite(Definite::Primary),
        OutdateResult::Failed => Answer::Undecided(answer.text),
    })
}
