//! Device nodes of this process: `/dev/drbdN`, with a device behind it while Primary, or with `auto-promote` always.

use crate::core_api::VolumeNr;
use crate::engine::{Engine, Token};
use crate::ring::{Fd, Op};
use palisade_control::{Refusal, Reply, code};
use palisade_export::{
    BackendKind, BlockRequest, DeviceError, DeviceEvent, DeviceExport, DeviceParams, Orphan, RingCommand,
    Usage, User,
};
use palisade_export::{
    is_node_free, link_node, open_device, remove_stale_views, reserve_node, takeover_timeout, unreserve_node,
};
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Bytes of a device whose volume has no known size: programs find it in `/sys`, and a read of it waits for the data.
const UNMEASURED: u64 = 4096;

/// How long a device stays away after the kernel has let go of it, so that nobody is kept busy by making it.
const LOST_PAUSE: Duration = Duration::from_millis(100);

/// Where a node is on its way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum NodeState {
    /// What a dead engine left is being removed first.
    CleaningUp,
    /// Being created.
    Attaching,
    /// Usable.
    Attached,
    /// Being removed.
    Detaching {
        /// Whether users are thrown out.
        force: bool,
    },
    /// Could not be created, or went away; the text says why.
    Failed(String),
    /// Still there, because somebody uses it; the text says who.
    Refused(String),
}

/// What carries the next device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Carrier {
    /// Nobody has asked.
    #[default]
    Unknown,
    /// The kernel is being asked.
    Probing,
    Known(BackendKind),
}

/// A device node and who serves it.
pub(crate) struct Node {
    pub(crate) export: Box<dyn DeviceExport>,
    pub(crate) state: NodeState,
    /// Requests may be waiting that were not taken.
    pub(crate) waiting: bool,
    /// Requests that came through the ring while a peer's stream was full.
    taken: VecDeque<BlockRequest>,
    /// It is begun when it is known what carries it.
    awaits_carrier: bool,
    /// Another engine has made it.
    inherited: bool,
    /// It could not follow a change: it is made anew when nobody uses it.
    outgrown: bool,
    /// It cannot have another size before that.
    keeps_size: bool,
    /// Bytes it has, or is getting.
    size: u64,
    /// Bytes it had before the last change.
    size_before: u64,
    /// The size of its volume was not known when it was made, and the device has not got it yet.
    unmeasured: bool,
    /// Another size or block size is on its way.
    pub(crate) resizing: bool,
    /// Logical block, bytes.
    pub(crate) block: u32,
    /// The one it is to get.
    pub(crate) wanted_block: Option<u32>,
    /// The largest block of the disks when the block size was decided.
    pub(crate) limit: u32,
    /// Who used it when it was last looked at; none before that.
    pub(crate) users: Option<Vec<User>>,
    /// The last look that was asked for, and whether no request has come since.
    pub(crate) looked: u64,
    pub(crate) quiet: bool,
    /// That look is not answered yet.
    looking: bool,
    /// Something was read on a Secondary: users may have it in their cache.
    pub(crate) reads: bool,
    /// This node was demoted under its users, whose caches are stale from then on.
    pub(crate) is_revoked: bool,
    fd: Fd,
    serial: u64,
}

impl Node {
    /// Whether programs may be told to use it: it is there, and not about to get its first size.
    pub(crate) fn is_ready(&self) -> bool {
        self.state == NodeState::Attached && !(self.unmeasured && self.resizing)
    }

    /// Asks who uses it, once until that is answered.
    pub(crate) fn look(&mut self) {
        if !self.looking {
            self.look_again();
        }
    }

    /// Asks who uses it from now on: the result of a search that has begun may be older than the caller's last close.
    pub(crate) fn look_again(&mut self) {
        self.looked = self.export.look();
        self.looking = true;
        self.quiet = true;
    }

    /// Takes what a look has found; false if it may be outdated, because a request has come since it was asked for.
    pub(crate) fn used(&mut self, usage: Usage) -> bool {
        self.looking &= usage.asked < self.looked;
        if usage.users.is_empty() && (!self.quiet || self.looking) {
            self.look();
            return false;
        }
        self.users = Some(usage.users);
        true
    }

