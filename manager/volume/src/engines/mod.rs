//! Finding, starting and asking the engines of this node.
//!
//! [`minors`] maps a minor number to its resource; [`old`] finds engines that have kept running through an upgrade.
#![allow(unsafe_code)]

pub mod minors;
pub mod namespace;
pub mod old;
pub mod reply;
pub mod request;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use palisade_control::{
    Backend, Client, ClientError, Command, ENGINE_TAKEN, Engine, EngineRecord, Kernel, NESTED_ENV, Reply,
    Settings, socket_path,
};
use palisade_os::Deadline;
use palisade_os::program::ENGINE;
use palisade_ui::Failure;

/// An engine answers at once unless it is stuck.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// A state change may need the agreement of all peers, which may be repeated; the engine has the
/// shorter limits (`twopc-timeout`, at most 60 s).
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);
/// From starting an engine until it listens.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// From the answer to `down` to the end of the process.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
const START_POLL: Duration = Duration::from_millis(10);
/// Between two attempts to start an engine while another one ends.
const START_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Set by the units (`packaging/systemd/palisade-boot`).
const KEEPS_START_LIMIT: &str = "PALISADE_KEEPS_START_LIMIT";

pub const EXIT_COMMUNICATION: i32 = 20;

/// Which program serves what a command is about.
pub enum Server {
    /// Our engine.
    Bundled,
    /// The kernel, through this tool.
    Kernel(Kernel),
}

/// The server of a resource. Without the kernel module and without settings no tool is asked.
pub fn server_of(resource: &str) -> Result<Server, Failure> {
    refuse_nesting()?;
    let backend = Backend::of(resource, QUERY_TIMEOUT)
        .map_err(|e| Failure::new(EXIT_COMMUNICATION, format!("{resource}: {e}.")))?;
    Ok(match backend {
        Backend::Bundled => Server::Bundled,
        Backend::Kernel(kernel) => Server::Kernel(kernel),
    })
}

/// The server of a minor: the kernel if it has the minor.
pub fn server_of_minor(minor: u32) -> Result<Server, Failure> {
    refuse_nesting()?;
    if let Some(kernel) = loaded_kernel()? {
        let all = kernel
            .status(None, QUERY_TIMEOUT)
            .map_err(|e| Failure::new(EXIT_COMMUNICATION, format!("{minor}: {e}.")))?;
        if all.iter().any(|r| r.devices.iter().any(|d| d.minor == minor)) {
            return Ok(Server::Kernel(kernel));
        }
    }
    Ok(Server::Bundled)
}

/// The kernel's tools if the module is loaded and not switched off by the settings.
pub fn loaded_kernel() -> Result<Option<Kernel>, Failure> {
    let settings = Settings::load().map_err(|e| Failure::new(EXIT_COMMUNICATION, format!("{e}.")))?;
    if settings.engine == Some(Engine::Bundled) || !Kernel::loaded() {
        return Ok(None);
    }
    Ok(Kernel::find().ok())
}

/// Whether the kernel's DRBD serves resources of this node, or is to serve some. A module that does not answer counts.
pub fn kernel_has_resources() -> Result<bool, Failure> {
    let settings = Settings::load().map_err(|e| Failure::new(EXIT_COMMUNICATION, format!("{e}.")))?;
    let of_resources = settings.resource.values().map(|resource| resource.engine);
    if of_resources.chain([settings.engine]).any(|engine| engine == Some(Engine::Kernel)) {
        return Ok(true);
    }
    let kernel = loaded_kernel()?;
    Ok(kernel.is_some_and(|kernel| kernel.status(None, QUERY_TIMEOUT).map_or(true, |all| !all.is_empty())))
}

/// The real `drbdsetup` runs the tools it finds by name: if that is us, we must not ask it again.
pub fn refuse_nesting() -> Result<(), Failure> {
    if std::env::var_os(NESTED_ENV).is_some() {
        return Err(Failure::new(
            EXIT_COMMUNICATION,
            "palisade was called recursively in place of a drbd-utils tool; put drbd-utils before palisade in PATH.",
        ));
    }
    Ok(())
}

