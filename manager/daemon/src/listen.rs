//! Accepts connections: API clients on the socket, and API clients and other managers on the TCP port.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::Router;
use palisade_conf::{Config, FileSource, Resource};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::identity::{self, PEER_PROTOCOL};
use crate::link::HANDSHAKE_TIMEOUT;
use crate::manager::Manager;
use crate::{http, peer};

/// Beyond this many connections that are not from a member, the oldest is closed. So they cannot lock the members out.
const STRANGERS_MAX: usize = 256;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The caller holds the manager's lock, so a socket that exists is stale.
pub fn bind_unix(path: &Path) -> anyhow::Result<UnixListener> {
    let bind = || {
        if path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket()) {
            std::fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)).map(|()| listener)
    };
    bind().with_context(|| format!("cannot listen on {}", path.display()))
}

pub async fn unix(manager: Arc<Manager>, listener: UnixListener) {
    let router = http::socket_router(manager);
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(http::serve(stream, router.clone()))),
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

pub async fn tcp(manager: Arc<Manager>, address: Option<SocketAddr>) {
    let any = [(Ipv6Addr::UNSPECIFIED, manager.port).into(), (Ipv4Addr::UNSPECIFIED, manager.port).into()];
    let addresses = if address.is_some() { address.as_slice() } else { &any[..] };
    let listener = loop {
        let bound = match resource_on(manager.port) {
            Some(name) => Err(io::Error::other(format!("resource '{name}' uses it; give that another port"))),
            None => TcpListener::bind(addresses).await,
        };
        manager.report(
            "port",
            bound
                .as_ref()
                .map(drop)
                .map_err(|why| format!("cannot listen on TCP port {}: {why}", manager.port)),
        );
        match bound {
            Ok(listener) => break listener,
            Err(_) => sleep(10 * RETRY_INTERVAL).await,
        }
    };
    let (router, mut strangers) =
        (http::network_router(Arc::clone(&manager)), VecDeque::<JoinHandle<_>>::new());
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        strangers.retain(|task| !task.is_finished());
        strangers.push_back(tokio::spawn(serve(Arc::clone(&manager), socket, router.clone())));
        strangers.drain(..strangers.len().saturating_sub(STRANGERS_MAX)).for_each(|task| task.abort());
    }
}

/// The manager starts before the volumes, and must not take the port of one.
fn resource_on(port: u16) -> Option<String> {
    let config = Config::load(&palisade_conf::default_file("/etc", &FileSource)?, &FileSource).ok()?;
    let uses_it = |resource: &&Resource| {
        (0..resource.body.hosts.len())
            .flat_map(|host| resource.addresses_of(host))
            .any(|address| address.port == port)
    };
    config.resources().iter().find(uses_it).map(|resource| resource.name.to_string())
}

async fn serve(manager: Arc<Manager>, socket: TcpStream, router: Router) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let acceptor = TlsAcceptor::from(manager.links.identity.configs().server);
    let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket)).await??;
    let tls = stream.get_ref().1;
    match identity::peer_fingerprint(tls).filter(|_| tls.alpn_protocol() == Some(PEER_PROTOCOL)) {
        Some(member) if manager.is_member(&member) => {
            drop(tokio::spawn(peer::serve(manager, stream, member)));
        }
        Some(stranger) => peer::serve(manager, stream, stranger).await?,
        None => http::serve(stream, router).await,
    }
    Ok(())
}
