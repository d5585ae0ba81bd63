//! A running Raft node: linearizable reads and transactions from any member.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::alias::VoteOf;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{
    BasicNode, ChangeMembers, Config, Instant as _, Raft, RaftMetrics, ReadPolicy, Snapshot, SnapshotPolicy,
};
use palisade_record::epoch::Seat;
use palisade_record::record::{Seen, Version};
use palisade_record::{Draft, Record, Refusal};
use serde_json::{Value, to_value};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use crate::disk::{Disk, SEAT, get};
use crate::machine::Machine;
use crate::network::{Appended, Network, Request};
use crate::{Image, Message, Transport, Types};

const HEARTBEAT_MS: u64 = 500;
const ELECTION_MS: std::ops::Range<u64> = 1500..2500;
/// A leader counts as lost after this long without contact.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const LOG_ENTRIES_KEPT: u64 = 128;

/// Why a transaction was not confirmed.
#[derive(Debug)]
pub enum TransactError {
    /// The record does not allow it.
    Refused(Refusal),
    /// No majority answered, and nothing was changed.
    Unavailable,
    /// The majority was lost after the transaction was sent. It may still take effect, but not after any other.
    Unconfirmed,
}

/// The Raft group as one node sees it.
#[derive(Default)]
pub struct View {
    /// The fingerprint of the leader, if it was in contact recently.
    pub leader: Option<String>,
    /// The voters. There are two sets while they change.
    pub voters: Vec<BTreeSet<u64>>,
    /// The Raft IDs of the nodes whose logs contradict this one.
    pub diverged: BTreeSet<u64>,
    /// Why Raft has stopped, as after a failed write. The store then has to be opened again.
    pub failure: Option<String>,
}

/// One node's replica of the record.
pub struct Store {
    /// Its place in the group.
    pub seat: Seat,
    raft: Raft<Types, Machine>,
    machine: Machine,
    network: Network,
    /// That of the last transaction from here. The lock keeps local transactions from invalidating each other.
    version: Mutex<Version>,
    /// See [`View::diverged`].
    diverged: watch::Sender<BTreeSet<u64>>,
}

