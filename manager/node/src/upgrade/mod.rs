//! The part of `palisade upgrade` that runs on each node.

pub mod engine;

use anyhow::{Context, Result};
use palisade_control::{Role, running_resources};
use palisade_volume::engines::old;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::state::is_in_use;
use crate::tool;
use engine::UpgradeError;

/// The units of the other long-running programs. A restart of the first two drops connections.
const DAEMONS: [&str; 5] =
    ["palisade-tiebreaker", "palisade-proxy", "palisade-metrics", "palisade-volumes", "palisade-sentinel"];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Answer: [`Facts`].
    Inspect,
    /// Replaces an engine while it runs. Answer: what was done, or why it cannot be done and nothing has changed.
    ReplaceEngine(String),
    /// Takes a resource down and brings it up again.
    RestartEngine(String),
    RestartDaemon(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Facts {
    pub version: String,
    /// The engines whose program was replaced after they started.
    pub engines: Vec<Engine>,
    /// The same for the units of the other programs.
    pub daemons: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Engine {
    pub resource: String,
    pub is_primary: bool,
    pub is_in_use: bool,
}

pub fn execute(task: Task) -> Result<Value> {
    match task {
        Task::Inspect => return Ok(serde_json::to_value(facts()?)?),
        Task::ReplaceEngine(name) => {
            let program =
                palisade_os::program::ENGINE.find()?.canonicalize().context("cannot find palisaded")?;
            return Ok(serde_json::to_value(match engine::replace(&name, &program) {
                Ok(done) => Ok(done),
                Err(UpgradeError::Skipped(why)) => Err(why),
                Err(UpgradeError::Failed(why)) => anyhow::bail!("{name}: {why}"),
            })?);
        }
        Task::RestartEngine(name) => {
            ["down", "up"].into_iter().try_for_each(|verb| tool::drbdadm(&[verb, &name]).map(drop))?;
        }
        Task::RestartDaemon(unit) => drop(tool::run("systemctl", &["try-restart", "--", &unit])?),
    }
    Ok(Value::Null)
}

fn facts() -> Result<Facts> {
    let mut engines = Vec::new();
    for (resource, _) in old::outdated(running_resources()?) {
        if let Some(state) = tool::after_probes(|| tool::state(&resource))? {
            engine::check_restart(&resource).with_context(|| format!("cannot upgrade '{resource}'"))?;
            engines.push(Engine {
                is_primary: state.role == Role::Primary,
                is_in_use: is_in_use(&state),
                resource,
            });
        }
    }
    // An engine that refuses it would be restarted instead, and stay down.
    if !engines.is_empty() {
        let program = palisade_os::program::ENGINE.find()?;
        tool::run(&program.to_string_lossy(), &["--version"]).context("the installed engine does not run")?;
    }
    let is_old = |unit: &&str| {
        let pid = tool::run("systemctl", &["show", "--property=MainPID", "--value", unit]).ok();
        pid.and_then(|pid| pid.trim().parse().ok()).is_some_and(old::runs_replaced_program)
    };
    let daemons =
        DAEMONS.into_iter().filter(|_| tool::has_systemd()).filter(is_old).map(str::to_owned).collect();
    Ok(Facts { version: palisade_os::version!().to_owned(), engines, daemons })
}
