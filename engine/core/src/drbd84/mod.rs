//! A peer that runs DRBD 8.4, the version in the mainline kernel (`spec/wire-protocol.md` §4.4, §5.3, §11.1).
//!
//! The core speaks DRBD 9. Each packet from or to such a peer is translated here: state requests stand for two-phase
//! commits, P_UUIDS for P_UUIDS110. What 8.4 does not know is left out, or answered in its place. Where translation is
//! not enough, as when a generation or a resync begins, the core asks `speaks_84` and calls this module.
//!
//! Each side decides alone who is the source of a resync, and both must come to the same result. So a comparison with
//! 8.4 uses only what 8.4 can see. What 8.4 cannot do is refused, and the message names it.

mod changes;
pub(crate) mod dialogue;
mod generations;
mod resync;
mod translate;

use crate::connection::pending::Tail;
use crate::connection::{Connection, Phase};
use crate::core::{AdminError, Core};
use crate::io::Stream;
use crate::ldev::Then;
use crate::tables::refusal::{ConfigError, Refusal};
use crate::twopc::state::Change;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::ConnState;
use palisade_wire::{APV_V9, ConnectionFeatures, Features, Packet, StateWord, Uuids110};
use std::time::Duration;

/// Protocol version of DRBD 8.4.2 and all later 8.4 releases.
const APV_84: u32 = 101;
/// The oldest protocol version that kernels offer.
pub(crate) const APV_KERNEL: u32 = 86;
/// Features of 8.4.7 and later. Older releases have only some kinds of discards, or none.
const FEATURES_MIN: Features = Features::TRIM.union(Features::THIN_RESYNC).union(Features::WSAME);
/// Handshake packets that are held at most. A volume has two: P_UUIDS and P_STATE.
const HELD_MAX: usize = 1024;

impl Core {
    /// There is a link to the peer, and it runs 8.4.
    pub(crate) fn speaks_84(&self, n: NodeId) -> bool {
        self.conns.get(&n).is_some_and(|c| c.link.is_up() && c.is_drbd84())
    }

    /// The oldest protocol version to offer. 8.4 knows two nodes only.
    pub(crate) fn oldest_protocol(&self) -> u32 {
        match self.conns.len() {
            _ if self.plays_kernel => APV_KERNEL,
            1 => APV_84,
            _ => crate::link::APV_MIN,
        }
    }

    /// Why a peer of 8.4 is refused. `None`: it is accepted, or it runs DRBD 9.
    pub(crate) fn refuses_84(&self, n: NodeId, f: &ConnectionFeatures) -> Option<String> {
        let newest = f.effective_max();
        if newest >= APV_V9 {
            return None;
        }
        let slots = self.devs.keys().fold(0, |m, v| m | self.slot_mask(*v));
        let slot_of_third = NodeMask(slots).without(n).without(self.me).iter().next();
        let why = if self.conns.get(&n).is_some_and(|c| c.spoke_9) {
            "it previously used the DRBD 9 protocol; if it was downgraded to 8.4, disconnect and reconnect \
             it on this node"
                .to_owned()
        } else if newest < APV_84 || !f.features.contains(FEATURES_MIN) {
            "it is older than 8.4.7; upgrade it".to_owned()
        } else if newest > APV_84 {
            "it runs an early DRBD 9 release; upgrade it".to_owned()
        } else if self.conns.len() > 1 {
            let peers = self.conns.len();
            format!(
                "DRBD 8.4 supports only two nodes, but {peers} peers are configured here; upgrade it, or \
                 remove the other peers"
            )
        } else if let Some(m) = slot_of_third {
            format!(
                "DRBD 8.4 supports only two nodes, but the local metadata has a bitmap for node {m}; \
                 upgrade the peer, or run forget-peer for that node"
            )
        } else if self.conns.get(&n).is_some_and(|c| c.net.two_primaries) {
            "allow-two-primaries is not supported with DRBD 8.4; upgrade the peer, or disable the option on both nodes"
                .to_owned()
        } else {
            return None;
        };
        Some(format!("The peer supports protocol versions {} to {newest}: {why}", f.protocol_min))
    }

