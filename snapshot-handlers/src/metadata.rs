//! Marks every block in a volume's DRBD metadata as possibly different.
//!
//! A reverted volume lacks what the interrupted resync had brought, and the source has cleared its bits for exactly
//! those blocks. With the old bitmaps the next resync would leave them out, and the replicas would differ in silence.
//! The target's bitmap is merged into the source's. So with all bits set here the next resync brings every block.
//!
//! It works on the text of `dump-md`, which every version of `drbdmeta` writes and reads (`spec/metadata.md` §12).

use anyhow::{Error, Result, anyhow};

const CONSISTENT: u32 = 0x001;
const PRIMARY_IND: u32 = 0x002;
const WAS_UP_TO_DATE: u32 = 0x010;
const CRASHED_PRIMARY: u32 = 0x040;

/// What becomes of the state of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data {
    /// It stays as it is.
    AsItIs,
    /// The data is consistent and not current: `Outdated` after the next attach.
    Outdated,
}

/// The dump with all bits of all peers set.
pub fn mark_all(dump: &str, data: Data) -> Result<String> {
    let tokens = tokens(dump);
    let sectors = number(&tokens, "la-size-sect")?;
    let bytes_per_bit = number(&tokens, "bm-byte-per-bit")?.max(512);
    let bits = (sectors * 512).div_ceil(bytes_per_bit);
    let mut out = String::new();
    let mut at = 0;
    let mut flags_done = false;
    let mut sections = 0;
    while let Some(token) = tokens.get(at) {
        at += 1;
        out.push_str(token);
        out.push(' ');
        match *token {
            // The first flags are the device's; those of peers come later.
            "flags" if !flags_done => {
                flags_done = true;
                let word = tokens.get(at).copied().unwrap_or_default();
                let old = u32::from_str_radix(word.trim_start_matches("0x"), 16)
                    .map_err(|_| odd(&format!("flags {word}")))?;
                out.push_str(&format!("0x{:08X} ", flags(old, data)));
                at += 1;
            }
            "bm" | "bitmap" => {
                while let Some(token) = tokens.get(at).filter(|t| **t != "{") {
                    out.push_str(token);
                    at += 1;
                }
                let (words, end) = section(&tokens, at)?;
                out.push_str(&format!("{{ {}}}\n", filled(words, bits)));
                at = end;
                sections += 1;
            }
            ";" | "}" => out.push('\n'),
            _ => {}
        }
    }
    if !flags_done || sections == 0 {
        return Err(odd("no flags or no bitmap"));
    }
    Ok(out)
}

fn flags(old: u32, data: Data) -> u32 {
    match data {
        Data::AsItIs => old,
        Data::Outdated => (old | CONSISTENT) & !(WAS_UP_TO_DATE | PRIMARY_IND | CRASHED_PRIMARY),
    }
}

/// Number of words of a section that opens at `at`, and the place behind its end.
fn section(tokens: &[&str], at: usize) -> Result<(u64, usize)> {
    let mut words: u64 = 0;
    let mut place = at + 1;
    loop {
        match tokens.get(place..).unwrap_or_default() {
            ["}", ..] => return Ok((words, place + 1)),
            [count, "times", _, ";", ..] => {
                words += count.parse::<u64>().map_err(|_| odd(count))?;
                place += 4;
            }
            [word, ";", ..] if word.starts_with("0x") => {
                words += 1;
                place += 2;
            }
            [other, ..] => return Err(odd(other)),
            [] => return Err(odd("unexpected end of file in a bitmap")),
        }
    }
}

/// `words` 64-bit words with the first `bits` bits set. No bit behind the end of the data may be set.
fn filled(words: u64, bits: u64) -> String {
    let full = (bits / 64).min(words);
    let rest = if full < words { bits % 64 } else { 0 };
    let mut out = String::new();
    let mut put = |count: u64, word: u64| {
        if count > 0 {
            out.push_str(&format!("{count} times 0x{word:016X}; "));
        }
    };
    put(full, u64::MAX);
    put(u64::from(rest > 0), (1_u64 << rest) - 1);
    put(words - full - u64::from(rest > 0), 0);
    out
}

