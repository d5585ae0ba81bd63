//! The state that all tasks share. It opens, closes and replaces the store.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use palisade_api::{Code, Error};
use palisade_os::{child, file};
use palisade_record::Record;
use palisade_record::epoch::{Seat, Standing};
use palisade_record::job;
use palisade_record::node::Node;
use palisade_record::operation::{Operation, Outcome};
use palisade_record::record::Seen;
use palisade_store::{Image, Store};
use tokio::sync::{Notify, RwLock, watch};
use tracing::warn;

use crate::directory::Directory;
use crate::identity::Identity;
use crate::jobs::Runner;
use crate::link::Links;
use crate::restored;

/// The exit status of `palisade-manager check` if it cannot tell. Any other failure, also a panic, means damage.
const EXIT_UNREADABLE: u8 = 3;
/// The key in [`State::problems`] of a node that hears from no leader, although it reaches a majority.
pub const NO_LEADER: &str = "leader";
/// The key in [`State::problems`] of a node that has no majority because other members do not know it.
pub const UNKNOWN: &str = "membership";
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Manager {
    pub name: String,
    pub port: u16,
    pub links: Arc<Links>,
    /// This node's copy. It stays readable while the store is closed.
    pub record: watch::Sender<Record>,
    /// Held while the store is opened or replaced.
    pub moving: tokio::sync::Mutex<()>,
    /// Held while the voters change.
    pub balancing: tokio::sync::Mutex<()>,
    /// Requests and sessions hold it for reading, and a restart for writing.
    pub activity: RwLock<()>,
    pub runner: tokio::sync::Mutex<Runner>,
    /// Wakes [`holds::maintain`](crate::holds::maintain).
    pub unrecorded_hold: Notify,
    pub directory: PathBuf,
    started: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    store: Option<Arc<Store>>,
    /// The lasting failures of this node, by what has failed.
    pub problems: BTreeMap<&'static str, String>,
    /// The members that did not take part when they were last asked: since when, and why.
    pub silent: BTreeMap<String, (Instant, String)>,
    /// The last survey found no majority.
    pub lacks_majority: bool,
    /// A member has said that this node was removed.
    pub is_removed: bool,
    /// See [`palisade_plan::jobs::Observed::inherited`].
    pub inherited: BTreeSet<String>,
    /// See [`Standing::doubts_tokens`].
    pub doubts_tokens: bool,
}

impl Manager {
    pub fn new(name: String, directory: PathBuf, port: u16) -> anyhow::Result<Self> {
        file::create_dirs(&directory)?;
        // On a read-only file system, the manager still has to serve sessions.
        let _ = std::fs::set_permissions(&directory, PermissionsExt::from_mode(0o700));
        Identity::create(&directory, &name)?;
        Ok(Self {
            links: Arc::new(Links::new(Identity::load(&directory, &name)?, Directory::load(&directory))),
            record: watch::Sender::default(),
            moving: tokio::sync::Mutex::default(),
            balancing: tokio::sync::Mutex::default(),
            activity: RwLock::default(),
            runner: tokio::sync::Mutex::default(),
            unrecorded_hold: Notify::new(),
            started: Instant::now(),
            state: Mutex::default(),
            name,
            port,
            directory,
        })
    }

