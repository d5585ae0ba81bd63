//! `resize` to a smaller size, which `drbdadm adjust` also runs when `size` in the configuration is below the current size.
//!
//! It must never cut off data that a superblock or partition table on the volume accounts for. The engine refuses a device
//! that is open.

use std::fs::File;
use std::io::{self, Read};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use palisade_control::{code, exit_code};
use palisade_ui::{Failure, errln};
use palisade_volume::engines::minors;

use crate::meta::existing::{Occupant, occupant};

/// Covers the metadata area of LVM, which has 1 MiB by default.
const HEAD_BYTES: u64 = 16 << 20;

/// A volume that is about to shrink.
pub struct Shrink {
    /// As in `r0/0`.
    volume: String,
    from_kib: u64,
    to_kib: u64,
}

impl Shrink {
    /// Returns `None` if `sectors` does not shrink the volume, and an error if its contents would not fit.
    pub fn check(minor: u32, sectors: u64) -> Result<Option<Self>, Failure> {
        let Some(resource) = minors::holder(minor)? else { return Ok(None) };
        let Some(device) = resource.devices.iter().find(|device| device.minor == minor) else {
            return Ok(None);
        };
        // Without a disk the engine refuses every resize.
        let (Some(disk), Some(statistics)) = (&device.backing_dev, device.statistics) else {
            return Ok(None);
        };
        let volume = format!("{}/{}", resource.name, device.volume);
        let shrink = Self { volume, from_kib: statistics.size, to_kib: sectors / 2 };
        if shrink.to_kib >= shrink.from_kib {
            return Ok(None);
        }
        let head = read_head(disk).map_err(|e| shrink.refused(&format!("cannot read {disk}: {e}")))?;
        match occupant(&head) {
            Some(Occupant { name, bytes }) if bytes > sectors.saturating_mul(512) => {
                Err(shrink.refused(&format!(
                    "the {name} on it needs {} KiB.\nCorrect 'size' in the configuration if it is out of date. Otherwise \
                     shrink the {name} first, or erase it with 'wipefs --all /dev/drbd{minor}'",
                    bytes.div_ceil(1024)
                )))
            }
            _ => Ok(Some(shrink)),
        }
    }

    /// Reports that the volume has shrunk.
    pub fn announce(&self) {
        errln!("{}: shrunk from {} KiB to {} KiB.", self.volume, self.from_kib, self.to_kib);
    }

    fn refused(&self, why: &str) -> Failure {
        let Self { volume, from_kib, to_kib } = self;
        let text = format!("{volume}: cannot shrink from {from_kib} KiB to {to_kib} KiB: {why}.");
        Failure::new(exit_code(code::IMPLICIT_SHRINK), text)
    }
}

/// Reads the backing disk, because a Secondary may have no device.
fn read_head(disk: &str) -> io::Result<Vec<u8>> {
    let file = File::open(disk)?;
    // The engine writes past the page cache, which may still hold a superblock from before a resize2fs.
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    let mut head = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}
