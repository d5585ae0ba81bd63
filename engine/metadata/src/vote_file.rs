//! The roster's records of volumes without a disk. One file holds many, so one write serves all that changed meanwhile.
//!
//! The file is written as a whole, and removed when it has no record. A file that is not valid is never overwritten, because it
//! may be another program's: it is renamed first. Numbers are big-endian:
//!
//! | bytes | field |
//! | --- | --- |
//! | 8 | magic |
//! | for each volume: 4, n, 4, 196, 256 | length of the resource's name, the name, the volume number, the ledger ([`Encoded`]), its annex |
//! | 4 | CRC-32C of the above |

use crate::note;
use palisade_os::file;
use palisade_roster::{Encoded, Ledger};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"PalVote3";
/// The files of version 0.2, whose ledgers have no annex.
const MAGIC_WITHOUT_ANNEX: &[u8; 8] = b"PalVote2";
/// Enough for 100,000 volumes.
const FILE_BYTES_MAX: u64 = 64 << 20;

type Votes = BTreeMap<(String, u32), Ledger>;

/// The contents of the file, and who waits for them to be stored.
#[derive(Debug)]
pub struct VoteFile<Waiter> {
    path: PathBuf,
    votes: Votes,
    /// Who waits for the next write. `None` if nothing has changed.
    next: Option<Vec<Waiter>>,
    /// The same for the write in progress.
    writing: Option<Vec<Waiter>>,
    /// The last write has failed, perhaps after a rename that is not on stable storage.
    has_failed: bool,
}

/// The file of the engine of a resource.
#[must_use]
pub fn path_of(resource: &str) -> PathBuf {
    note::state_directory(None).join(format!("{resource}.votes"))
}

