//! Intent records: a change that a power cut interrupts is resumed or rolled back from them.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::manage::durable;
use crate::manage::remote::message::IntentRecord;

const DIRECTORY: &str = "/var/lib/palisade/volumes";

fn path(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{name}.json"))
}

/// The intent record of a volume, if any.
pub fn read(name: &str) -> Result<Option<IntentRecord>, String> {
    let path = path(name);
    match fs::read(&path) {
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|e| format!("{}: {e}", path.display())),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(format!("{}: {e}", path.display())),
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
pub fn require(name: &str) -> Result<IntentRecord, String> {
    read(name)?.ok_or_else(|| format!("no operation on '{name}' is in progress on this node"))
}

pub fn write(record: &IntentRecord) -> Result<(), String> {
    let text = serde_json::to_string(record).map_err(|e| e.to_string())?;
    durable::write(&path(&record.layout.name), &text, durable::PRIVATE)
}

pub fn remove(name: &str) -> Result<(), String> {
    durable::remove(&path(name))
}
