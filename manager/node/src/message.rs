//! What the node on which a command runs says to each node of a volume: one line of JSON for a task, and one for its
//! answer. Secrets go this way and over no command line.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use palisade_volume::config::edit::Edit;
use palisade_volume::config::layout::Layout;
use palisade_volume::config::network::Network;
use palisade_volume::guard::restore::Restore;
use palisade_volume::storage::Disk;
use palisade_volume::storage::snapshots::Tag;
use serde::{Deserialize, Serialize};

use crate::restore::transfer;
use crate::wipe::Seen;
use crate::{pacemaker, pending, reader, seed};

/// Turns an error into the text that is sent to the other node.
pub fn for_wire<T>(result: Result<T>) -> Result<T, String> {
    result.map_err(|error| palisade_os::error::report(&*error))
}

/// What a node is to do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Keeps others from changing volumes there, until the end of the session. Answer: `()`.
    Lock {
        /// The command and node that hold the lock, for error messages.
        #[serde(rename = "who")]
        holder: String,
        /// The volumes whose reservations it waits for; `None` stands for all.
        volumes: Option<BTreeSet<String>>,
        timeout: Option<std::time::Duration>,
    },
    /// Releases the node's lock, but keeps others from these volumes until the next [`Task::Lock`]. Answer: `()`.
    Reserve(BTreeSet<String>),
    /// Passes a request to the node's manager.
    Manager(palisade_api::call::Call<serde_json::Value>),
    /// Answer: [`Candidate`](super::manager::Candidate), if the node may join a group.
    Candidate,
    /// Answer: [`Membership`](super::cluster::membership::Membership), if the node is in a cluster.
    Membership,
    /// The request of `palisade doctor --answer`. Answer: its response.
    Compare(String),
    /// Answer: [`Facts`].
    #[serde(rename = "Look")]
    Inspect {
        /// The volume that it is about.
        name: String,
        /// The disk that the volume is to get there.
        disk: Option<DiskRequest>,
    },
    /// Records the intended change, so that it can be resumed after a power cut. Answer: `()`.
    #[serde(rename = "Begin")]
    RecordIntent(Box<IntentRecord>),
    /// Creates the recorded disk, configuration file and metadata, and brings the volume up. Answer: `()`.
    #[serde(rename = "Make")]
    Provision {
        /// Its name.
        name: String,
        /// Also enables it at boot. A node that joins a volume votes long before its resync ends.
        #[serde(default)]
        starts_at_boot: bool,
    },
    /// The volume is about to hold data: from now on it is never rolled back. Answer: `()`.
    #[serde(rename = "Keep")]
    Commit {
        /// Its name.
        name: String,
    },
    /// Gives the volume its first data generation. Answer: `()`.
    #[serde(rename = "First")]
    InitialSync {
        /// Its name.
        name: String,
        /// All disks read as zeroes.
        #[serde(rename = "equal")]
        assume_clean: bool,
    },
    /// Answer: the state, if it runs ([`palisade_control::ResourceStatus`]).
    #[serde(rename = "State")]
    Status {
        /// Its name.
        name: String,
    },
    /// Another file for a volume that is there, which then runs as it says. Answer: `()`.
    Adjust {
        /// Its name.
        name: String,
        /// The file.
        text: String,
    },
    /// Reads the configuration file of a volume. Answer: its path and text.
    #[serde(rename = "File")]
    ReadConfig {
        /// Its name.
        name: String,
    },
    /// Forgets a node that has left. Answer: `()`.
    ForgetPeer {
        /// The volume.
        name: String,
        /// Its node id.
        id: u32,
    },
    /// Stops the engine of a volume.
    Down { name: String },
    /// Answer: the `Finding`s of lint that these edits would add.
    LintEdits {
        /// The volume.
        name: String,
        edits: Vec<Edit>,
    },
    /// Drops the connection to a peer and establishes it again. Answer: `()`.
    CycleConnection {
        /// The volume.
        name: String,
        peer: String,
    },
    /// Takes the volume down and removes its disk, file and note, as far as they are there. Answer: `()`.
    Remove {
        /// Its name.
        name: String,
        /// Also if it may hold data. Without that, only what was begun and holds none goes.
        data: bool,
        /// The node refuses if its copy has changed since.
        #[serde(default)]
        seen: Option<Seen>,
    },
    /// Fails if the pool of the volume's disk is not mounted.
    CheckPool {
        /// The volume.
        name: String,
    },
    /// Fails if [`Task::Remove`] would, or if it would break something else. Changes nothing. Answer: the path of a
    /// disk that would not be removed, if any.
    CheckRemove {
        /// The volume.
        name: String,
    },
    /// Fails if the volume cannot get that name. Changes nothing. Answer: the node's [`Disk`], if it has one.
    CheckRename { name: String, new: String },
    /// Answer: [`DiskSpace`].
    #[serde(rename = "Room")]
    PoolSpace {
        /// The volume.
        name: String,
    },
    /// Makes the disk larger. Answer: `()`.
    #[serde(rename = "Grow")]
    GrowDisk {
        /// The volume.
        name: String,
        /// What is to fit on it.
        bytes: u64,
    },
    /// Changes the option `size` in the file of the volume. Answer: `()`.
    SetSize {
        /// The volume.
        name: String,
        /// The new size.
        bytes: u64,
    },
    /// The volume takes the room that its disks have. Answer: `()`.
    Resize {
        /// Its name.
        name: String,
        /// The new part of all disks reads as zeroes.
        #[serde(rename = "equal")]
        assume_clean: bool,
        /// A replica that is down gets its larger disk later.
        #[serde(default)]
        assume_space: bool,
    },
    /// Flushes and freezes the file system where the volume is mounted, until [`Task::Resume`] or the end of the session.
    /// Answer: `()`.
    Freeze {
        /// The volume.
        name: String,
        /// The label of the snapshot, for the volume's hook.
        #[serde(default)]
        label: String,
    },
    /// Holds writes back, until [`Task::Resume`] or the end of the session. Answer: `()`.
    Suspend {
        /// The volume.
        name: String,
    },
    /// Answer: `()`.
    Resume {
        /// The volume.
        name: String,
    },
    /// Fails if the name of the snapshot is taken. Answer: `()`.
    CheckSnapshot {
        /// The volume.
        name: String,
        /// What its name ends with.
        label: String,
    },
    /// Removes the snapshots that this session has created. Answer: `()`.
    DropSnapshots,
    /// Answer: the name of the snapshot.
    Snapshot {
        /// The volume.
        name: String,
        /// What its name ends with.
        label: String,
        tag: Option<Tag>,
    },
    /// A step of `palisade snapshots`.
    Snapshots(crate::snapshot::Task),
    /// Answer: the digest of each chunk in these bytes of the backing disk.
    DigestDisk { name: String, bytes: std::ops::Range<u64> },
    /// A step of `palisade backup`.
    Backups(crate::backup::Task),
    /// Keeps the node from serving a volume that is being restored. Answer: `()`.
    SetGuard(Restore),
    /// A step of a restore. Answer: [`transfer::Position`].
    Transfer(transfer::Step),
    /// Reads a snapshot or a view.
    Reader(reader::Task),
    /// A step in filling a new disk.
    Seed { name: String, step: seed::Step },
    /// Releases the node's lock, and keeps the session. Answer: `()`.
    Unlock,
    /// Fails if [`Task::Format`] lacks its program, or if [`Task::Mount`] would hide something. Answer: `()`.
    CheckFilesystem {
        /// The volume.
        name: String,
        /// `ext4` or `xfs`.
        kind: String,
        /// The mount point.
        at: Option<String>,
    },
    /// Listens at an address for [`Task::ProbePorts`] of the other nodes, or stops with `None`. Answer: `()`.
    Listen(Option<SocketAddr>),
    /// Answer: those of the addresses to which no TCP connection can be opened, each with the error.
    #[serde(rename = "Probe")]
    ProbePorts(Vec<SocketAddr>),
    /// Makes a file system, unless the volume has one. Answer: `()`.
    Format {
        /// The volume.
        name: String,
        /// `ext4` or `xfs`.
        kind: String,
        /// This very command has created the volume.
        #[serde(default)]
        is_new: bool,
    },
    /// Mounts the volume. Answer: `()`.
    Mount {
        /// The volume.
        name: String,
        /// Where.
        at: String,
    },
    /// Fails unless the volume is mounted there. Answer: `()`.
    CheckMounted { name: String, at: String },
    /// Grows a mounted file system to the size of its volume. Answer: where it is mounted, if it is.
    #[serde(rename = "Stretch")]
    GrowFilesystem {
        /// The volume.
        name: String,
    },
    /// Answer: [`Side`](crate::split_brain::Side).
    #[serde(rename = "Side")]
    SplitBrainInfo {
        /// The resource.
        name: String,
    },
    /// Answer: the files that occupy these sectors of a volume.
    #[serde(rename = "Files")]
    ChangedFiles {
        /// The resource.
        name: String,
        /// Number of the volume.
        volume: u16,
        /// The sectors to look up.
        sectors: Vec<u64>,
    },
    /// Makes this node Secondary. Answer: `()`.
    Demote {
        /// The resource.
        name: String,
    },
    /// Makes this asynchronous replica Primary.
    Promote { name: String, force: bool },
    /// Keeps a copy of each disk. Answer: the commands that show what is in them.
    #[serde(rename = "Copy")]
    CopyDisks {
        /// The resource.
        name: String,
        /// What the names of the copies end with.
        label: String,
        /// Bytes that will be overwritten. Only release 0.3 needs this, for the size of a thick snapshot.
        changes: u64,
    },
    /// Connects to a peer with `--discard-my-data`, which the end of the session cancels. Answer: `()`.
    #[serde(rename = "GiveUp")]
    DiscardMyData {
        /// The resource.
        name: String,
        /// The peer.
        peer: String,
    },
    /// Connects to a peer again. Answer: `()`.
    #[serde(rename = "Rejoin")]
    Reconnect {
        /// The resource.
        name: String,
        /// The peer.
        peer: String,
    },
    /// A step of `palisade volume split-brain merge`.
    Merge { name: String, step: crate::merge::Step },
    /// The public half of the node's private key, as DER.
    TlsKey {
        /// Which certificates give way.
        replace: Replace,
    },
    /// The node's certificate, and that of its authority. Answer: `()`.
    TlsCertificate {
        /// PEM.
        authority: String,
        /// PEM.
        certificate: String,
    },
    /// Answer: [`Report`](palisade_tls::check::Report).
    TlsShow {
        /// How others call the node.
        name: String,
    },
    /// A step in giving certificates to the nodes that have none.
    Tls(crate::tls::Task),
    /// Removes the intent record and enables the volume at boot. Answer: `()`.
    #[serde(rename = "End")]
    Finish {
        /// The volume.
        name: String,
        /// Pacemaker starts it instead.
        #[serde(default)]
        is_in_cluster: bool,
    },
    /// Answer: [`Overview`](super::overview::Overview).
    Overview,
    /// Answer: a list of [`Pool`](palisade_api::types::Pool).
    Pools,
    /// Answer: `Report`.
    Report { timeout: std::time::Duration },
    /// Answer: the names and contents of the files of `palisade cluster report`.
    Collect {
        /// How far back the logs reach.
        hours: u32,
    },
    /// Describes one volume, or all. Answer: [`Description`](crate::describe::Description).
    Describe(Option<String>),
    /// A step of `palisade upgrade`.
    Upgrade(crate::upgrade::Task),
    /// A step in the delivery of a pending change.
    Pending(pending::Task),
    /// A step of `palisade cluster`.
    Cluster(crate::cluster::Task),
    /// A step of `palisade service`.
    Service(crate::service::Task),
    /// A step of `fence_palisade`.
    Fence(crate::fence::Task),
    /// Runs a tool of Pacemaker or Corosync. Answer: its standard output.
    Pacemaker(pacemaker::Call),
}

