//! The deliverer: the one process that empties the spool. It ends when nothing is left to do.
//!
//! At most one thread serves a sink, so a sink that hangs does not delay the others. After a failure a sink gets a
//! pause, longer each time. An event that failed is tried again after the events that did not. Every delivery and every
//! pause has a limit, and so has the age of an event.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use palisade_os::clock::unix_seconds;
use palisade_os::error::sentence;
use palisade_os::file;

use crate::config::{Config, Sink};
use crate::event::Event;
use crate::paths::Paths;
use crate::sinks::{self, Delivered};
use crate::spool::{Delivery, Entry, Spool, SpoolError};
use crate::state::State;

/// Pause after the first failure of a sink; doubled with each further one.
const PAUSE_FIRST: Duration = Duration::from_secs(1);

/// Longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// How long an emergency handler may deliver an entry itself, in seconds.
pub const CLAIM_S: u64 = 60;

/// How often a broken configuration, or a full disk, is looked at again.
const RECHECK: Duration = Duration::from_secs(5);

/// Empties the spool, unless another process does.
pub fn drain(paths: &Paths, spool: &Spool) {
    loop {
        // After it gives back the lock, this process looks at the spool once more. So an event that comes while the
        // lock is held is seen here, and a later one by the process of its own handler.
        let Some(right) = spool.deliverer() else { return };
        Deliverer::new(paths, spool).run();
        drop(right);
        if spool.list().is_empty() {
            return;
        }
    }
}

/// What wakes the deliverer.
enum Wake {
    /// Something new in the spool.
    Spool,
    /// A delivery ended.
    Done { name: String, sink: String, result: Delivered, took_ms: u64 },
}

/// Whether a sink is busy, and its retry backoff.
#[derive(Default)]
struct SinkBackoff {
    busy: bool,
    failures: u32,
    until: Option<Instant>,
}

struct Deliverer<'a> {
    paths: &'a Paths,
    spool: &'a Spool,
    config: Config,
    broken: Option<String>,
    entries: BTreeMap<String, Entry>,
    backoffs: BTreeMap<String, SinkBackoff>,
    wake: Sender<Wake>,
    woken: Receiver<Wake>,
}

impl<'a> Deliverer<'a> {
    fn new(paths: &'a Paths, spool: &'a Spool) -> Self {
        let (wake, woken) = channel();
        Self {
            paths,
            spool,
            config: Config::default(),
            broken: None,
            entries: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            wake,
            woken,
        }
    }

    fn run(mut self) {
        watch(self.spool.directory(), self.wake.clone());
        self.spool.sweep();
        loop {
            self.load_config();
            self.tell_suppressed();
            let claimed = self.load_entries();
            self.route();
            self.give_up();
            self.remove_finished();
            self.start();
            self.write_metrics();
            let idle = self.entries.is_empty() && self.backoffs.values().all(|backoff| !backoff.busy);
            let pause = self.pause(claimed);
            let gone = !self.spool.directory().is_dir();
            if gone || (idle && !claimed && pause.is_none()) {
                return;
            }
            let woken = self.woken.recv_timeout(pause.unwrap_or(PAUSE_MAX));
            if let Ok(Wake::Done { name, sink, result, took_ms }) = woken {
                self.done(&name, &sink, &result, took_ms);
            }
        }
    }

    /// While the configuration is broken, mail goes to the recipients in the handler line, or to root.
    fn load_config(&mut self) {
        match Config::load(&self.paths.config()) {
            Ok(config) => (self.config, self.broken) = (config, None),
            Err(error) => {
                let text = broken_text(&error);
                if self.broken.as_ref() != Some(&text) {
                    tracing::error!("{text}");
                }
                (self.config, self.broken) = (Config::default(), Some(text));
            }
        }
    }

    /// Puts what the rate limit kept back into the spool when its window is over.
    fn tell_suppressed(&self) {
        let now = unix_seconds();
        if State::load(self.spool).limiter.closed(now).is_empty() {
            return;
        }
        let told = State::update(self.spool, |state| state.limiter.closed(now));
        for (sink, event) in told.inspect_err(|error| tracing::error!("{error}")).unwrap_or_default() {
            let mut entry = Entry::new(event);
            entry.event.time = now;
            entry.routed = true;
            entry.deliveries.insert(sink, Delivery::default());
            log_failure(self.spool.put(&entry, usize::MAX));
        }
    }

    /// Reads new entries. Says whether an emergency handler is delivering one itself.
    fn load_entries(&mut self) -> bool {
        let now = unix_seconds();
        let mut claimed = false;
        for name in self.spool.list() {
            if self.entries.contains_key(&name) {
                continue;
            }
            match self.spool.load(&name) {
                // A claim that ends later than a new one would was made before the clock was set back.
                Ok(entry) if (now..=now + CLAIM_S).contains(&entry.claimed_until) => claimed = true,
                Ok(entry) => _ = self.entries.insert(name, entry),
                Err(error) => {
                    tracing::error!("{error}");
                    self.spool.set_aside(&name);
                }
            }
        }
        claimed
    }

