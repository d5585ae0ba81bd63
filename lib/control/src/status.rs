//! The state of a resource as everyone sees it: the `status --json` schema (`spec/cli.md` §12.2).
//!
//! The serialised names are those of the schema, and [`ResourceStatus::read_all`] takes the reference's own JSON.
//! Fields the schema lacks but the text output needs come in addition and default to something harmless. Derived
//! values (`percent-in-sync`, rates) are computed when rendering.

use std::collections::BTreeMap;

use std::fmt;

use palisade_roster::{NodeMask, Roster, Term, Version};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use crate::{ConnectionState, DiskState, Endpoint, History, ReplicationState, Role, WriteOrdering};

/// One resource on this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ResourceStatus {
    /// Resource name.
    pub name: String,
    /// Own node id; -1 if not known (8.4).
    #[serde(default = "unknown_node_id")]
    pub node_id: i32,
    /// Own role.
    pub role: Role,
    /// I/O is held on the user's wish.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspended_user: bool,
    /// I/O is held because no current data is reachable.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspended_no_data: bool,
    /// I/O is held until a peer is fenced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspended_fencing: bool,
    /// I/O is held for lack of quorum.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspended_quorum: bool,
    /// A forced demote makes remaining I/O fail.
    #[serde(default, skip_serializing_if = "is_default")]
    pub force_io_failures: bool,
    /// How write order is kept.
    #[serde(default, skip_serializing_if = "is_default")]
    pub write_ordering: WriteOrdering,
    /// Volumes, by number.
    #[serde(default, skip_serializing_if = "is_default")]
    pub devices: Vec<DeviceStatus>,
    /// Connections, by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub connections: Vec<ConnectionStatus>,
    /// What the engine remembers; not part of the schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
    /// What the engine knows to be in the way of an attach or a promotion; not part of the schema.
    #[serde(default, skip_serializing_if = "is_default")]
    pub obstacles: Box<Obstacles>,
    /// The protocol of the connection, or a space without one, where programs for DRBD 8 are to find this resource
    /// (`drbd8-api-compatibility`); not part of the schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drbd8: Option<char>,
}

/// Causes of a failed or refused operation that no state shows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Obstacles {
    /// By volume: the node id of the peer with which the last attach found a split brain. The disk was detached again.
    pub split_brain_at_attach: BTreeMap<u16, i32>,
    /// By volume: the readers of this Secondary, which keep its peers from becoming Primary.
    pub readers: BTreeMap<u16, String>,
    /// Node id of the peer that declined the last promotion of this node, if that was recent.
    pub promotion_declined_by: Option<i32>,
    /// By volume, where a roster is in force.
    pub rosters: BTreeMap<u16, RosterStatus>,
    /// Node ids of the peers that the engine has declined to connect to, because they are [fenced](crate::fenced).
    pub fenced: Vec<i32>,
    /// Node ids of the peers towards which a verify has marked blocks that are still out of sync.
    pub verify_differences: Vec<i32>,
    /// Node ids of the peers whose connection was refused because their data is unrelated.
    pub unrelated: Vec<i32>,
    /// Node ids of the peers that this node is waiting to connect to with `--discard-my-data`.
    pub discard_pending: Vec<i32>,
    /// By volume, while a resync overwrites this asynchronous replica.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub undo: BTreeMap<u16, UndoStatus>,
    /// The volumes whose disk was detached a while ago because it was full or read-only. It is worth another attach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub attach_due: Vec<u16>,
    /// By volume: its size in bytes, if the last attach found a disk with valid metadata that is too small for it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub outgrown: BTreeMap<u16, u64>,
    /// The process IDs of the virtual machines whose I/O fails until they are restarted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stale_guests: Vec<i32>,
    /// The engine was signalled to stop, and waits until the resource is no longer in use.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopping: bool,
}

/// The undo log of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct UndoStatus {
    /// The disk can return to what it was before the resync.
    pub has_image: bool,
    /// Why the log cannot be written or read.
    pub failure: Option<String>,
}

/// How far an asynchronous replica is behind. `None` is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct LagStatus {
    /// Its node id.
    pub node: i32,
    /// What it lacks, or was last known to.
    pub bytes: Option<u64>,
    /// The age of its crash-consistent image.
    pub seconds: Option<u64>,
    /// That image has all writes up to this time, in seconds since 1970.
    pub complete_at: Option<u64>,
    /// It was restored from an older copy, which only that node reports.
    #[serde(skip_serializing_if = "is_default")]
    pub restored: bool,
}

