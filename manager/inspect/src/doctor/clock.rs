//! Asks the kernel about the clock.
#![allow(unsafe_code)]

use nix::libc;

/// Whether something keeps the clock of this node right; none if the kernel does not say.
pub fn is_synchronised() -> Option<bool> {
    // SAFETY: `timex` holds numbers only, for which zero is a value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: with `modes` 0 the call changes nothing and fills the structure, which outlives it.
    let result = unsafe { libc::adjtimex(&raw mut state) };
    (result >= 0).then_some(state.status & libc::STA_UNSYNC == 0)
}
