//! The part of a restore that runs on each node.

pub mod blocks;
pub mod record;
mod relay;
pub mod transfer;
