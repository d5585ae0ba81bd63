//! The file that holds the checkpoints of a disk while it is detached. The next attach removes it.
//!
//! Numbers are big-endian. A text is its length in 4 bytes, then UTF-8.
//!
//! | field | bytes |
//! | --- | --- |
//! | magic | 8 |
//! | the [`Evidence`] | text |
//! | for each checkpoint: name, time of creation, size of the volume, bitmap | text, 8, 8, 8 for every 64 chunks |
//! | CRC-32C of the above | 4 |

use super::{CHECKPOINTS_MAX, Checkpoint, GRANULARITY, empty_set, log_dropped};
use crate::disk::{Evidence, Opened};
use bytes::{Buf, BufMut};
use palisade_metadata::note::checkpoints_of;
use palisade_os::file;
use std::io;

const MAGIC: &[u8; 8] = b"PalCkpt1";
/// Bound for all that is not a bitmap.
const OVERHEAD_MAX: u64 = 64 << 10;

/// Writes the file of a minor, durably.
pub(super) fn save(minor: u32, evidence: &Evidence, list: &[Checkpoint]) -> io::Result<()> {
    Ok(file::replace(&checkpoints_of(minor), encode(evidence, list), file::PRIVATE)?)
}

/// Removes the file of a minor, and returns its checkpoints if they are still true of the disk. Call it on a thread.
pub(crate) fn take(minor: u32, disk: &Opened) -> Vec<Checkpoint> {
    let path = checkpoints_of(minor);
    if !file::exists(&path) {
        return Vec::new();
    }
    let bytes_max = CHECKPOINTS_MAX as u64 * (disk.size() / u64::from(GRANULARITY) / 8) + OVERHEAD_MAX;
    let read = palisade_control::text::bytes(&path, bytes_max);
    // If it stays, it matches no disk again: its stamp was erased when the disk was opened.
    let _ = file::remove(&path);
    let why = match read.as_deref().map(decode) {
        Ok(Some((evidence, list))) if disk.evidence() == Some(&evidence) => return list,
        Ok(Some(_)) => "the disk may have been written or replaced since it was detached".to_owned(),
        Ok(None) => format!("{} is damaged", path.display()),
        Err(e) => format!("cannot read {}: {e}", path.display()),
    };
    log_dropped(&format!("minor {minor}"), &why);
    Vec::new()
}

fn encode(evidence: &Evidence, list: &[Checkpoint]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    put_text(&mut out, &evidence.0);
    for Checkpoint { name, created, changed } in list {
        put_text(&mut out, name);
        out.put_u64(*created);
        out.put_u64(changed.size());
        changed.words().iter().for_each(|word| out.put_u64(*word));
    }
    out.put_u32(crc32c::crc32c(&out));
    out
}

fn decode(bytes: &[u8]) -> Option<(Evidence, Vec<Checkpoint>)> {
    let (body, crc) = bytes.split_last_chunk()?;
    let mut rest = body.strip_prefix(MAGIC).filter(|_| crc32c::crc32c(body) == u32::from_be_bytes(*crc))?;
    let evidence = Evidence(get_text(&mut rest)?);
    let mut list = Vec::new();
    while !rest.is_empty() {
        let (name, created, size) =
            (get_text(&mut rest)?, rest.try_get_u64().ok()?, rest.try_get_u64().ok()?);
        let words = 0..size.div_ceil(u64::from(GRANULARITY) * 64);
        let words: Vec<u64> = words.map(|_| rest.try_get_u64().ok()).collect::<Option<_>>()?;
        let mut changed = empty_set(size).ok()?;
        changed.insert_words(&words);
        list.push(Checkpoint { name, created, changed });
    }
    Some((evidence, list))
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.put_u32(text.len() as u32);
    out.put_slice(text.as_bytes());
}

fn get_text(rest: &mut &[u8]) -> Option<String> {
    let len = rest.try_get_u32().ok()? as usize;
    String::from_utf8(rest.split_off(..len)?.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_file_is_accepted() {
        let size = (9 << 20) + 512;
        let mut changed = empty_set(size).unwrap();
        changed.insert(size - 512..size);
        let evidence = Evidence("evidence".into());
        let bytes = encode(&evidence, &[Checkpoint { name: "monday".into(), created: 7, changed }]);
        let (read, list) = decode(&bytes).unwrap();
        assert_eq!((read, list[0].name.as_str(), list[0].created), (evidence, "monday", 7));
        assert_eq!(
            Vec::from_iter(list[0].changed.runs(0..size)),
            [(0..9 << 20, false), (9 << 20..size, true)]
        );
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(decode(&damaged).is_none() && decode(&bytes[..at]).is_none(), "{at}");
        }
    }
}
