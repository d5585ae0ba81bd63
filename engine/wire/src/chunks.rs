//! One stream over several paths: the chunks of lb-tcp with `load-balance-paths` (§2.10).
//!
//! A chunk has a number and a length in front. [`Outgoing`] makes chunks of a stream; which path takes one is the caller's
//! choice. [`Incoming`] puts together what arrives: it only says which bytes are next, so that the caller's buffers are all
//! that is ever kept of chunks whose turn has not come.

use bytes::Bytes;
use thiserror::Error;

/// Bytes in front of each chunk: its number and its length, both u32.
pub const CHUNK_HEADER_LEN: usize = 8;

/// So much is never cut: a kernel reads everything but bulk data in one piece from one socket, and makes such chunks itself.
pub const CHUNK_WHOLE_MAX: usize = 4096;

/// Peers whose newest protocol version is older can mix up what they receive in chunks: the repair came with this one.
pub const APV_SOUND: u32 = 124;

/// The header in front of the first packet on each socket (§2.2).
pub const FIRST_CHUNK: [u8; CHUNK_HEADER_LEN] = header(0, CHUNK_HEADER_LEN as u32);

const fn header(number: u32, len: u32) -> [u8; CHUNK_HEADER_LEN] {
    let ([a, b, c, d], [e, f, g, h]) = (number.to_be_bytes(), len.to_be_bytes());
    [a, b, c, d, e, f, g, h]
}

/// A chunk that cannot be part of the stream.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChunkError {
    /// The peer has begun another connection, and this node has not noticed the end of the old one.
    #[error("The peer sent chunk {number} again, after chunk {last}; it has started a new connection.")]
    Repeated {
        /// What came.
        number: u32,
        /// The newest one that was taken.
        last: u32,
    },
}

/// The chunks of one stream to the peer.
#[derive(Debug)]
pub struct Outgoing {
    next: u32,
}

impl Default for Outgoing {
    fn default() -> Self {
        Self { next: 1 }
    }
}

impl Outgoing {
    /// Takes the next chunk from the front of `piece`, which is not empty: its header, and about `room` bytes. Only bulk data
    /// may be longer than [`CHUNK_WHOLE_MAX`].
    pub fn cut(&mut self, piece: &mut Bytes, room: usize) -> [Bytes; 2] {
        let len = if piece.len() <= CHUNK_WHOLE_MAX { piece.len() } else { room.max(CHUNK_WHOLE_MAX) };
        let chunk = piece.split_to(len.min(piece.len()));
        let header = header(self.next, u32::try_from(chunk.len()).unwrap_or(u32::MAX));
        self.next = self.next.wrapping_add(1);
        [Bytes::copy_from_slice(&header), chunk]
    }
}

/// The read position in the byte stream of one path.
#[derive(Debug, Default)]
pub struct PathCursor {
    /// What has come of the next header.
    header: Vec<u8>,
    /// The chunk that has begun, and how much of it was not taken.
    chunk: Option<(u32, usize)>,
}

impl PathCursor {
    /// Whether a path that has delivered all but `waiting` bytes, and ends there, has lost the rest of a chunk.
    #[must_use]
    pub fn is_cut_off(&self, waiting: usize) -> bool {
        !self.header.is_empty() || self.chunk.is_some_and(|(_, left)| left > waiting)
    }

    /// Number and length in the next header, once all of it is there. Returns what follows it in `bytes`.
    fn read_header<'a>(&mut self, bytes: &'a [u8]) -> (Option<(u32, usize)>, &'a [u8]) {
        let missing = CHUNK_HEADER_LEN.saturating_sub(self.header.len());
        let (more, behind) = bytes.split_at(missing.min(bytes.len()));
        self.header.extend_from_slice(more);
        let Ok([a, b, c, d, e, f, g, h]) = <[u8; CHUNK_HEADER_LEN]>::try_from(&self.header[..]) else {
            return (None, behind);
        };
        self.header.clear();
        (Some((u32::from_be_bytes([a, b, c, d]), u32::from_be_bytes([e, f, g, h]) as usize)), behind)
    }
}

/// The chunks of one stream from the peer, in their order.
#[derive(Debug)]
pub struct Incoming {
    next: u32,
}

impl Default for Incoming {
    fn default() -> Self {
        Self { next: 1 }
    }
}

