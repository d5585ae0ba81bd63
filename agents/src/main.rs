//! The OCF resource agents in one program: which agent runs is decided by the name it is called by,
//! or by the first argument when it is called by its own name (`palisade-agents drbd monitor`).
#![forbid(unsafe_code)]

use std::ffi::OsString;
use std::process::ExitCode;

use palisade_os::multicall;

mod attr;
mod description;
mod drbd;

/// An agent: takes the arguments after its name, returns the OCF exit code.
type Agent = fn(&[OsString]) -> ExitCode;

const AGENTS: [(&str, Agent); 2] = [("drbd", drbd::main), ("drbd-attr", attr::main)];

fn main() -> ExitCode {
    if let Some((_, agent, args)) = multicall::by_name(&AGENTS) {
        return agent(&args);
    }
    let known: Vec<&str> = AGENTS.iter().map(|(name, _)| *name).collect();
    eprintln!("Usage: palisade-agents AGENT ACTION\nAgents: {}", known.join(" "));
    palisade_pacemaker::ExitCode::Args.into()
}

/// The reader of our output may have gone; that is no failure of the action.
fn print(text: &str) {
    use std::io::Write;
    let _ = std::io::stdout().write_all(text.as_bytes());
}
