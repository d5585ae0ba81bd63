//! One connection of `drbd.conf`: two addresses to listen on, a look at the other relay from time to time, and the streams
//! of DRBD.

use crate::backlog::Budget;
use crate::line::{self, Ends, Line, Trouble};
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

/// Between two looks at the other relay, and how long it lets this one wait for them.
const LOOK_EVERY: Duration = Duration::from_secs(10);
const LOOK_MISSED: Duration = Duration::from_secs(120);
/// First and longest pause before the other relay is called again.
const CALL_PAUSE: Duration = Duration::from_secs(1);
const CALL_PAUSE_MAX: Duration = Duration::from_secs(10);
/// DRBD has two streams; while it connects, some more.
const STREAMS_MAX: usize = 32;
/// Callers from other addresses that are heard at a time.
const STRANGERS_MAX: usize = 8;
/// How long the own DRBD may take to accept a stream.
const DRBD_MAX: Duration = Duration::from_secs(5);
/// The same trouble is told again after this time.
const TELL_AGAIN: Duration = Duration::from_secs(3600);
/// Between two lines about strangers, whoever they are.
const STRANGER_PAUSE: Duration = Duration::from_secs(10);

/// The four addresses, in the order of `drbd-proxy-ctl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Places {
    /// This relay listens here for DRBD.
    pub inside: SocketAddr,
    /// The other relay listens here.
    pub peer: SocketAddr,
    /// This relay listens here for the other one.
    pub outside: SocketAddr,
    /// DRBD listens here.
    pub drbd: SocketAddr,
}

/// The sockets that listen. A connection with other options takes them over.
#[derive(Clone, Debug)]
pub struct Doors {
    /// For DRBD.
    pub inside: Arc<TcpListener>,
    /// For the other relay.
    pub outside: Arc<TcpListener>,
}

/// What is known of the other relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sight {
    /// It has not answered yet, or not any more; why, if that is known.
    Searching(Option<String>),
    /// It answered, after this time.
    There(Duration),
}

/// How far a connection has come, in the words of the reference's version 4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The other relay is not there.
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
    pub places: Places,
    /// Memory of all its streams.
    pub budget: Arc<Budget>,
    /// The host for which the other relay's certificate has to be; without it the line is not encrypted.
    pub host: Option<String>,
    doors: Doors,
    rules: Rules,
    settings: Mutex<Settings>,
    sight: Mutex<Sight>,
    streams: Mutex<Streams>,
    told: Mutex<Told>,
    tasks: Mutex<JoinSet<()>>,
    /// Seats for connections: of the own DRBD, of the other relay, and of others until they have said who they are.
    from_drbd: Arc<Semaphore>,
    callers: Arc<Semaphore>,
    strangers: Arc<Semaphore>,
}

#[derive(Default)]
struct Streams {
    open: BTreeMap<u64, Arc<Stream>>,
    /// Bytes of those that have ended.
    past: [u64; 4],
}

