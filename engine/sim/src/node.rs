//! One simulated machine: its configuration, its devices, and the core while it runs.

use crate::bypass::{Bypass, Grants};
use crate::drive::Drive;
use palisade_core::config::{CoreConfig, DiskConfig, Fencing, NetConfig, PeerDeviceConfig, ResourceConfig};
use palisade_core::io::PeerSpec;
use palisade_core::types::{NodeId, NodeMask, VolumeNr};
use palisade_core::{AdminError, Core, RuleSet};
use palisade_wire::Features;
use palisade_wire::enums::{DiskState, WireProtocol};
use std::collections::{BTreeMap, BTreeSet};

/// The first volume. Only the family of clusters has more.
pub const VOLUME: VolumeNr = VolumeNr(0);
/// What a handler does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scripted {
    /// Exit status; `None`: it is killed.
    pub exit: Option<i32>,
    /// It runs so long, nanoseconds; any time if not given.
    pub after: Option<u64>,
}

/// How a node is configured; survives its crashes.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Name in scenarios.
    pub name: String,
    /// Resource options.
    pub resource: ResourceConfig,
    /// Network options towards each node (its own place is unused).
    pub net: Vec<NetConfig>,
    /// Nodes of different sites are connected with protocol A, whatever `net` says.
    pub site: u8,
    /// Disk options.
    pub disk: DiskConfig,
    /// Options of the resync controller.
    pub peer_device: PeerDeviceConfig,
    /// Volumes, each with devices of its own.
    pub volumes: u16,
    /// Sectors of each data device; 0: intentionally diskless.
    pub sectors: u64,
    /// The metadata is at the end of the data device, which may grow.
    pub internal: bool,
    /// Bitmap slots of its metadata.
    pub max_peers: u32,
    /// Handlers by name; those not named succeed, but for fence-peer, which is killed.
    pub handlers: BTreeMap<String, Scripted>,
    /// Peers without a connection object.
    pub unconfigured: BTreeSet<usize>,
    /// It behaves as the kernel's DRBD 9.2.
    pub kernel: bool,
    /// As a kernel it is 9.2.18: it does not compare positions in the stream of a lost Primary when it connects.
    pub kernel_18: bool,
    /// It offers the roster to its peers.
    pub roster: bool,
    /// Its reads use leases.
    pub leases: bool,
    /// It offers scrubs, and the run has some.
    pub scrub: bool,
    /// Whether its reads bypass the core.
    pub bypass: Bypass,
    /// Rules that it leaves out.
    pub without: RuleSet,
}

impl NodeConfig {
    /// The network options towards node `n`, which is at that site.
    #[must_use]
    pub fn net_to(&self, n: usize, site: u8) -> NetConfig {
        let mut net = self.net[n].clone();
        if site != self.site {
            (net.protocol, net.fencing, net.two_primaries) = (WireProtocol::A, Fencing::DontCare, false);
        }
        net
    }

    /// Defaults for one of `nodes` nodes.
    #[must_use]
    pub fn new(name: &str, nodes: usize, sectors: u64) -> Self {
        Self {
            name: name.into(),
            resource: ResourceConfig::default(),
            net: vec![NetConfig::default(); nodes],
            site: 0,
            disk: DiskConfig::default(),
            peer_device: PeerDeviceConfig::default(),
            volumes: 1,
            sectors,
            internal: false,
            max_peers: nodes.saturating_sub(1).max(1) as u32,
            handlers: BTreeMap::new(),
            unconfigured: BTreeSet::new(),
            kernel: false,
            kernel_18: false,
            roster: false,
            leases: true,
            scrub: false,
            bypass: Bypass::Never,
            without: RuleSet::empty(),
        }
    }
}

