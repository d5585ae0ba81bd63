//! The record that this engine keeps for the next one, and going on with what another one left
//! (`lib/control/src/record.rs`).

use crate::control::ReplyTo;
use crate::disk;
use crate::engine::{Engine, Token};
use crate::ring::Op;
use palisade_control::{Command, ConnectionState, EngineRecord, Options, Reply, RosterSettings};
use palisade_wire::enums::DiskState;
use std::collections::{BTreeMap, VecDeque};
use std::io;

/// The record as it is in the file, and what is still to be done of another engine's.
#[derive(Default)]
pub(crate) struct Record {
    written: Option<EngineRecord>,
    /// Something may have changed.
    pub(crate) due: bool,
    /// [`EngineRecord::generations`] in the last turn.
    generations: BTreeMap<u16, u64>,
    /// [`EngineRecord::tenures`] in the last turn.
    tenures: BTreeMap<u16, palisade_core::Tenure>,
    /// [`EngineRecord::automatic`] in the last turn.
    automatic: bool,
    /// See [`EngineRecord::settings`].
    pub(crate) settings: Option<RosterSettings>,
    left: VecDeque<Command>,
    /// A command of the record is being carried out.
    busy: bool,
    /// Nobody is served before the record is done.
    pub(crate) resumes: bool,
    /// Makes the resource agent wait until this engine has the role of the previous one.
    announcement: Option<std::fs::File>,
}

/// Removes the devices that wait for a dead engine's successor, which then starts without a resource.
pub(crate) fn abandon(runtime: &std::path::Path, resource: &str) -> io::Result<()> {
    let _lock =
        crate::process::claim(runtime, resource)?.ok_or_else(|| io::Error::other("its engine is running"))?;
    let path = EngineRecord::path(&crate::control::socket_in(runtime, resource));
    let record = EngineRecord::read(&path);
    EngineRecord::set_aside(&path)?;
    for command in record?.into_iter().flat_map(|record| record.commands) {
        if let Command::NewMinor { minor, .. } = command {
            palisade_export::Orphan::remove(minor);
        }
    }
    Ok(())
}

impl Engine {
    /// Reads what another engine of this resource left. With `resumes` this one goes on with all of it, otherwise only
    /// with devices that wait.
    pub(crate) fn succeed(&mut self, resumes: bool) {
        let path = EngineRecord::path(self.control.path());
        let aside = EngineRecord::aside(&path);
        let record = EngineRecord::read(&path).and_then(|record| match record {
            None => EngineRecord::read(&aside).map(|record| (record, false)),
            record => Ok((record, resumes)),
        });
        match record {
            Ok((Some(record), resumes)) => {
                self.front.takeover.follows(&record, resumes);
                if resumes {
                    tracing::info!("{}: resuming from the previous engine's state", self.name);
                    self.record.left = record.commands.into();
                    self.record.settings = record.settings;
                    self.record.resumes = true;
                    self.record.announcement = palisade_control::restart::try_begin(&self.name);
                }
            }
            Ok((None, _)) => {}
            Err(e) => tracing::error!("{}: cannot read the previous engine's state file: {e}", self.name),
        }
        if let Err(e) = EngineRecord::remove(&aside) {
            tracing::warn!("{}: cannot remove {}: {e}", self.name, aside.display());
        }
    }

    /// Carries out the next commands of the record, as far as they need not wait; called once per turn.
    pub(crate) fn resume_continues(&mut self) {
        while self.record.resumes && !self.record.busy {
            let Some(command) = self.record.left.pop_front() else {
                self.record.resumes = false;
                self.serve();
                return;
            };
            self.record.busy = true;
            if let Command::Attach { minor, meta_device, meta_index, .. } = &command {
                let (minor, disk, index) = (*minor, meta_device.clone(), *meta_index);
                let apply = Op::call(move || disk::apply_log(minor, &disk, index).map(|()| 0));
                self.ring.push(Token::LogApplied(Box::new(command)), apply);
            } else {
                self.command(ReplyTo::RECORD, command);
                self.feed();
            }
        }
    }

    /// The metadata of a disk of the record is as an attach wants it, or not.
    pub(crate) fn log_applied(&mut self, attach: Command, result: &io::Result<u32>) {
        if let Err(e) = result {
            tracing::error!("{}: cannot apply the activity log: {e}", self.name);
        }
        self.command(ReplyTo::RECORD, attach);
    }

    /// A command of the record has ended. What was refused is left out: the rest may be enough.
    pub(crate) fn resumed(&mut self, reply: &Reply) {
        self.record.busy = false;
        if let Reply::Refused(refused) = reply {
            tracing::error!(
                "{}: cannot restore part of the configuration: {} {}",
                self.name,
                refused.text,
                refused.info.join(" ")
            );
        }
    }

