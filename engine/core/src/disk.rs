//! A backing device comes and goes: attach, its negotiation with the peers, I/O errors, detach
//! (`spec/state-machine.md` §4.3, §13.1).
//!
//! A disk is released only when nothing is in flight on it any more.

use crate::config::{DiskConfig, OnIoError};
use crate::connection::{AttachTalk, PeerDevice};
use crate::core::admin_error::{Answer, unknown_volume};
use crate::core::tags::{AfterHandler, Todo};
use crate::core::{AdminError, Core};
use crate::disk_event::DiskEvent;
use crate::inference::own_disk::worth_by_metadata;
use crate::inference::state::Crash;
use crate::io::{AdminId, Backing, Output};
use crate::ldev::{Ldev, Logging, Then, slots_for};
use crate::rule::Rule;
use crate::state::PdStates;
use crate::tables::refusal::{ConfigError, Refusal};
use crate::tables::uuid::{is_just_created, same};
use crate::tracking::was_without_bitmap;
use crate::twopc::state::Change;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_metadata::{DeviceFlags, PeerFlags, Seal, Superblock};
use palisade_wire::UuidFlags;
use palisade_wire::enums::{DiskState, ReplState};

/// Begins the log line that says how much of a disk has to be compared.
pub const UNVERIFIED: &str = "the metadata is damaged, or a crash interrupted a metadata write";

impl Core {
    pub(crate) fn attach(
        &mut self,
        id: AdminId,
        v: VolumeNr,
        b: Backing,
        disk: DiskConfig,
    ) -> Option<Answer> {
        match self.take_disk(v, b, disk) {
            Ok(true) => {
                self.queue_operation(Change::Negotiate(v), Some(id), false);
                None
            }
            Ok(false) => Some(Ok(())),
            Err(e) => {
                self.emit(Output::DropBacking(v));
                Some(Err(e))
            }
        }
    }

    /// Checks and takes the disk; true if connected peers have a say in its state.
    pub(crate) fn take_disk(
        &mut self,
        v: VolumeNr,
        mut b: Backing,
        disk: DiskConfig,
    ) -> Result<bool, AdminError> {
        self.may_take_disk(v, &b, &disk)?;
        self.restart_handshakes(v);
        let (flags, current) = (b.superblock.flags, b.superblock.current_uuid);
        let newer = b.newer.take();
        let l = self.prepare_disk(v, b, &disk)?;
        let lost_quorum = flags.contains(DeviceFlags::PRIMARY_LOST_QUORUM);
        let restore = flags.contains(DeviceFlags::HAVE_QUORUM | DeviceFlags::WAS_UP_TO_DATE)
            && l.sb.members == self.me.mask().0
            && self.st.connected_mask().is_empty();
        self.recall_peers(v, &l);
        if let Some(newer) = newer {
            self.recall_newer(v, newer, current);
        }
        let primary = self.is_primary();
        if let Some(d) = self.devs.get_mut(&v) {
            d.cfg = disk;
            let crashed = flags.contains(DeviceFlags::CRASHED_PRIMARY | DeviceFlags::CONSISTENT);
            // A replica that was not current any more had left before the crash, which took nothing from it.
            d.crash = match (crashed, flags.contains(DeviceFlags::PRIMARY_IND | DeviceFlags::WAS_UP_TO_DATE))
            {
                // The flag also stays on a disk that failed while this process ran. That was no crash.
                (true, _) if d.left_uuid == 0 || d.crash == Crash::Primary => Crash::Primary,
                (true, _) if d.exposed_uuid == 0 && !d.new_uuid_needed => Crash::Primary,
                (false, true) => Crash::Replica,
                _ => Crash::None,
            };
            d.primary_lost_quorum = lost_quorum;

            d.ldev = Some(l);
            d.client = false;
            if !primary {
                d.unproven.clear();
            }
        }
        self.vote_from_disk(v);
        // What this node has seen without a disk counts until the disk is current.
        let older =
            self.uuid_set(v).is_some_and(|s| self.devs.get(&v).is_some_and(|d| !s.knows(d.exposed_uuid)));
        if let Some(d) = self.devs.get_mut(&v).filter(|_| !primary && !older) {
            d.exposed_uuid = 0;
        }
        if lost_quorum {
            // Which peers missed writes is only known by the bits.
            for n in self.peers() {
                let bits = self.bits_towards(n, v);
                self.update_peer_device(n, v, |p| p.lost_writes = bits > 0);
            }
        }
        self.info(v, format!("attached to current UUID: {current:016X}"));
        self.force("attach", |s| s.disk_event(v, DiskEvent::Attaches));
        self.determine_size(v);
        self.write_bitmap(v);
        for n in self.peers() {
            self.clear_outdated_flag(n, v);
        }
        let has_a_say = |p: &PdStates| p.repl >= ReplState::Established && p.pdsk >= DiskState::Negotiating;
        let negotiates = self.st.peers_of(v).any(|(_, p)| has_a_say(p));
        if !negotiates {
            self.update_device(v, |d| d.had_quorum |= restore);
            self.disk_from_metadata(v);
            for n in self.st.connected_mask().iter() {
                self.send_volume_params(n, v);
            }
        }
        Ok(negotiates)
    }

