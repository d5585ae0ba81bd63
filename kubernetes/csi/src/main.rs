//! `palisade-csi`: the driver for Kubernetes (`docs/kubernetes.md`).
//!
//! It is a client of the manager and the engines on its host. It stores nothing and serves no I/O, so it can be killed at
//! any time. It never formats a volume, and never changes one that lacks its tags.
//!
//! | module | job |
//! | --- | --- |
//! | [`identity`], [`controller`], [`node`] | the three services of the specification |
//! | [`eviction`] | moves pods away from a node that has lost their volume |
//! | [`server`], [`calls`], [`request`] | accept, order and validate calls |
//! | [`manager`], [`catalog`], [`engine`] | the manager's API; the driver's volumes in it; the local engines |
//! | [`setup`] | installs Palisade on a host, and joins its manager to the others |
//! | [`host`] | leaves the container's mount namespace |

mod calls;
mod catalog;
mod controller;
mod engine;
mod eviction;
mod host;
mod identity;
mod manager;
mod node;
mod request;
mod server;
mod setup;
mod topology;

#[allow(clippy::all, clippy::pedantic, reason = "generated")]
mod proto {
    tonic::include_proto!("csi.v1");
}

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;

use catalog::Catalog;

/// The `provisioner` of a StorageClass.
const DRIVER: &str = "palisade.csi";

type Result<T> = std::result::Result<T, tonic::Status>;
type Reply<T> = Result<tonic::Response<T>>;

/// Serve the Container Storage Interface for the Palisade group of this host
#[derive(Parser)]
#[command(version = palisade_os::version!(), args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    options: Option<Options>,
}

#[derive(clap::Subcommand)]
enum Command {
    Setup(setup::Args),
}

#[derive(clap::Args)]
struct Options {
    /// Path of the socket to listen on
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// Start of the volumes' names; each Kubernetes cluster of a group needs its own
    #[arg(long = "prefix", value_name = "PREFIX", default_value = "k8s")]
    catalog: Catalog,
    /// Also serve the node service, which mounts volumes
    #[arg(long)]
    node: bool,
    /// Enter the mount and UTS namespaces of process 1; the socket is then a path on the host
    #[arg(long, requires = "node")]
    enter_host: bool,
    /// Evict the pods of a node that has been cut off from their volume for this long; needs a service account
    #[arg(long, value_name = "SECONDS", requires = "node")]
    evict_after: Option<u16>,
    /// Invite the nodes that ask for it in this Secret; needs a service account
    #[arg(long, value_name = "NAME", requires_all = ["node", "address"])]
    secret: Option<String>,
    /// Address of this host, for the nodes that it invites
    #[arg(long, requires = "secret")]
    address: Option<IpAddr>,
}

fn main() -> ExitCode {
    let result = match Cli::parse() {
        Cli { command: Some(Command::Setup(args)), .. } => setup::run(args),
        Cli { options, .. } => options.context("--socket is required").and_then(serve),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("palisade-csi: {}", palisade_os::error::report(&*error));
    ExitCode::FAILURE
}

fn start_log() -> palisade_os::log::service::Log {
    palisade_os::log::service::start_with("palisade-csi", "info")
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

fn serve(
    Options { socket, catalog, node, enter_host, evict_after, secret, address }: Options,
) -> anyhow::Result<()> {
    let account = (evict_after.is_some() || secret.is_some()).then(host::service_account).transpose()?;
    if enter_host {
        host::enter()?;
    }
    let (_log, runtime) = (start_log(), runtime()?);
    let result = runtime.block_on(async {
        let listener = server::bind(&socket)?;
        let node = node.then(|| Arc::new(node::Service::new(catalog.clone())));
        let client = account.map(kube::Client::try_from).transpose()?;
        if let (Some(client), Some(secret), Some(address)) = (client.clone(), secret, address) {
            tokio::spawn(setup::join::Board::new(client, secret).invite(address));
        }
        if let Some(local) = node.clone() {
            tokio::spawn(node::cleanup::maintain(Arc::clone(&local)));
            if let Some((client, seconds)) = client.zip(evict_after) {
                let evictor = eviction::Evictor { client, catalog: catalog.clone(), local };
                tokio::spawn(evictor.maintain(Duration::from_secs(seconds.into())));
            }
        }
        server::serve(listener, controller::Service::new(catalog), node).await
    });
    // The managers finish the jobs, and the callers repeat their calls.
    runtime.shutdown_background();
    result
}
