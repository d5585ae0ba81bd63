//! How an image is divided into files. This is the stored format: piece `N` of volume `NAME` is the file
//! `/NAME/{N / 256:04}/{N:06}` of a restic snapshot. All but the last have the same size, and in the order of their names
//! they are the image.

use std::ops::Range;

/// A change costs the read of its whole piece, and every piece costs a `stat` in each backup.
const PIECE_BYTES_MIN: u64 = 1 << 20;
const PIECES_MAX: u64 = 1 << 18;

/// restic keeps a directory in memory, and stores it again if one of its files changes.
pub const PER_DIRECTORY: u64 = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pieces {
    /// Of the image.
    pub bytes: u64,
    /// Not 0.
    pub piece_bytes: u64,
}

impl Pieces {
    /// The division of a new backup.
    pub fn of(bytes: u64) -> Self {
        Self { bytes, piece_bytes: bytes.div_ceil(PIECES_MAX).next_power_of_two().max(PIECE_BYTES_MIN) }
    }

    pub fn count(self) -> u64 {
        self.bytes.div_ceil(self.piece_bytes)
    }

    /// The bytes of the image that a piece has.
    pub fn range(self, piece: u64) -> Range<u64> {
        let start = piece * self.piece_bytes;
        start..self.bytes.min(start.saturating_add(self.piece_bytes))
    }

    /// The pieces that have any of these bytes.
    pub fn covering(self, bytes: &Range<u64>) -> Range<u64> {
        bytes.start / self.piece_bytes..bytes.end.div_ceil(self.piece_bytes).min(self.count())
    }
}

pub fn directory_name(directory: u64) -> String {
    format!("{directory:04}")
}

pub fn file_name(piece: u64) -> String {
    format!("{piece:06}")
}

/// Below the directory of the volume.
pub fn path(piece: u64) -> String {
    format!("{}/{}", directory_name(piece / PER_DIRECTORY), file_name(piece))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_sort_in_the_order_of_the_image_at_any_size() {
        for bytes in [512, PIECE_BYTES_MIN, (10 << 30) + 512, (1 << 40) + 4096, 1 << 50] {
            let pieces = Pieces::of(bytes);
            let last = pieces.count() - 1;
            assert_eq!(pieces.range(last).end, bytes);
            assert!(!pieces.range(last).is_empty());
            assert_eq!(path(last).len(), "0000/000000".len());
            assert_eq!(pieces.covering(&(bytes - 1..bytes)), last..last + 1);
        }
        assert_eq!(path(257), "0001/000257");
    }
}
