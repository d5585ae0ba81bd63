//! `palisade volume split-brain show`.

use anyhow::Result;
use palisade_commands::split_brain::divergence::{Divergence, Sides};
use palisade_commands::split_brain::show::{find_files, side};
use palisade_ui::{errln, outln, print};
use palisade_volume::guard;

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
    sides.errors.messages().iter().for_each(|why| errln!("palisade volume split-brain: {why}."));
    if args.json {
        // Texts and numbers only: this cannot fail.
        outln!("{}", serde_json::to_string_pretty(&divergences).unwrap_or_default());
        return Ok(());
    }
    if sides.is_merging() {
        outln!("{name}: {}.", guard::merge::refusal(name));
        return Ok(());
    }
    if divergences.is_empty() {
        outln!("{}.", sides.nothing_detected(name));
    }
    for divergence in &divergences {
        print(&render(name, divergence));
    }
    Ok(())
}

/// Everything about two sides, and what ends their division.
fn render(name: &str, divergence: &Divergence) -> String {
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

#[cfg(test)]
mod tests {
    use palisade_commands::split_brain::divergence::{SideChanges, VolumeChanges};
    use palisade_control::Term;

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
