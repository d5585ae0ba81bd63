//! While its state does not change, the engine shows it in a file. Clients that ask many engines read the files and wake
//! nobody (`lib/control/src/at_rest.rs`).
//!
//! Signs of life, which peers exchange every few seconds, leave the file as it is: with hundreds of engines, to make it
//! anew after each would cost more than all else that they do at rest.

use crate::core_api::{Output, Stream, Time};
use crate::engine::{Engine, Token};
use palisade_control::{ResourceStatus, SHOWN_MAX, StateAtRest};
use palisade_wire::Packet;
use std::io;
use std::time::Duration;

/// How long nothing has to happen before the file is written. Without this wait an engine at work would write and
/// remove a file for every request.
const IDLE_DELAY: Duration = Duration::from_millis(100);
/// The shortest time between two writes. A start or a failover pauses often, in all engines at once.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// A file is renewed after this part of the time for which it counts, if the engine is awake then: peers wake it every ten
/// seconds.
const AWAKE: u32 = 5;
/// The same if it has to wake for that.
const ASLEEP: u32 = 2;

/// The state published in the state file, and when to write it next.
#[derive(Default)]
pub(crate) struct StateFile {
    shown: Option<(StateAtRest, ResourceStatus)>,
    /// When the file was written or renewed.
    since: Time,
    /// When to write or renew the file: readers ignore an old one.
    next: Option<Time>,
}

impl StateFile {
    /// When to call [`Engine::rests`], if nothing happens until then.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next
    }

    /// Something happens: removes the file before the state changes.
    pub(crate) fn ends(&mut self) {
        self.shown = None;
    }

    /// The engine carries something out that it wants.
    pub(crate) fn sees(&mut self, output: &Output) {
        let alive = matches!(
            output,
            Output::Send { packet: Packet::Ping | Packet::PingAck, stream: Stream::Control, .. }
        );
        if !alive {
            self.ends();
        }
    }

    /// An operation has completed.
    pub(crate) fn woken_by(&mut self, token: &Token) {
        if !matches!(token, Token::Receive(_, Stream::Control)) {
            self.ends();
        }
    }
}

impl Engine {
    /// Everything that came is dealt with. What follows from it has not left this process yet.
    pub(crate) fn rest_begins(&mut self) {
        let now = self.now();
        let kept =
            self.control.rest.shown.take().filter(|(_, status)| {
                !self.status_changed && self.resource_status().as_ref() == Some(status)
            });
        self.control.rest.shown = kept;
        if self.control.rest.shown.is_none() {
            self.control.rest.next = Some((now + IDLE_DELAY).max(self.control.rest.since + WRITE_INTERVAL));
        } else if now.since(self.control.rest.since) >= SHOWN_MAX / AWAKE {
            self.show_state(now);
        }
    }

    /// Writes or renews the file if it is time. Called when the loop woke up and nothing had happened.
    pub(crate) fn rests(&mut self) {
        let now = self.now();
        if self.control.rest.next.is_some_and(|next| next <= now) {
            self.show_state(now);
        }
    }

    fn show_state(&mut self, now: Time) {
        (self.control.rest.since, self.control.rest.next) = (now, Some(now + SHOWN_MAX / ASLEEP));
        if self.control.rest.shown.as_ref().is_some_and(|(file, _)| file.renew().is_ok()) {
            // It has lasted for seconds, so nobody is waiting for payload memory.
            self.pool.release();
            return;
        }
        if let Err(e) = self.write_state() {
            tracing::debug!(
                "{}: cannot write the state file, so clients must connect to read the state: {e}",
                self.name
            );
        }
    }

    fn write_state(&mut self) -> io::Result<()> {
        // None before `new-resource`.
        if let Some(status) = self.resource_status() {
            // First drops the old one, which removes the file: later it would remove the new file.
            self.control.rest.ends();
            let file = StateAtRest::show(&self.control.path, &status)?;
            self.control.rest.shown = Some((file, status));
        }
        Ok(())
    }
}
