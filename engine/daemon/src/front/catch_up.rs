//! A Primary that has taken over a device is resynced from a peer, and has no data without it until that ends.
//!
//! The previous engine would have served from its own disk through a short loss of that peer. So that the takeover does not turn
//! such a loss into I/O errors, requests wait for the peer as long as they would for an engine.

use crate::core_api::{Command, Time};
use crate::engine::Engine;
use crate::options;
use palisade_core::config::{OnNoData, ResourceConfig};
use palisade_export::takeover_timeout;
use palisade_wire::enums::DiskState;

/// Lasts from the start of a takeover until the disks are UpToDate.
#[derive(Default)]
pub(crate) struct CatchUp {
    /// When the suspended requests fail.
    pub(crate) deadline: Option<Time>,
}

impl Engine {
    /// Overrides `on-no-data-accessible` for that time. Called once per turn.
    pub(crate) fn continue_catch_up(&mut self) {
        let is_taking_over = self.front.takeover.is_busy();
        if !is_taking_over && self.front.catch_up.is_none() {
            return;
        }
        // A command that changes the options may be queued.
        self.feed();
        let (now, is_primary) = (self.now(), self.is_primary());
        let Some(core) = &self.core else { return };
        let state = core.state();
        let catch_up = self.front.catch_up.get_or_insert_default();
        catch_up.deadline = state.susp_nod.then(|| catch_up.deadline.unwrap_or(now + takeover_timeout()));
        let is_late = catch_up.deadline.is_some_and(|deadline| deadline <= now);
        let is_behind = self.backings.keys().any(|vnr| state.disk(*vnr) < DiskState::UpToDate);
        let on_no_data = if !is_late && (is_taking_over || is_primary && is_behind) {
            OnNoData::SuspendIo
        } else {
            self.front.catch_up = None;
            options::resource(&self.local.options).map_or_default(|config| config.on_no_data)
        };
        if core.resource_config().on_no_data != on_no_data {
            let config = ResourceConfig { on_no_data, ..core.resource_config().clone() };
            self.admin(Command::SetResource(config), |_, _| {});
            self.feed();
        }
    }
}
