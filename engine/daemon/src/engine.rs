//! The loop: completions in, core in the middle, operations out.
//!
//! One turn: wait; hand every completion to the part it belongs to, which turns it into inputs of the core;
//! after each input, carry out what the core wants (operations are queued, not yet submitted); flush the
//! queues of all streams; submit everything at once with the next wait.

use crate::checkpoint::Checkpoints;
use crate::config::Local;
use crate::control::commands::Claim;
use crate::control::{Control, ReplyTo};
use crate::core_api::{
    AdminError, AdminId, Command, Core, Event, Input, IoId, LogLevel, NodeId, Output, Stream, Time, VolumeNr,
};
use crate::digests::Digests;
use crate::disk::{Backing, Job, Outcome};
use crate::flow::Flow;
use crate::front::Front;
use crate::front::nbd::Socket;
use crate::front::takeover::OrphanSlot;
use crate::handlers::Handlers;
use crate::history::HistoryState;
use crate::launcher::Launcher;
use crate::net::peers::Net;
use crate::net::{Agreed, LinkId};
use crate::obstacles::Failures;
use crate::offload::Callback;
use crate::record::Record;
use crate::resync_order::ResyncOrder;
use crate::ring::{Done, Fd, Op, Ring};
use crate::scrub::Scrubs;
use crate::sys;
use crate::tick::Tick;
use crate::view::Views;
use crate::view::gate::{Content, Write};
use bytes::Bytes;
use palisade_control::Reply;
use palisade_export::{BackendKind, BufferPool};
use palisade_metadata::vote_file::VoteFile;
use palisade_os::systemd::{self, Watchdog};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Unused payload memory kept for later.
const POOL_IDLE_BYTES: usize = 64 << 20;

/// What a completion is about.
#[derive(Debug)]
pub enum Token {
    /// A disk operation.
    Disk(Job),
    /// A read that bypasses the core.
    Bypass(Job),
    /// A replication listener got a connection.
    Accept(SocketAddr),
    /// The first packet of an incoming replication socket.
    First(u64),
    /// An outgoing replication socket is connected, or not.
    Dial {
        /// Peer.
        peer: u8,
        /// Which connect loop.
        attempt: u64,
        /// Which attempt of it.
        serial: u64,
    },
    /// The handshakes of an encrypted link have ended.
    Secured {
        /// Peer.
        peer: u8,
        /// Which attempt.
        attempt: u64,
        /// What came of them.
        agreed: Agreed,
    },
    /// The devices of an attach are open, or not.
    Opened(Box<Claim>),
    /// Bytes from a peer.
    Receive(LinkId, Stream),
    /// Bytes to a peer.
    Send(LinkId, Stream),
    /// A control client.
    ControlAccept,
    /// Bytes from a control client.
    ControlReceive(u64),
    /// Bytes to a control client.
    ControlSend(u64),
    /// An NBD client of a volume.
    NbdAccept(VolumeNr, Socket),
    /// Bytes from an NBD client.
    NbdReceive(u64),
    /// Bytes to an NBD client.
    NbdSend(u64),
    /// A virtual machine has connected to a volume.
    GuestAccept(VolumeNr),
    /// It has a request, or has changed.
    Guest(VolumeNr),
    /// A device node has a request, or the result of a change.
    Device(VolumeNr, u64),
    /// A command of a device node has ended: volume, serial number of the node, tag of the command.
    DeviceCommand(VolumeNr, u64, u16),
    /// The device of a volume was lost a while ago: volume, serial number of the node.
    DeviceLost(VolumeNr, u64),
    /// What is to carry devices is known.
    Carrier(Arc<OnceLock<BackendKind>>),
    /// It is known whether a dead engine left a device for a volume that waits.
    OrphanSought(VolumeNr, OrphanSlot),
    /// Whether somebody uses the device that a dead engine left for a volume.
    OrphanUsed(VolumeNr),
    /// What a file has allocated is known.
    Looked(u64),
    /// Digests are computed.
    Digests,
    /// A handler ended.
    Handler(u64),
    /// The activity log of a disk is applied, which a command of the record attaches.
    LogApplied(Box<palisade_control::Command>),
    /// What is remembered is in its file.
    HistoryWritten,
    /// A write of the roster's state file has ended.
    VotesWritten,
    /// A program that is to take this engine's place has said whether it can.
    Successor(ReplyTo, String),
    /// A view has saved old blocks: serial number of its copier.
    Copied(u64),
    /// A call of [`Engine::offload`] has returned.
    Offloaded(Callback),
    /// A period of the [`Tick`] has ended.
    Tick,
    /// A signal came.
    Signal,
    /// Nobody waits for it.
    Nobody,
}