    /// Refuses what is not possible with a connected peer of 8.4. `what` names it in the message.
    pub(crate) fn possible_with_84(&self, what: &str) -> Result<(), AdminError> {
        let Some(c) = self.conns.values().find(|c| self.speaks_84(c.peer)) else { return Ok(()) };
        let why = format!("{} runs DRBD 8.4; {what} is not supported while it is connected", c.name);
        Err(AdminError::from(ConfigError::ProtocolTooOld).because(why))
    }

    /// Takes one packet that was held back, or sends the states that were. Returns whether there were any.
    pub(crate) fn go_on_with_84(&mut self) -> bool {
        let has_work = |c: &&Connection| c.link.old.has_work() && self.speaks_84(c.peer);
        let Some(n) = self.conns.values().find(has_work).map(|c| c.peer) else { return false };
        let connected = self.st.connected(n);
        let Some(c) = self.conns.get_mut(&n) else { return false };
        let sent = c.link.handshake.params_sent || connected;
        let next = match c.link.old.answers.pop_front() {
            None if sent => c.link.old.held.pop_front(),
            next => next,
        };
        if let Some((volume, packet)) = next {
            self.name_data_of_diskless(n, VolumeNr(volume.unwrap_or_default()), &packet);
            self.take_packet(n, volume, packet, Tail::default());
            return true;
        }
        self.send_states_to_84(n, false)
    }

    /// Sends the states that were held back. Unless `at_once`, they wait for the announcement of a forced generation.
    fn send_states_to_84(&mut self, n: NodeId, at_once: bool) -> bool {
        let announced = |v: u16| {
            let l = self.attached(VolumeNr(v));
            l.is_none_or(|l| !l.waiting().any(|then| matches!(then, Then::AnnounceForced { .. })))
        };
        let waits = !at_once
            && self.conns.get(&n).is_some_and(|c| c.link.old.states.iter().any(|(v, _)| !announced(*v)));
        let Some(c) = self.conns.get_mut(&n).filter(|_| !waits) else { return false };
        let states = std::mem::take(&mut c.link.old.states);
        let some = !states.is_empty();
        for (v, word) in states {
            self.emit_as_is(n, Stream::Data, Some(v), Packet::State(word));
        }
        some
    }

    /// P_UUIDS and P_STATE of a volume, while both are held.
    fn told_by_84(&self, n: NodeId, v: VolumeNr) -> Option<(&Uuids110, StateWord)> {
        let held =
            || self.conns.get(&n).into_iter().flat_map(|c| &c.link.old.held).filter(|(h, _)| *h == Some(v.0));
        let uuids = held().find_map(|(_, p)| if let Packet::Uuids110(u) = p { Some(u) } else { None });
        let state = held().find_map(|(_, p)| if let Packet::State(w) = p { Some(*w) } else { None });
        Some((uuids?, state?))
    }

    /// Begins the connect transaction when the peer has told the state of every volume, which 8.4 does unasked:
    /// `prepare_for_84` needs it. Without that it begins after a while. The two nodes wait for different times, because
    /// both may be waiting for each other.
    pub(crate) fn connect_when_heard(&mut self, n: NodeId) {
        let begins = |c: &&Connection| c.link.phase == Phase::Ready && !c.link.handshake.params_sent;
        let Some(c) = self.conns.get(&n).filter(begins) else { return };
        let heard = |v: &VolumeNr| {
            c.link.old.held.iter().any(|(h, p)| *h == Some(v.0) && matches!(p, Packet::State(_)))
        };
        let patience = c.net.ping_timeout * if c.resolve_conflicts { 2 } else { 1 };
        let all = self.devs.keys().all(heard);
        if all {
            self.operations.retain(|o| o.change != Change::Connect(n));
        }
        self.queue_connect(n, if all { Duration::ZERO } else { patience });
    }

    /// 8.4 sends its part of the handshake once on a link. So another try needs a new link.
    pub(crate) fn retries_with_new_link(&mut self, n: NodeId, why: Refusal) -> bool {
        let old = self.speaks_84(n);
        if old {
            self.drop_link(n, ConnState::NetworkFailure, &format!("connect failed: {why}; reconnecting"));
        }
        old
    }
}

impl Connection {
    /// The peer ran 8.4 when it was met last.
    pub(crate) fn is_drbd84(&self) -> bool {
        (1..APV_V9).contains(&self.apv)
    }
}