/// A disk or metadata operation in flight.
#[derive(Clone, Debug)]
pub enum PendingIo {
    /// Read.
    Read {
        /// First sector.
        sector: u64,
        /// Bytes.
        len: u32,
    },
    /// Write, discard or write-zeroes.
    Write {
        /// First sector.
        sector: u64,
        /// New contents.
        stamps: Vec<u64>,
        /// Stable on completion.
        fua: bool,
    },
    /// A replacement of the state file.
    Vote(Option<Box<palisade_core::Ledger>>),
    /// A digest being computed.
    Digest(bytes::Bytes),
    /// Flush of what was completed up to that sequence number.
    Flush(u64),
    /// Metadata write, after a flush of the data completed up to that sequence number.
    Meta {
        /// Byte position.
        pos: u64,
        /// Blocks.
        data: bytes::Bytes,
        /// See above.
        flush: u64,
    },
}

/// A front-end request in progress.
#[derive(Clone, Debug)]
pub struct Request {
    /// What it does.
    pub kind: RequestKind,
    /// Volume.
    pub vnr: VolumeNr,
    /// First sector.
    pub sector: u64,
    /// Sectors.
    pub count: u64,
    /// When it was issued, nanoseconds.
    pub issued: u64,
    /// The term of office as Primary in which it was issued.
    pub era: u64,
    /// That term had not ended yet.
    pub on_primary: bool,
}

/// A reader's use of a volume. Times are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    /// The node's last term as Primary when the first read completed, and when that was.
    pub era: u64,
    pub since: u64,
    /// When another node completed a write that it had issued after that.
    pub overtaken: Option<u64>,
}

/// Kinds of front-end requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    /// Read.
    Read,
    /// Write, discard, write-zeroes.
    Write {
        /// Forced unit access.
        fua: bool,
    },
    /// Flush.
    Flush,
}

/// A machine.
#[derive(Clone, Debug)]
pub struct Node {
    /// Configuration.
    pub config: NodeConfig,
    /// Runs while this is `Some`.
    pub core: Option<Box<Core>>,
    /// What the core holds as one number, if it was asked for since the last input.
    pub likeness: Option<u64>,
    /// Its connections when the present input came.
    pub connected_before: NodeMask,
    /// It was connected, or Primary, since it started: until then the peers may go on without it.
    pub joined: bool,
    /// Counts starts: events of former lives are ignored.
    pub life: u64,
    /// The devices of each volume.
    pub drives: Vec<Drive>,
    /// The grants of each volume.
    pub grants: Vec<Grants>,
    /// Operations in flight.
    pub ios: BTreeMap<u64, (VolumeNr, PendingIo)>,
    /// The writes of data among them. A verify has thousands of reads in flight, which no check has to look at.
    pub writing: BTreeSet<u64>,
    /// When the timer event is due, if one is queued, and its number.
    pub timer: Option<(u64, u64)>,
    /// Calls of the timer at one moment.
    pub timer_calls: (u64, u32),
    /// Front ends may be served.
    pub front_end: bool,
    /// Term of office, unique in the cluster; changes with every promotion.
    pub era: u64,
    /// The volumes whose disk was Failed or Outdated in the last states.
    pub leaving: Vec<VolumeNr>,
    /// Requests in progress by number.
    pub requests: BTreeMap<u64, Request>,
    /// Commands in progress: number to text.
    pub commands: BTreeMap<u64, String>,
    /// Answers.
    pub answers: BTreeMap<u64, Result<(), AdminError>>,
    /// Writers that hold the device open.
    pub openers: u32,
    /// A reader holds the devices open.
    pub reader: bool,
    /// The volumes that it has read as a Secondary.
    pub(crate) readings: BTreeMap<VolumeNr, Reading>,
    /// Neither quorum nor fencing would keep the promotion that is under way from causing a split brain.
    pub promotion_splits: bool,
    /// At some time since its promotion it had no UpToDate disk.
    pub served_without_disk: bool,
    /// As a Primary it was resynced, or served a peer's data, after another Primary had completed writes.
    pub resynced_as_deposed: bool,
    /// Each write of metadata takes so much longer, nanoseconds.
    pub metadata_slow: u64,
    /// Handlers run so far.
    pub handlers_run: Vec<String>,
}

