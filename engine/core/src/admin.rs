//! What an administrator asks for (`spec/state-machine.md` §7, §12.3).

use crate::config::{DiskConfig, Fencing, NetConfig};
use crate::connection::Connection;
use crate::connection::pending::Asker;
use crate::core::admin_error::{Answer, unknown_peer, unknown_volume};
use crate::core::tags::Todo;
use crate::core::{AdminError, Core};
use crate::device::Device;
use crate::disk_event::DiskEvent;
use crate::io::{AdminId, Command, Event, PeerSpec};
use crate::ldev::{Ldev, Then};
use crate::roster::agreement::OVERRIDDEN;
use crate::state::{ConnStates, DevStates, Options, Pause, State};
use crate::tables::quorum::QuorumOption;
use crate::tables::refusal::{ConfigError, Refusal, check_net_options};
use crate::tables::uuid::is_just_created;
use crate::twopc::state::{Change, FORCED, Offer};
use crate::types::{NodeId, VolumeNr};
use palisade_metadata::PeerFlags;
use palisade_wire::UuidFlags;
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};

impl Core {
    pub(crate) fn admin(&mut self, id: AdminId, command: Command) {
        if let Some(answer) = self.command(id, command) {
            self.answer(Some(id), answer);
        }
    }

    /// Carries the command out; `None` when the answer comes later.
    fn command(&mut self, id: AdminId, command: Command) -> Option<Answer> {
        self.rosters_due();
        match command {
            Command::RestoreVote { vnr, ledger } => {
                Some(self.open_state_file(vnr, ledger.as_deref().copied()))
            }
            Command::ExpectTakeover(expected) => {
                self.expects_takeover = expected;
                Some(Ok(()))
            }
            Command::PlanRestart => {
                self.plan_restart(id);
                None
            }
            Command::Quiesce => {
                self.quiesce(id);
                None
            }
            Command::CancelRestart => {
                self.cancel_restart();
                Some(Ok(()))
            }
            Command::NewVolume { vnr, minor } => Some(self.new_volume(vnr, minor)),
            Command::DelVolume(v) => Some(self.del_volume(v)),
            Command::NewPeer(spec) => Some(self.new_peer(spec)),
            Command::DelPeer(n) => Some(self.del_peer(n)),
            Command::ForgetPeer(n) => Some(self.forget_peer(n)),
            Command::Attach { vnr, backing, disk } => self.attach(id, vnr, *backing, disk),
            Command::Detach { vnr, force } => self.detach(id, vnr, force),
            Command::SetClient(v) => Some(self.set_client(v)),
            Command::Connect { peer, discard_my_data, tentative } => {
                Some(self.connect(peer, discard_my_data, tentative))
            }
            Command::Disconnect { peer, force } => self.disconnect(id, peer, force),
            Command::Promote { force } => {
                let primary = self.is_primary() && !self.is_demoting();
                if primary && (!force || self.st.all_data_accessible()) {
                    return Some(Ok(()));
                }
                // A Primary that gets another volume has to be told that its data counts.
                let change = Change::Promote { up_to_date: primary.then_some(FORCED), outdate_peers: false };
                self.ask_cluster(id, change, force)
            }
            Command::Demote { force } => self.ask_cluster(id, Change::Demote { force }, force),
            Command::Outdate(v) => Some(self.outdate(v)),
            Command::Invalidate { vnr, from, reset_bitmap } => self.invalidate(id, vnr, from, reset_bitmap),
            Command::InvalidateRemote { vnr, peer, reset_bitmap } => {
                self.invalidate_remote(id, vnr, peer, reset_bitmap)
            }
            Command::Resize(r) => self.resize(id, r),
            Command::NewCurrentUuid { vnr, clear_bitmap, force_resync } => {
                self.new_current_uuid(id, vnr, clear_bitmap, force_resync)
            }
            Command::AskPeers => {
                self.ask_peers(Asker::Admin(id));
                None
            }
            Command::SuspendIo(_) => {
                self.force("suspend-io", |s| s.susp_user = true);
                self.suspending.push(id);
                None
            }
            Command::ResumeIo(v) => {
                if self.st.susp_fen
                    && self.fence_is_a_vote()
                    && self.devs.keys().all(|v| self.st.data_accessible(*v))
                {
                    self.override_rosters();
                }
                if self.st.suspended() {
                    self.new_generation(v, false);
                }
                self.force("resume-io", |s| {
                    s.susp_user = false;
                    s.susp_nod = false;
                    for (_, p) in s.pds.iter_mut() {
                        p.awaits_fencing = false;
                    }
                });
                Some(Ok(()))
            }
            Command::PauseSync { vnr, peer } => Some(self.pause(vnr, peer, true)),
            Command::ResumeSync { vnr, peer } => Some(self.pause(vnr, peer, false)),
            Command::LetOtherVolumeFirst { vnr, waits } => Some(self.let_other_volume_first(vnr, waits)),
            Command::Verify { vnr, peer, start, stop } => self.verify(id, vnr, peer, start, stop),
            Command::SetResource(r) => {
                self.cfg.resource = r;
                self.recalc("resource-options");
                self.todo(Todo::Thaw);
                Some(Ok(()))
            }
            Command::SetNet { peer, net } => Some(self.set_net(peer, *net)),
            Command::SetDiskful { peer, diskful } => Some(self.set_diskful(peer, diskful)),
            Command::SetDisk { vnr, disk } => Some(self.set_disk(vnr, disk)),
            Command::SetPeerDevice { vnr, peer, opts } => {
                let p = self.pds.get_mut(&(peer, vnr)).ok_or_else(unknown_peer);
                Some(p.map(|p| p.cfg = opts))
            }
            Command::Down => {
                self.down = Some(id);
                self.queue_operation(Change::Demote { force: false }, None, false);
                self.down_step();
                None
            }
        }
    }

