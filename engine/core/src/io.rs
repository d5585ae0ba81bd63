//! What goes into the core and what comes out of it: the whole contract with the world.
//!
//! The caller runs this loop and nothing else:
//!
//! 1. `core.handle(now, input)` for whatever happened;
//! 2. drain `core.poll_output()` until it is empty and carry each output out **in order per target**:
//!    packets of one stream of one link stay in order; everything else may be reordered freely;
//! 3. `core.next_timeout()` says when to call `handle(now, Input::Timer)` at the latest.
//!
//! Ordering rules (what the core relies on):
//! - an output that needs another one to be durable first is only emitted after the completion of that
//!   one came in. The caller therefore never has to order disk against network;
//! - `DiskWrite` completes when the backing device reports completion (perhaps in a volatile cache);
//!   with `fua` it completes when the data is on stable storage;
//! - `DiskFlush` completes when every write of that volume **completed before it was issued** is stable;
//! - `MetaWrite` completes when the bytes are on stable storage, and so is every *data* write of the volume that
//!   completed before the `MetaWrite` was issued (an extent leaves the journal that way);
//! - `RevokeReads` takes effect before the outputs that follow it are carried out;
//! - every I/O output is answered by exactly one `IoDone`, also after `DropBacking` or the loss of a link;
//! - data of overlapping writes in flight at once is undefined: the core never has two.
//!
//! Payloads are [`bytes::Bytes`] handles; the core stores and forwards them, and copies data only where two
//! Primaries write the same blocks.

use crate::auth::DigestAlg;
use crate::config::{DiskConfig, NetConfig, PeerDeviceConfig, ResourceConfig};
use crate::state::State;
use crate::types::{NodeId, VolumeNr};
use bytes::Bytes;
use palisade_metadata::newer::Newer;
use palisade_metadata::{Bitmap, Layout, Superblock};
pub use palisade_roster::Ledger;
use palisade_wire::Packet;
mod command;

pub use command::Command;
pub use palisade_wire::Stream;

/// Identifies an administrator's command; chosen by the caller, echoed in [`Output::AdminDone`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct AdminId(pub u64);

/// Identifies a front-end request; chosen by the caller, echoed in [`Output::BlockDone`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BlockId(pub u64);

/// Identifies a disk or metadata operation; chosen by the core, echoed in [`Input::IoDone`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IoId(pub u64);

/// Identifies a handler run; chosen by the core, echoed in [`Input::HandlerDone`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HandlerId(pub u64);

/// The device reported an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IoError;

/// What a front end asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BlockOp {
    /// Read `len` bytes (a multiple of 512, at most 1 MiB).
    Read {
        /// First sector.
        sector: u64,
        /// Bytes.
        len: u32,
    },
    /// Write the payload (a multiple of 512 bytes, at most 1 MiB).
    Write {
        /// First sector.
        sector: u64,
        /// Payload.
        data: Bytes,
        /// Complete only when stable on every replica that acknowledges it.
        fua: bool,
    },
    /// Discard. The range reads as zeroes afterwards, or as before if some disk gives no space back; alike on all
    /// replicas.
    Discard {
        /// First sector.
        sector: u64,
        /// Bytes, at most 128 MiB.
        len: u32,
    },
    /// Write zeroes, giving the space back if `unmap`.
    WriteZeroes {
        /// First sector.
        sector: u64,
        /// Bytes, at most 128 MiB.
        len: u32,
        /// Whether the replicas may unmap.
        unmap: bool,
    },
    /// Everything completed before is stable when this completes: on the own disk and on every replica connected by
    /// protocol C. If the own disk is not UpToDate, on every connected replica.
    Flush,
}

impl BlockOp {
    /// Whether it changes data.
    pub(crate) fn is_write(&self) -> bool {
        !matches!(self, Self::Flush | Self::Read { .. })
    }

    /// First sector and bytes; a flush has none.
    pub(crate) fn range(&self) -> (u64, u64) {
        match self {
            Self::Flush => (0, 0),
            Self::Write { sector, data, .. } => (*sector, data.len() as u64),
            Self::Read { sector, len }
            | Self::Discard { sector, len }
            | Self::WriteZeroes { sector, len, .. } => (*sector, u64::from(*len)),
        }
    }
}