fn tokens(dump: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    for line in dump.lines() {
        let line = line.split('#').next().unwrap_or_default();
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let length = if "{}[];".contains(first) {
                1
            } else {
                rest.find(|c: char| c.is_whitespace() || "{}[];".contains(c)).unwrap_or(rest.len())
            };
            let (token, tail) = rest.split_at(length);
            tokens.push(token);
            rest = tail.trim_start();
        }
    }
    tokens
}

fn number(tokens: &[&str], name: &str) -> Result<u64> {
    let position = tokens.iter().position(|t| *t == name);
    let value = position.and_then(|p| tokens.get(p + 1));
    value.and_then(|v| v.parse().ok()).ok_or_else(|| odd(&format!("no {name}")))
}

fn odd(what: &str) -> Error {
    anyhow!("Cannot parse the metadata dump: {what}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recorded from drbdmeta 9.22 in a machine with DRBD 8.4.11.
    const V08: &str = "# DRBD meta data dump\nversion \"v08\";\n\nuuid {\n    0xB7282CA0EE369060; \
        0x0000000000000000; 0x7E489E4FAD556024; 0x7E479E4FAD556025;\n    flags 0x00000052;\n}\n\
        # al-extents 1237;\nla-size-sect 130992;\nbm-byte-per-bit 4096;\ndevice-uuid 0xA446B232ECDB4C4D;\n\
        la-peer-max-bio-size 1048576;\nal-stripes 1;\nal-stripe-size-4k 8;\n# bm-bytes 4096;\nbm {\n   \
        # at 0kB\n    512 times 0x0000000000000000;\n}\n# bits-set 0;\n";

    #[test]
    fn every_block_and_nothing_behind_the_last() {
        let marked = mark_all(V08, Data::Outdated).unwrap();
        // 130992 sectors are 16374 blocks: 255 words and 54 bits.
        assert!(
            marked.contains(
                "bm { 255 times 0xFFFFFFFFFFFFFFFF; 1 times 0x003FFFFFFFFFFFFF; 256 times 0x0000000000000000; }"
            ),
            "{marked}"
        );
        assert!(marked.contains("flags 0x00000001 ;"), "{marked}");
        assert!(mark_all(V08, Data::AsItIs).unwrap().contains("flags 0x00000052 ;"));
        assert!(marked.contains("0xB7282CA0EE369060 ;"), "{marked}");
    }

    #[test]
    fn every_peer_of_version_9() {
        let v09 = "version \"v09\"; max-peers 2; node-id 0; current-uuid 0x0000000000000001; flags 0x00000090;\n\
            peer[0] { bitmap-index -1; bitmap-uuid 0x0000000000000000; bitmap-dagtag 0x0000000000000000; \
            flags 0x00000010; }\nla-size-sect 1024; bm-byte-per-bit 4096;\n\
            bitmap[0] { 0x0000000000000001; 0x0000000000000000; 2 times 0x0000000000000000; }\n\
            bitmap[1] { 4 times 0x0000000000000000; }\n";
        let marked = mark_all(v09, Data::Outdated).unwrap();
        let words = "2 times 0xFFFFFFFFFFFFFFFF; 2 times 0x0000000000000000; }";
        assert!(marked.contains(&format!("bitmap [0]{{ {words}")), "{marked}");
        assert!(marked.contains(&format!("bitmap [1]{{ {words}")), "{marked}");
        assert!(marked.contains("flags 0x00000081 ;") && marked.contains("flags 0x00000010 ;"), "{marked}");
    }

    #[test]
    fn what_is_not_a_dump_is_an_error() {
        for text in [
            "",
            "la-size-sect 8; bm-byte-per-bit 4096;",
            &V08[..V08.len() - 60],
            &V08.replace("512 times", "x"),
        ] {
            assert!(mark_all(text, Data::Outdated).is_err(), "{text}");
        }
    }
}
