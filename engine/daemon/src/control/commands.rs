//! What each command of a client does: a change of the local configuration, a command of the core, or both.
//!
//! Local configuration changes only when the core agreed, so a refused command leaves nothing half applied.

use super::ReplyTo;
use crate::checkpoint::{self, Checkpoint};
use crate::config::{LocalBacking, LocalPeer, LocalVolume};
use crate::core_api::{
    AdminError, Command as CoreCommand, Core, CoreConfig, NodeId, NodeMask, PeerSpec, Refusal as CoreRefusal,
    Time, VolumeNr,
};
use crate::engine::{Engine, Token};
use crate::flow::refusal;
use crate::front::device::node_unreserve;
use crate::net::dial::Path;
use crate::net::peers::NetPeer;
use crate::ring::Op;
use crate::{disk, options, processors, sys};
use palisade_conf::options::Class;
use palisade_conf::options::engine::NET_FIXED;
use palisade_control::{Command, Endpoint, Options, Payload, Refusal, Reply, RunningPath, TimeoutType, code};
use palisade_core::config::NetConfig;
use palisade_host::options::Transport;
use palisade_host::paths;
use palisade_metadata::newer::Newer;
use palisade_metadata::{DeviceFlags, PeerFlags, Superblock};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

type Outcome = Result<(), Refusal>;

/// How long an attach waits for a device that is in use.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between its attempts.
const CLAIM_INTERVAL: Duration = Duration::from_millis(50);

/// What was stored about a disk while it was detached.
type Tracking = (Vec<Checkpoint>, crate::scrub::files::Stored);

/// What opening the devices of an attach led to, as soon as that is known.
type Opening = Arc<Mutex<Option<Result<(disk::Opened, Tracking), Refusal>>>>;

/// An attach that waits for its devices.
#[derive(Debug)]
pub(crate) struct Claim {
    to: ReplyTo,
    minor: u32,
    local: LocalBacking,
    /// Next attempt.
    pub(crate) at: Time,
    until: Time,
    opening: Opening,
}

fn refuse(code: i32, why: impl Into<String>) -> Refusal {
    Refusal::new(code).with_info(why)
}

/// The peer with that number.
fn node(id: u8) -> Result<NodeId, Refusal> {
    NodeId::new(id)
        .ok_or_else(|| refuse(code::INVALID_PEER_NODE_ID, format!("Invalid node ID {id} (must be 0 to 31).")))
}

impl Engine {
    /// Carries a command out; the answer may come later.
    pub(crate) fn command(&mut self, to: ReplyTo, command: Command) {
        let before_resource = matches!(
            command,
            Command::NewResource { .. }
                | Command::Down
                | Command::DelResource
                | Command::Status
                | Command::Subscribe
        );
        let result = if self.core.is_none() && !before_resource {
            Err(refuse(
                code::RES_NOT_KNOWN,
                "The resource has not been created yet; run 'new-resource' first.",
            ))
        } else {
            self.dispatch(to, command)
        };
        if let Err(refused) = result {
            self.reply(to, Reply::Refused(refused));
        }
        self.status_changed = true;
    }

    /// Answer to [`Command::Status`].
    pub(crate) fn status_reply(&self) -> Reply {
        Reply::with(Payload::Status(self.resource_status()))
    }