    /// Writes the record if the configuration has changed; called once per turn.
    pub(crate) fn record_continues(&mut self) {
        if !self.record.resumes && !self.front.takeover.is_busy() {
            self.record.announcement = None;
        }
        let is_current = |core: &palisade_core::Core| {
            core.state().devs.keys().all(|vnr| core.state().disk(*vnr) == DiskState::UpToDate)
        };
        self.record.due |= self.record.automatic != self.is_promoted_automatically();
        self.record.automatic = self.is_promoted_automatically();
        let has_work =
            self.record.due || !self.record.generations.is_empty() || !self.record.tenures.is_empty();
        if !has_work && !self.front.takeover.is_busy() && self.core.as_ref().is_some_and(is_current) {
            return;
        }
        let (generations, tenures) = (self.served_generations(), self.served_tenures());
        self.record.due |= generations != self.record.generations || tenures != self.record.tenures;
        (self.record.generations, self.record.tenures) = (generations, tenures);
        if !std::mem::take(&mut self.record.due) || self.record.resumes || self.core.is_none() {
            return;
        }
        if let Err(e) = self.write_record(self.successor.is_some() && self.is_primary()) {
            tracing::warn!(
                "{}: cannot write the state file that a new engine needs to resume this resource: {e}",
                self.name
            );
        }
    }

    /// Makes the file say how this engine is configured now; `primary` as [`EngineRecord::primary`].
    pub(crate) fn write_record(&mut self, primary: bool) -> io::Result<()> {
        let mut record = EngineRecord::new(self.is_promoted_automatically(), self.commands_to_here());
        record.primary = primary;
        if primary {
            record.peers = self.connected_peers();
        }
        record.generations = self.served_generations();
        record.tenures = self.served_tenures();
        record.guests = self.served_guests();
        record.settings = self.record.settings;
        if self.record.written.as_ref() != Some(&record) {
            record.write(&EngineRecord::path(self.control.path()))?;
            self.record.written = Some(record);
        }
        Ok(())
    }

    /// Removes the file: nobody is to go on.
    pub(crate) fn drop_record(&mut self) {
        self.record.written = None;
        if let Err(e) = EngineRecord::remove(&EngineRecord::path(self.control.path())) {
            tracing::warn!("{}: cannot remove the engine's state file: {e}", self.name);
        }
    }

    /// The commands that lead a new engine to the present configuration.
    fn commands_to_here(&self) -> Vec<Command> {
        let local = &self.local;
        let mut commands = vec![
            Command::NewResource {
                name: self.name.clone(),
                node_id: local.node_id.unwrap_or_default(),
                options: local.options.clone(),
            },
            Command::Handlers {
                handlers: local.handlers.clone(),
                config_file: local.config_file.clone(),
                node_names: local.node_names.clone(),
            },
        ];
        for (volume, v) in &local.volumes {
            let mut options = v.options.clone();
            if v.client {
                options.set("diskless", "yes");
            }
            commands.push(Command::NewMinor { minor: v.minor, volume: *volume, options });
        }
        for (id, peer) in &local.peers {
            let (peer_node_id, name, options) = (*id, peer.name.clone(), peer.options.clone());
            commands.push(Command::NewPeer { peer_node_id, name, options });
            commands.extend(peer.paths.iter().map(|path| Command::NewPath {
                peer_node_id,
                local: path.local.clone(),
                remote: path.remote.clone(),
            }));
            commands.extend(peer.peer_devices.iter().map(|(volume, options)| Command::PeerDeviceOptions {
                peer_node_id,
                volume: *volume,
                options: options.clone(),
                set_defaults: false,
            }));
        }
        commands.extend(local.volumes.iter().filter_map(|(volume, v)| {
            // A forced detach is acknowledged before the disk is closed.
            let disk = self.core.as_ref().map(|core| core.state().disk(crate::core_api::VolumeNr(*volume)));
            let is_leaving = matches!(disk, Some(DiskState::Detaching | DiskState::Failed));
            let backing = v.backing.clone().filter(|_| !is_leaving)?;
            let mut options: Options = backing.options.iter().filter(|(name, _)| *name != "size").collect();
            if let Some(size) = self.size_option(crate::core_api::VolumeNr(*volume)) {
                options.set("size", size);
            }
            Some(Command::Attach {
                minor: v.minor,
                backing_device: backing.disk,
                meta_device: backing.meta_disk,
                meta_index: backing.meta_index,
                options,
            })
        }));
        // The next engine declines a fenced peer again, and so knows whom to connect when the fence is lifted.
        let connects = |id: &&u8| {
            !matches!(
                self.connection_state(**id),
                ConnectionState::StandAlone | ConnectionState::Disconnecting
            ) || self.failures.fenced.contains(*id)
        };
        commands.extend(self.manual_pauses());
        commands.extend(local.peers.keys().filter(connects).map(|id| Command::Connect {
            peer_node_id: *id,
            discard_my_data: false,
            tentative: false,
        }));
        commands
    }

    /// The `suspend-io` and `pause-sync` that are in effect. Somebody may be copying the disks meanwhile.
    fn manual_pauses(&self) -> Vec<Command> {
        let Some(state) = self.core.as_ref().map(palisade_core::Core::state) else { return Vec::new() };
        let suspended = self.local.volumes.values().next().filter(|_| state.susp_user);
        let paused = state.pds.iter().filter(|(_, peer)| peer.pause.user);
        paused
            .map(|((peer, vnr), _)| Command::PauseSync { peer_node_id: peer.get(), volume: vnr.0 })
            .chain(suspended.map(|volume| Command::SuspendIo { minor: volume.minor }))
            .collect()
    }
}