    /// A peer that is connecting was told that there is no disk, and the two would connect without comparing their data.
    pub(crate) fn restart_handshakes(&mut self, v: VolumeNr) {
        for n in self.peers() {
            if !self.st.connected(n)
                && self.pds.get(&(n, v)).is_some_and(|p| p.link.handshake.negotiated.is_some())
            {
                self.connect_anew(n, "a disk was attached during the handshake");
            }
        }
    }

    /// Whether the disk fits this volume, this node and the data in use.
    fn may_take_disk(&self, v: VolumeNr, b: &Backing, disk: &DiskConfig) -> Result<(), AdminError> {
        let Some(d) = self.devs.get(&v) else { return Err(unknown_volume()) };
        let (usable, used) = (b.layout.usable_sectors, b.superblock.effective_size_sectors);
        let whole = b.superblock.flags.contains(DeviceFlags::CONSISTENT);
        let foreign = b.superblock.node_id >= 0 && b.superblock.node_id != i32::from(self.me.get());
        let too_small = disk.size_sectors > usable || (d.size > 0 && usable < d.size);
        // Nobody should be told to extend such a disk.
        let is_of_other_volume = self.is_foreign_disk(v, &b.superblock);
        let peer_data =
            self.st.peers_of(v).any(|(n, p)| self.st.connected(n) && p.pdsk == DiskState::UpToDate);
        let other_data =
            self.is_primary() && d.exposed_uuid != 0 && !same(d.exposed_uuid, b.superblock.current_uuid);
        let objections = [
            (d.ldev.is_some() || self.st.disk(v) != DiskState::Diskless, ConfigError::HasDisk),
            (!b.superblock.is_clean(), ConfigError::MetadataUnclean),
            (foreign, ConfigError::NoMetadata),
            (too_small && !is_of_other_volume, ConfigError::DiskTooSmall),
            (whole && used > usable, ConfigError::ImplicitShrink),
            (other_data && !peer_data && self.regime(v).compares_generations(), ConfigError::DataNotCurrent),
        ];
        match objections.into_iter().find(|(applies, _)| *applies) {
            None if is_of_other_volume => Err(AdminError::from(
                ConfigError::DataNotCurrent,
            )
            .because(
                "The disk belongs to another volume. To erase it and use it here, run 'drbdadm create-md'."
                    .to_owned(),
            )),
            None => Ok(()),
            Some((_, why @ ConfigError::DiskTooSmall)) => Err(AdminError::from(why).because(format!(
                "The disk has space for {} KiB of data beside its metadata, but the volume has {} KiB; extend the disk.",
                usable / 2,
                d.size.max(disk.size_sectors) / 2
            ))),
            Some((_, why)) => Err(why.into()),
        }
    }

    /// The disk with its bitmap: a slot for each peer, and all marks that are due.
    fn prepare_disk(&mut self, v: VolumeNr, mut b: Backing, disk: &DiskConfig) -> Result<Ldev, AdminError> {
        let (flags, used) = (b.superblock.flags, b.superblock.effective_size_sectors);
        let (fresh, equal) = (used == 0, is_as_others(&b.superblock));
        let unverified = mark_unverified(&mut b);
        if unverified > 0 {
            let kib = unverified * u64::from(b.bitmap.bytes_per_bit()) / 1024;
            self.warn(v, format!("{UNVERIFIED}: {kib} KiB will be compared with the other replicas"));
        }
        b.superblock.node_id = self.me.get().into();
        let size = if fresh { b.layout.usable_sectors } else { used };
        if b.bitmap.sectors() != size && b.bitmap.resize(size, !equal).is_err() {
            return Err(ConfigError::NoMetadata.into());
        }
        let slots = slots_for(disk, &b.layout);
        let mut l = Ldev::new(b, slots, if disk.al_updates { Logging::On } else { Logging::Off });
        l.unverified = unverified > 0;
        l.sb.al_nr_extents = slots.into();
        // Whichever node was Primary: a replica may have writes that no other disk has.
        let unlogged_crash = DeviceFlags::PRIMARY_IND | DeviceFlags::AL_DISABLED;
        if equal {
            l.sb.effective_size_sectors = size;
        } else if fresh || flags.contains(unlogged_crash) || was_without_bitmap(&l.sb) {
            for slot in 0..l.bitmap.slots() {
                l.bitmap.set_all(slot);
            }
        }
        if !disk.bitmap && self.needs_no_bitmap() {
            l.drop_bitmap();
            l.logging = Logging::Off;
        }
        l.sb.flags.set(DeviceFlags::AL_DISABLED, l.logging == Logging::Off);
        if !self.conns.values().filter(|c| c.diskful).all(|c| l.assign_slot(c.peer)) {
            return Err(ConfigError::InvalidRequest.into());
        }
        for n in NodeId::all().filter(|n| *n != self.me) {
            l.keep_demand(n);
        }
        // Writes on their way went to the peers alone. A peer that has stored one when it hears of this disk believes
        // that it is here as well.
        for r in self.writes.of(v).filter(|r| r.submitted) {
            l.mark_others(r.sectors(), NodeMask::EMPTY);
        }
        Ok(l)
    }

