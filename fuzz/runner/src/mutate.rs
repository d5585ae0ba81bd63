//! Damaged files of the recorded cases.

use std::io::Read;

/// Longest input.
const INPUT_MAX: usize = 1 << 16;
const PIECES: &[&str] = &[
    "{",
    "}",
    ";",
    ";;",
    "[",
    "]",
    ":",
    "\"",
    "\"\"",
    "\\",
    "\n",
    "#",
    "\u{0}",
    "é",
    "\u{feff}",
    "resource r {",
    "common {",
    "global {",
    "include input.conf;",
    "include *.inc;",
    "include common.inc;",
    "skip",
    "on alpha {",
    "floating 10.0.0.1:7 {",
    "stacked-on-top-of r0 {",
    "disk {",
    "disk none;",
    "net {",
    "options {",
    "startup {",
    "handlers {",
    "proxy {",
    "proxy on alpha {",
    "syncer {",
    "device minor 1;",
    "meta-disk /dev/m [1];",
    "volume 0 {",
    "volume 99999999 {",
    "connection {",
    "connection-mesh {",
    "hosts alpha beta;",
    "host alpha;",
    "path {",
    "via proxy on alpha {",
    "node-id 0;",
    "address 10.0.0.1:7;",
    "address ipv6 [::1]:7;",
    "template-file input.conf;",
    "_this_host",
    "_unknown x;",
    "resync-after r/0;",
    "99999999G",
    "18446744073709551616",
    "-1",
    "plugin {",
    "become-primary-on both;",
    "quorum 3;",
    "require-drbd-module-version-ge 9.0.0;",
    "timeout 60;",
    "shared-secret \"x",
    "allow-two-primaries;",
    "no-",
];

/// Numbers out of a seed (splitmix64).
pub struct Numbers(u64);

impl Numbers {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end.max(1) as u64).unwrap_or(0)
    }

    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        (0..length).map(|_| self.next().to_le_bytes()[0]).collect()
    }
}

/// The configurations of the recorded cases.
pub struct Corpus(Vec<Vec<u8>>);

impl Corpus {
    pub fn load() -> Self {
        let packed = include_bytes!("../../../lib/conf/tests/golden/cases.tar.zst");
        let mut archive = tar::Archive::new(zstd::Decoder::new(packed.as_slice()).unwrap());
        let mut files = Vec::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().to_string_lossy().into_owned();
            let mut text = Vec::new();
            entry.read_to_end(&mut text).unwrap();
            if !path.ends_with("/cmd") && !path.contains("/expected") {
                files.push(text);
            }
        }
        assert!(files.len() > 100, "the corpus has {} files", files.len());
        Self(files)
    }

    pub fn damaged(&self, numbers: &mut Numbers) -> Vec<u8> {
        let mut text = self.any(numbers).clone();
        if numbers.below(6) == 0 {
            text = numbers_of_any_kind(numbers);
        }
        for _ in 0..=numbers.below(6) {
            self.damage(&mut text, numbers);
        }
        text.truncate(INPUT_MAX);
        text
    }

    fn any(&self, numbers: &mut Numbers) -> &Vec<u8> {
        &self.0[numbers.below(self.0.len())]
    }

    fn damage(&self, text: &mut Vec<u8>, numbers: &mut Numbers) {
        let at = numbers.below(text.len() + 1);
        let end = (at + 1 + numbers.below(60)).min(text.len());
        match numbers.below(9) {
            0 => drop(text.drain(at..end)),
            1 if at < text.len() => text[at] = numbers.bytes(1)[0],
            2 if at < text.len() => text[at] ^= 1 << numbers.below(8),
            // A piece of itself elsewhere.
            3 => {
                let (piece, to) = (text[at..end].to_vec(), numbers.below(text.len() + 1));
                text.splice(to..to, piece);
            }
            // The same thing very often: depth, counts, memory.
            4 if numbers.below(4) == 0 => {
                let piece = text[at..end].repeat(1 + numbers.below(2000));
                text.splice(at..at, piece);
            }
            5 => {
                let other = self.any(numbers);
                let from = numbers.below(other.len() + 1);
                let until = (from + numbers.below(400)).min(other.len());
                text.splice(at..at, other[from..until].iter().copied());
            }
            6 => text.truncate(at),
            _ => {
                let piece = format!(" {} ", PIECES[numbers.below(PIECES.len())]);
                text.splice(at..at, piece.into_bytes());
            }
        }
    }
}

/// Bytes, or pieces in a row.
fn numbers_of_any_kind(numbers: &mut Numbers) -> Vec<u8> {
    let length = numbers.below(300);
    if numbers.below(2) == 0 {
        return numbers.bytes(length);
    }
    (0..length / 4).flat_map(|_| format!("{} ", PIECES[numbers.below(PIECES.len())]).into_bytes()).collect()
}
