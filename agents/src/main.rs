//! The OCF resource agents in one program: which agent runs is decided by the name it is called by,
//! or by the first argument when it is called by its own name (`palisade-agents drbd monitor`).
#![forbid(unsafe_code)]

use std::ffi::OsString;
use std::process::ExitCode;

use palisade_os::multicall;

mod address;
mod agent;
mod attr;
mod database;
mod description;
mod drbd;
mod filesystem;
mod last_words;
mod link;
mod manual;
mod process;
mod state;
mod systemd;

/// An agent: takes the arguments after its name, returns the OCF exit code.
type Agent = fn(&[OsString]) -> ExitCode;

const AGENTS: [(&str, Agent); 8] = [
    ("drbd", drbd::main),
    ("drbd-attr", attr::main),
    ("Filesystem", agent::main::<filesystem::Filesystem>),
    ("IPaddr2", agent::main::<address::IpAddress>),
    ("link", agent::main::<link::Link>),
    ("mysql", agent::main::<database::mysql::Mysql>),
    ("pgsql", agent::main::<database::pgsql::Postgres>),
    ("systemd", agent::main::<systemd::Unit>),
];

/// The processes that agents start in the background.
const HELPERS: [(&str, Agent); 4] = [
    (address::keeper::NAME, address::keeper::main),
    (database::output::HELPER, database::output::main),
    (filesystem::health::HELPER, filesystem::health::main),
    (link::WATCHER, link::watcher),
];

fn main() -> ExitCode {
    if let Some((_, agent, args)) = multicall::by_name(&AGENTS).or_else(|| multicall::by_name(&HELPERS)) {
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
