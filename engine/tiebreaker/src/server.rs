//! The process: one event loop around all resources, their sockets and the clients.

use crate::config::{ConfigSource, LoadedConfig};
use crate::listeners::{AddressInUse, Listeners};
use crate::metrics::{self, Counts, Scrapes};
use crate::plan::{Name, Plan};
use crate::sessions::Sessions;
use crate::sources::{Loop, Source, Sources, VoterId};
use crate::voter::Voter;
use crate::votes::Votes;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use palisade_control::Settings;
use palisade_control::tiebreaker::{Answer, Request, Shown};
use palisade_core::types::Time;
use palisade_host::system;
use palisade_os::systemd::{self, Watchdog};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Events taken at once.
const EVENTS_MAX: usize = 1024;
/// How long the peers have to agree to the end of this process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between the first attempts of two resources to connect. All of a thousand at once would keep a small machine so
/// busy that every handshake takes too long, and begins again.
const START_INTERVAL: Duration = Duration::from_millis(2);
/// The same while the loop is behind: its last turn took longer than [`TURN_LONG`].
const START_INTERVAL_BUSY: Duration = Duration::from_millis(50);
const TURN_LONG: Duration = Duration::from_millis(20);
/// Descriptors besides those of resources: clients, files, the standard ones.
const DESCRIPTORS_OTHER: u64 = 128 + metrics::LIMITS.connections as u64;

/// How the process is started.
#[derive(Clone, Debug)]
pub struct Options {
    /// The configuration.
    pub config_source: ConfigSource,
    /// Where clients ask.
    pub socket: PathBuf,
    /// Where Prometheus asks.
    pub metrics: Option<SocketAddr>,
    /// The directory of the state file.
    pub state: PathBuf,
}

/// Why the process cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Configuration(anyhow::Error),
    #[error(
        "Another palisade-tiebreaker is already running on socket {0}. Use 'palisade-tiebreaker reload' to \
         reload its configuration. To run a second instance for other resources, use a different --socket."
    )]
    Running(PathBuf),
    #[error("Cannot create socket {path}: {source}. Specify another path with --socket.")]
    Socket { path: PathBuf, source: io::Error },
    #[error("Cannot listen on {address} for metrics: {source}. Specify another address with --metrics.")]
    Metrics { address: SocketAddr, source: io::Error },
    #[error(
        "{resources} resources need {needed} open files, but the limit is {limit}. Raise it with \
         'LimitNOFILE={needed}' in the unit, or 'ulimit -n {needed}'."
    )]
    Descriptors { resources: usize, needed: u64, limit: u64 },
    #[error("{0}")]
    AddressInUse(#[from] AddressInUse),
    #[error("Event loop failed: {0}.")]
    Loop(#[from] io::Error),
}

/// What resources and clients share of the event loop.
struct Watch {
    registry: Registry,
    sources: Sources,
    votes: Votes,
}

impl Watch {
    fn now(&mut self) -> Loop<'_> {
        let Self { registry, sources, votes } = self;
        Loop { registry, sources, votes, now: Time(system::now_ns()) }
    }
}

/// The socket of clients. It is gone when this is dropped.
struct Control {
    listener: UnixListener,
    path: PathBuf,
    /// Held as long as the process runs.
    _lock: File,
}

impl Control {
    fn listen(path: &Path) -> Result<Self, Error> {
        let failed = |source| Error::Socket { path: path.to_owned(), source };
        if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed)?;
        }
        let lock = palisade_control::open_lock_file(&palisade_control::lock_path(path)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(std::fs::TryLockError::WouldBlock) => return Err(Error::Running(path.to_owned())),
            Err(std::fs::TryLockError::Error(e)) => return Err(failed(e)),
        }
        match std::fs::remove_file(path) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(failed(e)),
            _ => {}
        }
        let listener = UnixListener::bind(path).map_err(failed)?;
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)).map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        Ok(Self { listener, path: path.to_owned(), _lock: lock })
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        // It may be gone already.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// The whole state of the process.
pub struct Server {
    poll: Poll,
    watch: Watch,
    config_source: ConfigSource,
    voters: BTreeMap<VoterId, Voter>,
    /// Those that are not about to end.
    names: HashMap<Name, VoterId>,
    voter_next: VoterId,
    /// Those that wait for their turn to connect.
    queue: VecDeque<VoterId>,
    /// When the next one may.
    start_at: Time,
    /// When to look at a resource although nothing happens, and the same by resource.
    timers: BTreeSet<(Time, VoterId)>,
    timer_of: HashMap<VoterId, Time>,
    listeners: Listeners,
    sessions: Sessions,
    control: Control,
    metrics: Option<Scrapes>,
    signals: OwnedFd,
    watchdog: Watchdog,
    counts: Counts,
    /// The process ends, at the latest then.
    ending: Option<Time>,
}