/// Connects to the engine of a resource.
pub fn connect(resource: &str) -> Result<Client, ClientError> {
    Client::connect(resource, QUERY_TIMEOUT)
}

/// Sends one command.
pub fn call(resource: &str, command: Command) -> Result<Reply, ClientError> {
    let limit = match command {
        Command::Status
        | Command::Show
        | Command::GetGi { .. }
        | Command::Differences { .. }
        | Command::ListViews
        | Command::ScrubRecords { .. }
        | Command::TimeoutType { .. } => QUERY_TIMEOUT,
        _ => CHANGE_TIMEOUT,
    };
    connect(resource)?.call(command, limit)
}

/// Sends the command that ends an engine and waits until its process is gone, so that its devices are
/// free and its socket does not answer the next command.
pub fn end(resource: &str, command: Command) -> Result<Reply, ClientError> {
    let mut client = connect(resource)?;
    let pid = getsockopt(&client, sockopt::PeerCredentials).map(|c| c.pid()).ok();
    let reply = client.call(command, CHANGE_TIMEOUT)?;
    if matches!(reply, Reply::Ok { .. }) {
        let give_up = Deadline::after(EXIT_TIMEOUT);
        while pid.is_some_and(is_alive) {
            if give_up.is_over() {
                return Err(ClientError::Timeout {
                    resource: resource.to_owned(),
                    what: "process exit".to_owned(),
                    limit: EXIT_TIMEOUT,
                });
            }
            std::thread::sleep(START_POLL);
        }
    }
    Ok(reply)
}

/// Whether the process runs; one that only waits to be collected does not.
fn is_alive(pid: i32) -> bool {
    let Ok(stat) = std::fs::read_to_string(namespace::proc_dir().join(pid.to_string()).join("stat")) else {
        return false;
    };
    let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
    !matches!(state, Some('Z' | 'X') | None)
}

/// Resource and volume that have a minor.
pub fn owner_of_minor(minor: u32) -> Result<Option<(String, u16)>, Failure> {
    Ok(minors::holder(minor)?.and_then(|r| {
        let volume = r.devices.iter().find(|d| d.minor == minor)?.volume;
        Some((r.name, volume))
    }))
}

/// Makes sure that an engine listens for the resource. One that is about to end answers nobody, and keeps the next one from
/// starting until it is gone.
pub fn start(resource: &str) -> Result<(), Failure> {
    let deadline = Deadline::after(START_TIMEOUT);
    while !answers(resource)? {
        if deadline.is_over() {
            let limit = START_TIMEOUT.as_secs();
            let text = format!(
                "Timed out after {limit} s waiting for the engine of resource '{resource}' to start; \
                 see the system log."
            );
            return Err(Failure::new(EXIT_COMMUNICATION, text));
        }
        // Whoever starts it tells it what to serve.
        let record = EngineRecord::path(&socket_path(resource));
        EngineRecord::set_aside(&record).map_err(|e| {
            Failure::new(EXIT_COMMUNICATION, format!("Cannot rename {}: {e}.", record.display()))
        })?;
        match systemd_unit_file() {
            Some(unit_file) => start_unit(resource, &unit_file)?,
            None => start_process(resource, deadline)?,
        }
        if !answers(resource)? {
            std::thread::sleep(START_RETRY_DELAY);
        }
    }
    Ok(())
}

/// Whether an engine answers for the resource.
fn answers(resource: &str) -> Result<bool, Failure> {
    match connect(resource) {
        Ok(_) => Ok(true),
        Err(ClientError::NotRunning { .. } | ClientError::Closed { .. }) => Ok(false),
        Err(e) => Err(Failure::new(EXIT_COMMUNICATION, format!("{e}."))),
    }
}

/// The unit template, if systemd runs this machine and the template is installed.
fn systemd_unit_file() -> Option<PathBuf> {
    if !Path::new("/run/systemd/system").is_dir() || std::env::var_os("PALISADED").is_some() {
        return None;
    }
    find_unit("palisaded@.service")
}

