//! `drbdsetup`: one low-level command to one engine (`spec/cli.md` §10 to §16).

mod caller;
mod events;
mod freeze;
pub mod letters;
mod query;
mod shrink;
mod verbs;
mod wait;
mod xml_help;

use std::process::{Command as Process, Stdio};

use palisade_control::{Kernel, NESTED_ENV, Refusal};
use palisade_ui::Failure;
use palisade_ui::text::suggestion;
use palisade_volume::engines;

use crate::args::{Scanned, scan};
use crate::texts;
use verbs::Verb;

pub use palisade_volume::engines::request::{ask, order, unsupported};
pub use query::running;
pub use verbs::VERBS;

/// Exit status for arguments that are not understood and for communication problems.
pub const EXIT_USAGE: i32 = 20;
/// Exit status for objects that do not exist.
pub const EXIT_NOT_FOUND: i32 = 10;

/// A command about to run.
pub struct Call<'a> {
    pub args: &'a [String],
    pub scanned: Scanned,
}

impl Call<'_> {
    /// The word at a place that the verb's usage guarantees.
    pub fn word(&self, index: usize) -> &str {
        self.scanned.words.get(index).map_or("", String::as_str)
    }

    pub fn number<T: std::str::FromStr>(&self, index: usize, what: &str) -> Result<T, Failure> {
        let word = self.word(index);
        word.parse().map_err(|_| Failure::new(EXIT_USAGE, format!("'{word}' is not a valid {what}")))
    }

    pub fn is_set(&self, switch: &str) -> bool {
        self.scanned.is_set(switch)
    }

    /// The volume of a verb about a peer device.
    pub fn volume(&self) -> Result<u16, Failure> {
        self.number(2, "volume number")
    }

    /// A minor: a number, `/dev/drbdN` or a device node of DRBD.
    pub fn minor(&self, index: usize) -> Result<u32, Failure> {
        let word = self.word(index);
        minor_of(word).ok_or_else(|| {
            Failure::new(EXIT_USAGE, format!("Cannot determine minor device number of device '{word}'"))
        })
    }
}

/// The resources of ours that have an engine.
fn running_resources() -> Result<Vec<String>, Failure> {
    palisade_control::running_resources()
        .map_err(|e| Failure::new(EXIT_USAGE, format!("Cannot list the engines: {e}.")))
}

/// The minor a word stands for.
pub fn minor_of(word: &str) -> Option<u32> {
    const DRBD_MAJOR: u64 = 147;
    const MINOR_MAX: u32 = (1 << 20) - 1;
    let number = word.strip_prefix("/dev/drbd").unwrap_or(word);
    if let Ok(minor) = number.parse::<u32>() {
        return (minor <= MINOR_MAX).then_some(minor);
    }
    let rdev = std::os::unix::fs::MetadataExt::rdev(&std::fs::metadata(word).ok()?);
    (nix::sys::stat::major(rdev) == DRBD_MAJOR)
        .then(|| u32::try_from(nix::sys::stat::minor(rdev)).ok())
        .flatten()
}

/// Runs `drbdsetup` with these arguments; prints and gives the exit status.
pub fn main(args: &[String]) -> i32 {
    run(args).unwrap_or_else(|f| f.report())
}

fn run(args: &[String]) -> Result<i32, Failure> {
    let mut args = args.to_vec();
    let first = args.first().map_or_default(String::as_str);
    if matches!(first, "" | "help" | "--help" | "-h") {
        let code = if first.is_empty() { EXIT_USAGE } else { 0 };
        let verb = args.get(1).map(String::as_str);
        if let Some(unknown) = verb.filter(|name| verb_named(name).is_none()) {
            return Err(unknown_command(unknown));
        }
        palisade_ui::print(&usage(verb));
        return Ok(code);
    }
    if first == "xml-help" {
        let verb = args.get(1).and_then(|verb| verb_named(verb));
        let Some(verb) = verb else { return Err(Failure::new(EXIT_USAGE, "unknown command")) };
        let all = engines::kernel_has_resources()?;
        palisade_ui::print(&xml_help::of(verb, texts::verb(verb.name), all));
        return Ok(0);
    }
    // The old order, object before command, is still taken.
    if verb_named(first).is_none() && args.get(1).is_some_and(|second| verb_named(second).is_some()) {
        args.swap(0, 1);
    }
    // The reference's drbdadm names the resource as well, which its own drbdsetup refuses.
    if let [verb, resource, minor] = args.as_slice()
        && verb == "outdate"
        && minor_of(resource).is_none()
        && minor_of(minor).is_some()
    {
        args.remove(1);
    }
    let name = args.first().cloned().unwrap_or_default();
    let Some(verb) = verb_named(&name) else { return Err(unknown_command(&name)) };
    let rest = args.get(1..).unwrap_or_default();
    if rest.iter().take_while(|word| *word != "--").any(|word| word == "--help" || word == "-h") {
        palisade_ui::print(&usage(Some(verb.name)));
        return Ok(0);
    }
    let scanned = letters::written_out(verb.name, &verb.accepts, rest);
    let scanned = scanned.and_then(|rest| scan(&rest, &verb.accepts));
    let scanned = scanned.map_err(|e| Failure::new(EXIT_USAGE, e.to_string()))?;
    if let Some(foreign) = verb.without.iter().find(|o| scanned.options.get(o).is_some()) {
        return Err(Failure::new(EXIT_USAGE, format!("unrecognized option '--{foreign}'.")));
    }
    check_words(verb, &scanned.words)?;
    verb.run(&Call { args: &args, scanned })
}

