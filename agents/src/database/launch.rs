//! Starts a server as its user, and waits until it is ready.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use nix::unistd::{Group, User, setfsgid, setfsuid};
use palisade_os::file;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{Server, output};
use crate::agent::{Call, Result, fail, installed};
use crate::last_words;
use crate::process::{Process, readable};

/// State: the end of the server's output.
const OUTPUT: &str = "output";
/// State, with a suffix for each directory: a start has created it.
const CREATED: &str = "created";

/// Not every step has an event: a socket is created a moment before it listens.
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Time for the last output of a server that has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

const OPEN_FILES: u64 = 32768;

/// The user and group of a server.
pub struct Account(User);

impl Account {
    pub fn find(user: &str, group: Option<&str>) -> Result<Self> {
        let Some(mut found) = User::from_name(user)? else { fail!(Installed, "user {user} does not exist") };
        if let Some(name) = group {
            let Some(group) = Group::from_name(name)? else {
                fail!(Installed, "group {name} does not exist")
            };
            found.gid = group.gid;
        }
        Ok(Self(found))
    }

    /// User IDs that differ between the nodes would otherwise show only as a denied access.
    pub fn check_owns(&self, data: &Path) -> Result {
        let (User { name, uid, .. }, owner) =
            (&self.0, std::os::unix::fs::MetadataExt::uid(&data.metadata()?));
        if owner != uid.as_raw() {
            fail!(Generic, "user {name} has the ID {uid} here, but {owner} owns the data; see usermod(8)");
        }
        Ok(())
    }

    /// The arguments with which `setpriv` runs a program as this user. Unlike `su`, it needs no shell and no PAM session.
    pub fn setpriv(&self, program: &Path) -> Vec<OsString> {
        let (user, group) = (format!("--reuid={}", self.0.uid), format!("--regid={}", self.0.gid));
        vec![user.into(), group.into(), "--init-groups".into(), program.into()]
    }

