//! The journal of the job of which this process is an attempt, and the messages that are copied to it.

use std::sync::OnceLock;

use palisade_api::journal::Journal;
use palisade_record::job::Ticket;

use crate::errln;

/// Prints progress or a warning to standard error. Results go to standard output.
pub fn notice(text: &str) {
    echo(text);
    errln!("{text}");
}

pub static CURRENT: OnceLock<Current> = OnceLock::new();

pub struct Current {
    pub ticket: Ticket,
    pub journal: Journal,
    pub is_unattended: bool,
}

/// Whether a manager has started it. Creating the job counts as confirmation.
pub fn is_unattended() -> bool {
    CURRENT.get().is_some_and(|current| current.is_unattended)
}

/// Copies a line that was printed for the user to the job's output.
pub fn echo(line: &str) {
    if !is_unattended() {
        log(line);
    }
}

/// Adds a line to the job's output.
pub fn log(line: &str) {
    CURRENT.get().iter().for_each(|current| current.journal.log(line));
}