    fn dispatch(&mut self, to: ReplyTo, command: Command) -> Outcome {
        match command {
            Command::NewResource { name, node_id, options } => self.new_resource(to, &name, node_id, options),
            Command::ResourceOptions { options, set_defaults } => {
                let all = options::merge(&self.local.options, &options, set_defaults);
                let config = options::resource(&all)?;
                let lacking = options::lacking(Class::Resource, &self.local.options, &all);
                use_processors(&all)?;
                self.ask_warning(to, CoreCommand::SetResource(config), lacking, move |e| {
                    e.front.depth_max = Some(options::io_depth(&all));
                    e.local.options = all;
                    e.devices_follow();
                });
                Ok(())
            }
            Command::NewMinor { minor, volume, options } => self.new_minor(to, minor, volume, &options),
            Command::DelMinor { minor } => {
                let vnr = self.volume(minor)?;
                if self.front.present || !self.front.nodes.contains_key(&vnr) {
                    self.front.removing.insert(vnr, None);
                    self.delete_volume(to, vnr);
                } else {
                    self.front.removing.insert(vnr, Some(to));
                    self.node_detach(vnr, false);
                }
                Ok(())
            }
            Command::NewPeer { peer_node_id, name, options } => {
                self.new_peer(to, peer_node_id, name, options)
            }
            Command::DelPeer { peer_node_id, force } => self.del_peer(to, peer_node_id, force),
            Command::ForgetPeer { peer_node_id } => {
                self.ask(to, CoreCommand::ForgetPeer(node(peer_node_id)?), |_| {});
                Ok(())
            }
            Command::NewPath { peer_node_id, local, remote } => {
                self.new_path(to, peer_node_id, local, remote)
            }
            Command::DelPath { peer_node_id, local, remote } => {
                self.del_path(to, peer_node_id, local, remote)
            }
            Command::NetOptions { peer_node_id, mut options, set_defaults } => {
                let name = options.0.remove("_name");
                let peer = self.peer(peer_node_id)?;
                let now = self.net_options(peer_node_id, &peer.options);
                let kept = now.iter().filter(|(name, _)| !set_defaults || NET_FIXED.contains(name)).collect();
                self.set_net(to, peer_node_id, options::merge(&kept, &options, false), name)
            }
            Command::PeerDeviceOptions { peer_node_id, volume, options, set_defaults } => {
                self.peer_device_options(to, peer_node_id, volume, &options, set_defaults)
            }
            Command::Attach { minor, backing_device, meta_device, meta_index, options } => {
                let backing =
                    LocalBacking { disk: backing_device, meta_disk: meta_device, meta_index, options };
                self.attach(to, minor, backing)
            }
            Command::DiskOptions { minor, options, set_defaults } => {
                self.disk_options(to, minor, &options, set_defaults)
            }
            Command::Detach { minor, force, diskless } => {
                let vnr = self.volume(minor)?;
                self.failures.unwritable.remove(&vnr);
                self.backings.get(&vnr).inspect(|backing| backing.is_intact.set(None));
                self.detach(to, vnr, force, diskless);
                Ok(())
            }
            Command::Resize { .. } => self.resize(to, &command),
            Command::RenameResource { new_name } => self.rename(to, &new_name),
            Command::Handlers { handlers, config_file, node_names } => {
                self.local.handlers = handlers;
                self.local.config_file = config_file;
                self.local.node_names = node_names;
                self.links_follow();
                self.reply(to, Reply::done());
                Ok(())
            }
            Command::Primary { force } => {
                self.begin_promote(force, to);
                Ok(())
            }
            Command::Secondary { force } => {
                self.begin_demote(force, to);
                Ok(())
            }
            Command::Down => {
                self.begin_down(Some(to));
                Ok(())
            }
            Command::ReplaceEngine { program } => {
                self.begin_replace(to, program);
                Ok(())
            }
            Command::DelResource => self.del_resource(to),
            Command::CreateView(request) => self.create_view(to, request),
            Command::DeleteView { name, force } => self.delete_view(to, name, force),
            Command::DeleteCheckpoint { name } => self.delete_checkpoint(to, &name),
            Command::Scrub { minor, action } => self.scrub_command(to, minor, action),
            Command::ScrubRecords { view, volume, first, count } => {
                self.view_records(to, &view, volume, first, count)
            }
            Command::ListViews => {
                self.list_views(to);
                Ok(())
            }
            other => self.dispatch_simple(to, other),
        }
    }

    pub(crate) fn delete_volume(&mut self, to: ReplyTo, vnr: VolumeNr) {
        self.admin(CoreCommand::DelVolume(vnr), move |engine, result| {
            let reply = match result {
                Ok(()) => {
                    engine.forget_volume(vnr);
                    Reply::done()
                }
                Err(refused) => Reply::Refused(refusal(refused)),
            };
            engine.front.removing.remove(&vnr);
            engine.devices_follow();
            engine.reply(to, reply);
        });
    }

    fn forget_volume(&mut self, vnr: VolumeNr) {
        if let Some(volume) = self.local.volumes.remove(&vnr.0) {
            node_unreserve(volume.minor);
        }
        self.front.sizes.remove(&vnr);
        self.scrubs.forget(vnr);
        self.failures.forget_disk(vnr);
        for peer in self.local.peers.values_mut() {
            peer.peer_devices.remove(&vnr.0);
        }
    }