/// What a volume's roster says of the nodes. The numbers are node ids, this node's included.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct RosterStatus {
    /// The replicas that have every write.
    pub holders: Vec<i32>,
    /// Those of them that are connected, with their disk and their record.
    pub usable: Vec<i32>,
    /// The connected voters that do not vote.
    pub abstaining: Vec<i32>,
    /// Those of them that were restored from an older copy.
    pub restored: Vec<i32>,
    /// Those of them that cannot store a vote.
    pub unwritable: Vec<i32>,
    /// The voters that are not in this node's configuration.
    pub unconfigured: Vec<i32>,
    /// The peers whose roster has diverged from that of this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diverged: Vec<i32>,
    /// The connected replica with the newest complete data.
    pub newest: Option<i32>,
    /// This Primary serves no I/O until it is demoted.
    pub deposed: bool,
    /// This Primary serves no I/O until an absent holder returns with its unflushed writes, or until it is demoted.
    pub awaits_unflushed: bool,
    /// This node can be promoted only by fencing its peer.
    pub needs_fence: bool,
    /// The roster that this node has on stable storage, if it votes.
    pub record: Option<RosterRecord>,
    /// The asynchronous replicas.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lags: Vec<LagStatus>,
}

/// A [`Roster`] in a form that can be serialised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterRecord {
    lineage: u64,
    /// Round, promotion and number.
    version: [u64; 3],
    voters: u64,
    holders: u64,
    decided: bool,
}

impl From<Roster> for RosterRecord {
    fn from(Roster { lineage, version, voters, holders, decided }: Roster) -> Self {
        let version = [version.term.round, version.term.promotion, version.number];
        Self { lineage, version, voters: voters.0, holders: holders.0, decided }
    }
}

impl From<RosterRecord> for Roster {
    fn from(RosterRecord { lineage, version, voters, holders, decided }: RosterRecord) -> Self {
        let [round, promotion, number] = version;
        let version = Version { term: Term { round, promotion }, number };
        Self { lineage, version, voters: NodeMask(voters), holders: NodeMask(holders), decided }
    }
}

/// One volume on this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct DeviceStatus {
    /// Volume number.
    pub volume: u16,
    /// Device number.
    pub minor: u32,
    /// State of the own disk.
    pub disk_state: DiskState,
    /// Intentionally diskless.
    #[serde(default, skip_serializing_if = "is_default")]
    pub client: bool,
    /// Whether someone has the device open; absent if not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open: Option<bool>,
    /// Whether the partition has quorum.
    #[serde(default = "yes", skip_serializing_if = "is_yes")]
    pub quorum: bool,
    /// Backing device; not part of the schema.
    #[serde(default, rename = "backing_dev", skip_serializing_if = "Option::is_none")]
    pub backing_dev: Option<String>,
    /// Counters, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statistics: Option<DeviceStatistics>,
    /// Absent for a kernel and an older engine; not part of the schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guarantee: Option<Guarantee>,
    /// Absent for a kernel, an older engine and a volume with one replica; not part of the schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<Box<crate::ScrubStatus>>,
}

impl DeviceStatus {
    /// A volume with quorum, of which nothing else is known.
    #[must_use]
    pub fn new(volume: u16, minor: u32, disk_state: DiskState) -> Self {
        Self {
            volume,
            minor,
            disk_state,
            client: false,
            open: None,
            quorum: true,
            backing_dev: None,
            statistics: None,
            guarantee: None,
            scrub: None,
        }
    }

    /// Whether its roster is in force.
    #[must_use]
    pub fn is_guaranteed(&self) -> bool {
        self.guarantee == Some(Guarantee::InForce)
    }
}

/// Whether the roster of a volume is in force (`docs/guarantee.md`), and if not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Guarantee {
    /// It is.
    InForce,
    /// `palisade.toml` turns it off.
    Disabled,
    /// The options rule it out.
    UnsuitableOptions,
    /// The metadata is v08.
    UnsuitableMetadata,
    /// The peer with this node id runs without the roster.
    UnsuitablePeer(i32),
    /// It begins when all nodes are connected and all replicas are equal.
    Waiting,
}

