//! What is checked while a roster is in force: no failure is a known one, and the roster's own invariant holds.
//!
//! The invariant is checked against the records and the data on stable storage, not against what a core believes.

use crate::drive::Drive;
use crate::exceptions::Excuse;
use crate::node::{Reading, Request, RequestKind};
use crate::owners::Owners;
use crate::plan::Outage;
use crate::world::{World, node_id};
use palisade_core::config::{Fencing, QuorumOption};
use palisade_core::io::Command;
use palisade_core::state::State;
use palisade_core::types::{NodeMask, VolumeNr};
use palisade_core::{DISSOLVED, Ledger, Roster};
use palisade_wire::enums::{DiskState, ReplState, WireProtocol};

impl World {
    /// Whether the nodes will found a roster once they are equal.
    pub(crate) fn allows_roster(&self) -> bool {
        !self.drbd84
            && self.nodes.iter().map(|n| &n.config).all(|n| {
                let fenced = n.net.iter().all(|c| c.fencing == Fencing::ResourceAndStonith);
                let protected = match n.resource.quorum {
                    QuorumOption::Majority => true,
                    QuorumOption::Off => fenced && n.sectors > 0 && self.site_of(0).len() == 2,
                    _ => false,
                };
                n.roster && !n.kernel && protected && n.net.iter().all(|c| c.protocol == WireProtocol::C)
            })
    }

    /// A roster is in force for every volume on every node.
    #[must_use]
    pub fn all_have_rosters(&self) -> bool {
        let has = |n| self.core(n).is_some_and(|c| self.volumes().all(|v| c.roster(v).is_some()));
        (0..self.nodes.len()).all(has)
    }

    /// From here on the guarantee holds, until an administrator overrides it.
    pub fn begin_guarantee(&mut self) {
        self.rosters = Some(vec![None; self.histories.len()]);
        let size = |v| self.nodes.iter().map(|node| node.drive(v).size / 512).max().unwrap_or(0);
        // After a force, a resize may still be copying what it has added.
        let first_size = |v| {
            self.owners.get(&v).map(Owners::first_size).filter(|first| *first > 0).unwrap_or_else(|| size(v))
        };
        self.owners = self.volumes().map(|v| (v, Owners::new(first_size(v)))).collect();
    }

    pub(crate) fn is_guaranteed(&self) -> bool {
        self.rosters.is_some()
    }

    /// Two Primaries may share the volume, and so may a Primary and a reader.
    pub(crate) fn migrates(&self) -> bool {
        self.nodes.iter().all(|n| n.config.roster && n.config.net.iter().all(|c| c.two_primaries))
    }

    /// These commands may override or dissolve a roster.
    pub(crate) fn note_command(&mut self, command: &Command) {
        let overrides = matches!(
            command,
            Command::Promote { force: true }
                | Command::Connect { discard_my_data: true, .. }
                | Command::NewCurrentUuid { .. }
                | Command::SetResource(_)
                | Command::SetNet { .. }
        );
        if overrides {
            self.rosters = None;
        }
    }

    /// No fault dissolves one.
    pub(crate) fn check_not_dissolved(&mut self, n: usize, logged: &str) {
        if (self.is_guaranteed() || self.expects_lineage) && logged.starts_with(DISSOLVED) {
            self.fail(format!("{}: {logged}", self.name(n)));
        }
    }

    /// The newest roster that any node has ever stored.
    pub(crate) fn newest_roster(&mut self, v: VolumeNr) -> Option<Roster> {
        let newest = self.rosters.as_mut()?.get_mut(usize::from(v.0))?;
        let nodes = &self.nodes;
        let before = *newest;
        *newest =
            nodes.iter().filter_map(|n| n.drive(v).recorded_roster()).chain(before).reduce(Roster::newer);
        let roster = (*newest)?;
        if before.is_some_and(|before| before.version.term.promotion != roster.version.term.promotion) {
            self.keep_only_what_holders_have(v, roster);
        }
        Some(roster)
    }