    /// Commands that only concern the core, and questions.
    fn dispatch_simple(&mut self, to: ReplyTo, command: Command) -> Outcome {
        let core = match command {
            Command::Connect { peer_node_id, discard_my_data, tentative } => {
                if self.net.peers.get(&peer_node_id).is_none_or(|p| p.paths.is_empty()) {
                    let why = format!("Node {peer_node_id} has no path; add one with 'new-path'.");
                    return Err(refuse(code::NO_NET_CONFIG, why));
                }
                if self.connection_state(peer_node_id) != palisade_control::ConnectionState::StandAlone {
                    return Err(Refusal::new(code::NET_CONFIGURED));
                }
                // A peer that would not have to prove anything, or gets data in another way than configured, is not connected.
                options::net(&self.peer(peer_node_id)?.options, true)?;
                // Not an error: a node must be able to start while one of its peers is fenced.
                if let Some(peer) = self.check_fence(peer_node_id) {
                    let warnings = self.logged(vec![format!("not connecting to {peer}: it is fenced")]);
                    self.reply(to, Reply::Ok { payload: Payload::None, warnings });
                    return Ok(());
                }
                self.handlers.split_brains.remove(&peer_node_id);
                CoreCommand::Connect { peer: node(peer_node_id)?, discard_my_data, tentative }
            }
            Command::Disconnect { peer_node_id, force } => {
                CoreCommand::Disconnect { peer: node(peer_node_id)?, force }
            }
            Command::Outdate { minor } => CoreCommand::Outdate(self.volume(minor)?),
            Command::Invalidate { minor, reset_bitmap, sync_from } => {
                let from = sync_from.map(node).transpose()?;
                CoreCommand::Invalidate { vnr: self.volume(minor)?, from, reset_bitmap }
            }
            Command::InvalidateRemote { peer_node_id, volume, reset_bitmap } => {
                CoreCommand::InvalidateRemote {
                    vnr: VolumeNr(volume),
                    peer: node(peer_node_id)?,
                    reset_bitmap,
                }
            }
            Command::NewCurrentUuid { minor, clear_bitmap, force_resync } => {
                CoreCommand::NewCurrentUuid { vnr: self.volume(minor)?, clear_bitmap, force_resync }
            }
            Command::AskPeers => CoreCommand::AskPeers,
            Command::SuspendIo { minor } => CoreCommand::SuspendIo(self.volume(minor)?),
            Command::ResumeIo { minor } => CoreCommand::ResumeIo(self.volume(minor)?),
            Command::PauseSync { peer_node_id, volume } => {
                CoreCommand::PauseSync { vnr: VolumeNr(volume), peer: node(peer_node_id)? }
            }
            Command::ResumeSync { peer_node_id, volume } => {
                CoreCommand::ResumeSync { vnr: VolumeNr(volume), peer: node(peer_node_id)? }
            }
            Command::Verify { peer_node_id, volume, start_sector: start, stop_sector: stop } => {
                let options = &self.peer(peer_node_id)?.options;
                if let Some(why) = options::lacks(options, "verify-alg") {
                    return Err(refuse(CoreRefusal::NoVerifyAlg.code(), why));
                }
                CoreCommand::Verify { vnr: VolumeNr(volume), peer: node(peer_node_id)?, start, stop }
            }
            Command::Status => {
                self.reply_with_status(to);
                return Ok(());
            }
            Command::Show => {
                let mut running = self.local.running(&self.name, |peer| self.connection_state(peer));
                for volume in &mut running.volumes {
                    let size = self.size_option(VolumeNr(volume.volume));
                    if let Some(backing) = &mut volume.backing {
                        backing.options.0.remove("size");
                        backing.options.0.extend(size.map(|s| ("size".to_owned(), s)));
                    }
                }
                for connection in &mut running.connections {
                    connection.options = self.net_options(connection.peer_node_id, &connection.options);
                }
                if self.is_for_guest(to) {
                    running.hide_secrets();
                }
                self.reply(to, Reply::with(Payload::Running(running)));
                return Ok(());
            }
            Command::GetGi { peer_node_id, volume } => {
                let info = self
                    .generation_info(peer_node_id, volume)
                    .ok_or_else(|| refuse(code::NO_DISK, format!("Volume {volume} has no disk.")))?;
                self.reply(to, Reply::with(Payload::GenerationInfo(info)));
                return Ok(());
            }
            Command::Differences { peer_node_id, volume, start_sector } => {
                let differences = self
                    .differences(node(peer_node_id)?, VolumeNr(volume), start_sector)
                    .ok_or_else(|| refuse(code::NO_DISK, format!("Volume {volume} has no disk.")))?;
                self.reply(to, Reply::with(Payload::Differences(differences)));
                return Ok(());
            }
            Command::TimeoutType { peer_node_id, volume } => {
                let peer = node(peer_node_id)?;
                let was_away = self.local.volumes.get(&volume).is_some_and(|local| local.were_away.has(peer));
                let kind = match self.generation_info(peer_node_id, volume) {
                    Some(g) if g.peer_outdated => TimeoutType::Outdated,
                    Some(_) if was_away && !self.is_primary() => TimeoutType::Degraded,
                    _ => TimeoutType::Default,
                };
                self.reply(to, Reply::with(Payload::Timeout(kind)));
                return Ok(());
            }
            Command::Subscribe => {
                self.subscribe(to);
                return Ok(());
            }
            other => {
                self.reply(to, Reply::unsupported(&other));
                return Ok(());
            }
        };
        self.ask(to, core, |_| {});
        Ok(())
    }