#[derive(Default)]
struct Told {
    trouble: Option<(String, Instant)>,
    stranger: Option<(String, Instant)>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Connection {
    /// Begins to listen and to call.
    pub fn begin(
        name: String,
        places: Places,
        settings: Settings,
        doors: Doors,
        host: Option<String>,
    ) -> Arc<Self> {
        let connection = Arc::new(Self {
            name,
            places,
            budget: Arc::default(),
            host,
            doors,
            rules: Rules::default(),
            settings: Mutex::default(),
            sight: Mutex::new(Sight::Searching(None)),
            streams: Mutex::default(),
            told: Mutex::default(),
            tasks: Mutex::default(),
            from_drbd: Arc::new(Semaphore::new(STREAMS_MAX)),
            callers: Arc::new(Semaphore::new(STREAMS_MAX)),
            strangers: Arc::new(Semaphore::new(STRANGERS_MAX)),
        });
        connection.follow(settings);
        connection.spawn(Arc::clone(&connection).look());
        connection.spawn(Arc::clone(&connection).hear_drbd());
        connection.spawn(Arc::clone(&connection).hear_relay());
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

    /// Closes all streams and listens no longer. The doors close with their last user.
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
    pub fn door(&self, address: SocketAddr) -> Option<Arc<TcpListener>> {
        let doors = [(self.places.inside, &self.doors.inside), (self.places.outside, &self.doors.outside)];
        doors.into_iter().find(|(own, _)| *own == address).map(|(_, door)| Arc::clone(door))
    }

    /// What is known of the other relay.
    pub fn sight(&self) -> Sight {
        locked(&self.sight).clone()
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
        match (locked(&self.streams).open.len(), &*locked(&self.sight)) {
            (2.., _) => Status::Connected,
            (_, Sight::There(_)) => Status::ProxyConnected,
            (_, Sight::Searching(_)) => Status::Connecting,
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = locked(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }

    fn ends(&self) -> Ends {
        Ends { own: self.places.outside, peer: self.places.peer, host: self.host.clone() }
    }

    async fn call(&self, word: Word) -> Result<Line, Trouble> {
        line::call(&self.ends(), self.settings().buffers(), word, &self.name).await
    }

    // --- the log: each trouble once

    fn tell(&self, text: String) {
        let mut told = locked(&self.told);
        if told.trouble.as_ref().is_none_or(|(last, at)| *last != text || at.elapsed() > TELL_AGAIN) {
            tracing::warn!("{}: {text}", self.name);
            told.trouble = Some((text, Instant::now()));
        }
    }

    fn tell_of_stranger(&self, text: &str) {
        let mut told = locked(&self.told);
        let pause = |last: &str| if last == text { TELL_AGAIN } else { STRANGER_PAUSE };
        if told.stranger.as_ref().is_none_or(|(last, at)| at.elapsed() > pause(last)) {
            tracing::warn!("{}: {text}", self.name);
            told.stranger = Some((text.to_owned(), Instant::now()));
        }
    }

    // --- the other relay

    /// Calls the other relay and asks it from time to time, so that trouble shows before DRBD needs the line.
    async fn look(self: Arc<Self>) {
        let mut pause = CALL_PAUSE;
        loop {
            let trouble = match self.call(Word::Watch).await {
                Err(trouble) => trouble.to_string(),
                Ok(line) => {
                    pause = CALL_PAUSE;
                    let lost = self.ask(line).await;
                    format!("the other proxy at {} is lost ({lost})", self.places.peer)
                }
            };
            *locked(&self.sight) = Sight::Searching(Some(trouble.clone()));
            self.tell(trouble);
            sleep(pause).await;
            pause = (2 * pause).min(CALL_PAUSE_MAX);
        }
    }

    /// Sends a byte and waits for it, again and again. Gives what ended that.
    async fn ask(&self, mut line: Line) -> io::Error {
        loop {
            let begun = Instant::now();
            let answer = async {
                line.writer.write_all(&[0]).await?;
                line.writer.flush().await?;
                line.reader.read_u8().await
            };
            match timeout(self.settings().answer_max(), answer).await {
                Err(_) => return io::Error::new(io::ErrorKind::TimedOut, "it does not answer"),
                Ok(Err(e)) => return e,
                Ok(Ok(_)) => {}
            }
            let before = std::mem::replace(&mut *locked(&self.sight), Sight::There(begun.elapsed()));
            if let Sight::Searching(_) = before {
                tracing::info!("{}: the other proxy at {} is there", self.name, self.places.peer);
                locked(&self.told).trouble = None;
            }
            // Nothing comes unasked: this ends early when the connection does.
            match timeout(LOOK_EVERY, line.reader.read_u8()).await {
                Err(_) => {}
                Ok(Err(e)) => return e,
                Ok(Ok(_)) => return io::ErrorKind::InvalidData.into(),
            }
        }
    }

    async fn hear_relay(self: Arc<Self>) {
        loop {
            let (line, from) = accept(&self.doors.outside).await;
            let expected = from.ip() == self.places.peer.ip();
            let seats = if expected { &self.callers } else { &self.strangers };
            let Ok(seat) = Arc::clone(seats).try_acquire_owned() else {
                self.tell_of_stranger(&format!("too many connections at a time from {}", from.ip()));
                continue;
            };
            let connection = Arc::clone(&self);
            self.spawn(async move {
                let buffers = connection.settings().buffers();
                line::set_buffers(&socket2::SockRef::from(&line), buffers);
                let answered = line::answer(line, from, &connection.ends()).await;
                // From here on the other relay has a seat of its own, whatever its address is.
                let seat = if expected {
                    Ok(seat)
                } else {
                    drop(seat);
                    Arc::clone(&connection.callers).try_acquire_owned()
                };
                match (answered, seat) {
                    (Err(trouble), _) => connection.tell_of_stranger(&trouble.to_string()),
                    (_, Err(_)) => {
                        connection.tell_of_stranger("the other proxy has too many connections at a time");
                    }
                    (Ok((line, greeting)), Ok(_seat)) => connection.serve_relay(line, greeting, from).await,
                }
            });
        }
    }

    async fn serve_relay(&self, mut line: Line, greeting: Greeting, from: SocketAddr) {
        tracing::debug!("{}: {from} calls for '{}': {:?}", self.name, greeting.text, greeting.word);
        match greeting.word {
            Some(Word::Watch) => {
                // The caller notices the end of that, and calls again.
                let _ = echo(&mut line).await;
            }
            Some(Word::Stream) => match self.call_drbd().await {
                Err(e) => {
                    let text = format!("its DRBD at {} takes no connection now ({e})", self.places.drbd);
                    tracing::debug!("{}: {text}", self.name);
                    let _ = packet::greet(&mut line.writer, Word::No, &text).await;
                }
                Ok(drbd) => {
                    if packet::greet(&mut line.writer, Word::Welcome, &self.name).await.is_ok() {
                        self.carry(drbd, line, false).await;
                    }
                }
            },
            _ => {
                let _ = packet::greet(&mut line.writer, Word::No, "it does not know what is asked").await;
            }
        }
    }

    // --- DRBD

    /// From the address at which DRBD looks for its peer: it knows it by that alone.
    async fn call_drbd(&self) -> io::Result<TcpStream> {
        let socket = line::from(self.places.inside)?;
        line::set_buffers(&socket2::SockRef::from(&socket), line::FOR_DRBD);
        let call = socket.connect(self.places.drbd);
        timeout(DRBD_MAX, call).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn hear_drbd(self: Arc<Self>) {
        loop {
            let (drbd, from) = accept(&self.doors.inside).await;
            if from.ip() != self.places.drbd.ip() {
                let Places { inside, drbd, .. } = self.places;
                self.tell_of_stranger(&format!(
                    "{} has connected to {inside}, which is for the DRBD at {drbd} alone; nothing was passed on",
                    from.ip()
                ));
                continue;
            }
            let Ok(seat) = Arc::clone(&self.from_drbd).try_acquire_owned() else {
                self.tell_of_stranger(&format!(
                    "the DRBD at {} has too many connections at a time",
                    from.ip()
                ));
                continue;
            };
            let connection = Arc::clone(&self);
            self.spawn(async move {
                let _seat = seat;
                match connection.call(Word::Stream).await {
                    // DRBD sees its connection end, and tries again.
                    Err(Trouble::Refused(peer, text)) => {
                        tracing::debug!("{}: {}", connection.name, Trouble::Refused(peer, text));
                    }
                    Err(trouble) => connection.tell(trouble.to_string()),
                    Ok(line) => {
                        let any = Interest::READABLE | Interest::WRITABLE;
                        // It may have given up meanwhile.
                        if drbd.ready(any).await.is_ok_and(|ready| !ready.is_read_closed()) {
                            connection.carry(drbd, line, true).await;
                        }
                    }
                }
            });
        }
    }

    async fn carry(&self, drbd: TcpStream, line: Line, made_here: bool) {
        static COUNT: AtomicU64 = AtomicU64::new(1);
        let Ok(address) = drbd.peer_addr() else { return };
        for other in self.streams() {
            other.give_up_if_closing();
        }
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let stream = Arc::new(Stream::new(number, address, made_here, Arc::clone(&self.budget)));
        let _entry = Entry { of: self, number };
        locked(&self.streams).open.insert(number, Arc::clone(&stream));
        let done = stream.carry(drbd, line, &self.rules).await;
        let lasted = stream.begun.elapsed().as_secs();
        match done {
            Ok(()) => tracing::info!("{}: DRBD has closed a connection after {lasted} s", self.name),
            Err(e) => tracing::info!("{}: a connection of DRBD has ended after {lasted} s: {e}", self.name),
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

async fn accept(door: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match door.accept().await {
            Ok(accepted) => return accepted,
            Err(e) => {
                // No descriptor is left, for one. The next attempt would fail at once.
                tracing::warn!("no connection can be accepted: {e}");
                sleep(CALL_PAUSE).await;
            }
        }
    }
}

async fn echo(line: &mut Line) -> io::Result<()> {
    packet::greet(&mut line.writer, Word::Welcome, "").await?;
    loop {
        let byte = timeout(LOOK_MISSED, line.reader.read_u8()).await??;
        line.writer.write_all(&[byte]).await?;
        line.writer.flush().await?;
    }
}