/// Time between two attempts to take the resource down after a signal.
const END_INTERVAL: Duration = Duration::from_secs(3);

/// What to do when the core answered a command.
pub type Continuation = Box<dyn FnOnce(&mut Engine, Result<(), AdminError>)>;

/// The process's whole state.
pub struct Engine {
    /// Resource name.
    pub name: String,
    /// Directory of sockets.
    pub runtime: PathBuf,
    pub(crate) ring: Ring<Token>,
    /// None before `new-resource`.
    pub(crate) core: Option<Core>,
    pub(crate) inbox: VecDeque<Input>,
    pub(crate) pool: BufferPool,
    pub(crate) local: Local,
    pub(crate) backings: BTreeMap<VolumeNr, Rc<Backing>>,
    /// Attaches that wait for their devices.
    pub(crate) claims: Vec<Claim>,
    /// Minors whose devices are being opened, or waited for.
    pub(crate) attaching: BTreeSet<u32>,
    /// Who waits for the end of a detach.
    pub(crate) detaching: Vec<(VolumeNr, ReplyTo)>,
    pub(crate) net: Net,
    pub(crate) front: Front,
    pub(crate) views: Views,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) scrubs: Scrubs,
    pub(crate) control: Control,
    pub(crate) handlers: Handlers,
    pub(crate) digests: Digests,
    pub(crate) flow: Option<Flow>,
    /// A signal came while a command was running.
    pub(crate) terminated: bool,
    pub(crate) status_changed: bool,
    /// Volumes whose backing device does not answer.
    pub(crate) stalled: std::collections::BTreeSet<VolumeNr>,
    /// What others wait for may have come after they looked in the last turn: they look again in another turn.
    again: bool,
    /// How writes were ordered when there last was a disk.
    pub(crate) write_ordering: std::cell::Cell<palisade_control::WriteOrdering>,
    pub(crate) exit: bool,
    pub(crate) successor: Option<crate::replace::Successor>,
    pub(crate) record: Record,
    pub(crate) past: HistoryState,
    pub(crate) undos: BTreeMap<VolumeNr, crate::undo::Undo>,
    /// `None` if the roster is not enabled.
    pub(crate) votes: Option<VoteFile<IoId>>,
    pub(crate) failures: Failures,
    pub(crate) resync_order: ResyncOrder,
    pending: HashMap<u64, Continuation>,
    id_next: u64,
    /// When the core's timers last ran.
    timer_at: Time,
    tick: Tick,
    signal: Fd,
    /// After a signal: when to try again to take the resource down.
    pub(crate) end_again: Option<Time>,
    pub(crate) watchdog: Watchdog,
    /// Nobody else serves a resource of this name while it is held.
    pub(crate) lock: File,
}

impl Engine {
    /// An engine without resource that listens on its control socket.
    ///
    /// # Errors
    /// The ring or the socket cannot be made.
    pub(crate) fn new(
        name: &str,
        runtime: PathBuf,
        lock: File,
        watchdog: Watchdog,
        launcher: Launcher,
    ) -> io::Result<Self> {
        let signal = Rc::new(sys::signal_fd(&[sys::TERMINATE, sys::INTERRUPT])?);
        let control = Control::listen(&runtime, name)?;
        let mut engine = Self {
            name: name.to_owned(),
            runtime,
            ring: Ring::new()?,
            core: None,
            inbox: VecDeque::new(),
            pool: BufferPool::new(POOL_IDLE_BYTES),
            local: Local::default(),
            backings: BTreeMap::new(),
            claims: Vec::new(),
            attaching: BTreeSet::new(),
            detaching: Vec::new(),
            net: Net::default(),
            front: Front::default(),
            views: Views::default(),
            checkpoints: Checkpoints::default(),
            scrubs: Scrubs::default(),
            control,
            handlers: Handlers::new(launcher),
            digests: Digests::default(),
            flow: None,
            terminated: false,
            status_changed: false,
            stalled: std::collections::BTreeSet::new(),
            again: false,
            tick: Tick::default(),
            write_ordering: std::cell::Cell::new(palisade_control::WriteOrdering::None),
            exit: false,
            successor: None,
            record: Record::default(),
            past: HistoryState::of(name),
            undos: BTreeMap::new(),
            votes: None,
            failures: Failures::default(),
            resync_order: ResyncOrder::default(),
            pending: HashMap::new(),
            id_next: 1,
            timer_at: Time(0),
            signal,
            end_again: None,
            watchdog,
            lock,
        };
        engine.remove_stale_view_sockets();
        engine.ring.push(Token::Signal, Op::Poll { fd: Rc::clone(&engine.signal) });
        Ok(engine)
    }

