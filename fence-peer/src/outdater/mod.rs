//! The outdater: a second channel to a peer's DRBD, so that `outdate-peer.sh` needs no ssh.
//!
//! `palisade-fence-peer outdater` runs on every node and listens on a network that is not the replication
//! network. A Primary that lost its peer asks the peer's outdater to outdate the resource there. Both sides show
//! that they know a secret ([`frame`]); all that can be asked for is to outdate one resource.
//!
//! | module | what it holds |
//! | --- | --- |
//! | [`config`] | `/etc/palisade/outdater.toml` and the secret |
//! | [`frame`] | the frames and their authentication, without I/O |
//! | [`wire`] | frames over TCP with one deadline |
//! | [`client`] | asking |
//! | [`server`] | listening and answering |
//! | [`work`] | outdating, through `control` |

use std::net::TcpListener;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use palisade_os::log::syslog::DAEMON;
use tracing::{error, info};

pub mod client;
pub mod config;
pub mod frame;
pub mod server;
pub mod wire;
pub mod work;

use crate::args::Args;
use crate::call::Call;
use crate::host::Host;
use crate::outcome::Outcome;
use config::{Config, PATH};
use server::Server;

const HELP: &str = "Usage: palisade-fence-peer outdater [--config FILE]\n\
    Serve outdate-peer.sh requests from other nodes: outdate a local resource for clients that\n\
    authenticate with the shared secret.\n\
    Configuration: /etc/palisade/outdater.toml. Runs until stopped.";

/// The service. Returns only if it cannot begin.
pub fn handler(call: &Call) -> Outcome {
    if !call.begins(HELP, "palisade-outdater", DAEMON) {
        return Outcome::Done;
    }
    let words = Args::new(&call.args, &["config"]);
    words.report();
    match start(&words) {
        Ok((server, listeners)) => server.serve(listeners),
        Err(error) => error!("{}", palisade_os::error::sentence(&*error)),
    }
    Outcome::Undecided
}

fn start(words: &Args) -> anyhow::Result<(Server, Vec<TcpListener>)> {
    let path = words.get("config").map_or_else(|| PathBuf::from(PATH), PathBuf::from);
    let config = Config::load(&path)?
        .with_context(|| format!("{} does not exist; see docs/fencing.md for an example.", path.display()))?;
    let secret = config.secret()?;
    if config.listen.is_empty() {
        bail!("No 'listen' address in {}.", path.display());
    }
    let mut listeners = Vec::new();
    for address in &config.listen {
        let listener = TcpListener::bind(address).with_context(|| {
            format!("Cannot listen on {address} (is the address configured on this node?)")
        })?;
        let bound = listener.local_addr().map_or_else(|_| address.to_string(), |a| a.to_string());
        info!("listening on {bound}");
        listeners.push(listener);
    }
    let node = config.node.unwrap_or_else(|| Host::this().name);
    info!("serving requests for node {node}");
    Ok((Server { node, secret, work: work::outdate }, listeners))
}

#[cfg(test)]
mod tests;
