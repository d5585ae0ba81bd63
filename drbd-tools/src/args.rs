//! Parses and prints command lines as drbd-utils does, which clap cannot.

use palisade_conf::options::{self, Class};
use palisade_control::Options;
use palisade_ui::text::suggestion;

/// A wrong option. The texts follow those of getopt and drbd-utils.
#[derive(Debug, thiserror::Error)]
pub enum ArgError {
    #[error("unrecognized option '--{name}'.{hint}")]
    Unrecognized { name: String, hint: String },
    #[error("unrecognized option '-{letter}'; see 'drbdsetup help {verb}' for the valid options")]
    UnrecognizedLetter { letter: char, verb: String },
    #[error("option '--{name}' is ambiguous; possibilities: '--{}'", meant.join("' '--"))]
    Ambiguous { name: String, meant: Vec<&'static str> },
    #[error("option '--{0}' requires an argument")]
    MissingValue(&'static str),
    #[error("Option --{name}: invalid argument '{value}'")]
    InvalidSwitch { name: &'static str, value: String },
    #[error("Option --{name}: invalid argument '{value}': value is {source}")]
    InvalidValue { name: &'static str, value: String, source: options::OptionError },
}

/// Shape of a verb's own option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    /// Nothing, or `=yes`/`=no`.
    Switch,
    /// A value.
    Value,
    /// Nothing, or a value behind `=`.
    Optional,
}

/// A verb's own option.
pub type Flag = (&'static str, Takes);

/// Scanned arguments of a verb.
#[derive(Debug, Clone, Default)]
pub struct Scanned {
    /// What is no option, in order.
    pub words: Vec<String>,
    /// Options out of the option table, canonical values.
    pub options: Options,
    /// The verb's own options in the order given; the value of a switch is `yes` or `no`.
    pub flags: Vec<(String, String)>,
}

impl Scanned {
    /// Value of a verb's own option, the last one given.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags.iter().rev().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
    }

    /// Whether a switch is on.
    pub fn is_set(&self, name: &str) -> bool {
        self.flag(name) == Some("yes")
    }

    /// How often a switch was given.
    pub fn count(&self, name: &str) -> usize {
        self.flags.iter().filter(|(n, v)| n == name && v == "yes").count()
    }
}

/// What a verb accepts.
#[derive(Debug, Clone, Copy)]
pub struct Accepts {
    /// Its own options.
    pub flags: &'static [Flag],
    /// Classes of the option table.
    pub classes: &'static [Class],
    /// Other spellings of its own options.
    pub aliases: &'static [(&'static str, &'static str)],
}

pub const fn switch(name: &'static str) -> Flag {
    (name, Takes::Switch)
}

pub const fn value(name: &'static str) -> Flag {
    (name, Takes::Value)
}

pub const fn optional(name: &'static str) -> Flag {
    (name, Takes::Optional)
}

pub const fn flags(flags: &'static [Flag]) -> Accepts {
    Accepts { flags, classes: &[], aliases: &[] }
}

pub const fn class(classes: &'static [Class]) -> Accepts {
    Accepts { flags: &[], classes, aliases: &[] }
}

// What the verbs of drbdadm and drbdsetup have in common.
pub const NONE: Accepts = flags(&[]);
pub const FORCE: Accepts = flags(&[switch("force")]);
pub const RESET: Accepts = flags(&[switch("reset-bitmap")]);
pub const WAIT: Accepts = class(&[Class::Startup]);
pub const PRIMARY: Accepts = Accepts { aliases: &[("overwrite-data-of-peer", "force")], ..FORCE };
pub const RESIZE: Accepts = flags(&[
    value("size"),
    switch("assume-peer-has-space"),
    switch("assume-clean"),
    value("al-stripes"),
    value("al-stripe-size-kB"),
]);

impl Accepts {
    /// Every option as it may be written.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        let of_classes = self.classes.iter().flat_map(|c| options::of(*c)).map(|s| s.name);
        let own = self.flags.iter().map(|(name, _)| *name);
        self.aliases.iter().map(|(alias, _)| *alias).chain(own).chain(of_classes)
    }

    /// The option that a name, or the beginning of one, stands for.
    pub fn full_name(&self, name: &str) -> Result<&'static str, ArgError> {
        let real = |n: &'static str| self.aliases.iter().find(|(a, _)| *a == n).map_or(n, |(_, real)| *real);
        if let Some(exact) = self.names().find(|n| *n == name) {
            return Ok(real(exact));
        }
        let mut meant: Vec<_> = self.names().filter(|n| n.starts_with(name)).map(real).collect();
        meant.sort_unstable();
        meant.dedup();
        match meant[..] {
            [] => Err(self.unrecognized(name)),
            [one] => Ok(one),
            _ => Err(ArgError::Ambiguous { name: name.to_owned(), meant }),
        }
    }

    /// Whether an option has a value that may be a word of its own.
    pub fn needs_value(&self, name: &str) -> bool {
        if let Some((_, takes)) = self.flags.iter().find(|(flag, _)| *flag == name) {
            return *takes == Takes::Value;
        }
        let spec = self.classes.iter().find_map(|class| options::find_in(*class, name));
        spec.is_some_and(|spec| !spec.is_bool())
    }

    fn unrecognized(&self, name: &str) -> ArgError {
        ArgError::Unrecognized { name: name.to_owned(), hint: suggestion(name, self.names()) }
    }
}

/// Sorts arguments into words and options. Options may stand anywhere; `--` ends them.
pub fn scan(args: &[String], accepts: &Accepts) -> Result<Scanned, ArgError> {
    let mut out = Scanned::default();
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        if arg == "--" {
            out.words.extend(rest.by_ref().cloned());
            break;
        }
        let Some(body) = arg.strip_prefix("--") else {
            out.words.push(arg.clone());
            continue;
        };
        let (name, given) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        let name = accepts.full_name(name)?;
        if let Some((flag, takes)) = accepts.flags.iter().find(|(n, _)| *n == name) {
            let value = match (takes, given) {
                (Takes::Switch, None) => "yes".to_owned(),
                (Takes::Switch, Some(v)) if v == "yes" || v == "no" => v,
                (Takes::Switch, Some(value)) => return Err(ArgError::InvalidSwitch { name, value }),
                (Takes::Optional, v) => v.unwrap_or_default(),
                (Takes::Value, Some(v)) => v,
                (Takes::Value, None) => rest.next().cloned().ok_or(ArgError::MissingValue(name))?,
            };
            out.flags.push(((*flag).to_owned(), value));
            continue;
        }
        let Some(spec) = accepts.classes.iter().find_map(|c| options::find_in(*c, name)) else {
            return Err(accepts.unrecognized(name));
        };
        let text = match given {
            Some(text) => text,
            None if spec.is_bool() => "yes".to_owned(),
            None => rest.next().cloned().ok_or(ArgError::MissingValue(name))?,
        };
        let shown = if spec.is_secret() { "(hidden)" } else { &text };
        let value = spec.validate(&text).map_err(|source| ArgError::InvalidValue {
            name,
            value: shown.to_owned(),
            source,
        })?;
        out.options.set(spec.name, value.to_string());
    }
    Ok(out)
}

