//! A node whose roster is of another lineage. Its disk belongs to another volume, or was restored from before a dissolution.
//!
//! The first is refused, and changes nothing here. For the second, only the generation identifiers can tell which side is newer.

use crate::connection::Veto;
use crate::core::Core;
use crate::tables::uuid::{UuidSet, is_generation, is_just_created};
use crate::types::{NodeId, VolumeNr};
use palisade_metadata::Superblock;
use palisade_roster::{Cause, Transition};
use palisade_wire::ReportFlags;

/// Whether the two disks have a generation in common.
fn are_related(sb: &Superblock, theirs: &UuidSet) -> bool {
    let mut own = sb.peers.iter().map(|peer| peer.bitmap_uuid).chain(sb.history).chain([sb.current_uuid]);
    own.any(|uuid| is_generation(uuid) && !is_just_created(uuid) && theirs.knows(uuid))
}

impl Core {
    /// Whether a peer that is about to connect has another lineage than this node, or than the peers that it has met first.
    pub(super) fn is_of_other_lineage(&self, n: NodeId, v: VolumeNr) -> bool {
        let lineage = |m| self.voter_of(m, v).roster().map(|roster| roster.lineage);
        let own =
            || [self.me].into_iter().chain(self.conns.keys().copied()).filter(|m| *m != n).find_map(lineage);
        !self.st.connected(n)
            && self
                .report_of(n, v)
                .voter
                .roster()
                .is_some_and(|theirs| own().is_some_and(|own| own != theirs.lineage))
    }

    /// The handshake with such a peer. A node without a disk keeps its record until no holder of that is left.
    pub(super) fn lineage_veto(&mut self, n: NodeId, v: VolumeNr) -> Veto {
        let theirs = self.told(n, v).filter(|_| !self.reports(n, v, ReportFlags::IN_FILE));
        let dissolves = match self.attached(v).zip(theirs) {
            Some((l, theirs)) if are_related(&l.sb, &theirs.set) => true,
            Some((l, _)) if !is_just_created(l.sb.current_uuid) => {
                self.error((n, v), "Unrelated data, aborting!");
                self.update_connection(n, |c| c.unrelated = true);
                return Veto::Disconnect;
            }
            _ => {
                self.update_agreement(v, |a| a.foreign = a.foreign.with(n));
                let foreign = self.agreement(v).map_or_default(|a| a.foreign);
                self.voter(v).roster().is_some_and(|roster| foreign.contains(roster.holders))
            }
        };
        if dissolves {
            self.dissolve_roster(v, Cause::OtherLineage);
        }
        Veto::Retry
    }

    /// Whether a disk that is about to be attached belongs to another volume.
    pub(crate) fn is_foreign_disk(&self, v: VolumeNr, sb: &Superblock) -> bool {
        let rosters = self.roster(v).zip(sb.vote.and_then(|ledger| ledger.voter.roster()));
        let mut told = self.st.connected_mask().iter().filter_map(|n| self.told(n, v));
        rosters.is_some_and(|(own, theirs)| own.lineage != theirs.lineage)
            && !told.any(|told| are_related(sb, &told.set))
    }

    /// Rosters of different lineages must never meet.
    pub(super) fn check_lineage(&mut self, v: VolumeNr) {
        self.change_mode(v, Transition::among(self.known_rosters(v).map(|roster| roster.lineage)), None);
    }
}
