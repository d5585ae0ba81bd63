//! Detects a disk or a state file that was restored from an older copy. [`Ledger`] says how.
//!
//! A copy from the last seconds before a crash still has the latest serial, and its activity log can lack the extents that were
//! written since. So the surviving replicas also mark those of their own logs. After a real crash, they are the same extents.

use crate::core::Core;
use crate::device::Device;
use crate::types::{AL_EXTENT_SHIFT, NodeId, NodeMask, VolumeNr};
use palisade_roster::{Ledger, Roster};
use palisade_wire::enums::DiskState;
use palisade_wire::{Packet, ReportFlags, RosterReport, RosterWitness};
use std::time::Duration;

/// How often a disk that is being written advances its serial, and how often a state file is rewritten for that.
pub(super) const SERIAL_INTERVAL: Duration = Duration::from_secs(5);
/// The same while writes reach new extents, each of which costs a write of metadata anyway.
const NEW_EXTENT_DELAY: Duration = Duration::from_millis(250);
/// A node that needs no other vote gives its peers so many steps to connect. A pause of the node, in which they cannot, counts as one.
const WAIT_STEPS: u32 = 12;
const WAIT_STEP: Duration = Duration::from_millis(250);
/// Begins the log line of a node that finds itself restored.
pub const RESTORED: &str = "this node's disk or state file is older than the version its peers last saw";

impl Core {
    /// Serials of another branch say nothing about this one.
    fn is_witness(&self, n: NodeId, v: VolumeNr) -> bool {
        self.roster_in_force(v)
            && self.reports(n, v, ReportFlags::IN_FORCE)
            && self.seat(n, v).is_some_and(|seat| seat.ignored.is_none())
    }

    /// Whether a promotion, a read or a steward has to wait for the peers' reports. A node that is its own quorum would otherwise serve a restored
    /// disk just before its peers can tell it so. A disk below a device that is still in use cannot have been restored.
    pub(crate) fn awaits_witness(&self, v: VolumeNr) -> bool {
        let is_alone = |roster: Roster| roster.is_quorum(self.me.mask(), None);
        // Any one peer may have been down since the copy. The disk is attached before the peers are configured.
        let has_heard_all = || {
            let voters = self.roster(v).map_or(NodeMask::EMPTY, |roster| roster.voters);
            let peers = NodeMask(self.configured_mask()).or(voters).and(self.me.mask().not());
            !peers.is_empty() && peers.iter().all(|n| self.st.connected(n) && self.is_witness(n, v))
        };
        self.vote(v).is_some_and(|vote| vote.unwitnessed.is_some())
            && self.roster_decides(v)
            && self.roster(v).is_some_and(is_alone)
            && !self.is_primary()
            && !self.expects_takeover
            && !has_heard_all()
    }

    fn tend_wait_for_witness(&mut self, v: VolumeNr) {
        let Some((mut steps, mut began)) = self.vote(v).and_then(|vote| vote.unwitnessed) else { return };
        if self.now >= began + WAIT_STEP {
            (steps, began) = (steps + 1, self.now);
        }
        let waits = steps < WAIT_STEPS && self.awaits_witness(v) && !self.has_come(v, began + WAIT_STEP);
        if let Some(vote) = self.vote_mut(v) {
            vote.unwitnessed = waits.then_some((steps, began));
        }
    }

    /// A peer has sent a report.
    pub(super) fn witness_report(&mut self, n: NodeId, v: VolumeNr, report: &RosterReport) {
        if self.is_witness(n, v) {
            // An administrator has chosen this disk since, restored or not.
            if self.is_only_holder(v) && self.has_later_epoch(self.me, n, v) && self.is_behind_witness(n, v) {
                self.distrust_marks(v);
                self.overtake_witness(n, v);
            }
            self.update_agreement(v, |a| {
                a.witness.memory.witness(n, report.serial);
                a.witness.own = a.witness.own.max(report.seen);
            });
            self.check_own_serial(v);
            self.mark_last_extents(n, v, report);
        }
    }

    /// The link to a peer ends.
    pub(crate) fn remember_last_extents(&mut self, n: NodeId) {
        for v in self.vnrs() {
            if let Some((l, seat)) = self.attached(v).zip(self.seat(n, v))
                && self.is_witness(n, v)
                && !self.is_client(n, v)
                // Every copy that lacks a write then has an older serial.
                && !self.reports(n, v, ReportFlags::QUIESCED)
            {
                let last = (self.report_of(n, v).incarnation, l.al.written_since(seat.joined_at).collect());
                self.update_agreement(v, |a| _ = a.witness.last_extents.entry(n).or_insert(last));
            }
        }
    }

