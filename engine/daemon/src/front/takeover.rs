//! Devices that outlived their engine, and wait for this one to go on with them.
//!
//! What their users have cached is as old as the moment when the engine died. So a device goes on only if its data is
//! as it was then: this node was Primary, and no other one has been since. Otherwise, or if that is not known in time,
//! its I/O fails. What was in flight is issued again by the kernel, and was never answered.

use crate::core_api::{AdminError, Command, NodeId, NodeMask, State, Time, VolumeNr, same_generation};
use crate::engine::{Engine, Token};
use crate::ring::Op;
use palisade_control::{Command as RecordedCommand, EngineRecord};
use palisade_core::Tenure;
use palisade_core::config::Fencing;
use palisade_core::status::DeviceStatus;
use palisade_core::tables::quorum::QuorumOption;
use palisade_export::{Orphan, takeover_timeout};
use palisade_metadata::{DeviceFlags, PeerFlags, Superblock};
use palisade_wire::enums::{DiskState, ReplState, Role, WireProtocol};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Time between two attempts to become Primary again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long it may take to see who uses a device. Then it counts as used.
const USER_SCAN_TIMEOUT: Duration = Duration::from_millis(500);

/// What the metadata said when the disk was attached.
#[derive(Debug, Clone, Copy)]
struct AttachState {
    /// This node was Primary.
    primary: bool,
    /// It is the disk that was there then.
    same_disk: bool,
    generation: u64,
    /// See [`EngineRecord::generations`].
    served: Option<u64>,
    /// Peers that could have gone on: they were connected, and not known to be outdated.
    rivals: NodeMask,
}

impl AttachState {
    /// Whether no other Primary has written to data of this generation: it would have begun a new one.
    fn is_own(&self, generation: u64) -> bool {
        self.served.into_iter().chain([self.generation]).any(|own| same_generation(own, generation))
    }
}

/// Receives the result of a search for an orphaned device.
pub(crate) type OrphanSlot = Arc<OnceLock<Orphan>>;

/// The device of a volume that waits.
struct Waiting {
    /// Empty until the kernel has told of it.
    orphan: OrphanSlot,
    /// Whether somebody uses it. Who is closing it keeps that from being known.
    used: Option<bool>,
    found: Time,
    until: Time,
    left: Option<AttachState>,
}

impl Waiting {
    /// Until when an upgrade waits for its peers although it has quorum.
    fn peers_until(&self) -> Time {
        self.found + takeover_timeout() / 10
    }
}

type Deferred = Box<dyn FnOnce(&mut Engine)>;

/// All that wait.
#[derive(Default)]
pub(crate) struct Takeover {
    waiting: BTreeMap<VolumeNr, Waiting>,
    /// What the record of the dead engine says about the promotion: see `Openings::automatic`.
    automatic: Option<bool>,
    /// How the dead engine was configured: a minor may belong to other data now.
    served: Vec<RecordedCommand>,
    /// See [`EngineRecord::generations`].
    generations: BTreeMap<u16, u64>,
    /// See [`EngineRecord::tenures`].
    tenures: BTreeMap<u16, Tenure>,
    /// See [`EngineRecord::guests`].
    guests: BTreeMap<u16, u64>,
    /// The devices go on also if nobody uses them.
    unused_too: bool,
    /// See [`EngineRecord::peers`].
    peers: BTreeSet<u8>,
    /// The previous engine was replaced, and has not crashed.
    is_planned: bool,
    /// Demotions that wait for the end of a planned takeover.
    deferred: Vec<Deferred>,
    /// `suspend-io` was in effect, and no record that is resumed restores it.
    suspends: bool,
    /// Some device was taken over.
    has_succeeded: bool,
    /// A peer that was seen as Primary since this engine runs.
    seen_primary: Option<NodeId>,
    /// When to ask the core again for the promotion; none while it is asked.
    ask_at: Option<Time>,
    /// What the core was last told by [`Command::ExpectTakeover`].
    expected: bool,
    /// When something has to be decided at the latest.
    next: Option<Time>,
}

