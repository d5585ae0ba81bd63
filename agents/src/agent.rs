//! What the agents of a service's parts share: the dispatch of actions, parameters and exit codes.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use palisade_os::Deadline;
use palisade_pacemaker::log::OcfLog;
use palisade_pacemaker::{Environment, ExitCode as Ocf, ocf};

use crate::description::{Definition, Description, Kind};
use crate::print;
use crate::state::State;

/// The exit code of a failed action, and its reason.
#[derive(Debug)]
pub struct Failure(pub Ocf, pub String);

pub type Result<T = ()> = std::result::Result<T, Failure>;

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(Ocf::Generic, palisade_os::error::report(error.into().as_ref()))
    }
}

/// Returns a [`Failure`] with this exit code and a formatted reason.
macro_rules! fail {
    ($code:ident, $($reason:tt)+) => {
        return Err($crate::agent::Failure(palisade_pacemaker::ExitCode::$code, format!($($reason)+)))
    };
}
pub(crate) use fail;

/// An agent without roles.
pub trait Agent: Sized {
    const DESCRIPTION: Description<'static>;
    /// Parameters that only the `ocf:heartbeat` agent has, separated by spaces. `NAME=VALUE` is accepted with that value,
    /// which describes what this agent does anyway.
    const UNSUPPORTED: &'static str = "";

    /// Reads the parameters that identify the resource. It fails only if no such resource can exist.
    fn new(call: &Call) -> Result<Self>;
    /// Checks the other parameters, and this node's software. It precedes every start.
    fn validate(&self, call: &Call) -> Result;
    fn start(&self, call: &Call) -> Result;
    fn stop(&self, call: &Call) -> Result;
    /// Returns whether the resource runs, or an error if it is broken.
    fn monitor(&self, call: &Call) -> Result<bool>;
}

/// One invocation of an agent.
pub struct Call {
    pub env: Environment,
    pub state: State,
    /// Leaves time to report a failure before Pacemaker kills the action.
    pub deadline: Deadline,
}

impl Call {
    /// Reads the environment and installs the log.
    pub fn new(agent: &str) -> Self {
        let env = Environment::from_process();
        OcfLog::new(&env, agent).install();
        Self { state: State::of(&env, agent), deadline: Deadline::after(env.timeout().mul_f32(0.9)), env }
    }

    /// Whether this monitor is a probe.
    pub fn is_probe(&self) -> bool {
        self.env.is_probe("monitor")
    }

    /// The value of a parameter, or its default. An empty value counts as none.
    pub fn get(&self, parameter: &Definition) -> Option<&str> {
        [self.env.parameter(parameter.name), parameter.default]
            .into_iter()
            .flatten()
            .find(|text| !text.is_empty())
    }

    pub fn text(&self, parameter: &Definition) -> Result<&str> {
        let Some(text) = self.get(parameter) else {
            fail!(Configured, "parameter {} is required", parameter.name)
        };
        Ok(text)
    }

    pub fn path(&self, parameter: &Definition) -> Result<PathBuf> {
        let text = self.text(parameter)?;
        if !text.starts_with('/') {
            fail!(Configured, "{} must be an absolute path, got \"{text}\"", parameter.name);
        }
        Ok(Path::new(text).components().collect())
    }

    pub fn optional_path(&self, parameter: &Definition) -> Result<Option<PathBuf>> {
        self.get(parameter).map(|_| self.path(parameter)).transpose()
    }

    /// A path as the kernel shows it: without symbolic links, if it exists.
    pub fn real_path(&self, parameter: &Definition) -> Result<PathBuf> {
        self.path(parameter).map(|path| path.canonicalize().unwrap_or(path))
    }

    /// Splits a parameter as a shell would, but expands nothing.
    pub fn words(&self, parameter: &Definition) -> Result<Vec<String>> {
        let Some(words) = shlex::split(self.get(parameter).unwrap_or_default()) else {
            fail!(Configured, "{} has an unmatched quote", parameter.name);
        };
        Ok(words)
    }

