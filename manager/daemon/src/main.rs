//! `palisade-manager`: keeps this node's copy of the cluster record, and connects it to the other nodes without ssh.
//!
//! No volume depends on it: boot, I/O and promotion work from the resource files.
//!
//! | module | job |
//! | --- | --- |
//! | [`identity`], [`directory`] | this node's certificates, and the nodes that it trusts |
//! | [`link`] | connections and requests to other managers |
//! | [`manager`] | the shared state; opens and replaces the store |
//! | [`group`] | joining, epochs and voters |
//! | [`agree`] | changes the record, or says why it cannot |
//! | [`listen`], [`peer`], [`http`] | accept connections; answer other managers; answer API clients |
//! | [`session`] | carries the sessions of commands and of `fence_palisade` |
//! | [`jobs`], [`repair`] | start and resume jobs; queue rebuilds |
//! | [`holds`] | records which volumes the container engines of this node have |
//! | [`restored`] | notices a store from a backup, and suspends its tokens |
//! | [`upkeep`] | delivers pending changes, renews the certificate, records failed services, and restarts after an upgrade |

mod agree;
mod directory;
mod group;
mod holds;
mod http;
mod identity;
mod jobs;
mod link;
mod listen;
mod manager;
mod peer;
mod repair;
mod restored;
mod session;
mod upkeep;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use palisade_os::lock::Lock;

use manager::Manager;

/// Keep the cluster record, and connect this node to the others
#[derive(Parser)]
#[command(version = palisade_os::version!())]
enum Command {
    /// Run the manager
    Run(Options),
    /// Connect standard input and output to a session on another node
    Session {
        /// Name of the node
        #[arg(long)]
        node: String,
        /// Give up connecting after this many milliseconds
        #[arg(long)]
        timeout_ms: u64,
        /// Command to execute if the node is not a member, or its manager is unreachable
        #[arg(last = true, required = true)]
        fallback: Vec<OsString>,
    },
    /// Verify the checksums of a store that is not in use
    Check {
        /// Path of the store
        store: PathBuf,
    },
}

#[derive(clap::Args)]
struct Options {
    /// Name of this node (default: the host name)
    #[arg(long)]
    name: Option<String>,
    /// Directory for the keys and the store
    #[arg(long, default_value_os_t = palisade_api::directory())]
    directory: PathBuf,
    /// Path of the API socket
    #[arg(long, default_value_os_t = palisade_api::socket())]
    socket: PathBuf,
    /// Address and port to listen on (default: port 7787 on all addresses)
    #[arg(long)]
    listen: Option<SocketAddr>,
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(options) => run(&options),
        Command::Session { node, timeout_ms, fallback } => {
            session::connect(&node, Duration::from_millis(timeout_ms), &fallback)
        }
        Command::Check { store } => return manager::check_store(&store),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{error:#}");
    ExitCode::FAILURE
}

fn run(options: &Options) -> Result<()> {
    // Without systemd, it has to outlive the terminal of the command that started it.
    let _ = nix::unistd::setsid();
    // openraft logs every failed attempt to reach a node that is down.
    let _log = palisade_os::log::service::start_with("palisade-manager", "info,openraft=off");
    // Unlike the directory of the socket, the one above it is for everybody.
    options.socket.ancestors().nth(2).into_iter().try_for_each(palisade_control::make_runtime_dir)?;
    let _lock = Lock::take(&options.socket.with_extension("lock"), Duration::ZERO)
        .context("is another manager running?")?;
    let name = options.name.clone().unwrap_or_else(palisade_os::hostname);
    let port = options.listen.map_or(palisade_api::PORT, |address| address.port());
    let manager = Arc::new(Manager::new(name, options.directory.clone(), port)?);
    // Fencing must not wait while one thread works on a large record.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        tokio::spawn(listen::tcp(Arc::clone(&manager), options.listen));
        group::start(&manager).await;
        tokio::spawn(listen::unix(Arc::clone(&manager), listen::bind_unix(&options.socket)?));
        tokio::spawn(group::maintain(Arc::clone(&manager)));
        tokio::spawn(jobs::maintain(Arc::clone(&manager)));
        tokio::spawn(upkeep::record_findings(Arc::clone(&manager)));
        tokio::spawn(repair::maintain(Arc::clone(&manager)));
        tokio::spawn(holds::maintain(Arc::clone(&manager)));
        palisade_os::systemd::ready(None);
        upkeep::run(&manager).await
    })
}
