//! The writer's side of the data path: front-end requests, epochs, acknowledgements, peer-acks
//! (`spec/wire-protocol.md` §9, `spec/state-machine.md` §12.1, §13, §16).
//!
//! A write waits while I/O is frozen, while a new generation is due, and while an overlapping request runs. It takes
//! its range and its extents, and waits until the extents are in the journal. Then it goes to the local disk and to
//! every peer at once. It completes to the front end when every leg that its protocol asks for has answered. It is
//! forgotten when every peer has acknowledged the barrier of its epoch, which is also when its extents may leave the
//! journal.
//!
//! Each step has its own file, in the order `admit`, `submit`, `complete`, `epochs`. Five parts own what the steps work
//! on, and are tested alone: `writes`, `flushes`, `open_epoch`, `sent` (for each peer) and `transfer_log`. Payloads are
//! handles and must never be copied.

mod admit;
mod barrier;
mod complete;
mod epochs;
mod flush;
pub(crate) mod flushes;
pub(crate) mod open_epoch;
pub(crate) mod rhythm;
pub(crate) mod sent;
mod submit;
pub(crate) mod transfer_log;
pub(crate) mod writes;

use crate::auth::digest;
use crate::core::Core;
use crate::types::NodeId;
use bytes::Bytes;

impl Core {
    /// The digest that goes to a peer with data; empty without `data-integrity-alg`.
    pub(crate) fn integrity_digest(&self, n: NodeId, data: &[u8]) -> Bytes {
        let alg = self.conns.get(&n).and_then(|c| c.net.integrity_alg);
        alg.map_or_else(Bytes::new, |a| digest(a, data).into())
    }
}