    /// An invalid value prevents a start. It must not prevent a stop, so it yields the default here.
    pub fn number(&self, parameter: &Definition) -> u32 {
        [self.get(parameter), parameter.default].into_iter().find_map(|text| text?.parse().ok()).unwrap_or(0)
    }

    pub fn flag(&self, parameter: &Definition) -> bool {
        self.get(parameter).and_then(boolean).unwrap_or(false)
    }

    /// Reports a failure, and returns the exit code.
    pub fn finish(&self, result: Result<Ocf>) -> ExitCode {
        let report = |Failure(code, reason)| {
            ocf::exit_reason(&self.env, &reason);
            code
        };
        result.unwrap_or_else(report).into()
    }
}

pub fn boolean(text: &str) -> Option<bool> {
    let text = text.to_ascii_lowercase();
    if ocf::is_true(&text) {
        Some(true)
    } else {
        matches!(&*text, "no" | "false" | "0" | "off").then_some(false)
    }
}

/// Finds a program without which the resource cannot run on this node.
pub fn installed(program: impl AsRef<std::ffi::OsStr>) -> Result<PathBuf> {
    palisade_os::program::find(program).map_err(|error| Failure(Ocf::Installed, error.to_string()))
}

/// Entry point: one argument, the action.
pub fn main<A: Agent>(args: &[OsString]) -> ExitCode {
    let [action] = args else {
        eprint!("{}", usage::<A>());
        return Ocf::Args.into();
    };
    let call = Call::new(A::DESCRIPTION.name);
    call.finish(run::<A>(&action.to_string_lossy(), &call))
}

fn usage<A: Agent>() -> String {
    format!(
        "Usage: {} start|stop|monitor|validate-all|meta-data|manual|usage\n\
         OCF resource agent. Parameters are passed in OCF_RESKEY_* environment variables; see meta-data.\n",
        A::DESCRIPTION.name
    )
}

fn run<A: Agent>(action: &str, call: &Call) -> Result<Ocf> {
    match action {
        "meta-data" => print(&A::DESCRIPTION.render(&call.env)),
        "manual" => print(&crate::manual::render(&A::DESCRIPTION, A::UNSUPPORTED)),
        "usage" | "--help" | "-h" | "help" => print(&usage::<A>()),
        "validate-all" => drop(validated::<A>(call)?),
        "start" => validated::<A>(call)?.start(call)?,
        // A failed stop would get the node fenced for a typing error.
        "stop" => A::new(call).map_or(Ok(()), |agent| agent.stop(call))?,
        "monitor" | "status" => {
            if !A::new(call).map_or(Ok(false), |agent| agent.monitor(call))? {
                return Ok(Ocf::NotRunning);
            }
        }
        _ => fail!(Unimplemented, "unsupported action: {action}"),
    }
    Ok(Ocf::Success)
}

fn validated<A: Agent>(call: &Call) -> Result<A> {
    for entry in A::UNSUPPORTED.split_whitespace() {
        let (name, accepted) = entry.split_once('=').unwrap_or((entry, ""));
        let value = call.env.parameter(name).unwrap_or_default();
        let is_same =
            value == accepted || boolean(value).is_some_and(|value| Some(value) == boolean(accepted));
        if !value.is_empty() && !is_same {
            let agent = A::DESCRIPTION.name;
            fail!(Configured, "parameter {name} is not supported; remove it, or use ocf:heartbeat:{agent}");
        }
    }
    for parameter in A::DESCRIPTION.parameters {
        let Some(value) = call.get(parameter) else { continue };
        let expected = match parameter.kind {
            Kind::Integer if value.parse::<u16>().is_err() => "a number from 0 to 65535",
            Kind::Boolean if boolean(value).is_none() => "true or false",
            _ => continue,
        };
        fail!(Configured, "{} must be {expected}, got \"{value}\"", parameter.name);
    }
    let agent = A::new(call)?;
    agent.validate(call)?;
    Ok(agent)
}