/// Result of a front-end request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BlockResult {
    /// Done (no data).
    Done,
    /// Data of a read.
    Data(Bytes),
    /// I/O error: no replica could serve it, or policy says to fail.
    IoError,
    /// Not Primary any more (or going away), or a Secondary cannot serve this read just now.
    NotPrimary,
    /// Outside of the device, misaligned or too large.
    Invalid,
}

/// A backing device whose metadata the caller has read; handed in with [`Command::Attach`].
#[derive(Clone, Debug)]
pub struct Backing {
    /// The superblock as it is on disk. Must be clean (activity log applied).
    pub superblock: Superblock,
    /// The bitmap, all slots.
    pub bitmap: Bitmap,
    /// Where everything is; its `usable_sectors` bounds the data.
    pub layout: Layout,
    /// Logical block size of the backing device, bytes.
    pub logical_block_size: u32,
    /// Physical block size, bytes.
    pub physical_block_size: u32,
    /// Bytes that are given back at once, where they are aligned to that; 0: discards are not supported.
    pub discard_granularity: u32,
    /// A discarded range reads back as zeroes.
    pub discard_zeroes: bool,
    /// What [`Output::Newer`] said last, also before a restart.
    pub newer: Option<Newer>,
}

/// Parameters of a new peer.
#[derive(Clone, Debug)]
pub struct PeerSpec {
    /// The peer's node id.
    pub id: NodeId,
    /// Connection name, normally the peer's host name.
    pub name: String,
    /// Network options.
    pub net: NetConfig,
    /// Whether the peer is configured to have a disk (`bitmap yes`).
    pub diskful: bool,
}

/// How the size of a volume is to change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resize {
    /// Volume.
    pub vnr: VolumeNr,
    /// Sectors wanted; 0: all there is room for.
    pub size_sectors: u64,
    /// Peers that are away have room for it.
    pub assume_peer_has_space: bool,
    /// What is added is equal everywhere already.
    pub assume_clean: bool,
    /// Stripes of the activity log, if they are to change.
    pub al_stripes: Option<u32>,
    /// Blocks of 4 KiB of each, if that is to change.
    pub al_stripe_size_4k: Option<u32>,
}

/// How large the devices of a volume are now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Measured {
    /// Bytes of the device with the metadata.
    pub meta_bytes: u64,
    /// Sectors of the data device, if that is another one.
    pub data_sectors: Option<u64>,
}

/// Everything that can happen to a core.
#[derive(Clone, Debug)]
pub enum Input {
    /// A command.
    Admin(AdminId, Command),
    /// A request of a front end.
    Block {
        /// Echoed in the completion.
        id: BlockId,
        /// Volume.
        vnr: VolumeNr,
        /// What to do.
        op: BlockOp,
    },
    /// The number of front-end openers of a volume changed (used for demotion and promotion rules).
    Openers {
        /// Volume.
        vnr: VolumeNr,
        /// Open for writing.
        rw: u32,
        /// Open read-only.
        ro: u32,
        /// The readers may all be probes like udev's, which close the device without being asked.
        only_probes: bool,
    },
    /// Both sockets to the peer are up; answers [`Output::Connect`].
    LinkUp {
        /// Peer.
        peer: NodeId,
        /// This node accepted the control socket (`RESOLVE_CONFLICTS`, `spec/wire-protocol.md` §2.3).
        resolve_conflicts: bool,
    },
    /// The link broke, or bytes came that are no packet. Also the answer to [`Output::CloseLink`].
    LinkDown {
        /// Peer.
        peer: NodeId,
        /// What happened.
        why: LinkError,
    },
    /// A decoded packet. Only delivered between `LinkUp` and `LinkDown`.
    Packet {
        /// Peer.
        peer: NodeId,
        /// Stream it came on.
        stream: Stream,
        /// Volume of the header.
        volume: Option<u16>,
        /// Fixed part.
        packet: Packet,
        /// Digest between fixed part and data.
        digest: Bytes,
        /// Bulk data.
        data: Bytes,
    },
    /// A disk or metadata operation or a digest is finished.
    IoDone {
        /// From the output.
        id: IoId,
        /// `Ok(data)` for reads, `Ok(bytes)` for digests, `Ok(empty)` otherwise.
        result: Result<Bytes, IoError>,
    },
    /// The answer to [`Output::Measure`].
    Measured {
        /// Volume.
        vnr: VolumeNr,
        /// `None` if the devices could not be asked.
        found: Option<Measured>,
    },
    /// A handler ended.
    HandlerDone {
        /// From the output.
        id: HandlerId,
        /// Exit status; `None` if it could not be started, was killed or timed out.
        exit: Option<i32>,
    },
    /// A step of a scrub; only for a core [with scrub](crate::Core::with_scrub).
    Scrub {
        /// Volume.
        vnr: VolumeNr,
        /// What to do.
        request: crate::scrub::messages::Request,
    },
    /// Time passed.
    Timer,
}