    /// What the metadata says of the peers.
    fn recall_peers(&mut self, v: VolumeNr, l: &Ldev) {
        for n in self.peers() {
            self.update_peer_device(n, v, |p| p.verify.restore_found(l.sealed_verify_marks(n)));
            let outdated = l.sb.peers[n.idx()].flags.contains(PeerFlags::OUTDATED);
            if outdated
                && !self.st.connected(n)
                && let Some(p) = self.st.pds.get_mut(&(n, v))
                && p.pdsk == DiskState::DUnknown
            {
                p.disk_event(DiskEvent::LeftBehind);
            }
            if let Some(c) = self.conns.get_mut(&n) {
                // The flag RECONNECT means that the disk was there when the peer was connected last.
                c.was_connected = self.st.connected(n);
            }
        }
    }

    pub(crate) fn disk_from_metadata(&mut self, v: VolumeNr) {
        let superseded = self.peers().into_iter().any(|n| self.st.connected(n) && self.superseded_by(n, v));
        let best = if superseded { DiskState::Outdated } else { DiskState::UpToDate };
        let worth = self.with_facts(|f| worth_by_metadata(&self.st, f, v)).min(best);
        self.force("attach", |s| s.disk_event(v, DiskEvent::Judged(worth)));
        self.determine_size(v);
    }

    /// The cluster agreed that this disk negotiates (`spec/wire-protocol.md` §4.12).
    /// Sizes and identifiers go first, the state (which the change itself sends) makes the peer compare.
    pub(crate) fn negotiate(&mut self, v: VolumeNr) {
        for n in self.st.connected_mask().iter() {
            self.send_sizes(n, v);
            self.send_uuids(n, v, UuidFlags::empty(), 0);
            // A peer without this volume has no say.
            let diskful =
                self.st.repl(n, v) >= ReplState::Established && self.st.pdsk(n, v) >= DiskState::Negotiating;
            let talk = if diskful { AttachTalk::Open } else { AttachTalk::Over };
            self.update_peer_device(n, v, |p| p.link.attach = talk);
        }
    }

    /// Everybody has answered an attach: the resyncs begin that this disk is the source of.
    pub(crate) fn attached_source(&mut self, v: VolumeNr) {
        let waits = |(n, p): (NodeId, &mut PeerDevice)| {
            (std::mem::take(&mut p.link.attach) == AttachTalk::Source).then_some(n)
        };
        let mut targets: Vec<NodeId> = self.towards_peers(v).filter_map(waits).collect();
        if self.st.disk(v) == DiskState::Inconsistent {
            // Another peer replaces the data of this disk. An engine hears that, and compares again.
            targets.retain(|n| !self.is_engine(*n));
        }
        self.force("attached", |s| {
            for n in targets {
                s.set_repl(n, v, ReplState::WFBitMapS);
            }
        });
    }

    pub(crate) fn detach(&mut self, id: AdminId, v: VolumeNr, force: bool) -> Option<Answer> {
        if !self.devs.contains_key(&v) {
            return Some(Err(unknown_volume()));
        }
        match self.st.disk(v) {
            DiskState::Diskless => Some(Ok(())),
            _ if force => {
                self.force("detach", |s| s.disk_event(v, DiskEvent::Fails));
                self.todo(Todo::DiskGone(v));
                Some(Ok(()))
            }
            _ => {
                self.queue_operation(Change::Detach(v), Some(id), false);
                None
            }
        }
    }

