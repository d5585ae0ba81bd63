//! The note of newer data that a disk lacks and another node has. An engine writes it, so that the next one knows.

use palisade_os::file;

use crate::note::state_directory;
use std::path::PathBuf;

/// Generations of a note; each takes a line.
pub const GENERATIONS_MAX: usize = 33;
const NOTE_BYTES_MAX: u64 = 4096;

/// Data that a node knows of and its own disk lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newer {
    /// Generation of the own disk. The note is void for any other.
    pub own: u64,
    /// Id of the node that has the newer data.
    pub peer: u8,
    /// Their generation, then those that it descends from; at most [`GENERATIONS_MAX`].
    pub generations: Vec<u64>,
}

impl Newer {
    fn path(minor: u32) -> PathBuf {
        state_directory(None).join(format!("drbd-minor-{minor}.newer"))
    }

    /// What is noted about the disk of a minor. `None` if there is no note, or none that can be read.
    pub fn read(minor: u32) -> Option<Self> {
        let text = file::read_text(&Self::path(minor), NOTE_BYTES_MAX)?;
        Self::parse(&text)
    }

    /// Replaces that note; the new one is on stable storage then.
    ///
    /// # Errors
    /// Of the file system.
    pub fn write(minor: u32, newer: Option<&Self>) -> std::io::Result<()> {
        let path = Self::path(minor);
        match newer {
            Some(newer) => Ok(file::replace(&path, newer.text(), file::PUBLIC)?),
            None => Ok(file::remove(&path)?),
        }
    }

    fn text(&self) -> String {
        let mut text = format!("{:016X} {}\n", self.own, self.peer);
        for uuid in &self.generations {
            text.push_str(&format!("{uuid:016X}\n"));
        }
        text
    }

    fn parse(text: &str) -> Option<Self> {
        let hex = |s: &str| u64::from_str_radix(s, 16).ok();
        let mut lines = text.lines();
        let (own, peer) = lines.next()?.split_once(' ')?;
        let generations = lines.map(hex).collect::<Option<Vec<u64>>>()?;
        let whole = !generations.is_empty() && generations.len() <= GENERATIONS_MAX;
        whole.then_some(Self { own: hex(own)?, peer: peer.parse().ok()?, generations })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_read_as_it_was_written() {
        let newer = Newer { own: 0xAB, peer: 31, generations: vec![u64::MAX - 1, 2] };
        assert_eq!(newer.text(), "00000000000000AB 31\nFFFFFFFFFFFFFFFE\n0000000000000002\n");
        assert_eq!(Newer::parse(&newer.text()), Some(newer));
    }

    #[test]
    fn half_a_note_says_nothing() {
        for text in ["", "AB", "AB 1", "AB 1\n", "AB x\nCD\n", "AB 1\nC D\n", "AB 256\nCD\n"] {
            assert_eq!(Newer::parse(text), None, "{text:?}");
        }
        assert_eq!(Newer::parse(&format!("AB 1\n{}", "CD\n".repeat(GENERATIONS_MAX + 1))), None);
    }
}