    /// Whether a mount or a writer has sent the waiting requests. A look that began before them can miss a reader that has
    /// just opened the device, so this asks for another one.
    pub(crate) fn confirm_mount_or_writer(&mut self) -> bool {
        if !self.quiet {
            self.look();
        }
        !self.looking && self.users.iter().flatten().any(|user| user.is_mounting() || user.writes())
    }

    /// Whether a write may come from a client of LIO or nvmet. That outlives this node and repeats no acknowledged write, so
    /// the write must not stay in a volatile cache. Nothing announces a target, so its first requests come from no known user.
    pub(crate) fn may_be_exported(&self) -> bool {
        let users = self.users.as_deref().unwrap_or_default();
        users.is_empty() || users.iter().any(|user| matches!(user, User::Target { .. }))
    }

    pub(crate) fn is_looking(&self) -> bool {
        self.looking
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.quiet && self.users.as_ref().is_some_and(Vec::is_empty)
    }
}

impl Engine {
    pub(crate) fn node_attach(&mut self, vnr: VolumeNr, size: u64) {
        if is_unwanted() {
            return;
        }
        match self.front.nodes.get(&vnr).map(|n| &n.state) {
            // What is left of a node that did not come or go as it should makes room for a new one.
            Some(NodeState::Failed(_) | NodeState::Refused(_)) => drop(self.front.nodes.remove(&vnr)),
            Some(_) => return,
            None => {}
        }
        let mut orphan = None;
        if self.awaits_decision(vnr) {
            // The kernel's answer makes another attempt.
            if !self.front.present || self.is_sought(vnr) {
                return;
            }
            orphan = self.take_orphan(vnr);
            if orphan.is_none() {
                // The new device comes after that.
                return self.node_remove_dead(vnr);
            }
        }
        if let Err(e) = self.node_begin(vnr, size, NodeState::Attaching, orphan) {
            tracing::error!("{}/{vnr}: cannot create the device node: {e}", self.name);
            self.front.failure = Some(format!("Cannot create the device node for volume {vnr}: {e}."));
        }
    }

    /// Deals with what an engine that died left of a node: a device that waits may go on, the rest is removed.
    ///
    /// To look for the rest takes a walk through all devices of the system. So that is done only if an engine of this
    /// resource has died, or something has the name of the node.
    pub(crate) fn node_clean_up(&mut self, vnr: VolumeNr) {
        let Some(minor) = self.local.volumes.get(&vnr.0).map(|volume| volume.minor) else { return };
        if is_unwanted() {
            return;
        }
        let remove_views = move || {
            remove_stale_views(minor);
            Ok(0)
        };
        self.ring.push(Token::Nobody, Op::call(remove_views));
        if self.seeks_orphan(vnr, minor) {
            return;
        }
        if is_node_free(&DeviceParams::new(minor, 0)) {
            self.node_makes_room(vnr);
        } else {
            self.node_remove_dead(vnr);
        }
    }

    /// Begins to remove what an engine that died left of a node; a node comes only after that.
    pub(crate) fn node_remove_dead(&mut self, vnr: VolumeNr) {
        if self.front.nodes.contains_key(&vnr) {
            return;
        }
        if let Err(e) = self.node_begin(vnr, 0, NodeState::CleaningUp, None) {
            tracing::warn!("{}/{vnr}: cannot check for stale devices of a previous engine: {e}", self.name);
            self.node_reserve(vnr);
        }
    }

    /// Keeps the name of a volume's node while there is no device: that is how clients of the kernel's DRBD
    /// see that the volume is configured.
    fn node_reserve(&mut self, vnr: VolumeNr) {
        let Some(volume) = self.local.volumes.get(&vnr.0).filter(|_| !is_unwanted()) else { return };
        if let Err(e) = reserve_node(&DeviceParams::new(volume.minor, 0)) {
            tracing::warn!(
                "{}/{vnr}: cannot create the placeholder device node while Secondary: {e}",
                self.name
            );
        }
    }

