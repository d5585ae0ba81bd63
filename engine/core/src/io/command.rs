//! What an administrator can ask for.

use super::*;

/// What an administrator (or the daemon on her behalf) can ask for.
#[derive(Clone, Debug)]
pub enum Command {
    /// Add a volume, diskless.
    NewVolume {
        /// Volume number.
        vnr: VolumeNr,
        /// Device minor, for handlers and status.
        minor: u32,
    },
    /// Remove a volume (must be diskless and unused).
    DelVolume(VolumeNr),
    /// Add a peer; the connection is StandAlone.
    NewPeer(PeerSpec),
    /// Remove a peer (must be StandAlone).
    DelPeer(NodeId),
    /// Drop the bitmap slot of a removed peer.
    ForgetPeer(NodeId),
    /// Attach a disk.
    Attach {
        /// Volume.
        vnr: VolumeNr,
        /// The device and its metadata.
        backing: Box<Backing>,
        /// Disk options.
        disk: DiskConfig,
    },
    /// Detach the disk.
    Detach {
        /// Volume.
        vnr: VolumeNr,
        /// Do not wait, do not ask.
        force: bool,
    },
    /// The volume is meant to be without a disk: a client of its peers, until a disk is attached.
    SetClient(VolumeNr),
    /// A new volume has a state file, in which it votes while it has no disk ([`Output::StoreVote`]).
    RestoreVote {
        /// Volume.
        vnr: VolumeNr,
        /// What the file holds: `None` if it has no valid record of the volume.
        ledger: Option<Box<Ledger>>,
    },
    /// Whether users of a dead engine's device wait for this node to become Primary again. Where a roster is in force, no other
    /// node leads meanwhile unless it is promoted, and this Primary fails its I/O if one has.
    ExpectTakeover(bool),
    /// Asks the peers whether this engine may restart now. After a success, no other one may.
    PlanRestart,
    /// This engine keeps running, although it was allowed to restart.
    CancelRestart,
    /// This engine is about to be replaced, and starts no request from now on. Succeeds when the next one will have nothing to resync.
    Quiesce,
    /// Start connecting.
    Connect {
        /// Peer.
        peer: NodeId,
        /// Become sync target if a split brain is found.
        discard_my_data: bool,
        /// Only tell what would happen.
        tentative: bool,
    },
    /// Stop the connection.
    Disconnect {
        /// Peer.
        peer: NodeId,
        /// Do not ask the peer.
        force: bool,
    },
    /// Become Primary.
    Promote {
        /// Consider local data as UpToDate, unreachable peers as Outdated.
        force: bool,
    },
    /// Become Secondary.
    Demote {
        /// Fail pending I/O and ignore openers.
        force: bool,
    },
    /// Mark own data as superseded.
    Outdate(VolumeNr),
    /// Make own data the target of a resync.
    Invalidate {
        /// Volume.
        vnr: VolumeNr,
        /// Only this peer may be the source.
        from: Option<NodeId>,
        /// Set all bits first (a full resync).
        reset_bitmap: bool,
    },
    /// Make the peer's data the target of a resync.
    InvalidateRemote {
        /// Volume.
        vnr: VolumeNr,
        /// Peer.
        peer: NodeId,
        /// Set all bits first (a full resync).
        reset_bitmap: bool,
    },
    /// Use another part of the backing devices: what they have room for, or less.
    Resize(Resize),
    /// Start a new data generation.
    NewCurrentUuid {
        /// Volume.
        vnr: VolumeNr,
        /// Declare all replicas equal.
        clear_bitmap: bool,
        /// Make this node the source of a full resync.
        force_resync: bool,
    },
    /// Answered when every connected peer has answered a ping, or is known to be lost.
    AskPeers,
    /// Freeze the I/O of the whole resource.
    SuspendIo(VolumeNr),
    /// Thaw it.
    ResumeIo(VolumeNr),
    /// Pause a resync.
    PauseSync {
        /// Volume.
        vnr: VolumeNr,
        /// Peer.
        peer: NodeId,
    },
    /// Continue a paused resync.
    ResumeSync {
        /// Volume.
        vnr: VolumeNr,
        /// Peer.
        peer: NodeId,
    },
    /// Whether another volume of this host is resynced before this one.
    LetOtherVolumeFirst {
        /// Volume.
        vnr: VolumeNr,
        /// Resyncs of the volume wait.
        waits: bool,
    },
    /// Start an online verify, or tell the running one where to stop.
    Verify {
        /// Volume.
        vnr: VolumeNr,
        /// Peer.
        peer: NodeId,
        /// First sector; where the last one stopped, if not given.
        start: Option<u64>,
        /// Sector to stop at; the end of the device, if not given.
        stop: Option<u64>,
    },
    /// Change resource options.
    SetResource(ResourceConfig),
    /// Change network options of a peer.
    SetNet {
        /// Peer.
        peer: NodeId,
        /// New options, complete.
        net: Box<NetConfig>,
    },
    /// A peer gets a disk, or is without one from now on; the connection stays.
    SetDiskful {
        /// Peer.
        peer: NodeId,
        /// Whether it is to have a disk (`bitmap yes`).
        diskful: bool,
    },
    /// Change disk options.
    SetDisk {
        /// Volume.
        vnr: VolumeNr,
        /// New options, complete.
        disk: DiskConfig,
    },
    /// Change the resync controller's options of one peer and volume.
    SetPeerDevice {
        /// Volume.
        vnr: VolumeNr,
        /// Peer.
        peer: NodeId,
        /// New options, complete.
        opts: PeerDeviceConfig,
    },
    /// Demote, disconnect and detach everything; answered when all of it happened.
    Down,
}
