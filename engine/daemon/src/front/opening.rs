//! `auto-promote` (`spec/state-machine.md` §15.8): who opens `/dev/drbdN` to write makes this node Primary, and it
//! becomes Secondary when the last user has let go.
//!
//! A process does not see that somebody opens a block device. So a Secondary serves the device too, and decides when
//! something comes of it: the first read makes a reader, the first write waits for the promotion. Who has the device open
//! is told a moment later by [`palisade_export::DeviceEvent::Used`].
//!
//! What users have cached never becomes older than the data: a reader keeps other nodes from becoming Primary until the
//! device is seen unused, and its cache is empty then.

use super::device::{Node, NodeState};
use super::{Action, Origin, Request};
use crate::core_api::{AdminError, Command, Refusal, Time, VolumeNr};
use crate::engine::Engine;
use foldhash::HashSet;
use palisade_export::{BlockRequest, DeviceParams, Errno, Op, Reply, Usage, User};
use std::time::Duration;

/// Time between two attempts to change the role.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Time between two attempts to serve a read that no disk could serve.
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Who was refused is refused at once for this time: a cache that is written back makes many requests. Those do not prolong
/// it, so that who tries again and again is heard.
const REFUSED_FOR: Duration = Duration::from_secs(1);

/// How long a program that only reads waits before it causes an election. A Primary that has stalled may return meanwhile.
const ELECTION_DELAY: Duration = Duration::from_secs(3);

/// What openers have set going.
#[derive(Default)]
pub(crate) struct Openings {
    /// An opener made this node Primary, not a command: the last one who lets go makes it Secondary.
    pub(crate) automatic: bool,
    /// Requests of a Secondary's devices that cannot be served yet.
    held: Vec<Held>,
    /// Reads that a Secondary serves, by volume and request.
    reads: HashSet<(VolumeNr, u64)>,
    /// The core was asked whether its peers are there.
    asks_peers: bool,
    role: Role,
    /// When a request was last refused, and the same for one that needed a promotion.
    refused: Option<Time>,
    refused_write: Option<Time>,
}

/// A change of the role that an opener, or its end, has caused.
#[derive(Default, PartialEq, Eq, Clone, Copy, Debug)]
enum Role {
    #[default]
    Unchanged,
    /// Promotion: when to ask the core, again if need be, until it is given up.
    Rises { at: Time, until: Time },
    /// The core was asked for the promotion.
    Rising { until: Time },
    /// The core was asked for the demotion.
    Falling,
    /// It was refused.
    FallsLater { at: Time },
}

/// A request of a Secondary's device. A read is refused after some time, the others when the promotion is.
struct Held {
    vnr: VolumeNr,
    request: BlockRequest,
    /// Not before this time.
    from: Option<Time>,
    until: Time,
    /// A read that waits for the promotion, like a write.
    promotes: bool,
    /// When a read may cause the election that it needs.
    elects_at: Option<Time>,
}

impl Held {
    /// Whether it is to be served by a Secondary.
    fn reads(&self) -> bool {
        matches!(self.request.op, Op::Read { .. }) && !self.promotes
    }
}

/// Refusals that may end by themselves soon.
fn passes(refused: &AdminError) -> bool {
    [
        Refusal::TwoPrimaries,
        Refusal::NoQuorum,
        Refusal::NoUpToDateData,
        Refusal::RefusedByPeer,
        Refusal::InTransientState,
        Refusal::ConcurrentChange,
        Refusal::PrimaryReader,
    ]
    .iter()
    .any(|passing| passing.code() == refused.code)
}

impl Engine {
    pub(super) fn auto_promotes(&self) -> bool {
        self.core.as_ref().is_some_and(|core| core.resource_config().auto_promote)
    }

    /// Whether something is behind the device nodes: on a Primary, and with `auto-promote` on every node.
    pub(crate) fn serves_devices(&self) -> bool {
        self.front.present || self.auto_promotes()
    }

    /// Whether the devices stay although this node stops being Primary: nobody uses them.
    pub(crate) fn keeps_devices(&self) -> bool {
        self.front.openings.role == Role::Falling
    }

    pub(super) fn is_changing_role(&self) -> bool {
        self.front.openings.role != Role::Unchanged || self.flow.is_some()
    }

