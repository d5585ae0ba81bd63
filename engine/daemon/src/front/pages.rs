//! Reads that a disk carries out in the memory of whoever waits for them.

use super::{Action, Front, Origin};
use crate::core_api::IoId;
use crate::engine::Engine;
use palisade_export::Pages;
use std::sync::Arc;

impl Front {
    /// The memory of a read, if its front end lends it.
    pub(super) fn pages(&mut self, origin: Origin, id: u64) -> Option<Arc<Pages>> {
        match origin {
            Origin::Device(vnr) => self.nodes.get_mut(&vnr)?.export.pages(id),
            Origin::Guest(vnr) => self.guests.pages(vnr, id),
            Origin::Nbd(_) => None,
        }
    }
}

impl Engine {
    /// Where the data of a disk's read is wanted, if nobody in this process has to see it.
    pub(crate) fn reader_pages(&mut self, id: IoId) -> Option<Arc<Pages>> {
        let block = self.core.as_ref()?.reads_for(id)?;
        let (key, _) = self.front.pieces.get(&block.0)?;
        let request = self.front.requests.get(key)?;
        // A request in several pieces is put together here.
        let Action::Read { whole: None } = request.action else { return None };
        let pages = self.front.pages(request.origin, request.id)?;
        self.core.as_mut()?.pin_read(id);
        Some(pages)
    }
}
