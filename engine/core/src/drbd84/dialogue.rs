//! What a node keeps of a link to DRBD 8.4.

use crate::types::{Time, VolumeNr};
use bytes::Bytes;
use palisade_wire::{Packet, StateWord, TwopcRequest};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// State of the dialogue with a peer of 8.4. It lasts as long as the link.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dialogue {
    /// The own P_AUTH_RESPONSE, held back until the peer has authenticated itself.
    pub(crate) response: Option<Bytes>,
    /// P_UUIDS and P_STATE of the peer that came before this node sent its own.
    pub(super) held: VecDeque<(Option<u16>, Packet)>,
    /// Packets that a peer of DRBD 9 would have sent. The core takes them next.
    pub(super) answers: VecDeque<(Option<u16>, Packet)>,
    /// P_STATEs held back until the new generation of their volume is announced.
    pub(super) states: VecDeque<(u16, StateWord)>,
    /// Transactions whose request the peer has not answered, oldest first. `None`: the transaction is over.
    pub(super) asked: VecDeque<Option<u32>>,
    /// The transaction that the peer agreed to last, until its verdict.
    pub(super) agreed: Option<u32>,
    /// The peer's request that is being decided.
    pub(super) request: Option<Request>,
    /// When the core is asked again about that request: somebody reads the device, perhaps only for a moment.
    pub(super) again: Option<Time>,
    /// Writes whose P_CONFIRM_STABLE was left out, because 8.4 does not know it. The next P_BARRIER_ACK counts them.
    pub(super) confirmed: u32,
    /// Volumes that are Primary at the peer: 8.4 has a role for each volume.
    pub(super) primary: BTreeSet<VolumeNr>,
    /// Volumes whose full resync has not begun yet. It begins without an exchange of bitmaps.
    pub(super) whole: BTreeSet<VolumeNr>,
    /// Sync UUIDs that came before this node was ready for them.
    pub(super) sync_uuids: BTreeMap<VolumeNr, u64>,
    /// Volumes that crashed as Primary here and not at the peer. The handshake shows them as Inconsistent.
    pub(super) yields: BTreeSet<VolumeNr>,
}

impl Dialogue {
    pub(super) fn has_work(&self) -> bool {
        !(self.answers.is_empty() && self.held.is_empty() && self.states.is_empty())
    }
}

/// A request of the peer, and the transaction that the core decides in its place.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(super) volume: Option<u16>,
    pub(super) transaction: TwopcRequest,
}