    /// Queues a change that the cluster has to agree to. Its answer comes later.
    fn ask_cluster(&mut self, id: AdminId, change: Change, force: bool) -> Option<Answer> {
        self.queue_operation(change, Some(id), force);
        None
    }

    pub(crate) fn is_demoting(&self) -> bool {
        self.operations.iter().any(|o| matches!(o.change, Change::Demote { .. }))
    }

    fn new_volume(&mut self, v: VolumeNr, minor: u32) -> Answer {
        if self.devs.contains_key(&v) {
            return Err(ConfigError::MinorOrVolumeExists.into());
        }
        let joining = self.st.devs.values().any(|d| d.quorum);
        self.devs.insert(v, Device { vnr: v, minor, joining, ..Device::default() });
        self.st.devs.insert(
            v,
            DevStates { disk: DiskState::Diskless, quorum: false, lets_other_volume_first: false },
        );
        for n in self.peers() {
            if self.restore_peer_device(n, v) {
                self.send_sizes(n, v);
                self.send_uuids(n, v, UuidFlags::empty(), 0);
                self.send_state(n, v);
            } else {
                self.new_peer_device(n, v);
                if self.st.connected(n) {
                    self.send_volume_params(n, v);
                }
            }
        }
        self.recalc("new-minor");
        self.event(Event::Device(v));
        Ok(())
    }

    fn set_client(&mut self, v: VolumeNr) -> Answer {
        self.devs.get_mut(&v).ok_or_else(unknown_volume)?.client = true;
        self.vote_from_file(v);
        self.recalc("diskless");
        Ok(())
    }

    fn set_disk(&mut self, v: VolumeNr, disk: DiskConfig) -> Answer {
        let d = self.devs.get_mut(&v).ok_or_else(unknown_volume)?;
        let told_anew = d.cfg.discard_zeroes_if_aligned != disk.discard_zeroes_if_aligned;
        let bitmap = disk.bitmap;
        d.cfg = disk;
        if bitmap {
            self.begin_bitmap(v)?;
        }
        self.track_as_configured(v);
        self.todo(Todo::Kick(v));
        self.determine_size(v);
        for n in self.st.connected_mask().iter().filter(|_| told_anew) {
            self.send_sizes(n, v);
        }
        Ok(())
    }

