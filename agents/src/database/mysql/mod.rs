//! `ocf:palisade:mysql`: a MariaDB or MySQL server without replication of its own.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::child::Command;
use rustix::process::Signal;

use super::Server;
use super::launch::{Account, Launch};
use super::liveness::{Connection, Liveness};
use crate::agent::{Agent, Call, Result, fail, installed};
use crate::description::Description;
use crate::process::{self, Process};

mod parameters;

use parameters::{
    BINARY, CLIENT, CONFIG, DATA, GROUP, LOG, OPTIONS, PID, SOCKET, TEST_PASSWORD, TEST_TABLE, TEST_USER,
    USER,
};

/// Scripts that restart a server when it is killed.
const SUPERVISORS: [&str; 3] = ["mysqld_safe", "mariadbd-safe", "safe_mysqld"];

const LOGIN_TIMEOUT: Duration = Duration::from_millis(500);

pub struct Mysql(Server);

impl Agent for Mysql {
    const DESCRIPTION: Description<'static> = parameters::DESCRIPTION;
    const UNSUPPORTED: &'static str = parameters::UNSUPPORTED;

    fn new(call: &Call) -> Result<Self> {
        Ok(Self(Server {
            title: "the database",
            names: ["mariadbd", "mysqld"],
            data: call.real_path(&DATA)?,
        }))
    }

    fn validate(&self, call: &Call) -> Result {
        call.words(&OPTIONS)?;
        for path in [&CONFIG, &LOG, &PID, &SOCKET] {
            call.optional_path(path)?;
        }
        program(call)?;
        if call.get(&TEST_TABLE).is_some() {
            client(call)?;
        }
        Account::find(call.text(&USER)?, call.get(&GROUP)).map(drop)
    }

    fn start(&self, call: &Call) -> Result {
        let (server, account) = (&self.0, Account::find(call.text(&USER)?, call.get(&GROUP))?);
        let (socket, pid, log) = (call.path(&SOCKET)?, call.path(&PID)?, call.optional_path(&LOG)?);
        // The server would fill an empty mount point with new files.
        if !server.data.join("mysql").is_dir() {
            fail!(
                Installed,
                "{} is not a MariaDB or MySQL data directory; is it mounted?",
                server.data.display()
            );
        }
        let running = server.main(call);
        if running.is_none() {
            if Connection::unix(&socket).is_ok() {
                fail!(
                    Generic,
                    "another server listens on {}; stop it, or set socket and pid",
                    socket.display()
                );
            }
            for directory in [&socket, &pid].into_iter().chain(&log).filter_map(|path| path.parent()) {
                account.create_directory(call, directory)?;
            }
            server.remove_if_stale(&pid)?;
            server.remove_if_stale(&socket.with_added_extension("lock"))?;
        }
        let mut command = account.command(&program(call)?)?;
        // --defaults-file has to be the first.
        for (option, parameter) in [
            ("defaults-file", &CONFIG),
            ("datadir", &DATA),
            ("socket", &SOCKET),
            ("pid-file", &PID),
            ("log-error", &LOG),
        ] {
            command.args(call.get(parameter).map(|value| format!("--{option}={value}")));
        }
        command.args(call.words(&OPTIONS)?);
        let (logs, watched) = (|| Vec::from_iter(log.clone()), socket.parent().unwrap_or(&socket));
        let launch = Launch { account: &account, command, output: None, logs: &logs, watched };
        server.start(call, running, launch, |_| {
            // The server listens early, and sends its greeting when it is ready.
            let Ok(connection) = Connection::unix(&socket) else { return false };
            connection.receive(call.deadline.left()).map(|greeting| hang_up(&connection, &greeting)).is_ok()
        })
    }

    fn stop(&self, call: &Call) -> Result {
        process::kill(&self.supervisors(call), call.deadline)?;
        self.0.stop(call, &[(Signal::TERM, call.deadline.left())])
    }

    fn monitor(&self, call: &Call) -> Result<bool> {
        let Some(main) = self.0.main(call) else { return Ok(false) };
        let socket = call.path(&SOCKET)?;
        match self.0.liveness(call, &main, || Connection::unix(&socket))? {
            Liveness::Answers(connection, greeting) => {
                let _ = hang_up(&connection, &greeting);
                read_test_table(call).map(|()| true)
            }
            Liveness::Busy => Ok(true),
            Liveness::Exited => Ok(false),
        }
    }
}

