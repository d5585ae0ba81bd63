//! `events2`: the events of all engines in one stream (`spec/cli.md` §13).
//!
//! Every control socket in the runtime directory is subscribed to, the directory is watched for new
//! ones, and the lines of the kernel's own `drbdsetup events2` are mixed in where the module is loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::{Child, ChildStdout, Command as Process, Stdio};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use palisade_control::render::{EventPrinter, colored};
use palisade_control::{
    Action, Client, ClientError, Event, EventBatch, EventStream, NESTED_ENV, diff, make_runtime_dir,
    running_resources, runtime_dir, states_at_rest,
};
use palisade_os::Deadline;
use palisade_os::clock::unix_micros;
use palisade_ui::{Failure, try_print};
use palisade_volume::engines::{self, QUERY_TIMEOUT, Server};

use super::{Call, EXIT_USAGE, hand_over};

/// A socket appears in the directory a moment before its engine listens.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(2);
const LISTEN_POLL: Duration = Duration::from_millis(10);
/// How often engines are looked for of which nothing told, or that did not answer when they appeared.
const RESCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The same where the kernel does not tell of new engines.
const UNWATCHED_INTERVAL: Duration = Duration::from_secs(1);
/// How long such an engine may take. The others are not followed meanwhile.
const RESCAN_TIMEOUT: Duration = Duration::from_millis(500);
/// Where the module's tools end their present state.
const EXISTS_END: &str = "exists -";

pub fn events2(c: &Call<'_>) -> Result<i32, Failure> {
    let color = super::wants_color(c)?;
    let with_diff = c.scanned.flag("diff").is_some_and(|v| v != "no");
    let polled = c.is_set("poll");
    engines::refuse_nesting()?;
    let wanted = c.scanned.words.first().filter(|w| *w != "all").cloned();
    let mut kernel = None;
    match &wanted {
        Some(name) => {
            if let Server::Kernel(tool) = engines::server_of(name)? {
                return hand_over(&tool, c.args);
            }
        }
        None => {
            kernel = engines::loaded_kernel()?.map(|k| KernelEvents::start(&k, c.args)).transpose()?;
            if kernel.is_some() && polled {
                let why = "events2 --poll cannot follow all resources while the DRBD kernel module is loaded; \
                           specify one resource.";
                return Err(Failure::new(EXIT_USAGE, why));
            }
        }
    }
    let mut follower = Follower {
        printer: EventPrinter::new(c.is_set("statistics"), c.is_set("full")).with_diff(with_diff),
        timestamps: c.is_set("timestamps"),
        color,
        polled,
        once: c.is_set("now") && !polled,
        wanted,
        streams: BTreeMap::new(),
        fresh: BTreeSet::new(),
    };
    allow_many_streams();
    // The watch comes before the first look, so that no engine is missed in between.
    let watch = watch_directory()?;
    follower.present_state(kernel.as_mut())?;
    if !c.is_set("now") {
        return follower.follow(watch.as_ref(), kernel);
    }
    if polled {
        follower.present_states_on_demand()?;
    }
    Ok(0)
}

/// How often a new state was asked for on standard input, and whether more may be asked for.
fn asked() -> (usize, bool) {
    let mut bytes = [0; 64];
    let read = nix::unistd::read(std::io::stdin(), &mut bytes).unwrap_or(0);
    let bytes = bytes.get(..read).unwrap_or_default();
    let understood = bytes.iter().take_while(|b| b"n\n".contains(b));
    let (known, times) = understood.fold((0, 0), |(k, n), b| (k + 1, n + usize::from(*b == b'n')));
    (times, read > 0 && known == read)
}

/// Each engine takes an open file, and a shell allows 1024 of them.
fn allow_many_streams() {
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

/// `None` where the kernel has no more watches for this user: each device takes one.
fn watch_directory() -> Result<Option<Inotify>, Failure> {
    let directory = runtime_dir();
    let failed = |e: &dyn std::fmt::Display| {
        Failure::new(EXIT_USAGE, format!("Cannot watch {}: {e}.", directory.display()))
    };
    make_runtime_dir(&directory).map_err(|e| failed(&e))?;
    let watch = match Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK) {
        Err(Errno::EMFILE | Errno::ENFILE) => return Ok(None),
        watch => watch.map_err(|e| failed(&e))?,
    };
    match watch.add_watch(&directory, AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO) {
        Err(Errno::ENOSPC) => Ok(None),
        added => added.map(|_| Some(watch)).map_err(|e| failed(&e)),
    }
}

