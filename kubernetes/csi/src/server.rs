//! The gRPC server on its Unix socket.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use nix::sys::stat::{Mode, umask};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::wrappers::UnixListenerStream;

use crate::proto::controller_server::ControllerServer;
use crate::proto::identity_server::IdentityServer;
use crate::proto::node_server::NodeServer;
use crate::{controller, identity, node};

/// Replaces only a socket on which no process listens.
pub fn bind(path: &Path) -> Result<UnixListener> {
    let failed = || format!("cannot listen on {}", path.display());
    if let Ok(old) = fs::symlink_metadata(path) {
        ensure!(old.file_type().is_socket(), "{}: it exists, and is not a socket", failed());
        ensure!(UnixStream::connect(path).is_err(), "{}: another process listens there", failed());
        fs::remove_file(path).with_context(failed)?;
    }
    // The socket has no other authentication.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    UnixListener::bind(path).with_context(failed)
}

/// Returns at SIGTERM, which the first process of a container would otherwise ignore.
pub async fn serve(
    listener: UnixListener,
    controller: controller::Service,
    node: Option<Arc<node::Service>>,
) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let router = tonic::transport::Server::builder()
        .add_service(IdentityServer::new(identity::Service))
        .add_service(ControllerServer::new(controller))
        .add_optional_service(node.map(NodeServer::from_arc));
    tokio::select! {
        result = router.serve_with_incoming(UnixListenerStream::new(listener)) => Ok(result?),
        _ = terminate.recv() => Ok(()),
    }
}