    pub fn fingerprint(&self) -> &str {
        &self.links.identity.fingerprint
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn store(&self) -> Result<Arc<Store>, Error> {
        let state = self.state();
        state.store.clone().ok_or_else(|| {
            let why = state.problems.get("store").map_or("its manager is joining the group", String::as_str);
            Code::Unavailable.with(why)
        })
    }

    /// Sets or clears a problem, and logs it once.
    pub fn report<E: std::fmt::Display>(&self, subject: &'static str, result: Result<(), E>) {
        let problems = &mut self.state().problems;
        match result.map_err(|why| format!("{why:#}")) {
            Ok(()) => drop(problems.remove(subject)),
            Err(why) if problems.insert(subject, why.clone()).as_ref() != Some(&why) => warn!("{why}"),
            Err(_) => {}
        }
    }

    /// Returns the known nodes, after updating them from the record.
    pub fn nodes(&self) -> &Directory {
        self.links.directory.follow(&self.record.borrow());
        &self.links.directory
    }

    pub fn is_member(&self, fingerprint: &str) -> bool {
        self.nodes().get(fingerprint).is_some_and(|node| !node.is_removed)
    }

    /// Whether a member or this node's own record says that it was removed.
    pub fn is_removed(&self) -> bool {
        self.nodes().get(self.fingerprint()).is_some_and(|own| own.is_removed) || self.state().is_removed
    }

    pub fn other_members(&self) -> Vec<Node> {
        let mut nodes = self.nodes().nodes();
        nodes.retain(|node| !node.is_removed && node.fingerprint != self.fingerprint());
        nodes
    }

    /// Returns the members that do not take part, by name, and since when.
    pub fn silent_members(&self) -> BTreeMap<String, Instant> {
        let since = |node: Node| Some((node.name, self.state().silent.get(&node.fingerprint)?.0));
        self.other_members().into_iter().filter_map(since).collect()
    }

    /// In seconds.
    pub fn uptime(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    pub fn standing(&self) -> Standing {
        self.standing_for(None)
    }

    /// Leaves the nodes out if a record that has seen `theirs` has the same ones.
    pub fn standing_for(&self, theirs: Option<&Seen>) -> Standing {
        let store = self.store().ok();
        let view = store.as_ref().map_or_default(|store| store.view());
        let record = self.record.borrow();
        // While the record cannot change, so that both are of one moment.
        let doubts_tokens = self.state().doubts_tokens;
        Standing {
            doubts_tokens,
            fingerprint: self.fingerprint().to_owned(),
            seat: store.filter(|_| view.failure.is_none()).map(|store| store.seat),
            leader: view.leader,
            voters: view.voters,
            diverged: view.diverged,
            seen: record.position.seen.clone(),
            nodes: if theirs == Some(&record.position.seen) { Vec::new() } else { record.list().collect() },
        }
    }

    /// Returns the entry in the history for a request that is one transaction.
    pub fn operation(&self, user: &str, command: String) -> io::Result<Operation> {
        Ok(Operation {
            id: palisade_os::random_hex()?,
            time: palisade_os::clock::unix_seconds(),
            node: self.name.clone(),
            user: user.to_owned(),
            command,
            outcome: Outcome::Done,
            ..Operation::default()
        })
    }

    /// Returns the status of a new job on this node.
    pub fn job_status(&self, user: &str) -> io::Result<job::Status> {
        palisade_api::new_job(&self.name, user)
    }

    pub fn store_path(&self) -> PathBuf {
        self.directory.join("record.redb")
    }

    /// Whether there is a store that is not open. It may have changes that no other node has, so it must not be replaced.
    pub fn is_store_closed(&self) -> bool {
        self.store().is_err() && file::exists(&self.store_path())
    }

    /// Opens the store if it is closed or has failed. A damaged one is set aside. The caller holds `moving`.
    pub async fn reopen(&self) {
        if let Some(why) = self.store().ok().and_then(|store| store.view().failure) {
            self.close().await;
            self.report("store", Err(format!("cannot write {}: {why}", self.store_path().display())));
        } else if self.is_store_closed() {
            let is_restored = restored::detect(&self.store_path());
            let result = match self.verify().await {
                Ok(()) => self.open(is_restored).await.map_err(Into::into),
                failed => failed,
            };
            self.report(
                "store",
                result.map_err(|why| why.context(format!("cannot use {}", self.store_path().display()))),
            );
        }
    }

    async fn verify(&self) -> anyhow::Result<()> {
        let path = self.store_path();
        let (program, store) = (format!("/proc/{}/exe", std::process::id()), path.clone());
        let check =
            move || child::Command::new(program, ["check".as_ref(), store.as_os_str()]).run(CHECK_TIMEOUT);
        let output = tokio::task::spawn_blocking(check).await??;
        anyhow::ensure!(output.code != i32::from(EXIT_UNREADABLE), "{}", output.stderr.trim());
        if !output.success() {
            let kept = path.with_extension(format!("damaged-{}", palisade_os::clock::unix_millis()));
            file::rename(&path, &kept)?;
            anyhow::bail!(
                "it is damaged, and was moved to {}; waiting for a copy from the other nodes",
                kept.display()
            );
        }
        Ok(())
    }

    async fn open(&self, is_restored: bool) -> io::Result<()> {
        // First, because the record is visible while the store opens.
        self.state().doubts_tokens |= is_restored;
        let store =
            Store::open(&self.store_path(), self.fingerprint(), self.record.clone(), self.links.clone())
                .await?;
        let jobs = job::unfinished(&self.record.borrow()).into_iter().map(|job| job.status.id).collect();
        {
            let mut state = self.state();
            (state.store, state.inherited) = (Some(Arc::new(store)), jobs);
        }
        self.report("nodes", self.nodes().save());
        Ok(())
    }

    /// Stops Raft, and returns the final record. The caller holds `moving`.
    pub async fn close(&self) -> Record {
        let store = self.state().store.take();
        if let Some(store) = store {
            store.stop().await;
        }
        self.record.borrow().clone()
    }

    /// Replaces the closed store, and opens the new one. The caller holds `moving`.
    pub async fn replace(&self, seat: Seat, image: Image) -> Result<(), Error> {
        let path = self.store_path();
        let replace = async {
            tokio::task::spawn_blocking(move || palisade_store::create(&path, seat, &image)).await??;
            self.open(false).await
        };
        let result = replace.await.map_err(|why| {
            Code::Internal.with(format!("cannot write {}: {why}", self.store_path().display()))
        });
        self.report("store", result.clone());
        result?;
        let mut state = self.state();
        (state.is_removed, state.lacks_majority) = (false, false);
        Ok(())
    }
}

/// `palisade-manager check`.
pub fn check_store(path: &Path) -> ExitCode {
    let Err(error) = palisade_store::check(path) else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    if error.kind() == io::ErrorKind::InvalidData { ExitCode::FAILURE } else { EXIT_UNREADABLE.into() }
}

pub fn random_id() -> io::Result<u64> {
    palisade_os::random_bytes().map(u64::from_le_bytes)
}