struct Follower {
    printer: EventPrinter,
    timestamps: bool,
    color: bool,
    /// Standard input asks for the present state.
    polled: bool,
    /// Only the present state is printed.
    once: bool,
    wanted: Option<String>,
    streams: BTreeMap<String, EventStream>,
    /// Streams that were not read since their first batch.
    fresh: BTreeSet<String>,
}

impl Follower {
    fn wants(&self, resource: &str) -> bool {
        self.wanted.as_ref().is_none_or(|w| w == resource)
    }

    fn add_stream(&mut self, name: String, stream: EventStream) {
        self.fresh.insert(name.clone());
        self.streams.insert(name, stream);
    }

    /// Stops following an engine, if it is followed, and adds the lines that destroy its objects.
    fn remove_stream(&mut self, name: &str, out: &mut String) {
        if self.streams.remove(name).is_some() {
            let now = unix_micros();
            for line in self.printer.forget(name) {
                self.line(now, &line, out);
            }
        }
    }

    /// Prints `exists` lines of everything, closed by one `exists -`.
    fn present_state(&mut self, kernel: Option<&mut KernelEvents>) -> Result<(), Failure> {
        let mut out = String::new();
        if let Some(kernel) = kernel {
            kernel.present_state(&mut out)?;
        }
        let names = super::running_resources()?;
        // As in `status`, a query of all resources wakes no engine that is at rest.
        let unasked = if self.once && self.wanted.is_none() { &names[..] } else { &[] };
        let (at_rest, _) = states_at_rest(&runtime_dir(), unasked);
        let mut at_rest = at_rest.iter().peekable();
        let mut now = unix_micros();
        for name in names {
            if !self.wants(&name) {
                continue;
            }
            if let Some(status) = at_rest.next_if(|status| status.name == name) {
                let batch = EventBatch { time_us: now, events: diff(None, Some(status), true) };
                self.batch(&batch, None, &mut out);
                continue;
            }
            let Ok((stream, first)) = subscribe(&name, QUERY_TIMEOUT) else { continue };
            now = first.time_us;
            self.batch(&first, None, &mut out);
            self.add_stream(name, stream);
        }
        self.line(now, EXISTS_END, &mut out);
        show(&out);
        Ok(())
    }

    /// The present state anew for each time it is asked for.
    fn present_states_on_demand(&mut self) -> Result<(), Failure> {
        loop {
            let (times, go_on) = asked();
            for _ in 0..times {
                self.streams.clear();
                self.printer.clear();
                self.present_state(None)?;
            }
            if !go_on {
                return Ok(());
            }
        }
    }