    /// Deletes a state file, or damages the record in a superblock.
    pub(crate) fn lose_record(&mut self, n: usize, v: VolumeNr) {
        self.check_holders(v);
        let drive = self.nodes[n].drive_mut(v);
        drive.vote = None;
        // A node without metadata has nothing to edit.
        let _ = drive.edit_superblock(|sb| sb.vote = sb.vote.map(|_| Ledger::default()));
    }

    /// Takes a snapshot of a node's disk and state file.
    pub(crate) fn copy_drive(&mut self, n: usize, v: VolumeNr) {
        let drive = self.nodes[n].drive_mut(v);
        drive.copy = Some(Box::new(drive.clone()));
    }

    /// Rolls a node that is down back to its snapshot, if that can be detected: the other nodes have recorded a later serial, and
    /// the node needs one of their votes. `tests/it/forks.rs` has the other cases, in which two histories are valid.
    pub(crate) fn restore_drive(&mut self, n: usize, v: VolumeNr) {
        let Some(copy) = self.nodes[n].drive_mut(v).copy.take() else { return };
        let Some(ledger) = copy.vote.or(copy.ledger()).filter(|_| copy.vote.is_none() || copy.meta.is_none())
        else {
            return;
        };
        let others = || self.nodes.iter().enumerate().filter(|(m, _)| *m != n).map(|(_, node)| node.drive(v));
        let seen = others().map(|drive| drive.ledger().map_or(0, |l| l.seen(node_id(n)))).min().unwrap_or(0);
        let fenced = self.cluster.as_ref().map(|_| node_id(usize::from(n == 0)));
        let alone = ledger.voter().roster().is_none_or(|roster| roster.is_quorum(node_id(n).mask(), fenced));
        if seen > ledger.serial && !alone {
            self.check_holders(v);
            self.disk_discarded(n, v);
            let drive = self.nodes[n].drive_mut(v);
            drive.restore(Drive { restored_below: seen, ..*copy });
        }
    }

    fn nodes_whose_drive(&self, v: VolumeNr, is: impl Fn(&Drive) -> bool) -> NodeMask {
        (0..self.nodes.len()).filter(|n| is(self.nodes[*n].drive(v))).map(node_id).collect()
    }

    /// Every holder of the newest roster has every flushed write on stable storage, unless its disk was replaced.
    pub(crate) fn check_holders(&mut self, v: VolumeNr) {
        let Some(roster) = self.newest_roster(v) else { return };
        for n in roster.holders.and(self.nodes_whose_drive(v, Drive::can_hold)).iter() {
            if let Some(stale) =
                self.history(v).first_unstable(self.nodes[n.idx()].drive(v).data.stable(), self.now)
            {
                self.fail(format!(
                    "{} is a holder and lacks a flushed write: {}",
                    self.name(n.idx()),
                    stale.text
                ));
            }
        }
    }

    /// What a Secondary has read is on every holder's stable storage, unless a Primary has written since the read was issued.
    pub(crate) fn check_read_is_final(&mut self, n: usize, req: &Request, stamps: &[u64]) {
        let v = req.vnr;
        if req.on_primary || self.migrates() || self.nodes[n].era != req.era {
            return;
        }
        let Some(roster) = self.newest_roster(v) else { return };
        for m in roster.holders.and(self.nodes_whose_drive(v, Drive::can_hold)).iter() {
            let stable = self.nodes[m.idx()].drive(v).data.stable();
            let differs = |(sector, stamp): &(u64, &u64)| {
                stable.get(*sector as usize) != Some(stamp)
                    && !self.history(v).written_since(*sector, req.issued)
            };
            if let Some((sector, _)) = (req.sector..).zip(stamps).find(differs) {
                let (reader, holder) = (self.name(n), self.name(m.idx()));
                self.fail(format!("{reader} has read sector {sector}, in which the holder {holder} differs"));
            }
        }
    }

