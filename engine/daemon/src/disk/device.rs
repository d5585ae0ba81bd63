//! Opening a device or file for one engine alone, and what it can do.

use super::blocks::Unmap;
use crate::sys;
use palisade_control::{Refusal, code};
use palisade_export::BufferPool;
use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Smallest unit that a file system gives back, bytes.
const FILE_BLOCK: u32 = 4096;
/// Layers of stacked devices that are searched.
const STACK_MAX: u32 = 8;

/// An open device or file.
#[derive(Debug)]
pub struct Device {
    pub file: Arc<File>,
    /// When it was opened, or measured last.
    pub bytes: Cell<u64>,
    pub is_block: bool,
    pub direct: bool,
    pub logical: u32,
    pub physical: u32,
    pub identity: Identity,
}

/// Tells a device or a file from all others, under any name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub device: u64,
    inode: u64,
}

impl Identity {
    fn of(facts: &std::fs::Metadata) -> Self {
        if facts.file_type().is_block_device() {
            Self { device: facts.rdev(), inode: 0 }
        } else {
            Self { device: facts.dev(), inode: facts.ino() }
        }
    }

    pub fn is_at(self, path: &Path) -> bool {
        std::fs::metadata(path).is_ok_and(|facts| Self::of(&facts) == self)
    }
}

/// How a device is claimed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// All of it.
    Whole,
    /// A slot of an indexed metadata device.
    Range { start: u64, len: u64 },
}

/// The refusals of the data device or those of the metadata device.
pub struct Codes {
    what: &'static str,
    open: i32,
    wrong_kind: i32,
    claimed: i32,
}

pub const DATA: Codes = Codes {
    what: "backing device",
    open: code::OPEN_DISK,
    wrong_kind: code::DISK_NOT_BDEV,
    claimed: code::DISK_CLAIMED,
};
pub const META: Codes = Codes {
    what: "metadata device",
    open: code::OPEN_MD_DISK,
    wrong_kind: code::MD_NOT_BDEV,
    claimed: code::MD_DISK_CLAIMED,
};

pub fn refuse(code: i32, why: String) -> Refusal {
    Refusal::new(code).with_info(why)
}

/// Opens a device and claims it for as long as it is open; `None` if somebody else has it.
fn open_alone(path: &Path, claim: Claim, flags: i32) -> io::Result<Option<File>> {
    let opened = OpenOptions::new().read(true).write(true).custom_flags(libc::O_CLOEXEC | flags).open(path);
    let file = match opened {
        Err(e) if e.raw_os_error() == Some(libc::EBUSY) => return Ok(None),
        opened => opened?,
    };
    let locked = match claim {
        // O_EXCL is the claim on a block device. Its flock belongs to udev, which takes it after every change.
        Claim::Whole if flags & libc::O_EXCL != 0 => Ok(true),
        Claim::Whole => sys::lock_file(file.as_fd()),
        Claim::Range { start, len } => sys::lock_range(file.as_fd(), start, len),
    };
    Ok(locked?.then_some(file))
}

impl Device {
    /// Opens a device so that nobody else can use it.
    ///
    /// # Errors
    /// The refusal for the administrator, naming the device.
    pub fn open(path: &Path, claim: Claim, codes: &Codes, pool: &BufferPool) -> Result<Self, Refusal> {
        let what = codes.what;
        let shown = path.display();
        let failed = |e: &io::Error| refuse(codes.open, format!("Cannot open {what} {shown}: {e}."));
        let facts = std::fs::metadata(path).map_err(|e| failed(&e))?;
        let kind = facts.file_type();
        let is_block = kind.is_block_device();
        if !is_block && !kind.is_file() {
            let why = format!("{shown} is neither a block device nor a regular file.");
            return Err(refuse(codes.wrong_kind, why));
        }
        let exclusive = if is_block && claim == Claim::Whole { libc::O_EXCL } else { 0 };
        let claimed = || {
            let why = format!(
                "The {what} {shown} is in use: mounted, part of another device, or held by another \
                 engine; release it first."
            );
            refuse(codes.claimed, why)
        };
        let (opened, mut direct) = match open_alone(path, claim, exclusive | libc::O_DIRECT) {
            Err(e) if e.raw_os_error() == Some(libc::EINVAL) => (open_alone(path, claim, exclusive), false),
            opened => (opened, true),
        };
        let mut file = opened.map_err(|e| failed(&e))?.ok_or_else(claimed)?;
        let bytes = file.seek(SeekFrom::End(0)).map_err(|e| failed(&e))?;
        let (mut logical, mut physical) = (512, 4096);
        if is_block {
            (logical, physical) = sys::block_sizes(file.as_fd()).map_err(|e| failed(&e))?;
        } else if direct {
            match sys::direct_alignment(file.as_fd()) {
                Some((_, offset)) => logical = offset.max(512),
                None if bytes >= 4096 => {
                    // The file system does not say: try 512 bytes.
                    let mut probe = pool.alloc(512);
                    if file.read_exact_at(&mut probe, 512).is_err() {
                        logical = 4096;
                    }
                }
                None => {}
            }
        }
        if logical > 4096 || (!is_block && !bytes.is_multiple_of(logical.into())) {
            // Direct I/O cannot write a single metadata block, or the end of the file: use the page cache.
            // What is open still would keep it from being claimed again.
            drop(file);
            file = open_alone(path, claim, exclusive).map_err(|e| failed(&e))?.ok_or_else(claimed)?;
            (direct, logical) = (false, 512);
        }
        let (bytes, identity) = (Cell::new(bytes), Identity::of(&facts));
        Ok(Self { file: Arc::new(file), bytes, is_block, direct, logical, physical, identity })
    }

