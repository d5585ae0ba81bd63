//! `cibadmin`, `crmadmin`, `crm_node` and `crm_attribute` as bounded children. All but `crmadmin` honour
//! `CIB_file`, so a handler can be tried on a file.

use std::process::Stdio;
use std::time::Duration;

use super::{Cib, Patch};
use crate::quorum;
use palisade_os::child::{self, ChildError, Output, Running};

/// Largest CIB that is read.
const CIB_BYTES_MAX: usize = 64 << 20;

/// Time a tool has to end by itself after the limit it was given, before it is killed.
const GRACE: Duration = Duration::from_millis(500);

/// `cibadmin` of Pacemaker 2 (103) and 1.1 (205) when the CIB is newer than the change.
const EXIT_OLD: [i32; 2] = [103, 205];

/// Exit codes that mean that the CIB or its controller cannot be reached now: 62, 102, 105, 113, 124 of
/// Pacemaker 2 and the errno forms of 1.1 (ENOTCONN, ETIME, ECONNREFUSED, EHOSTUNREACH, ETIMEDOUT).
const EXIT_UNREACHABLE: [i32; 8] = [62, 102, 105, 107, 110, 111, 113, 124];

/// Why the CIB was not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum CibError {
    /// The tool could not be run or took too long.
    #[error(transparent)]
    Child(#[from] ChildError),
    /// The cluster does not answer: not running here, or without a designated controller.
    #[error("Cannot reach the cluster ({tool} failed with exit code {code}: {message}).")]
    Unreachable {
        /// The tool.
        tool: &'static str,
        /// Its exit code.
        code: i32,
        /// Its standard error on one line.
        message: String,
    },
    /// The CIB is not the one the change was computed from.
    #[error("The CIB has changed since it was read.")]
    MovedOn,
    /// The tool refused.
    #[error("{tool} failed with exit code {code}: {message}.")]
    Refused {
        /// The tool.
        tool: &'static str,
        /// Its exit code.
        code: i32,
        /// Its standard error on one line.
        message: String,
    },
    /// What was read is no CIB.
    #[error("Cannot parse the output of cibadmin: {0}.")]
    Unreadable(#[source] crate::ParseError),
}

impl CibError {
    /// Whether waiting may help.
    #[must_use]
    pub const fn may_pass(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::MovedOn | Self::Child(ChildError::TimedOut { .. }))
    }
}

/// Which copy is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copy {
    /// The cluster's.
    Cluster,
    /// This node's own, which can be read while the cluster does not answer.
    Local,
}

/// The tools. Every call is one child.
#[derive(Debug, Clone, Copy, Default)]
pub struct CibTool;

impl CibTool {
    /// Reads the CIB.
    ///
    /// # Errors
    /// If the tool fails, does not end within `limit`, or prints no CIB.
    pub fn query(self, copy: Copy, limit: Duration) -> Result<Cib, CibError> {
        let seconds = whole_seconds(limit);
        let mut args = vec!["--query", "--timeout", &seconds];
        if copy == Copy::Local {
            args.push("--local");
        }
        let output = run("cibadmin", &args, limit)?;
        if !output.success() {
            return Err(refused("cibadmin", &output));
        }
        Cib::parse(&output.stdout).map_err(CibError::Unreadable)
    }

    /// Makes a change; on success it is in the cluster's CIB.
    ///
    /// # Errors
    /// [`CibError::MovedOn`] if the CIB is not the one it was computed from; else as for reading.
    pub fn patch(self, patch: &Patch, limit: Duration) -> Result<(), CibError> {
        self.writer(limit)?.patch(patch, limit)
    }

    /// Starts the tool that makes a change before the change is known. The tool gives up by itself after `limit`.
    ///
    /// # Errors
    /// If the tool cannot be started.
    pub fn writer(self, limit: Duration) -> Result<Writer, CibError> {
        let seconds = whole_seconds(limit);
        let args = ["--patch", "--sync-call", "--timeout", &seconds, "--xml-pipe"];
        Ok(Writer(start("cibadmin", &args, Stdio::piped())?))
    }

    /// Asks the controller of that node whether it is well.
    #[must_use]
    pub fn ask_controller(self, node: &str, limit: Duration) -> ControllerQuery {
        // Some releases do not take the unit (`spec/fence-peer.md` §3.1 7); `is_answered` asks them again without it.
        let timeout = limit.as_millis().to_string() + "ms";
        let asked = start("crmadmin", &["--timeout", &timeout, "--status", node], Stdio::null());
        ControllerQuery { node: node.to_owned(), asked: asked.ok() }
    }

    /// Asks the membership layer whether this partition has quorum. Its library answers without a child process. If the
    /// CIB is a file, `crm_node` is asked.
    #[must_use]
    pub fn ask_quorum(self) -> QuorumQuery {
        let by_library = std::env::var_os("CIB_file").is_none();
        QuorumQuery(by_library.then(quorum::Query::new))
    }

