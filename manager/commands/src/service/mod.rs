//! `palisade service`: runs a program on a replicated volume under Pacemaker. [`palisade_node::service`] defines a service, and
//! [`palisade_remote::service`] controls it.
//!
//! | file | job |
//! | --- | --- |
//! | [`settings`] | allowed clients, TLS and CHAP; the agent [`access`] applies them |
//!
//! The other files each have one subcommand, except that `start`, `stop` and `restart` share one.

pub mod access;
pub mod convert;
pub mod create;
pub mod delete;
pub mod drill;
pub mod list;
pub mod logs;
pub mod move_service;
pub mod set;
pub(crate) mod settings;
pub mod show;
pub mod start_stop;