impl Server {
    /// Begins with everything that the configuration names.
    ///
    /// # Errors
    /// A sentence that says what to do.
    pub fn start(options: &Options) -> Result<Self, Error> {
        let loaded = options.config_source.read().map_err(Error::Configuration)?;
        let signals = system::signal_fd(&[system::TERMINATE, system::INTERRUPT, system::HANG_UP])?;
        let control = Control::listen(&options.socket)?;
        // After the signals are blocked, because it starts a thread.
        let metrics = options.metrics.map(|address| {
            TcpListener::bind(address)
                .and_then(Scrapes::serve)
                .map_err(|source| Error::Metrics { address, source })
        });
        let poll = Poll::new()?;
        let mut sources = Sources::default();
        let waker = Waker::new(poll.registry(), sources.add(Source::Votes))?;
        let settings =
            Settings::load().inspect_err(|e| tracing::warn!("{e}; using the defaults")).unwrap_or_default();
        // After the signals are blocked, because it starts a thread.
        let votes = Votes::open(&options.state, settings, waker)?;
        let watch = Watch { registry: poll.registry().try_clone()?, sources, votes };
        let mut server = Self {
            poll,
            watch,
            config_source: options.config_source.clone(),
            voters: BTreeMap::new(),
            names: HashMap::new(),
            voter_next: 0,
            queue: VecDeque::new(),
            start_at: Time(0),
            timers: BTreeSet::new(),
            timer_of: HashMap::new(),
            listeners: Listeners::default(),
            sessions: Sessions::default(),
            control,
            metrics: metrics.transpose()?,
            signals,
            watchdog: Watchdog::from_environment(),
            counts: Counts::default(),
            ending: None,
        };
        let mut io = server.watch.now();
        io.watch(&server.signals, Source::Signal, Interest::READABLE)?;
        io.watch(&server.control.listener, Source::Control, Interest::READABLE)?;
        if let Some(scrapes) = &server.metrics {
            io.watch(&scrapes.bell, Source::Metrics, Interest::READABLE)?;
        }
        server.take_over(loaded)?;
        Ok(server)
    }

    /// Serves until the process is to end.
    ///
    /// # Errors
    /// The event loop broke.
    pub fn run(&mut self) -> Result<(), Error> {
        tracing::info!("serving {} resources", self.names.len());
        systemd::ready(Some(&self.summary()));
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut tokens: Vec<Token> = Vec::with_capacity(EVENTS_MAX);
        while !self.is_over() {
            self.watch.votes.write();
            let wait = self.deadline().map(|at| at.since(Time(system::now_ns())));
            match self.poll.poll(&mut events, wait) {
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }
            let begun = Time(system::now_ns());
            tokens.extend(events.iter().map(mio::event::Event::token));
            for token in tokens.drain(..) {
                self.happened(token);
            }
            self.timers();
            self.start_next(begun);
        }
        systemd::stopping();
        Ok(())
    }

    fn summary(&self) -> String {
        format!("serving {} resources", self.names.len())
    }

    fn is_over(&self) -> bool {
        let late = |until: Time| until <= Time(system::now_ns());
        self.ending.is_some_and(|until| self.voters.is_empty() || late(until))
    }

    fn deadline(&self) -> Option<Time> {
        let first = self.timers.first().map(|(at, _)| *at);
        let others = [
            self.listeners.deadline(),
            self.sessions.deadline(),
            self.watchdog.deadline_ns().map(Time),
            self.ending,
        ];
        let start = (!self.queue.is_empty()).then_some(self.start_at);
        others.into_iter().chain([first, start]).flatten().min()
    }

    fn happened(&mut self, token: Token) {
        match self.watch.sources.get(token) {
            Some(Source::Peer(id, peer)) => self.with_voter(id, |voter, io| voter.ready(peer, token, io)),
            Some(Source::Listener(address)) => self.knock(address),
            Some(Source::Caller(id)) => self.heard(id),
            Some(Source::Signal) => self.signalled(),
            Some(Source::Control) => {
                while let Ok((client, _)) = self.control.listener.accept() {
                    if client.set_nonblocking(true).is_ok() {
                        self.sessions.begin(client.into(), &mut self.watch.now());
                    }
                }
            }
            Some(Source::Metrics) => {
                if let Some(scrapes) = &self.metrics {
                    scrapes.answer(|| metrics::text(self.voters.values(), self.counts));
                }
            }
            Some(Source::Session(id)) => {
                if let Some(wish) = self.sessions.hear(id, &mut self.watch.now()) {
                    self.wish(id, &wish);
                }
                self.serve(id);
            }
            Some(Source::Votes) => self.votes_written(),
            None => {}
        }
    }

