//! `palisade volume split-brain show`.

use anyhow::Result;
use palisade_control::Term;
use palisade_control::render::plain;
use palisade_os::human;

use super::divergence::{Divergence, SideChanges, Sides, VolumeChanges};
use crate::guard;
use crate::node::message::Task;
use crate::node::split_brain::files;
use crate::output::local_time;

/// Files that are named for people; programs get all.
const FILES_SHOWN: usize = 10;

/// Show what each side changed while disconnected, and when
///
/// On ext4 and XFS, also lists the changed files if the file system's tools are installed. This command is read-only.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the resource
    name: String,
    /// Skip the search for changed files, which can take a minute
    #[arg(long)]
    no_files: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let sides = Sides::collect(name, "show")?;
    let mut divergences = sides.divergences();
    if !args.no_files {
        divergences.iter_mut().for_each(|divergence| find_files(&sides, name, divergence));
    }
    sides.errors.messages().iter().for_each(|why| eprintln!("palisade split-brain: {why}."));
    if args.json {
        // Texts and numbers only: this cannot fail.
        println!("{}", serde_json::to_string_pretty(&divergences).unwrap_or_default());
        return Ok(());
    }
    if sides.is_merging() {
        println!("{name}: {}.", guard::merge::refusal(name));
        return Ok(());
    }
    if divergences.is_empty() {
        println!("{}.", sides.nothing_detected(name));
    }
    for divergence in &divergences {
        print!("{}", render(name, divergence));
    }
    Ok(())
}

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

/// Everything about two sides, and what ends their division.
pub fn render(name: &str, divergence: &Divergence) -> String {
    let [one, other] = &divergence.sides;
    let mut text = format!("{name}: split brain between {} and {}.\n", one.node, other.node);
    text += &side(one, &other.node);
    text += &side(other, &one.node);
    if let Some(keeper) = divergence.only_usable() {
        text += "Only one side can be kept:\n";
        return text + &format!("    palisade volume split-brain resolve {name} --keep {}\n", keeper.node);
    }
    text += "Choose the side to keep. The other side's changes will be discarded:\n";
    for keeper in [one, other] {
        text += &format!("    palisade volume split-brain resolve {name} --keep {}\n", keeper.node);
    }
    text += "If the sides wrote to different logical volumes or partitions, you can keep both:\n";
    text + &format!("    palisade volume split-brain merge {name} --dry-run\n")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_division_is_told_in_sentences() {
        let changed = VolumeChanges {
            volume: 0,
            bytes: 3 << 20,
            both: 4096,
            files: Some((0..12).map(|n| format!("/f{n}\u{1b}")).collect()),
            ..VolumeChanges::default()
        };
        let alone = |node: &str, primary| SideChanges {
            node: node.into(),
            since: Some(1_700_000_000),
            primary,
            inconsistent: false,
            forked: false,
            volumes: vec![changed.clone()],
        };
        let lost = Term { from: 1_600_000_000, until: Some(1_700_000_100), lost: true };
        let text = render("r0", &Divergence { sides: [alone("alice", vec![lost]), alone("bob", vec![])] });
        for part in [
            "r0: split brain between alice and bob.",
            "until its engine died, some time before 2023-11-14",
            "volume 0: 3 MiB changed; 4 KiB of that also changed on bob",
            "        /f9\u{fffd}\n        and 2 more",
            "No record of when",
            "    palisade volume split-brain resolve r0 --keep bob\n",
        ] {
            assert!(text.contains(part), "'{part}' is not in\n{text}");
        }
    }
}
