//! The nodes that this one knows. They are also kept outside the store, so that sessions work without it.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use palisade_os::file;
use palisade_record::Record;
use palisade_record::node::Node;
use palisade_record::record::Seen;
use serde::{Deserialize, Serialize};

pub struct Directory {
    path: PathBuf,
    known: Mutex<Known>,
}

#[derive(Default, Serialize, Deserialize)]
struct Known {
    nodes: Vec<Node>,
    /// Of the record that `nodes` is from.
    seen: Seen,
    #[serde(skip)]
    is_unsaved: bool,
}

impl Directory {
    /// A damaged file counts as empty, and is rewritten from the record.
    pub fn load(directory: &Path) -> Self {
        let path = directory.join("nodes.json");
        let known = std::fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        Self { path, known: Mutex::new(known.unwrap_or_default()) }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn nodes(&self) -> Vec<Node> {
        self.lock().nodes.clone()
    }

    pub fn get(&self, fingerprint: &str) -> Option<Node> {
        self.lock().nodes.iter().find(|node| node.fingerprint == fingerprint).cloned()
    }

    /// Adopts the list of this node's record, unless a newer one is known.
    pub fn follow(&self, record: &Record) {
        let mut known = self.lock();
        if !known.seen.covers(&record.position.seen) {
            let nodes = record.list().collect();
            *known = Known {
                is_unsaved: known.is_unsaved || known.nodes != nodes,
                nodes,
                seen: record.position.seen.clone(),
            };
        }
    }

    /// Learns from a member's record. The leader may be a node that joined while this one was down.
    pub fn learn(&self, nodes: &[Node], seen: &Seen) {
        let mut known = self.lock();
        if known.seen.covers(seen) {
            return;
        }
        let before = known.nodes.clone();
        if seen.covers(&known.seen) {
            (known.nodes, known.seen) = (nodes.to_vec(), seen.clone());
        } else {
            let is_new = |node: &&Node| before.iter().all(|old| old.fingerprint != node.fingerprint);
            known.nodes.extend(nodes.iter().filter(is_new).cloned());
        }
        known.is_unsaved |= known.nodes != before;
    }

    /// Writes the file if it is out of date.
    pub fn save(&self) -> anyhow::Result<()> {
        let mut known = self.lock();
        if known.is_unsaved {
            file::replace(&self.path, serde_json::to_vec(&*known)?, file::PRIVATE)?;
            known.is_unsaved = false;
        }
        Ok(())
    }
}
