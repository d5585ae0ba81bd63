//! Ends the node, for `notify-emergency-reboot.sh --act` and `notify-emergency-shutdown.sh --act`.
//!
//! Without `--act` these handlers only notify, and the reset is the next command of the configured line
//! (`spec/handlers.md` §1). With it they do what such lines do. First comes sysrq, which needs no disk and no other
//! program, then the system call. File systems are not synced: a disk may not answer, or its data must not be written.
//! Only the journal gets a moment.
//!
//! Never ends the node while `/run/palisade/emergency-disarmed` exists or the paths are relocated.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

use nix::sys::reboot::{RebootMode, reboot};
use palisade_os::child;

use crate::event::Kind;
use crate::paths::Paths;

/// Time for the journal to write down the reason.
const JOURNAL_SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for sysrq before the system call is tried: powering off takes a moment.
const SYSRQ_TIMEOUT: Duration = Duration::from_secs(5);

/// Reboots or powers off, unless disarmed. Returns only if it was disarmed or nothing worked.
pub fn act(kind: Kind, paths: &Paths) {
    let (key, what, mode) = match kind {
        Kind::EmergencyShutdown => (b"o", "shutdown", RebootMode::RB_POWER_OFF),
        _ => (b"b", "reboot", RebootMode::RB_AUTOBOOT),
    };
    let disarmed = paths.disarmed();
    if disarmed.exists() {
        tracing::warn!("The emergency {what} is disarmed by {}; skipping it.", disarmed.display());
        return;
    }
    tracing::error!("Starting emergency {what} of this node.");
    if !paths.relocated() {
        sync_journal();
    }
    let sysrq = paths.sysrq();
    if let Err(error) = press(&sysrq, key) {
        tracing::error!("Cannot write to {}: {error}.", sysrq.display());
    }
    if paths.relocated() {
        return;
    }
    std::thread::sleep(SYSRQ_TIMEOUT);
    let Err(error) = reboot(mode);
    tracing::error!("The emergency {what} failed and this node is still running: {error}.");
}

fn press(sysrq: &Path, key: &[u8]) -> std::io::Result<()> {
    OpenOptions::new().write(true).open(sysrq)?.write_all(key)
}

/// On a thread, because even the start of a program may hang on a dead disk.
fn sync_journal() {
    let (done, synced) = channel();
    let spawned = std::thread::Builder::new().spawn(move || {
        let _ = child::Command::new("journalctl", ["--sync"]).run(JOURNAL_SYNC_TIMEOUT);
        let _ = done.send(());
    });
    if spawned.is_ok() {
        let _ = synced.recv_timeout(JOURNAL_SYNC_TIMEOUT);
    }
}
