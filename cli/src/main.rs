//! The `palisade` program. It also runs as `drbdadm`, `drbdsetup` or `drbdmeta`, chosen by its name or its first argument,
//! and as `fence_palisade` and `ocf:palisade:access`. This crate parses and prints; `ARCHITECTURE.md` lists those that do the work.
// The standard macros panic on a closed pipe.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod commands;
mod fence_agent;
mod generate;
mod help;
mod outcome;
mod terminal;

use std::path::Path;
use std::process::ExitCode;

use palisade_commands::service::access;
use palisade_drbd_tools::{adm, meta, setup};
use palisade_node::cib;

use crate::terminal::TERMINAL;

/// A tool of this program: its name and what it does with its arguments.
type Tool = (&'static str, fn(&[String]) -> i32);

const TOOLS: &[Tool] = &[("drbdadm", adm::main), ("drbdsetup", setup::main), ("drbdmeta", meta::main)];

fn main() -> ExitCode {
    palisade_ui::install(&TERMINAL);
    let mut args = std::env::args_os().map(|a| a.to_string_lossy().into_owned());
    let called = args.next().unwrap_or_default();
    let called = Path::new(&called).file_name().map_or(called.clone(), |n| n.to_string_lossy().into_owned());
    let mut args: Vec<String> = args.collect();
    if let Some((_, run)) = tool(&called) {
        return exit(run(&args));
    }
    if called == cib::FENCE_AGENT {
        return exit(fence_agent::main(&args));
    }
    if called == cib::ACCESS_AGENT {
        return exit(access::main(&args));
    }
    generate::complete::answer_shell(commands::describe);
    let named = args.first().and_then(|name| tool(name));
    if let Some((_, run)) = named {
        args.remove(0);
        return exit(run(&args));
    }
    exit(outcome::as_attempt(|| commands::main(&args)))
}

fn tool(name: &str) -> Option<&'static Tool> {
    TOOLS.iter().find(|(n, _)| *n == name)
}

fn exit(code: i32) -> ExitCode {
    let code = if code == 0 && TERMINAL.has_failed() { 1 } else { code };
    ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
}