    /// Asks the core; `then` runs when it agreed, before the client is told.
    pub(crate) fn ask(&mut self, to: ReplyTo, command: CoreCommand, then: impl FnOnce(&mut Self) + 'static) {
        self.ask_warning(to, command, Vec::new(), then);
    }

    /// As [`Self::ask`], with something to tell if it is done.
    fn ask_warning(
        &mut self,
        to: ReplyTo,
        command: CoreCommand,
        warnings: Vec<String>,
        then: impl FnOnce(&mut Self) + 'static,
    ) {
        self.admin(command, move |engine, result: Result<(), AdminError>| {
            let reply = match result {
                Ok(()) => {
                    then(engine);
                    Reply::Ok { payload: Payload::None, warnings: engine.logged(warnings) }
                }
                Err(e) => Reply::Refused(refusal(e)),
            };
            engine.status_changed = true;
            engine.reply(to, reply);
        });
    }

    /// Passes on a refusal of the core at once, and a success when the device of the volume is there.
    fn answer_for_device(
        &mut self,
        to: ReplyTo,
        vnr: VolumeNr,
        result: Result<(), AdminError>,
        warnings: Vec<String>,
        then: impl FnOnce(&mut Self),
    ) {
        match result {
            Ok(()) => {
                then(self);
                self.status_changed = true;
                let warnings = self.logged(warnings);
                self.reply_when_present(to, vnr, warnings);
            }
            Err(refused) => self.reply(to, Reply::Refused(refusal(refused))),
        }
    }

    /// What a client is told stands in the log as well.
    fn logged(&self, warnings: Vec<String>) -> Vec<String> {
        warnings.iter().for_each(|warning| tracing::warn!("{}: {warning}", self.name));
        warnings
    }

    /// Net options for a peer. Only without a connection may they name a way to reach the peer or to authenticate that this
    /// engine lacks: `connect` asks again.
    fn checked_net(
        &self,
        id: u8,
        given: &Options,
        tiebreaker: bool,
    ) -> Result<(NetConfig, Transport), Refusal> {
        if self.connection_state(id) == palisade_control::ConnectionState::StandAlone {
            options::net_apart(given, tiebreaker)
        } else {
            options::net(given, tiebreaker)
        }
    }

    pub(crate) fn volume(&self, minor: u32) -> Result<VolumeNr, Refusal> {
        let found = self.local.volume_of(minor).map(VolumeNr);
        found.ok_or_else(|| {
            refuse(code::MINOR_INVALID, format!("This resource has no volume with minor {minor}."))
        })
    }

    /// The net options in force.
    fn net_options(&self, id: u8, given: &Options) -> Options {
        let config = self.core.as_ref().zip(NodeId::new(id)).and_then(|(core, peer)| core.net_config(peer));
        config.map_or_else(|| given.clone(), |config| options::with_agreed(given, config))
    }

    fn peer(&self, id: u8) -> Result<&LocalPeer, Refusal> {
        let found = self.local.peers.get(&id);
        found.ok_or_else(|| {
            refuse(code::INVALID_REQUEST, format!("This resource has no connection to node {id}."))
        })
    }

    fn new_resource(&mut self, to: ReplyTo, name: &str, node_id: u8, options: Options) -> Outcome {
        if self.core.is_some() {
            return Err(refuse(code::ALREADY_EXISTS, format!("Resource {name} already exists.")));
        }
        if name != self.name {
            let why = format!("This engine was started for resource {}, not {name}.", self.name);
            return Err(refuse(code::INVALID_REQUEST, why));
        }
        let resource = options::resource(&options)?;
        use_processors(&options)?;
        let seed = palisade_os::random_bytes()
            .map_err(|e| refuse(code::NO_MEMORY, format!("Cannot create the resource: {e}.")))?;
        let config = CoreConfig { name: name.to_owned(), node_id: node(node_id)?, resource, seed };
        self.core = Some(self.set_up_roster(Core::new(config).with_scrub(palisade_core::scrub::CHUNK))?);
        self.local.node_id = Some(node_id);
        let warnings = self.logged(options::lacking(Class::Resource, &Options::new(), &options));
        self.front.depth_max = Some(options::io_depth(&options));
        self.local.options = options;
        self.reply(to, Reply::Ok { payload: Payload::None, warnings });
        Ok(())
    }

