//! Reads of a device that a disk carries out in the memory of whoever waits for them.

use super::{Action, Origin};
use crate::core_api::IoId;
use crate::engine::Engine;
use palisade_export::Pages;
use std::sync::Arc;

impl Engine {
    /// Where the data of a disk's read is wanted, if nobody in this process has to see it.
    pub(crate) fn reader_pages(&mut self, id: IoId) -> Option<Arc<Pages>> {
        let block = self.core.as_ref()?.reads_for(id)?;
        let (key, _) = self.front.pieces.get(&block.0)?;
        let request = self.front.requests.get(key)?;
        // A request in several pieces is put together here.
        let (Origin::Device(vnr), Action::Read { whole: None }) = (request.origin, &request.action) else {
            return None;
        };
        let pages = self.front.nodes.get_mut(&vnr)?.export.pages(request.id)?;
        self.core.as_mut()?.pin_read(id);
        Some(pages)
    }
}
