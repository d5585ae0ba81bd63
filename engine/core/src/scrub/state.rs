//! What a node keeps of a scrub.

use super::records::Records;
use crate::types::{NodeId, NodeMask, Time};
use bytes::Bytes;
use palisade_metadata::scrub::{Digest, Report};
use palisade_wire::Scrub;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The scrub of one volume on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scrubber {
    pub(super) records: Records,
    pub(super) round: Option<Round>,
    pub(super) copy: Option<Examined>,
    pub(super) rewrites: BTreeMap<u64, Rewrite>,
    /// Failed reads that a peer is serving, by ID, for as long as its data may be written to the local disk.
    pub(super) healing: BTreeMap<u64, Range<u64>>,
    /// When the recent reads failed, oldest first.
    pub(super) read_errors: VecDeque<Time>,
}

/// A step of a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScrubIo {
    Write,
    ReadBack,
}

#[derive(Clone, Debug)]
pub(crate) struct Round {
    /// The request that is being answered.
    pub packet: Scrub,
    /// A write has touched the chunk since the round began.
    pub written: bool,
    pub(super) replicas: NodeMask,
    pub(super) trusted: Option<NodeId>,
    pub(super) disputed: bool,
    /// The nodes whose answer is missing.
    pub(super) awaited: NodeMask,
    pub(super) reports: Vec<Report>,
    pub(super) repaired: NodeMask,
}

impl Round {
    /// The replicas that do not have this content.
    pub(super) fn lacking(&self, digest: Digest) -> NodeMask {
        self.reports.iter().filter(|report| report.digest != Some(digest)).map(|report| report.node).collect()
    }
}

/// The local copy of the chunk that is being compared.
#[derive(Clone, Debug)]
pub(crate) struct Examined {
    /// The coordinator's last request.
    pub packet: Scrub,
    /// A write has touched the chunk since the first request.
    pub written: bool,
    pub(super) coordinator: NodeId,
    /// Tells its I/O from that of earlier requests.
    pub(super) id: u64,
    pub(super) chunk: u64,
    /// What was read, or what is to replace it.
    pub(super) data: Bytes,
    /// That of what was read.
    pub(super) digest: Option<Digest>,
}

/// Who waits for a rewrite.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cause {
    /// This coordinator, in this round.
    Scrub(NodeId, Scrub),
    ReadError,
}

#[derive(Clone, Debug)]
pub(crate) struct Rewrite {
    pub(super) sector: u64,
    pub(super) data: Bytes,
    pub(super) cause: Cause,
    pub(super) holds_extents: bool,
    /// The journal transaction that it waits for.
    pub(super) awaited: Option<u64>,
}

impl Rewrite {
    pub(super) fn len(&self) -> u32 {
        self.data.len() as u32
    }
}
