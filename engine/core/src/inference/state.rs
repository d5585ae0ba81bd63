//! What the inference remembers.

use crate::tables::uuid::UuidSet;
use crate::types::{NodeId, Time, VolumeNr};
use bytes::Bytes;
use palisade_wire::BlockReq;
use std::collections::BTreeMap;
use std::ops::Range;

/// What a crash left of this copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Crash {
    /// All that it had completed or confirmed.
    #[default]
    None,
    /// It crashed as Primary: it may lack completed writes, and have some that nobody else has.
    Primary,
    /// It crashed while a peer was Primary: the extents of its journal may differ from every other copy.
    Replica,
}

/// A generation that was announced and is not on disk.
#[derive(Clone, Debug)]
pub(crate) struct Announced {
    /// The identifiers on disk, and the last change of the superblock before they changed.
    pub(super) before: UuidSet,
    pub(super) change: u64,
    /// Replicas that may not have heard of it, with the number of the ping that tells.
    pub(super) asked: BTreeMap<NodeId, u64>,
    /// What replicas may have heard instead.
    pub(super) told: Vec<UuidSet>,
}

/// Whether the peers without a copy know the generation that this Primary writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Voters {
    #[default]
    Know,
    /// They were told, and are to be asked.
    Told,
    /// They answer a transaction, which they got after the generation.
    Asked,
}

/// How far this node got in the stream of a Primary that it lost.
#[derive(Clone, Debug)]
pub(crate) struct LostPosition {
    pub node: NodeId,
    pub dagtag: u64,
    /// Current UUIDs then.
    pub generations: BTreeMap<VolumeNr, u64>,
    /// Bits that were set because nobody knows whether the peer has the Primary's last writes, too.
    pub suspected: BTreeMap<(NodeId, VolumeNr), Vec<Range<u64>>>,
}

/// The comparison with one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recheck {
    pub(super) range: Option<Compared>,
    /// A range differed, could not be read, or took too long. Only a resync ends this.
    pub gave_up: bool,
    /// The bit behind the last range.
    pub(super) cursor: u64,
    pub(super) progress_told: Time,
}

/// The range that is being compared. The peer's copy is read first.
#[derive(Clone, Debug)]
pub(crate) struct Compared {
    pub(super) request: BlockReq,
    pub(super) theirs: Bytes,
    /// The sectors that had been written to the own disk when it began.
    pub(super) written: u64,
    /// A state has changed since.
    pub(super) interrupted: bool,
}