    /// Gives the names of all nodes back; the volumes are about to go.
    pub(crate) fn nodes_unreserve(&self) {
        self.local.volumes.values().for_each(|v| node_unreserve(v.minor));
    }

    /// A node went, or is no longer of use.
    fn node_gone(&mut self, vnr: VolumeNr) {
        self.fail_held(vnr);
        if self.front.nodes.remove(&vnr).is_some_and(|node| node.reads) {
            self.openers_changed(vnr);
        }
        self.review_leases();
        // After a rename it is not the one the node was made with.
        let link = self.link_by_res(vnr);
        let _ = std::fs::remove_file(&link);
        // The folder of a resource with numbered volumes goes with the last of them.
        if let Some(folder) =
            link.parent().filter(|folder| folder.file_name().is_some_and(|name| name == &*self.name))
        {
            let _ = std::fs::remove_dir(folder);
        }
        self.node_reserve(vnr);
        if let Some(to) = self.front.removing.get_mut(&vnr).and_then(Option::take) {
            self.delete_volume(to, vnr);
        }
    }

    /// Gives the nodes the links that the configuration wants: they change when a second volume comes.
    pub(crate) fn links_follow(&self) {
        for (vnr, volume) in &self.local.volumes {
            let vnr = VolumeNr(*vnr);
            if self.front.nodes.get(&vnr).is_some_and(|node| node.state == NodeState::Attached) {
                let (node, link) = (DeviceParams::new(volume.minor, 0).node(), self.link_by_res(vnr));
                if let Err(e) = link_node(&node, &link) {
                    tracing::warn!("{}/{vnr}: cannot create symlink {}: {e}", self.name, link.display());
                }
            }
        }
    }

    fn node_refused(&mut self, vnr: VolumeNr, why: String) {
        if let Some(Some(to)) = self.front.removing.remove(&vnr) {
            self.reply(to, Reply::Refused(Refusal::new(code::DEVICE_IN_USE).with_info(why.clone())));
        }
        // It was only to be made anew, which has time.
        let stays = self.flow.is_none();
        if let Some(node) = self.front.nodes.get_mut(&vnr) {
            node.state = if node.outgrown && stays { NodeState::Attached } else { NodeState::Refused(why) };
        }
        self.devices_follow();
    }

    /// Forgets the nodes that could not be created, or went away.
    pub(crate) fn nodes_drop_failed(&mut self) {
        let failed = self.front.nodes.iter().filter(|(_, n)| matches!(n.state, NodeState::Failed(_)));
        let failed: Vec<VolumeNr> = failed.map(|(vnr, _)| *vnr).collect();
        failed.into_iter().for_each(|vnr| self.node_gone(vnr));
    }

    /// Asks what is to carry devices; `failed` has been tried. Modules are loaded for that, and drivers asked, which may
    /// take their time.
    fn choose_carrier(&mut self, failed: Option<BackendKind>) {
        self.front.carrier = Carrier::Probing;
        let rings = self.ring.commands();
        let chosen = Arc::new(OnceLock::new());
        let answer = Arc::clone(&chosen);
        let choose = move || {
            let kind = match failed {
                None => Some(BackendKind::choose(wanted().as_deref(), rings)),
                Some(kind) => kind.next(),
            };
            let _ = answer.set(kind.unwrap_or(BackendKind::FuseLoop));
            Ok(0)
        };
        self.ring.push(Token::Carrier(chosen), Op::call(choose));
    }

    /// It is known what carries devices: those that wait for that are begun.
    pub(crate) fn carrier_chosen(&mut self, chosen: &OnceLock<BackendKind>) {
        // Without an answer no thread could be started; FUSE needs nothing that would have to be asked for.
        self.front.carrier = Carrier::Known(chosen.get().copied().unwrap_or(BackendKind::FuseLoop));
        let waiting: Vec<VolumeNr> =
            self.front.nodes.iter().filter(|(_, node)| node.awaits_carrier).map(|(vnr, _)| *vnr).collect();
        for vnr in waiting {
            let Some(node) = self.front.nodes.get_mut(&vnr) else { continue };
            node.awaits_carrier = false;
            if let NodeState::Detaching { force } = node.state {
                node.export.detach(force);
            } else {
                self.front.nodes.remove(&vnr);
                let size = self.front.sizes.get(&vnr).copied().unwrap_or(0);
                self.node_attach(vnr, size);
                // It may not even have been begun, which is told already.
                self.status_changed = true;
            }
        }
    }