impl Incoming {
    /// Looks at `waiting`, the bytes that one path has delivered and that are not done with. Returns how many of them are
    /// done with now, and those among them that are next in the stream: at most `room`, and none while another path has to
    /// deliver first.
    ///
    /// # Errors
    /// The connection has to end.
    pub fn take<'a>(
        &mut self,
        place: &mut PathCursor,
        waiting: &'a [u8],
        room: usize,
    ) -> Result<(usize, &'a [u8]), ChunkError> {
        let mut rest = waiting;
        let taken: &[u8] = loop {
            if place.chunk.is_none() {
                let (header, behind) = place.read_header(rest);
                rest = behind;
                let Some((number, len)) = header else { break &[] };
                // Numbers go round.
                if number.wrapping_sub(self.next) > u32::MAX / 2 {
                    return Err(ChunkError::Repeated { number, last: self.next.wrapping_sub(1) });
                }
                place.chunk = Some((number, len));
            }
            let Some((number, left)) = place.chunk.filter(|(number, _)| *number == self.next) else {
                break &[];
            };
            let (taken, behind) = rest.split_at(left.min(room).min(rest.len()));
            rest = behind;
            place.chunk = Some((number, left - taken.len())).filter(|(_, left)| *left > 0);
            if place.chunk.is_none() {
                self.next = self.next.wrapping_add(1);
            }
            // Behind an empty chunk the next one may be here.
            if left > 0 {
                break taken;
            }
        };
        Ok((waiting.len() - rest.len(), taken))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// What a receiver makes of the bytes of several paths, whichever of them it looks at.
    struct Receiver {
        order: Incoming,
        paths: Vec<(PathCursor, Vec<u8>)>,
        stream: Vec<u8>,
    }

    impl Receiver {
        fn new(paths: usize) -> Self {
            let paths = (0..paths).map(|_| (PathCursor::default(), Vec::new())).collect();
            Self { order: Incoming::default(), paths, stream: Vec::new() }
        }

        /// Takes all that can be taken.
        fn goes_on(&mut self, room: usize) -> Result<(), ChunkError> {
            let mut moved = true;
            while std::mem::take(&mut moved) {
                for (place, waiting) in &mut self.paths {
                    let (done, taken) = self.order.take(place, waiting, room)?;
                    self.stream.extend_from_slice(taken);
                    waiting.drain(..done);
                    moved |= done > 0;
                }
            }
            Ok(())
        }
    }

    #[test]
    fn a_chunk_has_number_and_length_in_front() {
        assert_eq!(FIRST_CHUNK, [0, 0, 0, 0, 0, 0, 0, 8]);
        let mut out = Outgoing::default();
        let mut piece = Bytes::from_static(b"abc");
        let [header, chunk] = out.cut(&mut piece, 1);
        assert_eq!((&header[..], &chunk[..], piece.len()), (&[0, 0, 0, 1, 0, 0, 0, 3][..], &b"abc"[..], 0));
        let [header, _] = out.cut(&mut Bytes::from(vec![0; 300]), 0);
        assert_eq!(&header[..], [0, 0, 0, 2, 0, 0, 1, 44]);
    }

    #[test]
    fn only_bulk_data_is_cut() {
        let mut out = Outgoing::default();
        let mut sizes = |len: usize, room: usize| {
            let mut piece = Bytes::from(vec![0; len]);
            let cut = std::iter::from_fn(|| (!piece.is_empty()).then(|| out.cut(&mut piece, room)[1].len()));
            cut.collect::<Vec<_>>()
        };
        assert_eq!(sizes(4096, 100), [4096]);
        assert_eq!(sizes(10_000, 100), [4096, 4096, 1808]);
        assert_eq!(sizes(10_000, 9000), [9000, 1000]);
        assert_eq!(sizes(10_000, 20_000), [10_000]);
    }

    #[test]
    fn what_comes_too_early_waits_for_its_turn() {
        let mut out = Outgoing::default();
        let chunks = ["one ", "two ", "three"].map(|text| out.cut(&mut Bytes::from(text), 0).concat());
        let mut r = Receiver::new(2);
        r.paths[1].1.extend([&chunks[1][..], &chunks[2]].concat());
        r.goes_on(99).unwrap();
        assert!(r.stream.is_empty());
        r.paths[0].1.extend(&chunks[0]);
        r.goes_on(99).unwrap();
        assert_eq!(r.stream, b"one two three");
        assert!(r.paths.iter().all(|(place, waiting)| !place.is_cut_off(0) && waiting.is_empty()));
    }

    #[test]
    fn a_path_that_ends_within_a_chunk_is_cut_off() {
        let chunk = Outgoing::default().cut(&mut Bytes::from_static(b"abcd"), 0).concat();
        for (len, is_cut_off) in [(0, false), (1, true), (8, true), (11, true), (12, false)] {
            let mut r = Receiver::new(1);
            r.paths[0].1.extend(&chunk[..len]);
            r.goes_on(99).unwrap();
            assert_eq!(r.paths[0].0.is_cut_off(0), is_cut_off, "{len}");
        }
        // The whole chunk is here and waits for another one.
        let (mut order, mut place) = (Incoming::default(), PathCursor::default());
        let early = [header(2, 4).to_vec(), b"abcd".to_vec()].concat();
        assert_eq!(order.take(&mut place, &early, 99), Ok((8, &[][..])));
        assert!(!place.is_cut_off(4) && place.is_cut_off(3));
    }

    #[test]
    fn numbers_go_round() {
        let (mut out, mut r) = (Outgoing { next: u32::MAX }, Receiver::new(1));
        r.order.next = u32::MAX;
        for text in ["a", "b", "c"] {
            r.paths[0].1.extend(out.cut(&mut Bytes::from(text), 0).concat());
        }
        r.goes_on(99).unwrap();
        assert_eq!((&r.stream[..], r.order.next), (&b"abc"[..], 2));
    }

    #[test]
    fn a_peer_that_begins_anew_is_noticed() {
        let mut r = Receiver::new(2);
        for _ in 0..2 {
            let begin = Outgoing::default().cut(&mut Bytes::from_static(b"x"), 0).concat();
            r.paths[0].1.extend(begin);
        }
        assert_eq!(r.goes_on(99), Err(ChunkError::Repeated { number: 1, last: 1 }));
    }

    #[test]
    fn empty_chunks_are_passed_over() {
        let mut r = Receiver::new(1);
        r.paths[0].1 = [header(1, 0), header(2, 0), header(3, 1)].concat();
        r.paths[0].1.push(7);
        r.goes_on(99).unwrap();
        assert_eq!((&r.stream[..], r.order.next), (&[7][..], 4));
    }

    proptest! {
        /// Whatever is cut how, sent by which path and read in whatever pieces.
        #[test]
        fn a_stream_survives_its_paths(
            pieces in prop::collection::vec((1usize..20_000, 0usize..3, 0usize..9000), 1..12),
            reads in prop::collection::vec((0usize..3, 1usize..9000), 1..40),
            room in 1usize..5000,
        ) {
            let (mut out, mut sent, mut wires) = (Outgoing::default(), Vec::new(), vec![Vec::new(); 3]);
            for (n, (len, path, cut)) in pieces.into_iter().enumerate() {
                let mut piece = Bytes::from(vec![n as u8; len]);
                sent.extend_from_slice(&piece);
                let mut path = path;
                while !piece.is_empty() {
                    wires[path].extend(out.cut(&mut piece, cut).concat());
                    path = (path + 1) % 3;
                }
            }
            let mut r = Receiver::new(3);
            let rest = (0..3).map(|path| (path, usize::MAX));
            for (path, len) in reads.into_iter().chain(rest) {
                let len = len.min(wires[path].len());
                let read: Vec<u8> = wires[path].drain(..len).collect();
                r.paths[path].1.extend(read);
                r.goes_on(room).unwrap();
            }
            prop_assert!(r.stream == sent);
        }

        /// Nobody can make it panic, go round for ever, or take what is not there.
        #[test]
        fn any_bytes_are_borne(
            bytes in prop::collection::vec(prop_oneof![Just(0u8), Just(1), any::<u8>()], 0..200),
            room in 0usize..50,
        ) {
            let mut r = Receiver::new(1);
            r.paths[0].1 = bytes.clone();
            let _ = r.goes_on(room);
            prop_assert!(r.stream.len() <= bytes.len());
        }
    }
}
