//! What a connection waits for, or holds back.

use crate::io::AdminId;
use crate::types::{NodeId, Time};
use bytes::Bytes;
use palisade_wire::enums::DiskState;
use std::collections::BTreeMap;
use std::time::Duration;

/// For the packet that settles which of two disks is behind. Kernels show some of these states for seconds.
pub(crate) const COMPARISON: Duration = Duration::from_secs(7);

/// For the next packet of an exchange that both sides take part in.
pub(crate) const ANSWER: Duration = Duration::from_secs(10);

/// For progress of a resync: a slow disk or link may need it.
pub(crate) const RESYNC: Duration = Duration::from_secs(20);

/// For a resync that the peer has not begun: its before-resync handler may run for ten minutes.
pub(crate) const HANDLER: Duration = Duration::from_secs(750);

/// A state that should pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Passing {
    /// A bitmap exchange, with so many bitmap packets received.
    Exchange(u64),
    /// The peer waits for a bitmap or for its target to ask, and nothing is resynced here.
    Asked,
    /// An attached disk waits for this peer's comparison.
    Negotiating,
    /// The handshake of a late volume has to be retried, which takes a new connection.
    Postponed,
    /// The own disk is not UpToDate, this peer's is, and nothing is resynced.
    Behind(DiskState),
    /// The own disk is UpToDate and the peer's is whole. They are of two generations, the peer's does not count as
    /// UpToDate, or so many bits are set here and, as it said, at the peer.
    Bits(u64, u64),
    /// A resync that the peer has not begun.
    Begins,
    /// A running resync, with so many bits left and sectors done.
    Resync(u64, u64),
}

impl Passing {
    pub fn patience(self) -> Duration {
        match self {
            Self::Begins => HANDLER,
            Self::Resync(..) => RESYNC,
            Self::Exchange(_) | Self::Asked | Self::Negotiating | Self::Postponed => ANSWER,
            Self::Behind(_) | Self::Bits(..) => COMPARISON,
        }
    }
}

/// A state that should pass, and when it is helped on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Awaited {
    pub what: Passing,
    pub patience: Duration,
    pub until: Time,
}

impl Awaited {
    /// Whether the time has run out at least once.
    pub fn is_overdue(self) -> bool {
        self.patience > self.what.patience()
    }
}

/// Numbers of one peer's packets about one volume. Acknowledgements and writes are numbered together and travel on two
/// streams: what the peer had acknowledged before it sent a write can arrive after it (`spec/wire-protocol.md` §9.6).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sequence {
    /// The last write that arrived.
    pub write: u32,
    /// The last acknowledgement that was sent before it.
    pub before_write: u32,
    /// The last acknowledgement that arrived.
    pub ack: u32,
}

impl Sequence {
    /// A write arrived. Gives the acknowledgement that has to be here before it can be told what the peer had seen.
    pub fn write(&mut self, number: u32) -> u32 {
        if number != self.write.wrapping_add(1) {
            self.before_write = number.wrapping_sub(1);
        }
        self.write = number;
        self.before_write
    }

    pub fn has(&self, ack: u32) -> bool {
        self.ack.wrapping_sub(ack) <= u32::MAX / 2
    }
}

/// A call for one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Call {
    /// fence-peer, for the connection of that number.
    Fence(u64),
    Unfence,
}

/// The calls for one peer: one that runs, and what is to follow it.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerCalls {
    pub running: Option<Call>,
    pub next: Option<Call>,
    /// The peer is whole again. unfence-peer waits for bits between the two to be resynced.
    pub unfence_due: bool,
}

/// Who wants to know which peers are there.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Asker {
    /// An administrator or a handler.
    Admin(AdminId),
    /// This node, before it allows a peer to restart.
    Restart(NodeId),
}

/// The pings that are out for an [`Asker`].
#[derive(Clone, Debug)]
pub(crate) struct Asking {
    pub asker: Asker,
    /// Which connection to each peer it is, and the number of the ping that tells.
    pub pings: BTreeMap<NodeId, (u64, u64)>,
}

/// What follows the fixed part of a packet.
#[derive(Clone, Default)]
pub(crate) struct Tail {
    pub digest: Bytes,
    pub data: Bytes,
}