impl Takeover {
    pub(crate) fn is_busy(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether a demotion has to wait. It would fail a device that the previous engine had defended as being in use.
    pub(crate) fn defers_demotion(&self) -> bool {
        self.is_planned && self.is_busy()
    }

    pub(crate) fn defer(&mut self, demotion: impl FnOnce(&mut Engine) + 'static) {
        self.deferred.push(Box::new(demotion));
    }

    /// Takes over what the dead engine has recorded.
    pub(crate) fn follows(&mut self, record: &EngineRecord, resumes: bool) {
        self.suspends = !resumes
            && record.commands.iter().any(|command| matches!(command, RecordedCommand::SuspendIo { .. }));
        self.automatic = Some(record.automatic);
        self.unused_too = record.primary || !record.guests.is_empty();
        self.is_planned = record.primary;
        self.peers.clone_from(&record.peers);
        self.guests.clone_from(&record.guests);
        self.served.clone_from(&record.commands);
        self.generations.clone_from(&record.generations);
        self.tenures.clone_from(&record.tenures);
    }
}

/// A peer, as far as it matters for a device that waits.
#[derive(Debug, Clone, Copy)]
struct Peer {
    id: NodeId,
    /// States, sizes and identifiers are exchanged.
    established: bool,
    /// Its data is of another generation than that of the device, and newer.
    went_on: bool,
    /// This node is resynced from it, although it may lack writes that were acknowledged (protocols A and B).
    takes_back: bool,
}

/// What is to become of a device.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Its data is as it was.
    GoesOn,
    /// That is not known yet: of this peer, or of the own disk.
    Unknown(Option<NodeId>),
    /// It is not.
    Fails(String),
}

/// Decides. `vouched`: quorum or fencing keep an absent peer from being Primary, and the core sees to that.
fn judge(left: Option<AttachState>, generation: u64, peers: &[Peer], vouched: bool) -> Verdict {
    let Some(left) = left else { return Verdict::Unknown(None) };
    if !left.same_disk {
        return Verdict::Fails("a different disk is attached".into());
    }
    if !left.primary {
        return Verdict::Fails("this node was not Primary".into());
    }
    if !left.is_own(generation) {
        return Verdict::Fails("the data has changed in the meantime".into());
    }
    if let Some(peer) = peers.iter().find(|peer| peer.went_on) {
        return Verdict::Fails(format!("node {} has newer data", peer.id));
    }
    if let Some(peer) = peers.iter().find(|peer| peer.takes_back) {
        return Verdict::Fails(format!(
            "node {}, which may lack the last writes, is the source of a resync",
            peer.id
        ));
    }
    let absent = |peer: &&Peer| left.rivals.has(peer.id) && !peer.established;
    match peers.iter().find(absent) {
        Some(peer) if !vouched => Verdict::Unknown(Some(peer.id)),
        _ => Verdict::GoesOn,
    }
}

impl Engine {
    /// Begins to look for a device that a dead engine left for a new volume; false if it served no such volume.
    pub(crate) fn seeks_orphan(&mut self, vnr: VolumeNr, minor: u32) -> bool {
        let was_served = self.front.takeover.served.iter().any(|command| {
            matches!(command, RecordedCommand::NewMinor { minor: m, volume, .. } if (*m, *volume) == (minor, vnr.0))
        });
        if !was_served {
            return false;
        }
        let orphan = Arc::new(OnceLock::new());
        let answer = Arc::clone(&orphan);
        // The driver is asked, which may take its time.
        let seek = move || {
            if let Some(found) = Orphan::find(minor) {
                let _ = answer.set(found);
            }
            Ok(0)
        };
        self.ring.push(Token::OrphanSought(vnr, Arc::clone(&orphan)), Op::call(seek));
        let found = self.now();
        let until = found + takeover_timeout() * 4 / 5;
        self.front.takeover.waiting.insert(vnr, Waiting { orphan, used: None, found, until, left: None });
        true
    }

