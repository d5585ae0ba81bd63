//! Compression on the link, by zstd. Each direction of a stream has a history of its own, so that what resembles earlier data
//! costs little, also when it comes in small pieces.

use anyhow::{Context, Result, bail};
use std::io::{self, ErrorKind, Write};
use std::ops::RangeInclusive;

/// Higher levels would take hundreds of MiB for each stream beside `memlimit`.
const LEVEL_MAX: i32 = 19;
/// Up to that level both sides keep at most 2 to this power bytes of history: 8 MiB.
const HISTORY_LOG: u32 = 23;
/// A fast level that saves most of what slow ones do.
const USUAL: i32 = 3;

/// The level of zstd for a line of `plugin { }`, and what has to be said about it. zstd takes the place of the others.
///
/// # Errors
/// What is wrong with the line, as a sentence.
pub fn level(plugin: &str) -> Result<(i32, Option<String>)> {
    let mut words = plugin.split_whitespace();
    let name = words.next().context("missing plugin name")?;
    let (keys, mut level): (&[(&str, RangeInclusive<i32>)], _) = match name {
        "zstd" => (&[("level", 1..=22)], USUAL),
        "zlib" => (&[("level", 1..=9)], 9),
        "lzma" => (&[("level", 1..=9), ("contexts", 1..=i32::MAX)], 9),
        "lz4" => (&[], 1),
        "aha" => (&[], USUAL),
        _ => bail!("unknown plugin '{plugin}'; use zstd"),
    };
    while let Some(key) = words.next() {
        let Some((_, range)) = keys.iter().find(|(known, _)| *known == key) else {
            bail!("plugin '{plugin}': {name} has no setting '{key}'");
        };
        let value = words.next().unwrap_or_default();
        let Some(number) = value.parse().ok().filter(|number| range.contains(number)) else {
            let (first, last) = (range.start(), range.end());
            bail!("plugin '{plugin}': {key} must be {first} to {last}, not '{value}'");
        };
        if key == "level" {
            level = number;
        }
    }
    let done = level.min(LEVEL_MAX);
    let differs = name != "zstd" || done != level;
    Ok((done, differs.then(|| format!("using zstd at level {done} instead of '{plugin}'"))))
}

/// The sending end of a direction.
pub struct Packer {
    level: i32,
    encoder: zstd::stream::write::Encoder<'static, Vec<u8>>,
    is_new: bool,
}

impl Packer {
    /// Begins with an empty history.
    ///
    /// # Errors
    /// No memory for the history.
    pub fn new(level: i32) -> io::Result<Self> {
        Ok(Self { level, encoder: zstd::stream::write::Encoder::new(Vec::new(), level)?, is_new: true })
    }

    /// How hard it tries.
    pub const fn level(&self) -> i32 {
        self.level
    }

    /// Appends the packed bytes to `out`. `true`: the history begins here.
    ///
    /// # Errors
    /// The library gives up.
    pub fn pack(&mut self, raw: &[u8], out: &mut Vec<u8>) -> io::Result<bool> {
        std::mem::swap(self.encoder.get_mut(), out);
        let done = self.encoder.write_all(raw).and_then(|()| self.encoder.flush());
        std::mem::swap(self.encoder.get_mut(), out);
        done.map(|()| std::mem::take(&mut self.is_new))
    }
}

