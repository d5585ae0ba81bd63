//! Replicates the [cluster record](palisade_record) within one epoch. Consensus is openraft's, and storage is redb's.
//!
//! This crate knows no kind of object, and opens no socket.

mod disk;
mod log;
mod machine;
mod network;
mod store;

pub use disk::{Image, check, create};
pub use network::{Message, Transport};
pub use store::{Store, TransactError, View};

mod types {
    openraft::declare_raft_types!(pub Types: D = palisade_record::record::Transaction, R = ());
}

use types::Types;
