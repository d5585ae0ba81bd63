//! The file that holds a view's old blocks.
//!
//! It has no name, so it overwrites nothing, no other process can open it by a path, and the kernel frees it when the
//! engine dies. It is never synced, because a view does not outlive its engine. A failed writeback would therefore go
//! unnoticed, which is why every block has a checksum in memory.
//!
//! Every call may block for ever; dropping a store never does. Errors are the text for the administrator.

use palisade_os::human;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

/// An append-only file of blocks.
#[derive(Debug)]
pub(super) struct Store {
    file: Arc<File>,
    /// Dropped after `file`, which lets the thread with the other reference close it: freeing its space blocks too.
    _closer: mpsc::Sender<()>,
    directory: PathBuf,
    max_size: u64,
    used: AtomicU64,
    /// Bytes that threads are writing. The free space may not reflect them yet.
    writing: AtomicU64,
}

/// Where a block is in the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pos: u64,
    crc: u32,
}

impl Store {
    /// Creates an empty store that may grow to `max_size` bytes.
    pub(super) fn create(directory: &Path, max_size: u64) -> Result<Self, String> {
        let mut options = File::options();
        options.read(true).write(true).mode(palisade_os::file::PRIVATE).custom_flags(libc::O_TMPFILE);
        let file = options
            .open(directory)
            .map(Arc::new)
            .map_err(|e| format!("cannot create a temporary file in {}: {e}", directory.display()))?;
        let ((closer, dropped), last) = (mpsc::channel(), Arc::clone(&file));
        let close = move || {
            let _ = dropped.recv();
            drop(last);
        };
        let thread = std::thread::Builder::new().name("view-close".into()).spawn(close);
        thread.map_err(|e| format!("cannot start a thread: {e}"))?;
        let store = Self {
            file,
            _closer: closer,
            directory: directory.to_owned(),
            max_size,
            used: AtomicU64::new(0),
            writing: AtomicU64::new(0),
        };
        store.check_free_space(0)?;
        Ok(store)
    }

    /// Bytes that are stored.
    pub(super) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed).min(self.max_size)
    }

    /// Stores blocks with one write, and returns their slots in the same order.
    pub(super) fn append(&self, blocks: &[&[u8]]) -> Result<Vec<Slot>, String> {
        let data = blocks.concat();
        let len = data.len() as u64;
        if len == 0 {
            return Ok(Vec::new());
        }
        let mut pos = self.used.fetch_add(len, Ordering::Relaxed);
        if pos.saturating_add(len) > self.max_size {
            return Err(format!("its old blocks exceed the limit of {}", human::size(self.max_size)));
        }
        let needed = self.writing.fetch_add(len, Ordering::SeqCst) + len;
        let write = |()| self.file.write_all_at(&data, pos).map_err(|e| self.error("write", &e));
        let written = self.check_free_space(needed).and_then(write);
        self.writing.fetch_sub(len, Ordering::SeqCst);
        written?;
        let slot = |block: &&[u8]| {
            let slot = Slot { pos, crc: crc32c::crc32c(block) };
            pos += block.len() as u64;
            slot
        };
        Ok(blocks.iter().map(slot).collect())
    }

    /// Reads a block, which has the length of `block`.
    pub(super) fn read(&self, slot: Slot, block: &mut [u8]) -> Result<(), String> {
        self.file.read_exact_at(block, slot.pos).map_err(|e| self.error("read", &e))?;
        if crc32c::crc32c(block) != slot.crc {
            return Err(self.error("read", &io::Error::other("checksum mismatch")));
        }
        Ok(())
    }

    fn check_free_space(&self, needed: u64) -> Result<(), String> {
        crate::sys::check_free_space(&self.file, needed).map_err(|e| self.error("find space for", &e))
    }

    fn error(&self, action: &str, error: &io::Error) -> String {
        format!("cannot {action} old blocks in {}: {error}", self.directory.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_block_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::create(dir.path(), 1 << 20).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let slots = store.append(&[&[1; 512], &[2; 512]]).unwrap();
        store.file.write_all_at(&[0], 100).unwrap();
        let mut block = [0; 512];
        assert!(store.read(slots[0], &mut block).unwrap_err().ends_with("checksum mismatch"));
        store.read(slots[1], &mut block).unwrap();
        assert_eq!(block, [2; 512]);
    }
}
