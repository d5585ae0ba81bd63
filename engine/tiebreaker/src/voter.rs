//! One resource: its core, and the sockets to its peers.
//!
//! The core decides everything. Here its outputs become bytes on sockets and what happens there becomes its inputs, in
//! the order that `palisade_core::io` asks for.

mod peers;

use crate::link::Link;
use crate::needed;
use crate::plan::{PeerPlan, Plan};
use crate::sources::{Loop, VoterId};
use palisade_control::tiebreaker::Dependent;
use palisade_control::{Refusal, ResourceStatus};
use palisade_core::config::CoreConfig;
use palisade_core::io::{AdminId, Command, Input, IoError, IoId, LinkError, LogLevel, Output, PeerSpec};
use palisade_core::types::{NodeId, Time, VolumeNr};
use palisade_core::{AdminError, Core};
use palisade_host::status;
use peers::{Peer, drop_link};
use std::collections::VecDeque;
use std::time::Duration;

/// Shortest time between two runs of the core's timers.
const TIMER_MIN: Duration = Duration::from_millis(1);

/// What a command was for; its answer comes with the same number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Order {
    /// Nothing waits for it. A refusal is logged.
    Plain,
    /// The resource ends when it is answered.
    Down,
    /// The options of a connection change; if that is refused now, the resource begins anew.
    Net,
    /// This peer is disconnected, to be removed.
    Part(NodeId),
    /// The same by force, because it refused.
    Cut(NodeId),
    /// It is removed.
    Remove(NodeId),
}

impl Order {
    fn id(self) -> AdminId {
        let (kind, peer) = match self {
            Self::Plain => (0, 0),
            Self::Down => (1, 0),
            Self::Net => (2, 0),
            Self::Part(peer) => (3, peer.get()),
            Self::Cut(peer) => (4, peer.get()),
            Self::Remove(peer) => (5, peer.get()),
        };
        AdminId(kind << 8 | u64::from(peer))
    }

    fn of(id: AdminId) -> Self {
        let peer = u32::try_from(id.0 & 0xff).ok().and_then(NodeId::from_u32);
        match (id.0 >> 8, peer) {
            (1, _) => Self::Down,
            (2, _) => Self::Net,
            (3, Some(peer)) => Self::Part(peer),
            (4, Some(peer)) => Self::Cut(peer),
            (5, Some(peer)) => Self::Remove(peer),
            _ => Self::Plain,
        }
    }
}

/// A resource that gets its vote from this process.
#[derive(Debug)]
pub struct Voter {
    pub id: VoterId,
    pub plan: Plan,
    core: Core,
    peers: Vec<Peer>,
    /// Links that the core gave up, while they send what was queued.
    parting: Vec<Link>,
    inbox: VecDeque<Input>,
    timer_at: Time,
    /// Connections are looked for.
    started: bool,
    /// The plan needs new connections. They wait until nobody needs the vote of the old ones.
    pub renew: bool,
    /// Everything is taken down, or was.
    ending: Option<Ending>,
}

/// How far the end of a resource is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ending {
    /// The peers are asked.
    Requested,
    /// The core is done with it.
    Down,
}

impl Voter {
    /// Makes the resource, without connections until [`Self::start`].
    ///
    /// # Errors
    /// An option that the engine does not take, or no random numbers.
    pub fn begin(id: VoterId, plan: Plan, io: &mut Loop<'_>) -> Result<Self, Refusal> {
        let seed = palisade_os::random_bytes().map_err(|e| {
            let why = format!("Cannot start the resource: {e}.");
            Refusal::new(palisade_control::code::NO_MEMORY).with_info(why)
        })?;
        let (name, resource) = (plan.name.to_string(), plan.resource()?);
        let has_roster = io.votes.has_roster(&name);
        let core = Core::new(CoreConfig { name, node_id: plan.node_id, resource, seed });
        let core = if has_roster { core.with_roster() } else { core };
        let mut voter = Self {
            id,
            plan,
            core,
            peers: Vec::new(),
            parting: Vec::new(),
            inbox: VecDeque::new(),
            timer_at: Time(0),
            started: false,
            renew: false,
            ending: None,
        };
        let volumes: Vec<(u16, u32)> = voter.plan.volumes.iter().map(|(vnr, minor)| (*vnr, *minor)).collect();
        for (vnr, minor) in volumes {
            voter.add_volume(vnr, minor, io);
        }
        for peer in voter.plan.peers.clone() {
            voter.add_peer(&peer, io)?;
        }
        Ok(voter)
    }