    /// Lets clients in, and says so.
    pub(crate) fn serve(&mut self) {
        self.control_accept();
        systemd::ready(Some(&format!("serving resource {}", self.name)));
    }

    /// Runs until the resource is taken down, or until another program is to take this engine's place: that one is
    /// given back.
    ///
    /// # Errors
    /// The ring broke.
    pub fn run(&mut self) -> io::Result<Option<String>> {
        if self.record.resumes {
            self.turn_ends();
        } else {
            self.serve();
        }
        while !((self.exit || self.is_ready_for_successor())
            && self.control.is_flushed()
            && self.past.is_kept()
            && self.views.is_idle()
            && self.checkpoints.are_saved()
            && self.scrubs.are_saved()
            && self.votes_are_stored())
        {
            let due = self.wait()?;
            self.count_bypassed();
            let mut next = self.ring.next();
            if next.is_none() && due.is_none_or(|t| t > self.now()) {
                self.rests();
                continue;
            }
            while let Some(done) = next {
                self.control.rest.woken_by(&done.token);
                self.completed(done);
                next = self.ring.next();
            }
            // A timer that was set in this turn is in the next deadline. A stall has none for its end.
            if due.is_some_and(|t| t <= self.now()) || !self.stalled.is_empty() {
                self.timers(self.now());
            }
            self.turn_ends();
        }
        if !self.exit {
            return Ok(self.successor.take().map(|next| next.program));
        }
        systemd::stopping();
        self.close_views();
        self.drop_record();
        self.nodes_unreserve();
        Ok(None)
    }

    /// Waits for a completion or a timer. Returns when the timers are due, if that is known.
    fn wait(&mut self) -> io::Result<Option<Time>> {
        // Inputs that wait for the core are handled in the next turn, which begins at once.
        if !self.inbox.is_empty() || self.again {
            return self.ring.wait(Some(Duration::ZERO)).map(|()| Some(Time(0)));
        }
        self.tick.count_wait();
        if !self.tick.is_running() {
            let (due, now) = (self.deadline(), self.now());
            let Some(period) = self.tick.start(now, due) else {
                let until = Time::earliest([due, self.control.rest.deadline()]);
                return self.ring.wait(until.map(|t| t.since(now))).map(|()| due);
            };
            self.ring.push(Token::Tick, period);
        }
        self.ring.wait(None).map(|()| None)
    }

    /// The present moment.
    pub(crate) fn now(&self) -> Time {
        Time(sys::now_ns())
    }

    /// A number never used before in this process.
    pub(crate) fn id(&mut self) -> u64 {
        self.id_next += 1;
        self.id_next
    }

    fn deadline(&self) -> Option<Time> {
        let core = self.core.as_ref().and_then(Core::next_timeout).map(|t| t.max(self.timer_at + TIMER_MIN));
        let claim = self.claims.iter().map(|c| c.at).min();
        Time::earliest([
            core,
            self.end_again,
            self.flow_deadline(),
            self.openings_deadline(),
            self.settling_deadline(),
            self.takeover_deadline(),
            self.front.catch_up.as_ref().and_then(|catch_up| catch_up.deadline),
            self.successor.as_ref().map(|next| next.deadline),
            self.front.bypasses.deadline(),
            self.front.guests.deadline(),
            self.control_deadline(),
            self.net.deadline(),
            self.handlers.deadline(),
            self.watchdog.deadline_ns().map(Time),
            claim,
            self.past.deadline(),
            self.resync_order_deadline(),
            self.stall_deadline(),
            self.view_deadline(),
            self.scrubs.deadline(),
        ])
    }

