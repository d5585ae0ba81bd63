//! Hands an event from the handler to the deliverer, a process in a session of its own that outlives the handler.
//!
//! The caller of a handler is in the middle of a state change. Its I/O may be frozen, and the disk may be what failed.
//! So the handler itself touches no disk. It gives the event to the deliverer through a pipe. Then it waits within its
//! time limit until the event is safe or, in an emergency, delivered.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use palisade_os::clock::unix_seconds;
use palisade_os::error::sentence;
use palisade_os::log::syslog::{LOCAL5, ROOT_VARIABLE};
use palisade_os::log::{HandlerLog, Stderr};

use crate::config::Config;
use crate::deliver::{self, CLAIM_S, broken_text, with_config_error};
use crate::event::Event;
use crate::paths::Paths;
use crate::sinks;
use crate::spool::{Delivery, ENTRY_BYTES_MAX, Entry, Spool};
use crate::state::State;

/// The argument that makes a process take an event.
pub const ARGUMENT: &str = "--take-event";

const SAFE: &str = "safe";
const DELIVERED: &str = "delivered";

/// Sends the event over and waits for the answer.
pub fn hand_over(event: &Event, paths: &Paths, budget: Duration) -> anyhow::Result<()> {
    let give_up = Instant::now() + budget;
    let wanted = if event.event.is_emergency() { DELIVERED } else { SAFE };
    let bytes = serde_json::to_vec(event).context("Cannot serialize the event")?;
    let (heard, answers) = channel();
    let command = command(paths);
    // On a thread: the program is read from a disk, which may not answer.
    std::thread::Builder::new()
        .spawn(move || {
            // The handler may have stopped waiting.
            let ended = converse(command, &bytes, |line| _ = heard.send(Ok(line)));
            let _ = heard.send(ended.map(|()| String::new()).context("Cannot start the delivery process"));
        })
        .context("Cannot start a thread")?;
    let mut safe = false;
    loop {
        match answers.recv_timeout(give_up.saturating_duration_since(Instant::now())) {
            Ok(Ok(line)) if line == wanted => return Ok(()),
            Ok(Ok(line)) if line == SAFE => safe = true,
            Ok(Ok(line)) if !line.is_empty() => bail!(line),
            Ok(Ok(_)) | Err(RecvTimeoutError::Disconnected) => {
                bail!("The delivery process exited without responding.")
            }
            Ok(Err(error)) => return Err(error),
            Err(RecvTimeoutError::Timeout) => {
                let state =
                    if safe { "is spooled but not yet delivered to all sinks" } else { "is not yet on disk" };
                bail!(
                    "After {} ms the event {state}; delivery continues in the background.",
                    budget.as_millis()
                );
            }
        }
    }
}

/// A process of this program. Of the caller's environment it gets only the search path.
fn command(paths: &Paths) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(crate::OWN_NAME).arg(ARGUMENT).env_clear().current_dir("/");
    let path = std::env::var_os("PATH").filter(|path| !path.is_empty());
    command.env("PATH", path.unwrap_or_else(|| "/sbin:/usr/sbin:/bin:/usr/bin".into())).env("HOME", "/");
    if let Some(root) = paths.root() {
        command.env(ROOT_VARIABLE, root);
    }
    // It keeps no output of the caller open: the caller may wait until that is closed.
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

/// Gives the event over, and passes on each line that the other side answers.
fn converse(mut command: Command, event: &[u8], mut hear: impl FnMut(String)) -> anyhow::Result<()> {
    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(event)?;
    }
    let output = child.stdout.take().context("its stdout is not available")?;
    for line in BufReader::new(output.take(ENTRY_BYTES_MAX)).lines() {
        hear(line?);
    }
    Ok(())
}

