//! The `palisade` program. It also runs as `drbdadm`, `drbdsetup` or `drbdmeta`, chosen by its name or its first argument,
//! and as `fence_palisade` and `ocf:palisade:access`. `ARCHITECTURE.md` lists its layers.

#[macro_use]
mod output;

mod cib;
mod commands;
mod config;
mod drbd_tools;
mod engines;
mod errors;
mod example;
mod generate;
mod guard;
mod help;
mod inspect;
mod journal;
mod manage;
mod node;
mod progress;
mod remote;
mod serve;
mod storage;
mod store;
mod system;

use std::path::Path;
use std::process::ExitCode;

use crate::drbd_tools::{adm, meta, setup};
use crate::remote::outcome;

/// A tool of this program: its name and what it does with its arguments.
type Tool = (&'static str, fn(&[String]) -> i32);

const TOOLS: &[Tool] = &[("drbdadm", adm::main), ("drbdsetup", setup::main), ("drbdmeta", meta::main)];

fn main() -> ExitCode {
    let mut args = std::env::args_os().map(|a| a.to_string_lossy().into_owned());
    let called = args.next().unwrap_or_default();
    let called = Path::new(&called).file_name().map_or(called.clone(), |n| n.to_string_lossy().into_owned());
    let mut args: Vec<String> = args.collect();
    if let Some((_, run)) = tool(&called) {
        return exit(run(&args));
    }
    if called == cib::FENCE_AGENT {
        return exit(manage::fence_agent::main(&args));
    }
    if called == cib::ACCESS_AGENT {
        return exit(manage::service::access::main(&args));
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
    let code = if code == 0 && output::has_failed() { 1 } else { code };
    ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
}
