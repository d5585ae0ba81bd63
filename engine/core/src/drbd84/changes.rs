//! State requests of 8.4 in place of two-phase commits (`spec/wire-protocol.md` §5.3, `spec/state-machine.md` §6.9).
//!
//! In 8.4 the answer is the verdict: a node that agrees to a request has made the change. If both nodes ask at the same
//! time, the request of the node with `RESOLVE_CONFLICTS` wins. An answer must never be taken for that to another
//! request.

use super::dialogue::Request;
use crate::core::Core;
use crate::io::Stream;
use crate::tables::refusal::Refusal;
use crate::twopc::state::{Answer, Reply, Wanted};
use crate::types::{NodeId, Time};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use palisade_wire::{Packet, StateReply, StateReq, TwopcBody, TwopcFlags, TwopcReply, TwopcRequest};
use std::time::Duration;

/// How often the core is asked again about a request of the peer while somebody reads the device.
const READER_RETRY: Duration = Duration::from_millis(100);

/// How a peer of 8.4 is asked for a change that this node wants.
enum Asks {
    /// Not at all: it hears of the result, or 8.4 has no such change. This is the answer.
    Nobody(StateReply),
    Connection,
    Volume,
}

fn asks(body: &TwopcBody) -> Asks {
    let w = Wanted::of(body);
    match w.conn() {
        _ if matches!(body, TwopcBody::Resize { .. }) => Asks::Nobody(StateReply::NOT_SUPPORTED),
        Some(_) if w.disconnects() => Asks::Connection,
        Some(_) if w.connects() => Asks::Nobody(StateReply::SUCCESS),
        Some(c) if begins_alike(c) => Asks::Volume,
        Some(_) => Asks::Nobody(StateReply::NOT_SUPPORTED),
        None if w.role() == Some(Role::Primary) => Asks::Connection,
        None if w.disk() == Some(DiskState::Detaching) => Asks::Volume,
        None => Asks::Nobody(StateReply::SUCCESS),
    }
}

/// A resync or a verify that begins in the same way with DRBD 8.4 and 9.
fn begins_alike(conn: u8) -> bool {
    use ReplState as R;
    matches!(R::from_u8(conn), Some(R::StartingSyncS | R::StartingSyncT | R::VerifyS))
}

impl Core {
    /// The request for a change that this node wants. `None`: there is none to send, and the core gets its answer from
    /// here.
    pub(super) fn ask_84(&mut self, n: NodeId, volume: Option<u16>, r: &TwopcRequest) -> Option<Packet> {
        let wanted = Wanted::of(&r.body);
        let request = StateReq { mask: wanted.mask, val: wanted.val.to_84() };
        let packet = match asks(&r.body) {
            Asks::Connection => Packet::ConnStChgReq(request),
            Asks::Volume => Packet::StateChgReq(request),
            Asks::Nobody(answer) => {
                self.answer_for_84(n, volume, r.tid, answer);
                return None;
            }
        };
        self.conns.get_mut(&n)?.link.old.asked.push_back(Some(r.tid));
        Some(packet)
    }

    /// The peer's answer to the oldest request.
    pub(super) fn answered_by_84(&mut self, n: NodeId, reply: StateReply) -> Option<Packet> {
        let Some(tid) = self.conns.get_mut(&n)?.link.old.asked.pop_front() else {
            self.drop_link(n, ConnState::ProtocolError, "unsolicited reply to a state change request");
            return None;
        };
        if let Some(tid) = tid {
            if reply.is_success() {
                self.conns.get_mut(&n)?.link.old.agreed = Some(tid);
            }
            self.answer_for_84(n, None, tid, reply);
        } else if reply.is_success() {
            // The transaction is over, and the peer made the change: this node's states correct it.
            self.states_again(n);
        }
        None
    }

    /// Tells the core what a peer of DRBD 9 would have answered.
    fn answer_for_84(&mut self, n: NodeId, volume: Option<u16>, tid: u32, reply: StateReply) {
        let disconnects = self.transaction.as_ref().is_some_and(|t| t.wanted.disconnects());
        let reachable = if disconnects { n.mask() } else { n.mask().with(self.me) };
        let mut r = Reply { reachable, ..Reply::default() };
        if self.st.peer_role(n) == Role::Primary {
            (r.primary, r.weak) = (n.mask(), reachable.not());
        }
        let answer = match reply {
            _ if reply.is_success() => Answer::Yes,
            StateReply::CONCURRENT_ST_CHG
            | StateReply::IN_TRANSIENT_STATE
            | StateReply::INTERRUPTED
            | StateReply::TIMEOUT => Answer::Retry,
            _ => {
                self.warn(n, format!("DRBD 8.4 peer refused the state change: {}", reason(reply)));
                Answer::No
            }
        };
        let packet = r.packet(self.me, tid, answer);
        self.update_connection(n, |c| c.link.old.answers.push_back((volume, packet)));
    }