    fn votes_written(&mut self) {
        let Some((waiters, ok)) = self.watch.votes.written() else { return };
        for (id, write) in waiters {
            self.with_voter(id, |voter, _| voter.vote_stored(write, ok));
        }
    }

    fn knock(&mut self, address: SocketAddr) {
        let voters = &self.voters;
        let expected = |(id, peer)| voters.get(&id).is_some_and(|voter: &Voter| voter.is_searching(peer));
        self.listeners.knock(address, expected, &mut self.watch.now());
    }

    fn heard(&mut self, caller: u64) {
        let Some((call, fd)) = self.listeners.heard(caller, &mut self.watch.now()) else { return };
        let (id, peer) = call.whom;
        let Some(voter) = self.voters.get_mut(&id) else { return };
        if let Some(path) = voter.expects(peer, call.local, call.remote) {
            voter.called(peer, Rc::new(fd), path, call.stream, &mut self.watch.now());
            self.settle(id);
        }
    }

    fn signalled(&mut self) {
        while let Some(signal) = system::take_signal(self.signals.as_fd()) {
            if i32::try_from(signal) == Ok(system::HANG_UP) {
                // What was wrong is in the log.
                let _ = self.reload();
            } else {
                tracing::info!("received signal {signal}, disconnecting from all peers");
                self.end();
            }
        }
    }

