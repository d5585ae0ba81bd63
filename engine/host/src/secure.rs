//! `tls yes`: both handshakes of a link at the same time (`spec/wire-protocol.md` §2.8). They begin when both sockets are
//! there and were checked.

use crate::options::Transport;
use crate::sockets::{self, NonBlocking};
use palisade_tls::{Failure, Handshake, Keys, Role, Session, Step};
use std::io::{ErrorKind, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// How long a failed handshake waits for the peer to hear why. A socket that is closed with unread bytes takes the alert
/// with it.
const ALERT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time until another attempt after a failure that may pass, as after any lost connection.
const PAUSE_SHORT: Duration = Duration::from_secs(1);

/// Which side of TLS a node is on a socket.
#[must_use]
pub fn role(accepted: bool) -> Role {
    if accepted { Role::Server } else { Role::Client }
}

/// When to try again. What somebody has to mend is not tried every second.
#[must_use]
pub fn pause(failure: &Failure, connect_int: Duration) -> Duration {
    if failure.is_passing { PAUSE_SHORT } else { connect_int.max(PAUSE_SHORT) }
}

/// What a node without TLS says when the peer begins with it.
#[must_use]
pub fn unexpected(peer: &str) -> Failure {
    Failure::lasting(format!(
        "{peer} uses TLS, but this node does not; set 'tls yes' on both nodes, then run 'drbdadm adjust' \
         on both"
    ))
}

/// Whether these bytes of a stream are no packet of DRBD, but a record of TLS: the begin of a handshake, or an alert.
#[must_use]
pub fn is_tls(bytes: &[u8]) -> bool {
    matches!(bytes, [21 | 22, 3, ..])
}

/// How long both handshakes may take. If the nodes' connects have crossed, the peer checks its sockets a second time, and
/// starts that much later.
#[must_use]
pub fn limit(transport: &Transport) -> Duration {
    transport.timeout + transport.check
}

/// What a node says when the handshakes take longer than their [`limit`].
#[must_use]
pub fn late(peer: &str, limit: Duration) -> Failure {
    let limit = limit.as_secs_f32();
    Failure::passing(format!("the TLS handshake with {peer} timed out after {limit} s (option 'timeout')"))
}

/// A socket, and what this node is on it.
pub type End = (OwnedFd, Role);

#[derive(Debug)]
struct Half {
    fd: OwnedFd,
    handshake: Handshake,
    step: Step,
}

impl Half {
    fn new((fd, role): End, peer: &str, keys: &Keys) -> Result<Self, Failure> {
        Ok(Self { fd, handshake: Handshake::new(role, peer, keys)?, step: Step::Read })
    }

    fn go_on(&mut self) -> Result<bool, Failure> {
        if self.step != Step::Done {
            self.step = self.handshake.go_on(NonBlocking(self.fd.as_fd()))?;
        }
        Ok(self.step == Step::Done)
    }
}

/// The sessions of a link.
#[derive(Debug)]
pub struct Sessions {
    /// Data stream.
    pub data: Session,
    /// Control stream.
    pub control: Session,
}

/// The handshakes of a link.
#[derive(Debug)]
pub struct Handshakes {
    data: Half,
    control: Half,
}

impl Handshakes {
    /// Begins. `peer` is the name that the peer's certificate has to have.
    ///
    /// # Errors
    /// This node has no certificate that can be used.
    pub fn new(peer: &str, keys: &Keys, data: End, control: End) -> Result<Self, Failure> {
        Ok(Self { data: Half::new(data, peer, keys)?, control: Half::new(control, peer, keys)? })
    }

    /// Goes on as far as the sockets let it. `true`: both are done.
    ///
    /// # Errors
    /// One has failed.
    pub fn go_on(&mut self) -> Result<bool, Failure> {
        // Both say something before one of them fails.
        let (data, control) = (self.data.go_on(), self.control.go_on());
        Ok(data? && control?)
    }

    /// What both sides have agreed on.
    ///
    /// # Errors
    /// They are not done.
    pub fn finish(self) -> Result<(Sessions, [OwnedFd; 2]), Failure> {
        let (data, control) = (self.data, self.control);
        let sessions = Sessions {
            data: data.handshake.finish_on(data.fd.as_fd())?,
            control: control.handshake.finish_on(control.fd.as_fd())?,
        };
        Ok((sessions, [data.fd, control.fd]))
    }

    /// The sockets: data, then control.
    #[must_use]
    pub fn into_sockets(self) -> [OwnedFd; 2] {
        [self.data.fd, self.control.fd]
    }
}

/// Makes the handshakes of a link, and waits for the peer meanwhile. Both together have `limit`.
///
/// # Errors
/// There is no encrypted connection: why.
pub fn agree(peer: &str, keys: &Keys, data: End, control: End, limit: Duration) -> Result<Sessions, Failure> {
    let until = Instant::now() + limit;
    let mut both = Handshakes::new(peer, keys, data, control)?;
    loop {
        match both.go_on() {
            Ok(true) => return Ok(both.finish()?.0),
            Ok(false) => {}
            Err(failure) => {
                farewell(&both.into_sockets());
                return Err(failure);
            }
        }
        let halves = [&both.data, &both.control].into_iter().filter(|half| half.step != Step::Done);
        let wanted: Vec<_> = halves.map(|half| (half.fd.as_fd(), half.step == Step::Write)).collect();
        let waited = sockets::wait_for(&wanted, until.saturating_duration_since(Instant::now()));
        if waited.is_err() || Instant::now() >= until {
            return Err(late(peer, limit));
        }
    }
}

/// Lets the peer hear why: reads what it still sends until it has closed.
fn farewell(sockets: &[OwnedFd]) {
    let until = Instant::now() + ALERT_TIMEOUT;
    let mut open: Vec<&OwnedFd> = sockets.iter().collect();
    open.iter().for_each(|socket| sockets::shutdown_write(socket.as_fd()));
    while !open.is_empty() && Instant::now() < until {
        let wanted: Vec<_> = open.iter().map(|socket| (socket.as_fd(), false)).collect();
        if sockets::wait_for(&wanted, until.saturating_duration_since(Instant::now())).is_err() {
            return;
        }
        open.retain(|socket| match NonBlocking(socket.as_fd()).read(&mut [0; 4096]) {
            Ok(count) => count > 0,
            Err(e) => matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_peer_that_goes_on_sending_is_left_in_time() {
        let (near, mut far) = UnixStream::pair().unwrap();
        // The peer never stops by itself, so only the timeout lets the call return.
        let sender = std::thread::spawn(move || while far.write_all(&[0; 4096]).is_ok() {});
        farewell(&[near.into()]);
        sender.join().unwrap();
    }
}
