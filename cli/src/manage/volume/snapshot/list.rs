//! `palisade snapshots list`. It takes no lock, so it also works during a restore.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail};
use palisade_os::human;
use serde::Serialize;

use super::survey;
use crate::node::transport::CONNECT_TIMEOUT;
use crate::remote::nodes::Nodes;
use crate::remote::view::find_layout;
use crate::storage::snapshots::Snapshot;

/// List the snapshots of a volume on all its replicas, oldest first
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// One point in time.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Row {
    label: String,
    /// Seconds since 1970.
    created: Option<u64>,
    /// Bytes of the volume at that time.
    size: Option<u64>,
    scheduled: bool,
    replicas: Vec<Replica>,
    #[serde(skip)]
    time_ms: Option<u64>,
}

/// The snapshot on one node.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Replica {
    node: String,
    name: String,
    valid: bool,
    earlier_disk: bool,
    percent_full: Option<f64>,
    mounts: Vec<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let hosts = find_layout(&args.name, &[])?.replicas().map(|member| member.host.clone()).collect();
    let (nodes, mut reasons) = Nodes::unlocked(&hosts, CONNECT_TIMEOUT);
    let rows = rows(survey(&nodes, &args.name, &mut reasons));
    if reasons.messages().len() >= hosts.len() {
        bail!(reasons);
    }
    reasons.warn();
    if args.json {
        println!("{}", serde_json::to_string_pretty(&rows)?);
    } else {
        print!("{}", table(&rows));
    }
    Ok(())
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

fn table(rows: &[Row]) -> String {
    let cells = rows.iter().map(|row| {
        let nodes: Vec<&str> = row.replicas.iter().map(|replica| replica.node.as_str()).collect();
        let notes: Vec<String> = row.replicas.iter().flat_map(notes).collect();
        [
            row.label.clone(),
            row.created.map_or_else(|| "-".to_owned(), crate::output::local_time),
            row.size.map_or_else(|| "-".to_owned(), human::size),
            if row.scheduled { "schedule" } else { "manual" }.to_owned(),
            nodes.join(","),
            notes.join("; "),
        ]
    });
    crate::output::table(["LABEL", "CREATED", "SIZE", "TAKEN BY", "REPLICAS", "NOTES"], cells)
}

fn notes(
    Replica { node, valid, earlier_disk, percent_full, mounts, .. }: &Replica,
) -> impl Iterator<Item = String> {
    let fill = if *valid {
        percent_full.map(|percent| format!("{percent:.0} % full on {node}"))
    } else {
        Some(format!("invalid on {node}"))
    };
    let earlier = earlier_disk.then(|| format!("of an earlier disk on {node}"));
    fill.into_iter().chain(earlier).chain(mounts.iter().map(move |at| format!("mounted on {node} at {at}")))
}