    /// The volume is meant to be without a disk from now on.
    fn set_client(&mut self, vnr: VolumeNr) {
        if let Some(volume) = self.local.volumes.get_mut(&vnr.0) {
            volume.client = true;
        }
        self.admin(CoreCommand::SetClient(vnr), |_, _| {});
    }

    fn new_minor(&mut self, to: ReplyTo, minor: u32, volume: u16, options: &Options) -> Outcome {
        let client = options::device(options)?.diskless;
        let options: Options = options.iter().filter(|(name, _)| *name != "diskless").collect();
        if minor >= 1 << 20 {
            return Err(refuse(
                code::INVALID_REQUEST,
                format!("Invalid minor number {minor} (must be 0 to 1048575)."),
            ));
        }
        if volume == u16::MAX {
            return Err(refuse(
                code::INVALID_REQUEST,
                format!("Invalid volume number {volume} (must be 0 to 65534)."),
            ));
        }
        if self.local.volume_of(minor).is_some() || self.local.volumes.contains_key(&volume) {
            return Err(Refusal::new(code::MINOR_OR_VOLUME_EXISTS));
        }
        let vnr = VolumeNr(volume);
        let lacking = options::lacking(Class::Device, &Options::new(), &options);
        self.admin(CoreCommand::NewVolume { vnr, minor }, move |e, result| {
            e.answer_for_device(to, vnr, result, lacking, |e| {
                e.local.volumes.insert(volume, LocalVolume::new(minor, options));
                e.restore_vote(vnr);
                if client {
                    e.set_client(vnr);
                }
                e.node_clean_up(vnr);
            });
        });
        Ok(())
    }

    fn new_peer(&mut self, to: ReplyTo, id: u8, name: String, options: Options) -> Outcome {
        let peer = node(id)?;
        let (net, transport) = options::net_apart(&options, true)?;
        let spec = PeerSpec { id: peer, name: name.clone(), net, diskful: true };
        let lacking = options::lacking(Class::Net, &Options::new(), &options);
        self.ask_warning(to, CoreCommand::NewPeer(spec), lacking, move |e| {
            let local = LocalPeer {
                name,
                options,
                paths: Vec::new(),
                peer_devices: std::collections::BTreeMap::new(),
                diskful: true,
                tiebreaker: true,
            };
            e.local.peers.insert(id, local);
            e.net.peers.insert(id, NetPeer::new(transport));
        });
        Ok(())
    }

    fn del_peer(&mut self, to: ReplyTo, id: u8, force: bool) -> Outcome {
        let peer = node(id)?;
        self.peer(id)?;
        let remove = move |engine: &mut Self| {
            engine.ask(to, CoreCommand::DelPeer(peer), move |e| {
                e.local.peers.remove(&id);
                e.net.peers.remove(&id);
            });
        };
        if self.connection_state(id) == palisade_control::ConnectionState::StandAlone {
            remove(self);
            return Ok(());
        }
        self.admin(CoreCommand::Disconnect { peer, force }, move |engine, result| match result {
            Ok(()) => remove(engine),
            Err(e) => engine.reply(to, Reply::Refused(refusal(e))),
        });
        Ok(())
    }

    fn new_path(&mut self, to: ReplyTo, id: u8, local: Endpoint, remote: Endpoint) -> Outcome {
        self.peer(id)?;
        let addresses = paths::resolve(&local, &remote)?;
        // An address that is not there yet may come. One of another network never does.
        let missing = |address| {
            sys::tcp_socket(address).is_err_and(|e| e.kind() == std::io::ErrorKind::AddrNotAvailable)
        };
        if missing(addresses.local) && self.is_from_other_network(to) {
            let why = format!(
                "The engine runs in a different network namespace, which has no address {}; run the \
                 command in that namespace, or start the engine in this one.",
                local.address
            );
            return Err(refuse(code::INVALID_REQUEST, why));
        }
        let path = RunningPath { local, remote };
        if self.local.peers.values().flat_map(|p| &p.paths).any(|p| *p == path) {
            return Err(Refusal::new(code::LOCAL_AND_PEER_ADDR));
        }
        let Some(net) = self.net.peers.get_mut(&id) else {
            return Err(refuse(
                code::INVALID_REQUEST,
                format!("This resource has no connection to node {id}."),
            ));
        };
        net.paths.push(addresses);
        if let Some(peer) = self.local.peers.get_mut(&id) {
            peer.paths.push(path);
        }
        self.reply(to, Reply::done());
        Ok(())
    }