    fn timers(&mut self, now: Time) {
        self.net_timers(now);
        self.handler_timers(now);
        self.claim_timers(now);
        self.watchdog.tick(now.0);
        self.control_timers(now);
        self.check_stalls(now);
        self.view_timers(now);
        self.bypass_timers(now);
        if self.end_again.is_some_and(|at| at <= now) {
            self.end_again = Some(now + END_INTERVAL);
            if self.flow.is_none() {
                self.begin_down(None);
            }
        }
        // A lag includes a peer's silence, which an idle core has not seen pass.
        let samples = self.past.is_sample_due(now);
        if samples || self.core.as_ref().and_then(Core::next_timeout).is_some_and(|t| t <= now) {
            self.timer_at = now;
            self.inbox.push_back(Input::Timer);
        }
        self.feed();
        if samples {
            self.sample_lags(now);
        }
    }

    fn turn_ends(&mut self) {
        self.resume_receiving();
        // A command of the record may be among those that are answered: the next one follows it.
        self.settled_answered();
        self.resume_continues();
        self.flow_continues();
        self.openings_continue();
        self.continue_catch_up();
        self.takeover_continues();
        self.continue_replace();
        self.front_resume();
        self.feed();
        self.continue_guests();
        self.continue_view_creation();
        self.scrubs_continue();
        self.undos_continue();
        self.history_continues();
        self.resync_order_continues();
        self.flush_digests();
        self.rest_begins();
        let congested = self.net.is_congested();
        self.flush_links();
        self.flush_front();
        if self.status_changed {
            self.update_guest_sockets();
        }
        self.again = self.status_changed || (congested && !self.net.is_congested());
        self.publish();
        self.record_continues();
        self.flush_control();
        // That also runs requests that were queued behind an earlier one.
        self.again |= self.status_changed;
    }

    fn completed(&mut self, done: Done<Token>) {
        match done.token {
            Token::Disk(job) => self.disk_done(job.completed(done.op, done.result)),
            Token::Bypass(job) => {
                self.tick.note_request();
                self.bypass_done(job.completed(done.op, done.result));
            }
            Token::Opened(claim) => self.opened(*claim),
            Token::Receive(link, stream) => self.link_received(link, stream, done.op, done.result),
            Token::Send(link, stream) => self.link_sent(link, stream, done.op, done.result),
            Token::Accept(local) => self.peer_accepted(local, done.socket),
            Token::First(id) => self.first_packet(id, done.op, done.result),
            Token::Dial { peer, attempt, serial } => {
                self.dialed(peer, attempt, serial, done.result.map(drop));
            }
            Token::Secured { peer, attempt, agreed } => self.secured(peer, attempt, &agreed, &done.result),
            Token::ControlAccept => self.control_accepted(done.socket),
            Token::ControlReceive(id) => self.control_received(id, done.op, &done.result),
            Token::ControlSend(id) => self.control_sent(id, done.op, done.result),
            Token::NbdAccept(vnr, socket) => self.nbd_accepted(vnr, socket, done.socket),
            Token::NbdReceive(id) => self.nbd_received(id, done.op, done.result),
            Token::NbdSend(id) => self.nbd_sent(id, done.op, &done.result),
            Token::GuestAccept(vnr) => self.guest_accepted(vnr, done.op, done.socket),
            Token::Guest(vnr) => self.guest_ready(vnr, done.op),
            Token::Device(vnr, serial) => self.device_ready(vnr, serial),
            Token::DeviceCommand(vnr, serial, tag) => {
                self.device_commanded(vnr, serial, tag, &done.result);
            }
            Token::DeviceLost(vnr, serial) => self.device_lost(vnr, serial),
            Token::Carrier(chosen) => self.carrier_chosen(&chosen),
            Token::OrphanSought(vnr, sought) => self.orphan_sought(vnr, &sought),
            Token::OrphanUsed(vnr) => self.orphan_looked_at(vnr, done.result.is_ok_and(|used| used != 0)),
            Token::Looked(key) => self.looked(key),
            Token::Digests => self.digested(),
            Token::Handler(id) => self.handler_ended(id),
            Token::LogApplied(attach) => self.log_applied(*attach, &done.result),
            Token::Successor(to, program) => self.successor_answered(to, program, done.result),
            Token::Copied(serial) => self.copied(serial),
            Token::Offloaded(Callback(callback)) => callback(self),
            Token::Tick => self.tick.end(),
            Token::Signal => self.signalled(),
            Token::HistoryWritten => self.history_written(),
            Token::VotesWritten => self.votes_written(&done.result),
            Token::Nobody => {}
        }
        self.feed();
    }

