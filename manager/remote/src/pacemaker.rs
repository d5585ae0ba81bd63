//! Reads and changes a cluster through the tools of one of its nodes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use palisade_node::example::cluster::{Cluster, Constraint};
use palisade_node::example::xml;
use palisade_node::message::Task;
use palisade_node::pacemaker::{Call, Tool, roles};
use palisade_pacemaker::cib::Cib;
use palisade_pacemaker::status::Status;

use crate::nodes::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A cluster, through a session with one of its nodes.
#[derive(Clone, Copy)]
pub struct Pacemaker<'n>(pub &'n Node);

impl Pacemaker<'_> {
    pub fn run(self, tool: Tool, args: &[&str]) -> Result<String> {
        self.call(tool, args, String::new())
    }

    fn call(self, tool: Tool, args: &[&str], input: String) -> Result<String> {
        self.0.request(&Task::Pacemaker(Call { input, ..Call::new(tool, args) }))
    }

    pub fn cib(self) -> Result<Cib> {
        let text = self.run(Tool::Cibadmin, &["--query"]).map_err(|why| {
            anyhow!("{why:#}; start Pacemaker, run this on a node of a running cluster, or create one with 'palisade cluster create'")
        })?;
        Cib::parse(&text).context("cannot parse the output of cibadmin")
    }

    pub fn status(self) -> Result<Status> {
        let text: String = self.0.request(&Task::Pacemaker(Call::status()))?;
        Status::parse(&text).context("cannot parse the output of crm_mon")
    }

    /// The status of a cluster that can act.
    pub fn quorate_status(self) -> Result<Status> {
        let status = self.status()?;
        if !status.has_quorum {
            bail!(
                "{}: the cluster has no quorum or is still starting; see 'crm_mon -1', or nodes-reference.md if most servers are lost for good",
                self.0.name
            );
        }
        Ok(status)
    }

    /// Adds a configuration, all or nothing.
    pub fn load(self, cluster: &Cluster) -> Result<()> {
        self.merge("configuration", xml::text(cluster, roles()))
    }

    /// Adds an element to a section of the CIB, or changes the one with its ID.
    pub fn merge(self, section: &str, element: String) -> Result<()> {
        let args = ["--modify", "--allow-create", "--scope", section, "--xml-pipe"];
        self.call(Tool::Cibadmin, &args, element).map(drop)
    }

    /// Replaces the constraint that has the same ID.
    pub fn replace_constraint(self, constraint: &Constraint) -> Result<()> {
        self.replace("constraints", xml::constraint(constraint, roles()))
    }

    /// Replaces the element of a section that has the same ID.
    pub fn replace(self, section: &str, element: String) -> Result<()> {
        self.call(Tool::Cibadmin, &["--replace", "--scope", section, "--xml-pipe"], element).map(drop)
    }

    /// Removes the elements with these IDs, all or nothing. The schema allows no quotes in an ID.
    pub fn remove(self, ids: &[&str]) -> Result<()> {
        let tests: Vec<String> = ids.iter().map(|id| format!("@id='{id}'")).collect();
        let path = format!("/cib/configuration/*/*[{}]", tests.join(" or "));
        self.run(Tool::Cibadmin, &["--delete-all", "--force", "--xpath", &path]).map(drop)
    }

    /// Polls the status until `check` returns a value or fails. A status that cannot be read counts as not yet.
    pub fn wait<T>(
        self,
        what: &str,
        timeout: Duration,
        mut check: impl FnMut(&Status) -> Result<Option<T>>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            let asked = Instant::now();
            let status = self.status();
            if let Some(value) = status.as_ref().ok().map(&mut check).transpose()?.flatten() {
                return Ok(value);
            }
            if began.elapsed() >= timeout {
                let hint = status.map_or_else(|why| format!("{why:#}"), |_| "see 'crm_mon -1'".to_owned());
                bail!("timed out after {} s waiting for {what}; {hint}", timeout.as_secs());
            }
            // A status costs the cluster as much as several actions.
            std::thread::sleep((asked.elapsed() * 5).clamp(POLL_INTERVAL, 5 * POLL_INTERVAL));
        }
    }
}