    fn del_path(&mut self, to: ReplyTo, id: u8, local: Endpoint, remote: Endpoint) -> Outcome {
        let path = RunningPath { local, remote };
        if !self.peer(id)?.paths.contains(&path) {
            return Err(refuse(code::INVALID_REQUEST, format!("Node {id} has no such path.")));
        }
        // The interface may be gone.
        let same = |is: SocketAddr, end: &Endpoint| is.ip() == end.address && is.port() == end.port;
        let is_gone = |p: &Path| same(p.local, &path.local) && same(p.remote, &path.remote);
        let Some(net) = self.net.peers.get_mut(&id) else { return Ok(()) };
        let searching = net.is_active() && net.established.is_none();
        // The others carry the connection on.
        let last = net.established.as_ref().is_some_and(is_gone) && net.others.is_empty();
        if last || (searching && net.paths.len() == 1) {
            return Err(refuse(code::NET_CONFIGURED, "The path is in use; disconnect first."));
        }
        net.paths.retain(|p| !is_gone(p));
        if let Some(peer) = self.local.peers.get_mut(&id) {
            peer.paths.retain(|p| *p != path);
        }
        self.reply(to, Reply::done());
        Ok(())
    }

    /// Another node may have taken over the id, so the connection can get another `name`.
    fn set_net(&mut self, to: ReplyTo, id: u8, all: Options, name: Option<String>) -> Outcome {
        let peer = self.peer(id)?;
        let (net, transport) = self.checked_net(id, &all, peer.tiebreaker)?;
        let mut warnings = options::lacking(Class::Net, &peer.options, &all);
        let buffers = |transport: &Transport| (transport.sndbuf, transport.rcvbuf);
        let link = self.net.peers.get(&id).filter(|peer| peer.established.is_some());
        if link.is_some_and(|peer| peer.is_encrypted != transport.tls.is_some()) {
            warnings.push("'tls' takes effect the next time the peer connects.".to_owned());
        }
        if link.is_some_and(|peer| buffers(&peer.transport) != buffers(&transport)) {
            let later = "'sndbuf-size' and 'rcvbuf-size' take effect the next time the peer connects.";
            warnings.push(later.to_owned());
        }
        let command = CoreCommand::SetNet { peer: node(id)?, net: Box::new(net) };
        self.ask_warning(to, command, warnings, move |e| {
            if let Some(peer) = e.local.peers.get_mut(&id) {
                peer.options = all;
                peer.name = name.unwrap_or_else(|| std::mem::take(&mut peer.name));
            }
            if let Some(peer) = e.net.peers.get_mut(&id) {
                peer.transport = transport;
                peer.search_now();
            }
        });
        Ok(())
    }

    fn peer_device_options(
        &mut self,
        to: ReplyTo,
        id: u8,
        volume: u16,
        given: &Options,
        set_defaults: bool,
    ) -> Outcome {
        let local = self.peer(id)?;
        let none = Options::new();
        let all = options::merge(local.peer_devices.get(&volume).unwrap_or(&none), given, set_defaults);
        let parsed = options::peer_device(&all)?;
        if !self.local.volumes.contains_key(&volume) {
            return Err(refuse(code::INVALID_REQUEST, format!("This resource has no volume {volume}.")));
        }
        let (net, _) = self.checked_net(id, &local.options, parsed.tiebreaker)?;
        let peer = node(id)?;
        if parsed.diskful != local.diskful {
            let given = given.clone();
            let change = CoreCommand::SetDiskful { peer, diskful: parsed.diskful };
            self.admin(change, move |engine, result| {
                let rest = result.map_err(refusal).and_then(|()| {
                    if let Some(peer) = engine.local.peers.get_mut(&id) {
                        peer.diskful = parsed.diskful;
                    }
                    engine.peer_device_options(to, id, volume, &given, set_defaults)
                });
                if let Err(refused) = rest {
                    engine.reply(to, Reply::Refused(refused));
                }
            });
            return Ok(());
        }
        if parsed.tiebreaker != local_tiebreaker(self, id) {
            self.admin(CoreCommand::SetNet { peer, net: Box::new(net) }, |_, _| {});
        }
        let vnr = VolumeNr(volume);
        let command = CoreCommand::SetPeerDevice { vnr, peer, opts: parsed.config };
        self.ask(to, command, move |e| {
            if let Some(peer) = e.local.peers.get_mut(&id) {
                peer.peer_devices.insert(volume, all);
                peer.diskful = parsed.diskful;
                peer.tiebreaker = parsed.tiebreaker;
            }
        });
        Ok(())
    }