/// Quotes a word as the reference prints it (`spec/cli.md` §1).
fn quoted(word: &str) -> String {
    let mut out = String::with_capacity(word.len());
    for c in word.chars() {
        if !(c.is_ascii_alphanumeric() || "%+-./:=@_".contains(c)) {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

/// A command line as printed by a dry run.
pub fn command_line(words: &[String]) -> String {
    words.iter().map(|w| quoted(w)).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(words: &[&str]) -> Vec<String> {
        words.iter().map(|w| (*w).to_owned()).collect()
    }

    #[test]
    fn options_stand_anywhere_and_are_canonical() {
        let accepts = Accepts { classes: &[Class::Net], ..PRIMARY };
        let args = strings(&["--protocol=a", "r0", "--overwrite-data-of-peer", "--timeout", "30", "1"]);
        let s = scan(&args, &accepts).unwrap();
        assert_eq!(s.words, ["r0", "1"]);
        assert!(s.is_set("force"));
        assert_eq!(s.options.get("protocol"), Some("A"));
        assert_eq!(s.options.get("timeout"), Some("30"));
    }

    #[test]
    fn the_beginning_of_an_option_is_enough_if_it_is_of_one_only() {
        let accepts = Accepts { classes: &[Class::Net], ..PRIMARY };
        let s = scan(&strings(&["--overwrite", "--shared-s=x", "--proto", "A"]), &accepts).unwrap();
        assert!(s.is_set("force"));
        assert_eq!((s.options.get("shared-secret"), s.options.get("protocol")), (Some("x"), Some("A")));
        assert_eq!(
            scan(&strings(&["--fo", "--f"]), &accepts).unwrap_err().to_string(),
            "option '--f' is ambiguous; possibilities: '--fencing' '--force'"
        );
        // The whole name of one is the beginning of another.
        assert!(scan(&strings(&["--timeout=30"]), &accepts).unwrap().options.get("timeout").is_some());
    }

    #[test]
    fn a_wrong_secret_is_not_repeated_in_the_message() {
        let accepts = Accepts { flags: &[], classes: &[Class::Net], aliases: &[] };
        let secret = "x".repeat(200);
        let text = scan(&[format!("--shared-secret={secret}")], &accepts).unwrap_err().to_string();
        assert!(!text.contains(&secret), "{text}");
    }

    #[test]
    fn printed_lines_are_quoted_for_the_shell() {
        assert_eq!(
            command_line(&strings(&["/bin/sh", "-c", "/bin/true fence"])),
            "/bin/sh -c /bin/true\\ fence"
        );
    }
}
