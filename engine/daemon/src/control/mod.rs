//! The control socket: sessions of clients, their requests and what they subscribed to.
//!
//! - here: bytes and messages;
//! - [`commands`]: what each command does;
//! - [`at_rest`]: the state in a file, for clients that do not connect;
//! - [`snapshot`]: the core's state in the model of `palisade-control`.

mod at_rest;
pub(crate) mod commands;
mod snapshot;

use crate::core_api::{State, Time};
use crate::engine::{Engine, Token};
use crate::front::nbd::bind_unix;
use crate::ring::{Buf, Fd, Op};
use crate::sys;
use at_rest::StateFile;
use bytes::Bytes;
use palisade_control::{
    Action, ClientMessage, Event, EventBatch, FrameDecoder, PROTOCOL_VERSION, Refusal, Reply, ResourceStatus,
    ServerMessage, StateAtRest, code, diff, encode, resource_event,
};
use palisade_os::clock::unix_micros;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Clients at a time.
const SESSIONS_MAX: usize = 128;
/// How many of them may be others than root, who must not keep root out.
const GUESTS_MAX: usize = 32;
/// Time between two reports of how far a resync or verify is, as with the kernel's DRBD.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
/// Bytes a client may leave unread; the slow subscriber is cut off.
const OUTPUT_MAX: usize = 16 << 20;
/// The same for a guest.
const GUEST_OUTPUT_MAX: usize = 4 << 20;
/// Bytes of a guest's question, which is short.
const GUEST_INPUT_MAX: usize = 64 << 10;
/// Bytes received at once.
const RECEIVE_LEN: usize = 16 << 10;

/// Where an answer goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplyTo {
    session: u64,
    request: u64,
}

impl ReplyTo {
    /// Commands of the record that another engine left.
    pub(crate) const RECORD: Self = Self { session: 0, request: 0 };
}

struct Session {
    fd: Fd,
    /// Of another user than root and that of the engine: it may read the state, without secrets, and nothing else.
    guest: bool,
    decoder: FrameDecoder,
    queue: VecDeque<Bytes>,
    queued: usize,
    sending: bool,
    greeted: bool,
    /// A request is being answered, or the client subscribed: further requests wait.
    busy: bool,
    /// Nothing more is read; closed when the queue is empty.
    ending: bool,
    /// The last state told to a subscriber.
    told: Option<Option<ResourceStatus>>,
    /// Steps were told without the state of the resource as a whole, which is told when the turn ends.
    resource_due: bool,
    /// What was last told of the resource as a whole.
    resource_told: Option<Event>,
}

/// Listener and sessions.
pub(crate) struct Control {
    listener: Fd,
    path: PathBuf,
    sessions: HashMap<u64, Session>,
    /// When subscribers are told next how far a resync or verify is.
    progress: Option<Time>,
    /// States of this turn that nobody was told of yet.
    steps: Vec<ResourceStatus>,
    pub(crate) rest: StateFile,
}

/// The control socket of a resource.
pub(crate) fn socket_in(runtime: &Path, name: &str) -> PathBuf {
    runtime.join(format!("{name}.sock"))
}

impl Control {
    /// Listens on the resource's control socket.
    ///
    /// # Errors
    /// The socket cannot be made.
    pub(crate) fn listen(runtime: &Path, name: &str) -> io::Result<Self> {
        let path = socket_in(runtime, name);
        StateAtRest::clear(&path)?;
        let listener = Rc::new(bind_unix(&path, true)?);
        Ok(Self {
            listener,
            path,
            sessions: HashMap::new(),
            progress: None,
            steps: Vec::new(),
            rest: StateFile::default(),
        })
    }

    /// The control socket; other files of the engine lie beside it.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether every answer has been sent.
    pub(crate) fn is_flushed(&self) -> bool {
        self.sessions.values().all(|s| s.queue.is_empty() && !s.sending)
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        // It may be gone already.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Session {
    /// Bytes it may send before they are a message.
    const fn input_max(&self) -> usize {
        if self.guest { GUEST_INPUT_MAX } else { palisade_control::FRAME_BYTES_MAX + 4 }
    }

    /// Remembers what is told of the resource as a whole.
    fn note(&mut self, events: &[Event]) {
        let last = events.iter().rev().find(|event| matches!(event, Event::Resource { .. }));
        self.resource_told = last.cloned().or_else(|| self.resource_told.take());
    }

    fn put(&mut self, message: &ServerMessage) {
        match encode(message) {
            Ok(bytes) => {
                self.queued += bytes.len();
                self.queue.push_back(Bytes::from(bytes));
            }
            Err(e) => {
                tracing::error!("cannot send a reply to a control client: {e}");
                self.ending = true;
            }
        }
    }
}

impl Engine {
    pub(crate) fn control_accept(&mut self) {
        self.ring.push(Token::ControlAccept, Op::Accept { fd: Rc::clone(&self.control.listener) });
    }