    /// The end of a transaction of this node. A peer that agreed has made the change; after an abort, this node's
    /// states correct it.
    pub(super) fn verdict_for_84(&mut self, n: NodeId, tid: u32, commit: bool) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        for asked in c.link.old.asked.iter_mut().filter(|a| **a == Some(tid)) {
            *asked = None;
        }
        let agreed = c.link.old.agreed.take_if(|a| *a == tid).is_some();
        if agreed && !commit {
            self.states_again(n);
        }
    }

    fn states_again(&mut self, n: NodeId) {
        if self.st.connected(n) {
            for v in self.vnrs() {
                self.send_state(n, v);
            }
        }
    }

    // ----- requests of the peer -----

    /// Gives the core a request of the peer as the transaction that a node of DRBD 9 would begin, or refuses it.
    pub(super) fn asked_by_84(&mut self, n: NodeId, volume: Option<u16>, r: &StateReq) -> Option<Packet> {
        let wanted = Wanted { mask: r.mask, val: r.val.from_84() };
        let own = self.transaction.as_ref().is_some_and(|t| t.own.is_some());
        let refusal = match wanted.conn() {
            Some(_) if volume.is_none() && !wanted.disconnects() => Some(StateReply::NOT_SUPPORTED),
            // The volume is being removed there.
            Some(_) if volume.is_some() && wanted.connects() => Some(StateReply::NOTHING_TO_DO),
            Some(c) if volume.is_some() && !begins_alike(c) => Some(StateReply::NOT_SUPPORTED),
            _ if own && self.conns.get(&n).is_some_and(|c| c.resolve_conflicts) => {
                Some(StateReply::CONCURRENT_ST_CHG)
            }
            _ => None,
        };
        if let Some(refusal) = refusal {
            self.log_refusal(n, refusal);
            self.emit_as_is(n, Stream::Control, volume, reply_packet(volume, refusal));
            return None;
        }
        if own {
            self.abort_own(Refusal::ConcurrentChange);
        }
        let tid = self.rng.tid();
        let transaction = TwopcRequest {
            tid,
            flags: TwopcFlags::HAS_FLAGS | TwopcFlags::HAS_REACHABLE,
            initiator: n.get(),
            target: wanted.conn().map(|_| self.me.get()),
            nodes_to_reach: 0,
            body: wanted.body(),
        };
        let old = &mut self.conns.get_mut(&n)?.link.old;
        old.request = Some(Request { volume, transaction });
        old.answers.push_back((volume, Packet::TwopcPrepare(transaction)));
        None
    }

    /// The reply to the peer's request, by the core's decision: yes, no, or busy (`None`).
    pub(super) fn answer_84(&mut self, n: NodeId, r: &TwopcReply, yes: Option<bool>) -> Option<Packet> {
        let is_primary = self.is_primary();
        let old = &mut self.conns.get_mut(&n)?.link.old;
        let Request { volume, mut transaction } = old.request.take_if(|q| q.transaction.tid == r.tid)?;
        // 8.4 takes every answer but yes for a refusal, and does not try again.
        if yes.is_none() && self.reader_refused.is_some() {
            old.request = Some(Request { volume, transaction });
            old.again = Some(self.now + READER_RETRY);
            return None;
        }
        let promotes = Wanted::of(&transaction.body).role() == Some(Role::Primary);
        let reply = match yes {
            Some(true) => StateReply::SUCCESS,
            Some(false) if promotes && is_primary => StateReply::TWO_PRIMARIES,
            Some(false) => StateReply::CW_FAILED_BY_PEER,
            None => StateReply::CONCURRENT_ST_CHG,
        };
        // The answer is the verdict as well.
        let verdict = if reply.is_success() {
            let peer_is_primary = promotes || self.st.peer_role(n) == Role::Primary;
            let primary_nodes = r.primary_nodes | if peer_is_primary { n.mask().0 } else { 0 };
            transaction.body = TwopcBody::Verdict { primary_nodes, detail: r.reachable_nodes };
            Packet::TwopcCommit(transaction)
        } else {
            transaction.body = TwopcBody::Verdict { primary_nodes: 0, detail: 0 };
            Packet::TwopcAbort(transaction)
        };
        self.conns.get_mut(&n)?.link.old.answers.push_back((volume, verdict));
        self.log_refusal(n, reply);
        Some(reply_packet(volume, reply))
    }

    /// 8.4 tells its administrator only that the peer has refused.
    fn log_refusal(&mut self, n: NodeId, reply: StateReply) {
        if !reply.is_success() {
            self.info(n, format!("Refusing the state change requested by the peer: {}", reason(reply)));
        }
    }

    pub(crate) fn request_of_84_deadline(&self) -> Option<Time> {
        self.conns.values().filter_map(|c| c.link.old.again).min()
    }

    /// Asks the core again about requests that readers stand in the way of.
    pub(crate) fn request_of_84_timer(&mut self) {
        for (_, c) in self.conns.iter_mut() {
            let old = &mut c.link.old;
            if old.again.take_if(|t| *t <= self.now).is_some()
                && let Some(r) = &old.request
            {
                old.answers.push_back((r.volume, Packet::TwopcPrepare(r.transaction)));
            }
        }
    }
}

/// A refusal in the words of the tools.
fn reason(reply: StateReply) -> String {
    Refusal::from_code(reply.0).map_or_else(|| reply.0.to_string(), |r| r.to_string())
}

fn reply_packet(volume: Option<u16>, reply: StateReply) -> Packet {
    if volume.is_some() { Packet::StateChgReply(reply) } else { Packet::ConnStChgReply(reply) }
}
