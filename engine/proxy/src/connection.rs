//! One connection of `drbd.conf`: two addresses to listen on, a look at the other proxy from time to time, and the streams
//! of DRBD.

use crate::backlog::Budget;
use crate::link::{self, Ends, Link, LinkError};
use crate::packet::{self, Greeting, Word};
use crate::settings::Settings;
use crate::stream::{Rules, Stream};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Between two looks at the other proxy, and how long it lets this one wait for them.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// First and longest pause before the other proxy is called again.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(10);
/// DRBD has two streams; while it connects, some more.
const STREAMS_MAX: usize = 32;
/// Callers from other addresses that are heard at a time.
const UNKNOWN_CLIENTS_MAX: usize = 8;
/// How long the own DRBD may take to accept a stream.
const DRBD_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same trouble is told again after this time.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(3600);
/// Shortest time between two different warnings about rejected clients.
const CLIENT_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The four addresses, in the order of `drbd-proxy-ctl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// This proxy listens here for DRBD.
    pub inside: SocketAddr,
    /// The other proxy listens here.
    pub peer: SocketAddr,
    /// This proxy listens here for the other one.
    pub outside: SocketAddr,
    /// DRBD listens here.
    pub drbd: SocketAddr,
}

/// The sockets that listen. A connection with other options takes them over.
#[derive(Clone, Debug)]
pub struct Listeners {
    /// For DRBD.
    pub inside: Arc<TcpListener>,
    /// For the other proxy.
    pub outside: Arc<TcpListener>,
}

/// What is known of the other proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerStatus {
    /// It has not answered yet, or not any more; why, if that is known.
    Unreachable(Option<String>),
    /// It answered, after this time.
    Reachable(Duration),
}

/// How far a connection has come, in the words of the reference's version 4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The other proxy is not there.
    Connecting,
    /// It is there, and DRBD is not connected.
    ProxyConnected,
    /// Both streams of DRBD pass.
    Connected,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connecting => "Connecting",
            Self::ProxyConnected => "ProxyConnected",
            Self::Connected => "Connected",
        })
    }
}

/// See the module.
pub struct Connection {
    /// As `drbdadm` calls it.
    pub name: String,
    /// Its addresses.
    pub addresses: Addresses,
    /// Memory of all its streams.
    pub budget: Arc<Budget>,
    /// The host for which the other proxy's certificate has to be; without it the link is not encrypted.
    pub host: Option<String>,
    listeners: Listeners,
    rules: Rules,
    settings: Mutex<Settings>,
    peer_status: Mutex<PeerStatus>,
    streams: Mutex<Streams>,
    throttle: Mutex<LogThrottle>,
    tasks: Mutex<JoinSet<()>>,
    /// Permits for connections: of the own DRBD, of the other proxy, and of others until they have said who they are.
    from_drbd: Arc<Semaphore>,
    callers: Arc<Semaphore>,
    unknown_clients: Arc<Semaphore>,
}

#[derive(Default)]
struct Streams {
    open: BTreeMap<u64, Arc<Stream>>,
    /// Bytes of those that have ended.
    past: [u64; 4],
}

#[derive(Default)]
struct LogThrottle {
    problem: Option<(String, Instant)>,
    unknown_client: Option<(String, Instant)>,
}

/// Locks a mutex, even a poisoned one.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Connection {
    /// Begins to listen and to call.
    pub fn begin(
        name: String,
        addresses: Addresses,
        settings: Settings,
        listeners: Listeners,
        host: Option<String>,
    ) -> Arc<Self> {
        let connection = Arc::new(Self {
            name,
            addresses,
            budget: Arc::default(),
            host,
            listeners,
            rules: Rules::default(),
            settings: Mutex::default(),
            peer_status: Mutex::new(PeerStatus::Unreachable(None)),
            streams: Mutex::default(),
            throttle: Mutex::default(),
            tasks: Mutex::default(),
            from_drbd: Arc::new(Semaphore::new(STREAMS_MAX)),
            callers: Arc::new(Semaphore::new(STREAMS_MAX)),
            unknown_clients: Arc::new(Semaphore::new(UNKNOWN_CLIENTS_MAX)),
        });
        connection.follow(settings);
        connection.spawn(Arc::clone(&connection).look());
        connection.spawn(Arc::clone(&connection).accept_local());
        connection.spawn(Arc::clone(&connection).accept_peer());
        connection
    }

    /// The options in effect.
    pub fn settings(&self) -> Settings {
        locked(&self.settings).clone()
    }

    /// Goes over to other options. Streams go on; buffers of sockets are those of the next ones.
    pub fn follow(&self, settings: Settings) {
        self.budget.limit_to(settings.memlimit());
        self.rules.limiter.limit_to(settings.bwlimit());
        self.rules.level.store(settings.level(), Ordering::Relaxed);
        *locked(&self.settings) = settings;
    }

    /// Closes all streams and listens no longer. The listeners close with their last user.
    pub async fn end(&self) {
        loop {
            let mut tasks = std::mem::take(&mut *locked(&self.tasks));
            if tasks.is_empty() {
                return;
            }
            // The last ones may have begun others meanwhile.
            tasks.shutdown().await;
        }
    }

    /// The socket that listens on an address, if this connection has it.
    pub fn listener(&self, address: SocketAddr) -> Option<Arc<TcpListener>> {
        let listeners = [
            (self.addresses.inside, &self.listeners.inside),
            (self.addresses.outside, &self.listeners.outside),
        ];
        listeners.into_iter().find(|(own, _)| *own == address).map(|(_, listener)| Arc::clone(listener))
    }

    /// What is known of the other proxy.
    pub fn peer_status(&self) -> PeerStatus {
        locked(&self.peer_status).clone()
    }

    /// The streams that pass.
    pub fn streams(&self) -> Vec<Arc<Stream>> {
        locked(&self.streams).open.values().map(Arc::clone).collect()
    }

    /// Bytes since the beginning, in the order of [`Counts`](crate::stream::Counts).
    pub fn carried(&self) -> [u64; 4] {
        let streams = locked(&self.streams);
        streams.open.values().fold(streams.past, |all, stream| sum(all, stream.counts.all()))
    }

    /// How far it has come.
    pub fn status(&self) -> Status {
        match (locked(&self.streams).open.len(), &*locked(&self.peer_status)) {
            (2.., _) => Status::Connected,
            (_, PeerStatus::Reachable(_)) => Status::ProxyConnected,
            (_, PeerStatus::Unreachable(_)) => Status::Connecting,
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = locked(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }

    fn ends(&self) -> Ends {
        Ends { own: self.addresses.outside, peer: self.addresses.peer, host: self.host.clone() }
    }

    async fn call(&self, word: Word) -> Result<Link, LinkError> {
        link::call(&self.ends(), self.settings().buffers(), word, &self.name).await
    }

    // --- the log: each trouble once

    fn warn_throttled(&self, text: String) {
        let mut throttle = locked(&self.throttle);
        let is_due = |(last, at): &(String, Instant)| *last != text || at.elapsed() > LOG_REPEAT_INTERVAL;
        if throttle.problem.as_ref().is_none_or(is_due) {
            tracing::warn!("{}: {text}", self.name);
            throttle.problem = Some((text, Instant::now()));
        }
    }

    fn warn_of_client(&self, text: &str) {
        let mut throttle = locked(&self.throttle);
        let pause = |last: &str| if last == text { LOG_REPEAT_INTERVAL } else { CLIENT_LOG_INTERVAL };
        if throttle.unknown_client.as_ref().is_none_or(|(last, at)| at.elapsed() > pause(last)) {
            tracing::warn!("{}: {text}", self.name);
            throttle.unknown_client = Some((text.to_owned(), Instant::now()));
        }
    }

    // --- the other proxy

    /// Calls the other proxy and asks it from time to time, so that trouble shows before DRBD needs the link.
    async fn look(self: Arc<Self>) {
        let mut pause = RECONNECT_DELAY;
        loop {
            let problem = match self.call(Word::Watch).await {
                Err(problem) => problem.to_string(),
                Ok(link) => {
                    pause = RECONNECT_DELAY;
                    let lost = self.ask(link).await;
                    format!("lost connection to the peer proxy at {} ({lost})", self.addresses.peer)
                }
            };
            *locked(&self.peer_status) = PeerStatus::Unreachable(Some(problem.clone()));
            self.warn_throttled(problem);
            sleep(pause).await;
            pause = (2 * pause).min(RECONNECT_DELAY_MAX);
        }
    }

    /// Sends a byte and waits for it, again and again. Gives what ended that.
    async fn ask(&self, mut link: Link) -> io::Error {
        loop {
            let begun = Instant::now();
            let answer = async {
                link.writer.write_all(&[0]).await?;
                link.writer.flush().await?;
                link.reader.read_u8().await
            };
            match timeout(self.settings().answer_max(), answer).await {
                Err(_) => return io::Error::new(io::ErrorKind::TimedOut, "ping timed out"),
                Ok(Err(e)) => return e,
                Ok(Ok(_)) => {}
            }
            let before =
                std::mem::replace(&mut *locked(&self.peer_status), PeerStatus::Reachable(begun.elapsed()));
            if let PeerStatus::Unreachable(_) = before {
                tracing::info!("{}: connected to the peer proxy at {}", self.name, self.addresses.peer);
                locked(&self.throttle).problem = None;
            }
            // Nothing comes unasked: this ends early when the connection does.
            match timeout(PING_INTERVAL, link.reader.read_u8()).await {
                Err(_) => {}
                Ok(Err(e)) => return e,
                Ok(Ok(_)) => return io::ErrorKind::InvalidData.into(),
            }
        }
    }

    async fn accept_peer(self: Arc<Self>) {
        loop {
            let (link, from) = accept(&self.listeners.outside).await;
            let expected = from.ip() == self.addresses.peer.ip();
            let permits = if expected { &self.callers } else { &self.unknown_clients };
            let Ok(permit) = Arc::clone(permits).try_acquire_owned() else {
                self.warn_of_client(&format!("too many concurrent connections from {}", from.ip()));
                continue;
            };
            let connection = Arc::clone(&self);
            self.spawn(async move {
                let buffers = connection.settings().buffers();
                link::set_buffers(&socket2::SockRef::from(&link), buffers);
                let answered = link::answer(link, from, &connection.ends()).await;
                // From here on the other proxy has a permit of its own, whatever its address is.
                let permit = if expected {
                    Ok(permit)
                } else {
                    drop(permit);
                    Arc::clone(&connection.callers).try_acquire_owned()
                };
                match (answered, permit) {
                    (Err(problem), _) => connection.warn_of_client(&problem.to_string()),
                    (_, Err(_)) => {
                        connection.warn_of_client("too many concurrent connections from the peer proxy");
                    }
                    (Ok((link, greeting)), Ok(_permit)) => connection.serve_peer(link, greeting, from).await,
                }
            });
        }
    }

    async fn serve_peer(&self, mut link: Link, greeting: Greeting, from: SocketAddr) {
        tracing::debug!("{}: request from {from} for '{}': {:?}", self.name, greeting.text, greeting.word);
        match greeting.word {
            Some(Word::Watch) => {
                // The caller notices the end of that, and calls again.
                let _ = echo(&mut link).await;
            }
            Some(Word::Stream) => match self.call_drbd().await {
                Err(e) => {
                    let text = format!("cannot connect to DRBD at {} ({e})", self.addresses.drbd);
                    tracing::debug!("{}: {text}", self.name);
                    let _ = packet::greet(&mut link.writer, Word::No, &text).await;
                }
                Ok(drbd) => {
                    if packet::greet(&mut link.writer, Word::Welcome, &self.name).await.is_ok() {
                        self.carry(drbd, link, false).await;
                    }
                }
            },
            _ => {
                let _ = packet::greet(&mut link.writer, Word::No, "unknown request").await;
            }
        }
    }

    // --- DRBD

    /// From the address at which DRBD looks for its peer: it knows it by that alone.
    async fn call_drbd(&self) -> io::Result<TcpStream> {
        let socket = link::from(self.addresses.inside)?;
        link::set_buffers(&socket2::SockRef::from(&socket), link::FOR_DRBD);
        let call = socket.connect(self.addresses.drbd);
        timeout(DRBD_CONNECT_TIMEOUT, call).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn accept_local(self: Arc<Self>) {
        loop {
            let (drbd, from) = accept(&self.listeners.inside).await;
            if from.ip() != self.addresses.drbd.ip() {
                let Addresses { inside, drbd, .. } = self.addresses;
                self.warn_of_client(&format!(
                    "rejected connection from {} to {inside}: only DRBD at {drbd} may connect to this address",
                    from.ip()
                ));
                continue;
            }
            let Ok(permit) = Arc::clone(&self.from_drbd).try_acquire_owned() else {
                self.warn_of_client(&format!("too many concurrent connections from DRBD at {}", from.ip()));
                continue;
            };
            let connection = Arc::clone(&self);
            self.spawn(async move {
                let _permit = permit;
                match connection.call(Word::Stream).await {
                    // DRBD sees its connection end, and tries again.
                    Err(refusal @ LinkError::Refused(..)) => {
                        tracing::debug!("{}: {refusal}", connection.name);
                    }
                    Err(problem) => connection.warn_throttled(problem.to_string()),
                    Ok(link) => {
                        let any = Interest::READABLE | Interest::WRITABLE;
                        // It may have given up meanwhile.
                        if drbd.ready(any).await.is_ok_and(|ready| !ready.is_read_closed()) {
                            connection.carry(drbd, link, true).await;
                        }
                    }
                }
            });
        }
    }

    async fn carry(&self, drbd: TcpStream, link: Link, made_here: bool) {
        static COUNT: AtomicU64 = AtomicU64::new(1);
        let Ok(address) = drbd.peer_addr() else { return };
        for other in self.streams() {
            other.give_up_if_closing();
        }
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let stream = Arc::new(Stream::new(number, address, made_here, Arc::clone(&self.budget)));
        let _entry = Entry { of: self, number };
        locked(&self.streams).open.insert(number, Arc::clone(&stream));
        let done = stream.carry(drbd, link, &self.rules).await;
        let lasted = stream.begun.elapsed().as_secs();
        match done {
            Ok(()) => tracing::info!("{}: DRBD closed a connection after {lasted} s", self.name),
            Err(e) => tracing::info!("{}: lost a DRBD connection after {lasted} s: {e}", self.name),
        }
    }
}

/// Takes a stream off the list, however it ends.
struct Entry<'a> {
    of: &'a Connection,
    number: u64,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut streams = locked(&self.of.streams);
        if let Some(stream) = streams.open.remove(&self.number) {
            streams.past = sum(streams.past, stream.counts.all());
        }
    }
}

fn sum(all: [u64; 4], more: [u64; 4]) -> [u64; 4] {
    let mut more = more.into_iter();
    all.map(|count| count + more.next().unwrap_or_default())
}

async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(e) => {
                // No descriptor is left, for one. The next attempt would fail at once.
                tracing::warn!("cannot accept a connection: {e}");
                sleep(RECONNECT_DELAY).await;
            }
        }
    }
}

async fn echo(link: &mut Link) -> io::Result<()> {
    packet::greet(&mut link.writer, Word::Welcome, "").await?;
    loop {
        let byte = timeout(PING_IDLE_TIMEOUT, link.reader.read_u8()).await??;
        link.writer.write_all(&[byte]).await?;
        link.writer.flush().await?;
    }
}
