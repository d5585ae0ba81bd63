//! Positions in the Primary's stream of writes: the one that a request of a resync or verify names, and the wait for it.

use crate::core::Core;
use crate::twopc::state::Transaction;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::Role;
use palisade_wire::{Packet, PeerDagtag};

impl Core {
    /// The position in the Primary's stream that a source has to reach first (`spec/wire-protocol.md` §10.4).
    pub(crate) fn position(&self, v: VolumeNr) -> (NodeId, u64) {
        if let Some(position) = self.position_of_host(v) {
            return position;
        }
        if self.is_primary() {
            return (self.me, self.transfer_log.dagtag());
        }
        let primary = self.st.primary_peers().iter().next();
        primary
            .and_then(|p| self.conns.get(&p).map(|c| (p, c.received.dagtag)))
            .or_else(|| self.position_of_lost_primary())
            .or_else(|| NodeId::new(0).map(|z| (z, 0)))
            .unwrap_or((self.me, 0))
    }

    /// Beside a guest, the role does not say whose stream matters: a guest is Primary, but only its host writes.
    fn position_of_host(&self, v: VolumeNr) -> Option<(NodeId, u64)> {
        let host =
            self.devs.get(&v)?.last_writer.filter(|_| {
                self.allows_guests() && self.regime(v).has_owner() || self.is_learner(self.me, v)
            })?;
        let dagtag = match host == self.me {
            true => self.transfer_log.dagtag(),
            false => self.conns.get(&host)?.received.dagtag,
        };
        Some((host, dagtag))
    }

    /// A Primary that this node has lost may still write to the source, which may not have all that this disk has.
    fn position_of_lost_primary(&self) -> Option<(NodeId, u64)> {
        let has_roster = self.devs.keys().any(|v| self.regime(*v).has_owner());
        let lost = self.lost_primary.as_ref().filter(|lost| has_roster && !self.st.connected(lost.node))?;
        Some((lost.node, lost.dagtag))
    }

    /// This node has not received the Primary's stream up to that position, and will.
    pub(crate) fn behind(&self, node: NodeId, dagtag: u64) -> bool {
        // A node that connects as Primary or is promoted commits first, and writes before its verdict arrives here.
        let announced = |t: &Transaction| t.initiator == node && t.wanted.role() == Some(Role::Primary);
        let writes =
            self.st.peer_role(node) == Role::Primary || self.transaction.as_ref().is_some_and(announced);
        dagtag != 0
            && node != self.me
            && writes
            && self.conns.get(&node).is_some_and(|c| c.received.dagtag < dagtag)
    }

    /// Tells a Primary which position a request waits for. The position may be from before that node restarted, and then its
    /// stream would not get there by itself.
    pub(crate) fn announce_wait(&mut self, node: NodeId, dagtag: u64) {
        if !self.behind(node, dagtag) || !self.listeners().has(node) {
            return;
        }
        let Some(c) = self.conns.get_mut(&node).filter(|c| c.link.awaited_dagtag < dagtag) else { return };
        c.link.awaited_dagtag = dagtag;
        self.send_data(node, None, Packet::PeerDagtag(PeerDagtag { dagtag, node_id: node.get().into() }));
    }

    /// A peer waits for this position in this node's stream. The new position follows all writes so far, so it is safe to act on.
    pub(crate) fn got_awaited_position(&mut self, dagtag: u64) {
        if self.transfer_log.skip_past(dagtag) {
            self.peers().into_iter().for_each(|n| self.tell_own_position(n));
        }
    }
}
