//! The guard process. Its standard input is the connection to the engine that has started it.

use super::message::{Channel, Message, listen};
use crate::{BackendKind, kernel_nbd, sys, ublk};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

/// Guards a device, as a child of init. Only for a process with one thread.
///
/// The arguments are the number of a ublk device, or the path of a socket and the seconds to wait.
///
/// # Errors
/// They are invalid, or the process cannot start.
pub fn guard_device(arguments: &[String]) -> io::Result<()> {
    let number = |text: &String| text.parse::<u32>().map_err(io::Error::other);
    match arguments {
        [device] => {
            let device = number(device)?;
            if sys::into_background()? {
                ublk::guard::watch(device);
            }
        }
        [socket, seconds] => {
            let (socket, timeout) = (Path::new(socket), Duration::from_secs(number(seconds)?.into()));
            let engine = Channel::new(io::stdin().as_fd().try_clone_to_owned()?)?;
            let listener = (!timeout.is_zero()).then(|| listen(socket)).transpose()?;
            if sys::into_background()? {
                State { listener, device: None, kept: Vec::new() }.run(engine, socket, timeout);
            }
        }
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    }
    Ok(())
}

struct State {
    /// `None` if no takeover is possible.
    listener: Option<OwnedFd>,
    device: Option<(BackendKind, u32)>,
    kept: Vec<OwnedFd>,
}

impl State {
    fn run(mut self, first: Channel, socket: &Path, timeout: Duration) {
        let mut next = Some(first);
        while let Some(engine) = next {
            if self.follow(&engine).is_ok() {
                return;
            }
            next = self.await_engine(Instant::now() + timeout);
        }
        let _ = std::fs::remove_file(socket);
        let tag = super::tag_of(socket).unwrap_or_default();
        tracing::error!(
            tag,
            "No new engine took over the device after its engine died; its I/O will now fail."
        );
        if let Some((BackendKind::KernelNbd, number)) = self.device
            && let Err(error) = kernel_nbd::disconnect_if_bound(number, tag)
        {
            tracing::error!(%error, "Cannot disconnect nbd{number}; use nbd-client -d.");
        }
    }

    /// Returns when the engine has dismissed this guard, and fails when it has died.
    fn follow(&mut self, engine: &Channel) -> io::Result<()> {
        loop {
            let listener = self.listener.as_ref().map_or(engine.as_fd(), AsFd::as_fd);
            sys::poll([(engine.as_fd(), libc::POLLIN), (listener, libc::POLLIN)], None)?;
            // The engine comes first: the caller may be its successor.
            if !engine.is_readable() {
                if let Some((caller, _)) = self.accept() {
                    let _ = caller.send(Message::Served(engine.peer()), &[]);
                }
                continue;
            }
            match engine.receive()? {
                (Message::Device(kind, number), kept) => {
                    (self.device, self.kept) = (Some((kind, number)), kept);
                }
                (Message::Exit, _) => return Ok(()),
                _ => {}
            }
        }
    }

    fn await_engine(&mut self, until: Instant) -> Option<Channel> {
        // A FUSE connection that is not kept has ended with its engine.
        let (kind, number) =
            self.device.filter(|(kind, _)| *kind == BackendKind::KernelNbd || !self.kept.is_empty())?;
        loop {
            let left = until.checked_duration_since(Instant::now())?;
            if sys::poll([(self.listener.as_ref()?.as_fd(), libc::POLLIN)], Some(left)).ok()? == [0] {
                return None;
            }
            let Some((caller, request)) = self.accept() else { continue };
            let adopts = request == Message::Adopt;
            let moved: Vec<_> = self.kept.iter().filter(|_| adopts).map(AsFd::as_fd).collect();
            if caller.send(Message::Device(kind, number), &moved).is_ok() && adopts {
                // Once an engine has read from an NBD socket, it is of no use to the next one.
                self.kept.clear();
                return Some(caller);
            }
        }
    }

    fn accept(&self) -> Option<(Channel, Message)> {
        let caller = Channel::new(rustix::net::accept(self.listener.as_ref()?).ok()?).ok()?;
        let (request, _) = caller.receive().ok()?;
        Some((caller, request))
    }
}