    pub(crate) fn control_accepted(&mut self, socket: Option<Fd>) {
        self.control_accept();
        let Some(fd) = socket else { return };
        let guest = !sys::is_trusted(fd.as_fd());
        let guests = self.control.sessions.values().filter(|session| session.guest).count();
        if self.control.sessions.len() >= SESSIONS_MAX || guest && guests >= GUESTS_MAX {
            tracing::warn!("{}: rejected a control client: too many connections", self.name);
            return;
        }
        let session = Session {
            fd,
            guest,
            decoder: FrameDecoder::new(),
            queue: VecDeque::new(),
            queued: 0,
            sending: false,
            greeted: false,
            busy: false,
            ending: false,
            told: None,
            resource_due: false,
            resource_told: None,
        };
        let id = self.id();
        self.control.sessions.insert(id, session);
        self.control_receive(id);
    }

    /// Gives the control socket another name. Clients stay connected.
    #[expect(clippy::disallowed_methods, reason = "renames a socket")]
    pub(crate) fn control_renamed(&mut self, name: &str) -> io::Result<()> {
        let path = self.control.path.with_file_name(format!("{name}.sock"));
        std::fs::rename(&self.control.path, &path)?;
        self.handlers.launcher.rename(&path);
        self.control.path = path;
        for told in self.control.sessions.values_mut().filter_map(|s| s.told.as_mut()?.as_mut()) {
            told.name = name.to_owned();
        }
        Ok(())
    }

    fn control_receive(&mut self, id: u64) {
        if let Some(session) = self.control.sessions.get(&id) {
            let buf = Buf::Plain(vec![0; RECEIVE_LEN]);
            let op = Op::Recv { fd: Rc::clone(&session.fd), buf, all: false };
            self.ring.push(Token::ControlReceive(id), op);
        }
    }

    pub(crate) fn control_received(&mut self, id: u64, op: Op, result: &io::Result<u32>) {
        let Some(session) = self.control.sessions.get_mut(&id) else { return };
        let Op::Recv { buf: Buf::Plain(bytes), .. } = op else { return };
        match result {
            Ok(count) if *count > 0 => {
                session.decoder.push(bytes.get(..*count as usize).unwrap_or_default());
                self.control_messages(id);
                self.control_receive(id);
            }
            _ => drop(self.control.sessions.remove(&id)),
        }
    }

    /// Takes the requests that arrived, one at a time.
    fn control_messages(&mut self, id: u64) {
        while let Some(session) = self.control.sessions.get_mut(&id) {
            if session.busy || session.ending {
                // A client that goes on talking without reading answers is cut off.
                if session.decoder.pending_bytes() > session.input_max() {
                    sys::shutdown(session.fd.as_fd());
                }
                return;
            }
            match session.decoder.next_message::<ClientMessage>() {
                Ok(None) if session.decoder.pending_bytes() > session.input_max() => {
                    sys::shutdown(session.fd.as_fd());
                    session.ending = true;
                }
                Ok(None) => return,
                Ok(Some(message)) => self.control_message(id, message),
                Err(e) => {
                    tracing::warn!("{}: disconnected a control client: {e}", self.name);
                    sys::shutdown(session.fd.as_fd());
                    session.ending = true;
                }
            }
        }
    }

