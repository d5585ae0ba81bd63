//! The machine a handler runs on: its name, its tools, the state of its resources. Everything a handler asks
//! outside its own process goes through here, so that a test can put a recorded machine in its place.

use std::path::PathBuf;
use std::time::Duration;

use palisade_control::{BackendError, ResourceStatus, status_for_handler};
use palisade_os::child::{self, ChildError, Output};
use palisade_pacemaker::cib::tool::Copy;
use palisade_pacemaker::cib::{Cib, CibError, CibTool};

/// Gives the state of a resource with these minors within a limit, while its engine may wait for this handler;
/// `None` if it is down.
pub type StatusSource = fn(&str, &[u32], Duration) -> Result<Option<ResourceStatus>, BackendError>;

/// Reads this node's copy of the cluster's CIB within a limit.
pub type CibSource = fn(&Host, Duration) -> Result<Cib, CibError>;

/// One machine.
#[derive(Debug, Clone)]
pub struct Host {
    /// Its host name, as `uname -n` gives it.
    pub name: String,
    /// State of a resource, whichever engine serves it.
    pub status: StatusSource,
    /// What the cluster says.
    pub cib: CibSource,
    /// Where programs are searched; `$PATH` and the system's directories if `None`.
    pub programs: Option<PathBuf>,
    /// Where DRBD's own run-time files are.
    pub run: PathBuf,
    /// Where packages keep their defaults.
    pub defaults: PathBuf,
}

impl Host {
    /// This machine.
    #[must_use]
    pub fn this() -> Self {
        Self {
            name: palisade_os::hostname(),
            status: status_for_handler,
            cib: |_, limit| CibTool.query(Copy::Local, limit),
            programs: None,
            run: PathBuf::from("/var/run"),
            defaults: PathBuf::from("/etc/default"),
        }
    }

    /// Runs a program by name and argument list, never through a shell, for at most `limit`.
    pub fn run(&self, program: &str, args: &[&str], limit: Duration) -> Result<Output, ChildError> {
        child::Command::new(self.programs.clone().unwrap_or_default().join(program), args).run(limit)
    }

    /// Whether that is a name of this machine; host names know no case.
    #[must_use]
    pub fn is_me(&self, name: &str) -> bool {
        !self.name.is_empty() && name.eq_ignore_ascii_case(&self.name)
    }
}
