//! Raft's log and vote.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogIdOptionExt, LogState, RaftLogReader};
use redb::ReadableTable;

use crate::Types;
use crate::disk::{Disk, LOG, PURGED, VOTE, decode, encode, get, put};

impl RaftLogReader<Types> for Disk {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        self.read(|from| from.open_table(LOG)?.range(range)?.map(|row| decode(row?.1.value())).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        self.read(|from| get(from, VOTE))
    }
}

impl RaftLogStorage<Types> for Disk {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.read(|from| {
            let last_purged_log_id = get(from, PURGED)?;
            let last: Option<EntryOf<Types>> =
                from.open_table(LOG)?.last()?.map(|row| decode(row.1.value())).transpose()?;
            Ok(LogState {
                last_purged_log_id,
                last_log_id: last.map(|entry| entry.log_id).or(last_purged_log_id),
            })
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let vote = *vote;
        self.write(move |to| put(to, VOTE, &vote)).await
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        let entries = Vec::from_iter(entries);
        self.write(move |to| {
            let mut log = to.open_table(LOG)?;
            for entry in entries {
                log.insert(entry.log_id.index, encode(&entry)?.as_slice())?;
            }
            Ok(())
        })
        .await?;
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.write(move |to| Ok(to.open_table(LOG)?.retain_in(last.next_index().., |_, _| false)?)).await
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.write(move |to| {
            to.open_table(LOG)?.retain_in(..=last.index, |_, _| false)?;
            put(to, PURGED, &last)
        })
        .await
    }
}