    fn control_message(&mut self, id: u64, message: ClientMessage) {
        // This engine ends, and another one may go on from what was recorded. A command that is carried out now would be
        // lost, and who greets now belongs to the next engine.
        if self.exit || self.successor.is_some() {
            return;
        }
        let (resource, version) = (self.name.clone(), palisade_os::version!().to_owned());
        let Some(session) = self.control.sessions.get_mut(&id) else { return };
        match message {
            ClientMessage::Hello { protocol: PROTOCOL_VERSION, program } => {
                tracing::debug!("{program} connected");
                session.greeted = true;
                session.put(&ServerMessage::Hello { protocol: PROTOCOL_VERSION, resource, version });
            }
            ClientMessage::Hello { .. } => {
                session.put(&ServerMessage::Incompatible { protocol: PROTOCOL_VERSION, version });
                session.ending = true;
            }
            ClientMessage::Request { id: request, command }
                if session.greeted && session.guest && !command.only_reads() =>
            {
                let why = format!("Only root may run the command '{}'.", command.verb());
                let reply = Reply::Refused(Refusal::new(code::PERM).with_info(why));
                session.put(&ServerMessage::Reply { id: request, reply });
            }
            ClientMessage::Request { id: request, command } if session.greeted => {
                session.busy = true;
                self.command(ReplyTo { session: id, request }, command);
                self.feed();
            }
            ClientMessage::Request { .. } => {
                sys::shutdown(session.fd.as_fd());
                session.ending = true;
            }
        }
    }

    /// Whether an answer is for somebody who must not read secrets.
    pub(crate) fn is_for_guest(&self, to: ReplyTo) -> bool {
        self.control.sessions.get(&to.session).is_none_or(|session| session.guest)
    }

    /// Whether whoever asks lives in another network than this engine.
    pub(crate) fn is_from_other_network(&self, to: ReplyTo) -> bool {
        self.control
            .sessions
            .get(&to.session)
            .is_some_and(|session| sys::is_in_other_network(session.fd.as_fd()))
    }

    /// Answers a request; the client may have gone.
    pub(crate) fn reply(&mut self, to: ReplyTo, reply: Reply) {
        self.record.due = true;
        if to == ReplyTo::RECORD {
            self.resumed(&reply);
            return;
        }
        if let Some(session) = self.control.sessions.get_mut(&to.session) {
            session.put(&ServerMessage::Reply { id: to.request, reply });
            session.busy = false;
        }
    }

    fn subscribe(&mut self, to: ReplyTo) {
        let status = self.resource_status();
        self.reply(to, Reply::done());
        if let Some(session) = self.control.sessions.get_mut(&to.session) {
            let mut events = diff(None, status.as_ref(), true);
            events.push(Event::ExistsEnd);
            session.note(&events);
            session.put(&ServerMessage::Events(batch(events)));
            session.told = Some(status);
            session.busy = true;
        }
    }

    /// Tells subscribers what changed in this turn.
    pub(crate) fn publish(&mut self) {
        let mut steps = std::mem::take(&mut self.control.steps);
        if !self.exit {
            // The last step is the present state, which is told in full below.
            steps.pop();
        }
        if std::mem::take(&mut self.status_changed) && self.is_followed() {
            steps.iter().for_each(|s| self.tell_step(s));
            let status = if self.exit { None } else { self.resource_status() };
            self.tell(status.as_ref());
            let now = self.now();
            let peer_devices = status.iter().flat_map(|s| &s.connections).flat_map(|c| &c.peer_devices);
            let progresses = peer_devices.into_iter().any(|p| p.sync.is_some());
            self.control.progress = progresses.then_some(now + PROGRESS_INTERVAL);
        }
    }

    /// When [`Self::control_timers`] has something to do.
    pub(crate) fn control_deadline(&self) -> Option<Time> {
        self.control.progress
    }

    /// Has subscribers told how far a resync or verify is.
    pub(crate) fn control_timers(&mut self, now: Time) {
        if self.control.progress.is_some_and(|at| at <= now) {
            self.control.progress = None;
            self.status_changed |= self.is_followed();
        }
    }

    /// States that may not last until the end of the turn are told as well, as the kernel does.
    pub(crate) fn passes(&mut self, states: &State) {
        self.status_changed = true;
        if self.is_followed() {
            let step = self.core.as_ref().map(|c| self.status_of(&c.status_in(states)));
            self.control.steps.extend(step);
        }
    }

    fn is_followed(&self) -> bool {
        self.control.sessions.values().any(|s| s.told.is_some())
    }