    /// Starts what leads to a state.
    fn node_begin(
        &mut self,
        vnr: VolumeNr,
        size: u64,
        state: NodeState,
        orphan: Option<Orphan>,
    ) -> io::Result<()> {
        let mut offer = self.offer(vnr);
        let unmeasured = size == 0 && state == NodeState::Attaching;
        let mut size = if unmeasured { UNMEASURED } else { offer.whole(size) };
        if let Some(orphan) = &orphan {
            // Its users know it like that. A new size comes once it goes on.
            (offer.block, size) = (orphan.logical_block, orphan.size);
        }
        let limit = self.core.as_ref().map_or(512, |core| core.limits(vnr).logical_block);
        let Some(volume) = self.local.volumes.get(&vnr.0) else { return Ok(()) };
        let mut params = DeviceParams::new(volume.minor, size);
        params.logical_block = offer.block;
        params.discard = offer.discard;
        params.discard_granularity = volume.device.discard_granularity.unwrap_or(0);
        params.request_max = volume.device.largest_request;
        params.links = vec![self.link_by_res(vnr)];
        if let Some(disk) = volume.backing.as_ref().and_then(|b| b.disk.strip_prefix("/dev/")) {
            params.links.push(PathBuf::from("/dev/drbd/by-disk").join(disk));
        }
        let kind = match (&orphan, self.front.carrier) {
            (Some(orphan), _) => Some(orphan.kind()),
            (None, Carrier::Known(kind)) => Some(kind),
            (None, _) => None,
        };
        let awaits_carrier = kind.is_none() && state == NodeState::Attaching;
        if awaits_carrier && self.front.carrier == Carrier::Unknown {
            self.choose_carrier(None);
        }
        params.takeover_timeout = Some(takeover_timeout());
        params.cleaned = orphan.is_none();
        let inherited = orphan.is_some();
        params.orphan = orphan;
        // What removes something does that for all kinds.
        let mut export = open_device(kind.unwrap_or(BackendKind::FuseLoop), self.pool.clone())?;
        let fd: Fd = Rc::new(export.event_fd().try_clone_to_owned()?);
        if state != NodeState::Attaching {
            export.clean_up(params);
        } else if !awaits_carrier {
            export.attach(params);
        }
        let serial = self.id();
        self.ring.push(Token::Device(vnr, serial), Op::Poll { fd: Rc::clone(&fd) });
        let node = Node {
            export,
            state,
            waiting: false,
            taken: VecDeque::new(),
            awaits_carrier,
            inherited,
            outgrown: false,
            keeps_size: false,
            size,
            size_before: size,
            unmeasured,
            resizing: false,
            block: offer.block,
            wanted_block: None,
            limit,
            users: None,
            looked: 0,
            quiet: true,
            looking: false,
            reads: false,
            is_revoked: false,
            fd,
            serial,
        };
        self.fail_held(vnr);
        self.front.nodes.insert(vnr, node);
        Ok(())
    }

    /// Gives a node the size of its volume; a mounted user sees it at once. One that is on its way gets it later.
    pub(crate) fn node_resize(&mut self, vnr: VolumeNr) {
        let size = self.front.sizes.get(&vnr).copied().unwrap_or(0);
        if let Some(node) = self.front.nodes.get_mut(&vnr)
            && let block = u64::from(node.block)
            && let size = size / block * block
            && node.state == NodeState::Attached
            && !node.resizing
            && !node.keeps_size
            && size > 0
        {
            if node.size == size {
                node.unmeasured = false;
                return;
            }
            node.size_before = std::mem::replace(&mut node.size, size);
            node.resizing = true;
            node.export.resize(size);
        }
    }

