//! The reference's tools as descriptions of commands. They describe only: arguments are scanned by the
//! tables' own scanner.

use std::fmt::Write as _;

use clap::{Arg, ArgAction, Command};
use palisade_conf::options;
use palisade_drbd_tools::adm::{Group, VERBS as ADM};
use palisade_drbd_tools::args::{Accepts, Takes};
use palisade_drbd_tools::meta::{OPTIONS as META_OPTIONS, VERBS as META, takes as meta_takes};
use palisade_drbd_tools::setup::{VERBS as SETUP, letters};
use palisade_drbd_tools::texts;

/// An option of a table.
fn flag(name: &'static str, takes: Takes) -> Arg {
    let arg = Arg::new(name).long(name).help(texts::flag(name));
    match takes {
        Takes::Switch => arg.action(ArgAction::SetTrue),
        Takes::Value => arg.action(ArgAction::Set).value_name("VALUE"),
        Takes::Optional => {
            arg.action(ArgAction::Set).value_name("VALUE").num_args(0..=1).require_equals(true)
        }
    }
}

/// All options a verb accepts: its own and those of its classes, but `without` some of them.
fn arguments(accepts: &Accepts, without: &[&str]) -> Vec<Arg> {
    let own = accepts.flags.iter().map(|(name, takes)| flag(name, *takes));
    let specs = accepts.classes.iter().flat_map(|class| options::of(*class));
    let specs =
        specs.filter(|spec| !spec.name.starts_with('_') && !without.contains(&spec.name)).map(|spec| {
            let arg = Arg::new(spec.name).long(spec.name).help(spec.about).action(ArgAction::Set);
            match spec.kind {
                options::Kind::Bool { .. } => {
                    arg.value_parser(["yes", "no"]).num_args(0..=1).require_equals(true).value_name("yes|no")
                }
                options::Kind::Enum { words, .. } => arg.value_parser(words.to_vec()).value_name("WORD"),
                _ => arg.value_name("VALUE"),
            }
        });
    let mut args: Vec<Arg> = own.chain(specs).collect();
    for (alias, name) in accepts.aliases {
        if let Some(arg) = args.iter_mut().find(|arg| arg.get_id() == name) {
            *arg = arg.clone().visible_alias(*alias);
        }
    }
    args
}

fn tool(name: &'static str) -> Command {
    Command::new(name).about(texts::tool(name)).disable_help_subcommand(true).subcommand_value_name("COMMAND")
}

/// `drbdadm`
pub fn drbdadm() -> Command {
    let mut command = tool("drbdadm").disable_version_flag(true);
    for (long, short, value) in
        palisade_drbd_tools::adm::GENERAL_OPTIONS.iter().filter(|(long, ..)| *long != "help")
    {
        let arg = Arg::new(*long).long(*long).short(*short).help(texts::flag(long));
        command = command.arg(match value {
            Some(value) => arg.action(ArgAction::Set).value_name(*value),
            None => arg.action(ArgAction::SetTrue),
        });
    }
    for verb in ADM.iter().filter(|verb| verb.group != Group::Unit) {
        let objects = Arg::new("objects").value_name("RESOURCE").num_args(0..);
        command = command.subcommand(
            Command::new(verb.name)
                .about(texts::verb(verb.name))
                .arg(objects)
                .args(arguments(&verb.accepts, &[])),
        );
    }
    command
}

/// `drbdsetup`
pub fn drbdsetup() -> Command {
    let mut command = tool("drbdsetup");
    for verb in SETUP {
        let words = verb.words.iter().map(|word| {
            Arg::new(*word).value_name(word.trim_matches(['[', ']'])).required(!word.starts_with('['))
        });
        let options = arguments(&verb.accepts, verb.without).into_iter().map(|arg| {
            let letter = letters::of(verb.name, arg.get_id().as_str());
            arg.short(letter)
        });
        command = command
            .subcommand(Command::new(verb.name).about(texts::verb(verb.name)).args(words).args(options));
    }
    command
}

/// `drbdmeta`
pub fn drbdmeta() -> Command {
    let mut command = tool("drbdmeta").args(
        ["MINOR", "FORMAT", "DEVICE", "INDEX"].map(|name| Arg::new(name).value_name(name).required(true)),
    );
    let general = |name: &str| META.iter().all(|(verb, ..)| meta_takes(verb, name));
    command =
        command.args(arguments(&META_OPTIONS, &[]).into_iter().filter(|arg| general(arg.get_id().as_str())));
    for (name, words, _) in META {
        let own = arguments(&META_OPTIONS, &[]).into_iter();
        let own =
            own.filter(|arg| !general(arg.get_id().as_str()) && meta_takes(name, arg.get_id().as_str()));
        let mut verb = Command::new(*name).about(texts::verb(name)).args(own);
        let word = words.unwrap_or_default().split(' ').next_back().filter(|word| !word.is_empty());
        if let Some(word) = word.filter(|word| !word.starts_with(['[', '-']) && *word != "{val}") {
            verb = verb.arg(Arg::new("word").value_name(word.trim_matches(['{', '}'])));
        }
        command = command.subcommand(verb);
    }
    command
}

/// The section of a manual page that shows every command with its options.
pub fn commands_section(tool: &Command) -> String {
    let mut text = String::from(".SH COMMANDS\n");
    let mut tool = tool.clone();
    tool.build();
    describe_commands(&tool, "", &mut text);
    text
}

/// Appends the subcommands at every depth. `prefix` is the words before their names.
fn describe_commands(parent: &Command, prefix: &str, text: &mut String) {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        if command.get_name() == "help" && !prefix.is_empty() {
            continue;
        }
        let name = format!("{prefix}{}", command.get_name());
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage:").trim().replace('\n', " ");
        let _ = writeln!(text, ".SS {}\n{}", escaped(&name), escaped(&usage));
        if let Some(about) = command.get_about() {
            let _ = writeln!(text, ".PP\n{}", escaped(&about.to_string()));
        }
        for arg in command.get_arguments().filter(|arg| arg.get_long().is_some() && arg.get_id() != "help") {
            let mut names = vec![format!("--{}", arg.get_long().unwrap_or_default())];
            names.extend(arg.get_short().map(|letter| format!("-{letter}")));
            names.extend(
                arg.get_visible_aliases().unwrap_or_default().iter().map(|alias| format!("--{alias}")),
            );
            let _ = writeln!(text, ".TP\n\\fB{}\\fR", escaped(&names.join(", ")));
            let help = arg.get_help().map_or_default(ToString::to_string);
            let _ = writeln!(text, "{}", escaped(&help));
        }
        if command.get_name() != "help" {
            describe_commands(command, &format!("{name} "), text);
        }
    }
}

/// Text for a manual page.
pub fn escaped(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}
