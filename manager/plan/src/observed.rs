//! What the nodes have.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::definition::{Options, Service, Volume};

/// Every resource by name.
pub type Observed = BTreeMap<String, Resource>;

/// What has a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    /// A volume that a definition can describe.
    Volume(Box<Found>),
    /// A volume whose creation was interrupted.
    HalfCreated,
    /// A volume whose deletion was interrupted, with the nodes that it had.
    HalfDeleted(Vec<String>),
    /// A volume that needs a repair first, and why. No step touches it.
    Unsettled(String),
    /// Something that no definition can describe, and why. No step touches it.
    Foreign(String),
}

/// A volume and its service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// As it would be exported.
    pub volume: Volume,
    /// Tells it from any other volume of its name.
    #[serde(default)]
    pub identity: Option<String>,
    /// The service on it.
    pub service: Option<Service>,
    /// Also those that it got at its creation, or from its service.
    pub all_options: Options,
    /// Why it is never removed: a program owns it, or an administrator has attached something to its service.
    pub attachment: Option<String>,
    /// The nodes on which it is in use.
    pub users: BTreeSet<String>,
    /// What has to be done again, even if it looks done.
    pub unfinished: BTreeSet<Work>,
}

/// A change that takes several actions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Work {
    /// Giving this node the volume.
    Join(String),
    /// Growing the disks, the volume and its file system.
    Grow,
    /// Setting `tls`, and reconnecting.
    Tls,
    /// Creating or deleting the service.
    Service,
    /// Storing the credentials for backups, whose files have changed.
    Credentials,
}
