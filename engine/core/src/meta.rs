//! Has the metadata of attached disks written, and does what waits for them. [`Ldev`] knows what has to be written, and
//! in which order.

use crate::core::Core;
use crate::core::tags::{IoTag, Todo};
use crate::inference::state::Voters;
use crate::io::Output;
use crate::ldev::jobs::{Progress, Writes};
use crate::ldev::relayout::Due;
use crate::ldev::{Ldev, Logging, Then};
use crate::types::{NodeId, VolumeNr};
use palisade_metadata::DeviceFlags;

impl Core {
    pub(crate) fn ldev(&mut self, v: VolumeNr) -> Option<&mut Ldev> {
        self.devs.get_mut(&v)?.ldev.as_mut()
    }

    /// The same to look at.
    pub(crate) fn attached(&self, v: VolumeNr) -> Option<&Ldev> {
        self.devs.get(&v)?.ldev.as_ref()
    }

    /// Bits of a volume out of sync towards a node; none without a disk, or without a slot for it.
    pub(crate) fn bits_towards(&self, n: NodeId, v: VolumeNr) -> u64 {
        self.attached(v).map_or(0, |l| l.bits_towards(n))
    }

    /// The superblock in memory may differ from the one on disk.
    pub(crate) fn superblock_changed(&mut self, v: VolumeNr) {
        if self.ldev(v).is_some_and(Ldev::superblock_changed) {
            self.meta_next(v);
        }
    }

    /// No further write reaches the data area before the superblock as it is now is on disk.
    pub(crate) fn gate_writes_on_superblock(&mut self, v: VolumeNr) {
        self.update_disk(v, Ldev::gate_writes);
    }

    /// Whether writes may reach the data area.
    pub(crate) fn gate_open(&self, v: VolumeNr) -> bool {
        self.attached(v).is_none_or(Ldev::gate_is_open) && (self.voters == Voters::Know || !self.is_primary())
    }

    /// Runs `then` when the superblock as it is now is on disk.
    pub(crate) fn when_durable(&mut self, v: VolumeNr, then: Then) {
        self.update_disk(v, |l| l.when_stored(then));
        self.run_then(v);
    }

    /// Writes all changed bitmap blocks soon.
    pub(crate) fn write_bitmap(&mut self, v: VolumeNr) {
        if self.ldev(v).is_some_and(Ldev::bitmap_changed) {
            self.meta_next(v);
        }
    }

    /// The metadata are to go to another place, or cover another size. [`Self::space_known`] follows the former.
    pub(crate) fn relay(&mut self, v: VolumeNr, due: Due) {
        self.update_disk(v, |l| l.relay(due));
        self.meta_next(v);
    }

    /// Starts the next metadata job if none is running.
    pub(crate) fn meta_next(&mut self, v: VolumeNr) {
        if let Some(progress) = self.ldev(v).and_then(Ldev::next_job) {
            self.meta_goes_on(v, progress);
        }
    }

    /// A write of the metadata ended.
    pub(crate) fn meta_done(&mut self, v: VolumeNr, ok: bool) {
        if let Some(progress) = self.ldev(v).and_then(|l| l.write_ended(ok)) {
            self.meta_goes_on(v, progress);
        }
    }

    fn meta_goes_on(&mut self, v: VolumeNr, progress: Progress) {
        match progress {
            Progress::Writes(writes) => return self.meta_writes(v, writes),
            Progress::Failed => {
                self.error(v, "meta data write failed");
                return self.disk_error(v, true);
            }
            Progress::Superblock => self.superblock_is_durable(v),
            Progress::Extents(seq) => self.extents_hot(v, seq),
            Progress::Bitmap => self.bitmap_durable(v),
            Progress::Relayout(relaid) => {
                if let Some(end) = relaid.found {
                    self.emit(Output::MetadataMoved { vnr: v, end });
                }
                if !relaid.writes.blocks.is_empty() {
                    return self.meta_writes(v, relaid.writes);
                }
                if relaid.moves {
                    self.info(v, "Writing the whole bitmap, md moved");
                }
                self.superblock_is_durable(v);
                if relaid.awaited {
                    self.space_known(v);
                }
            }
        }
        self.meta_next(v);
    }

    fn meta_writes(&mut self, v: VolumeNr, writes: Writes) {
        self.update_device(v, |d| {
            d.bm_writes += writes.bitmap.len() as u64;
            d.al_writes += writes.of_log;
        });
        for (pos, data) in writes.blocks {
            let id = self.io(v, IoTag::Meta);
            self.emit(Output::MetaWrite { id, vnr: v, pos, data });
        }
    }

    /// What waited for the superblock goes on.
    pub(crate) fn superblock_is_durable(&mut self, v: VolumeNr) {
        self.run_then(v);
        self.roster_due(v);
        self.todo(Todo::Kick(v));
        self.todo(Todo::KickPeers(v));
    }

    fn bitmap_durable(&mut self, v: VolumeNr) {
        self.ask_recorded(v);
        self.roster_due(v);
        if matches!(self.attached(v), Some(Ldev { logging: Logging::Marks(_), .. })) {
            self.track_on(v);
        }
        if self.ldev(v).is_some_and(Ldev::end_full_sync) {
            self.superblock_changed(v);
        }
        let Some(l) = self.attached(v).filter(|l| l.bitmap_changes.are_stored()) else { return };
        if l.sb.flags.contains(DeviceFlags::PRIMARY_IND) {
            self.write_flags(v);
        }
    }

    fn run_then(&mut self, v: VolumeNr) {
        for then in self.ldev(v).map_or_default(Ldev::due) {
            match then {
                Then::AnnounceGeneration { weak } => self.generation_is_durable(v, weak),
                Then::AnnounceForced { weak } => self.announce_forced(v, weak),
                Then::DeclaredEqual(id) => self.declared_equal(v, id),
                Then::Disconnect => self.phase_one(),
                Then::SyncUuid { peer, uuid } => self.send_sync_uuid(peer, v, uuid),
                Then::EndLog => self.end_log(v),
                Then::Admit(_) => {}
            }
        }
    }

    /// Writes whose extents became hot.
    fn extents_hot(&mut self, v: VolumeNr, seq: u64) {
        let Some(d) = self.devs.get_mut(&v) else { return };
        d.ready.extend(d.al_wait_app.extract_if(.., |(s, _)| *s <= seq).map(|x| x.1));
        for (_, id) in d.al_wait_peer.extract_if(.., |(s, _)| *s <= seq) {
            self.peer_writes.is_hot(id);
        }
        self.rewrites_are_logged(v, seq);
        self.hurry_serial(v);
        self.todo(Todo::Kick(v));
        self.todo(Todo::KickPeers(v));
    }
}
