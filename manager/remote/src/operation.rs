//! A command's entry in the cluster record, and its [claims](palisade_record::operation) on volumes.
//!
//! Locks exclude the commands on reachable nodes. A claim needs a majority, and also excludes those beyond a partition. Only
//! commands that change the configuration take one, so snapshots, backups, failovers and repairs work without a majority.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail};
use palisade_api::call;
use palisade_api::types::End;
use palisade_node::action::{Action, Pending};
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_record::operation::{self, Outcome};
use palisade_record::volume::{Edit, Update};

use crate::enrol::{self, Parties};
use crate::nodes::{Node, Nodes};
use crate::{attempt, leftovers, pending};

thread_local! {
    /// The operations of this thread's command, each with its home. Their sessions end before the outcome is known.
    static BEGUN: RefCell<BTreeSet<(String, String)>> = RefCell::default();
}

/// A command that takes locks.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    /// As in `volume delete web`, without secrets.
    command: String,
    /// It waits for long work on these volumes; `None` stands for all.
    pub volumes: Option<BTreeSet<String>>,
}

impl Holder {
    /// A command about whole nodes, such as `node add dave`, for the history and for others that wait for its lock.
    pub fn new(command: &str) -> Self {
        Self { command: command.to_owned(), volumes: None }
    }

    /// Limits it to some volumes, or to none.
    pub fn of(self, volumes: &[&str]) -> Self {
        Self { volumes: Some(volumes.iter().map(|name| (*name).to_owned()).collect()), ..self }
    }
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "'palisade {}' on {}", self.command, palisade_os::hostname())
    }
}

/// What all subsets of a command's sessions share.
#[derive(Default)]
pub struct Operation {
    pub holder: Holder,
    /// All locked nodes.
    pub sessions: Vec<Node>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The node through which it changes the record, and its ID there.
    home: Option<(Node, String)>,
    claimed: BTreeSet<Option<String>>,
    /// The volumes that it has entered in the record. Later claims may bring a layout from before its own changes.
    entered: BTreeSet<String>,
    /// The nodes that it has tried to bring into the group.
    enrolled: BTreeSet<String>,
    /// The IDs of the changes that were pending when it took the locks.
    known: BTreeSet<String>,
    /// The volumes that those changes delete. A node that still has one must not enter it in the record again.
    deleted: BTreeSet<String>,
}

impl Operation {
    pub fn new(holder: Holder, sessions: Vec<Node>) -> Self {
        Self { holder, sessions, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts from these changes, after it has taken the locks or taken them again.
    pub fn rebase(&self, changes: &[Pending]) {
        let mut state = self.state();
        state.known = changes.iter().map(|change| change.id.clone()).collect();
        let deletions = changes.iter().filter(|change| matches!(change.action, Action::Delete { .. }));
        state.deleted = deletions.filter_map(|change| change.action.volume()).map(str::to_owned).collect();
        state.claimed.clear();
    }

    /// The node through which it changes the record, and its ID.
    pub fn home(&self) -> Result<(Node, String)> {
        self.state().home.clone().context("the command has not been recorded")
    }
}

impl Nodes {
    /// Records the command and claims a volume, before anything is changed. The `parties` become members of one group.
    pub fn claim(&self, volume: Option<&str>, parties: &Parties) -> Result<()> {
        if !self.claim_unchecked(volume, parties)? {
            return Ok(());
        }
        let (Some(volume), all) = (volume, self.all()) else { return Ok(()) };
        for change in pending::collect(&all).iter().filter(|change| change.action.volume() == Some(volume)) {
            change.check_no_conflict()?;
            if !self.operation().state().known.contains(&change.id)
                && change.nodes.iter().any(|node| all.has(node))
            {
                bail!("another command has just changed '{volume}' ({}); repeat this one", change.summary);
            }
        }
        Ok(())
    }

    /// As [`Self::claim`], whatever changes are pending. Returns whether the claim is new.
    pub fn claim_unchecked(&self, volume: Option<&str>, parties: &Parties) -> Result<bool> {
        let (mut state, volume) = (self.operation().state(), volume.map(str::to_owned));
        let new = self.all().only(|node| parties.has(node) && !state.enrolled.contains(node));
        let candidates = enrol::candidates(&new);
        enrol::check_not_parted(&candidates, parties)?;
        let (home, id) = match state.home.clone() {
            Some(known) => known,
            None => (enrol::choose_home(&candidates, parties)?, palisade_os::random_hex()?),
        };
        let is_new = !state.claimed.contains(&volume);
        let operation = operation::Operation {
            id: id.clone(),
            time: palisade_os::clock::unix_seconds(),
            node: palisade_os::hostname(),
            user: call::user(),
            command: self.operation().holder.command.clone(),
            volumes: volume.iter().cloned().collect(),
            ..operation::Operation::default()
        };
        let entry = parties.volume.clone().filter(|Update { name, edit, .. }| {
            let is_deleted = matches!(edit, Edit::Adopt(_)) && state.deleted.contains(name);
            !is_deleted && !state.entered.contains(name)
        });
        // This node may have been restored too, and not have caught up with the majority yet.
        if let Some(Update { name, among, edit: Edit::Adopt(_) }) = &entry {
            let members = self.all().only(|node| among.contains(node));
            leftovers::refuse(
                name,
                &leftovers::among(&members, name, &home.manager(call::deletions(name))?),
            )?;
        }
        if is_new || entry.is_some() {
            home.manager(call::begin(&operation::Request {
                operation: operation.clone(),
                volume: entry.clone(),
                ticket: attempt::ticket(),
                has_claimed: attempt::has_claimed(),
                is_compatible: self.operation().holder.volumes.as_ref().is_some_and(BTreeSet::is_empty),
            }))?;
            state.entered.extend(entry.map(|update| update.name));
            BEGUN.with_borrow_mut(|begun| begun.insert((home.name.clone(), id.clone())));
            state.claimed.insert(volume);
        }
        enrol::unite(&home, candidates, parties).warn();
        state.enrolled.extend(new.names());
        state.home = Some((home, id));
        attempt::claimed(&operation);
        Ok(is_new)
    }

    /// Changes the entry of a volume that the command has claimed.
    pub fn update_entry(&self, update: &Update) -> Result<()> {
        let (home, operation) = self.operation().home()?;
        home.manager(call::update_volume(&operation, update))
    }

    /// Removes the entry of a volume that these nodes no longer have. If that fails, the next volume of its name replaces it.
    pub fn remove_entry(&self, name: &str) {
        self.remove_entry_by(name, Edit::Delete);
    }

    /// The same with the edit of a [`leftovers::destruction`].
    pub fn remove_entry_by(&self, name: &str, edit: Edit) {
        let _ = self.update_entry(&Update { name: name.to_owned(), among: self.names(), edit });
    }
}

/// Records how this thread's command has ended, and passes its result on.
pub fn end<T>(result: Result<T>) -> Result<T> {
    let outcome = if result.is_ok() { Outcome::Done } else { Outcome::Failed };
    for (home, operation) in BEGUN.take() {
        // Without a majority, the history shows it as unfinished.
        let _ = Node::connect(&home, CONNECT_TIMEOUT)
            .and_then(|home| home.manager(call::end(&End { operation, outcome })));
    }
    result
}
