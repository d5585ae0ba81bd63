//! What front ends show of a volume's disks: the size of its blocks, and whether it takes discards.
//!
//! It is what all disks can do, unless options say otherwise or the data was made for smaller blocks: a disk reads and
//! merges what is less than a block of it.

use super::device::NodeState;
use crate::core_api::{DeviceLimits, VolumeNr};
use crate::engine::Engine;
use crate::options;

/// How a volume is shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Offer {
    /// Logical block, bytes.
    pub(crate) block: u32,
    /// Discards are taken.
    pub(crate) discard: bool,
}

impl Offer {
    fn new(limits: DeviceLimits, options: options::Device, made_for: Option<u32>) -> Self {
        let block = options.block_size.unwrap_or(match made_for {
            Some(block) => block.min(limits.logical_block),
            None => limits.logical_block,
        });
        // Who names a granularity wants discards announced, also without a disk. One that cannot discard does nothing.
        let discard = options.discard_granularity.map_or(limits.discard, |granularity| granularity > 0);
        Self { block, discard }
    }

    /// The part of a size that consists of whole blocks.
    pub(crate) fn whole(self, size: u64) -> u64 {
        size / u64::from(self.block) * u64::from(self.block)
    }
}

impl Engine {
    /// How a volume is to be shown now.
    pub(crate) fn offer(&self, vnr: VolumeNr) -> Offer {
        let limits = self.core.as_ref().map(|core| core.limits(vnr));
        let limits =
            limits.unwrap_or(DeviceLimits { logical_block: 512, physical_block: 512, discard: false });
        let options = self.local.volumes.get(&vnr.0).map_or_default(|v| v.device);
        let made_for = if options.block_size.is_none() && limits.logical_block > 512 {
            self.backings.get(&vnr).and_then(|backing| backing.made_for())
        } else {
            None
        };
        if let Some(block) = made_for.filter(|block| *block < limits.logical_block) {
            tracing::warn!(
                "{}/{vnr}: the volume was formatted for {block}-byte blocks, but a disk has {}-byte \
                 blocks: the device uses {block}-byte blocks, and writes smaller than a disk block need a \
                 read-modify-write, which is slow. To avoid this, copy the data to a new file system.",
                self.name,
                limits.logical_block
            );
        }
        Offer::new(limits, options, made_for)
    }

    /// The disks of a volume may have changed: a device that nobody uses gets their block size.
    pub(crate) fn offer_again(&mut self, vnr: VolumeNr) {
        let Some(core) = &self.core else { return };
        let limit = core.limits(vnr).logical_block;
        let Some(node) = self.front.nodes.get(&vnr) else { return };
        // Each change is looked at once.
        if node.state != NodeState::Attached || node.resizing || limit <= node.limit {
            return;
        }
        let offer = self.offer(vnr);
        let Some(node) = self.front.nodes.get_mut(&vnr) else { return };
        node.limit = limit;
        if offer.block > node.block {
            node.resizing = true;
            node.wanted_block = Some(offer.block);
            node.export.set_block(offer.block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_data_go_before_disks() {
        let disks = DeviceLimits { logical_block: 4096, physical_block: 4096, discard: true };
        let none = options::Device::default();
        let offer = |limits, options, made_for| {
            let offer = Offer::new(limits, options, made_for);
            (offer.block, offer.discard)
        };
        assert_eq!(offer(disks, none, None), (4096, true));
        assert_eq!(offer(disks, none, Some(512)), (512, true));
        assert_eq!(offer(DeviceLimits { logical_block: 512, ..disks }, none, Some(4096)), (512, true));
        assert_eq!(offer(disks, options::Device { block_size: Some(1024), ..none }, Some(512)), (1024, true));
        for (granularity, discard) in [(0, false), (65536, true)] {
            let given = options::Device { discard_granularity: Some(granularity), ..none };
            assert_eq!(offer(disks, given, None), (4096, discard));
            assert_eq!(offer(DeviceLimits { discard: false, ..disks }, given, None), (4096, discard));
        }
        assert_eq!(offer(DeviceLimits { discard: false, ..disks }, none, None), (4096, false));
        assert_eq!(Offer { block: 4096, discard: true }.whole(10_000), 8192);
    }
}
