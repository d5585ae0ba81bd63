//! Delivers one event to one sink, within a time limit.
//!
//! Errors go to the log and to `status`. They never hold a password or a token, nor the path of an
//! address, which may be a secret.

mod command;
mod mail;
mod syslog;
mod webhook;

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use crate::config::{Sink, Target};
use crate::event::Event;
use crate::paths::Paths;
use anyhow::{Context as _, anyhow, bail};

/// `Ok` may carry a note on what did not work.
pub type Delivered = anyhow::Result<Option<String>>;

/// Most deliveries that are left behind because a library or the resolver does not return.
const LEFT_BEHIND_MAX: usize = 64;

/// Largest secret or certificate file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

static LEFT_BEHIND: AtomicUsize = AtomicUsize::new(0);

/// Delivers, and returns within the time limit of the sink in any case. Also returns the milliseconds that it took.
pub fn deliver(sink: &Sink, event: &Event, paths: &Paths) -> (Delivered, u64) {
    let begun = Instant::now();
    let result = attempt(sink, event, paths);
    (result, u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX))
}

fn attempt(sink: &Sink, event: &Event, paths: &Paths) -> Delivered {
    let limit = sink.timeout;
    if LEFT_BEHIND.load(Ordering::Relaxed) >= LEFT_BEHIND_MAX {
        bail!("Too many earlier deliveries are stuck; this one was not attempted.");
    }
    let (done, result) = channel();
    let (target, event, paths) = (sink.target.clone(), event.clone(), paths.clone());
    LEFT_BEHIND.fetch_add(1, Ordering::Relaxed);
    let spawned = std::thread::Builder::new().spawn(move || {
        let delivered = match &target {
            Target::Mail { mail, to } => mail::deliver(mail, to, &event, limit),
            Target::Webhook(webhook) => webhook::deliver(webhook, &event, limit),
            Target::Syslog { facility } => syslog::deliver(facility, &event, &paths),
            Target::Command { argv } => command::deliver(argv, &event, limit),
        };
        LEFT_BEHIND.fetch_sub(1, Ordering::Relaxed);
        // The caller may have stopped waiting.
        let _ = done.send(delivered);
    });
    if let Err(error) = spawned {
        LEFT_BEHIND.fetch_sub(1, Ordering::Relaxed);
        return Err(error).context("Cannot start a thread");
    }
    // Each way keeps the limit itself, and says more about it. This limit is for libraries that do not return.
    result
        .recv_timeout(limit + Duration::from_millis(500))
        .unwrap_or_else(|_| Err(anyhow!("Delivery timed out after {} ms.", limit.as_millis())))
}

/// A secret: the first line of a file that belongs to root or to the user of this process, and that only its owner can
/// read.
fn secret(path: &Path) -> anyhow::Result<String> {
    let at = path.display();
    let file = std::fs::OpenOptions::new()
        .read(true)
        .custom_flags(nix::fcntl::OFlag::O_NONBLOCK.bits())
        .open(path)
        .with_context(|| format!("Cannot open {at}"))?;
    let meta = file.metadata().with_context(|| format!("Cannot stat {at}"))?;
    if !meta.is_file() {
        bail!("{at} is not a regular file.");
    }
    if meta.uid() != 0 && meta.uid() != nix::unistd::geteuid().as_raw() {
        bail!("{at} is owned by UID {}; it must be owned by root.", meta.uid());
    }
    if meta.mode() & 0o077 != 0 {
        bail!("{at} is accessible by group or others; run 'chmod 600 {at}'.");
    }
    let text = read(file, path)?;
    let line = text.lines().next().unwrap_or_default().trim().to_owned();
    if line.is_empty() { Err(anyhow!("{at} is empty.")) } else { Ok(line) }
}

fn read(file: File, path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let text = file
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)
        .and_then(|_| palisade_control::text::decode(&bytes));
    text.with_context(|| format!("Cannot read {}", path.display()))
}

/// The text of a certificate file.
fn pem(path: &Path) -> anyhow::Result<String> {
    let file = File::open(path).with_context(|| format!("Cannot open {}", path.display()))?;
    read(file, path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn secrets_come_from_private_files_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p");
        assert!(secret(&path).unwrap_err().to_string().contains("Cannot open"));
        std::fs::write(&path, "s3cret\nmore\n").unwrap();
        for (mode, fine) in [(0o644, false), (0o640, false), (0o604, false), (0o600, true), (0o400, true)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            let read = secret(&path);
            assert_eq!(read.is_ok(), fine, "{mode:o} {read:?}");
            assert!(fine || !read.unwrap_err().chain().any(|cause| cause.to_string().contains("s3cret")));
        }
        assert_eq!(secret(&path).unwrap(), "s3cret");
        assert!(secret(dir.path()).unwrap_err().to_string().contains("not a regular file"));
    }
}