    /// The kernel has told whether there is a device that waits.
    pub(crate) fn orphan_sought(&mut self, vnr: VolumeNr, sought: &OrphanSlot) {
        let Some(waiting) = self.front.takeover.waiting.get_mut(&vnr) else { return };
        if !Arc::ptr_eq(&waiting.orphan, sought) {
            return;
        }
        let Some(orphan) = sought.get().cloned() else {
            self.front.takeover.waiting.remove(&vnr);
            self.node_remove_dead(vnr);
            return;
        };
        if let (Some(core), Some(tenure)) = (&mut self.core, self.front.takeover.tenures.get(&vnr.0)) {
            core.inherit(vnr, tenure);
        }
        let now = Time(crate::sys::now_ns());
        waiting.found = now;
        self.front.takeover.ask_at = Some(now);
        tracing::info!("{}/{vnr}: found a device of the previous engine waiting for takeover", self.name);
        self.ring.push(Token::OrphanUsed(vnr), Op::call(move || Ok(orphan.is_used().into())));
        if self.front.present {
            self.volume_appears(vnr);
        }
    }

    /// Whether the kernel is still being asked for the device of a volume.
    pub(crate) fn is_sought(&self, vnr: VolumeNr) -> bool {
        self.front.takeover.waiting.get(&vnr).is_some_and(|waiting| waiting.orphan.get().is_none())
    }

    /// It is known whether somebody uses a device that waits.
    pub(crate) fn orphan_looked_at(&mut self, vnr: VolumeNr, used: bool) {
        let unused_too = self.front.takeover.unused_too;
        if let Some(waiting) = self.front.takeover.waiting.get_mut(&vnr) {
            waiting.used = Some(used || unused_too);
        }
    }

    /// Whether a device of a dead engine waits for the decision about it.
    pub(crate) fn awaits_decision(&self, vnr: VolumeNr) -> bool {
        self.front.takeover.waiting.contains_key(&vnr)
    }

    /// The disk of a volume is about to be attached.
    pub(crate) fn orphan_has_disk(&mut self, vnr: VolumeNr, disk: &str, superblock: &Superblock) {
        let Some(minor) = self.local.volumes.get(&vnr.0).map(|volume| volume.minor) else { return };
        let same_disk = self.front.takeover.served.iter().any(|command| {
            matches!(command, RecordedCommand::Attach { minor: m, backing_device, .. }
                if *m == minor && backing_device == disk)
        });
        let served = self.front.takeover.generations.get(&vnr.0).copied();
        let Some(waiting) = self.front.takeover.waiting.get_mut(&vnr) else { return };
        let rival = |n: &NodeId| {
            let flags = superblock.peers[n.idx()].flags;
            flags.contains(PeerFlags::CONNECTED) && !flags.contains(PeerFlags::OUTDATED)
        };
        waiting.left = Some(AttachState {
            same_disk,
            primary: superblock.flags.contains(DeviceFlags::CRASHED_PRIMARY),
            generation: superblock.current_uuid,
            served,
            rivals: NodeId::all().filter(rival).fold(NodeMask::EMPTY, NodeMask::with),
        });
    }

    /// See [`EngineRecord::generations`]. A device that still waits keeps what the dead engine has recorded.
    pub(crate) fn served_generations(&self) -> BTreeMap<u16, u64> {
        let (Some(core), takeover) = (&self.core, &self.front.takeover) else { return BTreeMap::new() };
        let of = |vnr: &VolumeNr| match takeover.waiting.contains_key(vnr) {
            true => takeover.generations.get(&vnr.0).copied(),
            false if self.is_primary() && core.state().disk(*vnr) < DiskState::UpToDate => {
                core.exposed_generation(*vnr)
            }
            false => None,
        };
        core.state().devs.keys().filter_map(|vnr| Some((vnr.0, of(vnr)?))).collect()
    }

    /// See [`EngineRecord::automatic`]. A device that still waits keeps what the dead engine has recorded.
    /// A Secondary counts: a takeover promotes it if its disk is still marked as that of a crashed Primary.
    pub(crate) fn is_promoted_automatically(&self) -> bool {
        let takeover = &self.front.takeover;
        takeover
            .automatic
            .filter(|_| takeover.is_busy())
            .unwrap_or(self.front.openings.automatic || !self.is_primary())
    }

    /// See [`EngineRecord::tenures`]. A device that still waits keeps what the dead engine has recorded.
    pub(crate) fn served_tenures(&self) -> BTreeMap<u16, Tenure> {
        let of = |vnr: u16| match self.awaits_decision(VolumeNr(vnr)) {
            true => self.front.takeover.tenures.get(&vnr).cloned(),
            false => self.core.as_ref()?.tenure_without_copy(VolumeNr(vnr)),
        };
        self.local.volumes.keys().filter_map(|vnr| Some((*vnr, of(*vnr)?))).collect()
    }

