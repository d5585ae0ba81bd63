//! Problems whose cause is in the host, and that the state of a resource does not show. `palisade doctor` looks for all of
//! them; `explain` and `status` only for those that take no time.
//!
//! | file | problems |
//! | --- | --- |
//! | [`pools`] | a pool that is full, or soon will be; a missing backing disk |
//! | [`boot`] | a resource that nothing starts at boot; a boot that waits |
//! | [`services`] | an address that another host has; a certificate that expires; a unit that starts without Pacemaker |
//! | [`devices`] | an nbd device that is lost, or has an I/O scheduler |
//! | [`exports`] | an export or a guest that caches writes; two iSCSI disks with one WWID; tgt that cannot start or stop |
//! | [`files`] | a resource file that differs between nodes |
//! | [`leftovers`] | a deleted volume that a restore has brought back; a volume that has dropped this node |
//! | [`manager`] | a manager that is stopped, broken or cut off |
//! | [`policies`] | too few replicas or failure domains; a rebuild that has failed |
//! | [`links`] | a flapping link, a port in use, an MTU mismatch, a one-way firewall |
//! | [`pacemaker`] | a resource that Pacemaker keeps down or frozen |
//! | [`records`] | a stored record that cannot be read |
//! | [`space`] | a file system that is full, read-only or shut down; state of a service outside its volume |
//! | [`schedules`] | a snapshot or a backup that has failed, or is overdue; a damaged disk that a backup has found |

pub(crate) mod boot;
pub(crate) mod devices;
pub(crate) mod exports;
pub(crate) mod files;
pub(crate) mod leftovers;
pub(crate) mod links;
pub(crate) mod manager;
pub(crate) mod pacemaker;
pub(crate) mod policies;
pub(crate) mod pools;
pub(crate) mod records;
pub mod schedules;
pub(crate) mod services;
pub(crate) mod space;

use palisade_node::cib::stored_cib;
use palisade_pacemaker::cib::Cib;

pub fn cib() -> Option<Cib> {
    Cib::parse(&stored_cib()?).ok()
}
