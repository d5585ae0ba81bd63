//! Bit sets of the protocol. `const _ = !0` keeps the bits that a newer peer sends and that have no name here.

use bitflags::bitflags;

bitflags! {
    /// Feature flags of P_CONNECTION_FEATURES (§4.2); agreed = AND of both sides.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
    pub struct Features: u32 {
        /// P_TRIM may be used.
        const TRIM = 1;
        /// P_RS_THIN_REQ and P_RS_DEALLOCATED may be used.
        const THIN_RESYNC = 2;
        /// P_SIZES carries the limits trailer; batch requests up to 128 MiB.
        const WSAME = 4;
        /// P_ZEROES may be used; P_TRIM need not zero.
        const WZEROES = 8;
        /// Resync and verify requests carry a dagtag dependency.
        const RESYNC_DAGTAG = 16;
        /// New layout of the two-phase-commit request.
        const TWOPC_V2 = 32;
        /// A diskful node sends its new current UUID to diskless peers when the initial resync is skipped.
        const RS_SKIP_UUID = 64;
        /// P_ENABLE_REPLICATION(_NEXT) may be used.
        const RESYNC_WITHOUT_REPLICATION = 128;
        /// P_SIZES carries the bitmap granularity.
        const BM_BLOCK_SHIFT = 256;
        /// P_PEER_DAGTAG may precede the handshake packets.
        const RECONCILE_RECONNECT = 512;
    }

    /// dp_flags of data packets (§6.1).
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
    pub struct DpFlags: u32 {
        /// Obsolete, ignored.
        const HARDBARRIER = 1;
        /// Hint: synchronous write.
        const RW_SYNC = 2;
        /// The receiver may clear bits and answer with an "in sync" ack.
        const MAY_SET_IN_SYNC = 4;
        /// Obsolete hint.
        const UNPLUG = 8;
        /// Write through to stable storage before the write ack.
        const FUA = 16;
        /// Flush the volatile cache before this write.
        const FLUSH = 32;
        /// Discard.
        const DISCARD = 64;
        /// Answer with P_RECV_ACK (protocol B).
        const SEND_RECEIVE_ACK = 128;
        /// Answer with P_WRITE_ACK (protocol C, or while MAY_SET_IN_SYNC).
        const SEND_WRITE_ACK = 256;
        /// Set on P_WSAME.
        const WSAME = 512;
        /// Write zeroes.
        const ZEROES = 1024;
        const _ = !0;
    }

    /// Flags of P_UUIDS (bits 0 to 3) and P_UUIDS110 (§4.9).
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
    pub struct UuidFlags: u64 {
        /// The sender wants to be sync target.
        const DISCARD_MY_DATA = 1;
        /// The sender crashed as primary.
        const CRASHED_PRIMARY = 1 << 1;
        /// The disk is Inconsistent.
        const INCONSISTENT = 1 << 2;
        /// Adopt this UUID and become UpToDate without a resync.
        const SKIP_INITIAL_SYNC = 1 << 3;
        /// A primary created a new current UUID.
        const NEW_DATAGEN = 1 << 4;
        /// The sender is primary or has no primary neighbour.
        const STABLE = 1 << 5;
        /// The sender became stable.
        const GOT_STABLE = 1 << 6;
        /// The receiver must compare UUIDs now.
        const RESYNC = 1 << 7;
        /// The sender saw this peer before.
        const RECONNECT = 1 << 8;
        /// With RESYNC: the reason is a diskless primary.
        const DISKLESS_PRIMARY = 1 << 9;
        /// The sender was primary when it lost quorum.
        const PRIMARY_LOST_QUORUM = 1 << 10;
        /// The sender is sync target of another node.
        const SYNC_TARGET = 1 << 11;
        /// Bits 56 to 63 hold the node id of an unallocated bitmap slot.
        const HAS_UNALLOC = 1 << 12;
        const _ = !0;
    }

    /// Flags of a two-phase-commit request, `ff:2PC_V2` only (§5.4).
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
    pub struct TwopcFlags: u32 {
        /// Always set by senders.
        const HAS_FLAGS = 0x8000_0000;
        /// The COMMIT carries reachable_nodes; set in every state change request.
        const HAS_REACHABLE = 0x4000_0000;
        /// COMMIT: there are primaries but none has access to data.
        const PRI_INCAPABLE = 0x2000_0000;
        const _ = !0;
    }

    /// conn_flags of P_PROTOCOL (§4.5).
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
    pub struct ConnFlags: u32 {
        /// The sender's data may be discarded.
        const DISCARD_MY_DATA = 1;
        /// Only find out what a connection would do.
        const DRY_RUN = 2;
        /// Palisade's own, and sent to its engines only: the sender understands the P_ROSTER_* packets and
        /// P_BARRIER_NEG_ACK. It is no feature bit, because released engines take a peer with other features than theirs for
        /// a kernel.
        const ROSTER = 1 << 31;
        /// The same for P_SCRUB and P_SCRUB_DATA.
        const SCRUB = 1 << 30;
        /// With `ROSTER`: orders and reports have an annex.
        const ROSTER_ANNEX = 1 << 29;
        /// Like `ROSTER`, for P_RESTART.
        const RESTART = 1 << 28;
        const _ = !0;
    }

    /// dds_flags of P_SIZES and of a resize (§4.7, §5.4).
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
    pub struct DdsFlags: u16 {
        /// Assume that unconnected peers have the space.
        const FORCED = 1;
        /// Do not resync the new area.
        const NO_RESYNC = 2;
        const _ = !0;
    }
}

impl Features {
    /// What 8.4.11 offers (§4.2).
    pub const V84: Self = Self::from_bits_retain(15);
    /// What 9.2.18 offers (§4.2).
    pub const V9_2_18: Self = Self::from_bits_retain(127);
    /// What 9.2.19 and 9.3.3 add of what the engine speaks: [`Features::RECONCILE_RECONNECT`].
    pub const V9_2_19: Self = Self::V9_2_18.union(Self::RECONCILE_RECONNECT);
}

impl UuidFlags {
    /// The node id of the advertised unallocated slot, if [`Self::HAS_UNALLOC`] is set (§4.9).
    #[must_use]
    pub const fn unallocated_slot(self) -> Option<u8> {
        if self.contains(Self::HAS_UNALLOC) { Some((self.bits() >> 56) as u8) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_without_a_name_stay() {
        let mut flags = DpFlags::from_bits_retain(1 << 20 | 16);
        flags.remove(DpFlags::FUA);
        assert_eq!((flags & !DpFlags::FLUSH).bits(), 1 << 20);
    }

    #[test]
    fn unallocated_slot() {
        assert_eq!(UuidFlags::from_bits_retain(0x1f00_0000_0000_1020).unallocated_slot(), Some(31));
        assert_eq!(UuidFlags::STABLE.unallocated_slot(), None);
    }
}
