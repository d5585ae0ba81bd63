//! Asks each engine itself, and all at the same time: one that hangs must neither hide behind the state that it showed last
//! nor hold up the others.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use nix::sys::socket::{getsockopt, sockopt};
use palisade_control::{
    Client, ClientError, EngineRecord, Kernel, ResourceStatus, all_status, running_resources, runtime_dir,
};
use palisade_node::lock;
use palisade_node::tool::POLL_INTERVAL;
use palisade_os::Deadline;

use crate::problem::{self, Problem};

/// What came of asking for a resource.
pub enum Answer {
    Runs(Box<ResourceStatus>),
    /// An engine is there, and says nothing that can be understood.
    Silent(Problem),
    /// No engine is there.
    None,
    /// Only root may ask.
    Denied(ClientError),
}

/// What the kernel's DRBD serves.
pub fn of_kernel(wanted: Option<&str>, timeout: Duration) -> anyhow::Result<Vec<ResourceStatus>> {
    let Some(kernel) = Kernel::loaded().then(Kernel::find).and_then(Result::ok) else {
        return Ok(Vec::new());
    };
    let mut all = kernel.status(None, timeout)?;
    all.retain(|status| wanted.is_none_or(|name| name == status.name));
    Ok(all)
}

/// The states of all resources, and by resource what keeps an engine from answering.
pub fn survey(timeout: Duration) -> anyhow::Result<(Vec<ResourceStatus>, BTreeMap<String, Problem>)> {
    let mut silent = BTreeMap::new();
    if let Ok(states) = all_status(timeout) {
        return Ok((states, silent));
    }
    let mut states = of_kernel(None, timeout)?;
    for (name, answer) in Engines::new(timeout / 2).answers(running_resources()?.into_iter().collect()) {
        match answer {
            Answer::Runs(state) => states.push(*state),
            Answer::Silent(problem) => drop(silent.insert(name, problem)),
            Answer::Denied(error) => return Err(error.into()),
            Answer::None => {}
        }
    }
    Ok((states, silent))
}

/// Whether a command may have suspended its I/O for a moment, as for a snapshot, a clone or a backup.
pub fn is_paused(state: &ResourceStatus) -> bool {
    state.suspended_user && lock::busy_volumes()(&state.name)
}

/// Reads again until nothing [`is_paused`], so that a pause is reported only if it lasts.
pub fn unpaused<T>(timeout: Duration, read: impl Fn() -> T, has_pause: impl Fn(&T) -> bool) -> T {
    let deadline = Deadline::after(timeout);
    loop {
        let found = read();
        if deadline.is_over() || !has_pause(&found) {
            return found;
        }
        deadline.sleep(POLL_INTERVAL);
    }
}

/// The engines that listen in a folder.
#[derive(Clone)]
pub struct Engines {
    folder: PathBuf,
    timeout: Duration,
    /// How many threads wait for each engine.
    waiting: Arc<Mutex<BTreeMap<String, usize>>>,
}

/// Connecting to an engine whose backlog is full blocks without a timeout. So many threads may do that for one engine.
const WAITING_MAX: usize = 16;

impl Engines {
    /// The engines of this node, each of which has `timeout` to answer.
    pub fn new(timeout: Duration) -> Self {
        Self { folder: runtime_dir(), timeout, waiting: Arc::default() }
    }

    /// Whether an engine was killed or has crashed, for a resource that has none.
    pub fn has_died(&self, name: &str) -> bool {
        EngineRecord::path(&self.socket(name)).exists()
    }

    fn socket(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.sock"))
    }