    /// Makes the devices of a Secondary come or go, as the options want it.
    pub(crate) fn devices_follow(&mut self) {
        if self.front.present || self.is_vanishing() || self.exit {
            return;
        }
        let wanted = self.serves_devices();
        for vnr in self.local.volumes.keys().map(|v| VolumeNr(*v)).collect::<Vec<_>>() {
            if self.front.removing.contains_key(&vnr) {
                continue;
            }
            let size = self.front.sizes.get(&vnr).copied().unwrap_or(0);
            // A node that is meant to have no disk learns the size from its peers.
            let comes = size > 0 || self.local.volumes.get(&vnr.0).is_some_and(|volume| volume.client);
            match self.front.nodes.get_mut(&vnr) {
                // Somebody used it when it was to go.
                Some(node) if wanted && matches!(node.state, NodeState::Refused(_)) => {
                    node.state = NodeState::Attached;
                }
                Some(_) if !wanted => self.node_detach(vnr, false),
                None if wanted && comes => self.node_attach(vnr, size),
                _ => {}
            }
        }
    }

    /// Takes a request of a device node.
    pub(crate) fn device_request(&mut self, vnr: VolumeNr, request: BlockRequest) {
        if self.front.nodes.get(&vnr).is_some_and(|node| node.is_revoked) {
            return self.front_reply(Origin::Device(vnr), request.id, Reply::Error(Errno::Io));
        }
        if self.is_primary() && !self.keeps_devices() && self.is_measured(vnr) {
            self.serve_device(vnr, request);
            return;
        }
        self.stirs(vnr, &request);
        // Nothing announces the end of a probe, so this request may be another user's.
        if self.only_looked_at(vnr) {
            self.front.nodes.get_mut(&vnr).into_iter().for_each(Node::look);
        }
        self.hold(vnr, request, None);
        self.ask_for_dead_primary(vnr);
        self.openings_continue();
    }

    fn hold(&mut self, vnr: VolumeNr, request: BlockRequest, from: Option<Time>) {
        let patience =
            self.core.as_ref().map_or(Duration::ZERO, |core| core.resource_config().auto_promote_timeout);
        let until = self.now() + patience;
        self.front.openings.held.push(Held { vnr, request, from, until, promotes: false, elects_at: None });
    }

    /// No request may outlive its device: after the next promotion, it would overwrite what other nodes have written.
    pub(super) fn fail_held(&mut self, vnr: VolumeNr) {
        self.front.openings.reads.retain(|(of, _)| *of != vnr);
        let failed: Vec<Held> = self.front.openings.held.extract_if(.., |held| held.vnr == vnr).collect();
        for held in failed {
            self.front_reply(Origin::Device(vnr), held.request.id, Reply::Error(Errno::Io));
        }
    }

    /// A read waits for another Primary to go. If that one is dead, an unanswered ping shows it long before the next
    /// regular one does.
    fn ask_for_dead_primary(&mut self, vnr: VolumeNr) {
        let waits = self.core.as_ref().is_some_and(|core| core.may_read(vnr) == Err(Refusal::TwoPrimaries));
        if waits && !self.only_looked_at(vnr) && !std::mem::replace(&mut self.front.openings.asks_peers, true)
        {
            self.admin(Command::AskPeers, |engine, _| engine.front.openings.asks_peers = false);
        }
    }

    /// Holds a read of a Secondary's device again that no disk could serve just now. Its timeout starts over, because it
    /// may have spent that waiting for a dead peer.
    pub(super) fn holds_again(&mut self, r: &Request) -> bool {
        if !self.front.openings.reads.remove(&(r.vnr, r.id)) {
            return false;
        }
        let (Some(Errno::Shutdown), Action::Read { .. }) = (r.error, &r.action) else { return false };
        let Ok(len) = u32::try_from(r.end - r.start) else { return false };
        let request = BlockRequest { id: r.id, op: Op::Read { offset: r.start, len } };
        self.hold(r.vnr, request, Some(self.now() + READ_RETRY_INTERVAL));
        true
    }

    fn serve_device(&mut self, vnr: VolumeNr, mut request: BlockRequest) {
        self.stirs(vnr, &request);
        if let Op::Write { fua, .. } | Op::Discard { fua, .. } | Op::WriteZeroes { fua, .. } = &mut request.op
        {
            *fua |= self.front.nodes.get(&vnr).is_some_and(Node::may_be_exported);
        }
        self.front_request(Origin::Device(vnr), vnr, request);
    }

    /// A request shows that somebody may use the device, and have some of it in a cache.
    fn stirs(&mut self, vnr: VolumeNr, request: &BlockRequest) {
        // A flush leaves nothing there.
        if request.op != Op::Flush
            && let Some(node) = self.front.nodes.get_mut(&vnr)
        {
            node.quiet = false;
            if node.users.as_ref().is_none_or(Vec::is_empty) {
                node.look();
            }
        }
    }

