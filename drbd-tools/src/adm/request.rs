//! The command line of `drbdadm`: options before and behind the command, words for the back end, objects
//! (`spec/cli.md` §1, §2). It reads no configuration and runs nothing.

use std::collections::VecDeque;

use palisade_ui::text::suggestion;
use palisade_ui::{Failure, errln, print};

use super::verbs::{self, VERBS, Verb};
use super::{EXIT_USAGE, usage};
use crate::args::{self, Scanned};

/// What the command line says.
#[derive(Debug, Default)]
pub struct Request {
    pub dry_run: bool,
    pub verbose: usize,
    pub stacked: bool,
    pub config_file: Option<String>,
    pub config_to_test: Vec<String>,
    pub config_to_exclude: Vec<String>,
    pub drbdsetup: Option<String>,
    pub drbdmeta: Option<String>,
    pub proxy_ctl: Option<String>,
    pub sh_varname: Option<String>,
    pub verb: String,
    pub objects: Vec<String>,
    /// Options and words for the back end, as given.
    pub extra: Vec<String>,
    /// The same, sorted.
    pub scanned: Scanned,
    /// Words before the command: arguments for the back end.
    pub words: Vec<String>,
    /// Which of `extra` each of `words`, and of `objects`, stands right behind: it may be the value of that option.
    pub words_behind: Vec<Option<usize>>,
    pub objects_behind: Vec<Option<usize>>,
}

/// Options in front of any command: long name, letter, what they take.
pub const GENERAL_OPTIONS: &[(&str, char, Option<&str>)] = &[
    ("stacked", 'S', None),
    ("dry-run", 'd', None),
    ("verbose", 'v', None),
    ("config-file", 'c', Some("FILE")),
    ("config-to-test", 't', Some("FILE")),
    ("config-to-exclude", 'E', Some("FILE")),
    ("drbdsetup", 's', Some("PROGRAM")),
    ("drbdmeta", 'm', Some("PROGRAM")),
    ("drbd-proxy-ctl", 'p', Some("PROGRAM")),
    ("sh-varname", 'n', Some("NAME")),
    ("version", 'V', None),
    ("setup-option", 'W', Some("OPTION")),
    ("help", 'h', None),
];

const OLD_NAMES: &[(&str, &str)] = &[("state", "role"), ("outdate-peer", "fence-peer")];

impl Request {
    /// `None` when there is nothing left to do (help and version).
    pub fn parse(args: &[String]) -> Result<Option<Self>, Failure> {
        let mut request = Self::default();
        let mut rest: VecDeque<String> = args.iter().cloned().collect();
        let mut options_end = false;
        let mut behind = None;
        while let Some(arg) = rest.pop_front() {
            let options = request.extra.len();
            if arg == "--" {
                options_end = true;
            } else if options_end || arg.len() < 2 || !arg.starts_with('-') {
                request.word(arg, options_end, behind);
                options_end &= request.verb.is_empty();
            } else if !request.option(arg, &mut rest)? {
                return Ok(None);
            }
            behind = (request.extra.len() > options).then_some(options);
        }
        if request.verb == "help" {
            let verb = match request.objects.first() {
                Some(name) => Some(verbs::find(name).ok_or_else(|| unknown_command(name))?),
                None => None,
            };
            print(&usage::usage(verb));
            return Ok(None);
        }
        let Some(verb) = verbs::find(&request.verb) else {
            if let Some(word) = request.words.first() {
                return Err(unknown_command(word));
            }
            print(&usage::usage(None));
            print("\nNo command specified\n");
            return Err(Failure::new(EXIT_USAGE, ""));
        };
        if !request.config_to_test.is_empty() && !matches!(verb.name, "dump" | "dump-xml" | "sh-nop") {
            return Err(Failure::new(
                EXIT_USAGE,
                "The --config-to-test (-t) option is only allowed with the dump and sh-nop commands",
            ));
        }
        request.back_end_options(verb)?;
        Ok(Some(request))
    }

    /// One option and its value; false if the program has done what it was asked for.
    fn option(&mut self, arg: String, rest: &mut VecDeque<String>) -> Result<bool, Failure> {
        let wrong = |text: String| Failure::new(EXIT_USAGE, text);
        let (name, given) = split_option(&arg);
        let name = own_name(name).map_err(|e| wrong(format!("drbdadm: {e}\ntry 'drbdadm help'")))?;
        let mut value = || {
            given.clone().or_else(|| rest.pop_front()).ok_or_else(|| {
                wrong(format!("drbdadm: option '{name}' requires an argument\ntry 'drbdadm help'"))
            })
        };
        match name.as_str() {
            "-S" | "--stacked" => self.stacked = true,
            // `connect --dry-run` asks the back end to try.
            "-d" | "--dry-run" if name == "-d" || self.verb != "connect" => self.dry_run = true,
            "-v" | "--verbose" => self.verbose += 1,
            "-c" | "--config-file" => self.config_file = Some(value()?),
            "-t" | "--config-to-test" => self.config_to_test.push(value()?),
            "-E" | "--config-to-exclude" => self.config_to_exclude.push(value()?),
            "-s" | "--drbdsetup" => self.drbdsetup = Some(value()?),
            "-m" | "--drbdmeta" => self.drbdmeta = Some(value()?),
            "-p" | "--drbd-proxy-ctl" => self.proxy_ctl = Some(value()?),
            "-n" | "--sh-varname" => self.sh_varname = Some(var_name(value()?)?),
            "-W" | "--setup-option" => self.extra.push(value()?),
            "-h" | "--help" => {
                print(&usage::usage(verbs::find(&self.verb)));
                return Ok(false);
            }
            "-V" | "--version" => {
                print(&usage::version());
                return Ok(false);
            }
            _ if arg.starts_with("--") => self.extra.push(arg),
            _ => return Err(wrong(format!("drbdadm: invalid option '{arg}'\ntry 'drbdadm help'"))),
        }
        Ok(true)
    }

