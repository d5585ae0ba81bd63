//! The environment and the signals of this process.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::Write;
use std::sync::OnceLock;

use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction};

/// Removes an environment variable, so that no child inherits it, and returns its value. Call it before any thread exists.
pub fn take_variable(name: &str) -> Option<std::ffi::OsString> {
    // SAFETY: no other thread reads the environment.
    std::env::var_os(name).inspect(|_| unsafe { std::env::remove_var(name) })
}

/// Has SIGINT and SIGTERM write a text to a file before they end the process.
pub fn write_when_stopped(file: &'static File, text: &'static str) {
    static LAST_WORDS: OnceLock<(&File, &str)> = OnceLock::new();
    extern "C" fn handle(number: libc::c_int) {
        if let Some(&(mut file, text)) = LAST_WORDS.get() {
            let _ = file.write(text.as_bytes()).and_then(|_| file.sync_all());
        }
        let _ = Signal::try_from(number).map(raise);
    }
    let _ = LAST_WORDS.set((file, text));
    let action = SigAction::new(SigHandler::Handler(handle), SaFlags::SA_RESETHAND, SigSet::empty());
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        // SAFETY: the handler calls only write, fsync and raise, which are async-signal-safe.
        unsafe {
            if let Ok(old) = sigaction(signal, &action)
                && matches!(old.handler(), SigHandler::SigIgn)
            {
                let _ = sigaction(signal, &old);
            }
        }
    }
}