    /// The users of a device changed, or it was looked at again.
    pub(crate) fn device_used(&mut self, vnr: VolumeNr, usage: Usage) {
        let was_probed = self.may_be_probed(vnr);
        let Some(node) = self.front.nodes.get_mut(&vnr) else { return };
        let writer =
            usage.users.iter().find(|user| user.writes() && !node.is_revoked).map(ToString::to_string);
        let unused = usage.users.is_empty();
        if !node.used(usage) {
            return;
        }
        if node.reads && !unused && self.may_be_probed(vnr) != was_probed {
            self.openers_changed(vnr);
        }
        self.review_leases();
        self.status_changed = true;
        if unused {
            self.reader(vnr, false);
            self.devices_follow();
            self.node_renew(vnr);
        } else if let Some(writer) = writer.filter(|_| !self.is_primary()) {
            tracing::info!("{}/{vnr}: {writer}", self.name);
            self.rise();
        }
        if self.front.openings.held.iter().any(|held| held.vnr == vnr) {
            self.ask_for_dead_primary(vnr);
        }
        self.openings_continue();
    }

    /// Tells the core that somebody has begun to read, or that nobody does.
    fn reader(&mut self, vnr: VolumeNr, reads: bool) {
        let Some(node) = self.front.nodes.get_mut(&vnr) else { return };
        if std::mem::replace(&mut node.reads, reads) != reads {
            self.openers_changed(vnr);
        }
    }

    /// Begins to make this node Primary, unless that has begun.
    pub(super) fn rise(&mut self) {
        let Some(core) = self.core.as_ref().filter(|_| self.auto_promotes()) else { return };
        if matches!(self.front.openings.role, Role::Unchanged | Role::FallsLater { .. }) {
            let now = self.now();
            let until = now + core.resource_config().auto_promote_timeout;
            self.front.openings.role = Role::Rises { at: now, until };
        }
    }

    /// When [`Self::openings_continue`] has something to do at the latest.
    pub(crate) fn openings_deadline(&self) -> Option<Time> {
        // Everything waits for the end of a demotion.
        if self.keeps_devices() {
            return None;
        }
        let role = match self.front.openings.role {
            // The end of a running command makes a turn, too.
            Role::Rises { at, .. } | Role::FallsLater { at } if self.flow.is_none() => Some(at),
            Role::Rising { until } if self.front.openings.held.iter().any(|held| !held.reads()) => {
                self.gives_way(until)
            }
            _ => None,
        };
        let reads = self.front.openings.held.iter().filter(|held| held.reads());
        reads.map(|held| held.from.unwrap_or(held.until)).chain(role).min()
    }

    /// Goes on with what openers have set going; called once per turn, and when something about them changed.
    pub(crate) fn openings_continue(&mut self) {
        let now = self.now();
        if self.is_primary() && matches!(self.front.openings.role, Role::Rises { .. }) {
            self.front.openings.role = Role::Unchanged;
        }
        match self.front.openings.role {
            Role::Rising { until } if self.gives_way(until).is_some_and(|at| at <= now) => {
                self.refuse_writes("this node cannot become Primary: another node has the device open");
            }
            Role::Falling => return,
            Role::Rises { at, until } if at <= now && self.flow.is_none() => {
                self.front.openings.role = Role::Rising { until };
                self.admin(Command::Promote { force: false }, move |engine, result| {
                    engine.risen(until, result);
                });
            }
            Role::Unchanged | Role::FallsLater { .. } if self.may_fall(now) => {
                self.front.openings.role = Role::Falling;
                self.admin(Command::Demote { force: false }, Self::fallen);
                return;
            }
            // Somebody uses a device again.
            Role::FallsLater { at } if at <= now => self.front.openings.role = Role::Unchanged,
            _ => {}
        }
        for held in std::mem::take(&mut self.front.openings.held) {
            self.serve_held(held, now);
        }
    }

    /// Nobody uses a device any more of a node that an opener made Primary.
    fn may_fall(&self, now: Time) -> bool {
        let later = matches!(self.front.openings.role, Role::FallsLater { at } if at > now);
        self.front.openings.automatic
            && self.front.openings.held.is_empty()
            && !later
            && self.is_primary()
            && self.auto_promotes()
            && self.flow.is_none()
            && self.front.nodes.values().all(Node::is_unused)
            && self.local.volumes.keys().all(|v| self.socket_openers(VolumeNr(*v)) == 0)
    }

