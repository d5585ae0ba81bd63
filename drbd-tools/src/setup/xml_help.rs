//! `xml-help COMMAND`: arguments and options of a command, their types and ranges, for other programs.
//!
//! Everything is said by the table of verbs and by the one table of options. Such programs leave out what is not listed, and
//! tell their users. So what only the kernel's DRBD acts on is listed where that serves resources.

use palisade_conf::options::{self, Class, Kind, OptionSpec, Unit};

use super::verbs::{Verb, number};
use crate::args::Takes;

/// Options that are there or not, with nothing behind them.
const PLAIN: &[&str] =
    &["set-defaults", "show-defaults", "json", "verbose", "statistics", "timestamps", "now", "poll", "full"];

const MINOR_MAX: u64 = (1 << 20) - 1;
const NODES_MAX: u64 = 32;

/// With `all`, options that mean nothing to the bundled engine are listed too.
pub fn of(verb: &Verb, summary: &str, all: bool) -> String {
    let mut out = format!("<command name=\"{}\">\n\t<summary>{summary}</summary>\n", verb.name);
    for word in verb.words {
        match word.trim_matches(['[', ']']).split_once('|') {
            Some((one, other)) => out.push_str(&format!(
                "\t<group>\n\t\t<argument>{one}</argument>\n\t\t<argument>{other}</argument>\n\t</group>\n"
            )),
            None => out.push_str(&format!("\t<argument>{word}</argument>\n")),
        }
    }
    for (name, takes) in verb.accepts.flags {
        match (takes, number(name)) {
            _ if PLAIN.contains(name) => option(&mut out, name, "flag", ""),
            (Takes::Switch, _) => {
                // The one that is on unless it is switched off.
                let default = if *name == "reset-bitmap" { "yes" } else { "no" };
                option(&mut out, name, "boolean", &tag("default", default));
            }
            (_, Some(kind)) => described(&mut out, name, &kind),
            _ if *name == "sync-from-peer-node-id" => from_minus_one(&mut out, name, NODES_MAX),
            _ => option(&mut out, name, "string", ""),
        }
    }
    let specs = verb.accepts.classes.iter().flat_map(|c| options::of(*c));
    for OptionSpec { name, kind, class, .. } in specs.filter(|spec| all || spec.matters()) {
        match class {
            _ if verb.without.contains(name) => {}
            // The reference reads the timeouts of its wait commands as text.
            Class::Startup => option(&mut out, name, "string", ""),
            _ => described(&mut out, name, kind),
        }
    }
    out.push_str("</command>\n");
    out
}

fn tag(name: &str, value: impl std::fmt::Display) -> String {
    format!("\t\t<{name}>{value}</{name}>\n")
}

fn option(out: &mut String, name: &str, kind: &str, body: &str) {
    out.push_str(&format!("\t<option name=\"{name}\" type=\"{kind}\">\n{body}\t</option>\n"));
}

fn described(out: &mut String, name: &str, kind: &Kind) {
    let range = |min: &dyn std::fmt::Display, max, default: &dyn std::fmt::Display| {
        tag("min", min) + &tag("max", max) + &tag("default", default)
    };
    match kind {
        Kind::Bool { default } => {
            option(out, name, "boolean", &tag("default", if *default { "yes" } else { "no" }));
        }
        Kind::Number { min, max, default, unit, .. } => {
            // A name that ends with its unit says what a plain number counts.
            let units = if name.ends_with("-kB") { tag("unit_prefix", "k") } else { unit_tags(*unit) };
            option(out, name, "numeric", &(range(min, *max, default) + &units));
        }
        Kind::Enum { words, .. } => {
            option(out, name, "handler", &words.iter().map(|w| tag("handler", w)).collect::<String>());
        }
        Kind::NumberOrWord { min, max, words, default } => {
            let words: String = words.iter().map(|w| tag("symbol", w)).collect();
            option(out, name, "numeric-or-symbol", &(range(min, *max, default) + &words));
        }
        Kind::Text { .. } => option(out, name, "string", ""),
        Kind::Dependency => from_minus_one(out, name, MINOR_MAX),
    }
}

/// A number whose default, -1, stands for none.
fn from_minus_one(out: &mut String, name: &str, max: u64) {
    let body = tag("min", -1) + &tag("max", max) + &tag("default", -1) + &unit_tags(Unit::Plain);
    option(out, name, "numeric", &body);
}

/// What a plain number counts in, and what that is a measure of.
fn unit_tags(unit: Unit) -> String {
    let (prefix, unit) = match unit {
        Unit::Plain => ("1", None),
        Unit::Deciseconds => ("1", Some("1/10 seconds")),
        Unit::Seconds => ("1", Some("seconds")),
        Unit::Milliseconds => ("1", Some("milliseconds")),
        Unit::Bytes => ("1", Some("bytes")),
        Unit::Sectors => ("s", Some("bytes")),
        Unit::KibPerSecond => ("k", Some("bytes/second")),
    };
    tag("unit_prefix", prefix) + &unit.map_or_else(String::new, |u| tag("unit", u))
}
