//! Where a node keeps its [`Ledger`]: in the superblock while it has a working disk, and in a state file otherwise.
//!
//! Only one of the two counts. The ledger moves to the file when the disk fails or is detached. It returns at the next attach,
//! and the node answers again when the file is empty. So a node that starts without its disk votes only if the file has a record.

use super::agreement::{StateFile, Vote};
use super::vote::LEASE;
use crate::core::Core;
use crate::core::admin_error::{Answer, unknown_volume};
use crate::core::tags::IoTag;
use crate::device::Device;
use crate::io::Output;
use crate::ldev::add_bits;
use crate::types::VolumeNr;
use palisade_metadata::{DeviceFlags, PeerSlot};
use palisade_roster::{Ancestry, Cause, Ledger, Mode, Roster, Voter};
use palisade_wire::enums::DiskState;
use std::time::Duration;

/// Until a state file that could not be written is tried again.
pub const STORE_RETRY: Duration = Duration::from_secs(5);

impl Core {
    pub(super) fn vote(&self, v: VolumeNr) -> Option<&Vote> {
        self.agreement(v)?.vote.as_ref()
    }

    pub(super) fn vote_mut(&mut self, v: VolumeNr) -> Option<&mut Vote> {
        self.devs.get_mut(&v)?.agreement.vote.as_mut()
    }

    pub(super) fn ledger(&self, v: VolumeNr) -> Option<Ledger> {
        self.vote(v)?.ledger
    }

    /// The record on stable storage.
    pub(super) fn stored_voter(&self, v: VolumeNr) -> Voter {
        self.vote(v).map_or_default(|vote| vote.stored.voter())
    }

    pub(super) fn voter(&self, v: VolumeNr) -> Voter {
        self.vote(v).and_then(|vote| vote.ledger.as_ref()).map_or_default(Ledger::voter)
    }

    fn state_file(&self, v: VolumeNr) -> Option<&StateFile> {
        self.agreement(v)?.file.as_ref()
    }

    fn state_file_mut(&mut self, v: VolumeNr) -> Option<&mut StateFile> {
        self.devs.get_mut(&v)?.agreement.file.as_mut()
    }

    /// See [`palisade_wire::RosterReport::incarnation`].
    pub(super) fn own_incarnation(&self, v: VolumeNr) -> u64 {
        let fails = self.state_file(v).is_some_and(|file| file.retry.is_some());
        self.vote(v).filter(|_| !fails).map_or(0, |vote| vote.incarnation)
    }

    // ----- the ledger moves -----

    /// The state file was read.
    pub(crate) fn open_state_file(&mut self, v: VolumeNr, ledger: Option<Ledger>) -> Answer {
        let file = StateFile { ledger, ..StateFile::default() };
        self.devs.get_mut(&v).ok_or_else(unknown_volume)?.agreement.file.get_or_insert(file);
        self.vote_from_file(v);
        Ok(())
    }

    /// Votes from the state file if that has the record, or if the volume is meant to have no disk.
    pub(crate) fn vote_from_file(&mut self, v: VolumeNr) {
        let Some(ledger) = self.state_file(v).map(|file| file.ledger) else { return };
        let client = self.is_client(self.me, v) && self.st.disk(v) == DiskState::Diskless;
        if self.vote(v).is_none() && (client || ledger.is_some()) {
            self.open_vote(v, true, ledger);
            self.mode_from_store(v, ledger.is_some(), false);
            self.check_own_serial(v);
        }
    }

