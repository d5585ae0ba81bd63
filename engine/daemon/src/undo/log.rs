//! The file with the blocks that a resync has overwritten. Numbers are big-endian.
//!
//! | part | fields |
//! | --- | --- |
//! | header, at 0 | magic (8), image ID (8), end of the records (8), CRC-32C (4) |
//! | records, from 4096 | position (8), length (4), stored length (4; 0 for zeroes), data, CRC-32C (4) |
//!
//! The header names a record only once that is stable, so damage is never mistaken for the end. After a restart a block can be
//! saved again; its first record counts.

use crate::chunk_set::ChunkSet;
use crate::disk::Blocks;
use bytes::{Buf, BufMut};
use palisade_os::file;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The unit that is saved.
pub(super) const CHUNK: u32 = 4096;
const MAGIC: u64 = u64::from_be_bytes(*b"PALUNDO1");
const HEADER_LEN: usize = 24;
const FIRST_RECORD: u64 = 4096;
const RECORD_HEAD_LEN: usize = 16;
const CRC_LEN: usize = 4;
const RECORD_MAX: u32 = 1 << 20;

#[derive(Debug)]
pub(super) struct Log {
    file: File,
    pub id: u64,
}

fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.put_u32(crc32c::crc32c(&bytes));
    bytes
}

fn header(id: u64, end: u64) -> Vec<u8> {
    sealed([MAGIC, id, end].into_iter().flat_map(u64::to_be_bytes).collect())
}

fn damaged(pos: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("damaged at byte {pos}"))
}

/// Reads `len` bytes, and checks the checksum that follows them.
fn read_sealed(file: &File, pos: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len + CRC_LEN];
    file.read_exact_at(&mut bytes, pos)?;
    let crc = bytes.split_off(len);
    if crc == crc32c::crc32c(&bytes).to_be_bytes() { Ok(bytes) } else { Err(damaged(pos)) }
}

/// The image ID, and the end of the records.
fn read_header(file: &File) -> io::Result<(u64, u64)> {
    let mut bytes = &read_sealed(file, 0, HEADER_LEN)?[..];
    if bytes.get_u64() == MAGIC { Ok((bytes.get_u64(), bytes.get_u64())) } else { Err(damaged(0)) }
}

impl Log {
    pub fn create(path: &Path, id: u64) -> io::Result<Self> {
        file::replace(path, header(id, FIRST_RECORD), file::PRIVATE)?;
        Self::open(path)
    }

    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        Ok(Self { id: read_header(&file)?.0, file })
    }

    /// Durably saves what the disk has in these ranges.
    pub fn save(&self, disk: &Blocks, ranges: &[Range<u64>]) -> io::Result<()> {
        let (_, mut end) = read_header(&self.file)?;
        for range in ranges {
            for pos in range.clone().step_by(RECORD_MAX as usize) {
                let len = (range.end - pos).min(RECORD_MAX.into()) as u32;
                let data = disk.read(pos, len as usize)?;
                let stored = if data.iter().any(|byte| *byte != 0) { &data[..] } else { &[] };
                let mut record = pos.to_be_bytes().to_vec();
                record.put_u32(len);
                record.put_u32(stored.len() as u32);
                record.put_slice(stored);
                let record = sealed(record);
                crate::sys::check_free_space(&self.file, record.len() as u64)?;
                self.file.write_all_at(&record, end)?;
                end += record.len() as u64;
            }
        }
        self.file.sync_data()?;
        self.file.write_all_at(&header(self.id, end), 0)?;
        self.file.sync_data()
    }

    /// Visits each record's range and data. Zeroes have no data.
    fn scan(&self, mut visit: impl FnMut(Range<u64>, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let (mut at, (_, end)) = (FIRST_RECORD, read_header(&self.file)?);
        while at < end {
            let mut head = [0; RECORD_HEAD_LEN];
            self.file.read_exact_at(&mut head, at)?;
            let mut head = &head[..];
            let (pos, len, stored) = (head.get_u64(), head.get_u32(), head.get_u32());
            if len > RECORD_MAX || ![0, len].contains(&stored) {
                return Err(damaged(at));
            }
            let record = read_sealed(&self.file, at, RECORD_HEAD_LEN + stored as usize)?;
            visit(pos..pos.saturating_add(len.into()), &record[RECORD_HEAD_LEN..])?;
            at += (record.len() + CRC_LEN) as u64;
        }
        Ok(())
    }

    /// Writes the blocks back to a volume of `size` bytes. A damaged log changes nothing.
    pub fn restore(&self, disk: &Blocks, size: u64) -> io::Result<()> {
        self.scan(|_, _| Ok(()))?;
        let mut restored = ChunkSet::new(size, CHUNK).map_err(io::Error::other)?;
        self.scan(|range, data| {
            let range = range.start.min(size)..range.end.min(size);
            for (run, _) in restored.runs(range.clone()).filter(|(_, is_restored)| !is_restored) {
                match data.get((run.start - range.start) as usize..(run.end - range.start) as usize) {
                    Some(data) => disk.merge(run.start, data, false)?,
                    None => disk.zero(run, true)?,
                }
            }
            restored.insert(range);
            Ok(())
        })?;
        disk.flush()
    }
}

#[cfg(test)]
#[allow(clippy::single_range_in_vec_init)]
mod tests {
    use super::*;
    use crate::disk::test_support::{blocks, content};

    const SIZE: usize = 3 << 20;

    #[test]
    fn the_first_version_of_each_block_is_restored_across_restarts() {
        let (dir, (file, disk)) = (tempfile::tempdir().unwrap(), blocks(512, SIZE));
        let path = dir.path().join("undo");
        disk.zero(0..4096, true).unwrap();
        let before = content(&file, SIZE);
        Log::create(&path, 7).unwrap().save(&disk, &[0..4096, 8192..16384]).unwrap();
        disk.merge(0, &[1; 4096], false).unwrap();
        disk.merge(8192, &[2; 8192], false).unwrap();
        // A crash has left half a record.
        io::Write::write_all(&mut File::options().append(true).open(&path).unwrap(), &[9; 100]).unwrap();
        let log = Log::open(&path).unwrap();
        log.save(&disk, &[0..SIZE as u64]).unwrap();
        disk.merge(0, &vec![3; SIZE], false).unwrap();

        log.restore(&disk, SIZE as u64).unwrap();
        assert!(log.id == 7 && content(&file, SIZE) == before);
    }

    #[test]
    fn a_damaged_log_restores_nothing() {
        for pos in [3, 20, FIRST_RECORD + 2, FIRST_RECORD + 9, FIRST_RECORD + 6000] {
            let (dir, (file, disk)) = (tempfile::tempdir().unwrap(), blocks(512, 8192));
            let log = Log::create(&dir.path().join("undo"), 7).unwrap();
            log.save(&disk, &[0..4096, 4096..8192]).unwrap();
            disk.merge(0, &[1; 8192], false).unwrap();
            log.file.write_all_at(&[0x5b], pos).unwrap();
            assert!(log.restore(&disk, 8192).is_err(), "{pos}");
            assert!(content(&file, 8192) == [1; 8192], "{pos}");
        }
    }
}