    /// Asks all of them at once. Who has not answered in time does not answer.
    pub fn answers(&self, names: BTreeSet<String>) -> BTreeMap<String, Answer> {
        let (sender, receiver) = mpsc::channel();
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|_, count| *count > 0);
        for name in &names {
            let count = waiting.entry(name.clone()).or_default();
            if *count >= WAITING_MAX {
                continue;
            }
            let (engines, name, sender) = (self.clone(), name.clone(), sender.clone());
            let asks = std::thread::Builder::new().spawn(move || {
                let answer = engines.ask(&name);
                let mut waiting = engines.waiting.lock().unwrap_or_else(PoisonError::into_inner);
                waiting.entry(name.clone()).and_modify(|count| *count -= 1);
                let _ = sender.send((name, answer));
            });
            *count += usize::from(asks.is_ok());
        }
        drop(waiting);
        drop(sender);
        // The threads themselves give up a little earlier.
        let deadline = Instant::now() + self.timeout + Duration::from_secs(1);
        let next = || receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
        let mut answers: BTreeMap<String, Answer> = std::iter::from_fn(next).collect();
        for name in names {
            answers.entry(name).or_insert_with_key(|name| {
                Answer::Silent(problem::silent(name, "it is not accepting connections", None))
            });
        }
        answers
    }

    fn ask(&self, name: &str) -> Answer {
        let (socket, begun) = (self.socket(name), Instant::now());
        let asked = Client::connect_path(name, &socket, self.timeout)
            .and_then(|mut engine| engine.status(self.timeout.saturating_sub(begun.elapsed())));
        match asked {
            Ok(Some(status)) => Answer::Runs(Box::new(status)),
            // It ends, or begins.
            Ok(None) | Err(ClientError::NotRunning { .. } | ClientError::Closed { .. }) => Answer::None,
            Err(error @ ClientError::Denied { .. }) => Answer::Denied(error),
            Err(ClientError::Incompatible { version, .. }) => {
                Answer::Silent(problem::other_version(name, &version, process(&socket)))
            }
            Err(ClientError::Timeout { .. }) => {
                let why = format!("timed out after {} s", self.timeout.as_secs());
                Answer::Silent(problem::silent(name, &why, process(&socket)))
            }
            Err(error) => Answer::Silent(problem::silent(name, &error.to_string(), process(&socket))),
        }
    }
}

/// The process that listens on a socket.
fn process(socket: &Path) -> Option<i32> {
    let engine = UnixStream::connect(socket).ok()?;
    getsockopt(&engine, sockopt::PeerCredentials).ok().map(|peer| peer.pid())
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_control::{PROTOCOL_VERSION, ServerMessage, encode};
    use std::io::Write;
    use std::os::unix::net::UnixListener;

    /// One engine hangs, one ends while it is asked, one is of another version, and one has left its socket.
    #[test]
    fn no_engine_holds_up_the_others() {
        let folder = tempfile::tempdir().unwrap();
        let engines = Engines { folder: folder.path().to_owned(), ..Engines::new(Duration::from_secs(1)) };
        let listen = |name: &str| UnixListener::bind(engines.socket(name)).unwrap();
        let _hangs = listen("hangs");
        let (ends, other) = (listen("ends"), listen("other"));
        drop(listen("gone"));
        std::thread::spawn(move || drop(ends.accept()));
        std::thread::spawn(move || {
            let hello = ServerMessage::Hello {
                protocol: PROTOCOL_VERSION + 1,
                resource: "other".to_owned(),
                version: "9.9".to_owned(),
            };
            let (mut asker, _) = other.accept().unwrap();
            asker.write_all(&encode(&hello).unwrap()).unwrap();
            // It is asked for its number, too.
            let _second = other.accept();
        });

        // The engine that hangs never answers, and its problem below names the timeout that expired.
        let names = ["hangs", "ends", "other", "gone", "never"].map(str::to_owned);
        let mut answers = engines.answers(names.into());
        for name in ["ends", "gone", "never"] {
            assert!(matches!(answers.remove(name), Some(Answer::None)), "{name}");
        }
        let me = std::process::id();
        for (name, text, first) in [
            ("hangs", "timed out after 1 s", format!("kill -KILL {me}   # only if it does not recover")),
            ("other", "(version 9.9)", format!("kill {me}")),
        ] {
            let Some(Answer::Silent(problem)) = answers.remove(name) else { panic!("{name}") };
            assert!(problem.text.contains(text), "{problem:?}");
            assert_eq!(problem.remedy, [first, format!("palisade drbdadm up {name}")]);
        }
    }
}
