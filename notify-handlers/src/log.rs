//! The log of this program: syslog with the tag `name[pid]`, and the facility local5 unless the caller gives another
//! (`spec/handlers.md` §1).

use std::io::Write;

use palisade_os::log::syslog::{self, LOCAL5, Severity};

/// Name of the usual facility.
pub const FACILITY: &str = "local5";

/// A log under one name.
#[derive(Debug, Clone)]
pub struct Log {
    tag: String,
    facility: u8,
    stderr: bool,
}

impl Log {
    /// The log of the program called `name`. With `stderr` problems go to standard error as well.
    pub fn new(name: &str, stderr: bool) -> Self {
        Self { tag: syslog::tag(name), facility: LOCAL5, stderr }
    }

    /// Takes another facility; says whether it exists.
    pub fn set_facility(&mut self, name: &str) -> bool {
        syslog::facility(name).is_some_and(|facility| {
            self.facility = facility;
            true
        })
    }

    /// What happened as it should.
    pub fn info(&self, text: &str) {
        self.write(Severity::Info, text);
    }

    /// What the administrator may have to look at.
    pub fn warning(&self, text: &str) {
        self.write(Severity::Warning, text);
        self.complain(text);
    }

    /// What failed.
    pub fn error(&self, text: &str) {
        self.write(Severity::Error, text);
        self.complain(text);
    }

    fn write(&self, severity: Severity, text: &str) {
        // There is no other place to report that.
        let _ = syslog::send(self.facility, severity, &self.tag, text);
    }

    fn complain(&self, text: &str) {
        if self.stderr {
            let _ = writeln!(std::io::stderr(), "{}", text.replace(char::is_control, " "));
        }
    }
}