    fn node_resized(&mut self, vnr: VolumeNr, result: Result<(), DeviceError>) {
        let Some(node) = self.front.nodes.get_mut(&vnr) else { return };
        node.resizing = false;
        if node.state == (NodeState::Detaching { force: false }) {
            node.export.detach(false);
        }
        let wanted_block = node.wanted_block.take();
        if let Err(e @ DeviceError::Fixed { .. }) = &result {
            node.outgrown = true;
            if wanted_block.is_none() {
                node.keeps_size = true;
                node.size = node.size_before;
            }
            tracing::info!("{}/{vnr}: {e}", self.name);
            self.node_renew(vnr);
            // One that only keeps its blocks may have to grow.
            return self.node_resize(vnr);
        }
        match (result, wanted_block) {
            (Ok(()), Some(block)) => node.block = block,
            (Ok(()), None) => node.unmeasured = false,
            (Err(e), None) => {
                tracing::error!("{}/{vnr}: cannot resize the device: {e}", self.name);
                // Nothing can be done with a device of that size.
                node.outgrown |= node.unmeasured;
            }
            (Err(e), Some(block)) => tracing::warn!(
                "{}/{vnr}: a disk of this volume has a block size of {block} bytes, but the device stays \
                 at {}: {e}. Smaller writes to that disk need a read-modify-write, which is slow. After \
                 the next promotion, create a new file system with {block}-byte blocks, or set \
                 'block-size {}' in the resource's 'disk' section to keep the current block size.",
                self.name,
                node.block,
                node.block
            ),
        }
        self.node_resize(vnr);
    }

    /// Makes a device anew that could not follow a change, once nobody uses it and no command changes the role.
    pub(crate) fn node_renew(&mut self, vnr: VolumeNr) {
        let renew = self
            .front
            .nodes
            .get(&vnr)
            .is_some_and(|node| node.outgrown && node.state == NodeState::Attached && node.is_unused());
        if renew && self.flow.is_none() && !self.exit {
            self.node_detach(vnr, false);
        }
    }

    /// Whether users see the size that the volume has.
    pub(crate) fn is_measured(&self, vnr: VolumeNr) -> bool {
        self.front.nodes.get(&vnr).is_none_or(|node| !node.unmeasured)
    }

    /// Whether no change of a device is on its way.
    pub(crate) fn is_settled(&self, vnr: VolumeNr) -> bool {
        self.front.nodes.get(&vnr).is_none_or(|node| match node.state {
            NodeState::Attached => !(node.resizing || node.outgrown && node.is_unused()),
            NodeState::Attaching | NodeState::Detaching { .. } | NodeState::CleaningUp => false,
            NodeState::Failed(_) | NodeState::Refused(_) => true,
        })
    }

    /// What to tell about a device that has another size than its volume.
    pub(crate) fn size_kept(&self, vnr: VolumeNr) -> Option<String> {
        let node = self.front.nodes.get(&vnr).filter(|node| node.keeps_size)?;
        let bytes = node.size;
        Some(format!(
            "/dev/drbd{} stays at {bytes} bytes while it is in use: the ublk driver cannot resize a \
             device before Linux 6.16. It will be recreated with the size of the volume after the last \
             close.",
            self.local.volumes.get(&vnr.0)?.minor
        ))
    }

    /// Begins to remove a node.
    pub(crate) fn node_detach(&mut self, vnr: VolumeNr, force: bool) {
        if let Some(node) = self.front.nodes.get_mut(&vnr)
            && node.state != (NodeState::Detaching { force })
            && node.state != NodeState::CleaningUp
        {
            let changing = node.state == NodeState::Attaching || node.resizing;
            node.state = NodeState::Detaching { force };
            // A change that runs is waited for, unless force ends it.
            if force || !changing {
                node.export.detach(force);
            }
        }
    }

