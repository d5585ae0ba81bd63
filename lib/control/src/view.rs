//! Point-in-time views and checkpoints, as clients request and see them (`docs/views.md`).

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The parameters of a new view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct NewView {
    /// Up to 64 letters, digits, `_` and `-`; not starting with `-`.
    pub name: String,
    /// Absolute path of the directory for old blocks; the engine's state directory if absent.
    pub directory: Option<PathBuf>,
    /// Limit for the old blocks of each volume, in bytes.
    pub max_size: u64,
    /// Create block devices as well as NBD sockets.
    pub device: bool,
    /// Create a checkpoint of this name at the same point in time.
    pub checkpoint: Option<String>,
    /// Report the blocks that changed between this checkpoint and the view.
    pub since: Option<String>,
}

/// All volumes of a resource as they were at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ViewStatus {
    /// Unique within the resource on this node.
    pub name: String,
    /// The point in time, in seconds since 1970.
    pub created: u64,
    /// As in [`NewView::since`].
    pub since: Option<String>,
    /// As in [`NewView::max_size`].
    pub max_size: u64,
    /// In the order of their numbers.
    pub volumes: Vec<ViewVolume>,
}

/// One volume of a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ViewVolume {
    /// Volume number.
    pub volume: u16,
    /// Bytes.
    pub size: u64,
    /// The unix socket that serves it over NBD.
    pub socket: PathBuf,
    /// Its block device, if it has one.
    pub device: Option<PathBuf>,
    /// Bytes of old blocks that are stored.
    pub used: u64,
    /// Bytes that are reported as changed since [`ViewStatus::since`].
    pub changed: Option<u64>,
    /// Why it can no longer be read.
    pub failure: Option<String>,
}

/// A point in time since which the changes of one volume are tracked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct CheckpointStatus {
    /// Unique within the volume on this node.
    pub name: String,
    /// Volume number.
    pub volume: u16,
    /// The point in time, in seconds since 1970.
    pub created: u64,
    /// Bytes that have changed since.
    pub changed: u64,
}

/// The views and checkpoints of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewList {
    /// Oldest first.
    pub views: Vec<ViewStatus>,
    /// By volume, then oldest first.
    pub checkpoints: Vec<CheckpointStatus>,
}
