//! Raft's state machine. It is on disk before anyone sees it, so it is also its own snapshot.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, StoredMembership};
use palisade_record::Record;
use tokio::sync::{Mutex, MutexGuard, watch};

use crate::Types;
use crate::disk::{APPLIED, Disk, Image, OBJECTS, POSITION, encode, get, put};

#[derive(Clone)]
pub(crate) struct Machine {
    pub disk: Disk,
    pub record: watch::Sender<Record>,
    /// Locked while the record changes.
    is_stopped: Arc<Mutex<bool>>,
}

impl Machine {
    pub fn new(disk: Disk, record: watch::Sender<Record>) -> Self {
        Self { disk, record, is_stopped: Arc::default() }
    }

    /// Waits for a change in progress, and refuses all later ones. Raft's shutdown does not wait for its state machine.
    pub async fn stop(&self) {
        *self.is_stopped.lock().await = true;
    }

    async fn begin_change(&self) -> io::Result<MutexGuard<'_, bool>> {
        let is_stopped = self.is_stopped.lock().await;
        if *is_stopped { Err(io::Error::other("the store has stopped")) } else { Ok(is_stopped) }
    }

    pub fn applied(&self) -> io::Result<SnapshotMetaOf<Types>> {
        Ok(self.disk.read(|from| get(from, APPLIED))?.unwrap_or_default())
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Record;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Record>> {
        let Image { applied, record } = self.disk.read(Image::read)?;
        Ok(Snapshot { meta: applied, snapshot: record })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Record;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        self.applied().map(|applied| (applied.last_log_id, applied.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let _changing = self.begin_change().await?;
        let mut applied = self.applied()?;
        let mut position = self.record.borrow().position.clone();
        let (mut accepted, mut responders) = (Vec::new(), Vec::new());
        while let Some((entry, responder)) = entries.try_next().await? {
            applied.last_log_id = Some(entry.log_id);
            responders.extend(responder);
            match entry.payload {
                EntryPayload::Normal(transaction) if position.advance(&transaction) => {
                    accepted.push(transaction);
                }
                EntryPayload::Membership(nodes) => {
                    applied.last_membership = StoredMembership::new(Some(entry.log_id), nodes);
                }
                _ => {}
            }
        }
        let stored = self.disk.write(move |to| {
            let mut objects = to.open_table(OBJECTS)?;
            for (key, object) in accepted.iter().flat_map(|transaction| &transaction.writes) {
                match object {
                    Some(object) => objects.insert(key.as_str(), encode(object)?.as_slice())?,
                    None => objects.remove(key.as_str())?,
                };
            }
            put(to, POSITION, &position)?;
            put(to, APPLIED, &applied).map(|()| accepted)
        });
        for transaction in stored.await? {
            self.record.send_modify(|record| record.apply(transaction));
        }
        responders.into_iter().for_each(|responder| responder.send(()));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, applied: &SnapshotMetaOf<Types>, record: Record) -> io::Result<()> {
        let _changing = self.begin_change().await?;
        let image = Image { applied: applied.clone(), record };
        self.record.send_replace(self.disk.write(move |to| image.write(to).map(|()| image.record)).await?);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Record>>> {
        Ok(Some(self.build_snapshot().await?).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use openraft::StorageError;
    use openraft::testing::log::{StoreBuilder, Suite};
    use palisade_record::epoch::{Epoch, Seat};
    use tempfile::TempDir;

    use super::*;

    struct Builder;

    impl StoreBuilder<Types, Disk, Machine, TempDir> for Builder {
        async fn build(&self) -> Result<(TempDir, Disk, Machine), StorageError<Types>> {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("store");
            crate::create(&path, Seat { epoch: Epoch { number: 1, founder: 1 }, id: 1 }, &Image::default())
                .unwrap();
            let disk = Disk::open(&path).unwrap();
            Ok((directory, disk.clone(), Machine::new(disk, watch::Sender::default())))
        }
    }

    #[tokio::test]
    async fn openrafts_storage_suite_passes() {
        Suite::test_all(Builder).await.unwrap();
    }
}
