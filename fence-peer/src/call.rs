//! How a handler was called: by which name, with which arguments, in which environment, since when.

use std::ffi::OsString;
use std::time::Instant;

use palisade_os::log::HandlerLog;
use palisade_pacemaker::Environment;

use crate::outcome::Outcome;

/// One call of a handler.
#[derive(Debug, Clone)]
pub struct Call {
    /// The name it was called by, one of the table in `main.rs`; also the tag in the log.
    pub name: String,
    /// Arguments after the name. What is not UTF-8 carries replacement characters.
    pub args: Vec<String>,
    /// What DRBD and the caller put into the environment.
    pub environment: Environment,
    /// When the process began.
    pub begun: Instant,
}

impl Call {
    /// The call this process is.
    #[must_use]
    pub fn from_process(name: &str, args: &[OsString]) -> Self {
        Self {
            name: name.to_owned(),
            args: args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect(),
            environment: Environment::from_process(),
            begun: Instant::now(),
        }
    }

    /// Starts the log under this tag. With `--help` it prints the help and gives false.
    pub fn begins(&self, help: &str, tag: &str, facility: u8) -> bool {
        if self.args.iter().any(|arg| arg == "--help") {
            println!("{help}");
            return false;
        }
        HandlerLog::new(tag, facility).prefixed().install();
        true
    }

    /// The last line of the log: exit code, what it says, and the time it took.
    pub fn ends(&self, outcome: Outcome) -> Outcome {
        let spent = self.begun.elapsed().as_millis();
        tracing::info!("exit code {} ({}) after {spent} ms", outcome.code(), outcome.meaning());
        outcome
    }
}