    fn attach(&mut self, to: ReplyTo, minor: u32, local: LocalBacking) -> Outcome {
        let until = self.now() + CLAIM_TIMEOUT;
        let vnr = self.volume(minor)?;
        options::disk(&local.options)?;
        if self.backings.contains_key(&vnr) || !self.attaching.insert(minor) {
            return Err(Refusal::new(code::DISK_CONFIGURED));
        }
        self.begin_open(Claim { to, minor, local, at: until, until, opening: Opening::default() });
        Ok(())
    }

    /// Opens the devices on a thread: reading the bitmap of a large disk takes seconds.
    fn begin_open(&mut self, claim: Claim) {
        let (opening, pool) = (Arc::clone(&claim.opening), self.pool.clone());
        let LocalBacking { disk, meta_disk, meta_index, .. } = claim.local.clone();
        let (node_id, minor) = (self.local.node_id.unwrap_or_default(), claim.minor);
        let open = Op::call(move || {
            let opened = disk::open(&disk, &meta_disk, meta_index, node_id, &pool).map(|opened| {
                let tracking =
                    (checkpoint::file::take(minor, &opened), crate::scrub::files::take(minor, &opened));
                (opened, tracking)
            });
            *opening.lock().unwrap_or_else(PoisonError::into_inner) = Some(opened);
            Ok(0)
        });
        self.ring.push(Token::Opened(Box::new(claim)), open);
    }

    /// Tries again to get devices that were in use.
    pub(crate) fn claim_timers(&mut self, now: Time) {
        let (due, later) = std::mem::take(&mut self.claims).into_iter().partition(|c| c.at <= now);
        self.claims = later;
        let due: Vec<Claim> = due;
        due.into_iter().for_each(|claim| self.begin_open(claim));
    }

    /// The devices of an attach are open, or cannot be opened. Devices in use are tried again for [`CLAIM_TIMEOUT`]:
    /// the kernel releases those of a killed engine some time after its process is gone.
    pub(crate) fn opened(&mut self, claim: Claim) {
        let opened = claim.opening.lock().unwrap_or_else(PoisonError::into_inner).take();
        let opened =
            opened.unwrap_or_else(|| Err(refuse(code::OPEN_DISK, "Cannot start a thread to open the disk.")));
        let claimed = |e: &Refusal| matches!(e.code, code::DISK_CLAIMED | code::MD_DISK_CLAIMED);
        let now = self.now();
        if opened.as_ref().is_err_and(claimed) && now < claim.until {
            self.claims.push(Claim { at: now + CLAIM_INTERVAL, ..claim });
            return;
        }
        self.attaching.remove(&claim.minor);
        let to = claim.to;
        if let Err(refused) = opened.and_then(|(opened, tracking)| self.take_disk(claim, opened, tracking)) {
            self.reply(to, Reply::Refused(refused));
        }
    }

    fn take_disk(&mut self, claim: Claim, opened: disk::Opened, (checkpoints, scrub): Tracking) -> Outcome {
        let Claim { to, minor, local, .. } = claim;
        // The volume may have gone meanwhile, or be about to.
        let vnr = self.volume(minor)?;
        if self.is_going_down() {
            return Err(refuse(code::IN_TRANSIENT_STATE, "The resource is being taken down."));
        }
        let (config, md_flushes) = options::disk(&local.options)?;
        let served = opened.serve(self.pool.clone());
        let (backing, mut core) =
            served.map_err(|e| refuse(code::OPEN_DISK, format!("Cannot use {}: {e}.", local.disk)))?;
        // From here on a refusal comes with `DropBacking`, which takes it back.
        self.set_resync_after(minor, &local.options)?;
        backing.md_flushes.set(md_flushes);
        backing.set_discard_zeroes(config.discard_zeroes_if_aligned);
        self.backings.insert(vnr, backing);
        self.checkpoints.restore(vnr, checkpoints);
        self.restore_scrub(vnr, scrub);
        self.open_undo(vnr, minor);
        self.failures.forget_disk(vnr);
        self.orphan_has_disk(vnr, &local.disk, &core.superblock);
        let (were_away, metadata_end) = (were_away(&core.superblock), core.layout.area_end());
        core.newer = Newer::read(minor);
        let asked_bytes = config.size_sectors.saturating_mul(512);
        let command = CoreCommand::Attach { vnr, backing: core, disk: config };
        let lacking = options::lacking(Class::Attach, &Options::new(), &local.options);
        // Set before the core answers, because outputs on the way need it. A refusal comes with `DropBacking`, which
        // removes it.
        if let Some(volume) = self.local.volumes.get_mut(&vnr.0) {
            volume.backing = Some(local);
            volume.were_away = were_away;
        }
        self.admin(command, move |e, result| {
            if result.as_ref().is_err_and(|refused| refused.code == code::DISK_TOO_SMALL) {
                e.failures.outgrown.insert(vnr, asked_bytes);
                e.status_changed = true;
            }
            e.answer_for_device(to, vnr, result, lacking, |e| {
                if let Some(volume) = e.local.volumes.get_mut(&vnr.0) {
                    volume.client = false;
                }
                e.note_metadata(vnr, metadata_end);
            });
        });
        Ok(())
    }

