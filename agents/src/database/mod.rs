//! The agents for database servers, and what they share: finding a server and stopping it.
//!
//! A server is recognised by its name and its working directory, which is the data directory. A PID file proves nothing: it may
//! have come with the data from another node.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::{Deadline, file};
use rustix::process::Signal;

use crate::agent::{Call, Result};
use crate::filesystem::health;
use crate::process::{self, Process};

mod launch;
mod liveness;
pub mod mysql;
pub mod output;
pub mod pgsql;

/// State: the main process, which saves each monitor a search.
const MAIN: &str = "main";
/// State: the main process, if a monitor found it hung.
const HUNG: &str = "hung";

/// Time for a clean shutdown of a server that was stopped or hung.
const BROKEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which a shutdown checks whether the file system still works.
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);

/// The server of one data directory.
struct Server {
    /// The product, for messages.
    title: &'static str,
    /// The names that its processes may have.
    names: [&'static str; 2],
    data: PathBuf,
}

impl Server {
    fn is_same_program(&self, pid: u32) -> bool {
        self.names.contains(&&*process::name(pid))
    }

    fn processes(&self) -> Vec<Process> {
        let inode = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
        let namespace = |pid| process::directory(pid).join("ns/mnt").read_link().ok();
        let works_in_data = |pid| {
            let cwd = process::directory(pid).join("cwd");
            match inode(&cwd) {
                Some(found) => Some(found) == inode(&self.data),
                // The file system has failed. In a container, the same path would be another directory.
                None => {
                    cwd.read_link().is_ok_and(|path| path == self.data)
                        && namespace(pid) == namespace(std::process::id())
                }
            }
        };
        process::find(|pid| self.is_same_program(pid) && works_in_data(pid))
    }

    fn main(&self, call: &Call) -> Option<Process> {
        let subject = self.data.to_string_lossy();
        call.state.get_for(MAIN, &subject).and_then(|identity| Process::with_identity(&identity)).or_else(
            || {
                let is_worker = |process: &Process| {
                    // PostgreSQL's workers can outlive their parent.
                    process::arguments(process.pid)
                        .first()
                        .is_none_or(|title| title.starts_with("postgres: "))
                        || process.parent().is_some_and(|parent| self.is_same_program(parent))
                };
                let main = self.processes().into_iter().find(|process| !is_worker(process))?;
                call.state.cache_for(MAIN, &subject, &main.identity());
                Some(main)
            },
        )
    }

    /// Removes a PID file outside the data directory, unless it may belong to another server.
    fn remove_if_stale(&self, path: &Path) -> Result {
        let pid = file::read_text(path, 4096).and_then(|text| text.lines().next()?.parse().ok());
        if pid.is_some_and(|pid| !self.is_same_program(pid)) {
            std::fs::remove_file(path).map_err(file::failed("remove", path))?;
        }
        Ok(())
    }

    /// Sends each signal in turn and waits for its timeout, and then kills what is left.
    fn stop(&self, call: &Call, steps: &[(Signal, Duration)]) -> Result {
        if let Some(main) = self.main(call) {
            let stopped: Vec<Process> = self.processes().into_iter().filter(Process::is_stopped).collect();
            let is_broken = !stopped.is_empty() || call.state.get(HUNG) == Some(main.identity());
            for (signal, timeout) in steps {
                main.signal(*signal);
                for process in &stopped {
                    process.signal(Signal::CONT);
                }
                let timeout = if is_broken { BROKEN_TIMEOUT } else { *timeout };
                if self.await_exit(
                    call,
                    &main,
                    Deadline::after(timeout.min(call.deadline.left().mul_f32(0.8))),
                ) {
                    break;
                }
                tracing::warn!("{main} has not shut down; escalating");
            }
            process::kill(&[main], call.deadline)?;
        }
        self.kill_all(call)
    }

    /// Gives up early if the file system has failed, because no clean shutdown is possible then.
    fn await_exit(&self, call: &Call, main: &Process, deadline: Deadline) -> bool {
        while !main.wait(deadline.step(HEALTH_INTERVAL)) {
            if deadline.is_over() || health::error(&call.state, &self.data, true, HEALTH_INTERVAL).is_some() {
                return false;
            }
        }
        true
    }

    fn kill_all(&self, call: &Call) -> Result {
        loop {
            let left = self.processes();
            if left.is_empty() {
                return Ok(());
            }
            process::kill(&left, call.deadline)?;
        }
    }
}