    /// Whether the users of all devices are known, and no demotion is due or running.
    pub(super) fn role_follows_users(&self, now: Time) -> bool {
        let is_searching = self.front.nodes.values().any(|node| node.is_ready() && node.is_looking());
        !is_searching && !self.keeps_devices() && !self.may_fall(now)
    }

    fn fallen(&mut self, result: Result<(), AdminError>) {
        self.front.openings.role = match result {
            Ok(()) => Role::Unchanged,
            Err(refused) => {
                tracing::debug!("{}: cannot demote yet, will retry: {refused}", self.name);
                Role::FallsLater { at: self.now() + RETRY_INTERVAL }
            }
        };
        // This turn may already be past that step.
        self.settled_answered();
        self.openings_continue();
    }

    fn risen(&mut self, until: Time, result: Result<(), AdminError>) {
        let now = self.now();
        self.promotion_ended(&result);
        self.front.openings.role = match result {
            Ok(()) => {
                self.front.openings.automatic = true;
                Role::Unchanged
            }
            Err(refused) if passes(&refused) && now < until => {
                Role::Rises { at: now + RETRY_INTERVAL, until }
            }
            Err(refused) => {
                self.refuse_writes(&format!("this node cannot become Primary: {refused}"));
                Role::Unchanged
            }
        };
        self.openings_continue();
    }

    /// When this node gives up although the core still tries.
    ///
    /// Two nodes that mount at the same moment have both read, and each keeps the other from becoming Primary. The one
    /// with the lowest id goes on longest. Without all peers a promotion may take its time: somebody is being fenced.
    fn gives_way(&self, until: Time) -> Option<Time> {
        // Otherwise the promotion may only be waiting for udev on a peer.
        let core = self.core.as_ref().filter(|core| core.readers_block_a_peer())?;
        let (state, patience) = (core.state(), core.resource_config().auto_promote_timeout);
        let lower = state.conns.keys().filter(|peer| **peer < core.node_id()).count() as u32;
        let alone = state.conns.keys().any(|peer| !state.connected(*peer));
        let early = patience - patience / (1 + lower);
        (lower > 0 && !alone).then(|| Time(until.0.saturating_sub(early.as_nanos() as u64)))
    }

    /// Refuses what waits for the promotion.
    fn refuse_writes(&mut self, why: &str) {
        let held = std::mem::take(&mut self.front.openings.held);
        let (reads, others): (Vec<Held>, Vec<Held>) = held.into_iter().partition(Held::reads);
        self.front.openings.held = reads;
        others.iter().for_each(|held| self.refuse_held(held, why));
    }

    /// Serves a request that was held back, refuses it, or goes on holding it.
    fn serve_held(&mut self, mut held: Held, now: Time) {
        let vnr = held.vnr;
        let goes_down = self.is_going_down();
        let measured = self.is_measured(vnr);
        held.promotes |= held.reads() && self.read_needs_promotion(vnr);
        match held.request.op {
            _ if self.is_primary() && measured => self.serve_device(vnr, held.request),
            Op::Read { .. } if held.from.is_some_and(|at| at > now) => self.front.openings.held.push(held),
            Op::Read { .. } if !held.promotes => {
                held.from = None;
                let core = self.core.as_ref().filter(|_| measured);
                let elects = core.is_some_and(|core| core.read_needs_election(vnr));
                let looking = now < held.until && self.front.nodes.get(&vnr).is_some_and(Node::is_looking);
                match core.map_or(Err(Refusal::NoUpToDateData), |core| core.may_read(vnr)) {
                    // A probe must not cost an absent replica its place among the holders.
                    Ok(()) if elects && looking => self.front.openings.held.push(held),
                    Ok(()) if elects && self.only_looked_at(vnr) => {
                        self.refuse_held(&held, "the replicas may differ");
                    }
                    Ok(()) if elects && self.delays_election(&mut held, now) => {
                        self.front.openings.held.push(held);
                    }
                    Ok(()) => {
                        self.reader(vnr, true);
                        self.front.openings.reads.insert((vnr, held.request.id));
                        self.serve_device(vnr, held.request);
                    }
                    Err(refused) if now >= held.until || goes_down || self.refuses_read_early(&held) => {
                        let why = if self.core.as_ref().is_some_and(|core| core.state().fail_io) {
                            "its data may have changed; close it and open it again two seconds later"
                                .to_owned()
                        } else if self.needs_fence_to_read(vnr) {
                            "the disconnected peer may have newer data".to_owned()
                        } else {
                            AdminError::from(refused).to_string()
                        };
                        self.refuse_held(&held, &why);
                    }
                    Err(_) => self.front.openings.held.push(held),
                }
            }
            // A Secondary has written nothing that is not on its disk.
            Op::Flush => self.front_reply(Origin::Device(vnr), held.request.id, Reply::Done),
            _ if goes_down || !self.auto_promotes() || self.refuses(&held) => {
                self.refuse_held(&held, "this node is Secondary");
            }
            _ => {
                self.rise();
                self.front.openings.held.push(held);
            }
        }
    }