    /// Tells subscribers of a step within this turn. Of the resource as a whole it tells whether I/O is suspended: a
    /// freeze before the other changes, its end after them. Role, and whether the resource may be promoted, are told when the turn ends:
    /// nobody shall promote because of a state that lasted an instant.
    fn tell_step(&mut self, step: &ResourceStatus) {
        for session in self.control.sessions.values_mut() {
            let Some(told) = &mut session.told else { continue };
            let mut events = diff(told.as_ref(), Some(step), false);
            let known = told.is_some();
            *told = Some(step.clone());
            if known {
                events.retain(|e| !matches!(e, Event::Resource { .. }));
                session.resource_due = true;
                if let Some(suspended) =
                    session.resource_told.as_ref().and_then(|last| suspension(last, step))
                {
                    events.insert(if step.suspended() { 0 } else { events.len() }, suspended);
                }
            }
            session.note(&events);
            if !events.is_empty() {
                session.put(&ServerMessage::Events(batch(events)));
            }
        }
    }

    fn tell(&mut self, status: Option<&ResourceStatus>) {
        for session in self.control.sessions.values_mut() {
            let Some(told) = &mut session.told else { continue };
            let mut events = diff(told.as_ref(), status, false);
            let due = std::mem::take(&mut session.resource_due);
            let said = events.iter().any(|e| matches!(e, Event::Resource { .. }));
            if let Some(now) = status.filter(|_| due && !said) {
                events.insert(0, resource_event(Action::Change, now));
            }
            if !events.is_empty() {
                *told = status.cloned();
                session.note(&events);
                session.put(&ServerMessage::Events(batch(events)));
            }
        }
    }

    /// Tells subscribers about one event that is no change of state.
    pub(crate) fn publish_event(&mut self, event: &Event) {
        for step in std::mem::take(&mut self.control.steps) {
            self.tell_step(&step);
        }
        for session in self.control.sessions.values_mut().filter(|s| s.told.is_some()) {
            session.put(&ServerMessage::Events(batch(vec![event.clone()])));
        }
    }

    pub(crate) fn flush_control(&mut self) {
        let ids: Vec<u64> = self.control.sessions.keys().copied().collect();
        for id in ids {
            self.control_messages(id);
            let Some(session) = self.control.sessions.get_mut(&id) else { continue };
            if session.queued > if session.guest { GUEST_OUTPUT_MAX } else { OUTPUT_MAX } {
                tracing::warn!("{}: disconnected a control client that is not reading its output", self.name);
                sys::shutdown(session.fd.as_fd());
                session.queue.clear();
                session.queued = 0;
                session.told = None;
                session.ending = true;
            }
            if session.sending {
                continue;
            }
            if session.queue.is_empty() {
                if session.ending {
                    sys::shutdown(session.fd.as_fd());
                }
                continue;
            }
            let count = session.queue.len().min(crate::ring::SEND_CHUNKS_MAX);
            let chunks: Vec<Bytes> = session.queue.drain(..count).collect();
            session.queued -= chunks.iter().map(Bytes::len).sum::<usize>();
            session.sending = true;
            self.ring.push(Token::ControlSend(id), Op::send(Rc::clone(&session.fd), chunks));
        }
    }

    pub(crate) fn control_sent(&mut self, id: u64, op: Op, result: io::Result<u32>) {
        let Some(session) = self.control.sessions.get_mut(&id) else { return };
        session.sending = false;
        let (Op::Send { message, .. }, Ok(count)) = (op, result) else {
            self.control.sessions.remove(&id);
            return;
        };
        for chunk in crate::ring::unsent(message.chunks, count as usize).into_iter().rev() {
            session.queued += chunk.len();
            session.queue.push_front(chunk);
        }
    }
}

/// What was last told of a resource, with the reasons for which I/O is suspended now; none if they are the same.
fn suspension(last: &Event, now: &ResourceStatus) -> Option<Event> {
    let mut event = last.clone();
    let Event::Resource { action, value, .. } = &mut event else { return None };
    let reasons = |of: &ResourceStatus| {
        (of.suspended_user, of.suspended_no_data, of.suspended_fencing, of.suspended_quorum)
    };
    if reasons(value) == reasons(now) {
        return None;
    }
    *action = Action::Change;
    (value.suspended_user, value.suspended_no_data, value.suspended_fencing, value.suspended_quorum) =
        reasons(now);
    Some(event)
}

fn batch(events: Vec<Event>) -> EventBatch {
    EventBatch { time_us: unix_micros(), events }
}
