//! Notes that outlive the engine: where internal metadata is, so that it is found when a device grew while no engine ran
//! (`spec/metadata.md` §10.2), and what newer data the own disk lacks.

use crate::core_api::VolumeNr;
use crate::engine::Engine;
use palisade_control::MetaIndex;
use palisade_metadata::newer::Newer;
use palisade_metadata::note::remember_location;

impl Engine {
    /// Notes where internal metadata is: where the device ended when it had `end` bytes.
    pub(crate) fn note_metadata(&self, vnr: VolumeNr, end: u64) {
        let Some(volume) = self.local.volumes.get(&vnr.0) else { return };
        let Some(local) = volume.backing.as_ref().filter(|b| b.meta_index == MetaIndex::Internal) else {
            return;
        };
        if let Err(e) = remember_location(volume.minor, &local.disk, end) {
            tracing::warn!("{}/{vnr}: cannot record the metadata location: {e}", self.name);
        }
    }

    /// Notes that another node has data which this one's disk lacks.
    pub(crate) fn note_newer(&self, vnr: VolumeNr, newer: Option<&Newer>) {
        let Some(volume) = self.local.volumes.get(&vnr.0) else { return };
        if let Err(e) = Newer::write(volume.minor, newer) {
            tracing::warn!(
                "{}/{vnr}: cannot record that another node has newer data: {e}; do not restart this node \
                 until it has resynced",
                self.name
            );
        }
    }
}
