//! Whether reads rely on leases, and so on this machine's clock (`docs/guarantee.md`, "Reads and clocks").

use crate::core_api::VolumeNr;
use crate::engine::Engine;
use palisade_export::User;

impl Engine {
    /// Call it when the users of a device have changed.
    pub(crate) fn review_leases(&mut self) {
        // The cache of a file system answers without asking, so confirming its other reads would gain nothing.
        let is_mounted = |vnr: &u16| {
            let users = self.front.nodes.get(&VolumeNr(*vnr)).and_then(|node| node.users.as_ref());
            users.into_iter().flatten().any(|user| matches!(user, User::Mount { .. }))
        };
        let volumes = &self.local.volumes;
        let are_mounted = !volumes.is_empty() && volumes.keys().all(is_mounted);
        if let (Some(core), Some(settings)) = (&mut self.core, self.record.settings) {
            core.use_leases(settings.read_leases || settings.mount_leases && are_mounted);
        }
    }
}