    /// See [`EngineRecord::guests`]. A device that still waits keeps what the dead engine has recorded.
    pub(crate) fn served_guests(&self) -> BTreeMap<u16, u64> {
        let of = |vnr: u16| match self.awaits_decision(VolumeNr(vnr)) {
            true => self.front.takeover.guests.get(&vnr).copied(),
            false => self.front.guests.id(VolumeNr(vnr)),
        };
        self.local.volumes.keys().filter_map(|vnr| Some((*vnr, of(*vnr)?))).collect()
    }

    /// The states of the resource change, perhaps for a moment only.
    pub(crate) fn orphans_see(&mut self, states: &State) {
        if !self.front.takeover.waiting.is_empty() {
            let primary = states.conns.iter().find(|(_, conn)| conn.peer_role == Role::Primary);
            self.front.takeover.seen_primary =
                self.front.takeover.seen_primary.or(primary.map(|(id, _)| *id));
        }
    }

    /// When [`Self::takeover_continues`] has something to do at the latest.
    pub(crate) fn takeover_deadline(&self) -> Option<Time> {
        self.front.takeover.next
    }

    /// Goes on with devices that wait; called once per turn.
    pub(crate) fn takeover_continues(&mut self) {
        let expected = self.front.takeover.is_busy();
        if std::mem::replace(&mut self.front.takeover.expected, expected) != expected {
            (self.record.due, self.status_changed) = (true, true);
            self.admin(Command::ExpectTakeover(expected), |_, _| {});
            self.feed();
        }
        if !expected {
            std::mem::take(&mut self.front.takeover.deferred).into_iter().for_each(|demotion| demotion(self));
        }
        if self.front.takeover.waiting.is_empty() || self.is_vanishing() || self.exit {
            self.front.takeover.next = None;
            return;
        }
        let now = self.now();
        let known = self.decide(now) && !self.awaits_peers(now);
        let due = self.front.takeover.ask_at.is_some_and(|at| at <= now);
        if known && due && self.front.takeover.is_busy() && self.flow.is_none() && !self.front.present {
            self.front.takeover.ask_at = None;
            if std::mem::take(&mut self.front.takeover.suspends)
                && let Some(vnr) = self.front.takeover.waiting.keys().next().copied()
            {
                self.admin(Command::SuspendIo(vnr), |_, _| {});
            }
            self.admin(Command::Promote { force: false }, Self::promoted_again);
            self.feed();
        }
        let takeover = &mut self.front.takeover;
        let times =
            takeover.waiting.values().flat_map(|w| [w.until, w.found + USER_SCAN_TIMEOUT, w.peers_until()]);
        takeover.next = times.chain(takeover.ask_at).filter(|at| *at > now).min();
    }

    /// Whether an upgrade still waits for a peer to reconnect. Quorum would allow the promotion, but a replica would be left behind,
    /// or the loss of one more node would fail the I/O.
    fn awaits_peers(&self, now: Time) -> bool {
        let takeover = &self.front.takeover;
        takeover.waiting.values().any(|waiting| now < waiting.peers_until())
            && !takeover.peers.is_subset(&self.connected_peers())
    }

    /// Gives up the devices that cannot go on, or that nobody uses; true if all others can.
    fn decide(&mut self, now: Time) -> bool {
        let mut known = true;
        for vnr in self.front.takeover.waiting.keys().copied().collect::<Vec<_>>() {
            let Some(waiting) = self.front.takeover.waiting.get(&vnr) else { continue };
            let late = waiting.until <= now;
            match waiting.used {
                Some(true) => {}
                // It is made anew when somebody wants it.
                Some(false) => {
                    self.front.takeover.waiting.remove(&vnr);
                    self.node_remove_dead(vnr);
                    continue;
                }
                // The loss of an unused device is not worth an error in the log.
                None if now < waiting.found + USER_SCAN_TIMEOUT => {
                    known = false;
                    continue;
                }
                None => {}
            }
            match self.verdict(vnr) {
                Verdict::GoesOn => {}
                Verdict::Fails(why) => self.orphan_fails(vnr, &why),
                Verdict::Unknown(peer) if late => {
                    let why = peer.map_or_else(
                        || {
                            "its disk was not attached, or no replica with the guarantee was reached, in time"
                                .into()
                        },
                        |peer| format!("node {peer} is not responding and may have become Primary"),
                    );
                    self.orphan_fails(vnr, &why);
                }
                Verdict::Unknown(_) => known = false,
            }
        }
        known
    }