    /// A reader's cache is stale once another node has written, so none of its later reads and writes may succeed. That includes
    /// the first ones after its node is promoted.
    pub(crate) fn check_reader_continues(&mut self, n: usize, req: &Request) {
        if !self.is_guaranteed() || self.migrates() {
            return;
        }
        let (v, now, node) = (req.vnr, self.now, &mut self.nodes[n]);
        let reading = node.readings.remove(&v).filter(|reading| node.front_end || reading.era == node.era);
        if node.reader && !node.front_end && node.era == req.era {
            node.readings
                .insert(v, reading.unwrap_or(Reading { era: node.era, since: now, overtaken: None }));
        }
        if reading.and_then(|reading| reading.overtaken).is_some_and(|at| at < req.issued) {
            self.fail(format!("{}: a reader continues after another node has written", self.name(n)));
        }
        if req.kind != RequestKind::Read {
            let readings = self.nodes.iter_mut().filter_map(|node| node.readings.get_mut(&v));
            for reading in readings.filter(|reading| reading.since < req.issued) {
                reading.overtaken.get_or_insert(now);
            }
        }
    }

    /// No holder is overwritten. One that gets the space added by a resize stays UpToDate; `owners` checks that one.
    pub(crate) fn check_targets(&mut self, n: usize, s: &State) {
        let overwritten = s
            .pds
            .iter()
            .filter(|((_, v), p)| p.repl == ReplState::SyncTarget && s.disk(*v) == DiskState::Inconsistent);
        for v in overwritten.map(|((_, v), _)| *v) {
            // Once every disk has been replaced, the volume is a new one.
            let is_recorded = !self.nodes_whose_drive(v, Drive::has_record).is_empty();
            if is_recorded && self.newest_roster(v).is_some_and(|roster| roster.holders.has(node_id(n))) {
                self.fail(format!("{} is a holder and a sync target", self.name(n)));
            }
        }
    }

    /// Whether the records give some nodes that can reach each other a majority and a holder of every volume.
    pub(crate) fn can_recover_from(&self, outage: Outage, disks_are_intact: bool) -> bool {
        let suffice_without = |n: usize, v: VolumeNr| {
            let mut votes = self.nodes_whose_drive(v, Drive::must_vote).without(node_id(n));
            if outage == Outage::Disks(n) && self.nodes[n].drive(v).has_record_in_file() {
                votes = votes.with(node_id(n));
            }
            // `outdate` forbids the use of a disk for as long as a node is missing.
            let is_usable = |d: &Drive| d.must_hold() && !d.ledger().is_some_and(|ledger| ledger.resigned);
            let holders = self.nodes_whose_drive(v, is_usable).without(node_id(n));
            let reachable = |m: usize| match outage {
                Outage::Node(down) if down == m => None,
                Outage::Disks(diskless) if diskless == m => self.nodes[m].drive(v).vote?.voter().roster(),
                _ => self.nodes[m].drive(v).recorded_roster(),
            };
            let suffices = |roster: Roster| {
                votes.and(roster.voters).len() * 2 > roster.voters.len()
                    && !holders.and(roster.holders).is_empty()
            };
            let all = || 0..self.nodes.len();
            let newest = all().filter_map(reachable).reduce(Roster::newer);
            // A proposal that is recorded only beyond a cut link adds no holder on this side.
            let on_this_side = all().filter(|m| *m != n).filter_map(reachable).reduce(Roster::newer);
            newest.is_some_and(suffices)
                && (!matches!(outage, Outage::Link(..)) || on_this_side.is_some_and(suffices))
        };
        let sides = || outage.nodes().into_iter();
        // Only the loss of a disk may leave the holders of two volumes on different sides of a link.
        match disks_are_intact {
            true => self.volumes().all(|v| sides().any(|n| suffice_without(n, v))),
            false => sides().any(|n| self.volumes().all(|v| suffice_without(n, v))),
        }
    }

    /// Why no node can know that its data is current, although all are connected.
    pub(crate) fn why_nobody_knows(&mut self, v: VolumeNr) -> Option<Excuse> {
        let (roster, recording) = (self.newest_roster(v)?, self.nodes_whose_drive(v, Drive::must_vote));
        let known = self.nodes.iter().filter_map(|n| n.drive(v).recorded_roster()).reduce(Roster::newer);
        // A later roster that only the lost record had tells nobody anything.
        if known.unwrap_or(roster).holders.and(self.nodes_whose_drive(v, Drive::must_hold)).is_empty() {
            Some(Excuse::LastHolderReplaced)
        } else {
            known.is_none_or(|known| !known.is_quorum(recording, None)).then_some(Excuse::MajorityReplaced)
        }
    }
}