    /// Removes a device even if it is in use. Its I/O fails from now on: a write during the removal would promote this node again.
    pub(crate) fn node_remove(&mut self, vnr: VolumeNr) {
        if let Some(node) = self.front.nodes.get_mut(&vnr) {
            // If the removal fails, it is retried after the last close.
            (node.is_revoked, node.outgrown) = (true, true);
        }
        self.fail_held(vnr);
        if matches!(self.front.nodes.get(&vnr).map(|n| &n.state), Some(NodeState::Failed(_))) {
            self.node_gone(vnr);
        }
        self.node_detach(vnr, true);
    }

    pub(crate) fn device_ready(&mut self, vnr: VolumeNr, serial: u64) {
        let Some(node) = self.front.nodes.get(&vnr).filter(|n| n.serial == serial) else { return };
        let fd = Rc::clone(&node.fd);
        if self.net.is_congested() {
            if let Some(node) = self.front.nodes.get_mut(&vnr) {
                node.waiting = true;
            }
            return;
        }
        self.node_take(vnr);
        if self.front.nodes.get(&vnr).is_some_and(|n| n.serial == serial) {
            self.ring.push(Token::Device(vnr, serial), Op::Poll { fd });
        }
    }

    /// Goes on with a node whose requests had to wait.
    pub(crate) fn node_pull(&mut self, vnr: VolumeNr) {
        if let Some(node) = self.front.nodes.get_mut(&vnr) {
            node.waiting = false;
            let (serial, taken) = (node.serial, std::mem::take(&mut node.taken));
            taken.into_iter().for_each(|request| self.device_request(vnr, request));
            self.device_ready(vnr, serial);
        }
    }

    /// Gives the ring what the devices want it to do.
    pub(crate) fn nodes_flush(&mut self) {
        for (vnr, node) in &mut self.front.nodes {
            node.export.flush();
            while let Some(RingCommand { file, operation, bytes, tag }) = node.export.next_command() {
                let token = Token::DeviceCommand(*vnr, node.serial, tag);
                self.ring.push(token, Op::Command { file, operation, bytes });
            }
        }
    }

    /// The ring has carried out a command of a device: perhaps a request came.
    pub(crate) fn device_commanded(
        &mut self,
        vnr: VolumeNr,
        serial: u64,
        tag: u16,
        result: &io::Result<u32>,
    ) {
        let result = match result {
            Ok(count) => i32::try_from(*count).unwrap_or(i32::MAX),
            Err(e) => -e.raw_os_error().unwrap_or(libc::EIO),
        };
        let Some(node) = self.front.nodes.get_mut(&vnr).filter(|n| n.serial == serial) else { return };
        let Some(request) = node.export.command_ended(tag, result) else { return };
        if self.net.is_congested() || !node.taken.is_empty() {
            node.taken.push_back(request);
            node.waiting = true;
        } else {
            self.device_request(vnr, request);
        }
    }

    /// Takes what a node has to say. Its own limit bounds the requests it has out.
    fn node_take(&mut self, vnr: VolumeNr) {
        while let Some(node) = self.front.nodes.get_mut(&vnr) {
            let Some(event) = node.export.next_event() else { return };
            match event {
                DeviceEvent::Request(request) => self.device_request(vnr, request),
                DeviceEvent::Used(usage) => self.device_used(vnr, usage),
                DeviceEvent::Attached(Ok(())) => self.node_attached(vnr),
                DeviceEvent::Attached(Err(e)) => self.node_not_attached(vnr, &e),
                DeviceEvent::Resized(result) => self.node_resized(vnr, result),
                DeviceEvent::Detached(Ok(())) => self.node_makes_room(vnr),
                DeviceEvent::Detached(Err(e)) if node.state == NodeState::CleaningUp => {
                    tracing::warn!(
                        "{}/{vnr}: cannot check for stale devices of a previous engine: {e}",
                        self.name
                    );
                    self.node_gone(vnr);
                    if self.front.present {
                        self.volume_appears(vnr);
                    }
                    self.devices_follow();
                }
                DeviceEvent::Detached(Err(e)) => self.node_refused(vnr, e.to_string()),
                DeviceEvent::Lost(why) => {
                    let ours = matches!(node.state, NodeState::Detaching { .. });
                    if ours {
                        self.node_gone(vnr);
                    } else {
                        let serial = node.serial;
                        self.node_failed(vnr, &why);
                        // `losetup -D` does that to all devices nobody uses.
                        let pause = Op::call(|| {
                            std::thread::sleep(LOST_PAUSE);
                            Ok(0)
                        });
                        self.ring.push(Token::DeviceLost(vnr, serial), pause);
                    }
                }
            }
        }
    }