impl Node {
    /// A machine that is down, its devices empty.
    #[must_use]
    pub fn new(config: NodeConfig) -> Self {
        Self {
            drives: (0..config.volumes).map(|_| Drive::new(&config)).collect(),
            grants: vec![Grants::default(); config.volumes.into()],
            config,
            core: None,
            likeness: None,
            connected_before: NodeMask::EMPTY,
            joined: false,
            life: 0,

            ios: BTreeMap::new(),
            writing: BTreeSet::new(),
            timer: None,
            timer_calls: (0, 0),
            front_end: false,
            era: 0,
            leaving: Vec::new(),
            requests: BTreeMap::new(),
            commands: BTreeMap::new(),
            answers: BTreeMap::new(),

            openers: 0,
            reader: false,
            readings: BTreeMap::new(),
            promotion_splits: false,
            resynced_as_deposed: false,
            served_without_disk: false,
            metadata_slow: 0,
            handlers_run: Vec::new(),
        }
    }

    /// The devices of a volume.
    #[must_use]
    pub fn drive(&self, v: VolumeNr) -> &Drive {
        &self.drives[usize::from(v.0)]
    }

    /// The devices of a volume, to change them.
    pub fn drive_mut(&mut self, v: VolumeNr) -> &mut Drive {
        &mut self.drives[usize::from(v.0)]
    }

    /// The first sector and the stamps of each write in flight to a volume.
    pub(crate) fn writes_in_flight(&self, v: VolumeNr) -> impl Iterator<Item = (u64, &[u64])> {
        self.writing.iter().filter_map(move |id| match self.ios.get(id)? {
            (vnr, PendingIo::Write { sector, stamps, .. }) if *vnr == v => Some((*sector, stamps.as_slice())),
            _ => None,
        })
    }

    /// The state of a volume's disk; Diskless while the node is down.
    #[must_use]
    pub fn disk(&self, v: VolumeNr) -> DiskState {
        self.core.as_ref().map_or(DiskState::Diskless, |c| c.state().disk(v))
    }

    /// The backing devices become larger, under a running engine or not.
    pub fn grow(&mut self, sectors: u64) {
        if self.diskful() && sectors > self.config.sectors {
            self.config.sectors = sectors;
            self.drives.iter_mut().for_each(|drive| drive.grow(sectors));
        }
    }

    /// Whether it is meant to have a disk.
    #[must_use]
    pub fn diskful(&self) -> bool {
        self.config.sectors > 0
    }

    /// A fresh core for this node.
    #[must_use]
    pub fn boot(&self, id: NodeId, seed: [u8; 32]) -> Core {
        let config =
            CoreConfig { name: "r0".into(), node_id: id, resource: self.config.resource.clone(), seed };
        let mut core = Core::new(config).with_kernel_pace().without(self.config.without);
        core.use_leases(self.config.leases);
        let scrubs = self.config.scrub && !self.config.kernel;
        let core = if scrubs { core.with_scrub(crate::scrub::CHUNK) } else { core };
        match (self.config.kernel, self.config.kernel_18) {
            (false, _) if self.config.roster => core.with_roster(),
            (false, _) => core,
            (true, false) => core.as_kernel(Features::V9_2_19),
            (true, true) => core.as_kernel(Features::V9_2_18),
        }
    }

    /// Creates the metadata of every volume.
    ///
    /// # Errors
    /// The metadata code's own.
    pub fn create_md(&self) -> anyhow::Result<()> {
        self.drives.iter().try_for_each(|drive| drive.create_md(self.config.max_peers))
    }

    /// The peer object for another node.
    #[must_use]
    pub fn peer_spec(&self, id: NodeId, peer: &Self) -> PeerSpec {
        PeerSpec {
            id,
            name: peer.config.name.clone(),
            net: self.config.net_to(id.idx(), peer.config.site),
            diskful: peer.diskful(),
        }
    }
}
