//! `tnf-drbd-fence.py`: fence-peer handler of two-node OpenShift clusters with fencing. The kernel calls it in
//! drbdadm's place, as `tnf-drbd-fence.py EVENT RESOURCE` (`spec/fence-peer.md` §12).
//!
//! It fences nobody: it waits for what the cluster does with the peer. Every event but `fence-peer` ends with 0. If
//! several resources lose the same peer, one instance finds the verdict and the others take it over.

use std::ops::ControlFlow::{self, Break, Continue};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use palisade_control::ResourceStatus;
use palisade_os::Deadline;
use palisade_os::lock::Lock;
use palisade_os::log::syslog::DAEMON;
use tracing::{info, warn};

mod config;
mod history;
mod intent;

use crate::call::Call;
use crate::host::Host;
use crate::outcome::Outcome;
use crate::peers::is_connected;
use config::Config;
use intent::Intent;

/// Name of the defaults file.
const DEFAULTS: &str = "tnf-drbd-fence";
/// Name of the file that instances share.
const LOCK_FILE: &str = "tnf-drbd-fence.lock";
/// Timeout of one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Events the kernel has; others are worth a line in the log.
const EVENTS: [&str; 14] = [
    "after-resync-target",
    "before-resync-source",
    "before-resync-target",
    "disconnected",
    "fence-peer",
    "initial-split-brain",
    "local-io-error",
    "out-of-sync",
    "pri-lost",
    "pri-lost-after-sb",
    "pri-on-incon-degr",
    "quorum-lost",
    "split-brain",
    "unfence-peer",
];

const HELP: &str = "Usage: tnf-drbd-fence.py EVENT RESOURCE\n       tnf-drbd-fence.py show-events\n\
    DRBD usermode helper for two-node OpenShift clusters. On a fence-peer event, wait for the cluster\n\
    to fence the peer. Exit codes: 7: peer is down; 0: peer has reconnected; 1: peer was not fenced.";

/// How it ended, and why.
type Verdict = (Outcome, String);

/// The handler.
pub fn handler(call: &Call) -> Outcome {
    if !call.begins(HELP, &call.name, DAEMON) {
        return Outcome::Done;
    }
    run(call, &Host::this())
}

fn run(call: &Call, host: &Host) -> Outcome {
    match call.args.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["show-events"] => {
            println!("{}", EVENTS.join("\n"));
            Outcome::Done
        }
        ["fence-peer", resource] => {
            let (outcome, why) = fence_peer(call, resource, host);
            let spent = call.begun.elapsed().as_millis();
            info!("{resource}: exit code {} after {spent} ms: {why}", outcome.code());
            outcome
        }
        [event, _resource] => {
            if !EVENTS.contains(event) {
                info!("Ignoring unknown event {}.", event.escape_default());
            }
            Outcome::Done
        }
        _ => {
            eprintln!("{HELP}");
            Outcome::Undecided
        }
    }
}

/// Everything one look needs.
struct Search<'a> {
    host: &'a Host,
    config: Config,
    resource: &'a str,
    minors: Vec<u32>,
    peer: u8,
    /// What DRBD calls the peer.
    names: Vec<String>,
    deadline: Deadline,
}

fn fence_peer(call: &Call, resource: &str, host: &Host) -> Verdict {
    let begun = SystemTime::now();
    let peer = match call.environment.peer_node_id() {
        Ok(Some(peer)) => peer,
        Ok(None) => return (Outcome::Undecided, "DRBD_PEER_NODE_ID is not set".to_owned()),
        Err(error) => return (Outcome::Undecided, format!("{error} in DRBD_PEER_NODE_ID")),
    };
    let (config, complaints) = Config::load(&host.defaults.join(DEFAULTS));
    complaints.iter().for_each(|complaint| warn!("{complaint}"));
    let names = call.environment.nodes().remove(&peer).unwrap_or_default();
    let search = Search {
        host,
        resource,
        minors: call.environment.minors(),
        peer,
        names: names.split_whitespace().map(str::to_owned).collect(),
        deadline: Deadline::after(config.timeout),
        config,
    };
    search.shared(begun)
}

