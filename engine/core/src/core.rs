//! The core itself: what it holds, how an input is taken, how a state change is made.

pub(crate) mod admin_error;
pub(crate) mod tags;

pub use admin_error::AdminError;

use crate::allowed;
use crate::config::{CoreConfig, ResourceConfig};
use crate::connection::pending::{Asking, Tail};
use crate::connection::{Connection, PeerDevice};
use crate::device::{Device, Devices};
use crate::inference::state::LostPosition;
use crate::io::{AdminId, Event, HandlerCall, HandlerId, Input, IoId, Output};
use crate::ldev::Ldev;
use crate::replica::peer_writes::PeerWrites;
use crate::rule::{Rule, RuleSet, Rules, of_kernels};
use crate::sanitize::sanitize;
use crate::state::{self, Map, Options, State};
use crate::tables::refusal::Refusal;
use crate::twopc::state::{Operation, Transaction};
use crate::types::{Entropy, NODES_MAX, NodeId, NodeMask, Time, VolumeNr};
use crate::write::flushes::Flushes;
use crate::write::open_epoch::OpenEpoch;
use crate::write::rhythm::Rhythm;
use crate::write::transfer_log::TransferLog;
use crate::write::writes::Writes;
use palisade_metadata::PeerFlags;
use palisade_wire::Features;
use palisade_wire::enums::{DiskState, ReplState, Role};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tags::{AfterHandler, Io, IoTag, ReadRequest, Todo};

/// The replication state machine of one resource on one node. See the crate's documentation for the loop a
/// caller runs.
#[derive(Clone, Debug)]
pub struct Core {
    pub(crate) cfg: CoreConfig,
    pub(crate) rules: Rules,
    /// This node plays a kernel's DRBD 9.2.
    pub(crate) plays_kernel: bool,
    /// See [`Self::with_kernel_pace`].
    pub(crate) has_kernel_pace: bool,
    /// What this node offers its peers.
    pub(crate) features: Features,
    /// See [`Core::with_roster`].
    pub(crate) offers_roster: bool,
    /// See [`Core::use_leases`].
    pub(crate) uses_leases: bool,
    /// Sectors of a chunk; see [`Core::with_scrub`].
    pub(crate) scrub_chunk: Option<u64>,
    /// Some volume's roster waits for a write to be settled.
    pub(crate) roster_awaits_log: bool,
    /// See [`crate::io::Command::ExpectTakeover`].
    pub(crate) expects_takeover: bool,
    /// See [`crate::io::Command::PlanRestart`].
    pub(crate) restart_plan: Option<crate::restart::Plan>,
    pub(crate) quiescing: Option<crate::quiesce::Quiescing>,
    pub(crate) me: NodeId,
    pub(crate) now: Time,
    pub(crate) out: VecDeque<Output>,
    pub(crate) rng: Entropy,
    pub(crate) st: State,
    pub(crate) devs: Devices,
    pub(crate) conns: Map<NodeId, Connection>,
    pub(crate) pds: Map<(NodeId, VolumeNr), PeerDevice>,
    pub(crate) todo: VecDeque<Todo>,
    pub(crate) next_id: u64,
    pub(crate) ios: BTreeMap<u64, Io>,
    /// The data of those that compute a digest.
    pub(crate) digesting: BTreeMap<u64, bytes::Bytes>,
    /// When the progress of resyncs is written next.
    pub(crate) next_checkpoint: Time,
    pub(crate) handlers: BTreeMap<u64, AfterHandler>,
    /// Calls of handlers that go out at the end of the step.
    pub(crate) calls: Vec<Output>,

    pub(crate) transaction: Option<Transaction>,
    /// Transactions known to be finished, newest last: late packets of them are ignored.
    pub(crate) finished_tids: VecDeque<(u8, u32)>,
    pub(crate) operations: VecDeque<Operation>,
    /// Since when the present readers hold up changes, such as the promotion of a peer.
    pub(crate) reader_refused: Option<Time>,
    /// Whether writes wait for the peers that only vote.
    pub(crate) voters: crate::inference::state::Voters,
    pub(crate) members: NodeMask,
    pub(crate) down: Option<AdminId>,
    /// suspend-io, answered when nothing is in flight any more.
    pub(crate) suspending: Vec<AdminId>,
    /// Questions whether the peers are there.
    pub(crate) asking: Vec<Asking>,