impl Store {
    /// Opens a store that [`create`](crate::create) has written, and keeps `record` equal to it.
    pub async fn open(
        path: &Path,
        fingerprint: &str,
        record: watch::Sender<Record>,
        transport: Arc<dyn Transport>,
    ) -> io::Result<Self> {
        let disk = Disk::open(path)?;
        let seat: Seat = disk.read(|from| get(from, SEAT))?.ok_or(io::ErrorKind::InvalidData)?;
        record.send_replace(disk.read(Image::read)?.record);
        let config = Config {
            heartbeat_interval: HEARTBEAT_MS,
            election_timeout_min: ELECTION_MS.start,
            election_timeout_max: ELECTION_MS.end,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(LOG_ENTRIES_KEPT),
            max_in_snapshot_log_to_keep: LOG_ENTRIES_KEPT,
            enable_pre_vote: Some(true),
            // Otherwise a follower that was restored from a backup makes the leader panic.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        let network = Network { transport, record: record.subscribe() };
        let machine = Machine::new(disk.clone(), record);
        let raft = Raft::new(seat.id, Arc::new(config), network.clone(), disk, machine.clone())
            .await
            .map_err(io::Error::other)?;
        if seat.id == seat.epoch.founder && !raft.is_initialized().await.map_err(io::Error::other)? {
            raft.initialize(BTreeMap::from([(seat.id, BasicNode::new(fingerprint))]))
                .await
                .map_err(io::Error::other)?;
        }
        // Until Raft has published its state, the group would seem to have no voters.
        let has_voters = |metrics: &RaftMetrics<Types>| {
            metrics.membership_config.membership().voter_ids().next().is_some()
        };
        raft.wait(None).metrics(has_voters, "start").await.map_err(io::Error::other)?;
        let version = Version { writer: u64::from_le_bytes(palisade_os::random_bytes()?), counter: 0 };
        Ok(Self {
            seat,
            raft,
            machine,
            network,
            version: Mutex::new(version),
            diverged: watch::Sender::default(),
        })
    }

    /// Stops Raft, after which the record no longer changes. The file stays locked until the store is dropped.
    pub async fn stop(&self) {
        // It fails only if Raft has stopped already.
        let _ = self.raft.shutdown().await;
        self.machine.stop().await;
    }

    /// Returns what a joining node starts from.
    pub fn image(&self) -> io::Result<Image> {
        self.machine.disk.read(Image::read)
    }

    /// Returns the state of the group.
    pub fn view(&self) -> View {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let voters = members.get_joint_config().clone();
        let contact =
            if metrics.state.is_leader() { metrics.last_quorum_acked } else { metrics.last_leader_contact };
        let is_recent =
            contact.is_some_and(|time| time.elapsed() < CONTACT_TIMEOUT) || voters == [[self.seat.id].into()];
        let failure = metrics.running_state.as_ref().err().map(ToString::to_string);
        let leader = metrics.current_leader.filter(|_| is_recent && failure.is_none());
        let leader = leader.and_then(|id| Some(members.get_node(&id)?.addr.clone()));
        View { leader, voters, diverged: self.diverged.borrow().clone(), failure }
    }

    /// On the leader, adds the nodes that Raft lacks. Each Raft ID comes with its fingerprint.
    ///
    /// Returns the nodes that lack a committed entry.
    pub async fn add_learners(&self, nodes: &BTreeMap<u64, String>) -> io::Result<Vec<u64>> {
        let current = Arc::clone(&self.raft.metrics().borrow_watched().membership_config);
        for (id, fingerprint) in nodes.iter().filter(|(id, _)| current.membership().get_node(id).is_none()) {
            self.raft.add_learner(*id, BasicNode::new(fingerprint), false).await.map_err(io::Error::other)?;
            let _ = self
                .raft
                .wait(Some(CONTACT_TIMEOUT))
                .metrics(|metrics| has_caught_up(metrics, *id), "learner")
                .await;
        }
        let metrics = self.raft.metrics();
        Ok(nodes.keys().copied().filter(|id| !has_caught_up(&metrics.borrow_watched(), *id)).collect())
    }

    /// On the leader, sets the voters, and drops the learners that are not among `nodes`.
    pub async fn set_voters(&self, nodes: &BTreeMap<u64, String>, voters: BTreeSet<u64>) -> io::Result<()> {
        let current = Arc::clone(&self.raft.metrics().borrow_watched().membership_config);
        let known = current.membership().nodes().map(|(id, _)| *id);
        let gone: BTreeSet<u64> =
            known.filter(|id| !nodes.contains_key(id) && !voters.contains(id)).collect();
        if *current.membership().get_joint_config() != [voters.clone()] {
            self.raft
                .change_membership(ChangeMembers::ReplaceAllVoters(voters), true)
                .await
                .map_err(io::Error::other)?;
        }
        if !gone.is_empty() {
            self.raft
                .change_membership(ChangeMembers::RemoveNodes(gone), true)
                .await
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Waits until this node has all that was committed before the call. Fails if the leader does not confirm that.
    pub async fn sync(&self) -> io::Result<()> {
        self.through_leader(Request::Read).await
    }

    /// Commits what `change` writes, at most once. It is called again if another transaction comes first.
    pub async fn transact<T>(
        &self,
        limit: Duration,
        change: impl Fn(&mut Draft<'_>) -> Result<T, Refusal>,
    ) -> Result<T, TransactError> {
        let mut failure = TransactError::Unavailable;
        let attempts = async {
            let mut version = self.version.lock().await;
            while self.sync().await.is_err() {
                self.pause().await?;
            }
            loop {
                version.counter += 1;
                let (result, transaction) = {
                    let record = self.machine.record.borrow();
                    let mut draft = record.draft(*version);
                    (change(&mut draft), draft.finish())
                };
                let Some(transaction) = transaction.filter(|_| result.is_ok()) else { return Some(result) };
                failure = TransactError::Unconfirmed;
                // Only the first transaction after this state takes effect, so resending it is safe.
                while self.machine.record.borrow().position.last == transaction.after {
                    if self.through_leader(Request::Write(transaction.clone())).await.is_err() {
                        self.pause().await?;
                    }
                }
                if self.seen().has(*version) {
                    return Some(result);
                }
                failure = TransactError::Unavailable;
            }
        };
        let result = timeout(limit, attempts).await;
        result.ok().flatten().ok_or(failure)?.map_err(TransactError::Refused)
    }

    /// Waits before a retry. Returns `None` if Raft has stopped.
    async fn pause(&self) -> Option<()> {
        sleep(RETRY_INTERVAL).await;
        self.view().failure.is_none().then_some(())
    }

    fn seen(&self) -> Seen {
        self.machine.record.borrow().position.seen.clone()
    }

    /// Sends a request to the leader, and waits until this node has caught up with its answer.
    async fn through_leader(&self, request: Request) -> io::Result<()> {
        let leader = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics
                .current_leader
                .and_then(|id| Some((id, metrics.membership_config.membership().get_node(&id)?.clone())))
        };
        let before = self.seen();
        let answer = match leader.ok_or_else(|| io::Error::other("no leader"))? {
            (id, _) if id == self.seat.id => timeout(CONTACT_TIMEOUT, self.execute(request)).await??,
            (id, node) => self.network.peer(id, &node).send(request).await?,
        };
        let seen: Seen = serde_json::from_value(answer)?;
        if !seen.covers(&before) {
            return Err(diverged());
        }
        let mut record = self.machine.record.subscribe();
        timeout(CONTACT_TIMEOUT, record.wait_for(|record| record.position.seen.covers(&seen)))
            .await?
            .map(drop)
            .map_err(io::Error::other)
    }

    /// Answers a message from another store.
    pub async fn handle(&self, Message { to, seen, request }: Message) -> io::Result<Value> {
        if to != self.seat.id {
            return Err(io::Error::other("this node has left that Raft group"));
        }
        // Raft assumes that a majority forgets nothing. One that was restored from backups must not overwrite this copy.
        let own = self.seen();
        if let Request::Append(append) = &request
            && (!own.covers(&seen) && !seen.covers(&own) || self.rewrites_history(append)?)
        {
            self.diverged.send_modify(|ids| ids.extend([append.vote.leader_id.node_id]));
        }
        // With this node's vote and heartbeats, such a sender would remain the leader, and never commit.
        let is_known = |vote: &VoteOf<Types>| self.diverged.borrow().contains(&vote.leader_id.node_id);
        let is_diverged = match &request {
            Request::Append(append) => is_known(&append.vote),
            Request::PreVote(ballot) | Request::Vote(ballot) => is_known(&ballot.vote),
            Request::Snapshot(_, image) => !image.record.position.seen.covers(&own),
            Request::Read | Request::Write(_) => false,
        };
        if is_diverged { Err(diverged()) } else { self.execute(request).await }
    }

    /// Whether the sender's log cannot contain the last entry that was applied here.
    fn rewrites_history(&self, append: &AppendEntriesRequest<Types>) -> io::Result<bool> {
        let Some(last) = self.machine.applied()?.last_log_id else { return Ok(false) };
        let mut ids = append.entries.iter().map(|entry| entry.log_id).chain(append.prev_log_id);
        // A deposed leader has older entries too, and Raft has to tell it of the newer vote.
        let is_deposed = append.vote.leader_id < last.leader_id;
        Ok(ids.any(|id| {
            id.index <= last.index && id > last || !is_deposed && id.index >= last.index && id < last
        }))
    }

    async fn execute(&self, request: Request) -> io::Result<Value> {
        let raft = &self.raft;
        Ok(match request {
            Request::Append(request) => {
                to_value(Appended::from(raft.append_entries(request).await.map_err(io::Error::other)?))
            }
            Request::PreVote(request) => to_value(raft.pre_vote(request).await.map_err(io::Error::other)?),
            Request::Vote(request) => to_value(raft.vote(request).await.map_err(io::Error::other)?),
            Request::Snapshot(vote, Image { applied, record }) => {
                let snapshot = Snapshot { meta: applied, snapshot: record };
                to_value(raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)?)
            }
            Request::Read => {
                raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(io::Error::other)?;
                to_value(self.seen())
            }
            Request::Write(transaction) => {
                raft.client_write(transaction).await.map_err(io::Error::other)?;
                to_value(self.seen())
            }
        }?)
    }
}

fn has_caught_up(metrics: &RaftMetrics<Types>, id: u64) -> bool {
    metrics.replication.as_ref().and_then(|all| *all.get(&id)?) >= metrics.last_applied
}

fn diverged() -> io::Error {
    io::Error::other("the leader lacks changes that this node has")
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;
    use palisade_record::epoch::Epoch;
    use palisade_record::node::Node;

    use super::*;

    struct Alone;

    impl Transport for Alone {
        fn call<'t>(&'t self, _: &'t str, _: Message) -> BoxFuture<'t, io::Result<Value>> {
            Box::pin(async { Err(io::ErrorKind::NotConnected.into()) })
        }
    }

    /// A node takes that record into the next epoch, so a later change would be confirmed and lost.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_record_of_a_stopped_store_does_not_change() {
        for round in 0..20 {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("store");
            let seat = Seat { epoch: Epoch { number: 1, founder: 1 }, id: 1 };
            crate::create(&path, seat, &Image::default()).unwrap();
            let record = watch::Sender::<Record>::default();
            let store = Store::open(&path, "a", record.clone(), Arc::new(Alone)).await.unwrap();
            let write = async {
                for n in 0.. {
                    let add = |draft: &mut Draft<'_>| {
                        draft.put(&Node { fingerprint: n.to_string(), ..Node::default() });
                        Ok(())
                    };
                    if store.transact(CONTACT_TIMEOUT, add).await.is_err() {
                        break;
                    }
                }
            };
            let stop = async {
                record.subscribe().wait_for(|record| !record.objects.is_empty()).await.map(drop).unwrap();
                // Varies the moment of the stop.
                sleep(Duration::from_millis(round)).await;
                store.stop().await;
                record.borrow().clone()
            };
            let ((), last) = tokio::join!(write, stop);
            assert_eq!(record.borrow().objects.len(), last.objects.len(), "round {round}");
        }
    }
}
