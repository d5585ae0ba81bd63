//! What an engine leaves for the one that goes on with its resource: the commands that lead to its configuration.
//!
//! The file lies beside the control socket. It holds secrets, and only its owner can read it. An engine removes it when
//! it ends as it should, so that what is there was left by one that was killed or replaced. It counts until the next
//! boot.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{read_to_string, remove_file};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use palisade_os::file;
use serde::{Deserialize, Serialize};

use crate::{Command, PROTOCOL_VERSION, RosterSettings};

/// How an engine was configured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct EngineRecord {
    /// [`PROTOCOL_VERSION`] of the engine.
    protocol: u32,
    /// The boot in which it ran.
    boot: String,
    /// No command has made the node Primary. If a takeover does, the last user who lets go makes it Secondary.
    pub automatic: bool,
    /// The node is to be Primary again even if nobody uses its devices: the engine is being replaced.
    pub primary: bool,
    /// With `primary`: the peers that were connected.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub peers: BTreeSet<u8>,
    /// By volume: the generation of the data that a Primary serves while its own disk is not UpToDate.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<u16, u64>,
    /// By volume, on a Primary without a current copy: its promotion, and the incarnation of each holder.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tenures: BTreeMap<u16, (u64, BTreeMap<u8, u64>)>,
    /// By volume: the ID of the virtual machine that uses it by vhost-user.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub guests: BTreeMap<u16, u64>,
    /// What applied to the engine. The next one falls back on it if `palisade.toml` has become invalid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<RosterSettings>,
    /// What a new engine is to be told, in this order.
    pub commands: Vec<Command>,
}

impl EngineRecord {
    /// A record of this boot.
    #[must_use]
    pub fn new(automatic: bool, commands: Vec<Command>) -> Self {
        Self {
            protocol: PROTOCOL_VERSION,
            boot: palisade_os::boot_id(),
            automatic,
            primary: false,
            peers: BTreeSet::new(),
            generations: BTreeMap::new(),
            tenures: BTreeMap::new(),
            guests: BTreeMap::new(),
            settings: None,
            commands,
        }
    }

    /// The file beside a control socket.
    #[must_use]
    pub fn path(control_socket: &Path) -> PathBuf {
        control_socket.with_extension("record")
    }

    /// Replaces the file.
    ///
    /// # Errors
    /// It cannot be written; the old one stays.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        Ok(file::replace_unsynced(path, serde_json::to_vec(self)?, file::PRIVATE)?)
    }

    /// Reads the file; none if there is no file of this boot.
    ///
    /// # Errors
    /// It is there and cannot be understood.
    pub fn read(path: &Path) -> io::Result<Option<Self>> {
        let text = match read_to_string(path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        let record: Self = serde_json::from_str(&text)?;
        if record.protocol != PROTOCOL_VERSION {
            let why =
                format!("written for control protocol {}, expected {PROTOCOL_VERSION}", record.protocol);
            return Err(io::Error::new(ErrorKind::InvalidData, why));
        }
        Ok(Some(record).filter(|record| record.boot == palisade_os::boot_id()))
    }

    /// Makes the file say only what was served: the next engine is told anew what to serve.
    ///
    /// # Errors
    /// It is there and cannot be renamed.
    #[expect(clippy::disallowed_methods, reason = "a rename, not a replacement")]
    pub fn set_aside(path: &Path) -> io::Result<()> {
        match std::fs::rename(path, Self::aside(path)) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    /// The file that [`Self::set_aside`] makes.
    #[must_use]
    pub fn aside(path: &Path) -> PathBuf {
        path.with_extension("served")
    }

    /// Removes the file, if there is one.
    ///
    /// # Errors
    /// It is there and cannot be removed.
    pub fn remove(path: &Path) -> io::Result<()> {
        match remove_file(path) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn it_is_read_as_it_was_written_in_the_same_boot() {
        let dir = tempfile::tempdir().unwrap();
        let path = EngineRecord::path(&dir.path().join("my.res.sock"));
        assert_eq!(path.file_name().unwrap(), "my.res.record");
        assert_eq!(EngineRecord::read(&path).unwrap(), None);
        let record =
            EngineRecord::new(true, vec![Command::Detach { minor: 1, force: false, diskless: true }]);
        record.write(&path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(EngineRecord::read(&path).unwrap(), Some(record.clone()));
        EngineRecord { boot: "another".into(), ..record.clone() }.write(&path).unwrap();
        assert_eq!(EngineRecord::read(&path).unwrap(), None);
        EngineRecord { protocol: 0, ..record }.write(&path).unwrap();
        assert!(EngineRecord::read(&path).unwrap_err().to_string().contains("protocol 0"));
        EngineRecord::set_aside(&path).unwrap();
        EngineRecord::set_aside(&path).unwrap();
        assert!(!path.exists());
        EngineRecord::remove(&EngineRecord::aside(&path)).unwrap();
        EngineRecord::remove(&path).unwrap();
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
