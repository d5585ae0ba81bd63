//! The backing devices of one volume on one machine, and what the tools do to them.

use crate::disk::{DataDisk, MetaDisk, SECTOR};
use crate::node::NodeConfig;
use crate::plan::Damage;
use anyhow::{Result, bail};
use palisade_core::config::DiskConfig;
use palisade_core::io::{Backing, Command, Measured};
use palisade_core::tables::uuid::{is_just_created, same};
use palisade_core::types::VolumeNr;
use palisade_core::{Ledger, Roster};
use palisade_metadata::image::{self, BlockIo, Extent, Fill};
use palisade_metadata::newer::Newer;
use palisade_metadata::{
    BLOCK_SIZE, DeviceFlags, Geometry, Kind, Layout, PeerFlags, Superblock, Version, al,
};
use std::collections::BTreeSet;

/// Bytes of a metadata device: superblock, 32 KiB of activity log, the bitmap.
const META_BYTES: usize = 192 << 10;

/// Which operations fail.
#[derive(Clone, Copy, Debug, Default)]
pub struct Failing {
    /// Reads and writes of data.
    pub data: bool,
    /// Flushes.
    pub flushes: bool,
    /// Writes of metadata.
    pub metadata: bool,
    /// Writes of the state file.
    pub file: bool,
}

/// The data and metadata devices of a volume.
#[derive(Clone, Debug)]
pub struct Drive {
    /// Data device.
    pub data: DataDisk,
    /// Metadata device; `None` on a diskless node.
    pub meta: Option<MetaDisk>,
    /// The metadata is at the end of the data device.
    pub(crate) internal: bool,
    /// The core holds the devices.
    pub attached: bool,
    /// Extents named by the activity log on disk; recomputed after it was written.
    pub hot: Option<BTreeSet<u32>>,
    /// Layout of the attached metadata.
    pub layout: Option<Layout>,
    /// What fails from now on.
    pub failing: Failing,
    /// A flush has failed: the cache is lost when the core releases the device.
    pub flush_failed: bool,
    /// Size announced to front ends, bytes.
    pub size: u64,
    /// Bytes of the device when its internal metadata was last seen, as tools and engine note it.
    pub noted: u64,
    /// What the engine had noted about newer data.
    pub newer: Option<Newer>,
    /// The state file.
    pub vote: Option<Ledger>,
    /// Its last write has failed, and a running core will retry it.
    pub vote_failed: bool,
    /// A copy of the devices and the state file, to be restored later.
    pub copy: Option<Box<Drive>>,
    /// The last whole image of a learner, with its ID. The engine saves blocks one by one; this is a plain copy.
    pub image: Option<(u64, Vec<u64>)>,
    /// It was restored, and a record below this serial is from the copy.
    pub restored_below: u32,
    /// A fault was injected that may have destroyed its record.
    pub was_tampered_with: bool,
    /// The last request that was issued before it lost power.
    pub lost_power_at: u64,
}

impl Drive {
    /// Empty devices.
    #[must_use]
    pub fn new(config: &NodeConfig) -> Self {
        let bytes = if config.internal { config.sectors as usize * 512 } else { META_BYTES };
        Self {
            data: DataDisk::new(config.sectors),
            meta: (config.sectors > 0).then(|| MetaDisk::new(bytes)),
            internal: config.internal,
            attached: false,
            image: None,
            hot: None,
            layout: None,
            failing: Failing::default(),
            vote_failed: false,
            flush_failed: false,
            size: 0,
            noted: bytes as u64,
            newer: None,
            vote: None,
            copy: None,
            restored_below: 0,
            was_tampered_with: false,
            lost_power_at: 0,
        }
    }

    /// Rolls the devices and the state file of a node that is down back to a copy.
    pub fn restore(&mut self, copy: Self) {
        *self = Self { attached: false, hot: None, failing: self.failing, ..copy };
    }

    /// Whether a sector has this content.
    #[must_use]
    pub fn has(&self, sector: u64, stamp: u64) -> bool {
        self.data.current.get(sector as usize) == Some(&stamp)
    }

    /// The same if it has not lost power since that write: what outlasts a power cut without a flush is chance.
    #[must_use]
    pub fn has_kept(&self, sector: u64, stamp: u64) -> bool {
        self.has(sector, stamp) && stamp >= crate::history::stamp(self.lost_power_at + 1, 0)
    }

    /// Where the metadata is, and the sectors of the data device if that is another one.
    fn kind(&self) -> (Kind, Option<u64>) {
        if self.internal { (Kind::Internal, None) } else { (Kind::FlexExternal, Some(self.data.sectors())) }
    }