    /// A device has gone; another one comes if it is wanted.
    fn node_makes_room(&mut self, vnr: VolumeNr) {
        self.node_gone(vnr);
        // Promoted again in the meantime.
        if self.front.present && !self.is_vanishing() {
            self.volume_appears(vnr);
        }
        self.devices_follow();
    }

    /// A while ago the kernel has let go of a device that nobody here wanted to remove.
    pub(crate) fn device_lost(&mut self, vnr: VolumeNr, serial: u64) {
        let lost = |node: &&Node| node.serial == serial && matches!(node.state, NodeState::Failed(_));
        if self.front.nodes.get(&vnr).filter(lost).is_some() {
            tracing::info!("{}/{vnr}: recreating the device", self.name);
            self.node_makes_room(vnr);
        }
    }

    fn node_attached(&mut self, vnr: VolumeNr) {
        let (served, size) = (self.serves_devices(), self.front.sizes.get(&vnr).copied().unwrap_or(0));
        if let Some(node) = self.front.nodes.get_mut(&vnr) {
            match node.state {
                // Asked for while the node was being made.
                NodeState::Detaching { force } => node.export.detach(force),
                _ if !served => self.node_detach(vnr, true),
                _ => {
                    node.state = NodeState::Attached;
                    tracing::info!("{}/{vnr}: device node present, {size} bytes", self.name);
                }
            }
        }
        self.node_resize(vnr);
        self.links_follow();
        self.status_changed = true;
    }

    /// A device could not be made. Where the system refused, the next way is tried.
    fn node_not_attached(&mut self, vnr: VolumeNr, error: &DeviceError) {
        if self.front.nodes.get(&vnr).is_some_and(|node| node.inherited) {
            self.tell_orphan_fails(vnr, &error.to_string());
            self.front.nodes.remove(&vnr);
            return self.node_remove_dead(vnr);
        }
        let kind = self.front.nodes.get(&vnr).map(|node| node.export.kind());
        let wanted = self.front.nodes.get(&vnr).is_some_and(|node| node.state == NodeState::Attaching);
        let refused = matches!(error, DeviceError::System { .. });
        let (Some(kind), true, true) = (kind.filter(|kind| !kind.is_last()), refused, wanted) else {
            return self.node_failed(vnr, &error.to_string());
        };
        tracing::warn!(
            "{}/{vnr}: cannot create the device with {kind}: {error}; trying the next backend",
            self.name
        );
        if self.front.carrier == Carrier::Known(kind) {
            self.choose_carrier(Some(kind));
        }
        self.front.nodes.remove(&vnr);
        let size = self.front.sizes.get(&vnr).copied().unwrap_or(0);
        self.node_attach(vnr, size);
        if !self.front.nodes.contains_key(&vnr) {
            // It could not even be begun, which is told already.
            self.status_changed = true;
        }
    }

    fn node_failed(&mut self, vnr: VolumeNr, why: &str) {
        tracing::error!("{}/{vnr}: {why}", self.name);
        if let Some(node) = self.front.nodes.get_mut(&vnr) {
            node.state = NodeState::Failed(why.to_owned());
        }
    }
}

/// Gives the name of a node back; one with a device behind it stays.
pub(crate) fn node_unreserve(minor: u32) {
    if !is_unwanted() {
        unreserve_node(&DeviceParams::new(minor, 0));
    }
}

/// What the administrator wants to carry device nodes, if he says so.
pub(crate) fn wanted() -> Option<String> {
    std::env::var("PALISADE_DEVICE").ok()
}

/// Whether this process makes no nodes at all.
pub(crate) fn is_unwanted() -> bool {
    wanted().is_some_and(|kind| kind == "none")
}