    fn set_net(&mut self, n: NodeId, net: NetConfig) -> Answer {
        check_net_options(&net)?;
        self.may_change_digests(n, &net)?;
        if net.two_primaries && self.speaks_84(n) {
            self.possible_with_84("allow-two-primaries")?;
        }
        let both_primary = self.is_primary() && self.st.peer_role(n) == Role::Primary;
        let c = self.conns.get_mut(&n).ok_or_else(unknown_peer)?;
        if both_primary && c.net.two_primaries && !net.two_primaries {
            return Err(ConfigError::ClearTwoPrimaries.into());
        }
        let old = std::mem::replace(&mut c.net, net);
        if self.st.connected(n) {
            self.send_protocol_update(n);
        }
        self.digests_changed(n, &old);
        self.recalc("net-options");
        Ok(())
    }

    fn del_volume(&mut self, v: VolumeNr) -> Answer {
        if self.st.disk(v) != DiskState::Diskless || self.is_primary() {
            return Err(ConfigError::MinorConfigured.into());
        }
        self.devs.remove(&v);
        self.st.devs.remove(&v);
        self.delete_peer_devices(v);
        self.event(Event::DeviceGone(v));
        self.recalc("del-minor");
        Ok(())
    }

    fn new_peer(&mut self, spec: PeerSpec) -> Answer {
        let n = spec.id;
        if n == self.me {
            return Err(ConfigError::InvalidPeerNodeId.into());
        }
        if self.conns.contains_key(&n) {
            return Err(ConfigError::AlreadyExists.into());
        }
        check_net_options(&spec.net)?;
        self.possible_with_84("a third node")?;
        if spec.diskful {
            // Whether it has a disk is said later, and without one it needs no slot: `connect` refuses.
            let _ = self.assign_slots(n);
        }
        self.conns.insert(n, Connection::new(spec));
        self.st.conns.insert(n, ConnStates { cstate: ConnState::StandAlone, peer_role: Role::Unknown });
        for v in self.vnrs() {
            self.new_peer_device(n, v);
        }
        self.slots_assigned();
        self.recalc("new-peer");
        self.event(Event::Connection(n));
        Ok(())
    }

    /// Every attached disk keeps track of what that peer lacks.
    fn assign_slots(&mut self, n: NodeId) -> Answer {
        for v in self.vnrs() {
            self.begin_bitmap(v)?;
        }
        for (v, d) in self.devs.iter_mut() {
            if let Some(l) = &mut d.ldev
                && !l.assign_slot(n)
            {
                return Err(AdminError::from(ConfigError::InvalidRequest).because(format!(
                    "The metadata of volume {v} has no free bitmap slot for another diskful peer; run \
                     'drbdadm forget-peer' for a removed peer, or recreate the metadata with a higher \
                     --max-peers."
                )));
            }
        }
        Ok(())
    }

    fn slots_assigned(&mut self) {
        for v in self.vnrs() {
            self.superblock_changed(v);
            if self.ldev(v).is_some_and(|l| l.demands_full_sync()) {
                self.write_bitmap(v);
            }
        }
    }

    /// What an unused slot has counted since day 0 is what a new disk of the peer lacks.
    fn set_diskful(&mut self, n: NodeId, diskful: bool) -> Answer {
        if self.conns.get(&n).ok_or_else(unknown_peer)?.diskful == diskful {
            return Ok(());
        }
        // No disk here knows of a disk of the peer, which is perhaps a new one.
        let knows = |l: &Ldev| l.sb.peers[n.idx()].flags.contains(PeerFlags::DEVICE_SEEN);
        let unused = self.st.cstate(n) == ConnState::StandAlone
            && !self.devs.values().filter_map(|d| d.ldev.as_ref()).any(knows);
        let has_disk = self.vnrs().iter().any(|v| self.st.pdsk(n, *v) > DiskState::Diskless);
        if diskful {
            self.assign_slots(n)?;
        } else if has_disk && !unused {
            let why = match self.st.connected(n) {
                true => "The peer still has a disk; detach it on the peer first.",
                false => {
                    "The metadata records this peer as having a disk. If the peer is now diskless, run \
                     'drbdsetup del-peer' and 'drbdsetup forget-peer' for it, then 'drbdadm adjust'."
                }
            };
            return Err(AdminError::from(ConfigError::InvalidRequest).because(why));
        }
        self.update_connection(n, |c| c.diskful = diskful);
        for (_, p) in self.st.pds.iter_mut().filter(|((m, _), _)| unused && *m == n) {
            p.disk_event(DiskEvent::Unreachable);
        }
        self.slots_assigned();
        self.recalc("peer-device-options");
        self.event(Event::Connection(n));
        Ok(())
    }

