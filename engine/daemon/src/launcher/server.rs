//! The launcher process. It runs what [`super::policy`] accepts, each request on a thread, and exits with its engine.
//!
//! Standard input has the commands that are configured at first, and standard output is the listening socket. A handler
//! gets `/dev/null` as its standard streams, so that it can print and outlive both processes.

use super::policy::{self, Configured};
use crate::sys;
use palisade_control::launcher::{self, Answer, Request};
use palisade_export::LAUNCHER_NAME;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::Pid;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::{CommandExt, ExitStatusExt, parent_id};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// A handler that runs longer is killed, which decides nothing: I/O that is frozen for fence-peer stays frozen.
/// Fencing through a cluster can take minutes.
pub(crate) const HANDLER_TIMEOUT: Duration = Duration::from_secs(600);
/// Requests at a time. More than the engine has handlers, so that clients still get through.
const REQUESTS_MAX: usize = 128;
/// For sending a request, and for accepting its answer.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Serves until the engine, which is the parent of this process, has exited.
pub(crate) fn serve(engine: u32) -> io::Result<()> {
    // A signal to all processes is for the engine, which may need handlers until it is down.
    drop(sys::signal_fd(&[sys::TERMINATE, sys::INTERRUPT, sys::HANG_UP])?);
    sys::set_name(LAUNCHER_NAME)?;
    let configured = Arc::new(Mutex::new(Configured::new(launcher::receive(io::stdin())?)));
    let listener = UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    let exited = sys::pidfd(engine)?;
    while parent_id() == engine {
        let mut ready = [PollFd::new(&listener, PollFlags::IN), PollFd::new(&exited, PollFlags::IN)];
        let _ = poll(&mut ready, None);
        match listener.accept() {
            Ok((stream, _)) if Arc::strong_count(&configured) <= REQUESTS_MAX => {
                let configured = Arc::clone(&configured);
                // Without a thread the connection is closed, which the client reports.
                let _ = std::thread::Builder::new().spawn(move || serve_one(&stream, &configured));
            }
            Ok(_) => {}
            Err(_) if parent_id() == engine => std::thread::sleep(RETRY_DELAY),
            Err(_) => {}
        }
    }
    Ok(())
}

fn serve_one(stream: &UnixStream, configured: &Mutex<Configured>) -> io::Result<()> {
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    let answer = launcher::receive(stream).and_then(|request| answer(stream, request, configured));
    launcher::send(stream, &answer.unwrap_or_else(|e| Answer::Failed(e.to_string())))
}

fn answer(stream: &UnixStream, request: Request, configured: &Mutex<Configured>) -> io::Result<Answer> {
    let configured = || configured.lock().unwrap_or_else(PoisonError::into_inner);
    match request {
        Request::Configure(commands) => {
            if may_configure(stream)? {
                configured().set(commands);
            } else if !configured().covers(&commands) {
                return Err(io::Error::other(
                    "only root with CAP_SETUID, outside the sandbox, may add a command",
                ));
            }
            Ok(Answer::Done)
        }
        Request::Run { handler, command, environment } => {
            if !configured().accepts(&handler, &command) {
                return Ok(Answer::NotConfigured);
            }
            wait(spawn(&command, &environment)?, HANDLER_TIMEOUT)
        }
        Request::LoadModule(name) => {
            match policy::MODULES.contains(&name.as_str()) && palisade_export::modprobe(&name) {
                true => Ok(Answer::Done),
                false => Err(io::Error::other(format!("cannot load module {name}"))),
            }
        }
    }
}

/// Whether the client gains nothing by choosing a command. The engine and its children would.
fn may_configure(stream: &UnixStream) -> io::Result<bool> {
    // A client outside this PID namespace has no ID here, and is no descendant of the engine.
    let Some(client) = Pid::from_raw(sys::caller(stream.as_fd())?.pid) else { return Ok(true) };
    Ok(palisade_sandbox::is_privileged(Some(client)) || !palisade_sandbox::is_privileged(None))
}

fn spawn(text: &str, environment: &BTreeMap<String, String>) -> io::Result<Child> {
    if let Some(name) = environment.keys().find(|name| !policy::describes_event(name)) {
        return Err(io::Error::other(format!("invalid variable {name}")));
    }
    let mut command = Command::new("/bin/sh");
    command.arg("-c").arg(text).env_clear().envs(environment);
    command.envs([("HOME", "/"), ("TERM", "linux"), ("PATH", "/sbin:/usr/sbin:/bin:/usr/bin")]);
    // Handlers talk to this engine.
    command.envs(std::env::vars_os().filter(|(name, _)| name == "PALISADE_RUNTIME_DIR"));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    sys::in_child(&mut command, sys::unblock_signals);
    sys::in_child(&mut command, sys::drop_protection);
    command.spawn()
}

fn wait(mut child: Child, timeout: Duration) -> io::Result<Answer> {
    let has_exited = sys::pidfd(child.id()).and_then(|exited| {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        Ok(retry_on_intr(|| poll(&mut [PollFd::new(&exited, PollFlags::IN)], Some(&timeout)))? > 0)
    });
    if !matches!(has_exited, Ok(true)) {
        sys::kill_group(child.id());
    }
    let status = child.wait()?;
    Ok(if has_exited? { Answer::Exited(status.into_raw()) } else { Answer::TimedOut })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_that_hangs_is_killed() {
        let run = |text, timeout| wait(spawn(text, &BTreeMap::new()).unwrap(), timeout).unwrap();
        assert_eq!(run("sleep 1000", Duration::from_millis(20)), Answer::TimedOut);
        assert_eq!(run("exit 4", HANDLER_TIMEOUT), Answer::Exited(4 << 8));
    }
}
