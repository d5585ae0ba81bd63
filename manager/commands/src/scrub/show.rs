//! `palisade volume scrub show`: the schedule and the results, and the files that have blocks in undecided chunks.

use std::path::Path;

use anyhow::{Context, Result};
use palisade_control::{DeviceStatus, ResourceStatus, SCRUB_CHUNK, ScrubStatus, running_resources};
use palisade_inspect::scrub::Summary;
use palisade_node::split_brain::files;
use serde::Serialize;

use super::{scrubs, select};

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Entry {
    pub resource: String,
    #[serde(flatten)]
    pub summary: Summary,
    /// The byte positions of the undecided chunks.
    pub chunks: Vec<u64>,
    /// The files that have blocks in them.
    pub files: Vec<String>,
    /// Why `files` is empty or incomplete.
    pub files_note: Option<String>,
}

/// The state of one resource or volume, or of all that run.
pub fn states(target: Option<&str>) -> Result<Vec<ResourceStatus>> {
    let Some(target) = target else {
        let names = running_resources().context("cannot list the running engines")?;
        return Ok(names.iter().filter_map(|name| select(name).ok()).collect());
    };
    Ok(vec![select(target)?])
}

pub fn entries(state: &ResourceStatus) -> impl Iterator<Item = Entry> {
    scrubs(state).map(|(device, scrub)| {
        let (files, files_note) = find_files(device, scrub);
        Entry {
            resource: state.name.clone(),
            summary: Summary::of(state, device, scrub),
            chunks: scrub.progress.undecided.iter().copied().collect(),
            files,
            files_note,
        }
    })
}

fn find_files(device: &DeviceStatus, scrub: &ScrubStatus) -> (Vec<String>, Option<String>) {
    let runs: Vec<_> = scrub.progress.undecided.iter().map(|at| (at / 512, SCRUB_CHUNK / 512)).collect();
    if runs.is_empty() {
        return (Vec::new(), None);
    }
    let Some(disk) = &device.backing_dev else {
        return (Vec::new(), Some("run this command on a node that has a replica".to_owned()));
    };
    let sectors = files::sample_sectors(&runs);
    let is_sample = sectors.len() as u64 * 4096 < scrub.progress.undecided_bytes();
    match files::at(Path::new(disk), &sectors) {
        Ok(found) if is_sample => (found, Some("only a sample of the blocks was looked up".to_owned())),
        Ok(found) if found.is_empty() => {
            (found, Some("none; the chunks hold metadata or free space".to_owned()))
        }
        Ok(found) => (found, None),
        Err(why) => (Vec::new(), Some(why.to_string())),
    }
}
