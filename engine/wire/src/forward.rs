//! Requests that a node passes to the Primary that owns the volume, and their results. These packets are not DRBD's: a node
//! sends them only to a peer that reports [`ReportFlags::HOSTS`], and in reply.

#[cfg(doc)]
use crate::ReportFlags;
use crate::body::{any, layout, numbered_field};

/// What a packet means. `Write`, and `Done` for a read, have data and are sent as P_FORWARD_DATA.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u32)]
pub enum ForwardKind {
    /// Read a range.
    #[default]
    Read,
    /// Write the data to stable storage.
    Write,
    /// Discard a range, and flush.
    Discard,
    /// Zero a range, and flush.
    Zero,
    /// The same, and the range may be deallocated.
    ZeroOrUnmap,
    /// Flush.
    Flush,
    /// The request has succeeded.
    Done,
    /// The request has failed.
    Failed,
    /// The sender no longer takes requests. This one is to be repeated with the next owner.
    Returned,
}

impl ForwardKind {
    /// Every kind, by its number.
    pub const ALL: [Self; 9] = [
        Self::Read,
        Self::Write,
        Self::Discard,
        Self::Zero,
        Self::ZeroOrUnmap,
        Self::Flush,
        Self::Done,
        Self::Failed,
        Self::Returned,
    ];
}

numbered_field!(ForwardKind);

layout! {
    /// P_FORWARD and P_FORWARD_DATA.
    #[derive(Default)]
    Forward: 24 bytes, pad 0, check any;
    {
        /// The meaning.
        kind: ForwardKind,
        /// Bytes of the range.
        len: u32,
        /// Its first sector.
        sector: u64,
        /// Chosen for each request, and echoed.
        id: u64,
    }
}