    /// Answered when the backing device is free again; by force, at once.
    fn detach(&mut self, to: ReplyTo, vnr: VolumeNr, force: bool, diskless: bool) {
        self.admin(CoreCommand::Detach { vnr, force }, move |engine, result| {
            if let Err(e) = result {
                return engine.reply(to, Reply::Refused(refusal(e)));
            }
            if diskless {
                engine.set_client(vnr);
            }
            engine.status_changed = true;
            if force || !(engine.backings.contains_key(&vnr) || engine.checkpoints.is_saving(vnr)) {
                engine.reply(to, Reply::done());
            } else {
                engine.detaching.push((vnr, to));
            }
        });
    }

    fn disk_options(&mut self, to: ReplyTo, minor: u32, given: &Options, set_defaults: bool) -> Outcome {
        let vnr = self.volume(minor)?;
        let attached = self.local.volumes.get(&vnr.0).and_then(|v| v.backing.as_ref());
        let Some(backing) = attached else { return Err(Refusal::new(code::NO_DISK)) };
        let all = options::merge(&backing.options, given, set_defaults);
        let (mut config, md_flushes) = options::disk(&all)?;
        // Only 'resize' changes the size.
        config.size_sectors = self.core.as_ref().map_or(0, |core| core.size_limit(vnr));
        let (old, _) = options::disk(&backing.options)?;
        let later = "The disk keeps its existing bitmap until the next attach.";
        let mut warnings = options::lacking(Class::Attach, &backing.options, &all);
        warnings.extend((old.bitmap && !config.bitmap).then(|| later.to_owned()));
        self.set_resync_after(minor, &all)?;
        let discard_zeroes = config.discard_zeroes_if_aligned;
        self.ask_warning(to, CoreCommand::SetDisk { vnr, disk: config }, warnings, move |e| {
            if let Some(b) = e.backings.get(&vnr) {
                b.md_flushes.set(md_flushes);
                b.set_discard_zeroes(discard_zeroes);
            }
            if let Some(b) = e.local.volumes.get_mut(&vnr.0).and_then(|v| v.backing.as_mut()) {
                b.options = all;
            }
        });
        Ok(())
    }

    fn del_resource(&mut self, to: ReplyTo) -> Outcome {
        if !self.local.volumes.is_empty() {
            return Err(Refusal::new(code::RES_IN_USE));
        }
        if !self.local.peers.is_empty() {
            return Err(refuse(
                code::NET_CONFIGURED,
                "The resource still has connections; delete them first.",
            ));
        }
        self.reply(to, Reply::done());
        self.exit = true;
        Ok(())
    }
}

/// The peers that a disk was without when there last was a Primary. The core changes these flags once the disk is its own.
fn were_away(superblock: &Superblock) -> NodeMask {
    if !superblock.flags.contains(DeviceFlags::PRIMARY_IND) {
        return NodeMask::EMPTY;
    }
    let away = |n: &NodeId| !superblock.peers[n.idx()].flags.contains(PeerFlags::CONNECTED);
    NodeId::all().filter(away).fold(NodeMask::EMPTY, NodeMask::with)
}

/// Follows `cpu-mask`.
fn use_processors(options: &Options) -> Outcome {
    processors::run_on(&options::processors(options)?)
        .map_err(|e| refuse(code::INVALID_REQUEST, format!("Cannot apply 'cpu-mask': {e}.")))
}

fn local_tiebreaker(engine: &Engine, id: u8) -> bool {
    engine.local.peers.get(&id).is_none_or(|p| p.tiebreaker)
}
