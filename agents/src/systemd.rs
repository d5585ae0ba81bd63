//! `ocf:palisade:systemd`: a systemd unit.

use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::child::{ChildError, Command, Output};
use palisade_os::{Deadline, file};

use crate::agent::{Agent, Call, Failure, Result, fail};
use crate::description::{Definition, Description, operations, required};
use crate::last_words;
use crate::process::Process;

const UNIT: Definition = required("unit", "Unit", "The name of the unit. Without a suffix, it is a service.");

const SUFFIXES: [&str; 8] = ["service", "socket", "target", "mount", "automount", "timer", "path", "swap"];
const CLUSTER_UNITS: [&str; 2] = ["pacemaker.service", "pacemaker_remote.service"];
/// It exists if systemd is the init system.
const RUNTIME_UNITS: &str = "/run/systemd/system";
/// The name sorts after `override.conf`, and the last setting wins.
const DROP_IN: &str = "zz-palisade-agent.conf";

/// State: the main process. While it lives, a monitor need not ask systemd.
const MAIN: &str = "main";

/// A program that does not report its readiness counts as started when it is idle in a few successive samples.
const IDLE_SAMPLES: u32 = 3;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(3);
const SETTLE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for a clean shutdown if a signal has stopped the main process.
const BROKEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which an unfinished job is checked for waiting on Pacemaker. Frequent checks would slow systemd down just when
/// many units start.
const DEADLOCK_INTERVAL: Duration = Duration::from_secs(2);

pub struct Unit(String);

/// The output of `systemctl show`.
struct Status {
    properties: String,
}

impl Status {
    fn get(&self, name: &str) -> &str {
        self.properties
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            .unwrap_or_default()
    }

    fn is_down(&self) -> bool {
        matches!(self.get("ActiveState"), "inactive" | "failed")
    }

    fn identity(&self) -> String {
        self.main().map_or_default(|main| main.identity())
    }

    fn main(&self) -> Option<Process> {
        Process::open(self.get("MainPID").parse().ok()?)
    }
}

impl Agent for Unit {
    const DESCRIPTION: Description<'static> = Description {
        name: "systemd",
        short: "Runs a systemd unit",
        long: "Starts and stops a systemd unit, and returns as soon as the job is complete. The monitor also fails if a signal has \
               stopped the main process. A runtime drop-in keeps systemd from restarting the unit, and from stopping it before \
               Pacemaker at shutdown. Do not enable the unit.",
        parameters: &[&UNIT],
        operations: &operations(100, 5),
    };

    fn new(call: &Call) -> Result<Self> {
        let name = call.text(&UNIT)?;
        let has_suffix = name.rsplit_once('.').is_some_and(|(_, suffix)| SUFFIXES.contains(&suffix));
        let unit = if has_suffix { name.to_owned() } else { format!("{name}.service") };
        // systemctl would expand a pattern.
        let is_plain = unit.chars().all(|c| c.is_ascii_alphanumeric() || ":-_.@\\".contains(c));
        if !is_plain || unit.starts_with(['-', '.', '@']) || unit.contains("@.") || unit.len() > 253 {
            fail!(Configured, "unit must be the name of one systemd unit, got \"{name}\"");
        }
        Ok(Self(unit))
    }

    fn validate(&self, _: &Call) -> Result {
        if !has_systemd() {
            fail!(Installed, "this node does not run systemd");
        }
        Ok(())
    }

    fn start(&self, call: &Call) -> Result {
        let before = self.status(call.deadline.left())?;
        if before.get("LoadState") != "loaded" {
            fail!(Installed, "systemd cannot load {}: {}", self.0, before.get("LoadState"));
        }
        self.install_drop_in(&before, call.deadline.left())?;
        // It started before its file system was mounted, so it would keep writing beneath the mount.
        if !before.is_down() && call.state.get_for(MAIN, &self.0) != Some(before.identity()) {
            tracing::warn!("{} was started outside the cluster; restarting it", self.0);
            self.stop(call)?;
        }
        let job = self.run_job("start", call.deadline.left().mul_f32(0.9));
        let status = self.status(call.deadline.left())?;
        call.state.cache_for(MAIN, &self.0, &status.identity());
        let problem = match job.and_then(|output| output.checked("systemctl")) {
            Err(error) => error.to_string(),
            Ok(_) if status.get("ConditionResult") == "no" && status.is_down() => {
                "it exited at once, or a condition is not met".to_owned()
            }
            Ok(_) if self.survives_startup(call, &status)? => return Ok(()),
            Ok(_) => "its main process has exited".to_owned(),
        };
        // If a dependency has failed, the last invocation is an old one.
        let is_new = status.get("InvocationID") != before.get("InvocationID");
        Err(self.failure("failed to start", is_new.then_some(&status), &problem))
    }

    fn stop(&self, call: &Call) -> Result {
        call.state.remove(MAIN);
        if !has_systemd() {
            return Ok(());
        }
        let status = self.status(call.deadline.left())?;
        if status.is_down() && status.get("Job").is_empty() {
            return Ok(());
        }
        let is_broken = status.main().is_some_and(|main| main.is_stopped());
        let timeout = if is_broken { BROKEN_TIMEOUT } else { call.deadline.left().mul_f32(0.8) };
        let mut job = self.run_job("stop", timeout);
        if matches!(job, Err(ChildError::TimedOut { .. })) {
            tracing::warn!("{} has not stopped; killing it", self.0);
            systemctl(&["kill", "--signal=KILL", &self.0], call.deadline.left())?;
            job = self.run_job("stop", call.deadline.left());
        }
        let output = job?;
        if !output.success() && !self.status(call.deadline.left())?.is_down() {
            fail!(Generic, "cannot stop {}: {}", self.0, output.reason());
        }
        Ok(())
    }

    fn monitor(&self, call: &Call) -> Result<bool> {
        let known = call.state.get_for(MAIN, &self.0).and_then(|identity| Process::with_identity(&identity));
        if !call.is_probe() && known.is_some_and(|main| !main.is_stopped()) {
            return Ok(true);
        }
        if !has_systemd() {
            return Ok(false);
        }
        let status = match self.status(call.deadline.left() / 2) {
            // That says nothing about the unit, and a stop would fail in the same way.
            Err(error) if !call.is_probe() => {
                tracing::warn!("cannot check {}: {error}", self.0);
                return Ok(true);
            }
            status => status?,
        };
        // The probe does this on every node, which saves a failover the reload.
        if status.get("LoadState") == "loaded"
            && let Err(Failure(_, reason)) = self.install_drop_in(&status, call.deadline.left() / 2)
        {
            tracing::warn!("{reason}");
        }
        // A unit stays in this state after a stop.
        if status.get("ActiveState") == "failed" && !call.is_probe() && call.state.get(MAIN).is_some() {
            return Err(self.failure(&format!("has failed ({})", status.get("Result")), Some(&status), ""));
        }
        if let Some(main) = status.main() {
            if main.stays_stopped() {
                fail!(Generic, "{main} of {} is stopped by a signal", self.0);
            }
            call.state.cache_for(MAIN, &self.0, &main.identity());
        }
        Ok(!status.is_down())
    }
}

