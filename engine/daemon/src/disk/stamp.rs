//! Evidence that nothing has written to a disk between a detach and the next attach. It has two parts, and both must match:
//!
//! - **A stamp**: a random number in the superblock's padding. Kernel DRBD, every engine and `drbdmeta` write the padding
//!   as zeroes, and an older copy of the disk has another stamp. The next attach erases it before any data is written, so
//!   there is none after a crash.
//! - **What the kernel has counted**, which shows writes that leave the metadata alone: the change time of a file, or the
//!   sectors written to a block device. Those counters restart with the device, so a block device has no evidence after a
//!   reboot.
//!
//! `drbdadm up` applies the activity log, which would be a write. So that is done here already, and leaves it nothing to do.

use super::Direct;
use super::device::{Device, sys_path};
use palisade_export::BufferPool;
use palisade_metadata::image::{BlockIo, apply_al};
use palisade_metadata::{BLOCK_SIZE, Kind};
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// Where the stamp is in the superblock.
const STAMP: Range<usize> = 0x800..0x810;
/// More than a tick of the kernel's clock: a later write gets another change time, and the last one has been counted.
const SETTLE_TIME: Duration = Duration::from_millis(25);
/// The same on a file system whose times are whole seconds.
const COARSE_SETTLE_TIME: Duration = Duration::from_secs(2);

/// Equal at a detach and the next attach only if the disk was not written between them.
#[derive(Debug, PartialEq, Eq)]
pub struct Evidence(pub String);

impl Evidence {
    /// Weaker than equality: the stamp alone counts if a block device's counters have restarted, as after a reboot. That
    /// misses a program that wrote to the data area and left the metadata alone.
    pub fn shows_no_write_since(&self, earlier: &Self) -> bool {
        /// The stamp and the size, and what identifies the counters.
        fn of_device(evidence: &Evidence) -> Option<([&str; 2], [&str; 3])> {
            let words: Vec<&str> = evidence.0.split(' ').collect();
            let [stamp, "device", boot, inode, sequence, size, _, _] = words[..] else { return None };
            Some(([stamp, size], [boot, inode, sequence]))
        }
        let both = of_device(self).zip(of_device(earlier));
        self == earlier || both.is_some_and(|(now, then)| now.0 == then.0 && now.1 != then.1)
    }
}

/// The devices of a volume that the core has released, still open.
#[derive(Debug)]
pub struct Idle {
    pub(super) data: Device,
    pub(super) meta: Option<Device>,
    pub(super) kind: Kind,
    pub(super) pool: BufferPool,
}

impl Idle {
    /// Stamps the disk, and closes it. Call it on a thread.
    ///
    /// # Errors
    /// The disk fails, or there can be no evidence for it.
    pub fn stamp(self) -> io::Result<Evidence> {
        let Self { data, meta, kind, pool } = self;
        if data.is_block && meta.is_some() {
            // Reverting a block device to a snapshot is not counted, and would leave the stamp in place.
            return Err(io::Error::other(
                "a block device with external metadata cannot be checked for changes",
            ));
        }
        data.file.sync_data()?;
        let before = write_history(&data)?;
        let metadata = Direct { device: meta.as_ref().unwrap_or(&data), pool: &pool };
        let (_, applied) = apply_al(&metadata, kind, None).map_err(io::Error::other)?;
        let stamp = palisade_os::random_bytes()?;
        swap_stamp(&metadata, applied.layout.md_offset, stamp)?;
        data.file.sync_all()?;
        let is_coarse = !data.is_block && data.file.metadata()?.ctime_nsec() == 0;
        std::thread::sleep(if is_coarse { COARSE_SETTLE_TIME } else { SETTLE_TIME });
        let history = write_history(&data)?;
        if data.is_block && history == before {
            return Err(io::Error::other("the kernel does not count the writes to the backing device"));
        }
        Ok(evidence(stamp, &history))
    }
}

/// Erases the stamp of a disk that has just been opened, and returns the evidence if it had one.
pub(super) fn take(data: &Device, metadata: &Direct<'_>, superblock_pos: u64) -> Option<Evidence> {
    let mut block = [0; BLOCK_SIZE];
    metadata.read_at(superblock_pos, &mut block).ok()?;
    if block[STAMP] == [0; 16] {
        return None;
    }
    // A write is counted only when it leaves the page cache.
    let history = data.file.sync_data().and_then(|()| write_history(data));
    let stamp = swap_stamp(metadata, superblock_pos, [0; 16]).ok()?;
    Some(evidence(stamp, &history.ok()?))
}

fn evidence(stamp: [u8; 16], history: &str) -> Evidence {
    Evidence(format!("{:032x} {history}", u128::from_be_bytes(stamp)))
}

/// Replaces the stamp durably, and returns the old one.
fn swap_stamp(metadata: &Direct<'_>, superblock_pos: u64, mut stamp: [u8; 16]) -> io::Result<[u8; 16]> {
    let mut block = [0; BLOCK_SIZE];
    metadata.read_at(superblock_pos, &mut block)?;
    block[STAMP].swap_with_slice(&mut stamp);
    metadata.write_at(superblock_pos, &block)?;
    metadata.flush()?;
    Ok(stamp)
}

/// A text that identifies the device, and changes with every write to it.
fn write_history(device: &Device) -> io::Result<String> {
    let size = device.bytes.get();
    if !device.is_block {
        let file = device.file.metadata()?;
        return Ok(format!("file {} {size} {}.{}", file.ino(), file.ctime(), file.ctime_nsec()));
    }
    let dir = sys_path(device.identity.device);
    let stat = fs::read_to_string(dir.join("stat"))?;
    let fields: Vec<&str> = stat.split_whitespace().collect();
    let boot = palisade_os::boot_id();
    let (Some(written), Some(discarded), false) = (fields.get(6), fields.get(13), boot.is_empty()) else {
        return Err(io::Error::other("the kernel reports no statistics for the backing device"));
    };
    // The inode is new when the device is recreated. The sequence number is when its medium changes, since Linux 5.15.
    let inode = dir.metadata()?.ino();
    let sequence = ["diskseq", "../diskseq"].iter().find_map(|name| fs::read_to_string(dir.join(name)).ok());
    Ok(format!("device {boot} {inode} {} {size} {written} {discarded}", sequence.unwrap_or_default().trim()))
}