fn unknown_command(name: &str) -> Failure {
    let names = VERBS.iter().map(|v| v.name);
    Failure::new(EXIT_USAGE, format!("drbdsetup: Unknown command '{name}'.{}", suggestion(name, names)))
}

fn verb_named(name: &str) -> Option<&'static Verb> {
    VERBS.iter().find(|v| v.name == name)
}

fn check_words(verb: &Verb, words: &[String]) -> Result<(), Failure> {
    let needed = verb.words.iter().filter(|w| !w.starts_with('[')).count();
    if let Some(missing) = verb.words.get(words.len()).filter(|_| words.len() < needed) {
        return Err(Failure::new(
            EXIT_USAGE,
            format!("Missing argument '{missing}'\n{}", usage(Some(verb.name))),
        ));
    }
    match words.get(verb.words.len()..) {
        Some(excess) if !excess.is_empty() => {
            Err(Failure::new(EXIT_USAGE, format!("Excess arguments: {}", excess.join(" "))))
        }
        _ => Ok(()),
    }
}

fn usage(verb: Option<&str>) -> String {
    let Some(verb) = verb.and_then(verb_named) else {
        let mut text = String::from("USAGE: drbdsetup COMMAND ARGUMENTS [OPTIONS]\n\nCommands:\n");
        for verb in VERBS {
            text.push_str(&format!("  {} {}\n", verb.name, verb.words.join(" ")));
        }
        text.push_str("\nUse 'drbdsetup help COMMAND' for the options of a command.\n");
        return text;
    };
    let mut text = format!("USAGE: drbdsetup {} {} [OPTIONS]\n", verb.name, verb.words.join(" "));
    let options = verb
        .accepts
        .flags
        .iter()
        .map(|(n, _)| *n)
        .chain(verb.accepts.classes.iter().flat_map(|c| palisade_conf::options::of(*c)).map(|s| s.name));
    for name in options.filter(|n| !n.starts_with('_') && !verb.without.contains(n)) {
        let letter = letters::of(verb.name, name).map_or_else(String::new, |letter| format!(", -{letter}"));
        text.push_str(&format!("  --{name}{letter}\n"));
    }
    text
}

/// Runs the reference's `drbdsetup` for the kernel with the same arguments.
pub fn hand_over(kernel: &Kernel, args: &[String]) -> Result<i32, Failure> {
    let tool = kernel.drbdsetup();
    let status = Process::new(tool)
        .args(args)
        .env(NESTED_ENV, "1")
        .stdin(Stdio::inherit())
        .status()
        .map_err(|e| Failure::new(EXIT_USAGE, format!("Cannot run {}: {e}.", tool.display())))?;
    Ok(status.code().unwrap_or(EXIT_USAGE))
}

/// The resource that has a minor, or the refusal of the reference.
pub fn resource_of_minor(minor: u32) -> Result<(String, u16), Failure> {
    engines::owner_of_minor(minor)?.ok_or_else(|| {
        let refusal = Refusal::new(palisade_control::code::MINOR_INVALID);
        Failure::new(refusal.exit_code(), refusal.render(&minor.to_string()))
    })
}

/// Whether `--color` asks for colours.
pub fn wants_color(c: &Call<'_>) -> Result<bool, Failure> {
    match c.scanned.flag("color") {
        None | Some("auto") => Ok(std::io::IsTerminal::is_terminal(&std::io::stdout())),
        Some("" | "always") => Ok(true),
        Some("never") => Ok(false),
        Some(other) => Err(Failure::new(EXIT_USAGE, format!("Option --color: invalid argument '{other}'"))),
    }
}
