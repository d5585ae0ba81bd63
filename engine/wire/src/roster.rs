//! The packets of the roster. They are not DRBD's: a node sends them only after [`ConnFlags::ROSTER`] was agreed.
//!
//! Each states a whole situation, so a later one replaces an earlier one.

#[cfg(doc)]
use crate::ConnFlags;
use crate::body::{Body, Field, Reader, any, layout};
use crate::{Cmd, DecodeCtx, WireError};
use bitflags::bitflags;
use bytes::BytesMut;
use palisade_roster::{Ancestry, Encoded, NodeMask, Roster, Term, Voter};

bitflags! {
    /// What an order asks for. With neither `PROMISE` nor a roster it only asks for an answer.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct OrderFlags: u32 {
        /// Promise the term.
        const PROMISE = 1;
        /// Record the roster even if blank.
        const ADMIT = 2;
        /// Promise no other term for the length of a lease.
        const LEASE = 4;
    }

    /// A node's situation. With neither `IN_FORCE` nor `OFF` it does not know whether the volume has a roster.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct ReportFlags: u32 {
        /// The roster decides here.
        const IN_FORCE = 1;
        /// DRBD's generation identifiers decide here.
        const OFF = 2;
        /// With `OFF`: the node would accept a first roster.
        const READY = 4;
        /// With `IN_FORCE`: the record is a first roster, which the receiver is to accept.
        const FOUNDS = 8;
        /// With `OFF`: the receiver is to drop its roster.
        const DISSOLVES = 16;
        /// The node is a candidate or an owner.
        const LEADS = 32;
        /// The node is Primary, about to be so again after a restart, or connected to a Primary.
        const SEES_PRIMARY = 64;
        /// The disk may have lost its cache while a Primary wrote to it.
        const CRASHED = 128;
        /// The node is a sync target, and has fetched every block that it knew to differ.
        const DRAINED = 256;
        /// The node has no working disk, and keeps its record in a state file.
        const IN_FILE = 512;
        /// Its bitmap marks blocks that may well be equal, so a resync compares digests.
        const UNVERIFIED = 1024;
        /// Its disk or state file was restored from an older copy.
        const RESTORED = 2048;
        /// The node is a replica, and knows that it is no holder.
        const REMOVED = 4096;
        /// The node is Secondary, and has a read that waits until the holders agree.
        const READ_WAITS = 8192;
        /// The node has a [`RosterReport::rest`], has flushed every write, and has marked who may lack one.
        const AT_REST = 16384;
        /// With `AT_REST`: the node sees that the holders of its record are at rest and equal.
        const HOLDERS_AGREE = 32768;
        /// The ancestry in the annex is on the node's disk.
        const ANCESTRY_STORED = 1 << 16;
        /// If the rosters of the two nodes have diverged, the sender's yields.
        const DISCARDS = 1 << 17;
        /// An administrator has outdated the disk, so no term may start from it.
        const RESIGNED = 1 << 18;
        /// A command waits for an owner.
        const NEEDS_OWNER = 1 << 19;
        /// The node is the owner, and carries out P_FORWARD requests.
        const HOSTS = 1 << 20;
        /// The node is Primary and leads, and knows of no Primary that has led since its promotion.
        const IN_OFFICE = 1 << 21;
        /// The node's site survives the loss of a node without the votes of other sites.
        const VIABLE = 1 << 22;
        /// The node is being promoted, and asks the other sites to hand over.
        const APPLIES = 1 << 23;
        /// The node has peers at other sites, and its stored metadata says that its disk is Inconsistent.
        const INCONSISTENT = 1 << 24;
        /// The sender was promoted by force while the receiver was connected, so an earlier epoch of the receiver yields.
        const OVERRIDES = 1 << 25;
        /// The disk is new or was invalidated, so it has no data to keep.
        const EMPTY = 1 << 26;
        /// The node is a Primary that writes no more, and it has stored its serial after its last write.
        const QUIESCED = 1 << 27;
    }
}

macro_rules! encoded_fields {
    ($($type:ty),*) => {$(
        impl Field for $type {
            const LEN: usize = <$type as Encoded>::LEN;
            fn get(from: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
                let mut bytes = from.bytes(<Self as Field>::LEN)?;
                Self::decode(&mut bytes).ok_or_else(|| from.invalid(name, 0))
            }
            fn put(&self, out: &mut BytesMut) {
                let mut bytes = Vec::new();
                self.encode(&mut bytes);
                out.extend_from_slice(&bytes);
            }
        }
    )*};
}
encoded_fields!(NodeMask, Term, Option<Roster>, Voter, Option<Ancestry>);

