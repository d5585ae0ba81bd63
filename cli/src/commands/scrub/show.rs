//! `palisade volume scrub show`.

use std::time::Duration;

use anyhow::Result;
use palisade_commands::scrub::backup_finding;
use palisade_commands::scrub::show::{Entry, entries, states};
use palisade_control::render::plain;
use palisade_control::{ResourceStatus, SCRUB_CHUNK};
use palisade_inspect::scrub::Summary;
use palisade_os::human;
use palisade_ui::print;
use palisade_ui::text::moment;
use palisade_volume::engines::systemd_escape;

use crate::commands::json;

/// Chunks and files that the text lists.
const LISTED_MAX: usize = 20;

pub fn run(target: Option<&str>, is_json: bool) -> Result<()> {
    let states = states(target)?;
    print(&if is_json {
        json(&Vec::from_iter(states.iter().flat_map(entries)))?
    } else if states.is_empty() {
        "No running volume can be scrubbed.\n".to_owned()
    } else {
        states.iter().map(text).collect()
    });
    Ok(())
}

pub fn text(state: &ResourceStatus) -> String {
    entries(state)
        .map(|entry| describe(&entry))
        .chain(backup_finding(state).map(|text| format!("  {text}\n")))
        .collect()
}

fn describe(entry: &Entry) -> String {
    let Summary { volume, interval, due, obstacle, percent, repaired, undecided, .. } = &entry.summary;
    let name = format!("{}/{volume}", entry.resource);
    let mut text = format!("{name}: {}\n", entry.summary);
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
        let chunks: Vec<String> = entry.chunks.iter().map(|at| (at / SCRUB_CHUNK).to_string()).collect();
        line(
            "undecided:",
            &format!("at MiB {}; the scrub has changed nothing there", some(&chunks).join(", ")),
        );
        for (index, file) in some(&entry.files).iter().chain(&entry.files_note).enumerate() {
            line(if index == 0 { "files:" } else { "" }, file);
        }
        let unit = format!("palisaded@{}", systemd_escape(&entry.resource));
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

fn some(items: &[String]) -> Vec<String> {
    let more = items.get(LISTED_MAX..).filter(|rest| !rest.is_empty());
    items
        .iter()
        .take(LISTED_MAX)
        .cloned()
        .chain(more.map(|rest| format!("and {} more", rest.len())))
        .collect()
}