/// Removes the file, if there is one and it is valid.
///
/// # Errors
/// Of the file system.
pub fn remove(path: &Path) -> io::Result<()> {
    match read(path) {
        Ok(_) => Ok(file::remove(path)?),
        Err(e) if is_missing(&e) || e.kind() == io::ErrorKind::InvalidData => Ok(()),
        Err(e) => Err(e),
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Renames a file that is not valid to `NAME.invalid-N`.
#[expect(clippy::disallowed_methods, reason = "moves a file aside; nothing is replaced")]
fn set_aside(path: &Path) -> io::Result<()> {
    if read(path).is_err_and(|e| e.kind() == io::ErrorKind::InvalidData) {
        let mut names = (1..u32::MAX).map(|n| path.with_added_extension(format!("invalid-{n}")));
        let free = names.find(|name| name.symlink_metadata().is_err());
        std::fs::rename(path, free.ok_or(io::ErrorKind::AlreadyExists)?)?;
    }
    Ok(())
}

impl<Waiter> VoteFile<Waiter> {
    /// Reads the file. One that is missing has no records. So has one that cannot be read, and the error is returned with it:
    /// a voter without a record is safe, because it does not vote until it is readmitted.
    pub fn open(path: PathBuf) -> (Self, Option<io::Error>) {
        let (votes, error) = match read_synced(&path) {
            Ok(votes) => (votes, None),
            Err(e) => (Votes::new(), Some(e).filter(|e| !is_missing(e))),
        };
        (Self { path, votes, next: None, writing: None, has_failed: error.is_some() }, error)
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The record of a volume.
    pub fn get(&self, resource: &str, volume: u16) -> Option<Ledger> {
        self.votes.get(&(resource.to_owned(), volume.into())).copied()
    }

    /// Replaces or removes the record of a volume. [`Self::finish_write`] returns `waiter` when that is stored, or has failed.
    pub fn set(&mut self, resource: &str, volume: u16, ledger: Option<Ledger>, waiter: Waiter) {
        let key = (resource.to_owned(), volume.into());
        match ledger {
            Some(ledger) => self.votes.insert(key, ledger),
            None => self.votes.remove(&key),
        };
        self.next.get_or_insert_default().push(waiter);
    }

    /// Removes the record of a volume that no longer votes from this file.
    pub fn forget(&mut self, resource: &str, volume: u16) {
        if self.votes.remove(&(resource.to_owned(), volume.into())).is_some() {
            self.next.get_or_insert_default();
        }
    }

    /// Whether no write is due or in progress.
    pub fn is_idle(&self) -> bool {
        self.next.is_none() && self.writing.is_none()
    }

    /// Returns the next write, if one is due and none is in progress. It blocks, so the caller runs it on another thread.
    pub fn begin_write(&mut self) -> Option<impl FnOnce() -> io::Result<()> + Send + use<Waiter>> {
        if self.writing.is_some() {
            return None;
        }
        self.writing = Some(self.next.take()?);
        let (path, bytes) = (self.path.clone(), (!self.votes.is_empty()).then(|| encode(&self.votes)));
        let has_failed = self.has_failed;
        Some(move || {
            let Some(bytes) = bytes else { return remove(&path) };
            set_aside(&path)?;
            Ok(match has_failed {
                true => file::replace(&path, bytes, file::PUBLIC),
                false => file::overwrite(&path, &bytes, file::PUBLIC),
            }?)
        })
    }

    /// The write has ended. Returns who waited for it.
    pub fn finish_write(&mut self, succeeded: bool) -> Vec<Waiter> {
        self.has_failed = !succeeded;
        self.writing.take().unwrap_or_default()
    }
}

/// A killed writer may have left its last record in the page cache only. Sync it before it is used.
fn read_synced(path: &Path) -> io::Result<Votes> {
    let votes = read(path)?;
    File::open(path)?.sync_all()?;
    file::sync_parent(path)?;
    Ok(votes)
}

fn read(path: &Path) -> io::Result<Votes> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    decode(&bytes).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the file is damaged"))
}

fn encode(votes: &Votes) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for ((resource, volume), ledger) in votes {
        (resource.len() as u32).encode(&mut bytes);
        bytes.extend(resource.as_bytes());
        volume.encode(&mut bytes);
        ledger.encode(&mut bytes);
        ledger.encode_annex(&mut bytes);
    }
    crc32c::crc32c(&bytes).encode(&mut bytes);
    bytes
}

fn decode(bytes: &[u8]) -> Option<Votes> {
    let (checked, crc) = bytes.split_last_chunk()?;
    let (magic, mut rest) = checked.split_first_chunk()?;
    if ![MAGIC, MAGIC_WITHOUT_ANNEX].contains(&magic) || u32::from_be_bytes(*crc) != crc32c::crc32c(checked) {
        return None;
    }
    let mut votes = Votes::new();
    while !rest.is_empty() {
        let length = u32::decode(&mut rest)? as usize;
        let resource = str::from_utf8(rest.split_off(..length)?).ok()?.to_owned();
        let (volume, ledger) = (u32::decode(&mut rest)?, Ledger::decode(&mut rest)?);
        votes.insert(
            (resource, volume),
            if magic == MAGIC { ledger.decode_annex(&mut rest)? } else { ledger },
        );
    }
    Some(votes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_roster::{NodeMask, Roster, Voter};

    fn ledger(holders: u64) -> Ledger {
        Ledger { voter: Voter::new(Roster::first(NodeMask(7), NodeMask(holders))), ..Ledger::default() }
    }

    #[test]
    fn a_file_without_annexes_is_read() {
        let mut bytes = b"PalVote2\0\0\0\x02r0\0\0\0\x05".to_vec();
        ledger(3).encode(&mut bytes);
        crc32c::crc32c(&bytes).encode(&mut bytes);
        assert_eq!(decode(&bytes), Some(Votes::from([(("r0".to_owned(), 5), ledger(3))])));
    }

    #[test]
    fn changes_during_a_write_share_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("votes");
        let (mut file, error) = VoteFile::open(path.clone());
        assert!(error.is_none() && file.is_idle());
        file.set("r0", 0, Some(ledger(3)), 'a');
        let first = file.begin_write().unwrap();
        file.set("r0", 0, Some(ledger(1)), 'b');
        file.set("r1", 2, Some(ledger(2)), 'c');
        assert!(file.begin_write().is_none());
        let stored = |resource, volume| VoteFile::<()>::open(path.clone()).0.get(resource, volume);

        first().unwrap();
        assert_eq!(file.finish_write(true), ['a']);
        assert_eq!([stored("r0", 0), stored("r1", 2)], [Some(ledger(3)), None]);

        file.begin_write().unwrap()().unwrap();
        assert_eq!(file.finish_write(true), ['b', 'c']);
        assert_eq!([stored("r0", 0), stored("r1", 2)], [Some(ledger(1)), Some(ledger(2))]);

        file.forget("r0", 0);
        file.begin_write().unwrap()().unwrap();
        assert_eq!([stored("r0", 0), stored("r1", 2)], [None, Some(ledger(2))]);
    }

    #[test]
    fn the_write_after_a_failure_replaces_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("votes");
        let mut file = VoteFile::open(path.clone()).0;
        let [first, second, retry] = [true, false, true].map(|succeeded| {
            file.set("r0", 0, Some(ledger(3)), ());
            file.begin_write().unwrap()().unwrap();
            file.finish_write(succeeded);
            std::os::unix::fs::MetadataExt::ino(&path.metadata().unwrap())
        });
        assert_eq!((first == second, second == retry), (true, false));
    }

    #[test]
    fn another_program_s_file_is_neither_removed_nor_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("votes");
        for n in 1..=2 {
            std::fs::write(&path, format!("ballot {n}")).unwrap();
            remove(&path).unwrap();
            let (mut file, error) = VoteFile::open(path.clone());
            assert_eq!(error.unwrap().kind(), io::ErrorKind::InvalidData);
            file.set("r0", 0, Some(ledger(3)), ());
            file.begin_write().unwrap()().unwrap();
        }
        for n in 1..=2 {
            let kept = std::fs::read_to_string(directory.path().join(format!("votes.invalid-{n}")));
            assert_eq!(kept.unwrap(), format!("ballot {n}"));
        }
        remove(&path).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_damaged_or_truncated_file_has_no_records() {
        let votes = Votes::from([(("r0".to_owned(), 0), ledger(3))]);
        let bytes = encode(&votes);
        assert_eq!(decode(&bytes), Some(votes));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!([decode(&damaged), decode(&bytes[..at])], [None, None]);
        }
    }
}
