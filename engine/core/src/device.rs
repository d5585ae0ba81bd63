//! A volume: its disk, and the requests that wait for something.

use crate::config::DiskConfig;
use crate::inference::state::Crash;
use crate::intervals::Intervals;
use crate::io::{AdminId, BlockId, BlockOp, Resize};
use crate::ldev::activity_log::Grant;
use crate::ldev::{Ldev, Logging};
use crate::state::Map;
use crate::tables::uuid::UuidSet;
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_metadata::newer::Newer;
use std::collections::{BTreeMap, VecDeque};

/// A front-end request that could not start yet.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    pub id: BlockId,
    pub op: BlockOp,
    /// The core's next id when it was queued.
    pub arrival: u64,
}

/// A generation that a diskless Primary has followed by another one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unproven {
    pub uuid: u64,
    /// The first epoch of the next generation.
    pub epoch: u32,
    /// Peers that lack completed writes of it.
    pub lacking: NodeMask,
}

impl Unproven {
    /// The writes of that epoch were sent before the next generation.
    pub fn has_writes_of(self, epoch: u32) -> bool {
        epoch.wrapping_sub(self.epoch) > u32::MAX / 2
    }
}

/// A volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct Device {
    pub vnr: VolumeNr,
    pub minor: u32,
    /// Intentionally diskless.
    pub client: bool,
    pub cfg: DiskConfig,
    pub ldev: Option<Ldev>,
    /// Size shown, sectors; 0 until known.
    pub size: u64,
    /// A resize that waits for the size of the devices; it is an administrator's, or follows from a connection.
    pub resize: Option<(Option<AdminId>, Resize)>,
    /// Size a front end was last told, bytes.
    pub told_size: Option<u64>,
    /// Generation of the data that the application sees while the own disk is not UpToDate.
    pub exposed_uuid: u64,
    /// Generation of the own disk when it was detached or failed.
    pub left_uuid: u64,
    /// What is noted about data that the own disk lacks.
    pub newer: Option<Newer>,
    /// Generations that were exposed before `exposed_uuid`, with no write completed since: a peer that has one of them
    /// lacks nothing, and may not have heard of the later ones.
    pub unproven: Vec<Unproven>,
    pub openers_rw: u32,
    pub openers_ro: u32,
    /// See [`crate::Input::Openers`].
    pub only_probes: bool,
    /// A new current UUID must be created before the next write.
    pub new_uuid_needed: bool,
    /// The pings that show, once they are answered, that the peers can hear of it: by node, the number of the ping.
    pub asked_for_new_uuid: BTreeMap<NodeId, u64>,
    /// Generations that were announced and taken back. A lost replica may have one.
    pub taken_back: Vec<UuidSet>,
    /// Writes that a peer refused, or did not confirm before it was lost. They complete when the generation that leaves it behind is on disk.
    pub after_new_uuid: Vec<u64>,
    /// `new_uuid_needed` as it was when I/O was frozen for fencing.
    pub new_uuid_before_freeze: bool,
    /// The generation of which this disk had every completed write when the others left it behind; 0 if it lacks some.
    pub complete_in: u64,
    /// The generation of the last write that was completed here, or confirmed to a Primary, with quorum.
    pub served_in: u64,
    /// From the metadata at attach, dropped when own disk and a peer are UpToDate.
    pub crash: Crash,
    /// A resync from a stable source was completed, and no data of an unstable one came since (§11.9).
    pub stable_resync: bool,
    pub primary_lost_quorum: bool,
    /// The superblock says Outdated since this generation of it: a disconnect that makes it so is under way.
    pub outdating: Option<u64>,
    pub had_quorum: bool,
    /// It was added to a resource with quorum, and has not had quorum itself yet.
    pub joining: bool,
    /// Front-end requests that wait, in order.
    pub waiting: VecDeque<Waiting>,
    /// Writes that hold their range and their extents and wait for the journal: sequence and request.
    pub al_wait_app: Vec<(u64, u64)>,
    pub al_wait_peer: Vec<(u64, u64)>,
    /// Writes ready to be submitted, held back by a suspension or the write gate.
    pub ready: VecDeque<u64>,
    pub locks: Intervals,
    /// Writes of a resync that was stopped, still with the disk: id and sector of their lock.
    pub stopped_writes: BTreeMap<u64, u64>,
    /// Disk operations in flight.
    pub disk_ios: u32,
    /// Sectors read and written for the application, resyncs and verifies: counters of the status.
    pub read_sectors: u64,
    pub written_sectors: u64,
    /// Those that this node has written as a Primary.
    pub own_written_sectors: u64,
    /// What the disk moved for the application, here or on a peer: not for a resync or verify.
    pub application_sectors: u64,
    /// When the application here last started a read.
    pub last_read: Option<Time>,
    /// Reads may be bypassing the core.
    pub read_grant: Option<Basis>,
    pub al_writes: u64,
    pub bm_writes: u64,
    /// Requests of the front end not yet completed.
    pub app_pending: u32,
    pub agreement: crate::roster::agreement::Agreement,
    pub guest: Guest,
    /// The node whose write was accepted last.
    pub last_writer: Option<NodeId>,
    /// The requests of guests that are in progress here, by their [`BlockId`].
    pub hosted: BTreeMap<u64, Hosted>,
    /// A guest, and a ping to it since which nobody else has written.
    pub sole_guest: Option<(NodeId, u64)>,
    pub scrub: crate::scrub::state::Scrubber,
}

