//! Completes the command line of `palisade`, including names. The shell runs the program for each completion.
//!
//! The names come from this node alone, so that a node that is down cannot block the shell.

use std::collections::BTreeSet;
use std::io;

use clap::{Arg, Command};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, Shell};
use palisade_api::call;
use palisade_inspect::host;
use palisade_node::manager;
use palisade_node::overview::Overview;
use palisade_node::service::in_cluster::Service;
use palisade_node::snapshot::Task;
use palisade_remote::catalog;
use palisade_remote::nodes::Node;
use palisade_volume::storage::snapshots::Snapshot;

use super::describe;
use crate::help;

const VARIABLE: &str = "PALISADE_COMPLETE";

/// zsh loads the file at the first completion, which would otherwise only register the function.
const ZSH_AUTOLOAD: &str = "[[ $funcstack[1] != _palisade ]] || _clap_dynamic_completer_palisade\n";

type Names = BTreeSet<String>;

/// Prints the candidates and exits, if a shell has asked for them. Call it before any thread exists.
pub fn answer_shell(commands: fn() -> Command) {
    let palisade = || {
        let with_drbdadm = help::edit(super::with_handlers(commands()), "drbdadm", |_| describe::drbdadm());
        with_drbdadm.mut_subcommands(|command| with_names(command, &[]))
    };
    CompleteEnv::with_factory(palisade).var(VARIABLE).complete();
}

/// The file that makes a shell ask.
pub fn script(shell: Shell) -> io::Result<Vec<u8>> {
    let (mut text, shells) = (Vec::new(), Shells::builtins());
    let completer = shells.completer(&shell.to_string()).ok_or(io::ErrorKind::Unsupported)?;
    completer.write_registration(VARIABLE, "palisade", "palisade", "palisade", &mut text)?;
    if shell == Shell::Zsh {
        text.extend_from_slice(ZSH_AUTOLOAD.as_bytes());
    }
    Ok(text)
}

fn with_names(command: Command, parents: &[&str]) -> Command {
    let name = command.get_name().to_owned();
    let path = [parents, &[&name]].concat();
    let complete = |arg: Arg| match source(&path, &arg) {
        Some(names) => arg.add(ArgValueCandidates::new(move || candidates(names()))),
        None => arg,
    };
    command.mut_args(complete).mut_subcommands(|child| with_names(child, &path))
}

/// bash inserts a candidate without quoting it.
fn candidates(names: Names) -> Vec<CompletionCandidate> {
    let is_plain = |name: &String| shlex::try_quote(name).is_ok_and(|quoted| quoted == *name);
    names.into_iter().filter(is_plain).map(CompletionCandidate::new).collect()
}

/// Where the values of an argument come from, if it names something that exists.
fn source(path: &[&str], arg: &Arg) -> Option<fn() -> Names> {
    let placeholder = arg.get_value_names()?.first().filter(|_| arg.get_action().takes_values())?;
    Some(match (path, placeholder.as_str()) {
        (["volume", "create"] | [.., "view", _], "NAME") | (["snapshots", "create"], "LABEL") => return None,
        (["volume", "pools"] | ["backup", "recover"], "NAME") => return None,
        (_, "NODE" | "NODE,NODE") | (["volume", "move"], "FROM" | "TO") | (["node", "replace"], "OLD") => {
            nodes
        }
        (_, "RESOURCE" | "VOLUME" | "NAME,NAME") => volumes,
        (_, "LABEL") => labels,
        (["job", _], "ID") => jobs,
        _ if !arg.is_positional() => return None,
        (["volume" | "snapshots" | "backup", ..] | ["service", "create"] | [_, "resolve"], "NAME") => volumes,
        (["service", _], "NAME") => services,
        _ => return None,
    })
}

fn volumes() -> Names {
    let recorded = catalog::known().into_iter().map(|volume| volume.name);
    Overview::of_this_node().volumes.into_keys().chain(recorded).collect()
}

fn nodes() -> Names {
    &Overview::of_this_node().peers | &manager::known_members()
}

fn services() -> Names {
    host::cib().iter().flat_map(Service::all).map(|service| service.name).collect()
}

fn jobs() -> Names {
    manager::peek(&call::known_jobs()).into_iter().flatten().map(|job| job.id).collect()
}

/// Those of the volume on the command line.
fn labels() -> Names {
    let volumes = Overview::of_this_node().volumes;
    let named = volumes.into_keys().filter(|name| std::env::args_os().any(|word| word == **name));
    let list = |name| Node::local()?.request::<Vec<Snapshot>>(&Task::List { name }.into());
    named.flat_map(list).flatten().map(|snapshot| snapshot.label).collect()
}
