//! What one action of a resource leaves for the next. It is in `/run`, so it needs no disk and ends with the boot.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use palisade_os::{Deadline, file};
use palisade_pacemaker::Environment;

use crate::process::{self, Process};

/// Where resource agents keep state, unless `HA_RSCTMP` says otherwise.
const DIRECTORY: &str = "/run/resource-agents";

/// The directory of the instance that Pacemaker names.
pub fn directory(env: &Environment, agent: &str) -> PathBuf {
    let parent = env.get("HA_RSCTMP").filter(|path| !path.is_empty()).unwrap_or(DIRECTORY);
    Path::new(parent).join(format!("{agent}-{}", env.instance().replace('/', "_")))
}

/// Small values by name, and the helper processes of the resource.
pub struct State(PathBuf);

impl State {
    pub fn of(env: &Environment, agent: &str) -> Self {
        Self(directory(env, &format!("palisade-{agent}")))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn get(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.path(name)).ok()
    }

    pub fn set(&self, name: &str, value: &str) -> Result<()> {
        if self.get(name).as_deref() != Some(value) {
            DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(&self.0)
                .map_err(file::failed("create", &self.0))?;
            file::replace_unsynced(&self.path(name), value, file::PRIVATE)?;
        }
        Ok(())
    }

    /// Sets a value that the agent can do without, so that a full `/run` fails no monitor.
    pub fn cache(&self, name: &str, value: &str) {
        if let Err(error) = self.set(name, value) {
            tracing::warn!("{error}");
        }
    }

    pub fn remove(&self, name: &str) {
        let _ = std::fs::remove_file(self.path(name));
    }

    /// Caches a value that is valid only for `subject`, since a resource may get other parameters under the same ID.
    pub fn cache_for(&self, name: &str, subject: &str, value: &str) {
        self.cache(name, &format!("{subject}\n{value}"));
    }

    pub fn get_for(&self, name: &str, subject: &str) -> Option<String> {
        Some(self.get(name)?.strip_prefix(subject)?.strip_prefix('\n')?.to_owned())
    }

    /// The helper of this name, if it is alive.
    pub fn helper(&self, name: &str) -> Option<Process> {
        Process::with_identity(&self.get(name)?)
    }

    /// Starts this program as the helper `name`, which may outlive the action.
    pub fn spawn(&self, name: &str, args: &[&Path], stdin: Stdio) -> Result<Child> {
        let mut command = Command::new(palisade_os::program::current()?);
        // Pacemaker kills the process group of an action that times out, and reads its output to the end.
        command.arg(name).args(args).current_dir("/").process_group(0);
        command.stdin(stdin).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn().with_context(|| format!("cannot start {name}"))?;
        if let Err(error) = Process::of(&child).and_then(|process| self.set(name, &process.identity())) {
            // No later action could stop it.
            let _ = child.kill();
            return Err(error);
        }
        Ok(child)
    }

    /// Kills a helper, and waits until it has exited.
    pub fn kill(&self, name: &str, deadline: Deadline) -> Result<()> {
        process::kill(self.helper(name).as_slice(), deadline)?;
        self.remove(name);
        Ok(())
    }
}