    fn mark_last_extents(&mut self, n: NodeId, v: VolumeNr, report: &RosterReport) {
        if report.incarnation == 0 || report.flags.contains(ReportFlags::IN_FILE) {
            return;
        }
        let last = self.update_agreement(v, |a| a.witness.last_extents.remove(&n)).flatten();
        let Some((incarnation, extents)) = last.filter(|(_, extents)| !extents.is_empty()) else { return };
        // A peer that has become current without this node no longer says whether it had crashed.
        // Its report can be older than this node's return, and no order would clear the marks then.
        let newest =
            report.voter.roster().map(|theirs| self.roster(v).map_or(theirs, |own| own.newer(theirs)));
        let has_continued =
            newest.is_some_and(|r| r.holders.has(n) && r.voters.and(r.holders.not()).has(self.me));
        if report.incarnation == incarnation || !has_continued && !report.flags.contains(ReportFlags::CRASHED)
        {
            return;
        }
        let size = self.devs.get(&v).map_or(0, |d| d.size);
        let start = |extent: u64| (extent << AL_EXTENT_SHIFT).min(size);
        for extent in extents.into_iter().map(u64::from) {
            self.update_disk(v, |l| l.set_out_of_sync(n, start(extent)..start(extent + 1)));
        }
        self.write_bitmap(v);
    }

    /// The activity log has a new extent. An earlier copy of this disk would not resync it, so that has to be recognisable soon.
    pub(crate) fn hurry_serial(&mut self, v: VolumeNr) {
        let soon = self.now + NEW_EXTENT_DELAY;
        if self.roster_decides(v) {
            self.update_agreement(v, |a| {
                a.witness.due = Some(a.witness.due.map_or(soon, |due| due.min(soon)));
            });
            self.has_come(v, soon);
        }
    }

    /// A restored node may meet only a peer that remembers nothing of it, and be elected with this node's vote. The serials of
    /// connected nodes are not passed on: they could overtake those nodes' own reports.
    pub(super) fn send_serials_of_absent(&mut self, n: NodeId, v: VolumeNr) {
        let Some(witness) = self.agreement(v).filter(|a| a.is_in_force()).map(|a| &a.witness) else { return };
        let absent =
            self.conns.keys().filter(|m| **m != n && !self.st.connected(**m) && witness.seen(**m) > 0);
        let absent: NodeMask = absent.copied().collect();
        let told = self.update_seat(n, v, |seat| std::mem::replace(&mut seat.told_absent, absent));
        for m in absent.and(told.unwrap_or(absent).not()).iter() {
            let serial = self.agreement(v).map_or(0, |a| a.witness.seen(m));
            self.send_data(n, Some(v), Packet::RosterWitness(RosterWitness { node: m.get().into(), serial }));
        }
    }

    pub(crate) fn got_witness(&mut self, n: NodeId, v: VolumeNr, witness: RosterWitness) {
        let counts = self.has_agreed_to_roster(n) && self.is_witness(n, v);
        if let Some(m) = NodeId::from_u32(witness.node).filter(|m| counts && self.conns.contains_key(m)) {
            self.update_agreement(v, |a| a.witness.memory.witness(m, witness.serial));
            self.note_losses(v);
            self.roster_due(v);
        }
    }

    /// The peer has not noticed yet that it was restored.
    pub(super) fn is_older_than_seen(&self, n: NodeId, v: VolumeNr, report: &RosterReport) -> bool {
        self.agreement(v).is_some_and(|a| report.serial < a.witness.seen(n))
    }

    pub(super) fn check_own_serial(&mut self, v: VolumeNr) {
        if let Some(serial) = self.agreement(v).filter(|a| a.is_in_force()).map(|a| a.witness.own) {
            self.confront(v, serial);
        }
    }

    /// This node has had that serial. If its store has a lower one, no bitmap says what the disk lacks.
    pub(super) fn confront(&mut self, v: VolumeNr, serial: u32) {
        let me = self.me;
        let Some(vote) = self.vote_mut(v) else { return };
        let mut ledger = vote.ledger.unwrap_or_default();
        if !ledger.confront(serial) {
            return;
        }
        // The disk stays suspect until it has that serial, wherever the ledger moves.
        ledger.witness(me, serial);
        vote.disk_serial = serial;
        vote.stored = Ledger { serial: vote.stored.serial, ..ledger };
        if ledger.restored {
            self.warn(v, format!("{RESTORED}: this node will not vote or serve data until they readmit it"));
        }
        self.reincarnate(v);
        self.update_agreement(v, |a| a.witness.is_stale = true);
        // The superblock that has the new serial also demands the marks.
        self.distrust_marks(v);
        self.store_ledger(v, Some(ledger));
    }