    // Writer.
    pub(crate) writes: Writes,
    pub(crate) reads: BTreeMap<u64, ReadRequest>,
    pub(crate) flushes: Flushes,
    pub(crate) transfer_log: TransferLog,
    pub(crate) epoch: OpenEpoch,
    pub(crate) rhythm: Rhythm,

    // Replica.
    pub(crate) peer_writes: PeerWrites,
    /// This peer has just said GOT_STABLE, or its states are judged anew: its disk state may raise the own one
    /// (`spec/state-machine.md` §4.6).
    pub(crate) stable_peer: Option<(NodeId, VolumeNr)>,
    /// Volumes whose identifiers every peer gets before it gets the next states.
    pub(crate) identifiers_first: BTreeSet<VolumeNr>,
    /// Reads of peers behind replicated writes of the same range: id, peer, volume.
    pub(crate) peer_reads_waiting: Vec<(u64, NodeId, VolumeNr)>,
    pub(crate) flush_sequence: u64,
    /// The Primary lost last, and how far this node got in its stream.
    pub(crate) lost_primary: Option<LostPosition>,
    /// When the survivors stop waiting for each other's positions.
    pub(crate) reconcile_until: Option<Time>,
    /// Flushes that are awaited before that position is told; `None` when it was, or there is none.
    pub(crate) reconcile_flushes: Option<usize>,
    pub(crate) read_toggle: bool,
    pub(crate) resync_timer: Option<Time>,
    pub(crate) front_end: bool,
    pub(crate) events: BTreeSet<Event>,
}

impl Core {
    /// A resource without volumes and peers, Secondary.
    #[must_use]
    pub fn new(cfg: CoreConfig) -> Self {
        let me = cfg.node_id;
        let rng = Entropy::new(cfg.seed);
        Self {
            cfg,
            rules: Rules::of(RuleSet::all()),
            plays_kernel: false,
            has_kernel_pace: false,
            features: crate::config::FEATURES,
            offers_roster: false,
            uses_leases: true,
            scrub_chunk: None,
            roster_awaits_log: false,
            expects_takeover: false,
            restart_plan: None,
            quiescing: None,
            me,
            now: Time(0),
            out: VecDeque::new(),
            rng,
            st: State::default(),
            devs: Devices::new(),
            conns: Map::new(),
            pds: Map::new(),
            todo: VecDeque::new(),
            next_id: 1,
            ios: BTreeMap::new(),
            digesting: BTreeMap::new(),
            next_checkpoint: Time(0),
            handlers: BTreeMap::new(),
            calls: Vec::new(),
            transaction: None,
            reader_refused: None,
            finished_tids: VecDeque::new(),
            operations: VecDeque::new(),
            voters: crate::inference::state::Voters::default(),
            members: me.mask(),
            down: None,
            suspending: Vec::new(),
            asking: Vec::new(),
            writes: Writes::default(),
            reads: BTreeMap::new(),
            flushes: Flushes::default(),
            transfer_log: TransferLog::default(),
            epoch: OpenEpoch::default(),
            rhythm: Rhythm::default(),
            peer_writes: PeerWrites::default(),
            stable_peer: None,
            identifiers_first: BTreeSet::new(),
            peer_reads_waiting: Vec::new(),
            flush_sequence: 0,
            lost_primary: None,
            reconcile_until: None,
            reconcile_flushes: None,
            read_toggle: false,
            resync_timer: None,
            front_end: false,
            events: BTreeSet::new(),
        }
    }

    /// A node that behaves as a kernel's DRBD 9.2 with these features towards its peers: it leaves out the rules that a peer
    /// would notice. The simulator puts it beside nodes of Palisade.
    #[must_use]
    pub fn as_kernel(self, features: Features) -> Self {
        Self { rules: Rules::of(self.rules.followed & of_kernels()), plays_kernel: true, features, ..self }
    }

    /// A node that leaves out some of its rules. Only a test has a reason to.
    #[must_use]
    pub fn without(self, rules: RuleSet) -> Self {
        Self { rules: Rules::of(self.rules.followed - rules), ..self }
    }

