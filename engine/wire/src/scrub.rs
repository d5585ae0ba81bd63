//! The two packets of a scrub. They are not DRBD's: a node sends them only after [`ConnFlags::SCRUB`] was agreed.

#[cfg(doc)]
use crate::ConnFlags;
use crate::body::{any, layout, numbered_field};

/// What a scrub packet means. `Content`, `Repair` and `Note` have data, and are sent as P_SCRUB_DATA.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u32)]
pub enum ScrubStep {
    /// To a replica: read a chunk, and watch it for writes.
    #[default]
    Examine,
    /// From a replica: its digest and its record.
    Digest,
    /// From a replica: its disk failed the read. The record is valid.
    Unreadable,
    /// From a replica: the chunk is being written.
    Busy,
    /// From a replica: its states do not allow a scrub.
    NotReady,
    /// To a replica: send what you have read.
    Fetch,
    /// From a replica: what it has read.
    Content,
    /// To a replica: replace the chunk with this data, which has this digest.
    Repair,
    /// From a replica: the data is written, and can be read.
    Repaired,
    /// To a replica: all copies have this digest; record it. The round is over.
    Record,
    /// To a replica: the round is over.
    Release,
    /// To any node: the schedule and the progress, as JSON that is padded with spaces.
    Note,
}

impl ScrubStep {
    /// Every step, by its number.
    pub const ALL: [Self; 12] = [
        Self::Examine,
        Self::Digest,
        Self::Unreadable,
        Self::Busy,
        Self::NotReady,
        Self::Fetch,
        Self::Content,
        Self::Repair,
        Self::Repaired,
        Self::Record,
        Self::Release,
        Self::Note,
    ];
}

numbered_field!(ScrubStep);

layout! {
    /// P_SCRUB and P_SCRUB_DATA.
    #[derive(Default)]
    Scrub: 48 bytes, pad 0, check any;
    {
        /// The meaning.
        step: ScrubStep,
        /// Bytes of the chunk.
        len: u32,
        /// Its first sector.
        sector: u64,
        /// Chosen by the coordinator for each comparison of a chunk, and echoed.
        round: u64,
        /// The first 16 bytes of the chunk's SHA-256.
        digest: [u64; 2],
        /// 0: the replica has no record; 1: the chunk was written since; else the first word of the recorded digest.
        record: u64,
    }
}
