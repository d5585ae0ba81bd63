//! `palisade split-brain show`.

use palisade_control::{Term, render::plain};

use super::divide::{Alone, Changed, Division, Sides};
use super::files;
use crate::manage::remote::message::Task;
use crate::manage::volume::Outcome;

/// Files that are named for people; programs get all.
const FILES_SHOWN: usize = 10;

/// Says what each side wrote without the other, and when
///
/// For ext4 and XFS it names files, where their tools are installed. It changes nothing.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the resource
    name: String,
    /// Look for no files: that can take a minute
    #[arg(long)]
    no_files: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Outcome {
    let name = &args.name;
    let sides = Sides::ask(name, "show")?;
    let mut divisions = sides.divisions();
    if !args.no_files {
        divisions.iter_mut().for_each(|division| find_files(&sides, name, division));
    }
    sides.silent.iter().for_each(|why| eprintln!("palisade split-brain: {why}."));
    if args.json {
        // Texts and numbers only: this cannot fail.
        println!("{}", serde_json::to_string_pretty(&divisions).unwrap_or_default());
        return Ok(());
    }
    if divisions.is_empty() {
        println!("{name}: no two of its nodes are in a split brain.");
    }
    for division in &divisions {
        print!("{}", told(name, division));
    }
    Ok(())
}

/// Adds the files to a division.
pub fn find_files(sides: &Sides, name: &str, division: &mut Division) {
    for side in &mut division.sides {
        for changed in side.volumes.iter_mut().filter(|changed| changed.bytes > 0) {
            let (volume, sectors) = (changed.volume, files::places(&changed.runs));
            let is_all = sectors.len() < files::PLACES_MAX;
            let ask = Task::Files { name: name.to_owned(), volume, sectors };
            let found = sides.node(&side.node).map_err(|why| why.concat());
            match found.and_then(|node| node.ask::<Vec<String>>(&ask)) {
                Ok(found) => {
                    changed.files = Some(found);
                    if !is_all {
                        changed.remark = Some("only a part of the changes was looked at".to_owned());
                    }
                }
                Err(why) => changed.remark = Some(why),
            }
        }
    }
}

/// Everything about two sides, and what ends their division.
pub fn told(name: &str, division: &Division) -> String {
    let [one, other] = &division.sides;
    let mut text = format!("{name}: {} and {} wrote without each other.\n", one.node, other.node);
    text += &side(one, &other.node);
    text += &side(other, &one.node);
    text += "Choose the side to keep. The other one gives up what it wrote alone:\n";
    for keeper in [one, other] {
        text += &format!("    palisade split-brain resolve {name} --keep {}\n", keeper.node);
    }
    text
}

/// One side, in sentences.
pub fn side(side: &Alone, other: &str) -> String {
    let since = side.since.map_or_else(String::new, |since| format!(" alone since {}", time(since)));
    let mut text = format!("{}:{since}\n", side.node);
    for term in &side.primary {
        text += &format!("    {}\n", term_as_primary(term));
    }
    if side.volumes.is_empty() {
        return text + "    It does not tell what it wrote.\n";
    }
    if side.primary.is_empty() {
        text += "    It is not known when it was Primary.\n";
    }
    for changed in &side.volumes {
        text += &changes(changed, other);
    }
    text
}

fn changes(changed: &Changed, other: &str) -> String {
    let both = match changed.both {
        0 => String::new(),
        both => format!("; {other} changed {} of that as well", bytes(both)),
    };
    let mut text = format!("    volume {}: {} changed{both}\n", changed.volume, bytes(changed.bytes));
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
    let from = time(term.from);
    match term.until {
        None => format!("Primary since {from}"),
        Some(until) if term.lost => {
            format!("Primary from {from}, until its engine was lost before {}", time(until))
        }
        Some(until) => format!("Primary from {from} to {}", time(until)),
    }
}

/// In the time zone of whoever reads it.
fn time(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    time.map_or_else(
        || seconds.to_string(),
        |time| time.to_zoned_datetime(jiff::tz::TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S").to_string(),
    )
}

/// Bytes in the unit that fits.
pub fn bytes(bytes: u64) -> String {
    let (unit, power) = match bytes {
        b if b < 1 << 20 => ("KiB", 10),
        b if b < 1 << 30 => ("MiB", 20),
        _ => ("GiB", 30),
    };
    format!("{:.1} {unit}", bytes as f64 / f64::from(1u32 << power))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_division_is_told_in_sentences() {
        let changed = Changed {
            volume: 0,
            bytes: 3 << 20,
            both: 4096,
            files: Some((0..12).map(|n| format!("/f{n}\u{1b}")).collect()),
            ..Changed::default()
        };
        let alone = |node: &str, primary| Alone {
            node: node.into(),
            since: Some(1_700_000_000),
            primary,
            volumes: vec![changed.clone()],
        };
        let lost = Term { from: 1_600_000_000, until: Some(1_700_000_100), lost: true };
        let text = told("r0", &Division { sides: [alone("alice", vec![lost]), alone("bob", vec![])] });
        for part in [
            "r0: alice and bob wrote without each other.",
            "until its engine was lost before 2023-11-14",
            "volume 0: 3.0 MiB changed; bob changed 4.0 KiB of that as well",
            "        /f9\u{fffd}\n        and 2 more",
            "It is not known when",
            "    palisade split-brain resolve r0 --keep bob\n",
        ] {
            assert!(text.contains(part), "'{part}' is not in\n{text}");
        }
    }
}
