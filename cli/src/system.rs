//! The terminal, the clock, the heap, the environment and signals: all that needs `unsafe`.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::Write;
use std::sync::OnceLock;

use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction};

/// Columns of the terminal on stdout; 80 if it is none.
pub fn columns() -> usize {
    const DEFAULT: usize = 80;
    terminal_size::terminal_size_of(std::io::stdout()).map_or(DEFAULT, |(width, _)| usize::from(width.0))
}

/// Whether something keeps the clock of this node right; none if the kernel does not say.
pub fn clock_is_synchronised() -> Option<bool> {
    // SAFETY: `timex` holds numbers only, for which zero is a value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: with `modes` 0 the call changes nothing and fills the structure, which outlives it.
    let result = unsafe { libc::adjtimex(&raw mut state) };
    (result >= 0).then_some(state.status & libc::STA_UNSYNC == 0)
}

/// Lets the heap grow in huge pages. A large configuration takes some megabytes at once, and page faults are a third of
/// the time that reading it takes. Where the kernel has no huge pages, nothing changes.
pub fn expect_large_heap() {
    const EXPECTED: usize = 8 << 20;
    const PAGE: usize = 4096;
    const FROM_HEAP_BELOW: libc::c_int = 32 << 20;
    // SAFETY: both calls set numbers of the allocator and touch no memory of this program.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, FROM_HEAP_BELOW);
        libc::mallopt(libc::M_TRIM_THRESHOLD, FROM_HEAP_BELOW);
    }
    let mut room: Vec<u8> = Vec::with_capacity(EXPECTED);
    let skip = room.as_ptr().align_offset(PAGE);
    if skip < PAGE {
        // SAFETY: the advised range is whole pages inside of the allocation, which lives until the end of this
        // function, and the advice does not change what memory holds. It stays with the heap afterwards.
        unsafe {
            let start = room.as_mut_ptr().add(skip);
            libc::madvise(start.cast(), EXPECTED - PAGE, libc::MADV_HUGEPAGE);
        }
    }
}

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