/// The file of a unit. Asking systemd would cost a process.
pub fn find_unit(name: &str) -> Option<PathBuf> {
    let prefixes = ["/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib"];
    prefixes
        .iter()
        .map(|prefix| Path::new(prefix).join("systemd/system").join(name))
        .find(|path| path.is_file())
}

fn start_unit(resource: &str, unit_file: &Path) -> Result<(), Failure> {
    let unit = format!("palisaded@{}.service", systemd_escape(resource));
    // systemd counts starts, successful ones too, and refuses the sixth within a short time. That limit is for engines that
    // crash again and again, not for an administrator. A unit that is not loaded cannot be reset, and need not be.
    if std::env::var_os(KEEPS_START_LIMIT).is_none() {
        let _ = Process::new("systemctl")
            .args(["reset-failed", &unit])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
    }
    let status = Process::new("systemctl").args(["start", &unit]).stdin(Stdio::null()).status();
    match status {
        Ok(s) if s.success() => Ok(()),
        Ok(s) => Err(Failure::new(
            EXIT_COMMUNICATION,
            format!("'systemctl start {unit}' failed ({s}); see 'journalctl -u {unit}'."),
        )),
        Err(e) => Err(Failure::new(
            EXIT_COMMUNICATION,
            format!("Cannot run systemctl to start {unit} (unit file {}): {e}.", unit_file.display()),
        )),
    }
}

/// Escapes a resource name for the instance of a unit, as systemd-escape does.
pub fn systemd_escape(name: &str) -> String {
    name.bytes()
        .enumerate()
        .map(|(i, b)| match b {
            b'/' => "-".to_owned(),
            b'.' if i > 0 => ".".to_owned(),
            b if b.is_ascii_alphanumeric() || b == b'_' || b == b':' => char::from(b).to_string(),
            b => format!("\\x{b:02x}"),
        })
        .collect()
}

fn spawn_detached(program: &Path, resource: &str) -> std::io::Result<Child> {
    let mut process = Process::new(program);
    process.arg(resource).current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let machine = namespace::machine_namespace();
    // SAFETY: setns and setsid are async-signal-safe and touch no memory of this process.
    unsafe {
        process.pre_exec(move || {
            if let Some(namespace) = &machine {
                nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNS)?;
            }
            nix::unistd::setsid().map(|_| ()).map_err(std::io::Error::from)
        });
    }
    process.spawn()
}

/// Starts an engine, and waits until it listens or has found that another one still has the resource.
fn start_process(resource: &str, deadline: Deadline) -> Result<(), Failure> {
    let failure = |text| Err(Failure::new(EXIT_COMMUNICATION, text));
    let Ok(program) = ENGINE.find() else {
        let text = "Cannot find 'palisaded' next to this executable or in PATH; install it or set PALISADED.";
        return failure(text.to_owned());
    };
    let shown = program.display();
    let mut child = match spawn_detached(&program, resource) {
        Ok(child) => child,
        Err(e) => return failure(format!("Cannot start {shown} for '{resource}': {e}.")),
    };
    loop {
        // Asked before connecting: an engine that ended because another one was faster is no failure once that one
        // listens.
        let ended = child.try_wait().ok().flatten();
        if answers(resource)? {
            return Ok(());
        }
        match ended {
            Some(status) if status.code() == Some(ENGINE_TAKEN.into()) => return Ok(()),
            Some(status) => {
                return failure(format!(
                    "The engine {shown} of resource '{resource}' exited during startup ({status}); see the system log."
                ));
            }
            None if deadline.is_over() => {
                let _ = child.kill();
                let _ = child.wait();
                return Ok(());
            }
            None => std::thread::sleep(START_POLL),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_names_are_escaped() {
        assert_eq!(systemd_escape("r0"), "r0");
        assert_eq!(systemd_escape("my-res.1"), "my\\x2dres.1");
        assert_eq!(systemd_escape(".a"), "\\x2ea");
    }
}
