//! The log of a handler: syslog with the tag `name[pid]`, as drbd-utils' scripts write it, and standard error.

use std::io::Write;

use tracing::Level;

use super::Sink;
use super::syslog::{self, Severity};

/// What is also written to standard error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stderr {
    /// Every line, with its tag.
    All,
    /// Warnings and errors, without a tag.
    Problems,
    /// Nothing.
    Nothing,
}

/// The log of one run of a handler.
#[derive(Debug)]
pub struct HandlerLog {
    tag: String,
    facility: u8,
    level_max: Level,
    prefixed: bool,
    stderr: Stderr,
}

impl HandlerLog {
    /// The log of the handler called `name`.
    #[must_use]
    pub fn new(name: &str, facility: u8) -> Self {
        Self {
            tag: syslog::tag(name),
            facility,
            level_max: Level::INFO,
            prefixed: false,
            stderr: Stderr::All,
        }
    }

    /// Includes debug lines.
    #[must_use]
    pub const fn verbose(mut self, verbose: bool) -> Self {
        self.level_max = if verbose { Level::DEBUG } else { Level::INFO };
        self
    }

    /// Prefixes errors and warnings with `ERROR: ` and `WARNING: `.
    #[must_use]
    pub const fn prefixed(mut self) -> Self {
        self.prefixed = true;
        self
    }

    /// Chooses what standard error gets. The default is [`Stderr::All`].
    #[must_use]
    pub const fn stderr(mut self, stderr: Stderr) -> Self {
        self.stderr = stderr;
        self
    }

    /// Makes this the log of the process, unless it has one already.
    pub fn install(self) {
        super::install(self);
    }
}

impl Sink for HandlerLog {
    fn level_max(&self) -> Level {
        self.level_max
    }

    fn write(&self, severity: Severity, text: &str) {
        let prefix = match severity {
            Severity::Critical | Severity::Error if self.prefixed => "ERROR: ",
            Severity::Warning if self.prefixed => "WARNING: ",
            _ => "",
        };
        let text = format!("{prefix}{}", text.replace(char::is_control, " "));
        // There is nowhere else to report a failure.
        let _ = syslog::send(self.facility, severity, &self.tag, &text);
        let line = match self.stderr {
            Stderr::All => format!("{}: {text}\n", self.tag),
            Stderr::Problems if severity <= Severity::Warning => format!("{text}\n"),
            Stderr::Problems | Stderr::Nothing => return,
        };
        let _ = std::io::stderr().write_all(line.as_bytes());
    }
}
