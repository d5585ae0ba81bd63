//! The background process: reads `drbdsetup events2` and keeps the node attributes current.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use palisade_control::Kernel;
use palisade_pacemaker::{Environment, ExitCode, Pacemaker, PacemakerError};

use super::files::Files;
use super::parameters::Parameters;
use super::scores::{Attributes, Scores};
use super::{Failure, generic};

/// Timeout of one call to the attribute daemon.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before a failed update is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Lines that may wait while attributes are written.
const BACKLOG: usize = 4096;

/// The line after the initial state.
const INITIAL_END: &str = "exists -";

/// `drbdsetup events2` for all resources. That of `palisade` includes the kernel's.
pub fn events_command() -> Result<Command, Failure> {
    let mut command = match palisade_os::program::CLI.find().ok() {
        Some(palisade) => {
            let mut command = Command::new(palisade);
            command.arg("drbdsetup");
            command
        }
        None => Command::new(
            Kernel::find().map_err(|error| (ExitCode::Installed, error.to_string()))?.drbdsetup(),
        ),
    };
    command.args(["events2", "all"]);
    Ok(command)
}

/// Runs until it is killed or the events end. Then no score is known, so the attributes are removed.
pub fn run(env: &Environment, parameters: &Parameters, files: &Files) -> Result<(), Failure> {
    // Pacemaker kills the process group of an action that times out.
    nix::unistd::setsid().map_err(|error| generic(format!("cannot create a session: {error}")))?;
    let _lock = files.lock().map_err(generic)?;
    files.write_pid().map_err(generic)?;
    let mut publisher = Publisher { pacemaker: Pacemaker::new(env), files, published: Attributes::new() };
    let Err(failure) = follow(parameters, &mut publisher);
    publisher.publish(&Attributes::new(), "0")?;
    files.write_error(&failure.1).map_err(generic)?;
    Err(failure)
}

fn follow(
    parameters: &Parameters,
    publisher: &mut Publisher<'_>,
) -> Result<std::convert::Infallible, Failure> {
    let lines = spawn_events()?;
    let mut scores = Scores::default();
    let (mut has_initial, mut is_ready, mut is_current) = (false, false, true);
    loop {
        let first = match lines.recv_timeout(if is_current { Duration::MAX } else { RETRY_INTERVAL }) {
            Ok(line) => Some(line),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                return Err(generic("drbdsetup events2 has exited; run it by hand to see why"));
            }
        };
        // Only the last score of a burst is published.
        for line in first.into_iter().chain(lines.try_iter().take(BACKLOG)) {
            has_initial |= line == INITIAL_END;
            scores.apply(&line);
        }
        if !has_initial {
            continue;
        }
        let delay = if is_ready { &parameters.delay } else { "0" };
        is_current = publisher.publish(&scores.attributes(parameters), delay)?;
        if is_current && !is_ready {
            publisher.files.set_ready().map_err(generic)?;
            is_ready = true;
        }
    }
}

/// Starts `events2`. The channel closes when it exits; it exits when this process does.
fn spawn_events() -> Result<Receiver<String>, Failure> {
    let failed = |error| generic(format!("cannot run drbdsetup events2: {error}"));
    let mut child = events_command()?.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(failed)?;
    let (sender, receiver) = mpsc::sync_channel(BACKLOG);
    let forward = move || {
        let lines = child.stdout.take().into_iter().flat_map(|stdout| BufReader::new(stdout).lines());
        let _ = lines.map_while(Result::ok).try_for_each(|line| sender.send(line));
        let _ = child.kill();
        let _ = child.wait();
    };
    std::thread::Builder::new().spawn(forward).map_err(failed)?;
    Ok(receiver)
}

struct Publisher<'a> {
    pacemaker: Pacemaker,
    files: &'a Files,
    /// What the attribute daemon has accepted.
    published: Attributes,
}

impl Publisher<'_> {
    /// Sends what differs from `wanted`. Returns false if an update failed and has to be retried.
    fn publish(&mut self, wanted: &Attributes, delay: &str) -> Result<bool, Failure> {
        if *wanted == self.published {
            return Ok(true);
        }
        let names: BTreeSet<String> = self.published.keys().chain(wanted.keys()).cloned().collect();
        self.files.write_attributes(&names).map_err(generic)?;
        for name in &names {
            if let Err(error) = self.update(name, wanted.get(name), delay) {
                tracing::warn!("cannot update the node attribute {name}: {error}");
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn update(&mut self, name: &str, value: Option<&String>, delay: &str) -> Result<(), PacemakerError> {
        if value == self.published.get(name) {
            return Ok(());
        }
        if let Some(value) = value {
            self.pacemaker.set_attribute(name, value, delay, UPDATE_TIMEOUT)?;
            self.published.insert(name.to_owned(), value.clone());
        } else {
            self.pacemaker.remove_attribute(name, UPDATE_TIMEOUT)?;
            self.published.remove(name);
        }
        Ok(())
    }
}
