//! The database file. All values are JSON, and every commit is durable.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use openraft::Vote;
use openraft::alias::{SnapshotMetaOf, VoteOf};
use palisade_os::file;
use palisade_record::Record;
use palisade_record::epoch::Seat;
use redb::{Database, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Types;

pub(crate) const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
pub(crate) const OBJECTS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("objects");
/// It has the keys below.
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
pub(crate) const SEAT: &str = "seat";
pub(crate) const VOTE: &str = "vote";
pub(crate) const PURGED: &str = "purged";
pub(crate) const APPLIED: &str = "applied";
pub(crate) const POSITION: &str = "position";
/// redb's default is 1 GiB, and the record is in memory anyway.
const CACHE_BYTES: usize = 1 << 20;

pub(crate) type Result<T> = std::result::Result<T, redb::Error>;

/// A record with its place in the Raft log. A node starts from one.
#[derive(Default, Serialize, Deserialize)]
pub struct Image {
    pub(crate) applied: SnapshotMetaOf<Types>,
    pub(crate) record: Record,
}

/// The image with which an epoch begins.
impl From<Record> for Image {
    fn from(record: Record) -> Self {
        Self { record, ..Self::default() }
    }
}

impl Image {
    pub(crate) fn read(from: &ReadTransaction) -> Result<Self> {
        let mut record = Record { position: get(from, POSITION)?.unwrap_or_default(), ..Record::default() };
        for row in from.open_table(OBJECTS)?.iter()? {
            let (key, value) = row?;
            record.objects.insert(key.value().to_owned(), decode(value.value())?);
        }
        Ok(Self { applied: get(from, APPLIED)?.unwrap_or_default(), record })
    }

    pub(crate) fn write(&self, to: &WriteTransaction) -> Result<()> {
        to.delete_table(OBJECTS)?;
        let mut objects = to.open_table(OBJECTS)?;
        for (key, object) in &self.record.objects {
            objects.insert(key.as_str(), encode(object)?.as_slice())?;
        }
        put(to, POSITION, &self.record.position)?;
        put(to, APPLIED, &self.applied)
    }
}

/// Creates a store, or atomically replaces one that is closed.
pub fn create(path: &Path, seat: Seat, image: &Image) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let fill = || -> Result<()> {
        OpenOptions::new().write(true).create(true).truncate(true).mode(file::PRIVATE).open(&temporary)?;
        let database = Database::create(&temporary)?;
        let to = database.begin_write()?;
        to.open_table(LOG)?;
        put(&to, SEAT, &seat)?;
        if let Some(last) = image.applied.last_log_id {
            // Raft requires a vote that is no older than the log.
            let vote: VoteOf<Types> = Vote::new(last.leader_id.term, last.leader_id.node_id);
            put(&to, VOTE, &vote)?;
            put(&to, PURGED, &last)?;
        }
        image.write(&to)?;
        Ok(to.commit()?)
    };
    fill().map_err(to_io)?;
    #[expect(clippy::disallowed_methods, reason = "redb has written and synced the new file")]
    std::fs::rename(&temporary, path)?;
    file::sync_parent(path).map_err(io::Error::other)
}

/// Verifies all checksums. Damage is reported as [`io::ErrorKind::InvalidData`].
///
/// redb may panic on a damaged file, so call this in a process of its own.
pub fn check(path: &Path) -> io::Result<()> {
    let verify = || -> Result<()> {
        let mut database = Database::open(path)?;
        // A repair may drop the last commit, and with it a vote.
        if !database.check_integrity()? {
            return Err(redb::Error::Corrupted("a checksum is wrong".to_owned()));
        }
        Image::read(&database.begin_read()?).map(drop)
    };
    verify().map_err(to_io)
}

/// An open database.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Database>);

impl Disk {
    pub fn open(path: &Path) -> io::Result<Self> {
        let database = Database::builder().set_cache_size(CACHE_BYTES).open(path);
        Ok(Self(Arc::new(database.map_err(|error| to_io(error.into()))?)))
    }

    pub fn read<T>(&self, read: impl FnOnce(&ReadTransaction) -> Result<T>) -> io::Result<T> {
        self.0.begin_read().map_err(Into::into).and_then(|from| read(&from)).map_err(to_io)
    }

    /// Commits on another thread, so that a slow disk does not delay fencing.
    pub async fn write<T: Send + 'static>(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let database = Arc::clone(&self.0);
        let commit = move || -> Result<T> {
            let mut to = database.begin_write()?;
            // Otherwise redb takes damage to the last commit for a torn write, and silently goes back by one.
            to.set_two_phase_commit(true);
            let result = write(&to)?;
            to.commit()?;
            Ok(result)
        };
        tokio::task::spawn_blocking(commit).await?.map_err(to_io)
    }
}

pub(crate) fn get<T: DeserializeOwned>(from: &ReadTransaction, key: &str) -> Result<Option<T>> {
    from.open_table(META)?.get(key)?.map(|value| decode(value.value())).transpose()
}

pub(crate) fn put(to: &WriteTransaction, key: &str, value: &impl Serialize) -> Result<()> {
    to.open_table(META)?.insert(key, encode(value)?.as_slice())?;
    Ok(())
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    Ok(serde_json::to_vec(value).map_err(io::Error::from)?)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| redb::Error::Corrupted(error.to_string()))
}

fn to_io(error: redb::Error) -> io::Error {
    match error {
        redb::Error::Io(error) if error.raw_os_error().is_some() => error,
        redb::Error::DatabaseAlreadyOpen | redb::Error::PreviousIo => io::Error::other(error.to_string()),
        _ => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
    }
}
