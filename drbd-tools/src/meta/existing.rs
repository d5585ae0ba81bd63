//! What is on a device before metadata is put there (`spec/metadata.md` §13.6), or before it shrinks. Pure.

use palisade_metadata::al::initialized_block;

/// Bytes at the head of the device that are looked at.
pub const HEAD_BYTES: usize = 68 << 10;

/// The kind of data found at the start of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signature {
    /// Swap space.
    Swap,
    /// LVM physical volume; its size is known to `pvs` only.
    Lvm,
    /// A file system of that size.
    Filesystem {
        /// As printed.
        name: &'static str,
        /// Bytes it uses.
        bytes: u64,
    },
    /// Anything else that is not zero.
    Data,
}

impl Signature {
    /// As printed behind `Found`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Swap => "swap space signature",
            Self::Lvm => "LVM2 physical volume signature",
            Self::Filesystem { name, .. } => name,
            Self::Data => "some data",
        }
    }
}

/// Blanks what a `create-md` that did not end left at the head of a metadata device: no superblock, blocks of an unused
/// activity log, and perhaps a bitmap of ones. A disk writes whole sectors.
pub fn forget_half_made(head: &mut [u8]) {
    const SECTOR: usize = 512;
    let unused = initialized_block();
    let is_zero = |sector: &[u8]| sector.iter().all(|byte| *byte == 0);
    let (superblock, rest) = head.split_at_mut(unused.len().min(head.len()));
    let begins = rest.first_chunk::<SECTOR>().is_some_and(|first| unused.starts_with(first));
    if !begins || !is_zero(superblock) {
        return;
    }
    for (sector, log) in rest.chunks_mut(SECTOR).zip(unused.chunks(SECTOR).cycle()) {
        if sector == log || sector.iter().all(|byte| *byte == u8::MAX) {
            sector.fill(0);
        }
    }
}

/// Recognises what the head of a device belongs to; `None` if it is all zero.
pub fn recognise(head: &[u8]) -> Option<Signature> {
    if head.iter().all(|b| *b == 0) {
        return None;
    }
    Some(
        swap(head)
            .or_else(|| lvm(head))
            .or_else(|| ext(head))
            .or_else(|| others(head))
            .unwrap_or(Signature::Data),
    )
}

/// Something that records how much of its device it uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occupant {
    /// As in "the file system".
    pub name: &'static str,
    /// The smallest device that holds it.
    pub bytes: u64,
}

/// The largest claim on a device. It covers more formats than [`recognise`], whose results have to match drbdmeta's.
pub fn occupant(head: &[u8]) -> Option<Occupant> {
    let filesystem = match ext(head).or_else(|| others(head)) {
        Some(Signature::Filesystem { bytes, .. }) => Some(bytes),
        _ => at(head, 0x10040, b"_BHRfS_M").then(|| le64(head, 0x100d1)),
    };
    let physical_volume = lvm(head).and_then(|_| physical_extents_end(head));
    let swap_space = [4096, 8192, 16384, 65536]
        .into_iter()
        .find(|page| at(head, page - 10, b"SWAPSPACE2"))
        .map(|page| (le32(head, 0x404) + 1) * page as u64);
    let claims = [
        ("file system", filesystem),
        ("LVM physical volume", physical_volume),
        ("swap space", swap_space),
        ("last partition", gpt_end(head).or_else(|| mbr_end(head))),
    ];
    claims
        .into_iter()
        .filter_map(|(name, bytes)| Some(Occupant { name, bytes: bytes? }))
        .max_by_key(|o| o.bytes)
}

/// The end of the extents of a physical volume, from the metadata of its volume group. The size in the label would not do:
/// `pvresize` leaves it as it is.
fn physical_extents_end(head: &[u8]) -> Option<u64> {
    const AREA_HEADER_BYTES: usize = 512;
    let offset = |within: &[u8], at: usize| usize::try_from(le64(within, at)).ok();
    let area = head.get(offset(head, 0x268)?..)?;
    let (area_bytes, start, length) = (offset(area, 32)?, offset(area, 40)?, offset(area, 48)?);
    // The area is a ring.
    let first = length.min(area_bytes.checked_sub(start)?);
    let rest = area.get(AREA_HEADER_BYTES..)?.get(..length - first)?;
    let text = [area.get(start..start + first)?, rest].concat();
    // The text has the UUID of the label with dashes in it.
    let text = String::from_utf8_lossy(&text).replace('-', "");
    let (_, own) = text.split_once(str::from_utf8(head.get(0x220..0x240)?).ok()?)?;
    let number =
        |within: &str, key: &str| within.split_once(key)?.1.split_whitespace().next()?.parse::<u64>().ok();
    let extents = number(own, "pe_count = ")?.saturating_mul(number(&text, "extent_size = ")?);
    Some(number(own, "pe_start = ")?.saturating_add(extents).saturating_mul(512))
}