/// Counters of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct DeviceStatistics {
    /// Size in KiB.
    pub size: u64,
    /// KiB read from the disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read: u64,
    /// KiB written to the disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub written: u64,
    /// Activity-log transactions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub al_writes: u64,
    /// Bitmap writes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bm_writes: u64,
    /// Requests of the upper layer in flight.
    #[serde(default, skip_serializing_if = "is_default")]
    pub upper_pending: u64,
    /// Requests to the disk in flight.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lower_pending: u64,
    /// Activity-log updates are held; not part of the schema.
    #[serde(default, skip_serializing_if = "is_default")]
    pub al_suspended: bool,
    /// The upper side is congested; not part of the schema.
    #[serde(default, skip_serializing_if = "is_default")]
    pub blocked_upper: bool,
    /// The lower side is congested; not part of the schema.
    #[serde(default, skip_serializing_if = "is_default")]
    pub blocked_lower: bool,
}

/// One connection.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ConnectionStatus {
    /// Node id of the peer; -1 if not known (8.4).
    #[serde(default = "unknown_node_id")]
    pub peer_node_id: i32,
    /// Connection name, usually the peer's host name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: String,
    /// State of the connection.
    pub connection_state: ConnectionState,
    /// What the connection waits for: `own-demotion`, `peer-demotion`, `peer-data`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// It was given up because both sides went on alone; not part of the schema.
    #[serde(default, skip_serializing_if = "is_default")]
    pub split_brain: bool,
    /// The link backs up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub congested: bool,
    /// Role of the peer.
    pub peer_role: Role,
    /// Encrypted; absent if not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<bool>,
    /// Why there is no encrypted connection: a sentence without its full stop; not part of the schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_trouble: Option<String>,
    /// Sectors of application writes in flight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ap_in_flight: Option<u64>,
    /// Sectors of resync in flight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rs_in_flight: Option<u64>,
    /// Paths; absent if not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paths: Option<Vec<PathStatus>>,
    /// The volumes as seen over this connection, by number.
    #[serde(default, rename = "peer_devices", skip_serializing_if = "Vec::is_empty")]
    pub peer_devices: Vec<PeerDeviceStatus>,
}

impl ConnectionStatus {
    /// A connection without volumes, of which nothing else is known.
    #[must_use]
    pub fn new(peer_node_id: i32, name: String, connection_state: ConnectionState, peer_role: Role) -> Self {
        Self {
            peer_node_id,
            name,
            connection_state,
            peer_role,
            waits_for: None,
            split_brain: false,
            congested: false,
            tls: None,
            tls_trouble: None,
            ap_in_flight: None,
            rs_in_flight: None,
            paths: None,
            peer_devices: Vec::new(),
        }
    }
}

/// One path of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathStatus {
    /// Own end.
    pub this_host: Endpoint,
    /// The peer's end.
    pub remote_host: Endpoint,
    /// Whether it carries or could carry traffic now.
    pub established: bool,
}

/// One volume as seen over one connection.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PeerDeviceStatus {
    /// Volume number.
    pub volume: u16,
    /// Replication state.
    pub replication_state: ReplicationState,
    /// State of the peer's disk.
    pub peer_disk_state: DiskState,
    /// The peer is intentionally diskless.
    #[serde(default, skip_serializing_if = "is_default")]
    pub peer_client: bool,
    /// Why resync is paused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resync_suspended: ResyncSuspended,
    /// KiB received.
    #[serde(default, skip_serializing_if = "is_default")]
    pub received: u64,
    /// KiB sent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sent: u64,
    /// KiB out of sync.
    #[serde(default, skip_serializing_if = "is_default")]
    pub out_of_sync: u64,
    /// Requests sent and not answered.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pending: u64,
    /// Requests received and not answered.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unacked: u64,
    /// Percentage of a running resync, where the source gives no details (8.4).
    #[serde(default, rename = "percent-resync-done", skip_serializing_if = "Option::is_none")]
    pub resync_done_percent: Option<f64>,
    /// Whether the peer's data generation is known to be stable; not part of the schema. Counts
    /// for `may_promote` (`spec/cli.md` §13).
    #[serde(default = "yes", skip_serializing_if = "is_yes")]
    pub stable: bool,
    /// Progress of a running resync or verify.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync: Option<SyncDetails>,
}

