//! Starts and stops a service, and waits for Pacemaker.

pub mod failed_starts;
pub mod hold;
pub mod logs;
mod migration;
pub mod outside;
pub mod placement;
pub mod relocation;
pub mod sessions;

use anyhow::{Result, bail};
use palisade_node::pacemaker::Tool;
use palisade_node::service;
use palisade_node::service::in_cluster::{ACTION_TIMEOUT, IDLE_TIMEOUT, Service};
use palisade_pacemaker::status::Status;

use crate::nodes::Node;
use crate::pacemaker::Pacemaker;

/// Stores in the CIB what a later command could no longer find out, and guards the units. Each manager runs this periodically.
pub fn record_findings() -> Result<()> {
    let local = Node::local()?;
    let pacemaker = Pacemaker(&local);
    // A node outside the cluster has nothing to record.
    let Ok(cib) = pacemaker.cib() else { return Ok(()) };
    let services = Service::all(&cib);
    let failed_starts = failed_starts::update_all(pacemaker, &cib, &services);
    failed_starts.and(outside::record_local(pacemaker, &services)).and(service::unit_guard::update(&cib))
}

/// What a command does with a service through Pacemaker.
pub trait Control {
    /// Removes the temporary settings of an interrupted command.
    fn release_hold(&self, pacemaker: Pacemaker<'_>) -> Result<()>;

    fn set_role(&self, pacemaker: Pacemaker<'_>, id: &str, role: &str) -> Result<()>;

    /// Sets a meta attribute of its group, or deletes it.
    fn set_meta(&self, pacemaker: Pacemaker<'_>, name: &str, value: Option<&str>) -> Result<()>;

    /// Makes Pacemaker forget the failures, so that it tries every node again.
    fn clear_failures(&self, pacemaker: Pacemaker<'_>, status: &Status) -> Result<()>;

    /// Waits until `check` returns a value. It fails if an action fails that had not in `before`, or if Pacemaker does nothing.
    fn wait<T>(
        &self,
        pacemaker: Pacemaker<'_>,
        before: &Status,
        what: &str,
        check: impl Fn(&Status) -> Option<T>,
    ) -> Result<T>;

    /// The status once a start or a move that is in progress has finished. Fails as [`Service::check_managed`] does.
    fn settled_status(&self, pacemaker: Pacemaker<'_>) -> Result<Status>;

    /// Waits until it runs, and returns where.
    fn wait_started(&self, pacemaker: Pacemaker<'_>, before: &Status) -> Result<String>;
}

impl Control for Service {
    fn release_hold(&self, pacemaker: Pacemaker<'_>) -> Result<()> {
        if self.is_held { hold::release(pacemaker, self) } else { Ok(()) }
    }

    fn set_role(&self, pacemaker: Pacemaker<'_>, id: &str, role: &str) -> Result<()> {
        let args = ["--resource", id, "--meta", "--set-parameter", "target-role", "--parameter-value", role];
        pacemaker.run(Tool::CrmResource, &args).map(drop)
    }

    fn set_meta(&self, pacemaker: Pacemaker<'_>, name: &str, value: Option<&str>) -> Result<()> {
        let mut args = vec!["--resource", &self.group, "--meta"];
        match value {
            Some(value) => args.extend(["--set-parameter", name, "--parameter-value", value]),
            None => args.extend(["--delete-parameter", name]),
        }
        pacemaker.run(Tool::CrmResource, &args).map(drop)
    }

    fn clear_failures(&self, pacemaker: Pacemaker<'_>, status: &Status) -> Result<()> {
        if self.failures(status).next().is_none() {
            return Ok(());
        }
        failed_starts::update(pacemaker, self, status)?;
        for id in self.resources() {
            pacemaker.run(Tool::CrmResource, &["--cleanup", "--resource", id])?;
        }
        Ok(())
    }

    fn wait<T>(
        &self,
        pacemaker: Pacemaker<'_>,
        before: &Status,
        what: &str,
        check: impl Fn(&Status) -> Option<T>,
    ) -> Result<T> {
        let began = std::time::Instant::now();
        let mut idle = palisade_os::Deadline::after(IDLE_TIMEOUT);
        pacemaker.wait(&format!("'{}' to {what}", self.name), ACTION_TIMEOUT, |status| {
            if let Some(value) = check(status) {
                let failed = service::failed_starts::current(self, before);
                if let Some(node) = self.runs_on(status).filter(|node| failed.contains_key(*node)) {
                    failed_starts::forget(pacemaker, self, node)?;
                }
                return Ok(Some(value));
            }
            self.check_no_failure(before, status)
                .inspect_err(|_| logs::show_recent(pacemaker, self, began.elapsed()))?;
            if status.instances.iter().any(|instance| !instance.is_settled) {
                idle = palisade_os::Deadline::after(IDLE_TIMEOUT);
            } else if idle.is_over() {
                bail!("'{0}' does not {what}; see 'palisade explain {0}' and 'crm_simulate -sL'", self.name);
            }
            Ok(None)
        })
    }

    fn settled_status(&self, pacemaker: Pacemaker<'_>) -> Result<Status> {
        let status = pacemaker.quorate_status()?;
        self.check_managed(&status)?;
        let is_changing = self.is_active(&status)
            || status.instances.iter().any(|one| self.has(&one.id) && !one.is_settled);
        if self.is_stopped
            || !is_changing
            || self.failures(&status).next().is_some()
            || self.runs_on(&status).is_some()
        {
            return Ok(status);
        }
        self.wait(pacemaker, &status, "start", |now| self.runs_on(now).map(|_| now.clone()))
    }

    fn wait_started(&self, pacemaker: Pacemaker<'_>, before: &Status) -> Result<String> {
        self.wait(pacemaker, before, "start", |status| self.runs_on(status).map(str::to_owned))
    }
}