impl Device {
    /// Takes the extents of a write; `None` without a log.
    pub fn take_extents(&mut self, sector: u64, len: u32) -> Option<Grant> {
        let l = self.ldev.as_mut().filter(|l| l.logging != Logging::Off)?;
        Some(l.al.get(Ldev::extents(sector, len)))
    }

    /// Puts them back.
    pub fn put_extents(&mut self, sector: u64, len: u32) {
        if let Some(l) = &mut self.ldev {
            l.al.put(Ldev::extents(sector, len));
        }
    }

    /// Current generation: the metadata's, or the exposed one while diskless.
    pub fn current_uuid(&self) -> u64 {
        self.ldev.as_ref().map_or(self.exposed_uuid, |l| l.sb.current_uuid)
    }

    /// Generation of the data that the application sees without this disk. One that has failed and is not released yet
    /// still names it.
    pub fn exposed(&self) -> u64 {
        if self.exposed_uuid == 0 { self.current_uuid() } else { self.exposed_uuid }
    }

    /// This node has seen no newer data than its disk has.
    pub fn works_on_own_disk(&self) -> bool {
        crate::tables::uuid::same(self.exposed(), self.current_uuid())
    }

    /// Its lack of quorum must not stop the other volumes: nothing that they depend on was written to it.
    pub fn is_new(&self) -> bool {
        (self.joining || self.never_had_data()) && !self.agreement.is_in_force()
    }

    /// The volume never had data, as far as this node has seen. A blank disk may be a replacement.
    pub fn never_had_data(&self) -> bool {
        self.is_blank() && crate::tables::uuid::is_just_created(self.exposed())
    }

    /// The disk, or without one what this node has seen, has no generation yet.
    pub fn is_blank(&self) -> bool {
        crate::tables::uuid::is_just_created(self.current_uuid())
    }
}

/// Volume number to device.
pub(crate) type Devices = Map<VolumeNr, Device>;

/// A guest's request on its host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hosted {
    pub guest: NodeId,
    pub head: palisade_wire::Forward,
    /// It does not start before the guest has answered this ping.
    pub ping: u64,
}

/// A node's state as a guest. It outlasts the roster, because requests do.
#[derive(Clone, Debug, Default)]
pub(crate) struct Guest {
    /// The Primary that leads in this node's place.
    pub host: Option<NodeId>,
    /// The Primaries that have shared the volume with this one's users, and have been connected since.
    pub partners: NodeMask,
    /// The host was lost. Unless this node has a request, it leaves the volume to the host until then.
    pub awaits_host: Option<Time>,
    /// Since when it has waited to learn whether the newest roster is a partner's.
    pub awaits_partner: Option<Time>,
    /// Since when it has left this volume to the owner of the first one.
    pub awaits_first_volume: Option<Time>,
    /// It was outbid in an election, and does not stand before this time.
    pub backs_off_until: Time,
    /// The unanswered requests, and where each was sent.
    pub forwarded: BTreeMap<u64, (NodeId, Waiting)>,
}

impl Guest {
    pub fn is_idle(&self) -> bool {
        self.forwarded.is_empty()
    }
}

/// What a grant rests on, apart from the states and the leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Basis {
    pub size: u64,
    /// The holders, if a roster decides.
    pub holders: Option<NodeMask>,
}