/// The other side: takes one event from standard input, and then delivers what is in the spool.
pub fn take(paths: &Paths) -> u8 {
    // Fails only for the leader of a group, which has a group of its own already.
    let _ = nix::unistd::setsid();
    HandlerLog::new(crate::OWN_NAME, LOCAL5).stderr(Stderr::Nothing).install();
    let event: Event = match serde_json::from_reader(BufReader::new(std::io::stdin().take(ENTRY_BYTES_MAX))) {
        Ok(event) => event,
        Err(error) => {
            tracing::error!("Cannot read the event from the handler: {error}.");
            return 1;
        }
    };
    let code = if event.event.is_emergency() { emergency(&event, paths) } else { accept(&event, paths) };
    quiet();
    match Spool::open(paths.spool()) {
        Ok(spool) => deliver::drain(paths, &spool),
        Err(error) => tracing::error!("{error}"),
    }
    code
}

fn answer(line: &str) {
    // The handler may be gone. The event is as safe as the line says in any case.
    let _ =
        writeln!(std::io::stdout(), "{}", line.replace('\n', " ")).and_then(|()| std::io::stdout().flush());
}

/// Closes the conversation.
fn quiet() {
    if let Ok(null) = std::fs::OpenOptions::new().write(true).open("/dev/null") {
        let _ = nix::unistd::dup2_stdout(null);
    }
}

fn accept(event: &Event, paths: &Paths) -> u8 {
    let events_max = Config::load(&paths.config()).unwrap_or_default().events_max;
    match Spool::open(paths.spool()).and_then(|spool| spool.put(&Entry::new(event.clone()), events_max)) {
        Ok(_) => {
            answer(SAFE);
            0
        }
        Err(error) => {
            tracing::error!("{} Dropped event: {}", sentence(&error), event.subject);
            answer(&error.to_string());
            1
        }
    }
}

/// Delivers to all sinks at once, because the node may be about to end. Meanwhile the event goes into the spool, so
/// that what did not get through is sent after the reboot.
fn emergency(event: &Event, paths: &Paths) -> u8 {
    let (stored, store) = channel();
    let (entry, place) =
        (Entry { claimed_until: unix_seconds() + CLAIM_S, ..Entry::new(event.clone()) }, paths.spool());
    // On a thread: a disk that does not answer must not delay the delivery.
    std::thread::spawn(move || {
        // An emergency always has room: a node has one at most until it ends.
        let put =
            Spool::open(place).and_then(|spool| spool.put(&entry, usize::MAX).map(|name| (spool, name)));
        if put.is_ok() {
            answer(SAFE);
        }
        let _ = stored.send(put);
    });
    let (config, broken) = match Config::load(&paths.config()) {
        Ok(config) => (config, None),
        Err(error) => {
            tracing::error!("{error}");
            (Config::default(), Some(broken_text(&error)))
        }
    };
    let told = with_config_error(event, broken.as_deref());
    let (done, results) = channel();
    for sink in config.sinks_for(event) {
        let (done, event, paths) = (done.clone(), told.clone(), paths.clone());
        std::thread::spawn(move || {
            let (result, took_ms) = sinks::deliver(&sink, &event, &paths);
            let _ = done.send((sink.name, result, took_ms));
        });
    }
    drop(done);
    let results: Vec<_> = results.iter().collect();
    for (sink, result, _) in &results {
        match result {
            Ok(_) => tracing::info!("Delivered \"{}\" to sink {sink}.", event.subject),
            Err(error) => tracing::error!("Sink {sink} failed: {}", sentence(&**error)),
        }
    }
    if results.iter().all(|(_, result, _)| result.is_ok()) {
        answer(DELIVERED);
    } else {
        answer("Delivery failed for at least one sink; see the system log and 'palisade-notify status'.");
    }
    match store.recv() {
        Ok(Ok((spool, name))) => {
            let mut entry = Entry { routed: broken.is_none(), ..Entry::new(event.clone()) };
            let noted = State::update(&spool, |state| {
                *state.events.entry(event.event.name().to_owned()).or_default() += 1;
                for (sink, result, took_ms) in results {
                    state.attempted(&sink, &result, took_ms, unix_seconds());
                    let failed = u32::from(result.is_err());
                    entry.deliveries.insert(sink, Delivery { attempts: failed, done: result.is_ok() });
                }
            });
            if let Err(error) = noted.and_then(|()| spool.update(&name, &entry)) {
                tracing::error!("{error}");
            }
            0
        }
        Ok(Err(error)) => {
            tracing::error!("{error}");
            1
        }
        Err(_) => 1,
    }
}
