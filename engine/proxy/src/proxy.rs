//! All connections of the process, and what commands do to them. A command that fails has changed nothing.

use crate::command::{Command, HELP};
use crate::config;
use crate::connection::{Addresses, Connection, Listeners};
use crate::link::{self, Buffers};
use crate::settings::Settings;
use crate::show;
use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_os::human::size;
use palisade_os::log::service::Log;
use socket2::SockRef;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{Mutex, Notify};

/// Most connections, so that commands and tables have a bound.
const CONNECTIONS_MAX: usize = 4096;
const BACKLOG: u32 = 64;
const LOG_LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// The state of the process: its connections, by name.
pub struct Proxy {
    connections: Mutex<Connections>,
    config: Option<PathBuf>,
    log: Log,
    /// Somebody wants the process to end.
    pub end: Notify,
}

/// The connections, by name.
type Connections = BTreeMap<String, Arc<Connection>>;

/// A listening socket, and a warning about its address.
type BoundListener = (Arc<TcpListener>, Option<String>);

impl Proxy {
    /// Without connections. `config` is another file than [`config::FILE`].
    pub fn new(config: Option<PathBuf>, log: Log) -> Self {
        Self { connections: Mutex::default(), config, log, end: Notify::new() }
    }

    /// Executes a command and returns its output.
    ///
    /// # Errors
    /// Why nothing was done.
    pub async fn execute(&self, command: Command) -> Result<String> {
        let mut connections = self.connections.lock().await;
        let known = |name: &str| {
            let unknown = || format!("unknown connection '{name}'; run 'show' to list connections");
            connections.get(name).cloned().with_context(unknown)
        };
        match command {
            Command::Add { name, addresses, options } => {
                self.add(&mut connections, name, addresses, options).await
            }
            Command::Delete(name) => {
                if let Some(connection) = connections.remove(&name) {
                    connection.end().await;
                    tracing::info!("{name}: deleted");
                }
                Ok(String::new())
            }
            Command::Set { name, option, value } => {
                change(&connections, &*known(&name)?, |settings| settings.set(&option, &value))
            }
            Command::Plugin { name, index, text } => {
                change(&connections, &*known(&name)?, |settings| settings.set_plugin(index, text.as_deref()))
            }
            Command::LogLevel(level) => {
                ensure!(
                    LOG_LEVELS.contains(&level.as_str()),
                    "invalid log level '{level}'; expected one of: {}",
                    LOG_LEVELS.join(", ")
                );
                self.log.set_level(level.parse()?);
                Ok(String::new())
            }
            Command::Settings(name) => known(&name).map(|connection| connection.settings().section()),
            Command::Show(table) => Ok(show::table(table, connections.values().map(Arc::as_ref))),
            Command::Statistics => Ok(show::statistics(&connections.values().map(Arc::as_ref))),
            Command::Help => Ok(HELP.to_owned()),
            // Whoever has passed on the answer ends the process.
            Command::Shutdown => Ok(String::new()),
        }
    }

    /// Closes all connections.
    pub async fn close(&self) {
        for connection in std::mem::take(&mut *self.connections.lock().await).into_values() {
            connection.end().await;
        }
    }