impl Search<'_> {
    /// The verdict that another instance found meanwhile, or else one of this instance.
    fn shared(&self, begun: SystemTime) -> Verdict {
        let path = self.config.lock_file.clone().unwrap_or_else(|| self.host.run.join(LOCK_FILE));
        let lock = match Lock::take(&path, self.deadline.left()) {
            Ok(lock) => Some(lock),
            Err(error @ palisade_os::lock::LockError::Held { .. }) => {
                return (Outcome::Undecided, error.to_string());
            }
            // Sharing only saves work.
            Err(error) => {
                warn!("{error}");
                None
            }
        };
        if lock.is_some()
            && let Some(verdict) = self.taken_over(&path, begun)
        {
            return verdict;
        }
        let verdict = self.search();
        if lock.is_some() {
            let text = format!("{}§{}§{}\n", verdict.0.code(), self.peer, verdict.1);
            if let Err(error) = std::fs::write(&path, text) {
                warn!("Cannot write the shared result to {}: {error}.", path.display());
            }
        }
        verdict
    }

    /// The verdict about the same peer that was written since this instance began. That a connection is back is true of
    /// one resource only, so it is not taken over.
    fn taken_over(&self, path: &PathBuf, begun: SystemTime) -> Option<Verdict> {
        let written = std::fs::metadata(path).and_then(|meta| meta.modified()).ok()?;
        if written < begun {
            return None;
        }
        let text = std::fs::read_to_string(path).ok()?;
        let mut parts = text.trim_end().splitn(3, '§');
        let (code, peer, why) = (parts.next()?, parts.next()?, parts.next()?);
        let outcome = [Outcome::Undecided, Outcome::PeerShot]
            .into_iter()
            .find(|outcome| code == outcome.code().to_string())?;
        (peer == self.peer.to_string()).then(|| (outcome, format!("{why} (result from another instance)")))
    }

    /// Looks until there is a verdict or the time is over.
    fn search(&self) -> Verdict {
        loop {
            let why = match self.check() {
                Break(verdict) => return verdict,
                Continue(why) => why,
            };
            if self.config.debug {
                info!("{}: {why}", self.resource);
            }
            if self.deadline.is_over() {
                let seconds = self.config.timeout.as_secs();
                return (Outcome::Undecided, format!("timed out after {seconds} s {why}"));
            }
            self.deadline.sleep(self.config.poll);
        }
    }

    /// Returns the verdict, or what to keep waiting for.
    fn check(&self) -> ControlFlow<Verdict, String> {
        let limit = || self.deadline.step(QUERY_TIMEOUT).max(Duration::from_millis(100));
        let status = (self.host.status)(self.resource, &self.minors, limit()).unwrap_or_else(|error| {
            warn!("{error}");
            None
        });
        if is_connected(status.as_ref(), self.peer) {
            return Break((Outcome::Done, "the peer is connected".to_owned()));
        }
        let cib = match (self.host.cib)(self.host, limit()) {
            Ok(cib) => cib,
            Err(error) => return Continue(format!("waiting for the cluster to respond ({error})")),
        };
        let names = self.names_of_peer(status.as_ref());
        let node = match intent::peer_node(&cib, &names, &self.host.name) {
            Ok(node) => node,
            Err(error) => return Break((Outcome::Undecided, error.to_string())),
        };
        match intent::of_node(&cib, &node) {
            Intent::None(why) => Break((Outcome::Undecided, why)),
            Intent::WillFence => Continue(format!("waiting for {} to be fenced", node.name)),
            Intent::IsDown => {
                let lately = history::fenced_lately(self.host, node.name, self.config.window, limit());
                let how = if lately { "was fenced" } else { "is down, as expected by the cluster" };
                Break((Outcome::PeerShot, format!("{} {how}", node.name)))
            }
        }
    }

    /// The kernel calls without drbdadm, so there may be no names in the environment: a connection has the name of
    /// the peer's host.
    fn names_of_peer(&self, status: Option<&ResourceStatus>) -> Vec<String> {
        let connection = status.and_then(|status| status.connection(i32::from(self.peer)));
        let of_connection = connection.map(|connection| connection.name.clone());
        self.names.iter().cloned().chain(of_connection).filter(|name| !name.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests;