    fn signalled(&mut self) {
        self.ring.push(Token::Signal, Op::Poll { fd: Rc::clone(&self.signal) });
        while let Some(signal) = sys::take_signal(self.signal.as_fd()) {
            tracing::info!("signal {signal}: taking the resource down once it is no longer in use");
            (self.end_again, self.status_changed) = (Some(self.now() + END_INTERVAL), true);
            self.terminate();
        }
    }

    /// Gives the core everything that waits for it and carries out what it wants.
    pub(crate) fn feed(&mut self) {
        while let Some(input) = self.inbox.pop_front() {
            let now = self.now();
            let Some(core) = &mut self.core else { continue };
            core.handle(now, input);
            while let Some(output) = self.core.as_mut().and_then(Core::poll_output) {
                self.output(output);
            }
        }
    }

    /// Sends a command to the core; `then` runs with the answer.
    pub(crate) fn admin(
        &mut self,
        command: Command,
        then: impl FnOnce(&mut Self, Result<(), AdminError>) + 'static,
    ) {
        let id = self.id();
        self.pending.insert(id, Box::new(then));
        self.inbox.push_back(Input::Admin(AdminId(id), command));
    }

    fn output(&mut self, output: Output) {
        self.control.rest.sees(&output);
        match output {
            Output::Send { peer, stream, volume, packet, digest, data } => {
                self.link_send(peer.get(), stream, volume, &packet, &digest, data);
            }
            Output::SetCodec { peer, receive, ctx } => self.link_codec(peer.get(), receive, ctx),
            Output::DiskWrite { id, vnr, sector, data, fua } => {
                self.tick.note_request();
                self.write_data(Write::new(id, vnr, sector, Content::Data { data, fua }));
            }
            Output::DiskRead { id, vnr, sector, len } => match self.backings.get(&vnr) {
                Some(b) => self.start_disk(b.read(id, sector, len, None)),
                None => self.disk_done(Backing::missing(id)),
            },
            Output::DiskFlush { id, vnr } => match self.backings.get(&vnr) {
                Some(b) => self.start_disk(b.flush(id)),
                None => self.disk_done(Backing::missing(id)),
            },
            Output::MetaWrite { id, vnr, pos, data } => self.write_metadata(id, vnr, pos, data),
            // A discarded range has to read as zeroes, too, so that replicas stay equal.
            Output::DiskZero { id, vnr, sector, len, unmap } => {
                self.write_data(Write::new(id, vnr, sector, Content::Zeroes { len, unmap }));
            }
            Output::Digest { id, alg, data } => self.digest(id, alg, data),
            Output::Scrub { vnr, event } => self.scrub_event(vnr, event),
            Output::Measure(vnr) => self.measure(vnr),
            Output::MetadataMoved { vnr, end } => self.note_metadata(vnr, end),
            Output::Newer { vnr, newer } => self.note_newer(vnr, newer.as_ref()),
            Output::StoreVote { id, vnr, ledger } => self.store_vote(id, vnr, ledger.as_deref().copied()),
            Output::DropBacking(vnr) => self.drop_backing(vnr),
            Output::BlockDone(id, result) => self.block_done(id, result),
            Output::RevokeReads(vnr) => self.revoke_reads(vnr),
            Output::AdminDone(id, result) => {
                if let Some(then) = self.pending.remove(&id.0) {
                    then(self, result);
                }
            }
            Output::Connect(peer) => self.peer_connect(peer.get()),
            Output::CloseLink(peer) => self.peer_close(peer.get()),
            Output::DeviceSize { vnr, size } => {
                self.data_area_ends(vnr, size);
                self.device_size(vnr, size);
            }
            Output::FrontEnd { present } => self.front_end(present),
            Output::RunHandler { id, call } => self.run_handler(id, &call),
            Output::Image { id, vnr, task } => self.run_image_task(id, vnr, task),
            Output::States(states) => {
                self.orphans_see(&states);
                self.history_sees(&states);
                self.checkpoints_see_states(&states);
                self.scrubs_see_states(&states);
                self.passes(&states);
            }
            Output::Event(event) => {
                self.status_changed = true;
                self.review_declined_promotion();
                if let Event::PeerDevice(_, vnr) | Event::Device(vnr) = event {
                    self.offer_again(vnr);
                }
            }
            Output::Log { level, scope, text } => log(level, &scope, &text),
        }
    }

