//! Notes about what is begun on this node: what a power cut interrupts is finished, or taken back, from them.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::manage::durable;
use crate::manage::remote::message::Note;

const FOLDER: &str = "/var/lib/palisade/volumes";

fn path(name: &str) -> PathBuf {
    Path::new(FOLDER).join(format!("{name}.json"))
}

/// The note about a volume.
pub fn read(name: &str) -> Result<Option<Note>, String> {
    let path = path(name);
    match fs::read(&path) {
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|e| format!("{}: {e}", path.display())),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(format!("{}: {e}", path.display())),
    }
}

/// All notes that can be read, by name.
pub fn all() -> Vec<Note> {
    let files = fs::read_dir(FOLDER).into_iter().flatten().flatten();
    let mut notes: Vec<Note> =
        files.filter_map(|file| read(file.file_name().to_str()?.strip_suffix(".json")?).ok()?).collect();
    notes.sort_by(|a, b| a.layout.name.cmp(&b.layout.name));
    notes
}

/// The note about a volume that has to be there.
pub fn need(name: &str) -> Result<Note, String> {
    read(name)?.ok_or_else(|| format!("nothing was begun here with '{name}'"))
}

pub fn write(note: &Note) -> Result<(), String> {
    let text = serde_json::to_string(note).map_err(|e| e.to_string())?;
    durable::write(&path(&note.layout.name), &text, durable::PRIVATE)
}

pub fn forget(name: &str) -> Result<(), String> {
    durable::remove(&path(name))
}