    fn follow(&mut self, watch: Option<&Inotify>, mut kernel: Option<KernelEvents>) -> Result<i32, Failure> {
        let (stdout, stdin) = (std::io::stdout(), std::io::stdin());
        let interval = if watch.is_some() { RESCAN_INTERVAL } else { UNWATCHED_INTERVAL };
        let pause = PollTimeout::try_from(interval).unwrap_or(PollTimeout::MAX);
        let mut looked = Instant::now();
        loop {
            // The read that brought a subscription's first batch may have brought more, which poll cannot report.
            for name in std::mem::take(&mut self.fresh) {
                self.read_stream(&name);
            }
            let names: Vec<String> = self.streams.keys().cloned().collect();
            let ready = {
                // Only errors: the reader went away.
                let mut fds: Vec<PollFd<'_>> = vec![PollFd::new(stdout.as_fd(), PollFlags::empty())];
                fds.extend(watch.map(|w| PollFd::new(w.as_fd(), PollFlags::POLLIN)));
                fds.extend(self.streams.values().map(|s| PollFd::new(s.as_fd(), PollFlags::POLLIN)));
                fds.extend(kernel.as_ref().map(|k| PollFd::new(k.fd(), PollFlags::POLLIN)));
                fds.extend(self.polled.then(|| PollFd::new(stdin.as_fd(), PollFlags::POLLIN)));
                match poll(&mut fds, pause) {
                    Ok(_) => {}
                    Err(Errno::EINTR) => continue,
                    Err(e) => return Err(Failure::new(EXIT_USAGE, format!("Cannot wait for events: {e}."))),
                }
                fds.iter().map(|fd| fd.any().unwrap_or(false)).collect::<Vec<bool>>()
            };
            let mut ready = ready.into_iter();
            if ready.next().unwrap_or(false) {
                return Ok(0);
            }
            let changed = watch.filter(|_| ready.next().unwrap_or(false));
            for name in names {
                if ready.next().unwrap_or(false) {
                    self.read_stream(&name);
                }
            }
            if let Some(events) = kernel.as_mut()
                && ready.next().unwrap_or(false)
                && !events.forward()
            {
                kernel = None;
            }
            if self.polled && ready.next().unwrap_or(false) {
                let (times, go_on) = asked();
                if times > 0 {
                    self.look();
                }
                if !go_on {
                    return Ok(0);
                }
            }
            if let Some(watch) = changed {
                self.new_sockets(watch);
            }
            if looked.elapsed() >= interval {
                self.missed_engines();
                looked = Instant::now();
            }
        }
    }

    /// Prints what has changed since the last output. Engines report changes of states, but not of counters.
    fn look(&mut self) {
        let mut out = String::new();
        for name in self.streams.keys().cloned().collect::<Vec<_>>() {
            let Ok(Some(status)) = palisade_control::bundled_status(&name, QUERY_TIMEOUT) else { continue };
            let batch = EventBatch { time_us: unix_micros(), events: diff(None, Some(&status), true) };
            self.batch(&batch, Some(Action::Change), &mut out);
        }
        show(&out);
    }

    fn read_stream(&mut self, name: &str) {
        let Some(stream) = self.streams.get_mut(name) else { return };
        let (batches, open) = stream.arrived().unwrap_or_else(|_| (Vec::new(), false));
        let mut out = String::new();
        for batch in &batches {
            self.batch(batch, None, &mut out);
        }
        if !open {
            self.remove_stream(name, &mut out);
        }
        show(&out);
    }

    /// Follows engines that run and are not followed.
    fn missed_engines(&mut self) {
        let mut out = String::new();
        for name in running_resources().unwrap_or_default() {
            if self.wants(&name)
                && !self.streams.contains_key(&name)
                && let Ok((stream, first)) = subscribe(&name, RESCAN_TIMEOUT)
            {
                self.batch(&first, Some(Action::Create), &mut out);
                self.add_stream(name, stream);
            }
        }
        show(&out);
    }

    /// Follows engines that were started since.
    fn new_sockets(&mut self, watch: &Inotify) {
        let mut out = String::new();
        while let Ok(events) = watch.read_events() {
            let names = events
                .into_iter()
                .filter_map(|e| e.name)
                .filter_map(|n| n.to_str().and_then(|n| n.strip_suffix(".sock")).map(str::to_owned));
            for name in names.collect::<Vec<_>>() {
                if !self.wants(&name) {
                    continue;
                }
                // A new socket under a known name: the old engine is gone.
                self.remove_stream(&name, &mut out);
                let Some((stream, first)) = subscribe_when_listening(&name) else { continue };
                self.batch(&first, Some(Action::Create), &mut out);
                self.add_stream(name, stream);
            }
        }
        show(&out);
    }

    /// Adds the lines of a batch; `instead` replaces `exists`.
    fn batch(&mut self, batch: &EventBatch, instead: Option<Action>, out: &mut String) {
        for event in &batch.events {
            if matches!(event, Event::ExistsEnd) {
                continue;
            }
            let replaced = instead.map(|action| with_action(event.clone(), action));
            if let Some(line) = self.printer.line(replaced.as_ref().unwrap_or(event)) {
                self.line(batch.time_us, &line, out);
            }
        }
    }

