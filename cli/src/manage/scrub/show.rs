//! `palisade volume scrub show`: the schedule and the results, and the files that have blocks in undecided chunks.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_control::render::plain;
use palisade_control::{DeviceStatus, ResourceStatus, SCRUB_CHUNK, ScrubStatus, running_resources};
use palisade_os::human;
use serde::Serialize;

use super::{backup_finding, scrubs, select};
use crate::engines::systemd_escape;
use crate::inspect::scrub::Summary;
use crate::inspect::status::text::moment;
use crate::node::split_brain::files;
use crate::output::print;

/// Chunks and files that the text lists.
const LISTED_MAX: usize = 20;

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Entry {
    resource: String,
    #[serde(flatten)]
    summary: Summary,
    /// The byte positions of the undecided chunks.
    chunks: Vec<u64>,
    /// The files that have blocks in them.
    files: Vec<String>,
    /// Why `files` is empty or incomplete.
    files_note: Option<String>,
}

pub fn run(target: Option<&str>, json: bool) -> Result<()> {
    let states = match target {
        Some(target) => vec![select(target)?],
        None => {
            let names = running_resources().context("cannot list the running engines")?;
            names.iter().filter_map(|name| select(name).ok()).collect()
        }
    };
    print(&if json {
        serde_json::to_string_pretty(&states.iter().flat_map(entries).collect::<Vec<_>>())? + "\n"
    } else if states.is_empty() {
        "No running volume can be scrubbed.\n".to_owned()
    } else {
        states.iter().map(text).collect()
    });
    Ok(())
}

pub fn text(state: &ResourceStatus) -> String {
    entries(state)
        .map(|entry| entry.text())
        .chain(backup_finding(state).map(|text| format!("  {text}\n")))
        .collect()
}

fn entries(state: &ResourceStatus) -> impl Iterator<Item = Entry> {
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

impl Entry {
    fn text(&self) -> String {
        let Summary { volume, interval, due, obstacle, percent, repaired, undecided, .. } = &self.summary;
        let name = format!("{}/{volume}", self.resource);
        let mut text = format!("{name}: {}\n", self.summary);
        let mut line = |label: &str, value: &str| text.push_str(&format!("  {label:<11}{}\n", plain(value)));
        let next = due.filter(|_| percent.is_none()).and_then(moment).map(|at| format!(", next due {at}"));
        let every =
            format!("every {}{}", human::duration(Duration::from_secs(*interval)), next.unwrap_or_default());
        line("schedule:", if *interval == 0 { "off" } else { &every });
        obstacle.iter().for_each(|why| line("waiting:", why));
        for (node, count) in repaired {
            line("repaired:", &format!("{count} on {node}; check its disk"));
        }
        if *undecided > 0 {
            let chunks: Vec<String> = self.chunks.iter().map(|at| (at / SCRUB_CHUNK).to_string()).collect();
            line(
                "undecided:",
                &format!("at MiB {}; the scrub has changed nothing there", some(&chunks).join(", ")),
            );
            for (index, file) in some(&self.files).iter().chain(&self.files_note).enumerate() {
                line(if index == 0 { "files:" } else { "" }, file);
            }
            let unit = format!("palisaded@{}", systemd_escape(&self.resource));
            line(
                "details:",
                &format!(
                    "journalctl -u {} -g Undecided, on each node",
                    shlex::try_quote(&unit).unwrap_or_default()
                ),
            );
            line("to settle:", &format!("palisade volume scrub resolve {name} --keep NODE"));
        }
        text
    }
}

fn some(items: &[String]) -> Vec<String> {
    let more = items.get(LISTED_MAX..).filter(|rest| !rest.is_empty());
    items
        .iter()
        .take(LISTED_MAX)
        .cloned()
        .chain(more.map(|rest| format!("and {} more", rest.len())))
        .collect()
}
