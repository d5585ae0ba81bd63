//! The few forms of shell lines that the recordings consist of, as things to do here.

use std::ops::Range;

/// One thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Act {
    /// A command line of ours.
    Tool(String),
    /// `qemu-io` commands on a volume.
    Io { volume: u16, commands: Vec<String> },
    /// Other content in a volume's backing device, behind the engine's back.
    Damage { volume: u16, position: u64, content: Vec<u8> },
    /// The backing device of volume 0 has so many sectors from then on, and some of them fail.
    Table { sectors: u64, failing: Vec<Range<u64>> },
    /// Time passes, in milliseconds; matters to what goes on in the background.
    Pause(u64),
    /// Looks at the machine or only passes time.
    Nothing,
}

/// What a recorded line does to a volume, as `qemu-io` commands for one process.
pub fn in_background(line: &str) -> Option<(u16, Vec<String>)> {
    let mut all = Vec::new();
    let mut on = None;
    for act in acts(line) {
        match act {
            Act::Io { volume, commands } => {
                on = Some(volume);
                all.extend(commands);
            }
            Act::Pause(milliseconds) => all.push(format!("sleep {milliseconds}")),
            _ => {}
        }
    }
    Some((on?, all))
}

/// What a recorded line does.
pub fn acts(line: &str) -> Vec<Act> {
    if let Some((before, values, body)) = line.split_once("for i in ").and_then(|(before, rest)| {
        let (values, rest) = rest.split_once("; do ")?;
        Some((before, values, rest.rsplit_once("; done")?.0))
    }) {
        let first = if before.is_empty() { Vec::new() } else { acts(before.trim_end_matches("; ")) };
        let turns = values.split(' ').flat_map(|i| {
            let n: u64 = i.parse().unwrap();
            acts(&body.replace("$((i*9))", &(n * 9).to_string()))
        });
        return first.into_iter().chain(turns).collect();
    }
    if line.starts_with("exec 9<>/dev/drbd0; sleep ") {
        let seconds: f64 = line.rsplit(' ').next().unwrap().parse().unwrap();
        let hold = format!("sleep {}", (seconds * 1000.0) as u64);
        return vec![Act::Io { volume: 0, commands: vec!["read 0 512".to_owned(), hold] }];
    }
    line.split("; ").map(|part| act(part.split(" | ").next().unwrap_or(part))).collect()
}

fn act(part: &str) -> Act {
    let part = part.trim();
    let part = part.strip_prefix("timeout 5 ").unwrap_or(part);
    let words: Vec<&str> = part.split(' ').collect();
    match words.first().copied().unwrap_or_default() {
        "drbdadm" | "drbdsetup" => Act::Tool(part.to_owned()),
        "dd" => dd(&words),
        "dmsetup" => part.split('\'').nth(1).map_or(Act::Nothing, table),
        "fio" => Act::Io { volume: 0, commands: vec!["write -P 0x50 0 512k".to_owned()] },
        "sleep" => Act::Pause(words.get(1).map_or(0, |s| (s.parse::<f64>().unwrap() * 1000.0) as u64)),
        // NBD has no secure erase.
        "blkdiscard" if words.contains(&"-s") => Act::Nothing,
        "blkdiscard" if words.contains(&"-z") => range("write -z", &words),
        "blkdiscard" => range("discard", &words),
        "fallocate" if words.contains(&"-z") => range("write -z", &words),
        "fallocate" => range("discard", &words),
        _ => Act::Nothing,
    }
}

/// Lines of a start, a length and what is there.
fn table(lines: &str) -> Act {
    let (mut sectors, mut failing) = (0, Vec::new());
    for line in lines.split("\\n").filter(|l| !l.is_empty()) {
        let words: Vec<&str> = line.split(' ').collect();
        let start: u64 = words[0].parse().unwrap();
        sectors = start + words[1].parse::<u64>().unwrap();
        if words[2] == "error" {
            failing.push(start..sectors);
        }
    }
    Act::Table { sectors, failing }
}

fn range(command: &str, words: &[&str]) -> Act {
    let after = |flag: &str| words.iter().skip_while(|w| **w != flag).nth(1).copied().unwrap_or("0");
    Act::Io { volume: 0, commands: vec![format!("{command} {} {}", after("-o"), after("-l"))] }
}

fn dd(words: &[&str]) -> Act {
    let value = |name: &str| words.iter().find_map(|w| w.strip_prefix(name)?.strip_prefix('='));
    let number = |name: &str, default: u64| {
        value(name).map_or(default, |text| {
            let (digits, unit) = text.split_at(text.find('k').unwrap_or(text.len()));
            digits.parse::<u64>().unwrap() * if unit.is_empty() { 1 } else { 1024 }
        })
    };
    let (bs, count) = (number("bs", 512), number("count", 1));
    let volume_of =
        |name: &str, prefix: &str| value(name).and_then(|d| d.strip_prefix(prefix)?.parse::<u16>().ok());
    let device = |name: &str| volume_of(name, "/dev/drbd");
    let letter = value("if").and_then(|f| f.rsplit('/').next()?.bytes().next()).unwrap_or(b'0');
    if let Some(volume) = volume_of("of", "/dev/mapper/d") {
        Act::Damage { volume, position: number("seek", 0) * bs, content: vec![letter; (count * bs) as usize] }
    } else if let Some(volume) = device("of") {
        let mut commands = vec![format!("write -P {letter} {} {}", number("seek", 0) * bs, count * bs)];
        if words.iter().any(|w| w.contains("sync")) {
            commands.push("flush".to_owned());
        }
        Act::Io { volume, commands }
    } else if let Some(volume) = device("if") {
        Act::Io { volume, commands: vec![format!("read {} {}", number("skip", 0) * bs, count * bs)] }
    } else {
        Act::Nothing
    }
}