    /// A server in a session of its own. It does not get the agent's environment, which may contain a password.
    pub fn command(&self, program: &Path) -> Result<Command> {
        let mut command = Command::new(installed("setsid")?);
        command.arg(installed("setpriv")?).args(self.setpriv(program)).current_dir("/").stdin(Stdio::null());
        command.env_clear().env("HOME", &self.0.dir).env("USER", &self.0.name).env("LOGNAME", &self.0.name);
        command.envs(
            ["PATH", "LANG", "TZ"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))),
        );
        Ok(command)
    }

    /// Creates a directory for this user. One that exists stays as it is, unless an earlier start has created it: the
    /// administrator may have corrected the user's ID since.
    pub fn create_directory(&self, call: &Call, path: &Path) -> Result {
        let identity = || {
            let found = path.symlink_metadata().ok().filter(fs::Metadata::is_dir)?;
            Some(format!("{CREATED}-{}-{}-{}", found.dev(), found.ino(), found.uid()))
        };
        if !file::exists(path) {
            fs::create_dir_all(path)
                .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o755)))
                .map_err(file::failed("create", path))?;
        } else if identity().and_then(|name| call.state.get(&name)).is_none() {
            return Ok(());
        }
        lchown(path, Some(self.0.uid.as_raw()), Some(self.0.gid.as_raw()))
            .map_err(file::failed("change the owner of", path))?;
        identity().iter().for_each(|name| call.state.cache(name, "yes"));
        Ok(())
    }

    /// Opens a file with this user's rights, since the user could have put a symbolic link there.
    fn open(&self, path: &Path, options: &fs::OpenOptions) -> io::Result<File> {
        let (group, user) = (setfsgid(self.0.gid), setfsuid(self.0.uid));
        let file = options.open(path);
        setfsuid(user);
        setfsgid(group);
        file
    }

    /// The end of a log, but nothing before `offset`.
    fn read_log(&self, path: &Path, offset: u64) -> io::Result<String> {
        let (mut file, mut bytes) = (self.open(path, File::options().read(true))?, Vec::new());
        file.seek(SeekFrom::Start(offset.max(file.metadata()?.len().saturating_sub(output::BYTES_MAX))))?;
        file.take(output::BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// How to start a server.
pub struct Launch<'a> {
    pub account: &'a Account,
    pub command: Command,
    /// The file for its output, instead of the agent's log.
    pub output: Option<PathBuf>,
    /// Lists the files that it may log to.
    pub logs: &'a dyn Fn() -> Vec<PathBuf>,
    /// A directory in which something changes when it becomes ready.
    pub watched: &'a Path,
}

impl Server {
    /// Starts the server unless it is `running`, and waits until it is ready.
    pub(super) fn start(
        &self,
        call: &Call,
        running: Option<Process>,
        launch: Launch<'_>,
        is_ready: impl Fn(&Process) -> bool,
    ) -> Result {
        let Launch { account, command, output, logs, watched } = launch;
        let sizes: Vec<(u64, PathBuf)> =
            logs().into_iter().filter_map(|log| Some((log.metadata().ok()?.len(), log))).collect();
        let process = running.map_or_else(|| spawn(call, account, command, output.as_deref()), Ok)?;
        if await_ready(call, &process, watched, is_ready) {
            return Ok(());
        }
        let what = if process.has_exited() { "failed to start" } else { "was not ready in time" };
        if let Some(helper) = call.state.helper(output::HELPER).filter(|_| process.has_exited()) {
            helper.wait(DRAIN_TIMEOUT);
        }
        let mut text = call.state.get(OUTPUT).unwrap_or_default();
        for log in logs() {
            let offset = sizes.iter().find(|(_, path)| *path == log).map_or(0, |(size, _)| *size);
            text += &account.read_log(&log, offset).unwrap_or_default();
        }
        if text.contains(r#"log destination "syslog""#) {
            text += &last_words::journal(&["--since=-5min", &format!("SYSLOG_PID={}", process.pid)])
                .unwrap_or_default();
        }
        Err(last_words::failure(&format!("{} {what}", self.title), &text))
    }
}

fn spawn(call: &Call, account: &Account, mut command: Command, log: Option<&Path>) -> Result<Process> {
    call.state.set(OUTPUT, "")?;
    let sink: OwnedFd = if let Some(path) = log.filter(|path| *path != Path::new("/dev/null")) {
        account
            .open(path, File::options().append(true).create(true).mode(file::PRIVATE))
            .map_err(file::failed("open", path))?
            .into()
    } else {
        let (reader, writer) = io::pipe()?;
        let mode = if log.is_some() { "discard" } else { "log" };
        call.state.spawn(output::HELPER, &[&call.state.path(OUTPUT), mode.as_ref()], reader.into())?;
        writer.into()
    };
    // Pacemaker enables core dumps. That of a server would delay its stop, and could fill its volume.
    setrlimit(Resource::Core, Rlimit { current: Some(0), ..getrlimit(Resource::Core) })
        .context("cannot disable core dumps")?;
    // MariaDB sizes its caches and connections by this limit, which its own unit raises too.
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit { current: files.current.max(files.maximum.min(Some(OPEN_FILES))), ..files },
    );
    let child = command.stdout(sink.try_clone()?).stderr(sink).spawn().context("cannot start the server")?;
    Ok(Process::of(&child)?)
}

fn await_ready(call: &Call, process: &Process, watched: &Path, is_ready: impl Fn(&Process) -> bool) -> bool {
    // If the node has run out of watches, the interval alone does the job.
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK).ok().filter(|inotify| {
        inotify.add_watch(watched, AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MODIFY).is_ok()
    });
    let events: Vec<_> = inotify.iter().map(AsFd::as_fd).chain([process.as_fd()]).collect();
    while !is_ready(process) {
        if process.has_exited() || call.deadline.is_over() {
            return false;
        }
        readable(&events, RECHECK_INTERVAL);
        if let Some(inotify) = &inotify {
            let _ = inotify.read_events();
        }
    }
    // The last close of an inotify descriptor waits some 20 ms for the kernel, so it is left to a process that outlives this one.
    if let Some(inotify) = inotify {
        let _ = Command::new("sleep")
            .arg("1")
            .current_dir("/")
            .stdin(OwnedFd::from(inotify))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
    }
    true
}