impl PeerDeviceStatus {
    /// A stable peer's volume, with all counters at zero.
    #[must_use]
    pub fn new(volume: u16, replication_state: ReplicationState, peer_disk_state: DiskState) -> Self {
        Self {
            volume,
            replication_state,
            peer_disk_state,
            peer_client: false,
            resync_suspended: ResyncSuspended::default(),
            received: 0,
            sent: 0,
            out_of_sync: 0,
            pending: 0,
            unacked: 0,
            resync_done_percent: None,
            stable: true,
            sync: None,
        }
    }
}

/// Progress of a resync or verify. Sizes are 512-byte sectors, times milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SyncDetails {
    /// Sectors to go through altogether.
    pub rs_total: u64,
    /// Time since the start.
    pub rs_dt_start_ms: u64,
    /// Time spent paused.
    pub rs_paused_ms: u64,
    /// Span of the short window.
    pub rs_dt0_ms: u64,
    /// Sectors done in the short window.
    pub rs_db0_sectors: u64,
    /// Span of the long window.
    pub rs_dt1_ms: u64,
    /// Sectors done in the long window.
    pub rs_db1_sectors: u64,
    /// Sectors that failed.
    #[serde(default)]
    pub rs_failed: u64,
    /// Sectors found equal by checksum.
    #[serde(default)]
    pub rs_same_csum: u64,
    /// Rate the controller wants, KiB/s; 0 if it gives none.
    #[serde(default)]
    pub want: f64,
    /// Present while an online verify runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<VerifyDetails>,
}

/// Progress of an online verify, in sectors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct VerifyDetails {
    /// First sector.
    pub ov_start_sector: u64,
    /// Last sector.
    pub ov_stop_sector: u64,
    /// Present sector.
    pub ov_position: u64,
    /// Sectors left.
    pub ov_left: u64,
    /// Sectors skipped.
    pub ov_skipped: u64,
}

/// Reasons why a resync is paused; in text `no` or the reasons joined by commas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ResyncSuspended {
    /// By the administrator here.
    pub user: bool,
    /// By the peer.
    pub peer: bool,
    /// By `resync-after`.
    pub dependency: bool,
    /// By the limit of parallel resyncs.
    pub max_parallel: bool,
}

impl ResyncSuspended {
    /// Whether any reason holds.
    #[must_use]
    pub const fn any(self) -> bool {
        self.user || self.peer || self.dependency || self.max_parallel
    }
}

impl fmt::Display for ResyncSuspended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reasons = [
            (self.user, "user"),
            (self.peer, "peer"),
            (self.dependency, "dependency"),
            (self.max_parallel, "max-parallel"),
        ];
        f.write_str(&joined(&reasons))
    }
}

impl Serialize for ResyncSuspended {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ResyncSuspended {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}

impl std::str::FromStr for ResyncSuspended {
    type Err = crate::UnknownState;
    fn from_str(text: &str) -> Result<Self, crate::UnknownState> {
        let mut out = Self::default();
        for word in text.split(',') {
            match word {
                "no" => {}
                "user" => out.user = true,
                "peer" => out.peer = true,
                "dependency" => out.dependency = true,
                "max-parallel" => out.max_parallel = true,
                other => {
                    return Err(crate::UnknownState {
                        kind: "resync suspension reason",
                        word: other.to_owned(),
                    });
                }
            }
        }
        Ok(out)
    }
}

/// The names whose flag is set, comma separated, or `no`.
fn joined(reasons: &[(bool, &str)]) -> String {
    let set: Vec<&str> = reasons.iter().filter(|(on, _)| *on).map(|(_, name)| *name).collect();
    if set.is_empty() { "no".to_owned() } else { set.join(",") }
}

/// Default values are left out: with many resources, reading them would take most of the time.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn unknown_node_id() -> i32 {
    -1
}

