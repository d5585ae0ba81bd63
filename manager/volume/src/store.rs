//! Records below `/var/lib/palisade`: one JSON file for each name.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use palisade_os::file;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A directory with one record for each name.
#[derive(Clone, Copy)]
pub struct Store(pub &'static str);

/// A record that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{} is damaged ({why}); {remedy}", path.display())]
pub struct Damaged {
    pub path: PathBuf,
    pub why: String,
    pub remedy: String,
}

impl Store {
    fn path(self, name: &str) -> PathBuf {
        Path::new(self.0).join(format!("{name}.json"))
    }

    pub fn has(self, name: &str) -> bool {
        file::exists(&self.path(name))
    }

    pub fn read<T: DeserializeOwned>(self, name: &str) -> Result<Option<T>> {
        let path = self.path(name);
        match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text)
                .map(Some)
                .with_context(|| format!("cannot parse {}", path.display())),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(file::failed("read", &path)(e).into()),
        }
    }

    /// All readable records, sorted by name. [`Self::damaged`] has the others.
    pub fn all<T: DeserializeOwned>(self) -> Vec<T> {
        self.names().iter().filter_map(|name| self.read(name).ok()?).collect()
    }

    /// The records that cannot be read. `NAME` in the remedy stands for the name of each.
    pub fn damaged<T: DeserializeOwned>(self, remedy: &str) -> Vec<Damaged> {
        let of = |name: &String| {
            let error = self.read::<T>(name).err()?;
            let path = self.path(name);
            // Most records are only for root.
            let is_private =
                fs::File::open(&path).is_err_and(|why| why.kind() == ErrorKind::PermissionDenied);
            (!is_private).then(|| Damaged {
                path,
                why: error.root_cause().to_string(),
                remedy: remedy.replace("NAME", name),
            })
        };
        self.names().iter().filter_map(of).collect()
    }

    pub fn names(self) -> Vec<String> {
        let files = fs::read_dir(self.0).into_iter().flatten().flatten();
        let mut names: Vec<String> = files
            .filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned()))
            .collect();
        names.sort();
        names
    }

    pub fn write(self, name: &str, record: &impl Serialize) -> Result<()> {
        Ok(file::replace(&self.path(name), serde_json::to_string(record)?, file::PRIVATE)?)
    }

    /// As [`Self::write`], for a record that everybody may read.
    pub fn write_public(self, name: &str, record: &impl Serialize) -> Result<()> {
        Ok(file::replace(&self.path(name), serde_json::to_string(record)?, file::PUBLIC)?)
    }

    pub fn remove(self, name: &str) -> Result<()> {
        Ok(file::remove(&self.path(name))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_record_is_either_read_or_reported() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store(directory.path().display().to_string().leak());
        for (name, text) in [("good", "[1]"), ("short", "[1"), ("wrong", "{}")] {
            fs::write(store.path(name), text).unwrap();
        }
        assert_eq!(store.all::<Vec<u8>>(), [[1]]);
        let found: Vec<_> =
            store.damaged::<Vec<u8>>("NAME").into_iter().map(|one| (one.path, one.remedy)).collect();
        assert_eq!(found, ["short", "wrong"].map(|name| (store.path(name), name.to_owned())));
    }
}
