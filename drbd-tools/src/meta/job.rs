//! One command with the device it works on: finding the superblock, storing it, remembering its place.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use palisade_metadata::image::{self, BlockIo, Extent, ImageError};
use palisade_metadata::note::LocationHint;
use palisade_metadata::{BLOCK_SIZE, Kind, Layout, Superblock, Version, bitmap_bytes, md_offset};
use palisade_ui::progress::{Progress, Work};
use palisade_ui::{Failure, errln, print};

use super::device::{Device, Prompter};
use super::{EXIT_ARGUMENT, EXIT_FAILED};
use crate::args::Scanned;

/// A command with its device.
pub struct Job {
    pub note: LocationHint,
    pub device: Device,
    pub kind: Kind,
    pub version: Version,
    pub scanned: Scanned,
    pub command_line: String,
    pub question: Prompter,
}

/// A superblock that is valid where it is.
pub struct Valid {
    pub superblock: Superblock,
    pub layout: Layout,
    /// The last agreed size as stored, if it was too big.
    pub clamped_from: Option<u64>,
}

impl Job {
    /// Arguments behind the command word.
    pub fn argument(&self, index: usize) -> Option<&str> {
        const COMMAND_WORDS: usize = 5;
        self.scanned.words.get(COMMAND_WORDS + index).map(String::as_str)
    }

    pub fn node_id(&self) -> usize {
        let given = self.scanned.flag("node-id").and_then(|n| n.parse().ok());
        // v08 has one peer.
        given.filter(|_| self.version == Version::V09).unwrap_or(0)
    }

    /// How often `--verbose` was given.
    pub fn verbose(&self) -> usize {
        self.scanned.count("verbose")
    }

    /// The superblock of the wanted version, if there is one; an invalid one is explained on stderr.
    pub fn probe(&self) -> Result<Option<Valid>, Failure> {
        let why = match image::read_superblock(&self.device.file, self.kind, None) {
            Ok((superblock, layout, clamped_from)) if superblock.version == self.version => {
                return Ok(Some(Valid { superblock, layout, clamped_from }));
            }
            Ok((other, ..)) => format!("The metadata is in {} format.", other.version.name()),
            Err(e @ ImageError::NoMetadata(_)) => e.to_string(),
            Err(e @ (ImageError::Invalid(_) | ImageError::Layout(_))) => {
                errln!("{}: {e}", self.device.path);
                return Ok(None);
            }
            Err(e) => return Err(self.io_failure(&e)),
        };
        if self.verbose() > 0 {
            errln!("{}: {why}", self.device.path);
        }
        Ok(None)
    }

    /// The superblock of the wanted version; `text` for stderr if there is none.
    pub fn superblock(&self, text: &str) -> Result<(Superblock, Layout), Failure> {
        let valid = self.probe()?.ok_or_else(|| Failure::new(EXIT_FAILED, text))?;
        report_clamp(valid.clamped_from, &valid.superblock);
        Ok((valid.superblock, valid.layout))
    }

    /// Shows how far the device has been gone through from here on, of so many bytes. With `--quiet`, and beside the list
    /// of accesses that `--verbose` makes, it shows nothing.
    pub fn progress(&self, bytes: u64) -> Progress {
        if self.question.quiet || self.verbose() > 1 {
            return Progress::hidden();
        }
        let (meter, path) = (Arc::clone(&self.device.file.meter), self.device.path.clone());
        let before = meter.read.load(Ordering::Relaxed);
        Progress::on_terminal(move || {
            let done = meter.read.load(Ordering::Relaxed) - before;
            let flushes = meter.flushes.load(Ordering::Relaxed).then(|| "flushing to disk".to_owned());
            vec![Work { says: flushes, ..Work::moves(path.clone(), done, bytes) }]
        })
    }

    /// Like [`Self::store`], for a change to what the disk claims about its data. The roster would overrule that, so the disk's
    /// record of it is dropped, and the generation identifiers decide.
    pub fn store_overriding_roster(&self, layout: &Layout, superblock: &Superblock) -> Result<(), Failure> {
        self.store(layout, &Superblock { vote: None, ..superblock.clone() })
    }

    /// Writes the superblock durably and remembers where it is.
    pub fn store(&self, layout: &Layout, superblock: &Superblock) -> Result<(), Failure> {
        image::write_superblock(&self.device.file, layout, superblock)
            .and_then(|()| {
                self.device.file.flush().map_err(|source| ImageError::Io {
                    what: "superblock",
                    action: "flush",
                    pos: layout.md_offset,
                    source,
                })
            })
            .map_err(|e| self.io_failure(&e))?;
        self.remember(superblock.device_uuid);
        Ok(())
    }

    /// Remembers where internal metadata is, so that it is found after the device has grown. A failure is only told.
    pub fn remember(&self, device_uuid: u64) {
        if self.device.file.dry_run {
            return;
        }
        if self.kind != Kind::Internal {
            return self.note.remove();
        }
        let uuid = Some(device_uuid).filter(|u| *u != 0);
        if let Err(e) = self.note.write(&self.device.path, self.device.bytes, uuid) {
            let note = self.note.path().display();
            errln!("cannot record the metadata location in {note}: {e}");
        }
    }

    /// The size the device had when its metadata was last written, if the size has changed since and metadata of this
    /// device is found by it.
    pub fn last_known_bytes(&self) -> Option<u64> {
        if self.kind != Kind::Internal {
            return None;
        }
        let seen = self.note.read().filter(|seen| seen.bytes < self.device.bytes)?;
        let _shown = self.progress(self.superblock_of(seen.bytes).map_or(0, |found| bitmap_bytes_of(&found)));
        let found = image::read_moved(&self.device.file, seen.bytes, Extent::Exact).ok()?.superblock;
        let same = seen.matches(&found) || self.question.force;
        (same && found.version == self.version).then_some(seen.bytes)
    }

    /// The superblock of internal metadata, where it lay when the device had so many bytes.
    pub fn superblock_of(&self, device_bytes: u64) -> Option<Superblock> {
        let mut block = [0; BLOCK_SIZE];
        self.device.file.read_at(md_offset(Kind::Internal, device_bytes)?, &mut block).ok()?;
        Superblock::decode(&block).ok()
    }

    pub fn io_failure(&self, e: &ImageError) -> Failure {
        Failure::new(EXIT_ARGUMENT, format!("{}: {e}", self.device.path))
    }
}

/// Bytes of the bitmap of the last agreed size.
pub fn bitmap_bytes_of(superblock: &Superblock) -> u64 {
    let Superblock { effective_size_sectors, max_peers, bm_bytes_per_bit, .. } = *superblock;
    bitmap_bytes(effective_size_sectors, max_peers, bm_bytes_per_bit)
}

/// Says that a last agreed size was too big.
pub fn report_clamp(clamped_from: Option<u64>, superblock: &Superblock) {
    if let Some(before) = clamped_from {
        let now = superblock.effective_size_sectors;
        print(&format!("# la-size-sect was too big ({before}), truncated ({now})!\n"));
    }
}
