//! The backing devices of one volume on one machine, and what the tools do to them.

use crate::disk::{DataDisk, MetaDisk};
use crate::node::NodeConfig;
use palisade_core::config::DiskConfig;
use palisade_core::io::{Backing, Command, Measured};
use palisade_core::types::VolumeNr;
use palisade_metadata::image::{self, BlockIo, Extent, Fill};
use palisade_metadata::newer::Newer;
use palisade_metadata::{DeviceFlags, Geometry, Kind, Layout, PeerFlags, Superblock, Version, al};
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
}

/// The data and metadata devices of a volume.
#[derive(Clone, Debug)]
pub struct Drive {
    /// Data device.
    pub data: DataDisk,
    /// Metadata device; `None` on a diskless node.
    pub meta: Option<MetaDisk>,
    /// The metadata is at the end of the data device.
    internal: bool,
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
    /// The state file of a node without a disk.
    pub vote: Option<palisade_core::Voter>,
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
            hot: None,
            layout: None,
            failing: Failing::default(),
            flush_failed: false,
            size: 0,
            noted: bytes as u64,
            newer: None,
            vote: None,
        }
    }

    /// Whether a sector has this content.
    #[must_use]
    pub fn has(&self, sector: u64, stamp: u64) -> bool {
        self.data.current.get(sector as usize) == Some(&stamp)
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
    pub fn create_md(&self, max_peers: u32) -> Result<(), String> {
        let Some(meta) = &self.meta else { return Ok(()) };
        let (kind, sectors) = self.kind();
        let bytes = meta.size().map_err(|e| e.to_string())?;
        let layout =
            Layout::compute(kind, bytes, sectors, Geometry::new(max_peers)).map_err(|e| e.to_string())?;
        let sb = Superblock::fresh(Version::V09, &layout);
        image::create_md(meta, &layout, &sb).map_err(|e| e.to_string())
    }

    /// Changes the superblock directly, as `drbdmeta set-gi` does.
    ///
    /// # Errors
    /// The metadata code's own.
    pub fn edit_superblock(&self, f: impl FnOnce(&mut Superblock)) -> Result<(), String> {
        let Some(meta) = &self.meta else { return Err("there is no metadata on a diskless node".into()) };
        let (kind, sectors) = self.kind();
        let (mut sb, layout, _) = image::read_superblock(meta, kind, sectors).map_err(|e| e.to_string())?;
        f(&mut sb);
        image::write_superblock(meta, &layout, &sb).map_err(|e| e.to_string())
    }

    /// Reads the metadata as a real attach does: activity log applied, then everything read again.
    ///
    /// # Errors
    /// The metadata code's own.
    pub fn attach(&mut self, vnr: VolumeNr, disk: DiskConfig) -> Result<Command, String> {
        let Some(meta) = &self.meta else { return Err("the node is diskless".into()) };
        let (kind, sectors) = self.kind();
        if self.internal {
            if image::read_superblock(meta, kind, None).is_err() {
                image::move_internal(meta, self.noted, Fill::Zeros).map_err(|e| e.to_string())?;
            }
            self.noted = self.data.sectors() * 512;
        }
        image::apply_al(meta, kind, sectors).map_err(|e| e.to_string())?;
        let md = image::read_metadata(meta, kind, sectors, Extent::Exact).map_err(|e| e.to_string())?;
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

    /// The roster in the superblock, or in the state file.
    #[must_use]
    pub fn recorded_roster(&self) -> Option<palisade_core::Roster> {
        let Some(meta) = &self.meta else { return self.vote?.roster() };
        let (kind, sectors) = self.kind();
        image::read_superblock(meta, kind, sectors).ok()?.0.vote?.roster()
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

    /// The superblock on disk says that there is no activity log: everything is resynced after a crash.
    #[must_use]
    pub fn keeps_no_log(&self) -> bool {
        let Some(meta) = &self.meta else { return false };
        let (kind, sectors) = self.kind();
        let superblock = match image::read_superblock(meta, kind, sectors) {
            Ok((superblock, ..)) => Some(superblock),
            Err(_) => image::read_moved(meta, self.noted, Extent::Exact).ok().map(|md| md.superblock),
        };
        superblock.is_some_and(|sb| sb.flags.contains(DeviceFlags::AL_DISABLED))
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
