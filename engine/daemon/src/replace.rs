//! Another version of this program takes the engine's place: the same process goes on with it.
//!
//! For everybody else that is the crash of an engine which is back at once, although a Primary first empties its activity log.
//! Users of its devices wait meanwhile (`front/takeover.rs`). So it is refused if I/O could fail.

use crate::control::ReplyTo;
use crate::core_api::{Command as CoreCommand, NodeId, Time, VolumeNr};
use crate::disk::{Backing, Identity};
use crate::engine::{Engine, Token};
use crate::flow::refusal;
use crate::front::device::NodeState;
use crate::launcher::USES_LAUNCHER;
use crate::processors;
use crate::ring::Op;
use palisade_control::{ConnectionState, EngineRecord, PLAIN_LINK, Refusal, Reply, code};
use palisade_core::tables::quorum::QuorumOption;
use palisade_export::{BackendKind, takeover_timeout};
use palisade_wire::enums::{DiskState, Role};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

/// Asks a program whether it can go on with what a file says.
pub(crate) const READS_RECORD: &str = "--reads-record";
/// Makes an engine go on with what another one left.
pub(crate) const RESUME: &str = "--resume";
/// The result of asking a program that predates the launcher.
const WITHOUT_LAUNCHER: u32 = 1;
/// Succeeds if a program can take over more than the ublk device of a node with a disk, and the result otherwise.
pub(crate) const TAKES_ANY_DEVICE: &str = "--takes-any-device";
const ONLY_UBLK: u32 = 2;
/// The result if a disk's name leads elsewhere.
const DISK_MOVED: u32 = 3;
/// Requests that take longer, as while I/O is suspended, are sent again as after a crash.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The program that takes this engine's place.
pub(crate) struct Successor {
    pub program: String,
    /// When the current step is abandoned.
    pub deadline: Time,
    step: Step,
}

/// What the engine waits for before its successor starts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The requests that the devices have taken.
    Drain,
    /// [`CoreCommand::Quiesce`].
    Quiesce,
    Ready,
}

impl Engine {
    /// Carries out `replace-engine`.
    pub(crate) fn begin_replace(&mut self, to: ReplyTo, program: String) {
        let connected = self.connected_peers();
        self.admin(CoreCommand::PlanRestart, move |engine, result| match result {
            Ok(()) => engine.check_peers(to, program, connected),
            Err(refused) => engine.reply(to, Reply::Refused(refusal(refused))),
        });
    }

    /// A peer may have died unnoticed. The next engine would wait for it in vain, and then fail the devices.
    fn check_peers(&mut self, to: ReplyTo, program: String, connected: BTreeSet<u8>) {
        self.admin(CoreCommand::AskPeers, move |engine, _| {
            let asked = if engine.connected_peers().is_superset(&connected) {
                engine.ask_successor(to, program)
            } else {
                Err(Refusal::new(code::NOT_SUPPORTED)
                    .with_info("A peer has just stopped responding; check the status, and retry."))
            };
            if let Err(refusal) = asked {
                engine.refuse_replace(to, refusal);
            }
        });
    }

    fn refuse_replace(&mut self, to: ReplyTo, refusal: Refusal) {
        self.admin(CoreCommand::CancelRestart, move |engine, _| {
            engine.reply(to, Reply::Refused(refusal));
        });
    }

    pub(crate) fn connected_peers(&self) -> BTreeSet<u8> {
        let is_connected = |id: &u8| self.connection_state(*id) == ConnectionState::Connected;
        self.local.peers.keys().copied().filter(is_connected).collect()
    }

    fn ask_successor(&mut self, to: ReplyTo, program: String) -> Result<(), Refusal> {
        if let Some(why) = self.irreplaceable() {
            return Err(Refusal::new(code::NOT_SUPPORTED).with_info(why));
        }
        self.write_record(false).map_err(|e| {
            Refusal::new(code::NOT_SUPPORTED)
                .with_info(format!("Cannot save the configuration for the new engine: {e}."))
        })?;
        let (path, record) = (program.clone(), EngineRecord::path(self.control.path()));
        // The sandbox survives exec, and an older engine would run the handlers inside it.
        let needs_launcher =
            palisade_sandbox::is_confined_root() && self.local.handlers.keys().any(|name| name != PLAIN_LINK);
        let is_ublk_on_disk = self.front.nodes.values().all(|node| node.export.kind() == BackendKind::Ublk)
            && self.local.volumes.values().all(|volume| volume.backing.is_some());
        let needs_any_device = self.is_primary() && !(is_ublk_on_disk && self.served_guests().is_empty());
        let disks = self.open_disks();
        let ask = Op::call(move || {
            // The next engine opens them by name.
            if !disks.iter().all(|(name, disk)| disk.is_at(name.as_ref())) {
                return Ok(DISK_MOVED);
            }
            let succeeds = |arguments: &[&OsStr]| {
                let mut command = Command::new(&path);
                command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
                command.status().map(|status| status.success())
            };
            if !succeeds(&[READS_RECORD.as_ref(), record.as_ref()])? {
                return Err(io::ErrorKind::Unsupported.into());
            }
            if needs_any_device && !succeeds(&[TAKES_ANY_DEVICE.as_ref()])? {
                return Ok(ONLY_UBLK);
            }
            Ok(if needs_launcher && !succeeds(&[USES_LAUNCHER.as_ref()])? { WITHOUT_LAUNCHER } else { 0 })
        });
        self.ring.push(Token::Successor(to, program), ask);
        Ok(())
    }