    fn del_peer(&mut self, n: NodeId) -> Answer {
        self.conns.get(&n).ok_or_else(unknown_peer)?;
        if self.st.cstate(n) != ConnState::StandAlone {
            return Err(ConfigError::HasNetConfig.into());
        }
        self.conns.remove(&n);
        self.st.conns.remove(&n);
        self.pds.retain(|(m, _), _| *m != n);
        self.st.pds.retain(|(m, _), _| *m != n);
        self.operations
            .retain(|o| !matches!(o.change, Change::Connect(m) | Change::Disconnect(m, _) if m == n));
        self.fencing_settled(n, false);
        self.await_successor();
        self.event(Event::ConnectionGone(n));
        self.recalc("del-peer");
        Ok(())
    }

    fn forget_peer(&mut self, n: NodeId) -> Answer {
        if self.conns.contains_key(&n) {
            return Err(ConfigError::HasNetConfig.into());
        }
        for v in self.vnrs() {
            let me = self.me;
            self.update_disk(v, |l| l.release_slot(n, me));
            self.superblock_changed(v);
            self.write_bitmap(v);
        }
        self.recalc("forget-peer");
        Ok(())
    }

    fn connect(&mut self, n: NodeId, discard: bool, tentative: bool) -> Answer {
        let c = self.conns.get(&n).ok_or_else(unknown_peer)?;
        if discard && self.st.role == Role::Primary {
            return Err(ConfigError::DiscardNotAllowed.into());
        }
        if self.st.cstate(n) != ConnState::StandAlone {
            return if discard || tentative { Err(ConfigError::HasNetConfig.into()) } else { Ok(()) };
        }
        if c.diskful {
            self.assign_slots(n)?;
            self.slots_assigned();
        }
        let c = self.conns.get_mut(&n).ok_or_else(unknown_peer)?;
        c.discard_my_data = discard;
        c.tentative = tentative;
        (c.spoke_9, c.unrelated) = (false, false);
        self.force("connect", |s| s.set_cstate(n, ConnState::Unconnected));
        self.reconnect(n);
        Ok(())
    }

    fn disconnect(&mut self, id: AdminId, n: NodeId, force: bool) -> Option<Answer> {
        if !self.conns.contains_key(&n) {
            return Some(Err(unknown_peer()));
        }
        match self.st.cstate(n) {
            ConnState::StandAlone => Some(Ok(())),
            ConnState::Connected if !force => {
                self.ask_cluster(id, Change::Disconnect(n, Offer::Nothing), false)
            }
            _ => {
                self.disconnect_now(n);
                Some(Ok(()))
            }
        }
    }

    /// With fencing or quorum, a disconnect between a Primary and a Secondary outdates the Secondary's disk
    /// (`spec/state-machine.md` §7.4).
    pub(crate) fn offer(&self, n: NodeId) -> Offer {
        let guarded = self.cfg.resource.quorum != QuorumOption::Off
            || self.conns.get(&n).is_some_and(|c| c.net.fencing != Fencing::DontCare);
        match (guarded, self.st.role, self.st.peer_role(n)) {
            (true, Role::Primary, Role::Secondary) => Offer::OutdatePeer,
            (true, Role::Secondary, Role::Primary) => Offer::OutdateSelf,
            _ => Offer::Nothing,
        }
    }

