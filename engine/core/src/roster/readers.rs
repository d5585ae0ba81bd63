//! When a Secondary may read.
//!
//! After a Primary is lost, holders can differ in its unflushed writes, and the next term keeps the data of any one of them.
//! So a read waits until [the holders agree](Roster::holders_agree). The reader reports that it waits, and the other nodes do
//! what is missing: they flush, ping their peers, and elect a steward if a holder is absent or differs.
//!
//! A reader caches what it has read, but cannot prevent a promotion while it is cut off. Its data is unchanged as long as one
//! holder has been at rest throughout, because every write reaches every holder. Otherwise its I/O fails until it closes.

use crate::core::Core;
use crate::io::BlockResult;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::Roster;
use palisade_wire::ReportFlags;
use palisade_wire::enums::DiskState;
use std::time::Duration;

/// How often the peers are pinged while a read waits.
const PING_INTERVAL: Duration = Duration::from_secs(1);

impl Core {
    // ----- the reader -----

    /// A Secondary has no lease. It knows the newest roster once a quorum has answered, and its disk states follow that.
    pub(super) fn secondary_may_read(&mut self, v: VolumeNr, arrival: u64) -> bool {
        let answered = self.votes(&self.st, v).filter(|n| n == self.me || self.has_confirmed(n, v, arrival));
        let Some(roster) = self.newest_roster(v) else { return false };
        let safe = roster.is_quorum(answered, self.fenced(v))
            && answered.contains(roster.holders.and(self.present(&self.st, v)))
            && self.data_is_final(v, roster)
            && !self.data_may_have_changed(v, roster);
        // Beside guests, a reader expects the data to change.
        if safe && !self.allows_guests() {
            self.note_reading(v, roster);
        }
        safe
    }

    /// The reader sees the data on which the holders of this roster agree.
    fn note_reading(&mut self, v: VolumeNr, roster: Roster) {
        let Some(mut reading) = self.update_agreement(v, |a| a.reading.take().unwrap_or_default()) else {
            return;
        };
        reading.promotion = roster.version.term.promotion;
        for n in self.resting_holders(v, roster).iter() {
            reading.rests.insert(n, self.rest_of(n, v));
        }
        self.update_agreement(v, |a| a.reading = Some(reading));
    }

    /// Holders are present, and none of them is known to have the data that the reader has seen.
    fn data_may_have_changed(&self, v: VolumeNr, roster: Roster) -> bool {
        let Some(reading) = self.agreement(v).and_then(|a| a.reading.as_ref()) else { return false };
        let holders = self.whole_holders(&self.st, v, roster);
        !holders.is_empty() && !holders.iter().any(|n| reading.rests.get(&n) == Some(&self.rest_of(n, v)))
    }

    /// Follows the reader's data from one roster to the next, and fails the reader when it loses track.
    pub(super) fn tend_reading(&mut self, v: VolumeNr) {
        let Some(promotion) = self.agreement(v).and_then(|a| Some(a.reading.as_ref()?.promotion)) else {
            return;
        };
        let Some(roster) = self.newest_roster(v) else { return };
        if self.is_primary() {
            self.update_agreement(v, |a| (a.reading, a.continues) = (None, Some(promotion)));
        } else if self.data_may_have_changed(v, roster) {
            self.warn(
                v,
                "another node may have written since the device was read: I/O will fail until it is closed",
            );
            self.end_reading(v);
            self.force("roster", |s| s.fail_io = true);
        } else if self.data_is_final(v, roster) {
            self.note_reading(v, roster);
        }
    }

    /// The reader has closed the device, or gets no more data.
    pub(crate) fn end_reading(&mut self, v: VolumeNr) {
        self.update_agreement(v, |a| a.reading = None);
    }

    /// No quorum can answer this Secondary. With fencing its state does not show that, so that it can be promoted.
    pub(crate) fn reader_lacks_vote(&self, v: VolumeNr) -> bool {
        !self.is_primary() && self.roster_judges(v) && self.lacks_second_vote(&self.st, v)
    }

    /// Whether a read on this Secondary would cause an election, which drops the absent holders and deposes a Primary that is
    /// only cut off.
    #[must_use]
    pub fn read_needs_election(&self, v: VolumeNr) -> bool {
        let needs = |roster| self.holders_need_steward(v, roster) && !self.data_is_final(v, roster);
        !self.is_primary() && self.st.primary_peers().is_empty() && self.roster(v).is_some_and(needs)
    }

