//! Intent records: a change that a power cut interrupts is resumed or rolled back from them.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use palisade_os::file;

use crate::manage::remote::message::IntentRecord;

const DIRECTORY: &str = "/var/lib/palisade/volumes";

fn path(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{name}.json"))
}

/// The intent record of a volume, if any.
pub fn read(name: &str) -> Result<Option<IntentRecord>> {
    let path = path(name);
    match fs::read(&path) {
        Ok(text) => serde_json::from_slice(&text)
            .map(Some)
            .with_context(|| format!("cannot parse {}", path.display())),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(file::failed("read", &path)(e).into()),
    }
}

/// All readable intent records, sorted by name.
pub fn all() -> Vec<IntentRecord> {
    let files = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let mut records: Vec<IntentRecord> =
        files.filter_map(|file| read(file.file_name().to_str()?.strip_suffix(".json")?).ok()?).collect();
    records.sort_by(|a, b| a.layout.name.cmp(&b.layout.name));
    records
}

/// The intent record of a volume; an error if there is none.
pub fn require(name: &str) -> Result<IntentRecord> {
    read(name)?.with_context(|| format!("no operation on '{name}' is in progress on this node"))
}

pub fn write(record: &IntentRecord) -> Result<()> {
    let text = serde_json::to_string(record)?;
    Ok(file::replace(&path(&record.layout.name), &text, file::PRIVATE)?)
}

pub fn remove(name: &str) -> Result<()> {
    Ok(file::remove(&path(name))?)
}