/// Why a link ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkError {
    /// Closed by the peer or reset.
    BrokenPipe,
    /// Undecodable bytes.
    Protocol,
    /// Closed because the core asked for it.
    Closed,
    /// Could not send for too long.
    SendTimeout,
}

/// Parameters the packet codec needs; they change in the middle of a stream, so every change is an output
/// which takes effect for the packets after it ([`Output::SetCodec`]).
pub type CodecCtx = palisade_wire::DecodeCtx;

/// Everything a core wants done.
#[derive(Clone, Debug)]
pub enum Output {
    /// Answer to a command.
    AdminDone(AdminId, Result<(), crate::AdminError>),
    /// Answer to a front-end request.
    BlockDone(BlockId, BlockResult),
    /// Ends what [`crate::Core::grant_reads`] has granted. It comes before the other outputs of its input, and has to take
    /// effect before any of them does.
    RevokeReads(VolumeNr),
    /// Start trying to get a link (listen and connect, `spec/wire-protocol.md` §2.3) until it is up or
    /// `CloseLink` comes.
    Connect(NodeId),
    /// Close the link (after having sent what was queued before) or stop trying. Answer with `LinkDown`
    /// when a link was up.
    CloseLink(NodeId),
    /// Send a packet.
    Send {
        /// Peer.
        peer: NodeId,
        /// Stream.
        stream: Stream,
        /// Volume for the header.
        volume: Option<u16>,
        /// Fixed part.
        packet: Packet,
        /// Digest between fixed part and data, or empty.
        digest: Bytes,
        /// Bulk data, or empty.
        data: Bytes,
    },
    /// From the next packet on, in the direction given, use these parameters.
    SetCodec {
        /// Peer.
        peer: NodeId,
        /// For packets received (`true`) or sent (`false`).
        receive: bool,
        /// Parameters.
        ctx: CodecCtx,
    },
    /// Read from the backing device.
    DiskRead {
        /// For `IoDone`.
        id: IoId,
        /// Volume.
        vnr: VolumeNr,
        /// First sector.
        sector: u64,
        /// Bytes.
        len: u32,
    },
    /// Write to the backing device.
    DiskWrite {
        /// For `IoDone`.
        id: IoId,
        /// Volume.
        vnr: VolumeNr,
        /// First sector.
        sector: u64,
        /// Payload.
        data: Bytes,
        /// Stable when complete.
        fua: bool,
    },
    /// Discard on, or write zeroes to, the backing device.
    DiskZero {
        /// For `IoDone`.
        id: IoId,
        /// Volume.
        vnr: VolumeNr,
        /// First sector.
        sector: u64,
        /// Bytes.
        len: u32,
        /// The space may be given back. The range has to read as zeroes all the same.
        unmap: bool,
    },
    /// Flush the backing device's volatile cache.
    DiskFlush {
        /// For `IoDone`.
        id: IoId,
        /// Volume.
        vnr: VolumeNr,
    },
    /// Compute a digest; it takes as long as it takes, other outputs do not wait for it.
    Digest {
        /// For `IoDone`.
        id: IoId,
        /// Algorithm.
        alg: DigestAlg,
        /// What to digest.
        data: Bytes,
    },
    /// Write to the metadata device, durably.
    MetaWrite {
        /// For `IoDone`.
        id: IoId,
        /// Volume.
        vnr: VolumeNr,
        /// Absolute byte position, a multiple of 4096.
        pos: u64,
        /// A multiple of 4096 bytes.
        data: Bytes,
    },
    /// See how large the backing devices are now, and answer [`Input::Measured`].
    Measure(VolumeNr),
    /// The metadata lies in a new place. Whoever keeps a note of where it was seen (`spec/metadata.md` §10.2) writes it
    /// now, before what follows.
    MetadataMoved {
        /// Volume.
        vnr: VolumeNr,
        /// Internal metadata is at the end of a device of so many bytes. The device may have grown since.
        end: u64,
    },
    /// Keep this over a restart, before what follows; `None`: the own disk lacks nothing that is known.
    Newer {
        /// Volume.
        vnr: VolumeNr,
        /// To be given back with the disk.
        newer: Option<Newer>,
    },
    /// Replace the record of a volume in the state file, durably; `None`: remove it. Only after [`Command::RestoreVote`].
    StoreVote {
        /// For `IoDone`.
        id: IoId,
        /// Volume.
        vnr: VolumeNr,
        /// The record.
        ledger: Option<Box<Ledger>>,
    },
    /// The backing device is not used any more: release it (after all its operations completed).
    DropBacking(VolumeNr),
    /// The size a front end should show changed, bytes; 0 until known.
    DeviceSize {
        /// Volume.
        vnr: VolumeNr,
        /// Bytes.
        size: u64,
    },
    /// Whether front ends may serve the volumes: this node is Primary. `present: false` means take them away now.
    FrontEnd {
        /// Primary.
        present: bool,
    },
    /// Run a handler and report its exit.
    RunHandler {
        /// For `HandlerDone`.
        id: HandlerId,
        /// What to run and its environment.
        call: HandlerCall,
    },
    /// Keep or restore the last whole image of an asynchronous replica. Report the end like that of a handler: 0 for success.
    Image {
        /// For `HandlerDone`.
        id: HandlerId,
        /// Volume.
        vnr: VolumeNr,
        /// What to do.
        task: ImageTask,
    },
    /// A result of a scrub or of a repair.
    Scrub {
        /// Volume.
        vnr: VolumeNr,
        /// What happened.
        event: crate::scrub::messages::Event,
    },
    /// These states are in force from here on. Others may follow within the same input: whoever tells of
    /// every step looks at [`crate::Core::status_in`].
    States(Box<State>),
    /// Something visible changed; look at [`crate::Core::status`].
    Event(Event),
    /// A line for the log, in the field's words.
    Log {
        /// How important.
        level: LogLevel,
        /// What it is about, e.g. `r0/0 bob`.
        scope: String,
        /// Text.
        text: String,
    },
}