    /// How large it is now.
    ///
    /// # Errors
    /// It is gone.
    pub fn measure(&self) -> io::Result<u64> {
        let bytes = (&*self.file).seek(SeekFrom::End(0))?;
        self.bytes.set(bytes);
        Ok(bytes)
    }

    /// How space is given back, and what is read there then.
    pub fn unmap(&self) -> Unmap {
        if !self.is_block {
            let beyond = self.bytes.get().next_multiple_of(FILE_BLOCK.into());
            // Where there is no data yet, a hole changes nothing.
            let holes = sys::punch_hole(self.file.as_fd(), beyond, FILE_BLOCK.into()).is_ok();
            return if holes { Unmap::Zeroes { granularity: FILE_BLOCK } } else { Unmap::Never };
        }
        let base = sys_path(self.identity.device);
        // A partition's queue is that of its disk.
        let limit =
            |name: &str| number_in(&[base.join("queue").join(name), base.join("../queue").join(name)]);
        if limit("discard_max_bytes") == 0 {
            return Unmap::Never;
        }
        let granularity = limit("discard_granularity").max(self.logical);
        if limit("write_zeroes_max_bytes") > 0 {
            Unmap::Zeroes { granularity }
        } else if has_layer(&base, STACK_MAX, is_encrypted) {
            // What was discarded reads as decrypted zeroes: noise that differs from node to node.
            Unmap::Never
        } else if has_layer(&base, STACK_MAX, may_skip_zeroing) {
            // A discarded chunk reads as zeroes only until the next write to it, and then has another volume's old data.
            Unmap::Never
        } else {
            Unmap::Discard { granularity, offset: number_in(&[base.join("discard_alignment")]) }
        }
    }
}

/// The directory of a block device in sysfs.
pub fn sys_path(device: u64) -> PathBuf {
    PathBuf::from(format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device)))
}

/// The number in the first of these files that is there; 0 without one.
fn number_in(paths: &[PathBuf]) -> u32 {
    let number = |path: &PathBuf| std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    paths.iter().find_map(number).map_or(0, |n| n.try_into().unwrap_or(u32::MAX))
}

/// Whether a device, or any below it, is of a kind. Both take directories of sysfs.
fn has_layer(base: &Path, depth: u32, is_of_kind: fn(&Path) -> bool) -> bool {
    let below = std::fs::read_dir(base.join("slaves")).or_else(|_| std::fs::read_dir(base.join("../slaves")));
    let mut below = below.into_iter().flatten().flatten();
    is_of_kind(base) || depth > 0 && below.any(|entry| has_layer(&entry.path(), depth - 1, is_of_kind))
}

/// The `name` or the `uuid` of a device of the device mapper; empty for other devices.
fn mapper_attribute(base: &Path, attribute: &str) -> String {
    std::fs::read_to_string(base.join("dm").join(attribute)).unwrap_or_default().trim_end().to_owned()
}

fn is_encrypted(base: &Path) -> bool {
    mapper_attribute(base, "uuid").starts_with("CRYPT-")
}

/// Whether it is a thin pool of LVM that is not known to zero the chunks that it hands out. Logs that.
fn may_skip_zeroing(base: &Path) -> bool {
    if !mapper_attribute(base, "uuid").ends_with("-tpool") {
        return false;
    }
    let name = mapper_attribute(base, "name");
    match sys::mapper_parameters(&name) {
        Ok(parameters) if !parameters.contains("skip_block_zeroing") => return false,
        Ok(_) => tracing::warn!(
            "thin pool {name} does not zero new blocks, so discards are off; run 'lvchange --zero y' on it, and attach the \
             disk again"
        ),
        Err(e) => tracing::warn!(
            "cannot find out whether thin pool {name} zeroes new blocks, so discards are off: {e}"
        ),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file that does not end with a block is used through the page cache, which opens it a second time.
    #[test]
    fn slots_of_a_file_with_a_partial_block_are_claimed_apart() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len((1 << 20) + 100).unwrap();
        let pool = BufferPool::new(1 << 20);
        let slot = |start| Device::open(file.path(), Claim::Range { start, len: 4096 }, &META, &pool);
        let first = slot(0).unwrap();
        assert!(!first.direct);
        let second = slot(4096).unwrap();
        assert_eq!(slot(4096).unwrap_err().code, code::MD_DISK_CLAIMED);
        drop(second);
        slot(4096).unwrap();
    }
}
