//! Where files and sockets are. `PALISADE_NOTIFY_ROOT` moves all of them below another directory, for tests and drills.
//! Then nothing outside is touched, and an emergency does not end the node.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use palisade_os::log::syslog::ROOT_VARIABLE;

/// The places this program uses.
#[derive(Debug, Clone)]
pub struct Paths {
    root: Option<PathBuf>,
}

impl Paths {
    /// As the environment says.
    pub fn of_process() -> Self {
        Self { root: std::env::var_os(ROOT_VARIABLE).filter(|root| !root.is_empty()).map(PathBuf::from) }
    }

    /// The value for a process that this one starts.
    pub fn root(&self) -> Option<OsString> {
        self.root.clone().map(PathBuf::into_os_string)
    }

    /// Whether this is a test or a drill, which must never end the node.
    pub const fn relocated(&self) -> bool {
        self.root.is_some()
    }

    /// A path of the system, below the other directory if there is one.
    pub fn at(&self, path: &str) -> PathBuf {
        match &self.root {
            Some(root) => root.join(Path::new(path).strip_prefix("/").unwrap_or(Path::new(path))),
            None => path.into(),
        }
    }

    /// The configuration.
    pub fn config(&self) -> PathBuf {
        self.at("/etc/palisade/notify.toml")
    }

    /// Events that wait, and what became of the others. It survives a reboot.
    pub fn spool(&self) -> PathBuf {
        self.at("/var/spool/palisade/notify")
    }

    /// While this file exists no emergency handler ends the node. It is in memory, so that no disk has to answer.
    pub fn disarmed(&self) -> PathBuf {
        self.at("/run/palisade/emergency-disarmed")
    }

    /// The socket of the journal.
    pub fn journal(&self) -> PathBuf {
        self.at("/run/systemd/journal/socket")
    }

    /// Where the kernel takes orders without a disk.
    pub fn sysrq(&self) -> PathBuf {
        self.at("/proc/sysrq-trigger")
    }
}