    /// Has a restored disk compared in full.
    pub(super) fn distrust_marks(&mut self, v: VolumeNr) {
        if self.vote(v).is_some_and(|vote| !vote.in_file) && !self.devs.get(&v).is_some_and(Device::is_blank)
        {
            self.update_disk(v, |l| l.unverified = true);
            self.set_all_bits(v, None);
        }
    }

    /// Advances the serial of a disk that is being written, and stores the serials of others.
    pub(super) fn tend_serials(&mut self, v: VolumeNr) {
        self.tend_wait_for_witness(v);
        self.accept_rollback(v);
        // A superblock is cheap to write, and a crash must not take what reveals a peer's older copy.
        if self.vote(v).is_some_and(|vote| !vote.in_file) {
            self.store_what_was_seen(v);
        }
        let Some((d, ledger)) = self.devs.get(&v).zip(self.ledger(v)) else { return };
        let (witness, sectors) = (&d.agreement.witness, d.written_sectors);
        let in_file = self.vote(v).is_some_and(|vote| vote.in_file);
        let in_use = !in_file && (self.is_primary() || !self.st.primary_peers().is_empty());
        let written = !in_file && sectors != witness.written;
        if !in_use && !written && witness.added_to(ledger, self.me) == ledger {
            return;
        }
        // A state file has many volumes, so that one write serves all that are due at the same time.
        let next =
            if in_file { self.now.next_multiple_of(SERIAL_INTERVAL) } else { self.now + SERIAL_INTERVAL };
        let due = self.update_agreement(v, |a| *a.witness.due.get_or_insert(next)).unwrap_or(next);
        if !self.has_come(v, due) {
            return;
        }
        self.update_agreement(v, |a| (a.witness.due, a.witness.written) = (None, sectors));
        if written {
            self.advance_serial(v);
        } else {
            self.store_what_was_seen(v);
        }
        self.roster_due(v);
    }

    /// Makes every earlier copy of this disk recognisable.
    pub(crate) fn advance_serial(&mut self, v: VolumeNr) {
        if let Some(mut ledger) = self.ledger(v) {
            ledger.advance();
            self.write_ledger(v, Some(ledger));
        }
    }

    pub(crate) fn serial_is_stored(&self, v: VolumeNr) -> bool {
        self.vote(v).is_none_or(|vote| vote.ledger.is_none_or(|ledger| ledger.serial == vote.stored.serial))
    }

    /// Whether every connected peer has seen this node's latest serial.
    pub(crate) fn serial_is_witnessed(&self, v: VolumeNr) -> bool {
        let serial = self.ledger(v).map_or(0, |ledger| ledger.serial);
        let mut witnesses = self.st.connected_mask().iter().filter(|n| self.is_witness(*n, v));
        self.serial_is_stored(v) && witnesses.all(|n| self.report_of(n, v).seen >= serial)
    }

    pub(super) fn store_what_was_seen(&mut self, v: VolumeNr) {
        if let Some((a, ledger)) = self.agreement(v).zip(self.ledger(v))
            && a.witness.added_to(ledger, self.me) != ledger
        {
            self.write_ledger(v, Some(ledger));
        }
    }

    /// If every replica was restored to one generation, an administrator has rolled the volume back, and no disk has anything newer. The replicas
    /// vote again. All nodes have to be present, so that none of them serves the newer data to its users.
    fn accept_rollback(&mut self, v: VolumeNr) {
        let Some(ledger) = self.ledger(v).filter(|ledger| ledger.restored) else { return };
        let (nodes, present) = (NodeMask(self.configured_mask()).with(self.me), self.present(&self.st, v));
        let alike = |n| n == self.me || self.equal_generation(n, v);
        let whole = |n| self.disk_of(&self.st, n, v) > DiskState::Inconsistent;
        let restored =
            |n| self.is_client(n, v) || self.reports(n, v, ReportFlags::RESTORED) && alike(n) && whole(n);
        let idle = !self.is_primary() && self.st.primary_peers().is_empty();
        if idle && !self.is_client(self.me, v) && present.contains(nodes) && nodes.iter().all(restored) {
            self.warn(v, "every replica was restored: the volume continues with the older data");
            self.update_agreement(v, |a| a.witness.rolled_back = true);
            // The volume gives up what it descended from.
            self.store_vote(v, ledger.voter, None);
        }
    }

    /// Whether a resync between the two is to compare digests. A new disk has nothing to compare.
    pub(crate) fn marks_are_unverified(&self, n: NodeId, v: VolumeNr) -> bool {
        [self.me, n].into_iter().any(|m| self.reports(m, v, ReportFlags::UNVERIFIED))
            && !self.devs.get(&v).is_some_and(Device::is_blank)
    }
}