    /// A disk was attached.
    pub(crate) fn vote_from_disk(&mut self, v: VolumeNr) {
        let (offers, blank) = (self.offers_roster, self.devs.get(&v).is_some_and(Device::is_blank));
        let Some(l) = self.ldev(v) else { return };
        let (on_disk, flags) = (l.sb.vote, l.sb.flags);
        if !offers {
            (l.sb.vote, l.sb.roster_dissolved) = (None, false);
            return;
        }
        if on_disk.is_some() && !flags.contains(DeviceFlags::CONSISTENT) {
            // A crash may have lost the marks that an interrupted resync had set for others than its source.
            let slots: Vec<usize> = l.sb.peers.iter().filter_map(PeerSlot::slot).collect();
            let least = slots.iter().map(|slot| l.bitmap.weight(*slot)).min();
            for (from, to) in slots.iter().flat_map(|from| slots.iter().map(move |to| (*from, *to))) {
                add_bits(&mut l.bitmap, from, to);
            }
            // What that resync has copied is compared, not copied again.
            l.unverified |= slots.first().map(|slot| l.bitmap.weight(*slot)) > least;
        }
        if !blank && on_disk == Some(Ledger::default()) {
            self.warn(
                v,
                "the roster record on this disk is damaged: this node will not vote until it is readmitted",
            );
        }
        let in_file = self.vote(v).map(|vote| (vote.ledger, vote.stored));
        self.open_vote(v, false, on_disk);
        let crashed = flags.intersects(DeviceFlags::PRIMARY_IND | DeviceFlags::CRASHED_PRIMARY);
        self.vote_mut(v).into_iter().for_each(|vote| vote.crashed = crashed);
        self.mode_from_store(v, on_disk.is_some(), !blank);
        let joins = self.mode(v) == Mode::Unknown
            && self.options_allow_roster(v)
            && !flags.contains(DeviceFlags::WAS_UP_TO_DATE);
        if blank && (joins || self.roster_in_force(v)) {
            // One damaged flag must not make an empty disk whole: the ledger may call it a holder, and its size would count.
            self.update_disk(v, |l| l.sb.flags.remove(DeviceFlags::CONSISTENT));
        }
        if let Some((Some(in_file), stored)) = in_file.filter(|_| self.roster_in_force(v)) {
            self.return_to_disk(v, in_file, stored);
        }
        self.check_own_serial(v);
    }

    /// The file has the newer ledger. That speaks for the disk that left, and for an empty one, which claims no data.
    fn return_to_disk(&mut self, v: VolumeNr, in_file: Ledger, stored: Ledger) {
        let lineage = |ledger: &Ledger| ledger.voter.roster().map(|roster| roster.lineage);
        let on_disk = self.ledger(v).unwrap_or_default();
        let empty = self.devs.get(&v).is_some_and(Device::is_blank);
        if !empty && (on_disk.voter().0.is_none() || on_disk.serial < in_file.seen(self.me)) {
            self.confront(v, in_file.serial);
        } else if lineage(&on_disk).zip(lineage(&in_file)).is_some_and(|(one, other)| one != other) {
            self.dissolve_roster(v, Cause::OtherLineage);
        } else if on_disk.serial < in_file.serial {
            self.vote_mut(v).into_iter().for_each(|vote| vote.stored = stored);
            // The disk may have been outdated while it was detached.
            self.store_ledger(v, Some(Ledger { resigned: in_file.resigned || on_disk.resigned, ..in_file }));
        }
    }

    /// The disk has failed, or is being detached.
    pub(crate) fn vote_leaves_disk(&mut self, v: VolumeNr) {
        let Some(old) = self.vote(v).filter(|vote| !vote.in_file).cloned() else { return };
        if self.st.disk(v) == DiskState::Detaching {
            self.store_what_was_seen(v);
        }
        self.close_vote(v);
        if self.down.is_some() || self.state_file(v).is_none() {
            return;
        }
        self.open_vote(v, true, None);
        if let Some(mut ledger) = old.ledger {
            // A proposal that counts on this disk, and that was not reported as stored, is lost with it, as in a crash.
            let counts_on_disk = |roster: Roster| !roster.decided && roster.holders.has(self.me);
            let (pending, stored) = (ledger.voter().roster(), old.stored.voter());
            if pending.is_some_and(counts_on_disk) && stored.roster().is_some_and(|r| Some(r) != pending) {
                ledger.set_voter(stored);
                ledger.ancestry = old.stored.ancestry;
            }
            ledger.seen[self.me.idx()] = old.disk_serial;
            self.vote_mut(v).into_iter().for_each(|vote| vote.stored = old.stored);
            self.store_ledger(v, Some(ledger));
        }
    }