    /// Detaching or Failed becomes Diskless when nothing is in flight any more.
    pub(crate) fn disk_gone(&mut self, v: VolumeNr) {
        let detaching = self.st.disk(v) == DiskState::Detaching;
        let idle = self.devs.get(&v).is_some_and(|d| d.disk_ios == 0);
        // local-io-error ends first.
        let handled = !self.handlers.values().any(|then| *then == AfterHandler::LocalIoError(v));
        if !idle || !handled || !detaching && self.st.disk(v) != DiskState::Failed {
            return;
        }
        if detaching && self.follows(Rule::UnconfirmedMarkedAtRelease) {
            self.mark_unconfirmed(v);
        }
        let Some(d) = self.devs.get_mut(&v) else { return };
        if detaching
            && let Some(l) = &mut d.ldev
            && l.leaves_changes()
        {
            return self.meta_next(v);
        }
        let current = d.current_uuid();
        let unanswered: Vec<AdminId> = d
            .ldev
            .take()
            .into_iter()
            .flat_map(|l| l.waiting().collect::<Vec<_>>())
            .filter_map(|then| if let Then::DeclaredEqual(id) = then { Some(id) } else { None })
            .collect();
        d.left_uuid = current;
        if d.exposed_uuid == 0 {
            // The data of a peer is in use if that went on from this disk.
            let seen = self.rules.follows(Rule::FailedTargetHasSeenSource);
            let newer = d.newer.as_ref().filter(|n| seen && same(n.own, current));
            d.exposed_uuid = newer.and_then(|n| n.generations.first().copied()).unwrap_or(current);
        }
        d.locks.clear();
        let prepared: Vec<u64> = d.ready.drain(..).chain(d.al_wait_app.drain(..).map(|x| x.1)).collect();
        d.al_wait_peer.clear();
        d.stopped_writes.clear();
        self.writes.disk_released(v, !self.rules.follows(Rule::CopyMustStillBeThere));
        self.conns.iter_mut().for_each(|(_, c)| c.received.disk_released(v));
        let refused = self.peer_writes.disk_released(v);
        for id in unanswered {
            self.answer(Some(id), Err(Refusal::NoLocalDisk.into()));
        }
        self.scrub_loses_disk(v);
        self.wait_again(v, prepared);
        self.todo(Todo::Kick(v));
        for id in refused {
            self.peer_write_done(v, id, Err(crate::io::IoError));
        }
        self.emit(Output::DropBacking(v));
        // A resize that waited for this disk goes on without it.
        self.space_known(v);
        self.force("detach", |s| s.disk_event(v, DiskEvent::Released));
        self.down_step();
    }

    /// The local disk failed (`spec/state-machine.md` §13.1).
    pub(crate) fn disk_error(&mut self, v: VolumeNr, metadata: bool) {
        let Some(policy) = self.devs.get(&v).map(|d| d.cfg.on_io_error) else { return };
        if matches!(self.st.disk(v), DiskState::Diskless | DiskState::Detaching | DiskState::Failed) {
            return;
        }
        if !metadata && policy == OnIoError::PassOn {
            self.error(v, "IO error on the backing device, not detaching (on-io-error pass_on)");
            self.update_disk(v, |l| l.passed_on_error = true);
            return self.force("io-error", |s| s.disk_event(v, DiskEvent::LosesBlocks));
        }
        self.error(v, "IO error on the backing device, detaching");
        self.disk_fails(v, "io-error");
    }

    pub(crate) fn disk_fails(&mut self, v: VolumeNr, reason: &'static str) {
        if self.devs.get(&v).is_some_and(|d| d.cfg.on_io_error == OnIoError::CallLocalIoError) {
            self.call_handler("local-io-error", Some(v), None, AfterHandler::LocalIoError(v));
        }
        self.force(reason, |s| s.disk_event(v, DiskEvent::Fails));
    }
}

/// Marks the blocks whose bits the seal does not vouch for, and returns how many they are.
fn mark_unverified(b: &mut Backing) -> u64 {
    b.superblock.seal = b.superblock.vote.map(|_| Seal::verified(&b.superblock, &b.bitmap));
    b.superblock.seal.map_or(0, |seal| seal.mark_open(&mut b.bitmap))
}

/// The tools gave the disk its generation, and nobody has attached it yet: it is as all others of that generation, and
/// nothing is marked (`spec/metadata.md` §8.14).
#[must_use]
pub fn is_as_others(sb: &Superblock) -> bool {
    let day_0 = || sb.peers.iter().all(|p| p.bitmap_uuid == 0) && sb.history.iter().all(|u| *u == 0);
    sb.effective_size_sectors == 0
        && sb.node_id < 0
        && !is_just_created(sb.current_uuid)
        && (sb.flags.contains(DeviceFlags::WAS_UP_TO_DATE) || day_0())
}
