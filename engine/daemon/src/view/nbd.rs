//! Serves one volume of a view over NBD, on a unix socket that only root can open. Each client has a thread.

use super::image::Image;
use super::requests::Requests;
use crate::front::nbd::bind_unix;
use crate::sys;
use palisade_export::BufferPool;
use palisade_export::nbd::{Export, Limits, Session};
use rustix::net::{RecvFlags, recv};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// Connections to one socket.
const CLIENTS_MAX: usize = 16;
/// Bytes of one client's reads that are in progress, and as many that wait to be sent.
const BUFFERED_MAX: usize = 8 << 20;
/// Pause after `accept` has failed, as it does while no descriptor is left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The listening socket. Dropping it removes the socket and disconnects the clients.
pub(super) struct Server {
    path: PathBuf,
    shared: Arc<Shared>,
}

struct Shared {
    listener: UnixListener,
    clients: Mutex<Vec<Weak<UnixStream>>>,
    export: Export,
    image: Arc<Image>,
    pool: BufferPool,
}

impl Server {
    /// Starts to listen. Creates the socket's directory if necessary.
    pub(super) fn start(
        path: &Path,
        export: Export,
        image: Arc<Image>,
        pool: BufferPool,
    ) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        if palisade_os::file::exists(path) {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "a file with that name exists"));
        }
        let listener = bind_unix(path, false)?.into();
        let shared = Arc::new(Shared { listener, clients: Mutex::default(), export, image, pool });
        let server = Self { path: path.to_owned(), shared: Arc::clone(&shared) };
        std::thread::Builder::new().name("view-accept".into()).spawn(move || shared.accept())?;
        Ok(server)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The number of clients. One that has just disconnected does not count, even if its thread has not noticed yet.
    pub(super) fn clients(&self) -> usize {
        let clients = self.shared.clients();
        clients.iter().filter_map(Weak::upgrade).filter(|client| !sys::is_hung_up(client.as_fd())).count()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        remove_socket(&self.path);
        sys::shutdown(self.shared.listener.as_fd());
        self.shared
            .clients()
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|client| sys::shutdown(client.as_fd()));
    }
}

impl Shared {
    /// Accepts clients until the listener is shut down.
    fn accept(self: Arc<Self>) {
        loop {
            match self.listener.accept().and_then(|(client, _)| self.admit(client)) {
                Ok(()) => {}
                Err(e) if e.raw_os_error() == Some(libc::EINVAL) => return,
                Err(e) => {
                    tracing::warn!("rejected an NBD client of view {}: {e}", self.export.name);
                    std::thread::sleep(ACCEPT_RETRY_DELAY);
                }
            }
        }
    }

    fn admit(self: &Arc<Self>, client: UnixStream) -> io::Result<()> {
        let client = Arc::new(client);
        {
            let mut clients = self.clients();
            clients.retain(|client| client.strong_count() > 0);
            if clients.len() >= CLIENTS_MAX {
                return Err(io::Error::other("too many connections"));
            }
            clients.push(Arc::downgrade(&client));
        }
        let shared = Arc::clone(self);
        let serve = move || {
            if let Err(e) = shared.serve(&client) {
                tracing::debug!("lost an NBD client of view {}: {e}", shared.export.name);
            }
        };
        std::thread::Builder::new().name("view-nbd".into()).spawn(serve).map(drop)
    }

    /// Serves a client until it disconnects.
    fn serve(&self, mut client: &UnixStream) -> io::Result<()> {
        let limits =
            Limits { inflight_bytes_max: BUFFERED_MAX, output_bytes_max: BUFFERED_MAX, ..Limits::default() };
        let mut session = Session::new(Arc::new([self.export.clone()]), limits, self.pool.clone());
        let mut requests = Requests::new(Arc::clone(&self.image))?;
        let mut input = None;
        while !session.is_finished() {
            input = input.or_else(|| session.take_input());
            while let Some(request) = session.next_request() {
                requests.start(request);
            }
            if session.output_len() == 0 && !session.is_finished() {
                requests.wait(input.as_ref().map(|_| client.as_fd()).as_slice())?;
            }
            if let Some(mut buffer) = input.take() {
                match recv(client, buffer.as_mut_slice(), RecvFlags::DONTWAIT) {
                    Ok((len, _)) => session.give_input(buffer, len),
                    Err(rustix::io::Errno::AGAIN) => input = Some(buffer),
                    Err(errno) => return Err(errno.into()),
                }
            }
            requests.replies().into_iter().for_each(|(id, reply)| session.complete(id, reply));
            session.take_output().iter().try_for_each(|chunk| client.write_all(chunk))?;
        }
        Ok(())
    }

    fn clients(&self) -> MutexGuard<'_, Vec<Weak<UnixStream>>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes the sockets in a directory in which no server runs.
pub(super) fn remove_stale(directory: &Path) {
    fs::read_dir(directory).into_iter().flatten().flatten().for_each(|entry| remove_socket(&entry.path()));
}

/// Removes a socket, and its directory with the last one. Any other file stays.
fn remove_socket(path: &Path) {
    if path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket()) {
        let _ = fs::remove_file(path);
        let _ = path.parent().map(fs::remove_dir);
    }
}