    fn add_volume(&mut self, vnr: u16, minor: u32, io: &mut Loop<'_>) {
        self.order(Command::NewVolume { vnr: VolumeNr(vnr), minor }, io);
        self.order(Command::SetClient(VolumeNr(vnr)), io);
        let name = self.plan.name.to_string();
        if !io.votes.is_usable() {
            return;
        }
        if io.votes.has_roster(&name) {
            self.order(
                Command::RestoreVote { vnr: VolumeNr(vnr), ledger: io.votes.get(&name, vnr).map(Box::new) },
                io,
            );
        } else {
            // The record would be stale when the roster is enabled again.
            io.votes.forget(&name, vnr);
        }
    }

    /// A write of the state file has ended. The core hears of it in the next [`Self::turn`].
    pub fn vote_stored(&mut self, id: IoId, ok: bool) {
        self.inbox
            .push_back(Input::IoDone { id, result: if ok { Ok(bytes::Bytes::new()) } else { Err(IoError) } });
    }

    fn add_peer(&mut self, plan: &PeerPlan, io: &mut Loop<'_>) -> Result<(), Refusal> {
        let (net, transport) = plan.net()?;
        let peer = Peer {
            id: plan.id,
            paths: plan.paths.clone(),
            transport,
            dialer: None,
            dial: None,
            securing: None,
            trouble: None,
            search_at: None,
            link: None,
            established: None,
            paused: false,
        };
        self.peers.push(peer);
        let spec = PeerSpec { id: plan.id, name: plan.name.clone(), net, diskful: plan.diskful };
        self.order(Command::NewPeer(spec), io);
        if self.started {
            self.look_for(plan.id, io);
        }
        Ok(())
    }

    fn look_for(&mut self, peer: NodeId, io: &mut Loop<'_>) {
        self.order(Command::Connect { peer, discard_my_data: false, tentative: false }, io);
    }

    /// Begins to connect.
    pub fn start(&mut self, io: &mut Loop<'_>) {
        self.started = true;
        for peer in self.peers.iter().map(|peer| peer.id).collect::<Vec<_>>() {
            self.look_for(peer, io);
        }
    }

    fn order(&mut self, command: Command, io: &mut Loop<'_>) {
        self.inbox.push_back(Input::Admin(Order::Plain.id(), command));
        self.feed(io);
    }

    /// Goes over to another plan for the same resource. Connections stay where that is possible.
    ///
    /// # Errors
    /// An option that the engine does not take. Nothing has changed then.
    pub fn follow(&mut self, plan: &Plan, io: &mut Loop<'_>) -> Result<(), Refusal> {
        let resource = plan.resource()?;
        let nets = plan.peers.iter().map(PeerPlan::net).collect::<Result<Vec<_>, _>>()?;
        let old = std::mem::replace(&mut self.plan, plan.clone());
        self.renew |= old.needs_new_connections(plan);
        if self.renew {
            return Ok(());
        }
        if old.options != plan.options {
            self.order(Command::SetResource(resource), io);
        }
        for vnr in old.volumes.keys().filter(|vnr| !plan.volumes.contains_key(vnr)) {
            self.order(Command::DelVolume(VolumeNr(*vnr)), io);
        }
        for (vnr, minor) in plan.volumes.iter().filter(|(vnr, _)| !old.volumes.contains_key(vnr)) {
            self.add_volume(*vnr, *minor, io);
        }
        for peer in old.peers.iter().filter(|peer| plan.peer(peer.id).is_none()) {
            let part = Command::Disconnect { peer: peer.id, force: false };
            self.inbox.push_back(Input::Admin(Order::Part(peer.id).id(), part));
        }
        for (peer, (net, transport)) in plan.peers.iter().zip(nets) {
            let Some(before) = old.peer(peer.id) else {
                self.add_peer(peer, io)?;
                continue;
            };
            if before.diskful != peer.diskful {
                self.order(Command::SetDiskful { peer: peer.id, diskful: peer.diskful }, io);
            }
            if before.net != peer.net || before.tiebreaker != peer.tiebreaker {
                let change = Command::SetNet { peer: peer.id, net: Box::new(net) };
                self.inbox.push_back(Input::Admin(Order::Net.id(), change));
            }
            if let Some(known) = self.peer(peer.id) {
                known.transport = transport;
            }
        }
        self.feed(io);
        Ok(())
    }

