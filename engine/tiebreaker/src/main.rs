//! `palisade-tiebreaker`: a node without disks and devices that votes for many resources, of Palisade and of the
//! kernel's DRBD 9.
//!
//! One event loop ([`server`]) runs a state machine of `palisade-core` for each resource ([`voter`]). [`config`] and
//! [`plan`] say which ones, [`listeners`] and [`link`] are the sockets to peers, [`sessions`] those to
//! clients. Nothing here decides what a packet or a state means: the core does.
#![forbid(unsafe_code)]

mod config;
mod link;
mod listeners;
mod metrics;
mod needed;
mod plan;
mod server;
mod sessions;
mod show;
mod sources;
mod voter;
mod votes;

use anyhow::{Result, anyhow};
use clap::{CommandFactory, Parser, Subcommand};
use config::ConfigSource;
use palisade_control::tiebreaker::{self as control, Answer, Request};
use server::{Options, Server};
use std::io::{IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Act as a diskless quorum tiebreaker for DRBD resources, so that either of two servers can continue alone.
#[derive(Debug, Parser)]
#[command(name = "palisade-tiebreaker", version = palisade_os::version!())]
struct Arguments {
    /// Configuration file, or a directory with one .conf file per cluster [default: /etc/drbd.conf]
    #[arg(long, short, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name of this host in the configuration [default: the system host name]
    #[arg(long, global = true, value_name = "NAME")]
    host: Option<String>,
    /// Control socket of the running tiebreaker
    #[arg(long, global = true, value_name = "PATH", default_value = control::SOCKET)]
    socket: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Validate the configuration and list the resources it would serve
    Check,
    /// Run the tiebreaker in the foreground
    Run {
        /// Serve Prometheus metrics on this address; a bare port listens on localhost only
        #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = metrics_address)]
        metrics: Option<SocketAddr>,
        /// State directory for the votes of resources that use the roster
        #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/palisade-tiebreaker")]
        state: PathBuf,
    },
    /// Show all resources and the peers that currently depend on this vote
    Status {
        /// Print JSON
        #[arg(long, conflicts_with = "metrics")]
        json: bool,
        /// Print Prometheus metrics
        #[arg(long)]
        metrics: bool,
    },
    /// Reload the configuration, keeping existing connections
    Reload,
    /// Stop the running tiebreaker, unless a peer depends on its vote
    Stop {
        /// Stop even if a peer would lose quorum
        #[arg(long)]
        force: bool,
    },
    /// Print the manual page
    #[command(hide = true)]
    Manual,
}

fn metrics_address(text: &str) -> Result<SocketAddr, String> {
    let port = text.parse().map(|port: u16| SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port));
    port.or_else(|_| text.parse()).map_err(|_| "expected PORT or ADDRESS:PORT, such as 9942".to_owned())
}

fn main() -> ExitCode {
    let Arguments { config, host, socket, verb } = Arguments::parse();
    let config_source = ConfigSource { path: config, host };
    let done = match verb {
        Verb::Check => check(&config_source),
        Verb::Run { metrics, state } => run(&Options { config_source, socket, metrics, state }),
        Verb::Status { json, metrics } => status(&socket, json, metrics),
        Verb::Reload => ask(&socket, &Request::Reload),
        Verb::Stop { force } => stop(&socket, force),
        Verb::Manual => manual(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("{}", palisade_os::error::report(&*e));
            ExitCode::FAILURE
        }
    }
}

fn manual() -> Result<()> {
    let command = Arguments::command();
    let page = clap_mangen::Man::new(command.clone()).section("8");
    let mut out = std::io::stdout().lock();
    page.render_title(&mut out)?;
    page.render_name_section(&mut out)?;
    page.render_synopsis_section(&mut out)?;
    page.render_description_section(&mut out)?;
    page.render_options_section(&mut out)?;
    writeln!(out, ".SH COMMANDS")?;
    for verb in command.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        let about = verb.get_about().map_or_default(ToString::to_string);
        writeln!(out, ".TP\n\\fB{}\\fR\n{about}", verb.get_name())?;
        for option in verb.get_arguments() {
            let help = option.get_help().map_or_default(ToString::to_string);
            writeln!(out, ".br\n\\fB\\-\\-{}\\fR: {help}", option.get_id())?;
        }
    }
    Ok(())
}

fn check(config_source: &ConfigSource) -> Result<()> {
    let loaded = config_source.read()?;
    for notice in &loaded.notices {
        eprintln!("{notice}");
    }
    let mut out = std::io::stdout().lock();
    for plan in &loaded.plans {
        let peers: Vec<&str> = plan.peers.iter().map(|peer| peer.name.as_str()).collect();
        writeln!(out, "{}: tiebreaker for {}", plan.name, peers.join(" and "))?;
    }
    Ok(())
}

fn run(options: &Options) -> Result<()> {
    let _ = palisade_os::log::service::start("palisade-tiebreaker");
    palisade_sandbox::enter(palisade_sandbox::Profile::Network);
    Ok(Server::start(options)?.run()?)
}

fn ask(socket: &Path, request: &Request) -> Result<()> {
    Ok(control::ask(socket, request, |_| {})?)
}

fn stop(socket: &Path, force: bool) -> Result<()> {
    ask(socket, &Request::Stop { force })?;
    control::wait_for_end(socket).map_err(|e| anyhow!("palisade-tiebreaker did not exit: {e}. See its log."))
}

fn status(socket: &Path, json: bool, metrics: bool) -> Result<()> {
    let mut out = std::io::stdout().lock();
    let terminal = out.is_terminal();
    let (mut kept, mut losses, mut written) = (Vec::new(), Vec::new(), Ok(()));
    let request = if metrics { Request::Metrics } else { Request::Status };
    control::ask(socket, &request, |answer| {
        let text = match answer {
            Answer::Resource(shown) if json => return kept.push(*shown),
            Answer::Resource(shown) => {
                losses.extend(show::losses(&shown.status.name, &shown.needed_by));
                show::text(&shown, terminal)
            }
            Answer::Text(text) => text,
            Answer::Done | Answer::Refused(_) => return,
        };
        if written.is_ok() {
            written = out.write_all(text.as_bytes());
        }
    })?;
    written?;
    if json {
        out.write_all(show::json(&kept)?.as_bytes())?;
    } else if !metrics {
        out.write_all(show::summary(&losses).as_bytes())?;
    }
    Ok(())
}
