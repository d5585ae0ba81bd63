//! Whether this partition has quorum, asked of the membership layer itself: Corosync's `libquorum`, whose
//! interface has been the same since its first release, and which is there wherever Pacemaker runs on Corosync.
//!
//! The CIB knows it later: its `have-quorum` is written by the designated controller. A partition without one shows the
//! old value until it has elected another. A child process for this one bit would take a third of the time of a fence.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::sync::mpsc;
use std::time::Duration;

use libloading::Library;

pub mod watch;

const LIBRARY: &str = "libquorum.so.5";

/// `CS_OK`.
const OK: c_int = 1;

/// `QUORUM_SET`: quorum is configured.
const CONFIGURED: u32 = 1;

type Initialize = unsafe extern "C" fn(*mut u64, *const c_void, *mut u32) -> c_int;
type GetQuorate = unsafe extern "C" fn(u64, *mut c_int) -> c_int;
type Finalize = unsafe extern "C" fn(u64) -> c_int;

/// The functions of the library that are called.
struct Api {
    initialize: Initialize,
    get_quorate: GetQuorate,
    finalize: Finalize,
}

/// A pending quorum query. Dropping it discards the result.
#[derive(Debug)]
pub(crate) struct Query(mpsc::Receiver<Option<bool>>);

impl Query {
    /// Asks.
    #[must_use]
    pub fn new() -> Self {
        Self::of(LIBRARY)
    }

    fn of(library: &'static str) -> Self {
        let (sender, answer) = mpsc::sync_channel(1);
        // If Corosync hangs, the library waits for it, and this thread ends with the process.
        let asking = move || {
            // The question may have been dropped.
            let _ = sender.send(load(library).and_then(|api| ask(&api)));
        };
        // Without a thread the sender is dropped, and `answer` gives `None` at once.
        let _ = std::thread::Builder::new().name("quorum".to_owned()).spawn(asking);
        Self(answer)
    }

    /// Whether there was quorum when this was asked; `None` if the library is missing or gives no answer within
    /// `limit`.
    #[must_use]
    pub fn answer(&self, limit: Duration) -> Option<bool> {
        self.0.recv_timeout(limit).ok().flatten()
    }
}

fn open(library: &str) -> Option<&'static Library> {
    // SAFETY: the library has no initialiser that asks for anything of its user.
    let library = unsafe { Library::new(library) }.ok()?;
    // It keeps data per thread, whose destructors run when this thread ends: it is never unloaded.
    Some(Box::leak(Box::new(library)))
}

fn load(library: &str) -> Option<Api> {
    let library = open(library)?;
    // SAFETY: the three types are those of corosync/quorum.h.
    unsafe {
        Some(Api {
            initialize: *library.get::<Initialize>(b"quorum_initialize\0").ok()?,
            get_quorate: *library.get::<GetQuorate>(b"quorum_getquorate\0").ok()?,
            finalize: *library.get::<Finalize>(b"quorum_finalize\0").ok()?,
        })
    }
}

fn ask(api: &Api) -> Option<bool> {
    let (mut handle, mut kind, mut quorate) = (0_u64, 0_u32, 0_i32);
    // SAFETY: both results outlive the call; callbacks may be null, none is wanted.
    if unsafe { (api.initialize)(&raw mut handle, std::ptr::null(), &raw mut kind) } != OK {
        return None;
    }
    // SAFETY: the handle is open, and the result outlives the call.
    let answered = unsafe { (api.get_quorate)(handle, &raw mut quorate) } == OK;
    // SAFETY: the handle is open, and not used afterwards.
    unsafe { (api.finalize)(handle) };
    (answered && kind == CONFIGURED).then_some(quorate != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `CS_ERR_LIBRARY`: no Corosync.
    const FAILED: c_int = 2;
    const HANDLE: u64 = 7;

    unsafe extern "C" fn configured(handle: *mut u64, _: *const c_void, kind: *mut u32) -> c_int {
        // SAFETY: `ask` gives both.
        unsafe { (*handle, *kind) = (HANDLE, CONFIGURED) };
        OK
    }

    unsafe extern "C" fn free(handle: *mut u64, _: *const c_void, kind: *mut u32) -> c_int {
        // SAFETY: `ask` gives both.
        unsafe { (*handle, *kind) = (HANDLE, 0) };
        OK
    }

    unsafe extern "C" fn absent(_: *mut u64, _: *const c_void, _: *mut u32) -> c_int {
        FAILED
    }

    unsafe extern "C" fn yes(handle: u64, quorate: *mut c_int) -> c_int {
        // SAFETY: `ask` gives it.
        unsafe { *quorate = 1 };
        if handle == HANDLE { OK } else { FAILED }
    }

    unsafe extern "C" fn no(_: u64, quorate: *mut c_int) -> c_int {
        // SAFETY: `ask` gives it.
        unsafe { *quorate = 0 };
        OK
    }

    unsafe extern "C" fn broken(_: u64, _: *mut c_int) -> c_int {
        FAILED
    }

    unsafe extern "C" fn finalize(_: u64) -> c_int {
        OK
    }

    /// The real library is asked in `ocf-tests/faults/fence-cycles`.
    #[test]
    fn only_a_configured_quorum_is_an_answer() {
        let of = |initialize, get_quorate| ask(&Api { initialize, get_quorate, finalize });
        assert_eq!(of(configured, yes), Some(true));
        assert_eq!(of(configured, no), Some(false));
        assert_eq!(of(configured, broken), None);
        assert_eq!(of(free, yes), None);
        assert_eq!(of(absent, yes), None);
    }

    #[test]
    fn without_the_library_there_is_no_answer() {
        assert_eq!(Query::of("libquorum-of-nobody.so").answer(Duration::from_secs(5)), None);
    }
}
