//! A link to a peer: features, authentication, pings, and who gets which packet
//! (`spec/wire-protocol.md` §4).

use crate::connection::pending::{Asker, Asking};
use crate::connection::{Connection, Handshake, Link, Phase, Veto, VolumeHandshake, VolumeLink};
use crate::core::Core;
use crate::core::tags::Todo;
use crate::disk_event::DiskEvent;
use crate::io::{CodecCtx, LinkError, Output, Stream};
use crate::rule::Rule;
use crate::tables::refusal::Refusal;
use crate::tables::split_brain::RrConflict;
use crate::twopc::state::{Change, Operation, Stage};
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use bytes::Bytes;
use palisade_wire::enums::{ConnState, Role};
use palisade_wire::{ConnectionFeatures, Packet, StateWord};
use std::collections::BTreeMap;
use std::time::Duration;

/// Oldest protocol of DRBD 9 that is spoken: what current kernels accept. Those of 8.4 are in `drbd84`.
pub const APV_MIN: u32 = 118;
/// Newest protocol spoken.
pub const APV_MAX: u32 = 124;
/// Peers that are to be asked for a sign of life within this part of `ping-int` are asked together, which wakes the process
/// once.
const TOGETHER: u32 = 32;
/// Replaces `ping-int` while a device waits for this node.
const TAKEOVER_PING_INTERVAL: Duration = Duration::from_secs(1);
impl Core {
    pub(crate) fn send_data(&mut self, n: NodeId, v: Option<VolumeNr>, packet: Packet) {
        self.send_data_vol(n, v.map(|v| v.0), packet);
    }

    pub(crate) fn send_data_vol(&mut self, peer: NodeId, volume: Option<u16>, packet: Packet) {
        self.send(peer, Stream::Data, volume, packet, Bytes::new(), Bytes::new());
    }

    pub(crate) fn send_control(&mut self, n: NodeId, v: Option<VolumeNr>, packet: Packet) {
        self.send_control_vol(n, v.map(|v| v.0), packet);
    }

    pub(crate) fn send_control_vol(&mut self, peer: NodeId, volume: Option<u16>, packet: Packet) {
        self.send(peer, Stream::Control, volume, packet, Bytes::new(), Bytes::new());
    }

    pub(crate) fn send(
        &mut self,
        peer: NodeId,
        stream: Stream,
        volume: Option<u16>,
        packet: Packet,
        digest: Bytes,
        data: Bytes,
    ) {
        if self.speaks_84(peer) {
            self.send_to_84(peer, stream, volume, packet, digest, data);
        } else if self.conns.get(&peer).is_some_and(|c| c.link.is_up()) {
            self.emit(Output::Send { peer, stream, volume, packet, digest, data });
        }
    }

    pub(crate) fn set_codec(&mut self, peer: NodeId, receive: bool, ctx: CodecCtx) {
        self.emit(Output::SetCodec { peer, receive, ctx });
    }

