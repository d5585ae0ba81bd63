//! `/dev/drbdN` while nothing is behind it: from `new-minor` on, and again after a demotion.
//!
//! With the kernel's DRBD the node is there as long as the minor is, in any role; agents and scripts take its
//! absence for "not configured". It bears DRBD's own number, which no driver serves: who opens it is told
//! "No such device or address" (ENXIO). It is never made where the kernel's DRBD has that minor.

use crate::node::{Node, is_kernel_drbd};
use crate::sys::{self, DevNumber, MAJOR_DRBD};
use crate::{DeviceError, DeviceParams};
use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt;

/// Makes the node. What a dead engine left under the name is replaced.
///
/// # Errors
/// When something else has the name, or the directory is not writable.
pub fn reserve_node(params: &DeviceParams) -> Result<(), DeviceError> {
    let dev = number(params);
    if is_kernel_drbd(dev) {
        let owner = crate::NodeOwner::KernelDrbd;
        return Err(DeviceError::Foreign { node: params.node(), owner });
    }
    Node::create(&DeviceParams { links: Vec::new(), ..params.clone() }, dev).map(drop)
}

/// Whether the name is free or only reserved: then no device is behind it, and none of a dead engine either.
#[must_use]
pub fn is_node_free(params: &DeviceParams) -> bool {
    match fs::symlink_metadata(params.node()) {
        Ok(found) => found.file_type().is_block_device() && sys::dev_number(&found) == number(params),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Removes what [`reserve_node`] made. A node with a device behind it stays.
pub fn unreserve_node(params: &DeviceParams) {
    let dev = number(params);
    if !is_kernel_drbd(dev) {
        Node::new(params.node(), Vec::new(), dev).remove();
    }
}

fn number(params: &DeviceParams) -> DevNumber {
    DevNumber { major: MAJOR_DRBD, minor: params.minor }
}