    /// Decides which sinks take the new events.
    fn route(&mut self) {
        let (now, policy) = (unix_seconds(), self.config.rate_limit);
        for (name, entry) in self.entries.iter_mut().filter(|(_, entry)| !entry.routed) {
            if self.broken.is_some() && !entry.deliveries.is_empty() {
                continue;
            }
            let sinks = self.config.sinks_for(&entry.event);
            let first = entry.deliveries.is_empty();
            let routed = State::update(self.spool, |state| {
                if first {
                    *state.events.entry(entry.event.event.name().to_owned()).or_default() += 1;
                    state.unrouted += u64::from(sinks.is_empty());
                }
                for sink in &sinks {
                    if entry.deliveries.contains_key(&sink.name) {
                        continue;
                    }
                    let emergency = entry.event.event.is_emergency();
                    let admitted = emergency || state.limiter.admit(&sink.name, &entry.event, policy, now);
                    state.sink(&sink.name).suppressed += u64::from(!admitted);
                    entry.deliveries.insert(sink.name.clone(), Delivery { attempts: 0, done: !admitted });
                }
            });
            if let Err(error) = routed {
                tracing::error!("{error}");
                continue;
            }
            if sinks.is_empty() {
                tracing::warn!("No sink matches this event: {}", entry.event.subject);
            }
            entry.routed = self.broken.is_none();
            log_failure(self.spool.update(name, entry));
        }
    }

    /// Gives up what was tried for too long, and what is for a sink that is not configured.
    fn give_up(&mut self) {
        let now = unix_seconds();
        for (name, entry) in &mut self.entries {
            let late = now.saturating_sub(entry.event.time) > self.config.retry_for.as_secs();
            let sinks = self.config.sinks_for(&entry.event);
            let mut given_up = Vec::new();
            for (sink, delivery) in entry.deliveries.iter_mut().filter(|(_, delivery)| !delivery.done) {
                let gone = self.broken.is_none() && !sinks.iter().any(|have| have.name == *sink);
                if (late && delivery.attempts > 0) || gone {
                    delivery.done = true;
                    let why = if gone {
                        "the sink is not configured"
                    } else {
                        "the retry period (retry-for-s) expired"
                    };
                    tracing::error!(
                        "Abandoning delivery of \"{}\" to sink {sink}: {why}.",
                        entry.event.subject
                    );
                    given_up.push(sink.clone());
                }
            }
            entry.routed |= late;
            if given_up.is_empty() {
                continue;
            }
            let noted = State::update(self.spool, |state| {
                given_up.iter().for_each(|sink| state.sink(sink).given_up += 1);
            });
            log_failure(noted.and_then(|()| self.spool.update(name, entry)));
        }
    }

    fn remove_finished(&mut self) {
        let spool = self.spool;
        self.entries.retain(|name, entry| {
            if !entry.finished() {
                return true;
            }
            if let Err(error) = spool.remove(name) {
                // It stays in memory as finished. Otherwise it would be read and delivered again.
                tracing::error!("{error}");
                return true;
            }
            false
        });
    }

    /// Gives each free sink its next event: the one with the fewest failures, then the oldest.
    fn start(&mut self) {
        let now = Instant::now();
        let mut next: BTreeMap<String, (u32, String)> = BTreeMap::new();
        for (name, entry) in &self.entries {
            for (sink, delivery) in entry.deliveries.iter().filter(|(_, delivery)| !delivery.done) {
                let best = next.entry(sink.clone()).or_insert((u32::MAX, String::new()));
                if delivery.attempts < best.0 {
                    *best = (delivery.attempts, name.clone());
                }
            }
        }
        for (sink, (_, name)) in next {
            let backoff = self.backoffs.entry(sink.clone()).or_default();
            if backoff.busy || backoff.until.is_some_and(|until| until > now) {
                continue;
            }
            let Some(entry) = self.entries.get(&name) else { continue };
            let Some(sink) = self.config.sinks_for(&entry.event).into_iter().find(|have| have.name == sink)
            else {
                continue;
            };
            let event = with_config_error(&entry.event, self.broken.as_deref());
            backoff.busy = true;
            self.spawn(name, sink, event);
        }
    }

    fn spawn(&self, name: String, sink: Sink, event: Event) {
        let (wake, paths) = (self.wake.clone(), self.paths.clone());
        let (entry, sink_name) = (name.clone(), sink.name.clone());
        let spawned = std::thread::Builder::new().spawn(move || {
            let (result, took_ms) = sinks::deliver(&sink, &event, &paths);
            // The deliverer waits for all deliveries, so it is there.
            let _ = wake.send(Wake::Done { name, sink: sink.name, result, took_ms });
        });
        if let Err(error) = spawned {
            let result = Err(anyhow::Error::new(error).context("Cannot start a thread"));
            let _ = self.wake.send(Wake::Done { name: entry, sink: sink_name, result, took_ms: 0 });
        }
    }

