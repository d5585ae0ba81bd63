//! Removes the view devices that a dead engine left. The kernel reuses their numbers, so a stale node could come to
//! show another device's data.

use crate::carried::Carrier;
use crate::fuse::Fuse;
use crate::kernel_nbd::Nbd;
use crate::{DeviceParams, node};

/// Removes the nodes and kernel devices of a minor's views whose engine is dead. Call it on a thread.
pub fn remove_stale_views(minor: u32) {
    let volume = DeviceParams::new(minor, 0);
    for entry in std::fs::read_dir(volume.view_dir()).into_iter().flatten().flatten() {
        let view = DeviceParams { view: Some(entry.file_name().to_string_lossy().into()), ..volume.clone() };
        node::remove_dead(&view);
        Nbd::clean_up(&view);
        Fuse::clean_up(&view);
    }
}