    /// A change that the rules may refuse.
    fn request_change(&mut self, tag: &str, f: impl FnOnce(&mut State)) -> Answer {
        self.change(tag, Options::default(), f)?;
        Ok(())
    }

    fn outdate(&mut self, v: VolumeNr) -> Answer {
        if self.st.disk(v) == DiskState::Diskless {
            return Err(Refusal::IsDiskless.into());
        }
        if self.st.disk(v) == DiskState::Outdated {
            return Ok(());
        }
        let outdate = |s: &mut State| s.disk_event(v, DiskEvent::Judged(DiskState::Outdated));
        self.without_roster(v, |core| core.would(Options::default(), outdate))?;
        if self.roster_takes_commands(v) && !self.conns.is_empty() {
            return self.resign(v);
        }
        self.dissolve_roster(v, OVERRIDDEN);
        self.request_change("outdate", outdate)
    }

    fn invalidate(&mut self, id: AdminId, v: VolumeNr, from: Option<NodeId>, reset: bool) -> Option<Answer> {
        if self.attached(v).is_none() {
            return Some(Err(Refusal::NoLocalDisk.into()));
        }
        let may_be_source =
            |n: &NodeId| self.st.pdsk(*n, v) >= DiskState::Consistent && from.is_none_or(|from| from == *n);
        let sources = self.peers_at(v, |r| r >= ReplState::Established).iter().filter(may_be_source);
        match sources.max_by_key(|n| self.st.pdsk(*n, v)) {
            Some(peer) if !reset && self.conns.get(&peer).is_some_and(|c| c.apv < 120) => {
                Some(Err(ConfigError::ProtocolTooOld.into()))
            }
            Some(peer) => {
                let to = if reset { ReplState::StartingSyncT } else { ReplState::WFBitMapT };
                self.ask_cluster(id, Change::Resync { peer, vnr: v, to }, false)
            }
            None if !reset || from.is_some() => Some(Err(Refusal::NeedConnection.into())),
            None if self.is_only_holder(v) => Some(Err(crate::core::admin_error::only_holder())),
            None => {
                let invalid = DiskEvent::Judged(DiskState::Inconsistent);
                let done = self.request_change("invalidate", |s| s.disk_event(v, invalid));
                if done.is_ok() {
                    self.regime(v).invalidate(self, v);
                }
                Some(done)
            }
        }
    }

    fn invalidate_remote(&mut self, id: AdminId, v: VolumeNr, n: NodeId, reset: bool) -> Option<Answer> {
        if !self.conns.contains_key(&n) {
            return Some(Err(unknown_peer()));
        }
        if self.attached(v).is_none() {
            return Some(Err(Refusal::NoLocalDisk.into()));
        }
        if self.st.disk(v) < DiskState::UpToDate {
            return Some(Err(Refusal::NoUpToDateData.into()));
        }
        if !reset && self.speaks_84(n) {
            return Some(Err(ConfigError::ProtocolTooOld.into()));
        }
        if self.st.connected(n) {
            let to = if reset { ReplState::StartingSyncS } else { ReplState::WFBitMapS };
            return self.ask_cluster(id, Change::Resync { peer: n, vnr: v, to }, false);
        }
        if !reset || !self.is_primary() {
            return Some(Err(Refusal::NeedConnection.into()));
        }
        self.set_all_bits(v, Some(n));
        self.need_generation(v);
        Some(Ok(()))
    }

