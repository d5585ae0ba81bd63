//! A guard is a small process that outlives the engine of one device. It keeps what the next engine needs, and makes the
//! I/O of the device fail if none comes in time. This file is the engine's side.
//!
//! | front end | the guard keeps | it ends the wait by |
//! | --- | --- | --- |
//! | FUSE | the connection and the mount | closing them |
//! | nbd | the socket, if the engine has answered all that it has read | disconnecting the device |
//! | ublk | nothing: the driver does, and knows its engine (`ublk/guard.rs`) | removing the device |
//!
//! An nbd or loop device keeps the [tag](crate::owner::tag) of its first engine, so only its guard knows who serves it now.
//! That guard listens on `/dev/.TAG`, and stays for the life of the device. Later releases must understand its messages.

mod message;
mod process;

use crate::node::system;
use crate::owner::{Label, Owner, owner_of};
use crate::{BackendKind, DeviceError, DeviceParams, GUARD_NAME};
use message::{Channel, Message};
use std::ffi::OsStr;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

pub use process::guard_device;

/// The argument that makes the engine's program a guard; those of [`guard_device`] follow.
pub const GUARD_DEVICE: &str = "--guard-device";

/// Starts a guard, which takes the end of `engine` for the end of this engine.
pub(crate) fn spawn(arguments: &[&OsStr], engine: OwnedFd) -> io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(GUARD_NAME).arg(GUARD_DEVICE).args(arguments).current_dir("/");
    let status = command.stdin(Stdio::from(engine)).stdout(Stdio::null()).stderr(Stdio::null()).status()?;
    status
        .success()
        .then_some(())
        .ok_or_else(|| io::Error::other(format!("the guard process failed ({status})")))
}

/// The guard of a device that this engine serves. Dropping it makes the guard exit, and leave the device alone.
#[derive(Debug)]
pub(crate) struct Guard {
    channel: Channel,
    socket: PathBuf,
}

impl Guard {
    /// The guard of [`DeviceParams::orphan`] and the descriptors that it had, or a new guard if one is wanted.
    pub fn of(params: &DeviceParams, tag: &str) -> Result<(Option<Self>, Vec<OwnedFd>), DeviceError> {
        let socket = socket_of(&params.dev_dir, tag);
        if params.orphan.is_some() {
            let (guard, kept) =
                Self::adopt(socket).map_err(system("asking the guard process", "see the system log"))?;
            return Ok((Some(guard), kept));
        }
        let started = params.takeover_timeout.map(|timeout| Self::start(socket, timeout)).transpose();
        Ok((
            started.map_err(system("starting the guard process", "raise the process's resource limits"))?,
            Vec::new(),
        ))
    }

    fn start(socket: PathBuf, timeout: Duration) -> io::Result<Self> {
        let (channel, theirs) = Channel::pair()?;
        spawn(&[socket.as_ref(), timeout.as_secs().to_string().as_ref()], theirs.into())?;
        Ok(Self { channel, socket })
    }

    fn adopt(socket: PathBuf) -> io::Result<(Self, Vec<OwnedFd>)> {
        let channel = Channel::connect(&socket)?;
        match channel.call(Message::Adopt)? {
            (Message::Device(..), kept) => Ok((Self { channel, socket }, kept)),
            _ => Err(io::Error::other("another engine serves the device")),
        }
    }

    /// Names the device, and replaces the descriptors that the guard keeps.
    pub fn keep(&self, kind: BackendKind, number: u32, descriptors: &[BorrowedFd<'_>]) {
        if let Err(error) = self.channel.send(Message::Device(kind, number), descriptors) {
            tracing::warn!(%error, "Cannot reach the guard process; the device will not survive this engine.");
        }
    }

    pub fn is_alive(&self) -> bool {
        // A guard sends nothing unasked.
        !self.channel.is_readable()
    }

    /// Starts the wait. `exec` would do that only after all threads have exited, and one may be waiting for the device.
    pub fn leave(&self) {
        self.channel.shut_down();
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // Not left to the guard, because the next device of this engine has the same tag.
        let _ = std::fs::remove_file(&self.socket);
        let _ = self.channel.send(Message::Exit, &[]);
    }
}

fn socket_of(dev_dir: &Path, tag: &str) -> PathBuf {
    dev_dir.join(format!(".{tag}"))
}

fn tag_of(socket: &Path) -> Option<&str> {
    socket.file_name()?.to_str()?.strip_prefix('.')
}

fn ask(socket: &Path) -> io::Result<Message> {
    Ok(Channel::connect(socket)?.call(Message::Ask)?.0)
}

/// The process that serves the device with this tag, if the tag has this label. It is 0 if the guard does not answer.
pub(crate) fn server(dev_dir: &Path, tag: &str, label: Label) -> Option<u32> {
    let first = owner_of(tag, label)?;
    if !first.is_dead() {
        return Some(first.pid());
    }
    match ask(&socket_of(dev_dir, tag)) {
        Ok(Message::Served(pid)) => Some(pid),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Some(0),
        _ => None,
    }
}

/// Whether a tag has the label of `params`, and no engine serves its device.
pub(crate) fn is_stale(params: &DeviceParams, tag: &str) -> bool {
    owner_of(tag, params.label()).is_some() && server(&params.dev_dir, tag, params.label()).is_none()
}

/// The sockets of the guards that dead engines have started for a label.
fn inherited(params: &DeviceParams) -> impl Iterator<Item = PathBuf> {
    let paths = std::fs::read_dir(&params.dev_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths
        .filter(|path| tag_of(path).and_then(|tag| owner_of(tag, params.label())).is_some_and(Owner::is_dead))
}

/// The kind, the number and the tag of a device that waits for an engine.
pub(crate) fn waiting(params: &DeviceParams) -> Option<(BackendKind, u32, String)> {
    inherited(params).find_map(|socket| match ask(&socket).ok()? {
        Message::Device(kind, number) => Some((kind, number, tag_of(&socket)?.to_owned())),
        _ => None,
    })
}

/// Dismisses the guards of devices that wait. The caller removes the devices.
pub(crate) fn clean_up(params: &DeviceParams) {
    for socket in inherited(params) {
        if Guard::adopt(socket.clone()).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            let _ = std::fs::remove_file(socket);
        }
    }
}
