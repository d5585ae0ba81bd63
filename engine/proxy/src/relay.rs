//! All connections of the process, and what commands do to them. A command that fails has changed nothing.

use crate::command::{Command, HELP};
use crate::config;
use crate::connection::{Connection, Doors, Places};
use crate::line::{self, Buffers};
use crate::log::Level;
use crate::settings::Settings;
use crate::show;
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

/// See the module.
pub struct Relay {
    connections: Mutex<BTreeMap<String, Arc<Connection>>>,
    config: Option<PathBuf>,
    log: Level,
    /// Somebody wants the process to end.
    pub end: Notify,
}

/// A socket to listen with, and what has to be said about it.
type Door = (Arc<TcpListener>, Option<String>);

impl Relay {
    /// Without connections. `config` is another file than [`config::FILE`].
    pub fn new(config: Option<PathBuf>, log: Level) -> Self {
        Self { connections: Mutex::default(), config, log, end: Notify::new() }
    }

    /// Does what a command asks, and gives what it prints.
    ///
    /// # Errors
    /// Why nothing was done.
    pub async fn obey(&self, command: Command) -> Result<String, String> {
        let mut connections = self.connections.lock().await;
        let known = |name: &str| {
            connections
                .get(name)
                .cloned()
                .ok_or_else(|| format!("there is no connection '{name}'; 'show' lists them"))
        };
        match command {
            Command::Add { name, places, options } => self.add(&mut connections, name, places, options).await,
            Command::Delete(name) => {
                if let Some(connection) = connections.remove(&name) {
                    connection.end().await;
                    tracing::info!("{name}: deleted");
                }
                Ok(String::new())
            }
            Command::Set { name, option, value } => {
                let connection = known(&name)?;
                let mut settings = connection.settings();
                let note = settings.set(&option, &value).map_err(|e| format!("{name}: {e}"))?;
                self.follow(&connections, &connection, settings, note)
            }
            Command::Plugin { name, index, text } => {
                let connection = known(&name)?;
                let mut settings = connection.settings();
                let note = settings.set_plugin(index, text.as_deref()).map_err(|e| format!("{name}: {e}"))?;
                self.follow(&connections, &connection, settings, note)
            }
            Command::LogLevel(level) => self.log.set(&level).map(|()| String::new()),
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

    fn follow(
        &self,
        connections: &BTreeMap<String, Arc<Connection>>,
        connection: &Connection,
        settings: Settings,
        note: Option<String>,
    ) -> Result<String, String> {
        if settings.memlimit() > connection.settings().memlimit() {
            enough_memory(connections, &connection.name, &settings)?;
        }
        connection.follow(settings);
        Ok(with_end(note))
    }

    async fn add(
        &self,
        connections: &mut BTreeMap<String, Arc<Connection>>,
        name: String,
        places: Places,
        options: Vec<(String, String)>,
    ) -> Result<String, String> {
        let wrong = |e: String| format!("{name}: {e}");
        let old = connections.get(&name).cloned();
        if old.is_none() && connections.len() >= CONNECTIONS_MAX {
            return Err(wrong(format!("there are {CONNECTIONS_MAX} connections already")));
        }
        if places.peer.is_ipv4() != places.outside.is_ipv4()
            || places.drbd.is_ipv4() != places.inside.is_ipv4()
        {
            return Err(wrong("both ends of a connection have to be of IPv4, or both of IPv6".to_owned()));
        }
        if places.inside == places.outside {
            return Err(wrong(format!("{} cannot be for DRBD and for the other proxy", places.inside)));
        }
        // Plugins are set behind this command, and those that are there would otherwise be lost in between.
        let mut settings = old.as_ref().map(|old| old.settings()).unwrap_or_default();
        let mut notes = String::new();
        for (option, value) in options {
            notes += &with_end(settings.set(&option, &value).map_err(wrong)?);
        }
        enough_memory(connections, &name, &settings)?;
        let host = config::host(self.config.as_deref(), places.peer.ip()).map_err(wrong)?;
        if let Some(old) = old.as_ref().filter(|old| old.places == places && old.host == host) {
            old.follow(settings);
            return Ok(notes);
        }
        let door = |address, whom, buffers| {
            let kept = old.as_ref().and_then(|old| old.door(address));
            let opened = kept.map_or_else(|| open(address, buffers), |kept| Ok((kept, None)));
            opened.map_err(|e| wrong(refusal(connections, address, whom, &e)))
        };
        let (inside, first) = door(places.inside, "DRBD", line::FOR_DRBD)?;
        let (outside, second) = door(places.outside, "the other proxy", settings.buffers())?;
        notes = [first, second].into_iter().map(with_end).fold(notes, |all, note| all + &note);
        if let Some(old) = old {
            old.end().await;
        }
        tracing::info!(
            "{name}: from the DRBD at {} by way of {} to the proxy at {}",
            places.drbd,
            places.outside,
            places.peer
        );
        let doors = Doors { inside, outside };
        let connection = Connection::begin(name.clone(), places, settings, doors, host);
        connections.insert(name, connection);
        Ok(notes)
    }
}

fn with_end(note: Option<String>) -> String {
    note.map_or_else(String::new, |note| note + "\n")
}

/// Listens. An address that the host does not have yet will do, as it may come late at boot.
fn open(address: SocketAddr, buffers: Buffers) -> io::Result<Door> {
    let bound = |anywhere: bool| -> io::Result<Arc<TcpListener>> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        line::set_buffers(&SockRef::from(&socket), buffers);
        if anywhere {
            let socket = SockRef::from(&socket);
            if address.is_ipv4() { socket.set_freebind_v4(true) } else { socket.set_freebind_v6(true) }?;
        }
        socket.bind(address)?;
        socket.listen(BACKLOG).map(Arc::new)
    };
    match bound(false) {
        Err(e) if e.kind() == ErrorKind::AddrNotAvailable => {
            let note = format!("this host does not have the address {} yet", address.ip());
            bound(true).map(|door| (door, Some(note)))
        }
        result => result.map(|door| (door, None)),
    }
}

fn refusal(
    connections: &BTreeMap<String, Arc<Connection>>,
    at: SocketAddr,
    whom: &str,
    error: &io::Error,
) -> String {
    let owner = connections.values().find(|other| other.door(at).is_some());
    match (owner, error.kind()) {
        (Some(owner), _) => {
            format!("{at}, where {whom} would connect, belongs to the connection '{}'", owner.name)
        }
        (None, ErrorKind::AddrInUse) => {
            format!("{at}, where {whom} would connect, is in use by another program; 'ss -tlnp' says which")
        }
        _ => format!("{at}, where {whom} would connect, cannot be used: {error}"),
    }
}

/// Whether the machine has the memory if all connections use theirs.
fn enough_memory(
    connections: &BTreeMap<String, Arc<Connection>>,
    name: &str,
    settings: &Settings,
) -> Result<(), String> {
    let others =
        connections.values().filter(|other| other.name != name).map(|other| other.settings().memlimit());
    let own = settings.memlimit();
    let all = others.fold(own, u64::saturating_add);
    let there = nix::sys::sysinfo::sysinfo()
        .map_err(|e| format!("the size of the memory is not known: {e}"))?
        .ram_total();
    if all <= there {
        return Ok(());
    }
    let size = show::size;
    Err(format!(
        "{name}: a memlimit of {} is too much: with it all connections could take {}, and this machine has {} of memory",
        size(own),
        size(all),
        size(there)
    ))
}