    /// Takes one input. `now` must never go back.
    pub fn handle(&mut self, now: Time, input: Input) {
        self.now = self.now.max(now);
        match input {
            Input::Admin(id, command) => {
                self.revoke_reads();
                self.admin(id, command);
            }
            Input::Block { id, vnr, op } => self.block_request(id, vnr, op),
            Input::Openers { vnr, rw, ro, only_probes } => self.openers(vnr, rw, ro, only_probes),
            Input::LinkUp { peer, resolve_conflicts } => self.link_up(peer, resolve_conflicts),
            Input::LinkDown { peer, why } => self.link_down(peer, why),
            Input::Packet { peer, stream, volume, packet, digest, data } => {
                self.packet(peer, stream, volume, packet, Tail { digest, data });
            }
            Input::IoDone { id, result } => self.io_done(id, result),
            Input::Measured { vnr, found } => self.measured(vnr, found),
            Input::HandlerDone { id, exit } => self.handler_done(id, exit),
            Input::Scrub { vnr, request } => self.scrub_request(vnr, request),
            Input::Timer => {}
        }
        self.timers();
        self.settle();
        self.look();
        self.review_read_grants();
    }

    /// The next thing to do, until `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// Own node id.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.me
    }

    /// The scalar states.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.st
    }

    /// The nodes that decide together with this one since the last loss, itself included (`spec/state-machine.md` §15.6).
    #[must_use]
    pub fn members(&self) -> NodeMask {
        self.members
    }

    /// Resource options in force.
    #[must_use]
    pub fn resource_config(&self) -> &ResourceConfig {
        &self.cfg.resource
    }

    /// Network options in force towards a peer: some are taken over when the peer changes them.
    #[must_use]
    pub fn net_config(&self, peer: NodeId) -> Option<&crate::config::NetConfig> {
        self.conns.get(&peer).map(|c| &c.net)
    }

    /// The generation of the data that the application sees. A disk that is being resynced may name an older one.
    #[must_use]
    pub fn exposed_generation(&self, vnr: VolumeNr) -> Option<u64> {
        self.devs.get(&vnr).map(crate::device::Device::exposed)
    }

    /// Log lines name the resource so from now on.
    pub fn rename(&mut self, name: &str) {
        name.clone_into(&mut self.cfg.name);
    }

    /// Sectors a resize fixed for a volume; 0: all there is room for.
    #[must_use]
    pub fn size_limit(&self, vnr: VolumeNr) -> u64 {
        self.devs.get(&vnr).map_or(0, |d| d.cfg.size_sectors)
    }

    /// Follow-up work until there is none.
    fn settle(&mut self) {
        loop {
            if let Some(t) = self.todo.pop_front() {
                self.do_todo(t);
            } else if !self.go_on_with_84()
                && !self.run_operations()
                && !self.close_due_epoch()
                && !self.continue_quiescing()
                && !self.newest_is_current()
                && !self.judge_replicas()
            {
                break;
            }
        }
        if self.transaction.is_some() {
            self.interrupt_scrubs();
        }
        self.answer_suspended();
        self.answer_asking();
        self.answer_restart();
        self.unfence_whole();
        while let Some(e) = self.events.pop_first() {
            self.out.push_back(Output::Event(e));
        }
        // Whoever follows the events learns first why a handler is called.
        self.out.extend(self.calls.drain(..));
    }

    fn do_todo(&mut self, t: Todo) {
        match t {
            Todo::SendBitmap(n, v) => self.send_bitmap(n, v),
            Todo::BitmapDone(n, v) => self.bitmap_done(n, v),
            Todo::Kick(v) => {
                self.complete_after_new_uuid(v);
                self.track_on(v);
                self.kick(v);
            }
            Todo::KickPeers(v) => {
                self.track_on(v);
                self.kick_peers(v);
                for n in self.peers() {
                    self.write_resync_data(n, v);
                }
                self.serve_waiting(v);
                self.verify_waiting(v);
                self.serve_peer_reads(v);
            }
            Todo::NewGeneration(v) => self.new_generation(v, false),
            Todo::AttachedSource(v) => self.attached_source(v),
            Todo::DiskGone(v) => self.disk_gone(v),
            Todo::SendUuids { vnr, except, got_stable } => self.send_uuids_to_all(vnr, except, got_stable),
            Todo::CheckResyncEnd(n, v) => self.check_resync_end(n, v),
            Todo::Reconcile => self.reconcile_when_written(),
            Todo::Room(v) => self.offer_room(v),
            Todo::Joins(n, v) => {
                self.refuse_if_resync_began(n, v);
                self.joins(n, v);
            }
            Todo::Level(v) => self.peers().into_iter().for_each(|n| self.level_peer(n, v)),
            Todo::Congested(n) => self.congested(n),
            Todo::Down => self.down_step(),
            Todo::Thaw => self.thaw(),
            Todo::Roster(v) => self.roster_step(v),
        }
    }

    pub(crate) fn todo(&mut self, t: Todo) {
        if !self.todo.contains(&t) {
            self.todo.push_back(t);
        }
    }

    pub(crate) fn id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    pub(crate) fn io(&mut self, vnr: VolumeNr, tag: IoTag) -> IoId {
        let id = self.id();
        self.ios.insert(id, Io { vnr, tag, since: self.now });
        self.update_device(vnr, |d| d.disk_ios += u32::from(tag.is_on_disk()));
        IoId(id)
    }

    /// The pending requests to the disk of a volume, oldest first.
    pub(crate) fn disk_requests(&self, v: VolumeNr) -> impl Iterator<Item = (u64, &Io)> {
        self.ios.iter().filter(move |(_, io)| io.vnr == v && io.tag.is_on_disk()).map(|(id, io)| (*id, io))
    }

    pub(crate) fn read_disk(&mut self, vnr: VolumeNr, tag: IoTag, sector: u64, len: u32) {
        let id = self.io(vnr, tag);
        self.emit(Output::DiskRead { id, vnr, sector, len });
    }

    pub(crate) fn flush_disk(&mut self, vnr: VolumeNr, tag: IoTag) -> IoId {
        let id = self.io(vnr, tag);
        self.emit(Output::DiskFlush { id, vnr });
        id
    }

    pub(crate) fn emit(&mut self, o: Output) {
        self.out.push_back(o);
    }

    pub(crate) fn answer(&mut self, id: Option<AdminId>, r: Result<(), AdminError>) {
        if let Some(id) = id {
            self.emit(Output::AdminDone(id, r));
        }
    }

    pub(crate) fn event(&mut self, e: Event) {
        self.events.insert(e);
    }

    pub(crate) fn run_handler(&mut self, call: HandlerCall, then: AfterHandler) {
        let id = self.id();
        self.handlers.insert(id, then);
        self.calls.push(Output::RunHandler { id: HandlerId(id), call });
    }

    /// Runs a handler that is about a volume, a peer, or both.
    pub(crate) fn call_handler(
        &mut self,
        name: &'static str,
        vnr: Option<VolumeNr>,
        peer: Option<NodeId>,
        then: AfterHandler,
    ) {
        let cstate = peer.map(|n| self.st.cstate(n).name());
        self.run_handler(HandlerCall { name, vnr, peer, cstate, up_to_date_nodes: None }, then);
    }

    fn handler_done(&mut self, id: HandlerId, exit: Option<i32>) {
        match self.handlers.remove(&id.0) {
            Some(AfterHandler::BeforeResync { peer, vnr, source, exchange }) => {
                self.before_resync_done(peer, vnr, source, exchange, exit);
            }
            Some(AfterHandler::BeforeGrown { peer, vnr, serial }) => {
                self.before_grown_done(peer, vnr, serial, exit);
            }
            Some(AfterHandler::ImageRestored(v)) => self.image_restored(v, exit == Some(0)),
            Some(AfterHandler::ForPeer(peer)) => self.peer_call_done(peer, exit),
            Some(AfterHandler::LocalIoError(v)) => self.todo(Todo::DiskGone(v)),
            Some(AfterHandler::Nothing) | None => {}
        }
    }

    pub(crate) fn vnrs(&self) -> SmallVec<VolumeNr, 8> {
        self.devs.keys().copied().collect()
    }

    /// The peers at this moment. The core may change while they are walked through.
    pub(crate) fn peers(&self) -> SmallVec<NodeId, NODES_MAX> {
        self.conns.keys().copied().collect()
    }

    /// The volumes towards a peer.
    pub(crate) fn peer_devices(&self, n: NodeId) -> impl Iterator<Item = (VolumeNr, &PeerDevice)> {
        self.pds.iter().filter(move |((m, _), _)| *m == n).map(|((_, v), p)| (*v, p))
    }

    pub(crate) fn new_peer_device(&mut self, n: NodeId, v: VolumeNr) {
        let diskful = self.conns.get(&n).is_some_and(|c| c.diskful);
        let outdated =
            self.attached(v).is_some_and(|l| l.sb.peers[n.idx()].flags.contains(PeerFlags::OUTDATED));
        let pdsk = match diskful {
            _ if outdated => DiskState::Outdated,
            true => DiskState::DUnknown,
            false => DiskState::Diskless,
        };
        self.pds.insert((n, v), PeerDevice::default());
        self.st.pds.insert(
            (n, v),
            state::PdStates {
                repl: ReplState::Off,
                pdsk,
                pause: state::Pause::default(),
                peer_quorum: false,
                awaits_fencing: false,
                fenced_client: false,
            },
        );
    }

    /// What a change would lead to, or why it is refused (`PREPARE`).
    pub(crate) fn would(&self, o: Options, f: impl FnOnce(&mut State)) -> Result<State, Refusal> {
        let mut new = self.st.clone();
        f(&mut new);
        self.with_facts(|facts| {
            allowed::may_verify(&self.st, &new, facts, o)?;
            sanitize(&self.st, &mut new, facts);
            allowed::check_hard(&self.st, &new)?;
            if !o.hard {
                allowed::check_soft(&self.st, &new, facts, o)?;
            }
            Ok(())
        })?;
        Ok(new)
    }

    /// The states after an event, with all that follows from it.
    pub(crate) fn after(&self, f: impl FnOnce(&mut State)) -> State {
        let mut new = self.st.clone();
        f(&mut new);
        self.with_facts(|facts| sanitize(&self.st, &mut new, facts));
        new
    }

    /// Makes a change. `Ok(false)`: nothing changed.
    pub(crate) fn change(
        &mut self,
        tag: &str,
        o: Options,
        f: impl FnOnce(&mut State),
    ) -> Result<bool, Refusal> {
        let new = self.would(o, f)?;
        if new == self.st {
            return Ok(false);
        }
        self.revoke_reads();
        let old = std::mem::replace(&mut self.st, new);
        self.interrupt_scrubs();
        self.interrupt_rechecks();
        self.effects(&old, tag);
        Ok(true)
    }

    /// An event that cannot be refused.
    pub(crate) fn force(&mut self, tag: &str, f: impl FnOnce(&mut State)) {
        let _ = self.change(tag, Options { hard: true, ..Options::default() }, f);
    }

    /// Re-evaluates what depends on facts outside of the states.
    pub(crate) fn recalc(&mut self, tag: &str) {
        self.force(tag, |_| {});
    }

    fn openers(&mut self, vnr: VolumeNr, rw: u32, ro: u32, only_probes: bool) {
        if let Some(d) = self.devs.get_mut(&vnr) {
            d.openers_rw = rw;
            d.openers_ro = ro;
            d.only_probes = only_probes;
        }
        if ro == 0 {
            self.end_reading(vnr);
        }
        if self.devs.values().all(|d| d.openers_ro == 0) {
            self.reader_refused = None;
        }
        self.recalc("openers");
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.st.role == Role::Primary
    }

    /// Notes something about a volume, if there still is one.
    pub(crate) fn update_device<R>(&mut self, v: VolumeNr, note: impl FnOnce(&mut Device) -> R) {
        self.devs.get_mut(&v).map(note);
    }

    /// Changes the attached disk, if there is one.
    pub(crate) fn update_disk<R>(&mut self, v: VolumeNr, note: impl FnOnce(&mut Ldev) -> R) {
        self.ldev(v).map(note);
    }

    /// Changes what is known of a connection, if there is one.
    pub(crate) fn update_connection<R>(&mut self, n: NodeId, note: impl FnOnce(&mut Connection) -> R) {
        self.conns.get_mut(&n).map(note);
    }

    /// The same for a volume towards a peer.
    pub(crate) fn update_peer_device<R>(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        note: impl FnOnce(&mut PeerDevice) -> R,
    ) {
        self.pds.get_mut(&(n, v)).map(note);
    }

    /// Whether this node acts by that rule.
    pub(crate) fn follows(&self, rule: Rule) -> bool {
        self.rules.follows(rule)
    }

    /// The rules that had a say since the last call. The others made no difference to what this node did.
    pub fn take_asked(&mut self) -> RuleSet {
        self.rules.asked.take()
    }
}
