//! A resize under the roster. The holders differ in the added space, but each has every write, so they stay holders.
//!
//! The owner copies that space to them from its own disk. The copy travels in order with its writes, so it never replaces one,
//! and the target stays UpToDate. If the copy is interrupted, or the owner has no disk, the holders still differ. They are then
//! removed and resynced like any others.

use crate::core::Core;
use crate::core::tags::AfterHandler;
use crate::state::is_target;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::ReplState;

impl Core {
    /// The size of a node's volume in sectors; 0 if it does not report one.
    pub(super) fn size_of(&self, n: NodeId, v: VolumeNr) -> u64 {
        match n == self.me {
            true => self.devs.get(&v).map_or(0, |d| d.size),
            false => self.seat(n, v).map_or(0, |seat| seat.annex.size),
        }
    }

    /// Which of this node and `n` copies the added space to the other, if one does.
    pub(crate) fn source_of_growth(&self, n: NodeId, v: VolumeNr) -> Option<NodeId> {
        let (leader, order) = self.leader(v)?;
        let pair = n.mask().with(self.me);
        (pair.has(leader) && order.current.and(order.roster?.holders).contains(pair)).then_some(leader)
    }

    /// Whether the resync with `n` is such a copy.
    pub(crate) fn grows_holder(&self, n: NodeId, v: VolumeNr) -> bool {
        self.roster_decides(v) && (self.gives_what_was_added(n, v) || self.gets_what_was_added(n, v))
    }

    /// A source that no longer leads may lack writes that this holder has.
    pub(super) fn check_growth(&mut self, v: VolumeNr) {
        for n in self.peers_at(v, is_target).iter() {
            if self.grows_holder(n, v) && self.source_of_growth(n, v) != Some(n) {
                self.end_growth(n, v);
            }
        }
    }

    pub(crate) fn end_growth(&mut self, n: NodeId, v: VolumeNr) {
        self.identifiers_first.insert(v);
        self.force("resize", |s| s.set_repl(n, v, ReplState::Established));
        self.call_handler("after-resync-target", Some(v), Some(n), AfterHandler::Nothing);
    }
}