/// The end of the last partition. The backup table behind it does not count: it can be moved only after the shrink.
fn gpt_end(head: &[u8]) -> Option<u64> {
    const ENTRY_BYTES_MIN: usize = 128;
    let sector = [512, 4096].into_iter().find(|sector| at(head, *sector, b"EFI PART"))?;
    let start = usize::try_from(le64(head, sector + 72)).ok()?.checked_mul(sector)?;
    let (count, entry_bytes) = (le32(head, sector + 80) as usize, le32(head, sector + 84) as usize);
    let entries = head.get(start..)?.chunks_exact(entry_bytes.max(ENTRY_BYTES_MIN)).take(count);
    let last = entries.filter(|entry| bytes::<16>(entry, 0) != [0; 16]).map(|entry| le64(entry, 40)).max()?;
    Some(last.saturating_add(1).saturating_mul(sector as u64))
}

/// The end of the last partition, with sectors of 512 bytes: the table does not record their size.
fn mbr_end(head: &[u8]) -> Option<u64> {
    const PROTECTIVE: u8 = 0xee;
    let (entries, _) = head.get(0x1be..0x1fe)?.as_chunks::<16>();
    // The boot sectors of FAT and NTFS have the same signature, with code or text in place of the boot flags.
    if !at(head, 0x1fe, b"\x55\xaa") || entries.iter().any(|entry| entry[0] & 0x7f != 0) {
        return None;
    }
    let used = entries.iter().filter(|entry| entry[4] != 0 && entry[4] != PROTECTIVE);
    used.map(|entry| (le32(entry, 8) + le32(entry, 12)) * 512).max()
}

fn at(head: &[u8], offset: usize, text: &[u8]) -> bool {
    head.get(offset..offset + text.len()) == Some(text)
}

fn bytes<const N: usize>(head: &[u8], offset: usize) -> [u8; N] {
    head.get(offset..).and_then(|h| h.first_chunk::<N>()).copied().unwrap_or([0; N])
}

fn le16(head: &[u8], offset: usize) -> u64 {
    u64::from(u16::from_le_bytes(bytes(head, offset)))
}

fn le32(head: &[u8], offset: usize) -> u64 {
    u64::from(u32::from_le_bytes(bytes(head, offset)))
}

fn le64(head: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(bytes(head, offset))
}

fn swap(head: &[u8]) -> Option<Signature> {
    const PAGES: [usize; 2] = [4096, 8192];
    const SIGNATURE_BYTES: usize = 10;
    let signed = PAGES.iter().any(|page| {
        at(head, page - SIGNATURE_BYTES, b"SWAP-SPACE") || at(head, page - SIGNATURE_BYTES, b"SWAPSPACE2")
    });
    signed.then_some(Signature::Swap)
}

fn lvm(head: &[u8]) -> Option<Signature> {
    at(head, 0x218, b"LVM2").then_some(Signature::Lvm)
}

fn ext(head: &[u8]) -> Option<Signature> {
    const MAGIC: u64 = 0xEF53;
    const HAS_JOURNAL: u64 = 4;
    const LOG_BLOCK_SIZE_MAX: u64 = 16;
    if le16(head, 0x438) != MAGIC {
        return None;
    }
    let name = if le32(head, 0x45c) & HAS_JOURNAL == 0 { "ext2 filesystem" } else { "ext3 filesystem" };
    let log = le32(head, 0x418).min(LOG_BLOCK_SIZE_MAX);
    let blocks = le32(head, 0x404) | ext4_blocks_high(head);
    Some(Signature::Filesystem { name, bytes: blocks.saturating_mul(1024 << log) })
}

/// Upper half of the block count of large ext4; without it a file system of 16 TiB and more would look
/// small enough to fit.
fn ext4_blocks_high(head: &[u8]) -> u64 {
    const INCOMPAT_64BIT: u64 = 0x80;
    if le32(head, 0x460) & INCOMPAT_64BIT == 0 { 0 } else { le32(head, 0x550) << 32 }
}