    /// Whether the first read of a program that neither mounts nor writes has yet to wait for [`ELECTION_DELAY`].
    fn delays_election(&mut self, held: &mut Held, now: Time) -> bool {
        let node = self.front.nodes.get_mut(&held.vnr);
        let delays = node.is_some_and(|node| !node.reads && !node.confirm_mount_or_writer())
            && now < *held.elects_at.get_or_insert(now + ELECTION_DELAY);
        held.from = delays.then(|| now + READ_RETRY_INTERVAL);
        delays
    }

    /// With two nodes and fencing, an isolated Secondary has quorum for a promotion, which fences the peer, but not for a read.
    fn needs_fence_to_read(&self, vnr: VolumeNr) -> bool {
        self.core.as_ref().is_some_and(|core| {
            core.may_read(vnr) == Err(Refusal::NoQuorum)
                && core.state().quorum(vnr)
                && !core.state().fail_io
                && core.roster(vnr).is_some()
        })
    }

    /// mount and fsck read before they write, so they could never take over from a lost peer. Mere readers must not fence it.
    fn read_needs_promotion(&mut self, vnr: VolumeNr) -> bool {
        self.needs_fence_to_read(vnr)
            && self.front.nodes.get_mut(&vnr).is_some_and(Node::confirm_mount_or_writer)
    }

    /// Whether such a request was refused a moment ago. A refused read says nothing about a promotion.
    fn refuses(&self, held: &Held) -> bool {
        let last = if held.reads() { self.front.openings.refused } else { self.front.openings.refused_write };
        last.is_some_and(|at| self.now().since(at) < REFUSED_FOR)
    }

    /// Whether a read fails without waiting. Where that depends on its sender, the sender must be known first.
    fn refuses_read_early(&self, held: &Held) -> bool {
        if self.front.nodes.get(&held.vnr).is_some_and(Node::is_looking) {
            return self.refuses(held) && !self.needs_fence_to_read(held.vnr);
        }
        self.refuses(held) || self.only_looked_at(held.vnr)
    }

    fn refuse_held(&mut self, held: &Held, why: &str) {
        let vnr = held.vnr;
        let reply = Reply::Error(Errno::Io);
        // It says nothing about who comes next, and may wait.
        if held.reads() && self.only_looked_at(vnr) {
            tracing::debug!("{}/{vnr}: rejected a read from a device probe: {why}", self.name);
            return self.front_reply(Origin::Device(vnr), held.request.id, reply);
        }
        if !self.refuses(held) {
            let what = if held.reads() { "read" } else { "write" };
            let users = self.front.nodes.get(&vnr).and_then(|node| node.users.as_ref());
            let users = users.into_iter().flatten().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let users = if users.is_empty() { users } else { format!(" ({users})") };
            tracing::warn!("{}/{vnr}: cannot {what} the device{users}: {why}", self.name);
            self.front.openings.refused = Some(self.now());
            if !held.reads() {
                self.front.openings.refused_write = self.front.openings.refused;
            }
        }
        self.front_reply(Origin::Device(vnr), held.request.id, reply);
    }

    /// Whether all users are probes, which should not wait for a Primary to go.
    fn only_looked_at(&self, vnr: VolumeNr) -> bool {
        let users = self.front.nodes.get(&vnr).and_then(|node| node.users.as_ref());
        users.is_some_and(|users| !users.is_empty() && users.iter().all(|user| self.is_probe(vnr, user)))
    }

    /// Whether no user is known to be more than a probe. `/proc` does not show the kernel's scan for partitions.
    pub(super) fn may_be_probed(&self, vnr: VolumeNr) -> bool {
        let users = self.front.nodes.get(&vnr).and_then(|node| node.users.as_ref());
        users.into_iter().flatten().all(|user| *user == User::Unknown || self.is_probe(vnr, user))
    }

    /// See [`User::is_probe`].
    pub(crate) fn is_probe(&self, vnr: VolumeNr, user: &User) -> bool {
        let Some(volume) = self.local.volumes.get(&vnr.0) else { return false };
        user.is_probe(&DeviceParams::new(volume.minor, 0).node())
    }
}