    async fn add(
        &self,
        connections: &mut Connections,
        name: String,
        addresses: Addresses,
        options: Vec<(String, String)>,
    ) -> Result<String> {
        let old = connections.get(&name).cloned();
        if old.is_none() && connections.len() >= CONNECTIONS_MAX {
            bail!("{name}: too many connections (the limit is {CONNECTIONS_MAX})");
        }
        if addresses.peer.is_ipv4() != addresses.outside.is_ipv4()
            || addresses.drbd.is_ipv4() != addresses.inside.is_ipv4()
        {
            bail!("{name}: both ends of a connection must use the same address family (IPv4 or IPv6)");
        }
        if addresses.inside == addresses.outside {
            bail!("{name}: cannot use {} as both the inside and the outside address", addresses.inside);
        }
        // Plugins are set behind this command, and those that are there would otherwise be lost in between.
        let mut settings = old.as_ref().map_or_default(|old| old.settings());
        let mut notes = String::new();
        for (option, value) in options {
            notes += &with_end(settings.set(&option, &value).with_context(|| name.clone())?);
        }
        enough_memory(connections, &name, &settings)?;
        let host = config::host(self.config.as_deref(), addresses.peer.ip()).with_context(|| name.clone())?;
        if let Some(old) = old.as_ref().filter(|old| old.addresses == addresses && old.host == host) {
            old.follow(settings);
            return Ok(notes);
        }
        let listener = |address, whom, buffers| {
            let kept = old.as_ref().and_then(|old| old.listener(address));
            let opened = kept.map_or_else(|| open(address, buffers), |kept| Ok((kept, None)));
            opened.map_err(|e| anyhow!("{name}: {}", refusal(connections, address, whom, &e)))
        };
        let (inside, first) = listener(addresses.inside, "DRBD", link::FOR_DRBD)?;
        let (outside, second) = listener(addresses.outside, "the peer proxy", settings.buffers())?;
        notes = [first, second].into_iter().map(with_end).fold(notes, |all, note| all + &note);
        if let Some(old) = old {
            old.end().await;
        }
        tracing::info!(
            "{name}: forwarding from DRBD at {} via {} to the peer proxy at {}",
            addresses.drbd,
            addresses.outside,
            addresses.peer
        );
        let listeners = Listeners { inside, outside };
        let connection = Connection::begin(name.clone(), addresses, settings, listeners, host);
        connections.insert(name, connection);
        Ok(notes)
    }
}

/// Changes the settings of a connection. `edit` returns a note for the user.
fn change(
    connections: &Connections,
    connection: &Connection,
    edit: impl FnOnce(&mut Settings) -> Result<Option<String>>,
) -> Result<String> {
    let mut settings = connection.settings();
    let note = edit(&mut settings).with_context(|| connection.name.clone())?;
    if settings.memlimit() > connection.settings().memlimit() {
        enough_memory(connections, &connection.name, &settings)?;
    }
    connection.follow(settings);
    Ok(with_end(note))
}

fn with_end(note: Option<String>) -> String {
    note.map_or_else(String::new, |note| note + "\n")
}

/// Listens. An address that the host does not have yet will do, as it may come late at boot.
fn open(address: SocketAddr, buffers: Buffers) -> io::Result<BoundListener> {
    let bound = |anywhere: bool| -> io::Result<Arc<TcpListener>> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        link::set_buffers(&SockRef::from(&socket), buffers);
        if anywhere {
            let socket = SockRef::from(&socket);
            if address.is_ipv4() { socket.set_freebind_v4(true) } else { socket.set_freebind_v6(true) }?;
        }
        socket.bind(address)?;
        socket.listen(BACKLOG).map(Arc::new)
    };
    match bound(false) {
        Err(e) if e.kind() == ErrorKind::AddrNotAvailable => {
            let note = format!("address {} is not configured on this host yet", address.ip());
            bound(true).map(|listener| (listener, Some(note)))
        }
        result => result.map(|listener| (listener, None)),
    }
}

fn refusal(connections: &Connections, at: SocketAddr, whom: &str, error: &io::Error) -> String {
    let owner = connections.values().find(|other| other.listener(at).is_some());
    let why = match (owner, error.kind()) {
        (Some(owner), _) => format!("already used by connection '{}'", owner.name),
        (None, ErrorKind::AddrInUse) => "in use by another process; find it with 'ss -tlnp'".to_owned(),
        _ => error.to_string(),
    };
    format!("cannot listen on {at} for {whom}: {why}")
}

/// Whether the machine has the memory if all connections use theirs.
fn enough_memory(connections: &Connections, name: &str, settings: &Settings) -> Result<()> {
    let others =
        connections.values().filter(|other| other.name != name).map(|other| other.settings().memlimit());
    let own = settings.memlimit();
    let all = others.fold(own, u64::saturating_add);
    let there = nix::sys::sysinfo::sysinfo().context("cannot determine the total memory")?.ram_total();
    if all <= there {
        return Ok(());
    }
    Err(anyhow!(
        "{name}: memlimit {} is too large: all connections together could use {}, but this machine has only \
         {} of memory",
        size(own),
        size(all),
        size(there)
    ))
}