impl Task {
    /// Removes what a command has begun on a node, unless it may hold data.
    pub fn undo(name: &str) -> Self {
        Self::Remove { name: name.to_owned(), data: false, seen: None }
    }

    /// Whether its time grows with the volume, so that no timeout fits. The transport still notices a node that is gone.
    pub fn is_unbounded(&self) -> bool {
        matches!(
            self,
            Self::Format { .. }
                | Self::GrowFilesystem { .. }
                | Self::CopyDisks { .. }
                | Self::Freeze { .. }
                | Self::Transfer(_)
                | Self::Seed { .. }
                | Self::Merge { .. }
                | Self::Backups(crate::backup::Task::Expire { .. } | crate::backup::Task::Wait)
                | Self::Upgrade(_)
                | Self::Service(crate::service::Task::Prepare(_))
                | Self::Cluster(crate::cluster::Task::Stop)
        )
    }
}

/// Which certificates of a node others may replace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Replace {
    /// None that is there.
    Nothing,
    /// Those of this authority, whose certificate is here as PEM.
    Of(String),
    /// All, and the private key with them.
    All,
}

/// A request to plan a new disk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DiskRequest {
    /// In which pool; none: the one that gives it a path of `like`, or else the only one.
    pub pool: Option<String>,
    /// The disks of the other replicas.
    #[serde(default)]
    pub like: Vec<PathBuf>,
    /// The disk that this node had before it was reinstalled.
    #[serde(default)]
    pub former: Option<PathBuf>,
}