fn yes() -> bool {
    true
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_yes(value: &bool) -> bool {
    *value
}

/// Moves fields that the schema has beside the others into an object of their own, if they make a `T`. (serde could
/// read them where they are, but takes every object apart several times for that.)
fn nest<T: DeserializeOwned>(object: &mut Map<String, Value>, name: &str, belongs: impl Fn(&str) -> bool) {
    let (own, rest): (Map<_, _>, Map<_, _>) =
        std::mem::take(object).into_iter().partition(|(key, _)| belongs(key));
    *object = rest;
    let own = Value::Object(own);
    if T::deserialize(&own).is_ok() {
        object.insert(name.to_owned(), own);
    }
}

/// The objects in a list that is a field of `object`.
fn objects<'a>(
    object: &'a mut Map<String, Value>,
    list: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> {
    object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

impl ResourceStatus {
    /// The asynchronous replicas of all volumes.
    pub fn lags(&self) -> impl Iterator<Item = &LagStatus> {
        self.obstacles.rosters.values().flat_map(|roster| &roster.lags)
    }

    /// Whether this node is one of them. It may lack writes even if it is UpToDate.
    #[must_use]
    pub fn is_asynchronous(&self) -> bool {
        self.lags().any(|lag| lag.node == self.node_id)
    }

    /// The peers that are disconnected, or have lost their disk. `None` unless this node is current and has quorum.
    #[must_use]
    pub fn lost_peers(&self) -> Option<std::collections::BTreeSet<String>> {
        let is_current =
            self.devices.iter().all(|device| device.disk_state == DiskState::UpToDate && device.quorum);
        let is_lost = |peer: &&ConnectionStatus| {
            peer.connection_state != ConnectionState::Connected
                || peer
                    .peer_devices
                    .iter()
                    .any(|one| one.peer_disk_state == DiskState::Diskless && !one.peer_client)
        };
        let local =
            self.connections.iter().filter(|peer| self.lags().all(|lag| lag.node != peer.peer_node_id));
        (is_current && !self.is_asynchronous())
            .then(|| local.filter(is_lost).map(|peer| peer.name.clone()).collect())
    }

    /// A resource without volumes or peers, whose I/O is not suspended.
    #[must_use]
    pub fn new(name: String, node_id: i32, role: Role) -> Self {
        Self {
            name,
            node_id,
            role,
            suspended_user: false,
            suspended_no_data: false,
            suspended_fencing: false,
            suspended_quorum: false,
            force_io_failures: false,
            write_ordering: WriteOrdering::default(),
            devices: Vec::new(),
            connections: Vec::new(),
            history: None,
            obstacles: Box::default(),
            drbd8: None,
        }
    }

    /// Whether the roster of every volume is in force.
    #[must_use]
    pub fn is_guaranteed(&self) -> bool {
        !self.devices.is_empty() && self.devices.iter().all(DeviceStatus::is_guaranteed)
    }

    /// Reads what the reference's `status --json` prints.
    ///
    /// # Errors
    /// It is no JSON, or not of that schema.
    pub fn read_all(text: &str) -> Result<Vec<Self>, serde_json::Error> {
        let mut all: Vec<Map<String, Value>> = serde_json::from_str(text)?;
        for resource in &mut all {
            for device in objects(resource, "devices") {
                nest::<DeviceStatistics>(device, "statistics", |key| {
                    ["size", "read", "written"].contains(&key)
                        || key.ends_with("-writes")
                        || key.ends_with("er-pending")
                });
            }
            for connection in objects(resource, "connections") {
                for peer_device in objects(connection, "peer_devices") {
                    nest::<VerifyDetails>(peer_device, "verify", |key| key.starts_with("ov-"));
                    let of_sync = |key: &str| key.starts_with("rs-") || ["want", "verify"].contains(&key);
                    nest::<SyncDetails>(peer_device, "sync", of_sync);
                }
            }
        }
        all.into_iter().map(|resource| Self::deserialize(Value::Object(resource))).collect()
    }

    /// Whether I/O is held for any reason.
    #[must_use]
    pub const fn suspended(&self) -> bool {
        self.suspended_user || self.suspended_no_data || self.suspended_fencing || self.suspended_quorum
    }

    /// The reasons in the order of `spec/cli.md` §12.1, or `no`.
    #[must_use]
    pub fn suspended_text(&self) -> String {
        joined(&[
            (self.suspended_user, "user"),
            (self.suspended_no_data, "no-data"),
            (self.suspended_fencing, "fencing"),
            (self.suspended_quorum, "quorum"),
        ])
    }

    /// The volume with that number.
    #[must_use]
    pub fn device(&self, volume: u16) -> Option<&DeviceStatus> {
        self.devices.iter().find(|d| d.volume == volume)
    }

    /// The connection to that node.
    #[must_use]
    pub fn connection(&self, peer_node_id: i32) -> Option<&ConnectionStatus> {
        self.connections.iter().find(|c| c.peer_node_id == peer_node_id)
    }

    /// Sorts as the reference prints: connections by name with unnamed ones last, volumes by number.
    pub fn sort(&mut self) {
        self.devices.sort_by_key(|d| d.volume);
        self.connections.sort_by(|a, b| (a.name.is_empty(), &a.name).cmp(&(b.name.is_empty(), &b.name)));
        for connection in &mut self.connections {
            connection.peer_devices.sort_by_key(|p| p.volume);
        }
    }

    /// Whether promoting would be allowed (`spec/cli.md` §13, `may_promote`).
    #[must_use]
    pub fn may_promote(&self) -> bool {
        let no_primary = self.role != Role::Primary
            && !self
                .connections
                .iter()
                .any(|c| c.connection_state == ConnectionState::Connected && c.peer_role == Role::Primary);
        no_primary
            && !self.devices.is_empty()
            && !self.force_io_failures
            && self.devices.iter().all(|d| {
                d.quorum
                    && (d.disk_state == DiskState::UpToDate
                        || self
                            .peer_devices_of(d.volume)
                            .any(|p| p.peer_disk_state == DiskState::UpToDate && p.stable))
            })
    }

    /// How good a candidate for promotion this node is (`spec/cli.md` §13, `promotion_score`).
    #[must_use]
    pub fn promotion_score(&self) -> u32 {
        if self.devices.is_empty() || self.force_io_failures || self.devices.iter().any(|d| !d.quorum) {
            return 0;
        }
        let replicas = |d: &DeviceStatus| {
            usize::from(d.disk_state == DiskState::UpToDate)
                + self.peer_devices_of(d.volume).filter(|p| p.peer_disk_state == DiskState::UpToDate).count()
        };
        let fewest = self.devices.iter().map(replicas).min().unwrap_or(0);
        if fewest == 0 {
            return 0;
        }
        let with_data = self.devices.iter().all(|d| {
            matches!(d.disk_state, DiskState::UpToDate | DiskState::Consistent | DiskState::Inconsistent)
        });
        let local = self.devices.iter().filter(|d| d.disk_state == DiskState::UpToDate).count();
        let capped = |n: usize| u32::try_from(n.min(99)).unwrap_or(99);
        u32::from(with_data) * 10_000 + 100 * capped(local) + capped(fewest)
    }

    fn peer_devices_of(&self, volume: u16) -> impl Iterator<Item = &PeerDeviceStatus> {
        self.connections.iter().flat_map(|c| &c.peer_devices).filter(move |p| p.volume == volume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: &str = include_str!("../tests/data/status-9.2.18.json");

    #[test]
    fn the_reference_output_decodes() {
        let all = ResourceStatus::read_all(RECORDED).unwrap();
        let r0 = &all[0];
        assert_eq!((r0.name.as_str(), r0.node_id, r0.role), ("r0", 0, Role::Primary));
        assert_eq!(r0.devices[0].statistics.unwrap().size, 4056);
        assert_eq!(r0.connections[0].peer_devices[0].replication_state, ReplicationState::Established);
        assert_eq!(r0.promotion_score(), 10102);
        assert!(!r0.may_promote());
    }

    #[test]
    fn our_own_form_round_trips() {
        let mut all = ResourceStatus::read_all(RECORDED).unwrap();
        let pd = &mut all[0].connections[0].peer_devices[0];
        pd.resync_suspended = ResyncSuspended { user: true, dependency: true, ..Default::default() };
        pd.sync = Some(SyncDetails {
            rs_total: 100,
            rs_dt_start_ms: 1,
            rs_paused_ms: 2,
            rs_dt0_ms: 3,
            rs_db0_sectors: 4,
            rs_dt1_ms: 5,
            rs_db1_sectors: 6,
            rs_failed: 0,
            rs_same_csum: 0,
            want: 250.0,
            verify: None,
        });
        let text = serde_json::to_string(&all).unwrap();
        assert_eq!(serde_json::from_str::<Vec<ResourceStatus>>(&text).unwrap(), all);
    }
}