    /// The first word that is a command is the command; what stands before it is for the back end.
    fn word(&mut self, arg: String, after_dashes: bool, behind: Option<usize>) {
        if !self.verb.is_empty() {
            self.objects.push(arg);
            self.objects_behind.push(behind);
        } else if arg == "help" || verbs::find(&arg).is_some() {
            self.verb = arg;
        } else if let Some((_, name)) = OLD_NAMES.iter().find(|(old, _)| *old == arg) {
            errln!("'drbdadm {arg}' is deprecated, use 'drbdadm {name}' instead.");
            self.verb = (*name).to_owned();
        } else if after_dashes && arg.starts_with("--") {
            self.extra.push(arg);
        } else {
            self.words.push(arg);
            self.words_behind.push(behind);
        }
    }

    /// The value of an option that was given as a word of its own.
    fn take_value(&mut self, option: usize) -> Option<String> {
        [(&mut self.words, &mut self.words_behind), (&mut self.objects, &mut self.objects_behind)]
            .into_iter()
            .find_map(|(words, behind)| {
                let at = behind.iter().position(|behind| *behind == Some(option))?;
                behind.remove(at);
                Some(words.remove(at))
            })
    }

    /// Checks the options for the back end against the command.
    fn back_end_options(&mut self, verb: &Verb) -> Result<(), Failure> {
        let fail = |e: args::ArgError| {
            let args::ArgError::Unrecognized { name: option, .. } = &e else {
                return Failure::new(EXIT_USAGE, format!("drbdadm: {e}"));
            };
            let text = if VERBS.iter().any(|verb| verb.accepts.names().any(|n| n == option)) {
                format!("drbdadm: unrecognized option '--{option}'\ntry 'drbdadm help {}'", verb.name)
            } else {
                format!("drbdadm: {}\ntry 'drbdadm help'", e.to_string().trim_end_matches('.'))
            };
            Failure::new(EXIT_USAGE, text)
        };
        for at in 0..self.extra.len() {
            let (name, value) = split_option(&self.extra[at]);
            let name = verb.accepts.full_name(name.trim_start_matches("--")).map_err(fail)?;
            let value =
                value.or_else(|| verb.accepts.needs_value(name).then(|| self.take_value(at)).flatten());
            self.extra[at] = value.map_or_else(|| format!("--{name}"), |v| format!("--{name}={v}"));
        }
        self.scanned = args::scan(&self.extra, &verb.accepts).map_err(fail)?;
        if let (false, Some(word)) = (verb.takes_words, self.words.first()) {
            return Err(Failure::new(
                EXIT_USAGE,
                format!("drbdadm: unexpected argument '{word}' before the {} command", verb.name),
            ));
        }
        Ok(())
    }
}

pub fn unknown_command(name: &str) -> Failure {
    let hint = suggestion(name, VERBS.iter().map(|v| v.name));
    Failure::new(EXIT_USAGE, format!("drbdadm: Unknown command '{name}'{hint}"))
}

/// `--name=value`, `-xvalue` or a bare option.
fn split_option(arg: &str) -> (String, Option<String>) {
    if arg.starts_with("--") {
        return match arg.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (arg.to_owned(), None),
        };
    }
    let mut chars = arg.chars();
    let short: String = chars.by_ref().take(2).collect();
    let value = chars.as_str();
    (short, (!value.is_empty()).then(|| value.trim_start_matches('=').to_owned()))
}

fn is_own(name: &str) -> bool {
    GENERAL_OPTIONS.iter().any(|(own, ..)| *own == name)
}

/// Completes the beginning of one of drbdadm's own options, unless an option of a command begins like that too.
fn own_name(name: String) -> Result<String, args::ArgError> {
    let Some(start) = name.strip_prefix("--").filter(|start| !is_own(start)) else {
        return Ok(name);
    };
    let commands = VERBS.iter().flat_map(|verb| verb.accepts.names());
    if commands.filter(|n| !is_own(n)).any(|n| n.starts_with(start)) {
        return Ok(name);
    }
    let meant: Vec<_> =
        GENERAL_OPTIONS.iter().map(|(own, ..)| *own).filter(|own| own.starts_with(start)).collect();
    match meant[..] {
        [] => Ok(name),
        [one] => Ok(format!("--{one}")),
        _ => Err(args::ArgError::Ambiguous { name: start.to_owned(), meant }),
    }
}

fn var_name(name: String) -> Result<String, Failure> {
    if name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        Ok(name)
    } else {
        Err(Failure::new(EXIT_USAGE, "invalid shell variable name (-n): use only letters, digits and '_'"))
    }
}