    /// The backing device becomes larger.
    pub fn grow(&mut self, sectors: u64) {
        let Some(meta) = &self.meta else { return };
        self.data.grow(sectors);
        if self.internal {
            meta.grow(sectors * 512);
        }
    }

    /// How large its devices are.
    #[must_use]
    pub fn measure(&self) -> Option<Measured> {
        let size = self.meta.as_ref().and_then(|m| m.size().ok())?;
        Some(Measured { meta_bytes: size, data_sectors: self.kind().1 })
    }

    /// Creates metadata as the tool does.
    ///
    /// # Errors
    /// The metadata code's own.
    pub fn create_md(&self, max_peers: u32) -> Result<()> {
        let Some(meta) = &self.meta else { return Ok(()) };
        let (kind, sectors) = self.kind();
        let bytes = meta.size()?;
        let layout = Layout::compute(kind, bytes, sectors, Geometry::new(max_peers))?;
        let sb = Superblock::fresh(Version::V09, &layout);
        Ok(image::create_md(meta, &layout, &sb)?)
    }

    /// Changes the superblock directly, as `drbdmeta set-gi` does.
    ///
    /// # Errors
    /// The metadata code's own.
    pub fn edit_superblock(&self, f: impl FnOnce(&mut Superblock)) -> Result<()> {
        let Some(meta) = &self.meta else { bail!("there is no metadata on a diskless node") };
        let (kind, sectors) = self.kind();
        let (mut sb, layout, _) = image::read_superblock(meta, kind, sectors)?;
        f(&mut sb);
        Ok(image::write_superblock(meta, &layout, &sb)?)
    }

    /// Reads the metadata as a real attach does: activity log applied, then everything read again.
    ///
    /// # Errors
    /// The metadata code's own.
    pub fn attach(&mut self, vnr: VolumeNr, disk: DiskConfig) -> Result<Command> {
        let Some(meta) = &self.meta else { bail!("the node is diskless") };
        let (kind, sectors) = self.kind();
        if self.internal {
            if image::read_superblock(meta, kind, None).is_err() {
                image::move_internal(meta, self.noted, Fill::Zeros)?;
            }
            self.noted = self.data.sectors() * 512;
        }
        image::apply_al(meta, kind, sectors)?;
        let md = image::read_metadata(meta, kind, sectors, Extent::Exact)?;
        self.attached = true;
        self.hot = None;
        self.layout = Some(md.layout);
        Ok(Command::Attach {
            vnr,
            backing: Box::new(Backing {
                superblock: md.superblock,
                bitmap: md.bitmap,
                layout: md.layout,
                logical_block_size: 512,
                physical_block_size: 4096,
                discard_granularity: 4096,
                discard_zeroes: true,
                newer: self.newer.clone(),
            }),
            disk,
        })
    }

    fn superblock(&self) -> Option<(Superblock, Layout)> {
        let (kind, sectors) = self.kind();
        let meta = self.meta.as_ref()?;
        // Internal metadata stays where it was until the engine notices that the device has grown.
        let moved =
            || image::read_moved(meta, self.noted, Extent::Exact).ok().map(|md| (md.superblock, md.layout));
        image::read_superblock(meta, kind, sectors).ok().map(|(sb, layout, _)| (sb, layout)).or_else(moved)
    }

    /// The ledger in the superblock; without a disk, that in the state file.
    #[must_use]
    pub fn ledger(&self) -> Option<Ledger> {
        if self.meta.is_some() { self.superblock()?.0.vote } else { self.vote }
    }

    /// Whether [`Self::ledger`] has a vote, and is not that of a restored copy.
    #[must_use]
    pub fn has_record(&self) -> bool {
        self.can_vote_with(self.ledger())
    }

    /// The same for the state file, which has the record while the disk is detached.
    #[must_use]
    pub fn has_record_in_file(&self) -> bool {
        self.can_vote_with(self.vote)
    }

    fn can_vote_with(&self, ledger: Option<Ledger>) -> bool {
        ledger.is_some_and(|ledger| ledger.voter().0.is_some() && ledger.serial >= self.restored_below)
    }

    /// It has a record, and its disk is not a new one.
    #[must_use]
    pub fn can_hold(&self) -> bool {
        self.has_record() && self.superblock().is_some_and(|(sb, _)| !is_just_created(sb.current_uuid))
    }

    /// Whether recovery may count on its record. Only an injected fault excuses the lack of one.
    #[must_use]
    pub fn must_vote(&self) -> bool {
        !self.was_tampered_with || self.has_record()
    }

    /// The same for the data of a holder.
    #[must_use]
    pub fn must_hold(&self) -> bool {
        !self.was_tampered_with || self.can_hold()
    }