layout! {
    /// P_ROSTER_ORDER.
    #[derive(Default)]
    RosterOrder: 104 bytes, pad 0, check any;
    {
        /// Increases with each order; echoed in [`RosterReport::answers`].
        serial: u64,
        /// The receiver's [`RosterReport::incarnation`]. Another incarnation answers, but does not obey.
        incarnation: u64,
        /// What to do.
        flags: OrderFlags,
        /// The sender's term.
        term: Term,
        /// The roster to record.
        roster: Option<Roster>,
        /// The holders that are equal, and the learners that follow them.
        current: NodeMask,
        /// To a target, the one node that it resyncs from. To a source, itself.
        source: NodeMask,
        /// The nodes that are to resync. A decided roster has removed them.
        targets: NodeMask,
        /// The targets that get every write, and whose source knows of all that they missed.
        closing: NodeMask,
        /// Increases whenever a target joins `closing`.
        round: u64,
    }
}

layout! {
    /// P_ROSTER_REPORT.
    #[derive(Default)]
    RosterReport: 136 bytes, pad 0, check any;
    {
        /// The sender's situation.
        flags: ReportFlags,
        /// What it has on stable storage.
        voter: Voter,
        /// The serial that it has on stable storage.
        serial: u32,
        /// The highest serial that it has seen from the receiver.
        seen: u32,
        /// Changes whenever it may have lost a cache or its record; 0 if it cannot store a record.
        incarnation: u64,
        /// The serial of the receiver's last order that it has carried out.
        answers: u64,
        /// The nodes for which its bitmap has bits.
        differs: NodeMask,
        /// The nodes that it asks the owner to remove from the holders, and not to resync.
        evict: NodeMask,
        /// The nodes in its configuration.
        configured: NodeMask,
        /// The connected nodes that report `REMOVED`.
        removed: NodeMask,
        /// With `READY`: its current UUID.
        generation: u64,
        /// From a source to a closing target: the round as of which it has no bits left for it; else 0.
        mark: u64,
        /// From a target: the mark up to which its disk has everything on stable storage; else 0.
        filled: u64,
        /// A random number that it keeps while its data does not change, drawn when a reader needs it; else 0.
        rest: u64,
    }
}

layout! {
    /// P_ROSTER_WITNESS.
    #[derive(Default)]
    RosterWitness: 8 bytes, pad 0, check any;
    {
        /// A node that the sender is not connected to.
        node: u32,
        /// The highest serial that the sender has seen from it.
        serial: u32,
    }
}

layout! {
    /// What follows an order or a report if [`ConnFlags::ROSTER_ANNEX`] was agreed.
    #[derive(Default)]
    RosterAnnex: 288 bytes, pad 0, check any;
    {
        /// What the roster descends from.
        ancestry: Option<Ancestry>,
        /// In a report: the node that resyncs the sender, or else those that could.
        sources: NodeMask,
        /// Sectors. In a report, those of the volume; in an order, those in which the current holders are equal.
        size: u64,
        /// From a source to a target that no owner directs: it has no marks for the target, and no write in progress. The
        /// number changes with every write. Else 0.
        idle: u64,
        /// In a report: the nodes of the sender's site.
        site: NodeMask,
        /// In an order: the age of the oldest write that is on its way to a learner.
        backlog_seconds: u32,
        /// In an order to a learner: how much it lacks.
        backlog_bytes: u64,
    }
}

/// P_ANNEXED_ORDER and P_ANNEXED_REPORT. They are boxed so that other packets stay small.
pub type Annexed<T> = Box<(T, RosterAnnex)>;

impl<T: Body> Body for Annexed<T> {
    fn len_range(cmd: Cmd, ctx: &DecodeCtx) -> (usize, usize) {
        let len = T::len_range(cmd, ctx).0 + RosterAnnex::len_range(cmd, ctx).0;
        (len, len)
    }

    fn get(from: &mut Reader<'_>, ctx: &DecodeCtx) -> Result<Self, WireError> {
        Ok(Self::new((T::get(from, ctx)?, RosterAnnex::get(from, ctx)?)))
    }

    fn put(&self, cmd: Cmd, ctx: &DecodeCtx, out: &mut BytesMut) -> Result<(), WireError> {
        self.0.put(cmd, ctx, out)?;
        self.1.put(cmd, ctx, out)
    }
}
