//! Finds the files that each side of a split brain has changed, and describes a side.

use palisade_control::Term;
use palisade_control::render::plain;
use palisade_node::message::Task;
use palisade_node::split_brain::files;
use palisade_os::human;
use palisade_ui::text::local_time;

use super::divergence::{Divergence, SideChanges, Sides, VolumeChanges};

/// Files that are named for people; programs get all.
const FILES_SHOWN: usize = 10;

/// Adds the files to a division.
pub fn find_files(sides: &Sides, name: &str, divergence: &mut Divergence) {
    for side in &mut divergence.sides {
        for changed in side.volumes.iter_mut().filter(|changed| changed.bytes > 0) {
            let (volume, sectors) = (changed.volume, files::sample_sectors(&changed.runs));
            let is_all = sectors.len() < files::SAMPLES_MAX;
            let ask = Task::ChangedFiles { name: name.to_owned(), volume, sectors };
            match sides.node(&side.node).and_then(|node| node.request::<Vec<String>>(&ask)) {
                Ok(found) => {
                    changed.files = Some(found);
                    if !is_all {
                        changed.remark = Some("only a sample of the changed blocks was checked".to_owned());
                    }
                }
                Err(why) => changed.remark = Some(palisade_os::error::report(&*why)),
            }
        }
    }
}

/// One side, in sentences.
pub fn side(side: &SideChanges, other: &str) -> String {
    let since =
        side.since.map_or_else(String::new, |since| format!(" disconnected since {}", local_time(since)));
    let mut text = format!("{}:{since}\n", side.node);
    for term in &side.primary {
        text += &format!("    {}\n", term_as_primary(term));
    }
    if side.volumes.is_empty() {
        return text + "    The node did not report its changes.\n";
    }
    if side.inconsistent {
        text += "    Its disk is Inconsistent, as after an interrupted resync.\n";
    }
    if side.forked {
        text += "    If a node was restored from an older copy or promoted by force, the sizes below can be wrong on both sides.\n";
    }
    if side.primary.is_empty() {
        text += "    No record of when it was Primary.\n";
    }
    for changed in &side.volumes {
        text += &changes(changed, other);
    }
    if side.volumes.iter().any(|changed| changed.files.is_some()) {
        text += "    Unless the file system was unmounted cleanly, its newest files may be missing from this list.\n";
    }
    text
}

fn changes(changed: &VolumeChanges, other: &str) -> String {
    let both = match changed.both {
        0 => String::new(),
        both => format!("; {} of that also changed on {other}", human::size(both)),
    };
    let mut text = format!("    volume {}: {} changed{both}\n", changed.volume, human::size(changed.bytes));
    let found = changed.files.as_deref().unwrap_or_default();
    found.iter().take(FILES_SHOWN).for_each(|file| text += &format!("        {}\n", plain(file)));
    if found.len() > FILES_SHOWN {
        text += &format!("        and {} more (--json shows all)\n", found.len() - FILES_SHOWN);
    }
    if let Some(remark) = &changed.remark {
        text += &format!("        Files: {}.\n", plain(remark.trim_end_matches('.')));
    }
    text
}

fn term_as_primary(term: &Term) -> String {
    let from = local_time(term.from);
    match term.until {
        None => format!("Primary since {from}"),
        Some(until) if term.lost => {
            format!("Primary from {from} until its engine died, some time before {}", local_time(until))
        }
        Some(until) => format!("Primary from {from} to {}", local_time(until)),
    }
}