impl Mysql {
    fn supervisors(&self, call: &Call) -> Vec<Process> {
        let parent = self.0.main(call).and_then(|main| main.parent());
        let namespace = |pid| process::directory(pid).join("ns/mnt").read_link().ok();
        let is_data = |argument: &String| {
            argument.strip_prefix("--datadir=").map(Path::new) == call.get(&DATA).map(Path::new)
        };
        // Between two servers, only its arguments identify it.
        let is_ours = |pid| {
            Some(pid) == parent
                || (process::arguments(pid).iter().any(is_data)
                    && namespace(pid) == namespace(std::process::id()))
        };
        process::find(|pid| SUPERVISORS.contains(&&*process::name(pid)) && is_ours(pid))
    }
}

fn program(call: &Call) -> Result<PathBuf> {
    let usual = ["mariadbd", "mysqld", "/usr/libexec/mariadbd", "/usr/libexec/mysqld"];
    installed(
        call.get(&BINARY)
            .or_else(|| usual.into_iter().find(|name| installed(name).is_ok()))
            .unwrap_or(usual[0]),
    )
}

fn client(call: &Call) -> Result<PathBuf> {
    call.get(&CLIENT).map_or_else(|| installed("mariadb").or_else(|_| installed("mysql")), installed)
}

/// Logs in as root by the socket's credentials, and out again. The result does not matter, but the server logs a warning about
/// each client that leaves without trying.
fn hang_up(connection: &Connection, greeting: &[u8]) -> io::Result<()> {
    const PROTOCOL_VERSION: u8 = 10;
    /// `CLIENT_LONG_PASSWORD`, `CLIENT_PROTOCOL_41`, `CLIENT_SECURE_CONNECTION` and `CLIENT_PLUGIN_AUTH`.
    const CAPABILITIES: u32 = 0x1 | 0x200 | 0x8000 | 0x8_0000;
    const PACKET_BYTES_MAX: u32 = 1 << 16;
    const UTF8: u8 = 33;
    const AUTH_SWITCH: u8 = 0xfe;
    const COM_QUIT: u8 = 1;
    let send =
        |sequence: u8, body: &[u8]| connection.send(&[&[body.len() as u8, 0, 0, sequence], body].concat());
    // Anything else is a refusal, such as "Too many connections".
    if greeting.get(4) != Some(&PROTOCOL_VERSION) {
        return Ok(());
    }
    let login = b"root\0\0mysql_native_password\0";
    send(
        1,
        &[&CAPABILITIES.to_le_bytes()[..], &PACKET_BYTES_MAX.to_le_bytes(), &[UTF8], &[0; 23], login]
            .concat(),
    )?;
    if let [_, _, _, sequence, AUTH_SWITCH, ..] = connection.receive(LOGIN_TIMEOUT)?[..] {
        send(sequence.wrapping_add(1), &[])?;
        connection.receive(LOGIN_TIMEOUT)?;
    }
    send(0, &[COM_QUIT])
}

/// Fails only if the server runs the query and reports an error.
fn read_test_table(call: &Call) -> Result {
    let Some(table) = call.get(&TEST_TABLE) else { return Ok(()) };
    let quoted: Vec<String> = table.split('.').map(|name| format!("`{}`", name.replace('`', "``"))).collect();
    let args = [
        "--no-defaults".to_owned(),
        format!("--socket={}", call.text(&SOCKET)?),
        format!("--user={}", call.text(&TEST_USER)?),
        format!("--execute=SELECT 1 FROM {} LIMIT 1", quoted.join(".")),
    ];
    let password = call.get(&TEST_PASSWORD).map(|password| ("MYSQL_PWD", password));
    match Command::new(client(call)?, args).clean_env().envs(password).run(call.deadline.left() / 2) {
        Ok(output) if output.success() => {}
        // An error of the connection or the login has no line number.
        Ok(output) => match output.stderr.split_once(" at line 1: ") {
            Some((_, error)) => fail!(Generic, "cannot read {table}: {}", error.trim_end()),
            None => tracing::warn!("cannot read {table}: {}", output.reason()),
        },
        Err(error) => tracing::warn!("cannot read {table}: {error}"),
    }
    Ok(())
}