    fn open_vote(&mut self, v: VolumeNr, in_file: bool, ledger: Option<Ledger>) {
        self.close_vote(v);
        let (stored, lease) = (ledger.unwrap_or_default(), (None, self.now + LEASE));
        let incarnation = self.rng.next_u64() | 1;
        let opened_in = stored.voter().roster().map(|roster| roster.version.term.promotion);
        let (latest, awaited, disk_serial) = (0, 0, stored.serial);
        let vote = Vote {
            in_file,
            ledger,
            stored,
            latest,
            awaited,
            disk_serial,
            incarnation,
            crashed: false,
            opened_in,
            unwitnessed: opened_in.map(|_| (0, self.now)),
            lease,
        };
        self.update_agreement(v, |a| {
            a.vote = Some(vote);
            a.witness.recall(&stored);
        });
        if ledger.is_some() && matches!(self.mode(v), Mode::Off | Mode::Draining) {
            self.store_ledger(v, None);
        }
    }

    /// The same store counts as a new one: nothing that was asked of it or that it has confirmed holds any more.
    pub(super) fn reincarnate(&mut self, v: VolumeNr) {
        let (incarnation, vote) = (self.rng.next_u64() | 1, self.vote(v).cloned());
        self.close_vote(v);
        self.update_agreement(v, |a| a.vote = vote.map(|vote| Vote { incarnation, ..vote }));
    }

    fn close_vote(&mut self, v: VolumeNr) {
        self.update_agreement(v, |a| (a.vote, a.filled, a.rest, a.own.obeyed) = (None, 0, 0, None));
        self.towards_peers(v).for_each(|(_, p)| (p.link.seat.obeyed, p.link.seat.joined_at) = (None, 0));
        self.roster_due(v);
    }

    // ----- writing -----

    /// Writes the ledger, and holds back answers until it is stored. On a disk, that also flushes every completed write.
    pub(super) fn store_ledger(&mut self, v: VolumeNr, ledger: Option<Ledger>) {
        self.write_ledger(v, ledger);
        if let Some(vote) = self.vote_mut(v) {
            vote.awaited = vote.latest;
            vote.stored = ledger.map_or_else(Ledger::default, |_| vote.stored);
        }
    }

    pub(super) fn store_vote(&mut self, v: VolumeNr, voter: Voter, ancestry: Option<Ancestry>) {
        let mut ledger = Ledger { ancestry, ..self.ledger(v).unwrap_or_default() };
        ledger.set_voter(voter);
        self.store_ledger(v, Some(ledger));
    }

    /// Stores the steps that the owner has taken under the recorded roster. No answer waits for that, and a state file gets
    /// them with its next write.
    pub(super) fn follow_ancestry(&mut self, v: VolumeNr, ancestry: Option<Ancestry>) {
        let Some(vote) = self.vote_mut(v) else { return };
        let Some(ledger) = vote.ledger.filter(|ledger| ledger.ancestry != ancestry) else { return };
        let ledger = Some(Ledger { ancestry, ..ledger });
        if vote.in_file {
            vote.ledger = ledger;
        } else {
            self.write_ledger(v, ledger);
        }
    }

    /// Holds back the next report until the superblock, as it is now, is stored.
    pub(super) fn store_superblock(&mut self, v: VolumeNr) {
        self.store_ledger(v, self.ledger(v));
    }

