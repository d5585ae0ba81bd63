//! Runs the tools of Pacemaker and Corosync on this node.

use std::process::Stdio;

use anyhow::Result;
use palisade_os::child;
use serde::{Deserialize, Serialize};

use crate::cib::{CIB_BYTES_MAX, OLDEST};
use crate::example::cluster::RoleNames;
use crate::tool::COMMAND_TIMEOUT;

/// The names of the roles in every supported release.
pub fn roles() -> RoleNames {
    RoleNames::of(OLDEST.0, OLDEST.1)
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Tool {
    Cibadmin,
    CrmAttribute,
    CrmMon,
    CrmNode,
    CrmResource,
    StonithAdmin,
    CorosyncCfgtool,
    CorosyncCmapctl,
}

/// One run of a tool. A configuration may contain passwords, so it goes to standard input.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call {
    pub tool: Tool,
    pub args: Vec<String>,
    pub input: String,
}

impl Call {
    pub fn new(tool: Tool, args: &[&str]) -> Self {
        Self { tool, args: args.iter().map(|arg| (*arg).to_owned()).collect(), input: String::new() }
    }

    /// Prints what [`palisade_pacemaker::status::Status::parse`] reads.
    pub fn status() -> Self {
        Self::new(Tool::CrmMon, &["--output-as=xml", "--inactive"])
    }

    pub fn is_read_only(&self) -> bool {
        matches!(self.tool, Tool::CrmMon)
            || self.args.first().is_some_and(|arg| arg == "--query" || arg == "--list")
    }

    /// Runs it on this node, and returns its standard output.
    pub fn run(self) -> Result<String> {
        let program = match self.tool {
            Tool::Cibadmin => "cibadmin",
            Tool::CrmAttribute => "crm_attribute",
            Tool::CrmMon => "crm_mon",
            Tool::CrmNode => "crm_node",
            Tool::CrmResource => "crm_resource",
            Tool::StonithAdmin => "stonith_admin",
            Tool::CorosyncCfgtool => "corosync-cfgtool",
            Tool::CorosyncCmapctl => "corosync-cmapctl",
        };
        let command = child::Command::new(program, &self.args).stdin(Stdio::piped());
        let mut running = command.output_bytes_max(CIB_BYTES_MAX).start()?;
        running.input(self.input);
        let mut output = running.finish(COMMAND_TIMEOUT)?;
        // cibadmin prints a configuration that it rejects, with its passwords.
        if !output.success() && matches!(self.tool, Tool::Cibadmin) {
            output.stdout.clear();
        }
        Ok(output.checked(program)?)
    }
}