/// What a node tells of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Facts {
    /// Always true. Release 0.3.0 adds no asynchronous replica otherwise.
    pub supports_async: bool,
    /// `uname -n`.
    pub host: String,
    /// [`COMPATIBLE_VERSION`].
    pub version: String,
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// The address of the asking node, and its own one, as the session has them.
    #[serde(rename = "reached")]
    pub ssh_endpoints: Option<(IpAddr, IpAddr)>,
    /// Minors that are taken.
    pub minors: BTreeSet<u32>,
    /// How many resources have a disk there.
    #[serde(default)]
    pub replicas: usize,
    /// TCP ports that are taken.
    pub ports: BTreeSet<u16>,
    /// The volume, if it is configured there.
    pub volume: Option<Result<Layout, String>>,
    /// Why the configuration or the intent record cannot be loaded.
    #[serde(rename = "mistake")]
    pub config_error: Option<String>,
    /// A file or running resource, other than the disk, that already uses the volume's name.
    #[serde(default, rename = "obstacle")]
    pub name_conflict: Option<String>,
    /// The disk that was asked for.
    pub disk: Option<Result<PlannedDisk, String>>,
    /// A container engine of that node has the volume.
    #[serde(default)]
    pub is_held: bool,
    /// Its cluster relies on `fence_palisade`, which needs three votes in every volume.
    #[serde(default)]
    pub needs_majority: bool,
    /// The nodes of its Corosync cluster.
    #[serde(default)]
    pub cluster_nodes: BTreeSet<String>,
    /// Pacemaker has a resource for the volume.
    #[serde(default)]
    pub is_in_cluster: bool,
    /// The networks of its addresses.
    #[serde(default)]
    pub networks: Vec<Network>,
    /// The options of its `common` section, with their values.
    #[serde(default)]
    pub common: BTreeSet<(String, String)>,
    /// The volume's backing disk on this node does not exist.
    #[serde(default)]
    pub is_disk_missing: bool,
    /// That disk is a file, and its file system has shut down.
    #[serde(default)]
    pub has_pool_failed: bool,
    /// Where the volume has a file system that has shut down after an error.
    #[serde(default)]
    pub dead_mount: Option<PathBuf>,
    /// A file system on the volume is mounted there.
    #[serde(default)]
    pub is_mounted: bool,
    /// The volume has a PostgreSQL or MariaDB service.
    #[serde(default)]
    pub has_database: bool,
    /// See [`crate::service::outside::not_copied`] and [`crate::service::outside::recorded`].
    #[serde(default)]
    pub data_outside: Option<String>,
    /// The size of [`DiskRequest::former`], if it still has metadata and no resource uses it.
    #[serde(default)]
    pub former_disk_bytes: Option<u64>,
    /// What was begun there with this volume and is not finished.
    pub unfinished: Option<IntentRecord>,
    /// A restore that is not finished.
    #[serde(default)]
    pub restore: Option<Restore>,
    /// The same for a merge.
    #[serde(default)]
    pub is_merging: bool,
}

