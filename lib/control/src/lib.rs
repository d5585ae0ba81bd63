//! The interface between everything that asks and the engine that answers.
//!
//! Here live the words both sides share: [`Command`] (what `drbdsetup` can ask), [`Reply`] with
//! its refusals, [`ResourceStatus`] (the `status --json` schema), [`Event`] (the `events2`
//! records), [`RunningResource`] (what `show` prints), the frames of the engine's control socket,
//! a blocking [`Client`] for it, and a reader of kernel resources through the installed tools.
//!
//! This crate never decides anything about replication and never parses text that a struct
//! already holds. The specification is `spec/cli.md`, `spec/netlink.md` and
//! `spec/state-machine.md` §2 and §3.
#![forbid(unsafe_code)]

mod address;
mod at_rest;
mod backend;
mod client;
mod command;
mod event;
pub mod fenced;
mod frame;
mod gi;
mod history;
mod kernel;
mod kernel_text;
pub mod launcher;
mod options;
mod proc_drbd;
mod protocol;
mod record;
mod refusal;
pub mod render;
pub mod restart;
mod running;
mod scrub;
mod settings;
mod state;
mod status;
pub mod tiebreaker;
pub mod vhost;
mod view;

/// Reads text files, however an editor saved them.
pub use palisade_conf::text;

pub use address::{AddressError, AddressFamily, Endpoint};
pub use at_rest::{SHOWN_MAX, StateAtRest, states_at_rest};
pub use backend::{Backend, BackendError, all_status, ask_peers, bundled_status, status_for_handler};
pub use client::{Client, ClientError, EventStream, running_resources};
pub use command::{Command, InvalidMetaIndex, MetaIndex, PLAIN_LINK};
pub use event::{Action, Event, HelperPhase, diff, resource_event};
pub use frame::{FRAME_BYTES_MAX, FrameDecoder, FrameError, encode};
pub use gi::GenerationInfo;
pub use history::{History, PeerHistory, Term, Urgency, Verified};
pub use kernel::{BUNDLED_TAG, Kernel, KernelError, NESTED_ENV};
pub use kernel_text::ParseError;
pub use options::Options;
pub use protocol::{
    ClientMessage, Differences, ENGINE_TAKEN, EventBatch, PROTOCOL_VERSION, Payload, Reply, ServerMessage,
    TimeoutType, lock_path, make_runtime_dir, open_lock_file, runtime_dir, socket_path,
};
pub use record::EngineRecord;
pub use refusal::{Refusal, code, exit_code, text_of};
pub use running::{
    RunningBacking, RunningConnection, RunningPath, RunningPeerDevice, RunningResource, RunningVolume,
};
pub use scrub::{SCRUB_CHUNK, ScrubAction, ScrubPass, ScrubProgress, ScrubRepairs, ScrubState, ScrubStatus};
pub use settings::{Engine, ResourceSettings, RosterSettings, Settings, SettingsError};
pub use state::{ConnectionState, DiskState, ReplicationState, Role, UnknownState, WriteOrdering};
pub use status::{
    ConnectionStatus, DeviceStatistics, DeviceStatus, Guarantee, LagStatus, Obstacles, PathStatus,
    PeerDeviceStatus, ResourceStatus, ResyncSuspended, RosterRecord, RosterStatus, SyncDetails, UndoStatus,
    VerifyDetails,
};
pub use view::{CheckpointStatus, NewView, ViewList, ViewStatus, ViewVolume};
