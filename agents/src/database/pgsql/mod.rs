//! `ocf:palisade:pgsql`: a PostgreSQL server without replication of its own.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::child::Command;
use palisade_os::{file, program};
use rustix::process::Signal;

use super::Server;
use super::launch::{Account, Launch};
use super::liveness::{Connection, Liveness};
use crate::agent::{Agent, Call, Result, fail, installed};
use crate::description::Description;
use crate::process::{self, Process};

mod parameters;

use parameters::{
    CONFIG, DATA, DATABASE, HOST, LIBRARIES, LOG, MONITOR_PASSWORD, MONITOR_SQL, MONITOR_USER, OPTIONS,
    PGCTL, PORT, PSQL, SOCKET_DIRECTORY, STOP_ESCALATE, USER,
};

/// In the data directory. A copy is kept as state, so that a monitor does not wait for the disk.
const PID_FILE: &str = "postmaster.pid";

/// An SSLRequest. The server has to fork to answer it, but needs no login, connection slot or disk.
const PING: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Time for an immediate shutdown, which writes nothing.
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Postgres(Server);

/// Where the server listens. The host is an address, or the directory of a socket.
struct Endpoint {
    host: String,
    port: u16,
}

impl Endpoint {
    /// Reads a PID file. Returns `None` unless it is that of `pid`, and the server has finished its recovery.
    fn parse(text: &str, pid: u32) -> Option<Self> {
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        let [owner, _, _, port, directory, address, _, "ready" | "standby", ..] = lines[..] else {
            return None;
        };
        let host = match (directory, address) {
            ("", "*" | "0.0.0.0") => "127.0.0.1",
            ("", "::") => "::1",
            ("", address) => address,
            (directory, _) => directory,
        };
        (owner.parse() == Ok(pid)).then_some(Self { host: host.to_owned(), port: port.parse().ok()? })
    }

    fn ping(&self) -> io::Result<Connection> {
        let connection = if self.host.starts_with(['/', '@']) {
            Connection::unix(format!("{}/.s.PGSQL.{}", self.host, self.port).as_ref())?
        } else {
            Connection::tcp(&self.host, self.port)?
        };
        // A server that cannot fork sends its refusal and closes the connection without reading.
        let _ = connection.send(&PING);
        Ok(connection)
    }
}

impl Agent for Postgres {
    const DESCRIPTION: Description<'static> = parameters::DESCRIPTION;
    const UNSUPPORTED: &'static str = parameters::UNSUPPORTED;

    fn new(call: &Call) -> Result<Self> {
        Ok(Self(Server {
            title: "PostgreSQL",
            names: ["postgres", "postmaster"],
            data: call.real_path(&DATA)?,
        }))
    }

    fn validate(&self, call: &Call) -> Result {
        call.words(&OPTIONS)?;
        for path in [&CONFIG, &LOG, &SOCKET_DIRECTORY] {
            call.optional_path(path)?;
        }
        // The default depends on the data, which may not be mounted.
        if call.get(&PGCTL).is_some() {
            self.program(call)?;
        }
        if query(call).is_some() {
            installed(call.text(&PSQL)?)?;
        }
        Account::find(call.text(&USER)?, None).map(drop)
    }

    fn start(&self, call: &Call) -> Result {
        let (server, account) = (&self.0, Account::find(call.text(&USER)?, None)?);
        if !server.data.join("PG_VERSION").exists() {
            fail!(Installed, "{} is not a PostgreSQL data directory; is it mounted?", server.data.display());
        }
        account.check_owns(&server.data)?;
        let mut command = account.command(&self.program(call)?)?;
        command.arg("-D").arg(&server.data).env("PGDATA", &server.data);
        command
            .args(call.get(&CONFIG).map(|path| format!("--config-file={path}")))
            .args(call.words(&OPTIONS)?);
        // The configuration overrides -D. A server on other data would not be recognised, and so would never be stopped.
        command.arg(format!("--data-directory={}", server.data.display()));
        command.envs(call.get(&PORT).map(|port| ("PGPORT", port)));
        command.envs(call.get(&LIBRARIES).map(|path| ("LD_LIBRARY_PATH", path)));
        let running = server.main(call);
        if running.is_none() {
            self.prepare(call, &account)?;
        }
        let output = call.optional_path(&LOG)?;
        // The directory is the default of the logging collector.
        let logs = || output.iter().cloned().chain(process::entries(&server.data.join("log"))).collect();
        let launch =
            Launch { account: &account, command, output: output.clone(), logs: &logs, watched: &server.data };
        server.start(call, running, launch, |main| self.endpoint(call, main).is_some())
    }

    fn stop(&self, call: &Call) -> Result {
        let fast = Duration::from_secs(call.number(&STOP_ESCALATE).into());
        self.0.stop(call, &[(Signal::INT, fast), (Signal::QUIT, IMMEDIATE_TIMEOUT)])
    }

