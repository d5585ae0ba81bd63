//! Commands that set something up or change it. `volume`, `split-brain` and `tls` reach the other nodes through [`remote`].

mod durable;
pub mod example;
pub mod handlers;
mod remote;
pub mod split_brain;
mod storage;
pub mod tls;
pub mod upgrade_engine;
pub mod volume;

/// Prints a command's errors, if any, and returns its exit status.
fn exit_status(command: &str, result: volume::Outcome) -> i32 {
    match result {
        Ok(()) => 0,
        Err(reasons) => {
            for reason in reasons {
                let reason = reason.trim_end().trim_end_matches('.');
                eprintln!("palisade {command}: {reason}{}", if reason.ends_with('?') { "" } else { "." });
            }
            1
        }
    }
}