    /// Name of this node in the cluster.
    ///
    /// # Errors
    /// If the tool fails, says nothing, or does not end within `limit`.
    pub fn own_name(self, limit: Duration) -> Result<String, CibError> {
        let output = run("crm_node", &["--name"], limit)?;
        let name = output.stdout.trim();
        if !output.success() || name.is_empty() || name.contains(char::is_whitespace) {
            return Err(refused("crm_node", &output));
        }
        Ok(name.to_owned())
    }

    /// Asks the cluster to fence that node, by its `terminate` attribute.
    ///
    /// # Errors
    /// If the tool fails or does not end within `limit`.
    pub fn terminate(self, node: &str, limit: Duration) -> Result<(), CibError> {
        let args = ["--type", "status", "--node", node, "--name", "terminate", "--update", "1"];
        let output = run("crm_attribute", &args, limit)?;
        if output.success() { Ok(()) } else { Err(refused("crm_attribute", &output)) }
    }
}

/// A `cibadmin` that waits for its change. To start it takes half of the time that a change takes, so it starts while
/// the CIB is read. Dropped without a change, it ends and has not spoken to the cluster.
#[derive(Debug)]
pub struct Writer(Running);

impl Writer {
    /// As [`CibTool::patch`].
    ///
    /// # Errors
    /// As [`CibTool::patch`].
    pub fn patch(mut self, patch: &Patch, limit: Duration) -> Result<(), CibError> {
        self.0.input(patch.to_xml());
        let output = self.0.finish(limit + GRACE)?;
        match output.code {
            0 => Ok(()),
            code if EXIT_OLD.contains(&code) => Err(CibError::MovedOn),
            _ => Err(refused("cibadmin", &output)),
        }
    }
}

/// A pending quorum query.
#[derive(Debug)]
pub struct QuorumQuery(Option<quorum::Query>);

impl QuorumQuery {
    /// What the library says, without a child: `None` where it is missing, or for a CIB in a file.
    #[must_use]
    pub fn answer_of_library(&self, limit: Duration) -> Option<bool> {
        self.0.as_ref().and_then(|asked| asked.answer(limit))
    }

    /// Whether there is quorum. Where the library gave no answer `crm_node` is asked now.
    ///
    /// # Errors
    /// If that fails or does not end within `limit`.
    pub fn answer(&self, limit: Duration) -> Result<bool, CibError> {
        if let Some(quorum) = self.answer_of_library(limit) {
            return Ok(quorum);
        }
        let output = run("crm_node", &["--quorum"], limit)?;
        if !output.success() {
            return Err(refused("crm_node", &output));
        }
        Ok(output.stdout.trim() == "1")
    }
}

/// A pending status query to a node's controller. Dropping it stops `crmadmin`.
#[derive(Debug)]
pub struct ControllerQuery {
    node: String,
    asked: Option<Running>,
}

impl ControllerQuery {
    /// The node whose controller is asked.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Whether the controller answers that it is well. `false` does not mean that the node is down.
    #[must_use]
    pub fn is_answered(self, limit: Duration) -> bool {
        let well = |output: &Output| {
            let lines = output.stdout.lines().chain(output.stderr.lines());
            let mut ends = lines.map(str::trim_end);
            output.success() && ends.any(|line| line.ends_with(": ok") || line.ends_with(" (ok)"))
        };
        match self.asked.map(|asked| asked.finish(limit + GRACE)) {
            Some(Ok(output)) if well(&output) => true,
            // Versions that reject the unit say so at once, with a usage error.
            Some(Ok(output)) if matches!(output.code, 2 | 22 | 64 | 66) => {
                let bare = limit.as_millis().to_string();
                run("crmadmin", &["--timeout", &bare, "--status", &self.node], limit)
                    .is_ok_and(|output| well(&output))
            }
            _ => false,
        }
    }
}

fn run(tool: &'static str, args: &[&str], limit: Duration) -> Result<Output, ChildError> {
    start(tool, args, Stdio::null())?.finish(limit + GRACE)
}

fn start(tool: &'static str, args: &[&str], input: Stdio) -> Result<Running, ChildError> {
    child::Command::new(tool, args).stdin(input).output_bytes_max(CIB_BYTES_MAX).start()
}

fn refused(tool: &'static str, output: &Output) -> CibError {
    let message = output.stderr_line().trim_end_matches('.').to_owned();
    if EXIT_UNREACHABLE.contains(&output.code) {
        CibError::Unreachable { tool, code: output.code, message }
    } else {
        CibError::Refused { tool, code: output.code, message }
    }
}

/// At least one second: 0 is "for ever" to some versions.
fn whole_seconds(limit: Duration) -> String {
    limit.as_secs().max(1).to_string()
}