    /// What has to happen because time passed.
    fn timers(&mut self) {
        let now = Time(system::now_ns());
        while let Some((_, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.settle(id);
        }
        if self.listeners.deadline().is_some_and(|at| at <= now) {
            for address in self.listeners.turn(&mut self.watch.now()) {
                self.knock(address);
            }
        }
        if self.sessions.deadline().is_some_and(|at| at <= now) {
            self.sessions.turn(&mut self.watch.now());
        }
        self.watchdog.tick(now.0);
    }

    /// Acts on a resource, if it still exists, and settles it.
    fn with_voter(&mut self, id: VoterId, act: impl FnOnce(&mut Voter, &mut Loop<'_>)) {
        if let Some(voter) = self.voters.get_mut(&id) {
            act(voter, &mut self.watch.now());
            self.settle(id);
        }
    }

    /// Lets a resource do what is due, and notes when to look at it again.
    fn settle(&mut self, id: VoterId) {
        if let Some(old) = self.timer_of.remove(&id) {
            self.timers.remove(&(old, id));
        }
        let Some(voter) = self.voters.get_mut(&id) else { return };
        voter.turn(&mut self.watch.now());
        if voter.renew && !voter.is_ending() && voter.needed_by().is_empty() {
            tracing::info!("{}: reconnecting to apply the new configuration", voter.plan.name);
            voter.end(&mut self.watch.now());
        }
        if voter.is_over() {
            self.is_gone(id);
        } else if let Some(at) = voter.deadline() {
            self.timers.insert((at, id));
            self.timer_of.insert(id, at);
        }
    }

    /// A resource has ended. One that was to connect anew begins again.
    fn is_gone(&mut self, id: VoterId) {
        let Some(mut voter) = self.voters.remove(&id) else { return };
        voter.release(&mut self.watch.now());
        if self.names.get(&voter.plan.name) == Some(&id) {
            self.names.remove(&voter.plan.name);
            if self.ending.is_none() {
                self.begin(voter.plan);
                self.update_listeners();
            }
        }
    }

    fn begin(&mut self, plan: Plan) {
        self.voter_next += 1;
        let (id, name) = (self.voter_next, plan.name.clone());
        match Voter::begin(id, plan, &mut self.watch.now()) {
            Ok(voter) => {
                self.voters.insert(id, voter);
                self.names.insert(name, id);
                self.queue.push_back(id);
            }
            Err(e) => tracing::error!("cannot start resource {name}: {} {}", e.text, e.info.join(" ")),
        }
    }

    /// Lets the next resource connect, if it is time. The turn of the loop began at `begun`.
    fn start_next(&mut self, begun: Time) {
        let now = Time(system::now_ns());
        if self.start_at > now {
            return;
        }
        let Some(id) = self.queue.pop_front() else { return };
        let busy = now.since(begun) > TURN_LONG;
        self.start_at = now + if busy { START_INTERVAL_BUSY } else { START_INTERVAL };
        self.with_voter(id, Voter::start);
    }

    fn update_listeners(&mut self) {
        let serving = self.names.values().filter_map(|id| Some((*id, &self.voters.get(id)?.plan)));
        self.listeners.follow(serving, &mut self.watch.now());
    }

    /// Goes over to what the configuration says now. An error changes nothing.
    fn take_over(&mut self, loaded: LoadedConfig) -> Result<(), Error> {
        raise_fd_limit(&loaded.plans)?;
        self.listeners.open(loaded.plans.iter(), &mut self.watch.now())?;
        for notice in &loaded.notices {
            tracing::warn!("{notice}");
        }
        let mut old = std::mem::take(&mut self.names);
        let (mut begun, mut changed) = (0, 0);
        for plan in loaded.plans {
            let Some(id) = old.remove(&plan.name) else {
                begun += 1;
                self.begin(plan);
                continue;
            };
            self.names.insert(plan.name.clone(), id);
            let Some(voter) = self.voters.get_mut(&id).filter(|voter| voter.plan != plan) else { continue };
            changed += 1;
            if let Err(e) = voter.follow(&plan, &mut self.watch.now()) {
                tracing::error!("{}: {} {}", voter.plan.name, e.text, e.info.join(" "));
            }
            self.settle(id);
        }
        tracing::info!("resources: {begun} added, {changed} changed, {} removed", old.len());
        for id in old.into_values() {
            self.with_voter(id, Voter::end);
        }
        self.update_listeners();
        Ok(())
    }

    fn reload(&mut self) -> Result<(), Error> {
        let done =
            self.config_source.read().map_err(Error::Configuration).and_then(|loaded| self.take_over(loaded));
        self.counts.outdated = done.is_err();
        match &done {
            Ok(()) => {
                self.counts.reloads += 1;
                systemd::ready(Some(&self.summary()));
            }
            Err(e) => {
                self.counts.refused += 1;
                tracing::error!("reload failed, keeping the previous configuration: {e}");
            }
        }
        done
    }

    /// Disconnects from everybody; the process ends then.
    fn end(&mut self) {
        for line in self.losses() {
            tracing::warn!("{line}");
        }
        self.ending.get_or_insert(Time(system::now_ns()) + SHUTDOWN_TIMEOUT);
        for id in self.voters.keys().copied().collect::<Vec<_>>() {
            self.with_voter(id, Voter::end);
        }
    }

    /// What would happen without this process.
    fn losses(&self) -> Vec<String> {
        let losses = |voter: &Voter| crate::show::losses(&voter.plan.name.to_string(), &voter.needed_by());
        self.voters.values().flat_map(losses).collect()
    }

    fn wish(&mut self, id: u64, wish: &Request) {
        match *wish {
            Request::Metrics => {
                let text = metrics::text(self.voters.values(), self.counts);
                self.sessions.answer(id, &Answer::Text(text));
                self.sessions.answer(id, &Answer::Done);
            }
            Request::Status => {
                let mut shown: Vec<(&Name, VoterId)> = self.names.iter().map(|(n, id)| (n, *id)).collect();
                shown.sort();
                self.sessions.show(id, shown.into_iter().map(|(_, id)| id));
                if self.names.is_empty() {
                    self.sessions.answer(id, &Answer::Done);
                }
            }
            Request::Reload => {
                let answer = self.reload().map_or_else(|e| Answer::Refused(e.to_string()), |()| Answer::Done);
                self.sessions.answer(id, &answer);
            }
            Request::Stop { force } => {
                let losses = self.losses();
                if losses.is_empty() || force {
                    self.sessions.answer(id, &Answer::Done);
                    self.serve(id);
                    self.end();
                } else {
                    let text = format!(
                        "{}\nRefusing to stop. Bring the other server back online first, or use --force.",
                        losses.join("\n")
                    );
                    self.sessions.answer(id, &Answer::Refused(text));
                }
            }
        }
    }

    /// Sends a client what waits for it, and makes the next part of its answer as it reads.
    fn serve(&mut self, id: u64) {
        while let Some(next) = self.sessions.flush(id, &mut self.watch.now()) {
            if let Some(voter) = self.voters.get(&next) {
                let shown = Shown {
                    status: voter.status(),
                    cluster: voter.plan.name.cluster.as_deref().map(str::to_owned),
                    needed_by: voter.needed_by(),
                };
                self.sessions.answer(id, &Answer::Resource(Box::new(shown)));
            }
            if !self.sessions.is_showing(id) {
                self.sessions.answer(id, &Answer::Done);
            }
        }
    }
}

/// Raises the open-file limit to fit the sockets of these resources.
fn raise_fd_limit(plans: &[Plan]) -> Result<(), Error> {
    // Both streams of each peer, those that a second attempt makes meanwhile, and the address of the resource.
    let needed = plans.iter().map(|plan| 4 * plan.peers.len() as u64 + 1).sum::<u64>() + DESCRIPTORS_OTHER;
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).map_err(io::Error::from)?;
    if needed <= soft {
        return Ok(());
    }
    if needed > hard {
        return Err(Error::Descriptors { resources: plans.len(), needed, limit: hard });
    }
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_err(io::Error::from)?)
}