    /// `spec/state-machine.md` §7.10.
    fn new_current_uuid(
        &mut self,
        id: AdminId,
        v: VolumeNr,
        clear: bool,
        force_resync: bool,
    ) -> Option<Answer> {
        let Some(d) = self.devs.get(&v) else { return Some(Err(unknown_volume())) };
        if d.ldev.is_none() {
            return Some(Err(Refusal::NoLocalDisk.into()));
        }
        let fresh = is_just_created(d.current_uuid());
        let beyond = |state| self.st.peers_of(v).any(|(_, p)| p.repl > state);
        let skip = (clear || force_resync) && fresh && !beyond(ReplState::Established);
        if beyond(ReplState::Off) && !skip {
            return Some(Err(ConfigError::NotStandAlone.into()));
        }
        self.dissolve_roster(v, OVERRIDDEN);
        let random = self.rng.next_u64() & !1;
        if clear {
            self.declare_equal(v, random | u64::from(self.is_primary()));
            self.when_durable(v, Then::DeclaredEqual(id));
            return None;
        }
        self.new_generation(v, true);
        if force_resync {
            self.force("force-resync", |s| s.disk_event(v, DiskEvent::IsCurrent));
        }
        Some(Ok(()))
    }

    /// The generation of replicas that an administrator declared equal is on disk. Only then do peers hear of it: after a
    /// crash they would have it alone, beside a disk that looks new.
    pub(crate) fn declared_equal(&mut self, v: VolumeNr, id: AdminId) {
        for n in self.st.connected_mask().iter() {
            self.send_uuids(n, v, UuidFlags::SKIP_INITIAL_SYNC, 0);
        }
        self.force("new-c-uuid", |s| {
            s.disk_event(v, DiskEvent::IsCurrent);
            for ((_, pv), p) in &mut s.pds {
                if *pv == v && p.repl == ReplState::Established && p.pdsk >= DiskState::Inconsistent {
                    p.disk_event(DiskEvent::IsCurrent);
                }
            }
        });
        self.answer(Some(id), Ok(()));
    }

    fn pause(&mut self, v: VolumeNr, n: NodeId, on: bool) -> Answer {
        let p = self.st.pds.get(&(n, v)).ok_or_else(unknown_peer)?;
        if p.pause.user == on {
            return Err(match p.pause {
                _ if on => ConfigError::PauseAlreadySet,
                Pause { peer: true, .. } => ConfigError::PausedByPeer,
                Pause { other_volume: true, .. } => ConfigError::PausedByDependency,
                _ => ConfigError::PauseAlreadyCleared,
            }
            .into());
        }
        let tag = if on { "pause-sync" } else { "resume-sync" };
        self.request_change(tag, |s| {
            if let Some(p) = s.pds.get_mut(&(n, v)) {
                p.pause.user = on;
            }
        })
    }

    fn let_other_volume_first(&mut self, v: VolumeNr, waits: bool) -> Answer {
        if !self.st.devs.contains_key(&v) {
            return Err(ConfigError::MinorUnknown.into());
        }
        self.force("resync-after", |s| {
            if let Some(d) = s.devs.get_mut(&v) {
                d.lets_other_volume_first = waits;
            }
        });
        Ok(())
    }

    /// The next step of taking everything down.
    pub(crate) fn down_step(&mut self) {
        if self.down.is_none() {
            return;
        }
        if self.is_primary() {
            if !self.is_demoting() {
                // The demotion was refused, or a promotion has overtaken it. The node then keeps its connections.
                self.cancel_down_steps();
                let id = self.down.take();
                let why = AdminError::from(Refusal::DeviceInUse).because("failed to demote");
                self.answer(id, Err(why));
            }
            return;
        }
        for n in self.peers() {
            match self.st.cstate(n) {
                ConnState::StandAlone | ConnState::Disconnecting => {}
                ConnState::Connected => {
                    let ends = |c: Change| matches!(c, Change::Disconnect(m, _) if m == n);
                    if !self.operations.iter().any(|o| ends(o.change)) {
                        self.queue_operation(Change::Disconnect(n, Offer::Nothing), None, false);
                    }
                    return;
                }
                _ => return self.disconnect_now(n),
            }
        }
        for v in self.vnrs() {
            match self.st.disk(v) {
                DiskState::Diskless => {}
                DiskState::Detaching | DiskState::Failed => return,
                _ => {
                    self.force("down", |s| s.disk_event(v, DiskEvent::Leaves));
                    return self.todo(Todo::DiskGone(v));
                }
            }
        }
        let id = self.down.take();
        self.answer(id, Ok(()));
    }
}