    /// The open disks, with the names that they were attached by.
    fn open_disks(&self) -> Vec<(String, Identity)> {
        let of = |(vnr, backing): (&VolumeNr, &Rc<Backing>)| {
            let names = self.local.volumes.get(&vnr.0)?.backing.clone()?;
            Some([names.disk, names.meta_disk].into_iter().zip(backing.identities()).collect::<Vec<_>>())
        };
        self.backings.iter().filter_map(of).flatten().collect()
    }

    /// The new program has said whether it can go on.
    pub(crate) fn successor_answered(&mut self, to: ReplyTo, program: String, result: io::Result<u32>) {
        let why = match result {
            Ok(WITHOUT_LAUNCHER) => Some(format!(
                "{program} is an older version, which would run the handlers inside this engine's sandbox; restart \
                 the resource instead."
            )),
            Ok(ONLY_UBLK) => Some(format!(
                "{program} is an older version, which cannot take over the devices; demote this node first."
            )),
            Ok(DISK_MOVED) => {
                let names: Vec<String> = self.open_disks().into_iter().map(|(name, _)| name).collect();
                Some(format!("The disk is no longer at {}; restore that name.", names.join(" or ")))
            }
            Ok(_) => self.irreplaceable(),
            Err(e) if e.kind() == io::ErrorKind::Unsupported => {
                Some(format!("{program} cannot read the saved configuration of the running engine."))
            }
            Err(e) => Some(format!("Cannot start {program}: {e}.")),
        };
        if let Some(why) = why {
            return self.refuse_replace(to, Refusal::new(code::NOT_SUPPORTED).with_info(why));
        }
        if let Err(e) = self.write_record(self.is_primary()) {
            tracing::warn!(
                "{}: cannot update the state file, so the new engine may read stale state: {e}",
                self.name
            );
        }
        tracing::info!("{}: replacing this engine with {program}", self.name);
        self.reply(to, Reply::done());
        self.successor = Some(Successor { program, deadline: self.now() + DRAIN_TIMEOUT, step: Step::Drain });
    }

    /// Prepares the devices and the disks for a successor; called once per turn.
    pub(crate) fn continue_replace(&mut self) {
        let Some((step, deadline)) = self.successor.as_ref().map(|next| (next.step, next.deadline)) else {
            return;
        };
        let now = self.now();
        let busy =
            self.front.nodes.values_mut().map(|node| node.export.drain()).filter(|is_drained| !is_drained);
        let is_drained = busy.count() == 0;
        if step == Step::Drain && is_drained && self.is_primary() {
            // I/O is paused meanwhile, and giving up costs only a resync.
            self.enter_step(Step::Quiesce, now + takeover_timeout() / 20);
            self.admin(CoreCommand::Quiesce, |engine, _| {
                // A peer discards what it has not read when the link ends.
                engine.admin(CoreCommand::AskPeers, |engine, _| engine.enter_step(Step::Ready, engine.now()));
            });
        } else if step == Step::Drain && is_drained || deadline <= now {
            self.enter_step(Step::Ready, now);
        }
    }

    fn enter_step(&mut self, step: Step, deadline: Time) {
        if let Some(next) = &mut self.successor {
            (next.step, next.deadline) = (step, deadline);
        }
    }

    /// Whether there is a successor, and it may start.
    pub(crate) fn is_ready_for_successor(&self) -> bool {
        self.successor.as_ref().is_some_and(|next| next.step == Step::Ready)
    }

