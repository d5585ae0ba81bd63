//! The log of the engine's handlers: syslog, with the tag `name[pid]` and the facility of drbd-utils' scripts, and
//! standard error, where an administrator reads it.

use std::io::Write;

use tracing::Level;

use super::Log;
use crate::syslog::{self, Severity};

/// The log of one handler's run.
#[derive(Debug)]
pub struct HandlerLog {
    tag: String,
    facility: u8,
    level_max: Level,
    with_words: bool,
}

impl HandlerLog {
    /// The log of the handler called `name`.
    #[must_use]
    pub fn new(name: &str, facility: u8) -> Self {
        Self { tag: syslog::tag(name), facility, level_max: Level::INFO, with_words: false }
    }

    /// Debug lines too.
    #[must_use]
    pub const fn verbose(mut self, verbose: bool) -> Self {
        self.level_max = if verbose { Level::DEBUG } else { Level::INFO };
        self
    }

    /// `ERROR: ` and `WARNING: ` in front of the text.
    #[must_use]
    pub const fn with_words(mut self) -> Self {
        self.with_words = true;
        self
    }

    /// Makes this the log of the process; one that is already there stays.
    pub fn install(self) {
        super::install(self);
    }
}

impl Log for HandlerLog {
    fn level_max(&self) -> Level {
        self.level_max
    }

    fn write(&self, severity: Severity, text: &str) {
        let word = match severity {
            Severity::Critical | Severity::Error if self.with_words => "ERROR: ",
            Severity::Warning if self.with_words => "WARNING: ",
            _ => "",
        };
        let text = format!("{word}{text}");
        // There is no other place to report that.
        let _ = syslog::send(self.facility, severity, &self.tag, &text);
        let line = format!("{}: {}\n", self.tag, text.replace(char::is_control, " "));
        let _ = std::io::stderr().write_all(line.as_bytes());
    }
}