    /// Disconnects from all peers in order; [`Self::is_over`] tells when that is done.
    pub fn end(&mut self, io: &mut Loop<'_>) {
        if self.ending.is_none() {
            self.ending = Some(Ending::Requested);
            self.inbox.push_back(Input::Admin(Order::Down.id(), Command::Down));
            self.feed(io);
        }
    }

    /// Whether the resource has ended, and the peers were told.
    pub fn is_over(&self) -> bool {
        self.ending == Some(Ending::Down) && self.parting.is_empty()
    }

    /// Whether the resource is about to end.
    pub fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    /// Gives back everything that the event loop knows of this resource.
    pub fn release(&mut self, io: &mut Loop<'_>) {
        for peer in &mut self.peers {
            peer.drop_dial(io);
            peer.drop_securing(io);
        }
        let links = self.peers.iter_mut().filter_map(|peer| peer.link.take());
        links.chain(self.parting.drain(..)).for_each(|link| drop_link(&link, io));
    }

    fn peer(&mut self, id: NodeId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    /// Gives the core everything that waits for it, and carries out what it wants.
    fn feed(&mut self, io: &mut Loop<'_>) {
        while let Some(input) = self.inbox.pop_front() {
            self.core.handle(io.now, input);
            while let Some(output) = self.core.poll_output() {
                self.carry_out(output, io);
            }
        }
    }

    fn carry_out(&mut self, output: Output, io: &mut Loop<'_>) {
        match output {
            Output::Send { peer, stream, volume, packet, digest, data } => {
                let Some(link) = self.peer(peer).and_then(|p| p.link.as_mut()) else { return };
                if let Err(e) = link.send(stream, volume, &packet, &digest, &data) {
                    tracing::error!("{}: cannot send a packet to node {peer}: {e}", self.plan.name);
                    self.link_failed(peer, LinkError::Protocol, io);
                }
            }
            Output::SetCodec { peer, receive, ctx } => {
                if let Some(link) = self.peer(peer).and_then(|p| p.link.as_mut()) {
                    link.set_codec(receive, ctx);
                }
            }
            Output::StoreVote { id, vnr, ledger } => {
                io.votes.set(&self.plan.name.to_string(), vnr.0, ledger.as_deref().copied(), (self.id, id));
            }
            Output::Connect(peer) => self.connect(peer, io),
            Output::CloseLink(peer) => self.close(peer, io),
            Output::AdminDone(id, result) => self.answered(Order::of(id), result),
            // This node has no disk, and its core knows that. Whatever it may ask for nevertheless is answered.
            Output::DiskRead { id, .. }
            | Output::DiskWrite { id, .. }
            | Output::DiskZero { id, .. }
            | Output::DiskFlush { id, .. }
            | Output::MetaWrite { id, .. }
            | Output::Digest { id, .. } => {
                self.inbox.push_back(Input::IoDone { id, result: Err(IoError) });
            }
            Output::Measure(vnr) => self.inbox.push_back(Input::Measured { vnr, found: None }),
            // Handlers belong to who has data.
            Output::RunHandler { id, .. } => self.inbox.push_back(Input::HandlerDone { id, exit: None }),
            Output::Log { level, scope, text } => match level {
                LogLevel::Error => tracing::error!("{scope}: {text}"),
                LogLevel::Warn => tracing::warn!("{scope}: {text}"),
                LogLevel::Info => tracing::info!("{scope}: {text}"),
                LogLevel::Debug => tracing::debug!("{scope}: {text}"),
            },
            // There is no front end, and who wants to know the state asks.
            Output::BlockDone(..)
            | Output::RevokeReads(_)
            | Output::MetadataMoved { .. }
            | Output::Newer { .. }
            | Output::DropBacking(_)
            | Output::DeviceSize { .. }
            | Output::FrontEnd { .. }
            | Output::Scrub { .. }
            | Output::Image { .. }
            | Output::States(_)
            | Output::Event(_) => {}
        }
    }

    fn answered(&mut self, order: Order, result: Result<(), AdminError>) {
        let mut then = |order: Order, command| self.inbox.push_back(Input::Admin(order.id(), command));
        match (order, result) {
            (Order::Plain | Order::Net, Ok(())) => {}
            (Order::Net, Err(e)) => {
                tracing::info!("{}: the new options require a reconnect: {e}", self.plan.name);
                self.renew = true;
            }
            // A peer that needs the vote may refuse to let this node go. It is left all the same.
            (Order::Part(peer), Err(_)) => then(Order::Cut(peer), Command::Disconnect { peer, force: true }),
            (Order::Part(peer) | Order::Cut(peer), _) => then(Order::Remove(peer), Command::DelPeer(peer)),
            (Order::Remove(peer), Ok(())) => self.peers.retain(|known| known.id != peer),
            (Order::Plain | Order::Remove(_), Err(e)) => tracing::warn!("{}: {e}", self.plan.name),
            (Order::Down, result) => {
                if result.is_err() {
                    let peers = self.peers.iter().map(|peer| peer.id);
                    let cut = |peer| Command::Disconnect { peer, force: true };
                    peers.for_each(|peer| then(Order::Plain, cut(peer)));
                }
                self.ending = Some(Ending::Down);
            }
        }
    }

    /// Does what is due, and sends what waits.
    pub fn turn(&mut self, io: &mut Loop<'_>) {
        let ids: Vec<NodeId> = self.peers.iter().map(|peer| peer.id).collect();
        for id in &ids {
            self.secure(*id, None, io);
            if self.peer(*id).is_some_and(|peer| peer.search_at.is_some_and(|at| at <= io.now)) {
                self.connect(*id, io);
            }
            let action = self.peer(*id).and_then(|p| p.dialer.as_mut()).and_then(|d| d.tick(io.now));
            self.act(*id, action, io);
        }
        if self.core.next_timeout().is_some_and(|at| at <= io.now) {
            self.timer_at = io.now;
            self.inbox.push_back(Input::Timer);
        }
        self.feed(io);
        for id in ids {
            if self.core.may_receive(id) && self.peer(id).is_some_and(|peer| peer.paused) {
                self.deliver(id, io);
            }
            self.send(id, io);
        }
        self.feed(io);
        self.part(io);
    }

    /// When to call [`Self::turn`] although nothing happened.
    pub fn deadline(&self) -> Option<Time> {
        let core = self.core.next_timeout().map(|at| at.max(self.timer_at + TIMER_MIN));
        let parting = self.parting.iter().filter_map(Link::parts_at);
        self.peers.iter().filter_map(Peer::deadline).chain(parting).chain(core).min()
    }

    /// The state, in the words of `drbdsetup status`.
    pub fn status(&self) -> ResourceStatus {
        let node_id = i32::from(self.plan.node_id.get());
        let mut out = status::resource(&self.plan.name.to_string(), node_id, &self.core.status());
        for connection in &mut out.connections {
            let peer = self.peers.iter().find(|p| i32::from(p.id.get()) == connection.peer_node_id);
            if let Some(plan) =
                self.plan.peers.iter().find(|p| i32::from(p.id.get()) == connection.peer_node_id)
            {
                connection.name.clone_from(&plan.name);
            }
            connection.tls = peer.map(|peer| peer.transport.tls.is_some());
            connection.tls_trouble = peer.and_then(|peer| peer.trouble.clone());
            connection.paths =
                peer.map(|peer| peer.paths.iter().map(|path| peer.path_status(path)).collect());
        }
        out.sort();
        out
    }

    /// Peers that would lose quorum without this process.
    pub fn needed_by(&self) -> Vec<Dependent> {
        if crate::show::abstention(&self.status()).is_some() {
            return Vec::new();
        }
        let diskful = self.plan.peers.iter().filter(|peer| peer.diskful);
        let servers: Vec<NodeId> = diskful.map(|peer| peer.id).collect();
        let name = |id: NodeId| self.plan.peer(id).map_or_else(String::new, |peer| peer.name.clone());
        let volumes = self.core.state().devs.keys();
        let rosters = volumes.filter_map(|v| Some((*v, self.core.roster(*v)?))).collect();
        let known = needed::Known {
            rosters: &rosters,
            me: self.plan.node_id,
            state: self.core.state(),
            config: self.core.resource_config(),
            members: self.core.members(),
            servers: &servers,
        };
        let peer = |(id, primary)| Dependent { name: name(id), primary };
        known.needed_by().into_iter().map(peer).collect()
    }
}