    /// Why this engine cannot be replaced now.
    fn irreplaceable(&self) -> Option<String> {
        // The next engine would not know of the signal, and systemd would kill it when its timeout expires.
        if self.end_again.is_some() {
            return Some(
                "The engine was asked to stop, and waits for the users of its devices; stop those.".into(),
            );
        }
        // `exec` would wait for the disk, longer than the devices wait for the next engine.
        if self.has_hung_io() {
            return Some(
                "A disk has not completed its requests; retry when it responds, or move the service first."
                    .into(),
            );
        }
        if self.flow.is_some() || self.record.resumes || self.front.takeover.is_busy() {
            return Some("A role change or takeover is in progress; retry when it finishes.".into());
        }
        if !self.handlers.is_idle() {
            return Some("A handler is still running; retry when it finishes.".into());
        }
        if self.views.any() {
            return Some(
                "The resource has a view, which would be lost; see 'palisade snapshots view list'.".into(),
            );
        }
        if self.is_primary()
            && self.core.as_ref().is_some_and(|core| !core.state().primary_peers().is_empty())
        {
            return Some("Another node is Primary too, so the devices would fail; wait for the migration, or demote one node.".into());
        }
        let volumes = || self.local.volumes.iter().map(|(nr, volume)| (VolumeNr(*nr), volume));
        for (vnr, volume) in volumes() {
            if self.front.guests.is_stopped(vnr) {
                return Some(format!(
                    "The guest on volume {vnr} is paused, booting or disconnected, and may not reconnect; retry when it runs."
                ));
            }
            match self.nbd_openers(vnr) {
                0 => {}
                n => {
                    return Some(format!(
                        "Volume {vnr} is in use by {n} NBD client(s), which would be disconnected."
                    ));
                }
            }
            let node = self.front.nodes.get(&vnr).filter(|node| node.state == NodeState::Attached);
            let used = node.is_some_and(|node| !node.is_unused());
            if !self.is_primary() && !used {
                continue;
            }
            let Some(node) = node else {
                return Some(format!(
                    "This node is Primary, and volume {vnr} has no device that can queue I/O during the \
                     restart."
                ));
            };
            if !node.export.outlives() {
                let kind = node.export.kind();
                return Some(format!(
                    "The device of volume {vnr} uses {kind} and cannot survive an engine restart: FUSE needs Linux 6.9, \
                     PALISADE_DEVICE_WAIT must not be 0, and its guard process must run. Stop the applications using it, \
                     demote the node and restart the engine."
                ));
            }
            if !self.is_primary() {
                return Some(format!("The device of volume {vnr} is open for reading on this Secondary."));
            }
            if volume.backing.is_none() && !self.served_tenures().contains_key(&vnr.0) {
                return Some(format!(
                    "This node is Primary and has neither a disk nor the guarantee for volume {vnr}: a new engine could not \
                     determine whether the data has changed."
                ));
            }
        }
        // A kernel or an older engine waits for all of that time.
        if self.is_primary() && self.net.longest_check() > takeover_timeout() / 2 {
            return Some(
                "The peers may not reconnect in time; set 'socket-check-timeout' to 10 or less.".into(),
            );
        }
        self.peer_depends()
    }

    /// A Primary elsewhere that would have to do without this node's data or vote.
    fn peer_depends(&self) -> Option<String> {
        let core = self.core.as_ref()?;
        let state = core.state();
        let primaries =
            || state.conns.iter().filter(|(_, conn)| conn.peer_role == Role::Primary).map(|(id, _)| *id);
        let name = |id: NodeId| self.local.peers.get(&id.get()).map_or("a peer", |peer| peer.name.as_str());
        let has_data = |id: NodeId, vnr: VolumeNr| {
            state.pds.get(&(id, vnr)).is_some_and(|peer| peer.pdsk == DiskState::UpToDate)
        };
        for primary in primaries() {
            for vnr in self.local.volumes.keys().map(|nr| VolumeNr(*nr)) {
                if !state.conns.keys().any(|id| has_data(*id, vnr)) {
                    return Some(format!(
                        "{} is Primary and depends on this node for the data of volume {vnr}.",
                        name(primary)
                    ));
                }
            }
            let missing = state.conns.keys().find(|id| !state.connected(**id));
            if let Some(missing) = missing.filter(|_| core.resource_config().quorum != QuorumOption::Off) {
                return Some(format!(
                    "{} is Primary and may need this node for quorum, because this node is not connected to {}.",
                    name(primary),
                    name(*missing)
                ));
            }
        }
        None
    }
}

/// Goes on as another program. If that cannot be started, as the present one.
///
/// The call is made by a new thread: this one, which served the devices, has to end for that.
pub(crate) fn go_on_as(program: &str, resource: &str) -> ! {
    let (program, resource) = (program.to_owned(), resource.to_owned());
    let thread = std::thread::Builder::new().name("successor".into()).spawn(move || {
        for program in [OsStr::new(&program), OsStr::new("/proc/self/exe")] {
            // The next engine has to know where it may run without the option.
            let _ = processors::run_on(&[]);
            let error = Command::new(program).args([RESUME, &resource]).exec();
            tracing::error!(
                "{resource}: cannot execute {} to replace the engine: {error}",
                program.display()
            );
        }
        // Whoever starts engines that crash starts the next one.
        std::process::abort();
    });
    if let Err(error) = thread {
        tracing::error!("cannot start a thread to execute the new engine: {error}");
        std::process::abort();
    }
    loop {
        std::thread::park();
    }
}