    /// Whether its data is whole, and of a later generation than that of the `other` disk.
    #[must_use]
    pub fn descends_from(&self, other: &Self) -> bool {
        self.superblock().zip(other.superblock()).is_some_and(|((own, _), (theirs, _))| {
            let mut former = own.peers.iter().map(|peer| peer.bitmap_uuid).chain(own.history);
            own.flags.contains(DeviceFlags::CONSISTENT)
                && !same(own.current_uuid, theirs.current_uuid)
                && former.any(|uuid| same(uuid, theirs.current_uuid))
        })
    }

    /// The newer roster of the superblock and the state file.
    #[must_use]
    pub fn recorded_roster(&self) -> Option<Roster> {
        [self.ledger(), self.vote].into_iter().filter_map(|l| l?.voter().roster()).reduce(Roster::newer)
    }

    /// Damages the metadata where that matters most.
    pub fn damage(&self, what: Damage) {
        let Some((meta, (sb, layout))) = self.meta.as_ref().zip(self.superblock()) else { return };
        match what {
            Damage::Bitmap => {
                meta.write(layout.bitmap_pos(), &[0; BLOCK_SIZE]);
            }
            Damage::Log => {
                let newest = image::read_log(meta, &sb, &layout).ok().and_then(|log| log.newest_number);
                meta.write(layout.al_transaction_pos(newest.unwrap_or(0)), &[0; 8]);
            }
            Damage::Superblock => {
                let flags = (sb.flags | DeviceFlags::CONSISTENT) - DeviceFlags::PRIMARY_IND;
                meta.write(layout.md_offset, &Superblock { flags, ..sb }.encode()[..SECTOR]);
            }
        }
    }

    /// Forgets [`Self::hot`] if a write of these bytes can change it.
    pub(crate) fn metadata_written(&mut self, pos: u64, len: u64) {
        let misses_log = |l: Layout| pos + len <= l.al_pos() || l.al_pos() + l.al_blocks() * 4096 <= pos;
        if self.internal || !self.layout.is_some_and(misses_log) {
            self.hot = None;
        }
    }

    /// Extents the activity log on disk names now.
    pub fn hot_extents(&mut self) -> &BTreeSet<u32> {
        if self.hot.is_none() {
            let hot = match (&self.meta, &self.layout) {
                (Some(meta), Some(_)) if self.internal => hot_internal(meta, self.noted),
                (Some(meta), Some(layout)) => {
                    let len = layout.al_blocks() as usize * 4096;
                    let g = layout.geometry;
                    al::replay(g.al_stripes, g.al_stripe_size_4k, &meta.read(layout.al_pos(), len))
                        .hot_extents
                }
                _ => BTreeSet::new(),
            };
            self.hot = Some(hot);
        }
        self.hot.get_or_insert_with(BTreeSet::new)
    }

    /// Whether the bitmap on disk marks a sector for a peer, or does not reach it yet.
    #[must_use]
    pub fn is_marked(&self, sector: u64) -> bool {
        let (kind, sectors) = self.kind();
        let read = |meta| {
            image::read_metadata(meta, kind, sectors, Extent::Exact)
                .or_else(|_| image::read_moved(meta, self.noted, Extent::Exact))
        };
        self.meta.as_ref().and_then(|meta| read(meta).ok()).is_some_and(|md| {
            let mut slots = md.superblock.peers.iter().filter_map(palisade_metadata::PeerSlot::slot);
            sector >= md.superblock.effective_size_sectors
                || slots.any(|slot| md.bitmap.count(slot, md.bitmap.bits_touching(sector..sector + 1)) > 0)
        })
    }

    /// The superblock on disk says that there is no activity log: everything is resynced after a crash.
    #[must_use]
    pub fn keeps_no_log(&self) -> bool {
        self.superblock().is_some_and(|(sb, _)| sb.flags.contains(DeviceFlags::AL_DISABLED))
    }
}

/// The same where a crash would find the metadata: at the end of the device, else where it ended before.
fn hot_internal(meta: &MetaDisk, noted: u64) -> BTreeSet<u32> {
    let read = |bytes: Option<u64>| match bytes {
        None => image::read_metadata(meta, Kind::Internal, None, Extent::Exact).ok(),
        Some(bytes) => image::read_moved(meta, bytes, Extent::Exact).ok(),
    };
    let Some(md) = read(None).or_else(|| read(Some(noted))) else { return BTreeSet::new() };
    let all = md.superblock.peers.iter().any(|p| p.flags.contains(PeerFlags::FULL_SYNC));
    if all { (0..=u32::from(u16::MAX)).collect() } else { md.replay.hot_extents }
}