    /// The core has answered. When it agreed, the devices are taken over already: it told that this node is Primary.
    fn promoted_again(&mut self, result: Result<(), AdminError>) {
        let now = self.now();
        match result {
            Ok(()) => {
                let automatic = self.front.takeover.automatic.unwrap_or(true);
                self.front.openings.automatic = automatic && self.auto_promotes();
                // The promotion may have been queued while the last device was given up.
                let is_needed =
                    self.front.takeover.has_succeeded || self.front.takeover.is_busy() || self.flow.is_some();
                if !is_needed && !self.front.openings.automatic {
                    self.admin(Command::Demote { force: true }, |_, _| {});
                }
            }
            Err(refused) => {
                let late: Vec<VolumeNr> = self
                    .front
                    .takeover
                    .waiting
                    .iter()
                    .filter(|(_, w)| w.until <= now)
                    .map(|(vnr, _)| *vnr)
                    .collect();
                for vnr in late {
                    self.orphan_fails(vnr, &format!("this node cannot become Primary again: {refused}"));
                }
                self.front.takeover.ask_at = Some(now + RETRY_INTERVAL);
            }
        }
    }

    /// What is to become of the device of a volume, as things are now.
    fn verdict(&self, vnr: VolumeNr) -> Verdict {
        let (Some(waiting), Some(core)) = (self.front.takeover.waiting.get(&vnr), &self.core) else {
            return Verdict::Unknown(None);
        };
        if let Some(primary) = self.front.takeover.seen_primary {
            return Verdict::Fails(format!("node {primary} is Primary, or was in the meantime"));
        }
        let status = core.status();
        if waiting.orphan.get().is_none() {
            return Verdict::Unknown(None);
        }
        let Some(device) = status.devices.iter().find(|d| d.vnr == vnr) else {
            return Verdict::Unknown(None);
        };

        if let Some(tenure) = self.front.takeover.tenures.get(&vnr.0) {
            return match core.can_continue(vnr, tenure) {
                Some(true) => Verdict::GoesOn,
                Some(false) => Verdict::Fails("another node was Primary, or a replica has restarted".into()),
                None => Verdict::Unknown(None),
            };
        }

        if !has_joined(device) {
            return Verdict::Unknown(None);
        }
        if core.was_replaced(vnr) {
            return Verdict::Fails("another node has taken over the volume".into());
        }
        let is_own = |generation| waiting.left.is_some_and(|left| left.is_own(generation));
        let peers: Vec<Peer> = status
            .connections
            .iter()
            .map(|connection| {
                let of_volume = connection.peer_devices.iter().find(|p| p.vnr == vnr);
                let established = of_volume.is_some_and(|p| p.repl >= ReplState::Established);
                let went_on = of_volume.is_some_and(|p| is_target(p.repl) && !is_own(p.peer_uuid));
                let synchronous =
                    core.net_config(connection.peer).is_some_and(|net| net.protocol == WireProtocol::C);
                let takes_back = !synchronous && of_volume.is_some_and(|p| is_target(p.repl));
                Peer { id: connection.peer, established, went_on, takes_back }
            })
            .collect();
        let fenced = |id: &NodeId| core.net_config(*id).is_some_and(|net| net.fencing != Fencing::DontCare);
        // Fewer nodes than a majority may be Primary beside each other.
        let quorum = matches!(core.resource_config().quorum, QuorumOption::Majority | QuorumOption::All);
        let vouched = quorum || core.state().conns.keys().all(fenced);
        judge(waiting.left, device.current_uuid, &peers, vouched)
    }

