//! The file in which an engine keeps what it remembers for the next one (`lib/control/src/history.rs`).

use crate::core_api::{State, Time};
use crate::engine::{Engine, Token};
use crate::ring::Op;
use palisade_control::{History, Urgency, Verified};
use palisade_metadata::note::history_of;
use palisade_os::clock::unix_seconds;
use std::collections::BTreeMap;
use std::time::Duration;

/// At boot hundreds of engines find their peers, and have other things to do.
const LATER: Duration = Duration::from_secs(10);
/// Long enough to share one write with the promotion or the exit that follows the loss of a peer.
const SOON: Duration = Duration::from_secs(1);
/// How often the lag of an asynchronous replica is sampled, and stored. After a crash, its image seems older by that much.
const LAG_SAMPLED: Duration = Duration::from_secs(1);
const LAG_STORED: Duration = Duration::from_secs(30);

/// This engine's event history.
#[derive(Debug, Default)]
pub(crate) struct HistoryState {
    pub(crate) history: History,
    /// The ends of verifies that are remembered already, by peer and volume.
    verifies: BTreeMap<(i32, u16), Time>,
    /// What the file lacks, and when it is to have it.
    due: Option<(Urgency, Time)>,
    writing: bool,
    /// When the lags are sampled next.
    next_sample: Option<Time>,
}

impl HistoryState {
    /// What the last engine of a resource left. Without a file, or with one that cannot be read, nothing is remembered.
    pub(crate) fn of(resource: &str) -> Self {
        let history =
            History::read(&history_of(resource)).unwrap_or_default().after_a_restart(unix_seconds());
        Self { history, ..Self::default() }
    }

    /// Whether the file has everything.
    pub(crate) fn is_kept(&self) -> bool {
        self.due.is_none() && !self.writing
    }

    /// When to write the file, or to sample.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.due.filter(|_| !self.writing).map(|(_, at)| at).into_iter().chain(self.next_sample).min()
    }

    pub(crate) fn is_sample_due(&self, now: Time) -> bool {
        self.next_sample.is_some_and(|at| at <= now)
    }

    fn lacks(&mut self, urgency: Urgency, now: Time) {
        let at = match urgency {
            Urgency::None => return,
            Urgency::Later => now + LATER,
            Urgency::Soon => now + SOON,
            Urgency::Now => now,
        };
        self.due = Some(self.due.map_or((urgency, at), |due| (due.0.max(urgency), due.1.min(at))));
    }
}

impl Engine {
    /// Remembers what has changed; called once per turn, before anybody is told of it.
    pub(crate) fn history_continues(&mut self) {
        if !self.status_changed && self.past.due.is_none() {
            return;
        }
        if self.status_changed && !self.record.resumes {
            self.remember();
        }
        let (now, ends) = (self.now(), self.exit || self.successor.is_some());
        if self.status_changed && self.past.next_sample.is_none() {
            self.sample_lags(now);
        }
        if let Some((urgency, at)) = self.past.due
            && (at <= now || ends)
            && !self.past.writing
        {
            (self.past.due, self.past.writing) = (None, true);
            let (name, path, history) =
                (self.name.clone(), history_of(&self.name), self.past.history.clone());
            let written = Op::call(move || {
                if let Err(e) = history.write(&path, urgency >= Urgency::Soon) {
                    tracing::warn!("{name}: cannot write history file {}: {e}", path.display());
                }
                Ok(0)
            });
            self.ring.push(Token::HistoryWritten, written);
        }
    }

    /// Sees states that may not last until the end of the turn.
    pub(crate) fn history_sees(&mut self, states: &State) {
        if let Some(core) =
            self.core.as_ref().filter(|_| self.past.history.peers.values().any(|peer| peer.together))
        {
            let mut step = core.status_in(states);
            step.connections.retain(|connection| !core.is_restarting(connection.peer));
            let step = self.status_of(&step);
            self.past.history.note_failures(&step, unix_seconds());
        }
    }

    pub(crate) fn sample_lags(&mut self, now: Time) {
        let core = self.core.as_ref().filter(|core| core.has_sites() && !self.exit);
        self.past.next_sample = core.map(|_| now + LAG_SAMPLED);
        let Some(status) = core.map(|core| self.status_of(&core.status())) else { return };
        let urgency = self.past.history.note_lags(&status);
        self.past.lacks(urgency, now);
        self.past.due.get_or_insert((Urgency::Soon, now + LAG_STORED));
    }

    fn remember(&mut self) {
        let Some(core) = &self.core else { return };
        let (status, now) = (core.status(), unix_seconds());
        let urgency = self.past.history.pass(&self.status_of(&status), now);
        self.past.lacks(urgency, self.now());
        for connection in &status.connections {
            let id = i32::from(connection.peer.get());
            for device in &connection.peer_devices {
                let Some(end) = device.last_verify else { continue };
                if self.past.verifies.insert((id, device.vnr.0), end.at) == Some(end.at) {
                    continue;
                }
                let verified = Verified { at: now, complete: end.complete, differed: end.found * 4 };
                if let Some(peer) = self.past.history.peers.get_mut(&id) {
                    peer.verified.insert(device.vnr.0, verified);
                    self.past.lacks(Urgency::Now, self.now());
                }
            }
        }
    }

    pub(crate) fn history_written(&mut self) {
        self.past.writing = false;
    }
}