    /// The holders agree. If this node cannot reach them all, a peer that does may say so.
    fn data_is_final(&self, v: VolumeNr, roster: Roster) -> bool {
        let (present, resting) = (self.present(&self.st, v), self.resting_holders(v, roster));
        let vouches = |n| self.has_recorded(n, v, roster) && self.reports(n, v, ReportFlags::HOLDERS_AGREE);
        roster.holders_agree(resting)
            || resting == roster.holders.and(present) && present.without(self.me).iter().any(vouches)
    }

    /// Notes whether a read waits for the holders, and fails it after `timeout`: a Primary may be writing to them.
    pub(super) fn tend_reads(&mut self, v: VolumeNr) {
        let waits = !self.is_primary()
            && !self.st.primary_peers().iter().any(|n| self.reports(n, v, ReportFlags::HOSTS))
            && self.has_reader(v)
            && self.devs.get(&v).is_some_and(|d| !d.waiting.is_empty())
            && !self.newest_roster(v).is_some_and(|roster| self.data_is_final(v, roster));
        let deadline = self.now + self.answer_timeout();
        let deadline = self.update_agreement(v, |a| {
            a.read_deadline = waits.then(|| a.read_deadline.unwrap_or(deadline));
            a.read_deadline
        });
        if deadline.flatten().is_some_and(|deadline| self.has_come(v, deadline)) {
            self.warn(v, "cannot read on this Secondary: a replica is unreachable or is being written to");
            self.update_agreement(v, |a| a.read_deadline = None);
            self.fail_waiting(&BlockResult::IoError);
        }
    }

    // ----- every node -----

    pub(super) fn a_read_waits(&self, v: VolumeNr) -> bool {
        self.present(&self.st, v).iter().any(|n| self.reports(n, v, ReportFlags::READ_WAITS))
    }

    /// A peer may be dead, and the next regular ping would be too late for the reader.
    pub(super) fn ping_for_reader(&mut self, v: VolumeNr) {
        let due = self.agreement(v).map_or(self.now, |a| a.next_ping);
        if self.a_read_waits(v) && self.has_come(v, due) {
            let next = self.now + PING_INTERVAL;
            self.update_agreement(v, |a| a.next_ping = next);
            self.has_come(v, next);
            self.ping_all();
        }
    }

    /// Whether the holders would not agree even if all of them were at rest.
    pub(super) fn holders_need_steward(&self, v: VolumeNr, roster: Roster) -> bool {
        !roster.holders_agree(self.equal_holders(v, roster))
    }

    /// The present holders that have recorded this roster, and have no marks for another holder.
    fn equal_holders(&self, v: VolumeNr, roster: Roster) -> NodeMask {
        let unmarked = |n| self.marked_by(n, v).and(roster.holders).is_empty();
        self.whole_holders(&self.st, v, roster).filter(|n| self.has_recorded(n, v, roster) && unmarked(n))
    }

    fn resting_holders(&self, v: VolumeNr, roster: Roster) -> NodeMask {
        self.equal_holders(v, roster).filter(|n| self.reports(n, v, ReportFlags::AT_REST))
    }

    pub(super) fn has_recorded(&self, n: NodeId, v: VolumeNr, roster: Roster) -> bool {
        self.voter_of(n, v).roster().is_some_and(|recorded| recorded.version == roster.version)
    }

    /// Comes to rest if a reader needs that, and notes whether the holders agree. A node also follows a peer that is at rest,
    /// which may be its only link to the reader.
    pub(super) fn tend_rest(&mut self, v: VolumeNr) {
        let Some(in_file) = self.vote(v).map(|vote| vote.in_file) else { return };
        let asks = |n| self.flags_of(n, v).intersects(ReportFlags::READ_WAITS | ReportFlags::AT_REST);
        if self.sees_primary() || self.st.disk(v) == DiskState::Inconsistent {
            self.update_agreement(v, |a| a.rest = 0);
        } else if self.rest_of(self.me, v) == 0
            && self.present(&self.st, v).iter().any(asks)
            && self.await_writes(NodeMask::EMPTY, v)
        {
            let rest = self.rng.next_u64() | 1;
            self.update_agreement(v, |a| a.rest = rest);
            if !in_file {
                self.store_superblock(v);
            }
        }
        let rests = self.rest_of(self.me, v) != 0;
        let agree = |roster: &Roster| roster.holders_agree(self.resting_holders(v, *roster));
        let agreed = if rests { self.newest_roster(v).filter(agree) } else { None };
        self.update_agreement(v, |a| a.agreed = agreed.map(|roster| roster.version));
    }
}
