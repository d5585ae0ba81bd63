//! The nodes that `fence_palisade` has fenced, as this host records them. An engine does not connect to such a node.
//!
//! Each node has one file, named after it, with one line: its [`State`], and a stamp that orders the changes. A file that
//! cannot be read means `off` with the lowest stamp, so it is safe, and the next exchange with other hosts repairs it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use palisade_os::file::{self, FileError};
use serde::{Deserialize, Serialize};

const DIRECTORY: &str = "/var/lib/palisade/fenced";
const RECORD_BYTES_MAX: u64 = 64;
/// Records are padded with spaces, so that any of them can overwrite another.
const RECORD_BYTES: usize = 40;

/// Whether a node is fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// It is not.
    On,
    /// Until Pacemaker has readmitted it.
    OffByCluster,
    /// Until it is unfenced.
    Off,
}

const WORDS: [(State, &str); 3] =
    [(State::On, "on"), (State::OffByCluster, "off-by-cluster"), (State::Off, "off")];

/// The last change for one node. Of two records the greater one is valid, so a fence wins a tie.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record {
    /// Milliseconds since 1970, or more if an earlier record has a later time.
    pub stamp: u64,
    /// What it was changed to.
    pub state: State,
}

/// Records by node name.
pub type Records = BTreeMap<String, Record>;

impl Record {
    const DAMAGED: Self = Self { stamp: 0, state: State::Off };

    fn parse(text: &str) -> Self {
        let known = text.trim().split_once(' ').and_then(|(word, stamp)| {
            let (state, _) = WORDS.into_iter().find(|(_, known)| *known == word)?;
            Some(Self { stamp: stamp.parse().ok()?, state })
        });
        known.unwrap_or(Self::DAMAGED)
    }

    /// Whether the node is fenced.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.state != State::On
    }
}

/// Whether a node's name can be that of a file.
#[must_use]
pub fn is_valid_name(node: &str) -> bool {
    (1..=253).contains(&node.len()) && !node.starts_with('.') && !node.contains(['/', '\0'])
}

fn path(node: &str) -> PathBuf {
    PathBuf::from(DIRECTORY).join(node.to_ascii_lowercase())
}

/// The record of a node, if it has one.
#[must_use]
pub fn read(node: &str) -> Option<Record> {
    let path = Some(path(node)).filter(|path| is_valid_name(node) && file::exists(path))?;
    Some(Record::parse(&file::read_text(&path, RECORD_BYTES_MAX).unwrap_or_default()))
}

/// How long this host has had that record. If its clock was set back since, that counts as time passed.
#[must_use]
pub fn age(node: &str) -> Option<Duration> {
    Some(path(node).metadata().ok()?.modified().ok()?.elapsed().unwrap_or_else(|ahead| ahead.duration()))
}

/// Whether this host refuses to replicate with a node.
#[must_use]
pub fn is_fenced(node: &str) -> bool {
    // Corosync and drbd.conf may differ in whether a name has its domain.
    let records = all().unwrap_or_default();
    let of_node = records.iter().filter(|(name, _)| palisade_conf::hostnames_equal(name, node));
    of_node.map(|(_, record)| *record).chain(read(node)).max().is_some_and(|record| record.is_fenced())
}

/// All records of this host. The names are in lower case.
///
/// # Errors
/// The directory exists and cannot be read.
pub fn all() -> Result<Records, FileError> {
    match std::fs::read_dir(DIRECTORY) {
        Ok(files) => {
            let names = files.flatten().filter_map(|file| file.file_name().into_string().ok());
            Ok(names.filter_map(|node| Some((node.clone(), read(&node)?))).collect())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Records::new()),
        Err(error) => Err(file::failed("read", DIRECTORY.as_ref())(error)),
    }
}

/// The files that cannot be parsed.
#[must_use]
pub fn damaged() -> Vec<PathBuf> {
    let records = all().unwrap_or_default();
    records.iter().filter(|(_, record)| **record == Record::DAMAGED).map(|(node, _)| path(node)).collect()
}

/// Stores a record, or removes it, on stable storage. The caller has checked the name with [`is_valid_name`].
///
/// # Errors
/// The file system fails. The earlier record is then still valid.
pub fn write(node: &str, record: Option<Record>) -> Result<(), FileError> {
    let Some(Record { stamp, state }) = record else { return file::remove(&path(node)) };
    let word = WORDS.into_iter().find(|(known, _)| *known == state).map_or("off", |(_, word)| word);
    let text = format!("{:1$}\n", format!("{word} {stamp}"), RECORD_BYTES - 1);
    // In place only if the disk is full, because a reader may then see a part.
    file::replace(&path(node), &text, file::PUBLIC).or_else(|error| match error.source.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            file::overwrite(&path(node), text.as_bytes(), file::PUBLIC)
        }
        _ => Err(error),
    })
}

/// Allocates the file of a node, so that it can be fenced when the disk is full.
///
/// # Errors
/// The file system fails.
pub fn reserve(node: &str) -> Result<(), FileError> {
    if !is_valid_name(node) || path(node).metadata().is_ok_and(|file| file.len() == RECORD_BYTES as u64) {
        return Ok(());
    }
    write(node, read(node).or(Some(Record { stamp: 0, state: State::On })))
}

/// Checks the reserved file of a node, if there is one, without changing it.
///
/// # Errors
/// It cannot be written.
pub fn check_writable(node: &str) -> Result<(), FileError> {
    match std::fs::File::options().write(true).open(path(node)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(file::failed("write", &path(node))(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_record_fences_until_any_other_replaces_it() {
        let on = Record::parse("on 1\n");
        assert_eq!(on, Record { stamp: 1, state: State::On });
        assert!(Record::parse("off 1") > on);
        for damaged in ["", "on", "on x", "on -1", "\0\0\0", "ON 7"] {
            let record = Record::parse(damaged);
            assert!(record.is_fenced() && record < on, "{damaged:?}");
        }
    }

    #[test]
    fn a_name_stays_in_the_directory() {
        assert!(is_valid_name("alice.example.com"));
        assert!(!["", "..", ".x", "a/b", "/etc/passwd"].into_iter().any(is_valid_name));
    }
}
