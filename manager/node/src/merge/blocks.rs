//! The sectors of all volumes of a resource in one address space, and the files that hold them.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use palisade_os::file::failed;
use palisade_volume::guard::merge::Sectors;

/// The volume number is in the bits above the sector.
const SECTOR_BITS: u32 = 48;

/// Its Base64 form has to fit into one request.
const BATCH_SECTORS: u64 = 4096;

/// Consecutive sectors of one volume.
pub type Extent = Range<u64>;

pub fn address(volume: u16, sector: u64) -> u64 {
    u64::from(volume) << SECTOR_BITS | sector
}

/// The volume, and the offset in it in bytes.
pub fn locate(address: u64) -> (u16, u64) {
    ((address >> SECTOR_BITS) as u16, address % (1 << SECTOR_BITS) * 512)
}

pub fn sectors(extents: &[Extent]) -> Sectors {
    extents.iter().filter(|extent| !extent.is_empty()).cloned().collect()
}

/// What lies in both. It takes time for `few`, and little for `many`.
pub fn within(many: &Sectors, few: &Sectors) -> Sectors {
    let clip = |outer: &Extent| {
        let clipped = |inner: &Extent| inner.start.max(outer.start)..inner.end.min(outer.end);
        many.overlapping(outer).map(clipped).collect::<Vec<_>>()
    };
    few.iter().flat_map(clip).collect()
}

pub fn bytes<'e>(extents: impl IntoIterator<Item = &'e Extent>) -> u64 {
    extents.into_iter().map(|extent| extent.end.saturating_sub(extent.start).saturating_mul(512)).sum()
}

/// Splits sectors into lists of at most [`BATCH_SECTORS`].
pub fn batches(sectors: &Sectors) -> impl Iterator<Item = Vec<Extent>> {
    let mut extents = sectors.iter().cloned();
    let mut rest = 0..0;
    std::iter::from_fn(move || {
        let (mut batch, mut room) = (Vec::new(), BATCH_SECTORS);
        while room > 0 {
            if rest.is_empty() {
                let Some(next) = extents.next() else { break };
                rest = next;
            }
            let length = room.min(rest.end - rest.start);
            batch.push(rest.start..rest.start + length);
            rest.start += length;
            room -= length;
        }
        (!batch.is_empty()).then_some(batch)
    })
}

/// A device, disk or snapshot for each volume.
pub struct Files(BTreeMap<u16, (PathBuf, File)>);

impl Files {
    pub fn open(paths: impl IntoIterator<Item = (u16, PathBuf)>, options: &OpenOptions) -> Result<Self> {
        let open = |(volume, path): (u16, PathBuf)| {
            let file = options.open(&path).map_err(failed("open", &path))?;
            Ok((volume, (path, file)))
        };
        paths.into_iter().map(open).collect::<Result<_>>().map(Self)
    }

    pub fn read(&self, batch: &[Extent]) -> Result<Vec<u8>> {
        ensure!(bytes(batch) <= BATCH_SECTORS * 512, "the request is too large");
        let mut data = Vec::new();
        for extent in batch {
            let (volume, offset) = locate(extent.start);
            data.extend(self.read_at(volume, offset, bytes([extent]) as usize)?);
        }
        Ok(data)
    }

    pub fn read_at(&self, volume: u16, offset: u64, length: usize) -> Result<Vec<u8>> {
        let (path, file) = self.get(volume)?;
        let mut data = vec![0; length];
        file.read_exact_at(&mut data, offset).map_err(failed("read", path))?;
        Ok(data)
    }

    /// Skips extents that already have the data, so that discarded blocks of a thin disk stay unallocated.
    pub fn write(&self, batch: &[Extent], mut data: &[u8]) -> Result<()> {
        ensure!(bytes(batch) == data.len() as u64, "the data does not match its extents");
        for extent in batch {
            let (volume, offset) = locate(extent.start);
            let new;
            (new, data) = data.split_at(bytes([extent]) as usize);
            if self.read_at(volume, offset, new.len()).ok().is_none_or(|old| old != new) {
                let (path, file) = self.get(volume)?;
                file.write_all_at(new, offset).map_err(failed("write", path))?;
            }
        }
        Ok(())
    }

    pub fn sync(&self) -> Result<()> {
        self.0.values().try_for_each(|(path, file)| Ok(file.sync_all().map_err(failed("sync", path))?))
    }

    pub fn get(&self, volume: u16) -> Result<&(PathBuf, File)> {
        self.0.get(&volume).with_context(|| format!("volume {volume} has no disk"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_cover_everything_once() {
        let all = sectors(&[0..8, 100..10_000, address(1, 0)..address(1, 1)]);
        let batches: Vec<_> = batches(&all).collect();
        assert_eq!(Vec::from_iter(batches.iter().map(|batch| bytes(batch) / 512)), [4096, 4096, 1717]);
        assert_eq!(sectors(&batches.concat()), all);
        assert_eq!(locate(address(3, 5)), (3, 2560));
    }
}
