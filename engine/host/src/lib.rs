//! What every process around cores shares, whatever its event loop: `palisaded` has one core, `palisade-tiebreaker` many.
//!
//! - [`options`]: texts of the configuration become the core's options;
//! - [`paths`], [`dial`], [`sockets`]: finding a peer;
//! - [`secure`]: the handshakes of an encrypted link;
//! - [`packets`]: packets in the bytes of a stream;
//! - [`status`]: the core's state in the words of clients;
//! - [`system`]: the clock and signals.
//!
//! Nothing here waits, and nothing decides what a packet or a state means: the core does.

pub mod dial;
pub mod options;
pub mod packets;
pub mod paths;
pub mod secure;
pub mod sockets;
pub mod status;
pub mod system;
