//! `palisade volume split-brain`: what two nodes wrote without each other, and how one of them gives way.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`show`] | describes what differs |
//! | [`resolve`] | has one side give its changes up, and keeps a copy of them |
//! | [`merge`] | keeps the changes of both sides, where they are in different logical volumes or partitions |
//! | [`recovery`] | the steps that these two share |
//! | [`divergence`] | which nodes have diverged, and the changes on each side |
//!
//! [`palisade_node::split_brain`] runs on each node.

pub mod divergence;
pub mod merge;
mod recovery;
pub mod resolve;
pub mod show;