    pub(crate) fn link_up(&mut self, n: NodeId, resolve_conflicts: bool) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        if !c.dialing {
            return self.emit(Output::CloseLink(n));
        }
        c.dialing = false;
        c.resolve_conflicts = resolve_conflicts;
        c.codec = CodecCtx::initial();
        let features_deadline = Some(self.now + c.net.ping_timeout * 4);
        c.link = Link { phase: Phase::Features, features_deadline, ..Link::default() };
        c.is_there(self.now, self.me);
        c.connect_started = self.now;
        c.received.dagtag = 0;
        for (_, p) in self.pds.iter_mut().filter(|((peer, _), _)| *peer == n) {
            (p.received, p.sent_sectors) = (0, 0);
        }
        self.set_codec(n, true, CodecCtx::initial());
        self.set_codec(n, false, CodecCtx::initial());
        let features = ConnectionFeatures {
            protocol_min: self.oldest_protocol(),
            features: self.features,
            protocol_max: APV_MAX,
            sender_node_id: self.me.get().into(),
            receiver_node_id: n.get().into(),
        };
        self.send_data(n, None, Packet::ConnectionFeatures(features));
    }

    /// Ends the link and tries again.
    pub(crate) fn drop_link(&mut self, n: NodeId, cstate: ConnState, why: &str) {
        self.warn(n, why);
        if self.conns.get(&n).is_some_and(|c| c.link.is_up()) {
            self.emit(Output::CloseLink(n));
        }
        self.link_gone(n, cstate);
    }

    pub(crate) fn link_down(&mut self, n: NodeId, why: LinkError) {
        if !self.conns.get(&n).is_some_and(|c| c.link.is_up()) {
            return;
        }
        let cstate = match why {
            LinkError::BrokenPipe => ConnState::NetworkFailure,
            LinkError::Closed => ConnState::BrokenPipe,
            LinkError::Protocol => ConnState::ProtocolError,
            LinkError::SendTimeout => ConnState::Timeout,
        };
        self.link_gone(n, cstate);
    }

    /// The link is gone, for whatever reason.
    fn link_gone(&mut self, n: NodeId, cstate: ConnState) {
        let was = self.st.cstate(n);
        self.link_ended(n);
        match was {
            ConnState::StandAlone => return,
            ConnState::Disconnecting => {
                return self.standalone(n);
            }
            ConnState::Connected => {
                let whole: Vec<VolumeNr> =
                    self.vnrs().into_iter().filter(|v| self.lacks_only_what_was_added(n, *v)).collect();
                self.force("link", |s| {
                    s.set_cstate(n, cstate);
                    for v in whole {
                        s.disk_event(v, DiskEvent::IsCurrent);
                    }
                });
            }
            _ => self.transaction_lost_peer(n),
        }
        self.operations.retain(|o| o.change != Change::Connect(n));
        self.reconnect(n);
    }

    /// Drops what was true over the link only. What a connected volume has in flight is settled when the state changes.
    fn link_ended(&mut self, n: NodeId) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        c.link = Link::default();
        for (_, d) in self.devs.iter_mut() {
            // That ping will not be answered.
            d.asked_for_new_uuid.remove(&n);
        }
        if !self.st.connected(n) {
            for p in self.pds.iter_mut().filter(|((m, _), _)| *m == n).map(|(_, p)| p) {
                p.link = VolumeLink::default();
            }
        }
        self.rosters_due();
        // Writes may have waited for the end of this handshake.
        for v in self.vnrs() {
            self.todo(Todo::Kick(v));
        }
    }

    /// Unconnected, then Connecting again.
    pub(crate) fn reconnect(&mut self, n: NodeId) {
        if matches!(self.st.cstate(n), ConnState::StandAlone | ConnState::Disconnecting) {
            return;
        }
        self.force("connecting", |s| s.set_cstate(n, ConnState::Unconnected));
        if self.shuns_peer() {
            return;
        }
        self.force("connecting", |s| s.set_cstate(n, ConnState::Connecting));
        let Some(c) = self.conns.get_mut(&n) else { return };
        if !c.dialing {
            c.dialing = true;
            self.emit(Output::Connect(n));
        }
    }

    /// The peer ended the connection gracefully: TearDown, and it is awaited again.
    pub(crate) fn torn_down(&mut self, n: NodeId) {
        // The peer closes the sockets; waiting for that would only delay the next attempt.
        if self.conns.get(&n).is_some_and(|c| c.link.is_up()) {
            self.emit(Output::CloseLink(n));
        }
        self.link_ended(n);
        self.reconnect(n);
    }

    /// The own side ended it: close, then StandAlone.
    pub(crate) fn disconnecting(&mut self, n: NodeId) {
        if let Some(c) = self.conns.get_mut(&n) {
            let open = c.dialing || c.link.is_up();
            c.dialing = false;
            if open {
                self.emit(Output::CloseLink(n));
            }
        }
        self.link_ended(n);
        self.standalone(n);
    }

    fn standalone(&mut self, n: NodeId) {
        self.operations.retain(|o| o.change != Change::Connect(n));
        for cstate in [ConnState::Disconnecting, ConnState::StandAlone] {
            if self.st.cstate(n) == ConnState::StandAlone {
                break;
            }
            self.force("disconnected", |s| s.set_cstate(n, cstate));
        }
        if let Some(c) = self.conns.get_mut(&n) {
            c.dialing = false;
            c.discard_my_data = false;
        }
        self.transaction_lost_peer(n);
        // `down` detaches next: by then the disk has to have the state that the end of the connection gave it.
        self.todo(Todo::Down);
    }

    /// Without asking anybody.
    ///
    /// The cluster hears of it like of any other loss: the peer may not have noticed, and must not go on with data that
    /// is older than what this node completes without it.
    pub(crate) fn disconnect_now(&mut self, n: NodeId) {
        let unagreed = self.st.connected(n) && self.members.has(n);
        self.force("disconnect", |s| {
            if let Some(c) = s.conns.get_mut(&n)
                && c.cstate != ConnState::StandAlone
            {
                c.cstate = ConnState::Disconnecting;
            }
        });
        if unagreed && self.follows(Rule::ForcedDisconnectIsALoss) {
            self.queue_lost_peer();
        }
        self.disconnecting(n);
    }

    /// A condition that trying again will not change.
    pub(crate) fn give_up(&mut self, n: NodeId, why: &str) {
        self.error(n, why);
        self.disconnect_now(n);
    }

    /// "I am Secondary now", for all volumes (`spec/wire-protocol.md` §4.12).
    pub(crate) fn got_role(&mut self, n: NodeId, w: StateWord) {
        if w.role() == Some(Role::Secondary) && self.st.connected(n) {
            self.force("peer-state", |s| {
                if let Some(c) = s.conns.get_mut(&n) {
                    c.peer_role = Role::Secondary;
                }
            });
        }
    }

    pub(crate) fn queue_connect(&mut self, n: NodeId, wait: Duration) {
        if self.operations.iter().any(|o| o.change == Change::Connect(n)) {
            return;
        }
        let stage = if wait.is_zero() { Stage::Begin } else { Stage::Later(self.now + wait) };
        self.operations.push_back(Operation {
            change: Change::Connect(n),
            admin: None,
            stage,
            force: false,
            tries: 0,
            attempts: 0,
            fencing: crate::twopc::state::Fenced::default(),
            declined_by: None,
            started: self.now,
        });
    }

    /// A connect transaction did not succeed (`spec/state-machine.md` §7.3).
    pub(crate) fn connect_refused(&mut self, n: NodeId, mut op: Operation, r: Refusal) {
        let rr = self.conns.get(&n).map(|c| c.net.rr_conflict);
        let one_yields = self.one_primary_will_yield(n);
        self.connect_aborted(n);
        if !self.conns.get(&n).is_some_and(|c| c.link.is_up()) {
            return;
        }
        let for_good = match r {
            Refusal::HandshakeDisconnect => true,
            Refusal::TwoPrimaries if one_yields => false,
            Refusal::TwoPrimaries | Refusal::RefusedByPeer => rr != Some(RrConflict::RetryConnect),
            _ => false,
        };
        if for_good {
            self.send_data(n, None, Packet::Disconnect);
            return self.give_up(n, &format!("connection refused: {r}"));
        }
        if self.retries_with_new_link(n, r) {
            return;
        }
        let wait = match r {
            Refusal::ConcurrentChange
            | Refusal::Timeout
            | Refusal::InTransientState
            | Refusal::PrimaryReader => {
                // What lasts longer than a moment may last for hours.
                let shortest = Duration::from_millis(25 << op.tries.min(5));
                shortest + Duration::from_nanos(self.rng.up_to(shortest.as_nanos() as u64))
            }
            _ => Duration::from_secs(1),
        };
        op.stage = Stage::Later(self.now + wait);
        self.operations.push_back(op);
    }

    /// Forgets what a connect attempt has found out: the next one begins anew.
    pub(crate) fn connect_aborted(&mut self, n: NodeId) {
        if self.st.connected(n) {
            return;
        }
        self.update_connection(n, |c| c.link.handshake = Handshake::default());
        for v in self.vnrs() {
            // Writes may have waited for the end of this.
            self.todo(Todo::Kick(v));
            self.update_peer_device(n, v, |p| p.link.handshake = VolumeHandshake::default());
        }
    }

    pub(crate) fn connect_veto(&self, n: NodeId) -> Option<Veto> {
        self.peer_devices(n).filter_map(|(_, p)| p.link.handshake.veto).max()
    }

    /// Answers a P_PING. The peer may know the agreed protocol version before this node does, and DRBD 8.4 drops a
    /// connection on which a packet has the header of another version.
    pub(crate) fn answer_ping(&mut self, n: NodeId) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        c.link.owes_ping_ack = c.link.phase == Phase::Features;
        if !c.link.owes_ping_ack {
            self.send_control(n, None, Packet::PingAck);
        }
    }

    /// The longest time that a peer has for the answer to a ping.
    pub(crate) fn longest_ping_timeout(&self) -> Duration {
        self.conns.values().map(|c| c.net.ping_timeout).max().unwrap_or_default()
    }

    /// Asks a peer whether it is there; [`Self::has_answered`] takes the number.
    pub(crate) fn ask_whether_there(&mut self, n: NodeId) -> u64 {
        self.ping(n);
        self.conns.get(&n).map_or(0, |c| c.link.pings)
    }

    /// The peer was there after this ping. What the data stream carried before it may still be on its way.
    pub(crate) fn has_answered(&self, n: NodeId, ping: u64) -> bool {
        self.conns.get(&n).is_none_or(|c| c.link.pings_answered >= ping)
    }

    pub(crate) fn ping(&mut self, n: NodeId) {
        let Some(c) = self.conns.get_mut(&n).filter(|c| c.link.is_up()) else { return };
        // The handshake has a limit of its own.
        if c.link.phase == Phase::Features {
            c.is_there(self.now, self.me);
            return;
        }
        // A kernel answers pings that arrive together with a single ack, so it has only one in flight at a time. The ack of
        // that one may have been sent already and says nothing about the present: another ping follows it.
        if !c.alike && c.link.ping_sent.is_some() {
            c.link.pings = c.link.pings_answered + 2;
            return;
        }
        c.link.ping_sent.get_or_insert(self.now);
        c.link.pings += 1;
        self.send_control(n, None, Packet::Ping);
    }

    pub(crate) fn got_ping_ack(&mut self, n: NodeId) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        c.link.ping_sent = None;
        c.is_there(self.now, self.me);
        c.link.pings_answered = (c.link.pings_answered + 1).min(c.link.pings);
        if !c.alike && c.link.pings_answered < c.link.pings {
            // The queued one.
            c.link.pings -= 1;
            self.ping(n);
        }
        // The peer lives, so no survivor's position in its stream is final.
        self.forget_positions(|primary| primary == n);
        for v in self.vnrs() {
            self.resync_ping_answered(n, v);
            self.verify_ping_answered(n, v);
            self.generation_heard(n, v);
            if self.devs.get(&v).is_some_and(|d| !d.asked_for_new_uuid.is_empty()) {
                self.todo(Todo::NewGeneration(v));
                self.todo(Todo::Kick(v));
            }
            if self.devs.get(&v).is_some_and(|d| !d.hosted.is_empty()) {
                self.todo(Todo::Kick(v));
            }
        }
    }

    pub(crate) fn ask_peers(&mut self, asker: Asker) {
        let mut pings = BTreeMap::new();
        for n in self.st.connected_mask().iter() {
            let connects = self.conns.get(&n).map_or(0, |c| c.connects);
            pings.insert(n, (connects, self.ask_whether_there(n)));
        }
        self.asking.push(Asking { asker, pings });
    }

    pub(crate) fn answer_asking(&mut self) {
        if self.asking.is_empty() {
            return;
        }
        let asking = std::mem::take(&mut self.asking);
        let awaited = |(n, (connects, ping)): (&NodeId, &(u64, u64))| {
            let same_link = self.conns.get(n).is_some_and(|c| c.connects == *connects);
            same_link && self.st.connected(*n) && !self.has_answered(*n, *ping)
        };
        let (open, answered): (Vec<_>, Vec<_>) =
            asking.into_iter().partition(|a| a.pings.iter().any(awaited));
        self.asking = open;
        for a in answered {
            match a.asker {
                Asker::Admin(id) => self.answer(Some(id), Ok(())),
                Asker::Restart(n) => self.judge_restart(n),
            }
        }
    }

    pub(crate) fn timers(&mut self) {
        self.transaction_timer();
        if self.transaction.as_ref().is_some_and(|t| t.waits_for_params) {
            // The handshake may be complete because time has shown that the peer does not have some volume.
            self.phase_one();
        }
        for n in NodeMask(self.configured_mask()).iter() {
            self.connection_timer(n);
        }
        self.peer_ack_timer();
        self.resync_timers();
        self.congestion_timer();
        self.disk_timer();
        self.verify_timers();
        self.reconcile_timer();
        self.awaited_timer();
        self.roster_timer();
        self.request_of_84_timer();
    }

    /// A peer that stops during its handshake holds up those of the others, and a device cannot wait for `ping-int`.
    fn ping_due(&self, c: &Connection) -> Time {
        if self.expects_takeover { c.ping_due.min(c.heard + TAKEOVER_PING_INTERVAL) } else { c.ping_due }
    }

    fn connection_timer(&mut self, n: NodeId) {
        let Some(c) = self.conns.get(&n) else { return };
        if !c.link.is_up() {
            return;
        }
        if c.link.features_deadline.is_some_and(|t| self.now >= t) {
            return self.drop_link(
                n,
                ConnState::NetworkFailure,
                "timed out waiting for the peer to complete the handshake",
            );
        }
        if c.link.handshake.params_held && c.link.handshake.held_until.is_some_and(|t| self.now >= t) {
            self.send_params(n);
        }
        let Some(c) = self.conns.get(&n) else { return };
        if let Some(sent) = c.link.ping_sent {
            if self.now >= sent + c.net.ping_timeout {
                return self.drop_link(n, ConnState::NetworkFailure, "PingAck did not arrive in time.");
            }
        } else if self.now + c.net.ping_int / TOGETHER >= c.ping_due || self.now >= self.ping_due(c) {
            self.ping(n);
        }
        let Some(c) = self.conns.get(&n) else { return };
        if ko_deadline(c).is_some_and(|t| self.now >= t) {
            let why = "Remote failed to finish a request within ko-count * timeout";
            self.drop_link(n, ConnState::Timeout, why);
        } else if c.drain_deadline().is_some_and(|t| self.now >= t) {
            self.connect_anew(n, "the backlog of the asynchronous replica delays this site");
        }
    }

    /// When to call `handle(_, Input::Timer)` at the latest.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Time> {
        let of_links = self.conns.values().filter(|c| c.link.is_up()).filter_map(|c| {
            let held = c.link.handshake.held_until.filter(|t| c.link.handshake.params_held && *t > self.now);
            let ping = c.link.ping_sent.map_or(self.ping_due(c), |t| t + c.net.ping_timeout);
            Time::earliest([Some(ping), c.link.features_deadline, ko_deadline(c), c.drain_deadline(), held])
        });
        // Most of the time neither a resync nor a handshake is under way, which is quicker to tell than their deadlines.
        let handshaking =
            self.conns.values().any(|c| c.link.handshake.params_sent && !self.st.connected(c.peer));
        Time::earliest([
            of_links.min(),
            self.operations_deadline(),
            self.peer_ack_deadline(),
            self.epoch_deadline(),
            self.verify_deadline(),
            self.congestion_deadline(),
            self.disk_deadline(),
            self.reconcile_until,
            self.awaited_deadline(),
            self.roster_deadline(),
            self.request_of_84_deadline(),
            self.running_targets().next().and(self.resync_timer),
            if handshaking { self.handshake_deadline() } else { None },
        ])
    }
}

/// When the link ends, unless the peer confirms the oldest epoch before.
fn ko_deadline(c: &Connection) -> Option<Time> {
    let oldest = c.sent_epochs.since().filter(|_| c.net.ko_count > 0)?;
    Some(oldest.max(c.connect_started) + c.net.timeout * c.net.ko_count)
}