fn others(head: &[u8]) -> Option<Signature> {
    if at(head, 0, b"XFSB") {
        let blocks = u64::from_be_bytes(bytes(head, 8));
        let size = u64::from(u32::from_be_bytes(bytes(head, 4)));
        return Some(Signature::Filesystem { name: "xfs filesystem", bytes: blocks.saturating_mul(size) });
    }
    if at(head, 0x8000, b"JFS1") {
        let blocks = u64::from_le_bytes(bytes(head, 0x8008));
        let size = le32(head, 0x8018);
        return Some(Signature::Filesystem { name: "JFS filesystem", bytes: blocks.saturating_mul(size) });
    }
    if at(head, 0x10034, b"ReIsErFs") || at(head, 0x10034, b"ReIsEr2Fs") {
        let bytes = le32(head, 0x10000).saturating_mul(le16(head, 0x1002c));
        return Some(Signature::Filesystem { name: "reiser filesystem", bytes });
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head_with(parts: &[(usize, &[u8])]) -> Vec<u8> {
        let mut head = vec![0; HEAD_BYTES];
        for (offset, text) in parts {
            head[*offset..offset + text.len()].copy_from_slice(text);
        }
        head
    }

    #[test]
    fn signatures() {
        assert_eq!(recognise(&head_with(&[])), None);
        assert_eq!(recognise(&head_with(&[(4086, b"SWAPSPACE2")])), Some(Signature::Swap));
        assert_eq!(recognise(&head_with(&[(0x218, b"LVM2 001")])), Some(Signature::Lvm));
        assert_eq!(recognise(&head_with(&[(100, b"x")])), Some(Signature::Data));
        let xfs = head_with(&[(0, b"XFSB\0\0\x10\0\0\0\0\0\0\0\x10\0")]);
        assert_eq!(
            recognise(&xfs),
            Some(Signature::Filesystem { name: "xfs filesystem", bytes: 4096 * 4096 })
        );
    }

    #[test]
    fn occupants_record_their_size() {
        let claim =
            |parts: &[(usize, &[u8])]| occupant(&head_with(parts)).map(|found| (found.name, found.bytes));
        let mib = (1_u64 << 20).to_le_bytes();
        assert_eq!(claim(&[(100, b"x")]), None);
        assert_eq!(claim(&[(0x10040, b"_BHRfS_M"), (0x100d1, &mib)]), Some(("file system", 1 << 20)));
        let mut table = [(0x1fe, &b"\x55\xaa"[..]), (0x1be, b"\x80\0\0\0\x83\0\0\0\0\x08\0\0\0\x08\0\0")];
        assert_eq!(claim(&table), Some(("last partition", 2 << 20)));
        table[1].1 = b"Disk error, press a key";
        assert_eq!(claim(&table), None);
        let gpt = [
            (512, &b"EFI PART"[..]),
            (584, b"\x02\0\0\0\0\0\0\0\x80\0\0\0\x80"),
            (1024 + 128, b"type"),
            (1024 + 128 + 40, b"\xff\x17"),
        ];
        assert_eq!(claim(&gpt), Some(("last partition", 3 << 20)));
    }

    #[test]
    fn a_damaged_or_short_head_does_not_panic() {
        let mut head = vec![u8::MAX; HEAD_BYTES];
        head[0x218..0x21c].copy_from_slice(b"LVM2");
        assert_eq!(occupant(&head), None);
        head[0x268..0x270].copy_from_slice(&4096_u64.to_le_bytes());
        assert_eq!(occupant(&head), None);
        head[512..520].copy_from_slice(b"EFI PART");
        assert_eq!(occupant(&head), None);
        head[584..600].copy_from_slice(b"\x02\0\0\0\0\0\0\0\xff\xff\xff\xff\0\0\0\0");
        assert_eq!(occupant(&head).map(|found| found.bytes), Some(u64::MAX));
        assert_eq!(occupant(&head[..530]), None);
    }

    #[test]
    fn half_made_metadata_is_no_data_and_hides_none() {
        let log = initialized_block();
        let seen = |parts: &[(usize, &[u8])]| {
            let mut head = head_with(parts);
            forget_half_made(&mut head);
            recognise(&head)
        };
        let ones = [u8::MAX; 8192];
        assert_eq!(seen(&[(4096, &log[..]), (8192, &log[..512]), (36864, &ones)]), None);
        assert_eq!(seen(&[(4096, &log[..]), (36864, &ones), (50000, b"x")]), Some(Signature::Data));
        assert_eq!(seen(&[(4086, b"SWAPSPACE2"), (4096, &log[..])]), Some(Signature::Swap));
        assert_eq!(seen(&[(36864, &ones)]), Some(Signature::Data));
    }

    #[test]
    fn ext_sizes_count_64_bit_blocks() {
        let parts: &[(usize, &[u8])] = &[
            (0x438, b"\x53\xef"),
            (0x404, b"\0\0\0\x10"),
            (0x418, b"\x02\0\0\0"),
            (0x45c, b"\x04\0\0\0"),
            (0x460, b"\x80\0\0\0"),
            (0x550, b"\x01\0\0\0"),
        ];
        let blocks = 0x1_1000_0000_u64;
        let expected = Signature::Filesystem { name: "ext3 filesystem", bytes: blocks * 4096 };
        assert_eq!(recognise(&head_with(parts)), Some(expected));
    }
}