    fn monitor(&self, call: &Call) -> Result<bool> {
        let Some(main) = self.0.main(call) else {
            if let Some(worker) = self.0.processes().first() {
                fail!(Generic, "PostgreSQL has exited, but {worker} is left");
            }
            return Ok(false);
        };
        let ping = || {
            self.endpoint(call, &main).ok_or_else(|| io::Error::other("it is starting or stopping"))?.ping()
        };
        match self.0.liveness(call, &main, ping)? {
            Liveness::Answers(..) => self.run_query(call, &main).map(|()| true),
            Liveness::Busy => Ok(true),
            Liveness::Exited => Ok(false),
        }
    }
}

impl Postgres {
    /// The server is run directly, because `pg_ctl` checks on it only ten times a second.
    fn program(&self, call: &Call) -> Result<PathBuf> {
        if let Some(pgctl) = call.get(&PGCTL) {
            return installed(installed(pgctl)?.canonicalize()?.with_file_name("postgres"));
        }
        let version = file::read_text(&self.0.data.join("PG_VERSION"), 16)
            .and_then(|text| text.trim().parse::<u32>().ok());
        let mut packaged = version
            .into_iter()
            .flat_map(|major| [format!("/usr/lib/postgresql/{major}"), format!("/usr/pgsql-{major}")]);
        packaged
            .find_map(|prefix| program::find(format!("{prefix}/bin/postgres")).ok())
            .map_or_else(|| installed("postgres"), Ok)
    }

    /// Removes what a crash has left, here or on another node.
    fn prepare(&self, call: &Call, account: &Account) -> Result {
        self.0.kill_all(call)?;
        // No process uses the data now, which is all that this file guards against.
        let path = self.0.data.join(PID_FILE);
        if file::exists(&path) {
            std::fs::remove_file(&path).map_err(file::failed("remove", &path))?;
        }
        if let Some(directory) = call.optional_path(&SOCKET_DIRECTORY)? {
            account.create_directory(call, &directory)?;
            let is_lock = |path: &PathBuf| {
                path.file_name()
                    .and_then(|name| name.to_str())
                    .is_some_and(|name| name.starts_with(".s.PGSQL.") && name.ends_with(".lock"))
            };
            process::entries(&directory)
                .filter(is_lock)
                .try_for_each(|lock| self.0.remove_if_stale(&lock))?;
        }
        Ok(())
    }

    /// Where the server listens, once it is ready.
    fn endpoint(&self, call: &Call, main: &Process) -> Option<Endpoint> {
        let identity = main.identity();
        let text = call
            .state
            .get_for(PID_FILE, &identity)
            .or_else(|| file::read_text(&self.0.data.join(PID_FILE), 8192))?;
        let found = Endpoint::parse(&text, main.pid)?;
        call.state.cache_for(PID_FILE, &identity, &text);
        Some(Endpoint { host: call.get(&HOST).map_or(found.host, str::to_owned), ..found })
    }

    /// Fails only if the server runs the administrator's query and reports an error.
    fn run_query(&self, call: &Call, main: &Process) -> Result {
        /// The exit code of psql for an error in a script.
        const SQL_ERROR: i32 = 3;
        let Some((sql, endpoint)) = query(call).and_then(|sql| Some((sql, self.endpoint(call, main)?)))
        else {
            return Ok(());
        };
        let mut args = Account::find(call.text(&USER)?, None)?.setpriv(&installed(call.text(&PSQL)?)?);
        args.extend(["--no-psqlrc", "--no-password", "--set=ON_ERROR_STOP=1"].map(Into::into));
        let given = [
            ("PGUSER", &MONITOR_USER),
            ("PGPASSWORD", &MONITOR_PASSWORD),
            ("PGDATABASE", &DATABASE),
            ("LD_LIBRARY_PATH", &LIBRARIES),
        ];
        let mut psql = Command::new("setpriv", args)
            .clean_env()
            .envs([("PGHOST", endpoint.host), ("PGPORT", endpoint.port.to_string())])
            .envs(given.into_iter().filter_map(|(name, parameter)| Some((name, call.get(parameter)?))))
            .current_dir(Path::new("/"))
            .stdin(std::process::Stdio::piped())
            .start()?;
        psql.input(sql);
        match psql.finish(call.deadline.left() / 2) {
            Ok(output) if output.success() => {}
            Ok(output) if output.code == SQL_ERROR => {
                fail!(Generic, "monitor_sql failed: {}", output.reason())
            }
            Ok(output) => tracing::warn!("cannot run monitor_sql: {}", output.reason()),
            Err(error) => tracing::warn!("cannot run monitor_sql: {error}"),
        }
        Ok(())
    }
}

fn query(call: &Call) -> Option<&str> {
    call.get(&MONITOR_SQL).or_else(|| call.get(&MONITOR_USER).map(|_| "select 1"))
}
