//! The administrator's program that prepares a volume's user, such as a database, for a snapshot.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_control::Role;
use palisade_os::{child, file};

use crate::tool;

/// A hook has the name of its volume.
const DIRECTORY: &str = "/etc/palisade/snapshot-hooks";

const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Hook {
    path: PathBuf,
    volume: String,
    label: String,
}

impl Hook {
    /// The hook of a volume, if it has one and this node is its Primary.
    pub fn find(volume: &str, label: &str) -> Result<Option<Self>> {
        let path = Path::new(DIRECTORY).join(volume);
        let is_due =
            file::exists(&path) && tool::state(volume)?.is_some_and(|state| state.role == Role::Primary);
        Ok(is_due.then(|| Self { path, volume: volume.to_owned(), label: label.to_owned() }))
    }

    /// Runs before the file system is frozen.
    pub fn freeze(&self) -> Result<()> {
        self.run("freeze").context("no snapshot was taken, because its hook failed")
    }

    /// Runs after it is thawed.
    pub fn thaw(&self) -> Result<()> {
        self.run("thaw").context("the hook failed after the snapshot")
    }

    fn run(&self, step: &str) -> Result<()> {
        let variables = [("PALISADE_VOLUME", &self.volume), ("PALISADE_SNAPSHOT", &self.label)];
        let output = child::Command::new(&self.path, [step]).envs(variables).run(TIMEOUT)?;
        Ok(output.checked(&format!("{} {step}", self.path.display())).map(drop)?)
    }
}
