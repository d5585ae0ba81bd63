//! `palisade-proxy`: a proxy on each end of a WAN link between two DRBDs, of Palisade or of the kernel. It buffers,
//! compresses and encrypts the TCP connections of DRBD, and does not know what they say.
//!
//! [`proxy`] has the connections that `drbdadm proxy-up` makes by way of [`control`]. Each [`connection`] carries
//! [`stream`]s over a [`link`] to the proxy at the other end, in [`packet`]s. Nothing here answers in the place of the other
//! DRBD: an acknowledged write is where DRBD says it is, whatever happens to a proxy.
#![forbid(unsafe_code)]

mod backlog;
mod codec;
mod command;
mod config;
mod connection;
mod control;
#[cfg(test)]
mod fuzz_entries;
mod limiter;
mod link;
mod packet;
mod proxy;
mod settings;
mod show;
mod stream;
mod tls;

use anyhow::{Context, Result};
use clap::{CommandFactory, Parser, Subcommand};
use palisade_os::systemd::{self, Watchdog};
use palisade_os::{error::report, log};
use proxy::Proxy;
use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};

/// From 10 on `drbdadm` names the command that failed.
const FAILED: u8 = 10;
/// The name by which `drbdadm` calls the client.
const CLIENT: &str = "drbd-proxy-ctl";

/// Buffer, compress and encrypt replication over a WAN link, for Palisade and kernel DRBD.
#[derive(Debug, Parser)]
#[command(name = "palisade-proxy", version = palisade_os::version!(), disable_help_subcommand = true)]
struct Arguments {
    /// Control socket of the running proxy
    #[arg(long, global = true, value_name = "PATH", default_value = control::SOCKET)]
    socket: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run the proxy in the foreground
    Run {
        /// Configuration file listing the links that use TLS [default: /etc/palisade/proxy.toml, if it exists]
        #[arg(long, short, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Send commands to the running proxy, like drbd-proxy-ctl; 'help' lists them
    #[command(disable_help_flag = true)]
    Ctl {
        /// Commands, each preceded by -c; without -c, all arguments form one command
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
        words: Vec<String>,
    },
    /// Print the manual page
    #[command(hide = true)]
    Manual,
}

fn main() -> ExitCode {
    let called = std::env::args_os().next().unwrap_or_default();
    let arguments = if Path::new(&called).file_name().is_some_and(|name| name == CLIENT) {
        let verb = [OsString::from("palisade-proxy"), "ctl".into()];
        Arguments::parse_from(verb.into_iter().chain(std::env::args_os().skip(1)))
    } else {
        Arguments::parse()
    };
    let done = match arguments.verb {
        Verb::Run { config } => run(&arguments.socket, config),
        Verb::Ctl { words } => match words.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            ["-h" | "--help"] => say(&format!("usage: {CLIENT} [-c COMMAND]...\n\n{}", command::HELP)),
            ["-V" | "--version"] => say(&format!("{CLIENT} {}\n", palisade_os::version!())),
            _ => control::ask(&arguments.socket, &commands(&words)),
        },
        Verb::Manual => manual(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("palisade-proxy: {}", report(&*e));
            ExitCode::from(FAILED)
        }
    }
}

fn say(text: &str) -> Result<()> {
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

/// Commands stand behind `-c`. drbd-utils up to 9.30 leaves it out before the last ones. Without any `-c` all words are one.
fn commands(words: &[String]) -> Vec<String> {
    if words.iter().any(|word| word == "-c") {
        words.iter().filter(|word| *word != "-c").cloned().collect()
    } else if words.is_empty() {
        Vec::new()
    } else {
        vec![words.join(" ")]
    }
}

fn run(socket: &Path, config: Option<PathBuf>) -> Result<()> {
    let proxy = Arc::new(Proxy::new(config, log::service::start("palisade-proxy")));
    palisade_sandbox::enter(palisade_sandbox::Profile::Network);
    let runtime = tokio::runtime::Builder::new_multi_thread().thread_name("proxy").enable_all().build()?;
    runtime.block_on(async {
        let listener = control::open(socket).with_context(|| socket.display().to_string())?;
        let clients = tokio::spawn(control::serve(listener, Arc::clone(&proxy)));
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        systemd::ready(None);
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = proxy.end.notified() => {}
            () = ping_watchdog() => {}
        }
        systemd::stopping();
        clients.abort();
        proxy.close().await;
        tracing::info!("stopped");
        // A socket that stays is replaced by the next process.
        let _ = std::fs::remove_file(socket);
        Ok(())
    })
}

/// Pings the watchdog of the service manager, if there is one. Never returns.
async fn ping_watchdog() {
    let (mut watchdog, start) = (Watchdog::from_environment(), Instant::now());
    while let Some(due_ns) = watchdog.deadline_ns() {
        sleep_until(start + Duration::from_nanos(due_ns)).await;
        watchdog.tick(start.elapsed().as_nanos() as u64);
    }
    std::future::pending::<()>().await;
}

fn manual() -> Result<()> {
    let usage = Arguments::command().flatten_help(true).render_long_help().to_string();
    let page = clap_mangen::Man::new(Arguments::command()).section("8");
    let mut out = std::io::stdout().lock();
    page.render_title(&mut out)?;
    page.render_name_section(&mut out)?;
    for (heading, text) in [("DESCRIPTION", usage.as_str()), ("DRBD\\-PROXY\\-CTL COMMANDS", command::HELP)] {
        writeln!(out, ".SH {heading}\n.nf\n{}.fi", text.replace('-', "\\-"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::commands;

    #[test]
    fn all_ways_to_give_commands_are_taken() {
        let of = |words: &[&str]| commands(&words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>());
        assert_eq!(of(&["show", "memusage"]), ["show memusage"]);
        assert_eq!(
            of(&["-c", "set plugin x 0 lz4", "set plugin x 1 END"]),
            ["set plugin x 0 lz4", "set plugin x 1 END"]
        );
        assert_eq!(of(&["-c", "help", "-c", "show"]), ["help", "show"]);
        assert!(of(&[]).is_empty());
    }
}
