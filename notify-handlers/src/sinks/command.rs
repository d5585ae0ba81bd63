//! A program of the administrator's. It gets the event as JSON on its input, and in its environment the handler's
//! variables and a few more. There is no shell, and nothing of the event is in the arguments.

use std::io::{Seek, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use palisade_os::child;

use super::Delivered;
use crate::event::Event;

pub fn deliver(argv: &[String], event: &Event, limit: Duration) -> Delivered {
    let Some((program, args)) = argv.split_first() else { return Err("The command is empty.".to_owned()) };
    let input = serde_json::to_vec(event).map_err(|error| format!("Cannot serialize the event: {error}."))?;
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
) -> Result<(), String> {
    let output = child::Command::new(program, args)
        .envs(env.iter().copied())
        .stdin(stdin(input)?)
        .run(limit)
        .map_err(|error| error.to_string())?;
    if output.success() {
        return Ok(());
    }
    let reason = output.reason();
    let reason = if reason.is_empty() { reason } else { format!(": {}", reason.trim_end_matches('.')) };
    Err(format!("{} exited with status {}{reason}.", program.display(), output.code))
}

/// An input in memory, so that nothing has to fill a pipe while the program runs.
fn stdin(bytes: &[u8]) -> Result<Stdio, String> {
    let make = || -> std::io::Result<Stdio> {
        let flags = nix::sys::memfd::MFdFlags::MFD_CLOEXEC;
        let mut file = std::fs::File::from(nix::sys::memfd::memfd_create(c"event", flags)?);
        file.write_all(bytes)?;
        file.rewind()?;
        Ok(file.into())
    };
    make().map_err(|error| format!("Cannot prepare the command's standard input: {error}."))
}