    fn done(&mut self, name: &str, sink: &str, result: &Delivered, took_ms: u64) {
        let backoff = self.backoffs.entry(sink.to_owned()).or_default();
        backoff.busy = false;
        let subject = self.entries.get(name).map_or_default(|entry| entry.event.subject.clone());
        match result {
            Ok(note) => {
                (backoff.failures, backoff.until) = (0, None);
                tracing::info!("Delivered \"{subject}\" to sink {sink} in {took_ms} ms.");
                if let Some(note) = note {
                    tracing::warn!("Partially delivered \"{subject}\" to sink {sink}: {note}");
                }
            }
            Err(error) => {
                let pause = PAUSE_FIRST.saturating_mul(1 << backoff.failures.min(9)).min(PAUSE_MAX);
                backoff.failures = backoff.failures.saturating_add(1);
                backoff.until = Some(Instant::now() + pause);
                let again = pause.as_secs();
                tracing::error!("Sink {sink} failed, next attempt in {again} s: {}", sentence(&**error));
            }
        }
        let noted = State::update(self.spool, |state| state.attempted(sink, result, took_ms, unix_seconds()));
        log_failure(noted);
        let Some(entry) = self.entries.get_mut(name) else { return };
        let Some(delivery) = entry.deliveries.get_mut(sink) else { return };
        match result {
            Ok(_) => delivery.done = true,
            Err(_) => delivery.attempts = delivery.attempts.saturating_add(1),
        }
        // A finished entry is removed at once, so nothing has to be noted in it.
        if !entry.finished() {
            log_failure(self.spool.update(name, entry));
        }
    }

    /// How long there is nothing to do unless something happens. `None` if nothing will be left to do.
    fn pause(&self, claimed: bool) -> Option<Duration> {
        let now = Instant::now();
        let waiting = |sink: &str| self.entries.values().any(|entry| entry.waits_for(sink));
        let backoffs = self.backoffs.iter().filter(|(sink, backoff)| !backoff.busy && waiting(sink));
        let backoffs = backoffs
            .filter_map(|(_, backoff)| backoff.until)
            .map(|until| until.saturating_duration_since(now));
        let window = State::load(self.spool).limiter.next_end();
        let window = window.map(|ends| Duration::from_secs(ends.saturating_sub(unix_seconds()).max(1)));
        let recheck = (claimed || self.broken.is_some() && !self.entries.is_empty()).then_some(RECHECK);
        let stuck = self.entries.values().any(Entry::finished).then_some(RECHECK);
        backoffs.chain(window).chain(recheck).chain(stuck).min().map(|pause| pause.min(PAUSE_MAX))
    }

    fn write_metrics(&self) {
        if let Some(path) = &self.config.textfile {
            let text = State::load(self.spool).metrics(&self.spool.usage());
            if let Err(error) = file::replace_unsynced(path, text, file::PUBLIC) {
                tracing::error!("Cannot update the metrics: {error}.");
            }
        }
    }
}

fn log_failure<T>(result: Result<T, SpoolError>) {
    if let Err(error) = result {
        tracing::error!("{error}");
    }
}

/// What the log and the mail say while the configuration is broken.
pub fn broken_text(error: &anyhow::Error) -> String {
    format!(
        "{error} Until this is fixed, mail goes to the recipients in the handler's arguments, or to root."
    )
}

/// The event, with a note that its sinks could not be found.
pub fn with_config_error(event: &Event, broken: Option<&str>) -> Event {
    let mut event = event.clone();
    if let Some(text) = broken {
        event.body = format!("{}\n\nThe notification configuration is invalid:\n{text}", event.body);
    }
    event
}

/// Wakes the deliverer when something is renamed into the spool. Without inotify the deliverer sees new events when
/// something else wakes it, and before it ends.
fn watch(directory: &Path, wake: Sender<Wake>) {
    let Ok(inotify) = Inotify::init(InitFlags::IN_CLOEXEC) else { return };
    if inotify.add_watch(directory, AddWatchFlags::IN_MOVED_TO).is_err() {
        return;
    }
    // Ends with the process, or when the deliverer is gone.
    let _ = std::thread::Builder::new().spawn(move || {
        while let Ok(events) = inotify.read_events() {
            let is_entry = |name: &std::ffi::OsStr| name.to_string_lossy().ends_with(".event");
            let new = events.iter().any(|event| event.name.as_deref().is_some_and(is_entry));
            if new && wake.send(Wake::Spool).is_err() {
                return;
            }
        }
    });
}