/// The disk that would be created, and the state of its pool.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlannedDisk {
    /// The disk.
    pub disk: Disk,
    /// Bytes that are free in its pool.
    pub free: u64,
    /// It will read as zeroes.
    pub is_zeroed: bool,
    /// Something has that name already.
    pub is_taken: bool,
    /// The resource that uses it.
    #[serde(default)]
    pub user: Option<String>,
}

/// The size of a volume's disk and the free space in its pool.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DiskSpace {
    /// The pool, in words.
    pub pool: String,
    /// Bytes that are free there.
    pub free: u64,
    /// New parts of disks read as zeroes.
    pub is_zeroed: bool,
    /// Bytes of the disk.
    pub bytes: u64,
    /// Bytes of the volume.
    pub volume_bytes: u64,
    /// Why the disk cannot grow, whatever space there is.
    #[serde(default)]
    pub growth_obstacle: Option<String>,
    /// Bytes that a thin disk occupies.
    #[serde(default)]
    pub allocated: Option<u64>,
}

/// What a command does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A new volume.
    Create,
    /// A new replica of a volume that is there.
    Join,
    /// The volume leaves this node.
    Delete,
}

/// One node's part in a change. It is stored on the node until the change is complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntentRecord {
    /// The change.
    pub change: Change,
    /// The volume.
    pub layout: Layout,
    /// Its file.
    pub text: String,
    /// The node's own disk.
    pub disk: Option<Disk>,
    /// Set until the disk is known to exist: the tag by which it is told from one that was created by hand under the same
    /// name while the command was interrupted.
    #[serde(default)]
    pub claim: Option<String>,
    /// Of [`Change::Join`]: the node whose replica this one replaces.
    #[serde(default)]
    pub replaces: Option<String>,
    /// Of [`Change::Join`]: the command line that resumes it.
    #[serde(default)]
    pub command: Option<String>,
    /// Set if the disk gets data before it gets metadata.
    #[serde(default)]
    pub seed: Option<seed::Seed>,
    /// The metadata has been created.
    #[serde(rename = "is_made")]
    pub has_metadata: bool,
    /// The volume may hold data.
    #[serde(rename = "is_kept")]
    pub is_committed: bool,
}

impl IntentRecord {
    /// A change of which nothing is done yet.
    pub fn new(change: Change, layout: Layout, text: String, disk: Option<Disk>) -> Self {
        Self {
            change,
            layout,
            text,
            disk,
            claim: None,
            replaces: None,
            command: None,
            seed: None,
            has_metadata: false,
            is_committed: false,
        }
    }

    /// Whether the name of the disk was taken by something else before the disk was created.
    pub fn has_foreign_disk(&self) -> Result<bool> {
        let (Some(disk), Some(claim)) = (&self.disk, &self.claim) else { return Ok(false) };
        Ok(disk.exists()? && !disk.has_claim(claim)?)
    }
}

/// The version that nodes must share to create a volume or a cluster together. Release 0.3.0 reports 0.1.0 and refuses any
/// other, so this changes only when such a node can no longer take part.
pub const COMPATIBLE_VERSION: &str = "0.1.0";

/// A session is closed after this long without input. The requesting node sends empty lines as heartbeats.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);
