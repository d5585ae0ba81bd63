//! The process itself: one per resource.

use crate::control::socket_in;
use crate::front::device;
use crate::launcher::Launcher;
use crate::sys;
use palisade_control::{lock_path, make_runtime_dir, open_lock_file};
use palisade_sandbox::Profile;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Makes the runtime directory and takes the lock of the resource, which lasts as long as the file is open. `None`:
/// another engine serves the resource.
pub(crate) fn claim(runtime: &Path, resource: &str) -> io::Result<Option<File>> {
    make_runtime_dir(runtime)?;
    let file = open_lock_file(&lock_path(&socket_in(runtime, resource)))?;
    // Deleting a volume removes the file under its lock.
    Ok((sys::lock_file(file.as_fd())? && file.metadata()?.nlink() > 0).then_some(file))
}

/// Whether the name can be part of a file name.
pub(crate) fn is_resource_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= 127
        && !name.starts_with(['.', '-'])
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-+.".contains(&b))
}

/// Keeps the process alive and able to write under memory pressure, as far as it is allowed to.
pub(crate) fn harden() {
    if let Err(e) = palisade_export::set_io_flusher() {
        tracing::info!("cannot set PR_SET_IO_FLUSHER, so I/O may deadlock under memory pressure: {e}");
    }
    if let Err(e) = sys::lock_memory() {
        tracing::info!("cannot lock memory, so I/O may stall under memory pressure: {e}");
    }
    if let Err(e) = std::fs::write("/proc/self/oom_score_adj", "-900") {
        tracing::debug!("cannot lower the OOM score: {e}");
    }
}

/// Starts the launcher, and then enters the sandbox. Call it before the first thread is started.
pub(crate) fn confine(control_socket: &Path, resumes: bool) -> Launcher {
    let mut launcher = Launcher::beside(control_socket);
    match launcher.prepare(control_socket, resumes) {
        Ok(()) if device::is_unwanted() => palisade_sandbox::enter(Profile::Engine),
        Ok(()) => palisade_sandbox::enter(Profile::EngineWithDevices),
        // The first handler tries again, and must not inherit the sandbox then.
        Err(e) => {
            tracing::error!("cannot start the launcher of handlers, continuing without the sandbox: {e}");
        }
    }
    launcher
}

#[cfg(test)]
mod tests {
    use super::is_resource_name;

    #[test]
    fn names_stay_inside_the_runtime_directory() {
        assert!(is_resource_name("r0") && is_resource_name("my-data.1"));
        for bad in ["", ".", "../x", "a/b", "-x", "a b"] {
            assert!(!is_resource_name(bad), "{bad}");
        }
    }
}
