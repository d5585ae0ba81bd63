//! `palisade snapshots list`. It takes no lock, so it also works during a restore.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail};
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_remote::nodes::Nodes;
use palisade_remote::view::find_layout;
use palisade_volume::storage::snapshots::Snapshot;
use serde::Serialize;

use super::survey;

/// One point in time.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Row {
    pub label: String,
    /// Seconds since 1970.
    pub created: Option<u64>,
    /// Bytes of the volume at that time.
    pub size: Option<u64>,
    pub scheduled: bool,
    pub replicas: Vec<Replica>,
    #[serde(skip)]
    time_ms: Option<u64>,
}

/// The snapshot on one node.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Replica {
    pub node: String,
    pub name: String,
    pub valid: bool,
    pub earlier_disk: bool,
    pub percent_full: Option<f64>,
    pub mounts: Vec<String>,
}

pub fn run(name: &str) -> Result<Vec<Row>> {
    let hosts = find_layout(name, &[])?.replicas().map(|member| member.host.clone()).collect();
    let (nodes, mut reasons) = Nodes::unlocked(&hosts, CONNECT_TIMEOUT);
    let rows = rows(survey(&nodes, name, &mut reasons));
    if reasons.messages().len() >= hosts.len() {
        bail!(reasons);
    }
    reasons.warn();
    Ok(rows)
}

/// A label has two rows if it was used again while a node that has it was down.
fn rows(snapshots: Vec<(String, Snapshot)>) -> Vec<Row> {
    let mut rows = BTreeMap::new();
    for (node, snapshot) in snapshots {
        let scheduled = snapshot.schedule().is_some();
        let Snapshot {
            label, name, tag, time_ms, is_invalid, is_of_earlier_disk, percent_full, mounts, ..
        } = snapshot;
        let row = rows.entry((label.clone(), tag.as_ref().map(|tag| tag.time_ms))).or_insert(Row {
            label,
            created: time_ms.map(|ms| ms / 1000),
            size: tag.map(|tag| tag.bytes),
            scheduled,
            replicas: Vec::new(),
            time_ms,
        });
        let mounts = mounts.iter().map(|at: &PathBuf| at.display().to_string()).collect();
        row.replicas.push(Replica {
            node,
            name,
            valid: !is_invalid,
            earlier_disk: is_of_earlier_disk,
            percent_full,
            mounts,
        });
    }
    let mut rows: Vec<Row> = rows.into_values().collect();
    rows.sort_by_key(|row| row.time_ms);
    rows
}
