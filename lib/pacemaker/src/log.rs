//! The log of resource agents (`spec/ocf-agents.md` §1.9).
//!
//! A line carries the tag `type(instance)[pid]` and the text `PRIO: message`. It goes to standard error
//! on a terminal, else to syslog when `HA_LOGFACILITY` names a facility, else to `HA_LOGFILE`, else to
//! standard error. Debug lines appear only when `HA_debug` is above 0.

use std::fs::OpenOptions;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;

use jiff::Timestamp;
use tracing::Level;

use crate::Environment;
use palisade_os::log::syslog::{self, Severity, facility, one_line};
use palisade_os::log::{self, Sink};

/// Longest message that is logged, in bytes; the rest is cut.
const MESSAGE_BYTES_MAX: usize = 4096;

/// The word that resource agents have for it.
const fn word(severity: Severity) -> &'static str {
    match severity {
        Severity::Emergency | Severity::Critical => "CRIT",
        Severity::Error => "ERROR",
        Severity::Warning => "WARNING",
        Severity::Notice | Severity::Info => "INFO",
        Severity::Debug => "DEBUG",
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Target {
    Stderr,
    Syslog { facility: u8 },
    File(PathBuf),
}

/// The log of one agent's run.
#[derive(Debug)]
pub struct OcfLog {
    tag: String,
    target: Target,
    debug: bool,
}

impl OcfLog {
    /// Reads where to log to and under which name from Pacemaker's environment; `agent` is the type of
    /// the agent if the environment does not name it.
    #[must_use]
    pub fn new(environment: &Environment, agent: &str) -> Self {
        Self::with_terminal(environment, agent, std::io::stderr().is_terminal())
    }

    /// Makes this the log of the process; a log that is already there stays.
    pub fn install(self) {
        log::install(self);
    }

    fn with_terminal(environment: &Environment, agent: &str, terminal: bool) -> Self {
        let agent = environment.get("OCF_RESOURCE_TYPE").filter(|name| !name.is_empty()).unwrap_or(agent);
        let facility = environment.get("HA_LOGFACILITY").and_then(facility);
        let file = environment.get("HA_LOGFILE").filter(|path| path.starts_with('/') && *path != "/dev/null");
        let target = match (terminal, facility, file) {
            (true, _, _) | (false, None, None) => Target::Stderr,
            (false, Some(facility), _) => Target::Syslog { facility },
            (false, None, Some(path)) => Target::File(path.into()),
        };
        let debug = environment.get("HA_debug").and_then(|level| level.trim().parse::<u32>().ok());
        Self {
            tag: format!("{agent}({})[{}]", environment.instance(), std::process::id()),
            target,
            debug: debug.is_some_and(|level| level > 0),
        }
    }
}

impl Sink for OcfLog {
    fn level_max(&self) -> Level {
        if self.debug { Level::DEBUG } else { Level::INFO }
    }

    /// A line that is refused goes to standard error.
    fn write(&self, severity: Severity, text: &str) {
        let text = format!("{}: {}", word(severity), one_line(text, MESSAGE_BYTES_MAX));
        let line = format!("{}: {text}\n", self.tag);
        let written = match &self.target {
            Target::Stderr => false,
            Target::Syslog { facility } => syslog::send(*facility, severity, &self.tag, &text).is_ok(),
            Target::File(path) => OpenOptions::new()
                .append(true)
                .create(true)
                .open(path)
                .and_then(|mut file| file.write_all(format!("{:.0} {line}", Timestamp::now()).as_bytes()))
                .is_ok(),
        };
        if !written {
            let _ = std::io::stderr().write_all(line.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_os::log::subscriber;

    fn log(vars: &[(&str, &str)], terminal: bool) -> OcfLog {
        OcfLog::with_terminal(&Environment::from_vars(vars.iter().copied()), "drbd", terminal)
    }

    #[test]
    fn target_follows_the_hints() {
        let facility = ("HA_LOGFACILITY", "daemon");
        let file = ("HA_LOGFILE", "/var/log/x");
        assert_eq!(log(&[facility, file], false).target, Target::Syslog { facility: 3 });
        assert_eq!(log(&[("HA_LOGFACILITY", "none"), file], false).target, Target::File("/var/log/x".into()));
        assert_eq!(log(&[file], false).target, Target::File("/var/log/x".into()));
        assert_eq!(log(&[], false).target, Target::Stderr);
        assert_eq!(log(&[facility, file], true).target, Target::Stderr);
    }

    #[test]
    fn events_reach_the_file_with_their_level() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let vars = [("HA_LOGFILE", path.to_str().unwrap()), ("OCF_RESOURCE_INSTANCE", "p_r0")];
        tracing::subscriber::with_default(subscriber(log(&vars, false)), || {
            tracing::error!(crit = true, "split {}", "brain");
            tracing::error!("error");
            tracing::warn!(volume = 3, "war\nning");
            tracing::info!("info");
            tracing::debug!("not shown");
        });
        let text = std::fs::read_to_string(&path).unwrap();
        // Seconds of universal time.
        let (time, _) = text.split_once(' ').unwrap();
        assert!(time.len() == 20 && time.parse::<Timestamp>().is_ok(), "{time}");
        assert!(text.contains(&format!(" drbd(p_r0)[{}]: CRIT: ", std::process::id())), "{text}");
        let shown: Vec<&str> =
            text.lines().filter_map(|line| line.split_once("]: ")).map(|(_, m)| m).collect();
        assert_eq!(shown, ["CRIT: split brain", "ERROR: error", "WARNING: war ning volume=3", "INFO: info"]);
    }

    #[test]
    fn debug_needs_the_switch() {
        assert!(!log(&[("HA_debug", "0")], false).debug);
        assert!(!log(&[("HA_debug", "x")], false).debug);
        assert!(log(&[("HA_debug", "1")], false).debug);
    }
}