    fn line(&self, time_us: u64, line: &str, out: &mut String) {
        if self.timestamps {
            out.push_str(&timestamp(time_us, TimeZone::system()));
            out.push(' ');
        }
        if self.color {
            out.push_str(&colored(line));
        } else {
            out.push_str(line);
        }
        out.push('\n');
    }
}

/// `YYYY-MM-DDThh:mm:ss.uuuuuu+hh:mm` of that many microseconds since 1970.
fn timestamp(time_us: u64, zone: TimeZone) -> String {
    let time = i64::try_from(time_us).ok().and_then(|time| Timestamp::from_microsecond(time).ok());
    let time = time.unwrap_or_default().to_zoned_datetime(zone);
    time.strftime("%Y-%m-%dT%H:%M:%S%.6f%:z").to_string()
}

/// Prints, and ends the program if nobody reads.
fn show(text: &str) {
    if !text.is_empty() && !try_print(text) {
        std::process::exit(0);
    }
}

fn with_action(mut event: Event, with: Action) -> Event {
    match &mut event {
        Event::Resource { action, .. }
        | Event::Device { action, .. }
        | Event::Connection { action, .. }
        | Event::PeerDevice { action, .. }
        | Event::Path { action, .. } => *action = with,
        Event::Helper { .. } | Event::Rename { .. } | Event::ExistsEnd => {}
    }
    event
}

fn subscribe(name: &str, limit: Duration) -> Result<(EventStream, EventBatch), ClientError> {
    let mut stream = Client::connect(name, limit)?.subscribe(limit)?;
    let first = stream.next_batch(Some(limit))?;
    Ok((stream, first))
}

fn subscribe_when_listening(name: &str) -> Option<(EventStream, EventBatch)> {
    let give_up = Deadline::after(LISTEN_TIMEOUT);
    loop {
        match subscribe(name, QUERY_TIMEOUT) {
            Ok(both) => return Some(both),
            Err(ClientError::NotRunning { .. }) if !give_up.is_over() => {
                std::thread::sleep(LISTEN_POLL);
            }
            Err(_) => return None,
        }
    }
}

/// The lines of the kernel's `drbdsetup events2`.
struct KernelEvents {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl KernelEvents {
    fn start(kernel: &palisade_control::Kernel, args: &[String]) -> Result<Self, Failure> {
        let failed = |e: &dyn std::fmt::Display| {
            Failure::new(EXIT_USAGE, format!("Cannot run {}: {e}.", kernel.drbdsetup().display()))
        };
        let mut child = Process::new(kernel.drbdsetup())
            .args(args)
            .env(NESTED_ENV, "1")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|e| failed(&e))?;
        let stdout = child.stdout.take().ok_or_else(|| failed(&"cannot capture its standard output"))?;
        Ok(Self { child, lines: BufReader::new(stdout) })
    }

    fn fd(&self) -> BorrowedFd<'_> {
        self.lines.get_ref().as_fd()
    }

    /// Copies the lines up to the end of the present state, without that end.
    fn present_state(&mut self, out: &mut String) -> Result<(), Failure> {
        loop {
            let mut line = String::new();
            let read = self
                .lines
                .read_line(&mut line)
                .map_err(|e| Failure::new(EXIT_USAGE, format!("Cannot read the kernel's events: {e}.")))?;
            if read == 0 || line.trim_end().ends_with(EXISTS_END) {
                return Ok(());
            }
            out.push_str(&line);
        }
    }

    /// Copies what has arrived; false when the tool ended.
    fn forward(&mut self) -> bool {
        let mut out = String::new();
        loop {
            let mut line = String::new();
            match self.lines.read_line(&mut line) {
                Ok(0) | Err(_) => {
                    show(&out);
                    return false;
                }
                Ok(_) => out.push_str(&line),
            }
            // Only whole lines are written by the tool; what is left would block.
            if self.lines.buffer().is_empty() {
                show(&out);
                return true;
            }
        }
    }
}

impl Drop for KernelEvents {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use jiff::tz::offset;

    use super::*;

    #[test]
    fn a_timestamp_has_microseconds_and_the_offset() {
        let zone = TimeZone::fixed(offset(-3));
        assert_eq!(timestamp(1_000_000_000_000_007, zone), "2001-09-08T22:46:40.000007-03:00");
    }
}