impl Unit {
    fn status(&self, timeout: Duration) -> std::result::Result<Status, ChildError> {
        let wanted = "--property=LoadState,ActiveState,Type,MainPID,Result,ConditionResult,InvocationID,DropInPaths,Job";
        let text = systemctl(&["show", wanted, &self.0], timeout)?.checked("systemctl")?;
        Ok(Status { properties: text })
    }

    fn install_drop_in(&self, status: &Status, timeout: Duration) -> Result {
        let is_loaded = |status: &Status| status.get("DropInPaths").contains(DROP_IN);
        if is_loaded(status) {
            return Ok(());
        }
        let mut text = format!(
            "# Created by ocf:palisade:systemd. Pacemaker controls this unit.\n[Unit]\nBefore={}\nStartLimitIntervalSec=0\n",
            CLUSTER_UNITS.join(" ")
        );
        if self.0.ends_with(".service") {
            text += "[Service]\nRestart=no\nRestartForceExitStatus=\n";
        }
        let directory = PathBuf::from(format!("{RUNTIME_UNITS}/{}.d", self.0));
        file::create_dirs(&directory)?;
        file::replace_unsynced(&directory.join(DROP_IN), text, file::PUBLIC)?;
        // systemd reads an unused unit again whenever it is asked about it.
        let deadline = Deadline::after(timeout);
        if !is_loaded(&self.status(deadline.left())?) {
            systemctl(&["daemon-reload"], deadline.left())?.checked("systemctl")?;
        }
        Ok(())
    }

    /// Starts or stops the unit, and waits for the job.
    fn run_job(&self, verb: &str, timeout: Duration) -> std::result::Result<Output, ChildError> {
        let deadline = Deadline::after(timeout);
        let mut job = Command::new("systemctl", [verb, &self.0]).start()?;
        while !job.has_finished(deadline.step(DEADLOCK_INTERVAL)) && !deadline.is_over() {
            // The drop-in makes the job wait for Pacemaker's stop, which in turn waits for this action.
            let cluster =
                systemctl(&[&["list-jobs", "--no-legend"][..], &CLUSTER_UNITS].concat(), deadline.left())?;
            if cluster.stdout.contains(".service") {
                return systemctl(&[verb, "--job-mode=ignore-dependencies", &self.0], deadline.left());
            }
        }
        job.finish(deadline.left())
    }

    /// For some types the job is complete before the program has even read its configuration.
    fn survives_startup(&self, call: &Call, status: &Status) -> Result<bool> {
        let is_active = |status: &Status| !status.is_down() && status.get("ActiveState") != "deactivating";
        if !matches!(status.get("Type"), "simple" | "exec" | "idle") {
            return Ok(is_active(status));
        }
        if let Some(main) = status.main() {
            let (deadline, mut idle) = (Deadline::after(call.deadline.step(SETTLE_TIMEOUT)), 0);
            while !main.wait(SAMPLE_INTERVAL) {
                idle = if main.is_working() { 0 } else { idle + 1 };
                if idle == IDLE_SAMPLES || deadline.is_over() {
                    return Ok(true);
                }
            }
        }
        // With RemainAfterExit, an exit is no failure.
        Ok(is_active(&self.status(call.deadline.left())?))
    }

    /// Quotes what the program has logged in the invocation of `status`, or else `fallback`.
    fn failure(&self, what: &str, status: Option<&Status>, fallback: &str) -> Failure {
        let log =
            status.map(|status| status.get("InvocationID")).filter(|id| !id.is_empty()).and_then(|id| {
                // The second field marks systemd's own messages about the unit.
                ["_SYSTEMD_INVOCATION_ID", "INVOCATION_ID"]
                    .into_iter()
                    .find_map(|field| last_words::journal(&[&format!("{field}={id}")]))
            });
        last_words::failure(&format!("{} {what}", self.0), log.as_deref().unwrap_or(fallback))
    }
}

fn has_systemd() -> bool {
    Path::new(RUNTIME_UNITS).is_dir()
}

fn systemctl(args: &[&str], timeout: Duration) -> std::result::Result<Output, ChildError> {
    Command::new("systemctl", args).run(timeout)
}