/// Importance of a log line.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LogLevel {
    /// Something an administrator must see.
    Error,
    /// Something odd.
    Warn,
    /// State changes.
    Info,
    /// Details.
    Debug,
}

/// See [`Output::Image`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ImageTask {
    /// Durably save each block before it is overwritten, for as long as [`crate::Core::image_id`] stays the same.
    Keep,
    /// Write the saved blocks back, if there is an image.
    Restore,
}

/// A handler to run (`spec/state-machine.md` §14). The daemon adds what it knows itself (configuration file,
/// host names, addresses, backing devices).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HandlerCall {
    /// `fence-peer`, `before-resync-target`, ...
    pub name: &'static str,
    /// Volume it concerns, if a single one.
    pub vnr: Option<VolumeNr>,
    /// Peer it concerns.
    pub peer: Option<NodeId>,
    /// Connection state name for `DRBD_CSTATE`.
    pub cstate: Option<&'static str>,
    /// Mask for `UP_TO_DATE_NODES`.
    pub up_to_date_nodes: Option<u32>,
}

/// What changed; the details are in the status snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Event {
    /// Role, suspension, ...
    Resource,
    /// Disk state, size, quorum.
    Device(VolumeNr),
    /// Connection state or peer role.
    Connection(NodeId),
    /// Replication state, peer disk, resync progress.
    PeerDevice(NodeId, VolumeNr),
    /// A peer was removed.
    ConnectionGone(NodeId),
    /// A volume was removed.
    DeviceGone(VolumeNr),
}
