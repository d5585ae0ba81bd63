//! What becomes of the own disk when a Primary is lost, and nobody else is one.

use super::own_disk::may_be_up_to_date;
use crate::connection::PeerDevice;
use crate::core::Core;
use crate::disk_event::DiskEvent;
use crate::rule::Rule;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::DiskState;

impl Core {
    /// What becomes of a Consistent disk when a Primary is lost.
    pub(crate) fn after_lost_primary(&self, v: VolumeNr) -> Option<DiskEvent> {
        if self.st.disk(v) != DiskState::Consistent {
            return None;
        }
        let superseded_by = |connected: bool| {
            let is = |n: &NodeId| self.st.connected(*n) == connected && self.superseded_by(*n, v);
            self.peers().iter().any(is)
        };
        let away = self.conns.values().any(|c| c.diskful && !self.st.connected(c.peer));
        if away && superseded_by(false) && self.follows(Rule::LeftByDisklessPrimary) {
            return Some(DiskEvent::LeftBehind);
        }
        // The survivors compare how far they got.
        let open = |((_, pv), p): (&(NodeId, VolumeNr), &PeerDevice)| *pv == v && p.link.reconciliation;
        let waits = superseded_by(true) || self.pds.iter().any(open);
        // A disk that the loss of a Primary made Consistent is current again when there is no other Primary. One that
        // came up Consistent stays so until every peer that may have gone on without it is fenced or has connected.
        let may = || self.had_with_lost_primary(v) || self.with_facts(|f| may_be_up_to_date(&self.st, f, v));
        (!waits && may()).then_some(DiskEvent::IsCurrent)
    }
}