    /// This node is Primary: the device to go on with, if there is one and it may.
    pub(crate) fn take_orphan(&mut self, vnr: VolumeNr) -> Option<Orphan> {
        let verdict = self.verdict(vnr);
        let orphan = self.front.takeover.waiting.remove(&vnr)?.orphan.get().cloned()?;
        let why = match verdict {
            Verdict::GoesOn => {
                if let Some(id) = self.front.takeover.guests.remove(&vnr.0) {
                    self.front.guests.expect(vnr, id, self.now());
                }
                self.front.takeover.has_succeeded = true;
                return Some(orphan);
            }
            Verdict::Fails(why) => why,
            Verdict::Unknown(_) => "this node was promoted before it could rule out another Primary".into(),
        };
        self.tell_orphan_fails(vnr, &why);
        None
    }

    /// Says why the users of a device have to do without it.
    pub(crate) fn tell_orphan_fails(&self, vnr: VolumeNr, why: &str) {
        tracing::error!(
            "{}/{vnr}: cannot take over the device of the previous engine: {why}. Its I/O will fail; \
             applications must reopen it.",
            self.name
        );
    }

    /// Gives a device up.
    fn orphan_fails(&mut self, vnr: VolumeNr, why: &str) {
        if let Some(waiting) = self.front.takeover.waiting.remove(&vnr) {
            if waiting.orphan.get().is_some() {
                self.tell_orphan_fails(vnr, why);
            }
            self.node_remove_dead(vnr);
        }
    }

    /// Gives all devices up that wait: the resource is being taken down.
    pub(crate) fn orphans_fail(&mut self, why: &str) {
        let waiting: Vec<VolumeNr> = self.front.takeover.waiting.keys().copied().collect();
        waiting.into_iter().for_each(|vnr| self.orphan_fails(vnr, why));
    }
}

/// The disk is attached, and what that means was agreed with the peers that are there.
fn has_joined(device: &DeviceStatus) -> bool {
    !matches!(device.disk, DiskState::Diskless | DiskState::Attaching | DiskState::Negotiating)
}

fn is_target(repl: ReplState) -> bool {
    use ReplState::{PausedSyncT, StartingSyncT, SyncTarget, WFBitMapT, WFSyncUUID};
    matches!(repl, StartingSyncT | WFBitMapT | WFSyncUUID | SyncTarget | PausedSyncT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_as_old_as_the_device_goes_on() {
        let id = |n| NodeId::new(n).unwrap();
        let left = AttachState {
            primary: true,
            same_disk: true,
            generation: 0x10,
            served: None,
            rivals: NodeMask::EMPTY.with(id(1)),
        };
        let peer = Peer { id: id(1), established: true, went_on: false, takes_back: false };
        let fails = |verdict| matches!(verdict, Verdict::Fails(_));
        // The lowest bit of a generation only says that it began on a Primary.
        assert_eq!(judge(Some(left), 0x11, &[peer], false), Verdict::GoesOn);
        assert_eq!(judge(None, 0x10, &[peer], true), Verdict::Unknown(None));
        assert!(fails(judge(Some(left), 0x20, &[peer], true)));
        let resyncing = AttachState { served: Some(0x20), ..left };
        assert_eq!(judge(Some(resyncing), 0x20, &[peer], true), Verdict::GoesOn);
        assert!(fails(judge(Some(resyncing), 0x30, &[peer], true)));
        assert!(fails(judge(Some(AttachState { primary: false, ..left }), 0x10, &[peer], true)));
        assert!(fails(judge(Some(AttachState { same_disk: false, ..left }), 0x10, &[peer], true)));
        assert!(fails(judge(Some(left), 0x10, &[Peer { went_on: true, ..peer }], true)));

        assert!(fails(judge(Some(left), 0x10, &[Peer { takes_back: true, ..peer }], true)));

        // A peer that was there when the engine died has to say that it did not go on, unless quorum or fencing do.
        let absent = Peer { established: false, ..peer };
        assert_eq!(judge(Some(left), 0x10, &[absent], false), Verdict::Unknown(Some(id(1))));
        assert_eq!(judge(Some(left), 0x10, &[absent], true), Verdict::GoesOn);
        let alone = AttachState { rivals: NodeMask::EMPTY, ..left };
        assert_eq!(judge(Some(alone), 0x10, &[absent], false), Verdict::GoesOn);
    }
}
