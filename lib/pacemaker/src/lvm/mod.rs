//! LVM's programs, kept away from DRBD devices: every call carries a setting for that ([`devices`]).

mod devices;

use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::child::{self, ChildError, Output};
use palisade_os::deadline::Deadline;

/// Longest time for a question about LVM's own settings.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Exit code of lvmconfig for a setting that is not there.
const CONFIG_NOT_FOUND: i32 = 5;

/// Why LVM cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LvmError {
    /// A program could not be run or did not end.
    #[error(transparent)]
    Child(#[from] ChildError),
    /// It does not tell its settings.
    #[error("'lvmconfig devices/filter' failed with exit code {}: {}", .0.code, .0.reason())]
    Settings(Output),
}

/// The programs of LVM.
#[derive(Debug)]
pub struct Lvm {
    config: String,
}

impl Lvm {
    /// LVM, if it is installed.
    ///
    /// # Errors
    /// If it does not tell which devices it may read.
    pub fn find(deadline: Deadline) -> Result<Option<Self>, LvmError> {
        if palisade_os::program::find("lvs").is_err() {
            return Ok(None);
        }
        let mut lvm = Self { config: String::new() };
        let own = match lvm.run("lvmconfig", &["devices/filter"], deadline.step(QUERY_TIMEOUT))? {
            output if output.success() => output.stdout,
            output if output.code == CONFIG_NOT_FOUND => String::new(),
            output => return Err(LvmError::Settings(output)),
        };
        let listed = lvm.devices_file(deadline)?.and_then(|file| devices::listed(&file));
        let behind = devices::behind_drbd(Path::new("/dev"), Path::new("/sys"));
        lvm.config = devices::setting(&own, &behind, listed.as_deref());
        Ok(Some(lvm))
    }

    /// The devices file, if LVM uses one. Older releases have none.
    fn devices_file(&self, deadline: Deadline) -> Result<Option<PathBuf>, LvmError> {
        let value = |name: &str| -> Result<Option<String>, LvmError> {
            let output =
                self.run("lvmconfig", &["--typeconfig", "full", name], deadline.step(QUERY_TIMEOUT))?;
            let value =
                output.stdout.trim().split_once('=').map(|(_, value)| value.trim_matches('"').to_owned());
            Ok(value.filter(|_| output.success()))
        };
        if value("devices/use_devicesfile")?.as_deref() != Some("1") {
            return Ok(None);
        }
        let name = value("devices/devicesfile")?.filter(|name| !name.is_empty());
        Ok(Some(Path::new("/etc/lvm/devices").join(name.as_deref().unwrap_or("system.devices"))))
    }

    /// Runs one of its programs.
    ///
    /// # Errors
    /// If it is not installed or does not end within `limit`. A non-zero exit code is no error here.
    pub fn run(&self, program: &str, args: &[&str], limit: Duration) -> Result<Output, ChildError> {
        let mut all = args.to_vec();
        if !self.config.is_empty() {
            all.extend(["--config", &self.config]);
        }
        run_logged(program, &all, limit)
    }
}

/// Runs a storage tool; `--verbose` shows the command and its result.
///
/// # Errors
/// It cannot be started, or times out.
pub fn run_logged(program: &str, args: &[&str], timeout: Duration) -> Result<Output, ChildError> {
    let output = child::Command::new(program, args).envs([("LVM_SUPPRESS_FD_WARNINGS", "1")]).run(timeout);
    let command = format!("{program} {}", args.join(" "));
    match &output {
        Ok(output) => tracing::debug!("{command}: exit code {} {}", output.code, output.stderr_line()),
        Err(error) => tracing::debug!("{command}: {error}"),
    }
    output
}