/// The receiving end of a direction.
#[derive(Default)]
pub struct Unpacker(Option<zstd::stream::write::Decoder<'static, BoundedBuffer>>);

/// Takes as many bytes as were announced. Without this bound a small packet could fill the memory.
#[derive(Default)]
struct BoundedBuffer {
    bytes: Vec<u8>,
    size: usize,
}

impl Write for BoundedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + bytes.len() > self.size {
            return Err(damaged("packet decompresses to more than its declared size"));
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A packet that cannot be used.
pub fn damaged(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

impl Unpacker {
    /// The `size` bytes of a packet. `is_new`: the history begins here.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidData`]: the packet is damaged.
    pub fn unpack(&mut self, packed: &[u8], size: usize, is_new: bool) -> io::Result<Vec<u8>> {
        if is_new {
            let mut decoder = zstd::stream::write::Decoder::new(BoundedBuffer::default())?;
            decoder.window_log_max(HISTORY_LOG)?;
            self.0 = Some(decoder);
        }
        let decoder = self
            .0
            .as_mut()
            .ok_or_else(|| damaged("compressed packet received before the start of its zstd stream"))?;
        *decoder.get_mut() = BoundedBuffer { bytes: Vec::with_capacity(size), size };
        decoder.write_all(packed)?;
        decoder.flush()?;
        let raw = std::mem::take(&mut decoder.get_mut().bytes);
        if raw.len() == size {
            Ok(raw)
        } else {
            Err(damaged("packet decompresses to less than its declared size"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEVELS: [i32; 3] = [1, USUAL, LEVEL_MAX];

    fn text(seed: usize, size: usize) -> Vec<u8> {
        let words: Vec<String> = (0..size / 8).map(|n| format!("{:07x} ", n * 7919 + seed)).collect();
        words.concat().into_bytes()
    }

    #[test]
    fn every_level_gives_back_each_piece_at_once() {
        for level in LEVELS {
            let (mut packer, mut unpacker) = (Packer::new(level).unwrap(), Unpacker::default());
            for (seed, size) in [(0, 8), (1, 4096), (2, 128 << 10), (1, 4096), (3, 64), (2, 128 << 10)] {
                let raw = text(seed, size);
                let mut packed = Vec::new();
                let is_new = packer.pack(&raw, &mut packed).unwrap();
                assert_eq!(unpacker.unpack(&packed, raw.len(), is_new).unwrap(), raw, "{level}");
            }
        }
    }

    #[test]
    fn a_piece_that_was_there_before_costs_next_to_nothing() {
        let mut packer = Packer::new(USUAL).unwrap();
        let raw = text(5, 16 << 10);
        let [mut first, mut second] = [Vec::new(), Vec::new()];
        packer.pack(&raw, &mut first).unwrap();
        packer.pack(&raw, &mut second).unwrap();
        assert!(
            first.len() < raw.len() && second.len() < first.len() / 4,
            "{} {}",
            first.len(),
            second.len()
        );
    }

    #[test]
    fn a_packet_never_gives_more_than_it_announces() {
        let mut packed = Vec::new();
        Packer::new(USUAL).unwrap().pack(&vec![0; 1 << 20], &mut packed).unwrap();
        for size in [0, 100, (1 << 20) - 1, (1 << 20) + 1] {
            assert!(Unpacker::default().unpack(&packed, size, true).is_err(), "{size}");
        }
    }

    #[test]
    fn a_history_longer_than_agreed_is_refused() {
        let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(HISTORY_LOG + 1).unwrap();
        encoder.write_all(b"text").unwrap();
        encoder.flush().unwrap();
        assert!(Unpacker::default().unpack(encoder.get_ref(), 4, true).is_err());
    }

    #[test]
    fn damaged_packets_are_errors() {
        let raw = text(9, 4096);
        let mut packed = Vec::new();
        Packer::new(USUAL).unwrap().pack(&raw, &mut packed).unwrap();
        assert!(Unpacker::default().unpack(&packed, raw.len(), false).is_err(), "no history");
        assert!(Unpacker::default().unpack(&packed[..packed.len() / 2], raw.len(), true).is_err());
        assert!(Unpacker::default().unpack(&raw, raw.len(), true).is_err());
    }

    #[test]
    fn plugins_are_read_as_in_drbd_conf() {
        let of = |text: &str| level(text).map(|(level, note)| (level, note.is_some()));
        assert_eq!(of("zstd level 7").unwrap(), (7, false));
        assert_eq!(of("zstd").unwrap(), (3, false));
        assert_eq!(of("zstd level 22").unwrap(), (19, true));
        assert_eq!(of("zlib").unwrap(), (9, true));
        assert_eq!(of("lz4").unwrap(), (1, true));
        assert_eq!(of("lzma contexts 4 level 6").unwrap(), (6, true));
        assert_eq!(of("aha").unwrap(), (3, true));
        for (text, word) in [
            ("zstd level 23", "1 to 22"),
            ("zstd level", "not ''"),
            ("zlib speed 3", "'speed'"),
            ("lz4 level 3", "'level'"),
            ("brotli", "'brotli'"),
            ("", "missing plugin name"),
        ] {
            let error = of(text).unwrap_err().to_string();
            assert!(error.contains(word), "{error}");
        }
    }
}
