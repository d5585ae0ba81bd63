//! The last result of `palisade doctor --record`, for `palisade monitor metrics`, which runs without root and so cannot check.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Result;
use palisade_os::file;
use serde::{Deserialize, Serialize};

use super::report::Finding;

const BYTES_MAX: u64 = 4 << 20;

/// Everybody may read it, so it has no messages.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// Seconds since 1970.
    pub at: u64,
    /// The area, result and subject of each warning and error.
    pub findings: BTreeSet<[String; 3]>,
}

fn path() -> PathBuf {
    palisade_control::runtime_dir().join("doctor.json")
}

impl Record {
    pub fn read() -> Option<Self> {
        serde_json::from_str(&file::read_text(&path(), BYTES_MAX)?).ok()
    }

    pub fn write(findings: &[Finding]) -> Result<()> {
        let record = Self {
            at: palisade_os::clock::unix_seconds(),
            findings: findings.iter().filter_map(Finding::labels).collect(),
        };
        Ok(file::replace_unsynced(&path(), serde_json::to_string(&record)?, file::PUBLIC)?)
    }
}
