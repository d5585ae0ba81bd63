//! What an attached disk keeps track of, while options change it: how many extents the activity log has (`al-extents`),
//! whether it is written (`al-updates`), and whether there is a bitmap (`bitmap`).
//!
//! The superblock says that there is no log as long as a write may be on its way that the log does not name. After a crash
//! everything is resynced then.

use crate::core::{AdminError, Core};
use crate::ldev::{Ldev, Logging, Then, slots_for};
use crate::tables::refusal::ConfigError;
use crate::types::VolumeNr;
use palisade_metadata::{Bitmap, DeviceFlags, PeerFlags, PeerSlot, Superblock, Version};

impl Ldev {
    /// Gives up the bitmap. Nobody knows then what a peer lacks that comes later: it gets everything.
    pub(crate) fn drop_bitmap(&mut self) {
        self.bitmap = Bitmap::none(self.bitmap.sectors(), self.bitmap.bytes_per_bit());
        for p in &mut self.sb.peers {
            p.bitmap_index = PeerSlot::default().bitmap_index;
            p.flags.set(PeerFlags::HAVE_BITMAP, false);
            p.flags.set(PeerFlags::FULL_SYNC, true);
        }
    }
}

/// The disk may have been written without a bitmap: that demands a full sync of everybody.
pub(crate) fn was_without_bitmap(sb: &Superblock) -> bool {
    let known = if sb.version == Version::V08 { 1 } else { sb.peers.len() };
    sb.peers.iter().take(known).all(|p| p.flags.contains(PeerFlags::FULL_SYNC))
}

impl Core {
    /// No node has a disk that this one would have to keep track of.
    pub(crate) fn needs_no_bitmap(&self) -> bool {
        !self.conns.values().any(|c| c.diskful)
    }

    /// A disk without a bitmap gets one, for a peer that comes.
    pub(crate) fn begin_bitmap(&mut self, v: VolumeNr) -> Result<(), AdminError> {
        let Some(l) = self.ldev(v).filter(|l| l.bitmap.slots() == 0) else { return Ok(()) };
        let geometry = l.layout.geometry;
        let mut bitmap = Bitmap::new(geometry.max_peers, l.bitmap.sectors(), geometry.bytes_per_bit)
            .map_err(|e| AdminError::from(ConfigError::InvalidRequest).because(e.to_string()))?;
        for slot in 0..bitmap.slots() {
            bitmap.set_all(slot);
        }
        bitmap.mark_all_dirty();
        l.bitmap = bitmap;
        self.write_bitmap(v);
        self.track_as_configured(v);
        Ok(())
    }

    /// The log becomes what the options say.
    pub(crate) fn track_as_configured(&mut self, v: VolumeNr) {
        let Some(d) = self.devs.get_mut(&v) else { return };
        let Some(l) = &mut d.ldev else { return };
        l.al.resize(slots_for(&d.cfg, &l.layout));
        let wanted = d.cfg.al_updates && l.bitmap.slots() > 0;
        match (wanted, &l.logging) {
            (true, Logging::Off) => {
                let unlogged = self.unlogged_writes(v);
                self.update_disk(v, |l| l.logging = Logging::Begins(unlogged));
            }
            (true, Logging::On) => l.sb.flags.remove(DeviceFlags::AL_DISABLED),
            (true, Logging::Begins(_) | Logging::Marks(_)) | (false, Logging::Off) => {}
            // The superblock has not said yet that there is one.
            (false, Logging::Begins(_) | Logging::Marks(_)) => l.logging = Logging::Off,
            (false, Logging::On) => {
                l.sb.flags.insert(DeviceFlags::AL_DISABLED);
                self.superblock_changed(v);
                self.when_durable(v, Then::EndLog);
            }
        }
        self.track_on(v);
    }

    /// The superblock says that there is no log.
    pub(crate) fn end_log(&mut self, v: VolumeNr) {
        self.update_disk(v, |l| {
            // Unless it is wanted again.
            if l.sb.flags.contains(DeviceFlags::AL_DISABLED) {
                l.logging = Logging::Off;
            }
        });
    }

    /// Goes on with what waits for writes to end.
    pub(crate) fn track_on(&mut self, v: VolumeNr) {
        if let Some(Logging::Begins(writes)) = self.attached(v).map(|l| &l.logging) {
            let left: Vec<u64> = writes.iter().copied().filter(|id| self.is_on_its_way(*id)).collect();
            let ended = left.is_empty();
            self.update_disk(v, |l| l.logging = Logging::Begins(left));
            if ended {
                self.write_bitmap(v);
                self.update_disk(v, |l| l.logging = Logging::Marks(l.bitmap_changes.made));
            }
        }
        self.update_disk(v, |l| {
            if matches!(l.logging, Logging::Marks(change) if change <= l.bitmap_changes.stored) {
                l.sb.flags.remove(DeviceFlags::AL_DISABLED);
                l.logging = Logging::On;
            }
        });
        let Some(l) = self.ldev(v) else { return };
        let extents = u32::try_from(l.al.slots()).unwrap_or(u32::MAX);
        // A mutable borrow would cost each write a comparison of superblocks.
        if l.sb.al_nr_extents != extents {
            l.sb.al_nr_extents = extents;
        }
        let leaves = l.al.is_changing();
        self.superblock_changed(v);
        if leaves {
            self.meta_next(v);
        }
    }

    /// Writes whose extents the log does not name.
    fn unlogged_writes(&self, v: VolumeNr) -> Vec<u64> {
        let own = self.writes.iter().filter(|(_, r)| r.vnr == v && !r.al_held).map(|(id, _)| id);
        let replicated = self.peer_writes.of(v).filter(|(_, r)| r.al_asked && !r.al_held);
        let written = self.conns.values().flat_map(|c| c.received.unacked());
        let written = written.filter(|u| u.vnr == v && !u.al && self.peer_writes.get(u.id).is_none());
        own.chain(replicated.map(|(id, _)| id))
            .chain(written.map(|u| u.id))
            .chain(self.unlogged_rewrites(v))
            .collect()
    }

    fn is_on_its_way(&self, write: u64) -> bool {
        self.writes.get(write).is_some()
            || self.peer_writes.get(write).is_some()
            || self.is_rewriting(write)
            || self.conns.values().any(|c| c.received.has_unacked(write))
    }
}
