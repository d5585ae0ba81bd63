//! A program of the administrator's. It gets the event as JSON on its input, and in its environment the handler's
//! variables and a few more. There is no shell, and nothing of the event is in the arguments.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use palisade_os::child;

use super::Delivered;
use crate::event::Event;

pub fn deliver(argv: &[String], event: &Event, limit: Duration) -> Delivered {
    let Some((program, args)) = argv.split_first() else { bail!("The command is empty.") };
    let input = serde_json::to_vec(event).context("Cannot serialize the event")?;
    let suppressed = event.suppressed.to_string();
    let mut env = vec![
        ("PALISADE_EVENT", event.event.name()),
        ("PALISADE_SUBJECT", &event.subject),
        ("PALISADE_HOST", &event.host),
        ("PALISADE_SUPPRESSED", &suppressed),
    ];
    env.extend(event.environment.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    run(Path::new(program), &args, &env, &input, limit).map(|()| None)
}

/// Gives a program its input and waits for its end.
pub fn run(
    program: &Path,
    args: &[&str],
    env: &[(&str, &str)],
    input: &[u8],
    limit: Duration,
) -> anyhow::Result<()> {
    let mut running =
        child::Command::new(program, args).envs(env.iter().copied()).stdin(Stdio::piped()).start()?;
    running.input(input);
    let output = running.finish(limit)?;
    if output.success() {
        return Ok(());
    }
    let reason = output.reason();
    let reason = if reason.is_empty() { reason } else { format!(": {}", reason.trim_end_matches('.')) };
    Err(anyhow!("{} exited with status {}{reason}.", program.display(), output.code))
}