    fn write_metadata(&mut self, id: IoId, vnr: VolumeNr, pos: u64, data: Bytes) {
        let Some(backing) = self.backings.get(&vnr) else { return self.disk_done(Backing::missing(id)) };
        // A larger activity log takes its space from the data before the core reports the new size.
        let is_in_data =
            backing.has_internal_metadata() && self.front.sizes.get(&vnr).is_some_and(|size| pos < *size);
        let job = backing.write_meta(id, pos, data);
        if is_in_data {
            self.data_area_ends(vnr, pos);
        }
        self.start_disk(job);
    }

    /// Views and checkpoints rely on the size that a volume had. 0 is unknown, and no change.
    fn data_area_ends(&mut self, vnr: VolumeNr, size: u64) {
        if size > 0 {
            self.fail_views_beyond(vnr, size);
            self.checkpoints_see_size(vnr, size);
        }
    }

    pub(crate) fn start_disk(&mut self, (job, op): (Job, Op)) {
        self.ring.push(Token::Disk(job), op);
    }

    pub(crate) fn disk_done(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::More(job, op) => self.start_disk((job, op)),
            Outcome::Done(id, result) => self.inbox.push_back(Input::IoDone { id, result }),
        }
    }

    fn drop_backing(&mut self, vnr: VolumeNr) {
        // The device is closed with the last operation on it.
        let backing = self.backings.remove(&vnr);
        if backing.as_ref().is_some_and(|backing| backing.is_intact.get() == Some(true)) {
            self.failures.unwritable.insert(vnr, self.now());
        }
        self.fail_views(vnr, "the disk was detached");
        self.save_tracking(vnr, backing);
        if let Some(volume) = self.local.volumes.get_mut(&vnr.0) {
            volume.backing = None;
            self.record.due = true;
            let minor = volume.minor;
            self.ends_resync_after(minor);
        }
        self.status_changed = true;
        if !self.checkpoints.is_saving(vnr) {
            self.disk_released(vnr);
        }
    }

    /// Replies to the clients that wait for the end of a detach.
    pub(crate) fn disk_released(&mut self, vnr: VolumeNr) {
        let (ended, others) = std::mem::take(&mut self.detaching).into_iter().partition(|(v, _)| *v == vnr);
        self.detaching = others;
        let ended: Vec<(VolumeNr, ReplyTo)> = ended;
        for (_, to) in ended {
            self.reply(to, Reply::done());
        }
    }

    /// Whether the core wants packets of that peer's data stream now.
    pub(crate) fn may_receive(&self, peer: u8) -> bool {
        match (&self.core, NodeId::new(peer)) {
            (Some(core), Some(peer)) => core.may_receive(peer),
            _ => true,
        }
    }
}

fn log(level: LogLevel, scope: &str, text: &str) {
    match level {
        LogLevel::Error => tracing::error!("{scope}: {text}"),
        LogLevel::Warn => tracing::warn!("{scope}: {text}"),
        LogLevel::Info => tracing::info!("{scope}: {text}"),
        LogLevel::Debug => tracing::debug!("{scope}: {text}"),
    }
}

/// Shortest time between two runs of the core's timers.
const TIMER_MIN: Duration = Duration::from_millis(1);
/// How long a closed link may still send what was queued.
pub(crate) const LINGER: Duration = Duration::from_secs(2);
/// An empty payload.
pub(crate) const NOTHING: Bytes = Bytes::new();