    /// Writes the ledger, with the serials that this node has seen.
    pub(super) fn write_ledger(&mut self, v: VolumeNr, ledger: Option<Ledger>) {
        let me = self.me;
        let Some(d) = self.devs.get_mut(&v) else { return };
        let Some(vote) = &mut d.agreement.vote else { return };
        vote.ledger = ledger.map(|ledger| d.agreement.witness.added_to(ledger, me));
        if let Some(file) = d.agreement.file.as_mut().filter(|_| vote.in_file) {
            file.ledger = vote.ledger;
            file.changes.made += 1;
            vote.latest = file.changes.made;
            self.write_state_file(v);
        } else if let Some(l) = &mut d.ldev {
            let first = std::mem::replace(&mut l.sb.vote, vote.ledger).is_none();
            l.sb.roster_dissolved = vote.ledger.is_none() && (l.sb.roster_dissolved || !first);
            vote.latest = l.rewrite_superblock();
            if first {
                // That seals it.
                l.bitmap_changed();
            }
            self.meta_next(v);
        }
    }

    fn write_state_file(&mut self, v: VolumeNr) {
        let Some(file) = self.state_file_mut(v) else { return };
        if file.writing.is_none() && !file.changes.are_stored() {
            file.writing = Some(file.changes.made);
            let ledger = file.ledger.map(Box::new);
            let id = self.io(v, IoTag::Vote);
            self.emit(Output::StoreVote { id, vnr: v, ledger });
        }
    }

    pub(crate) fn vote_file_written(&mut self, v: VolumeNr, ok: bool) {
        let next_try = self.now + STORE_RETRY;
        let Some(file) = self.state_file_mut(v) else { return };
        let Some(change) = file.writing.take() else { return };
        let failed_before = std::mem::replace(&mut file.retry, (!ok).then_some(next_try)).is_some();
        if ok {
            file.changes.stored = change;
            self.write_state_file(v);
        } else if !failed_before {
            self.error(v, "cannot write the state file: this node will not vote until the write succeeds");
        }
        self.roster_due(v);
    }

    /// The last change that the ledger's place has stored.
    fn stored_change(&self, v: VolumeNr, vote: &Vote) -> u64 {
        match vote.in_file {
            true => self.state_file(v).map_or(0, |file| file.changes.stored),
            false => self.attached(v).map_or(0, |l| l.sb_changes.stored),
        }
    }

    /// Notes what has been stored, retries a write that has failed, and empties the file once the disk has taken over.
    pub(super) fn tend_store(&mut self, v: VolumeNr) {
        if let Some(at) = self.state_file(v).and_then(|file| file.retry)
            && self.has_come(v, at)
        {
            self.write_state_file(v);
        }
        let Some(change) = self.vote(v).map(|vote| self.stored_change(v, vote)) else { return };
        let Some(vote) = self.vote_mut(v).filter(|vote| change >= vote.awaited) else { return };
        let ledger = vote.ledger.unwrap_or_default();
        let serial = if change >= vote.latest { ledger.serial } else { vote.stored.serial };
        (vote.stored, vote.disk_serial) = (Ledger { serial, ..ledger }, serial);
        if !vote.in_file
            && let Some(file) = self.state_file_mut(v).filter(|file| file.ledger.is_some())
        {
            file.ledger = None;
            file.changes.made += 1;
            self.write_state_file(v);
        }
    }

    /// See [`palisade_wire::ReportFlags::ANCESTRY_STORED`].
    pub(super) fn ancestry_is_stored(&self, v: VolumeNr) -> bool {
        self.vote(v).is_some_and(|vote| !vote.in_file && self.stored_change(v, vote) >= vote.latest)
    }

    pub(super) fn vote_is_stored(&self, v: VolumeNr) -> bool {
        let file_is_empty =
            self.state_file(v).is_none_or(|file| file.ledger.is_none() && file.changes.are_stored());
        self.vote(v)
            .is_none_or(|vote| self.stored_change(v, vote) >= vote.awaited && (vote.in_file || file_is_empty))
    }
}
