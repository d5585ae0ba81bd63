//! Ends a command: records its outcome, prints its errors, and returns its exit status.

use palisade_remote::{attempt, dry_run, operation};
use palisade_ui::notice;

/// Runs a command that may be a job or become one, and returns its exit status.
pub fn as_attempt(command: impl FnOnce() -> i32) -> i32 {
    let status = attempt::begin().map_or_else(|why| exit_status("job", Err(why)), |()| command());
    attempt::end(status);
    status
}

/// Records a command's outcome, prints its errors, if any, and returns its exit status.
pub fn exit_status(command: &str, result: anyhow::Result<()>) -> i32 {
    let Err(error) = operation::end(result) else { return 0 };
    if error.is::<dry_run::Stopped>() {
        notice(&error.to_string());
        return 0;
    }
    for reason in palisade_ui::Errors::from(error).messages() {
        let reason = reason.trim_end().trim_end_matches('.');
        notice(&format!("palisade {command}: {reason}{}", if reason.ends_with('?') { "" } else { "." }));
    }
    1
}
