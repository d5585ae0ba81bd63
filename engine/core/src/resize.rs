//! Another size for a volume (`spec/state-machine.md` §7.9, `spec/wire-protocol.md` §5.4).
//!
//! Every node that is asked first looks how large its devices are and brings its metadata to their end
//! ([`crate::relayout`]); what it then has room for is its answer. The smallest one is the new size, and what was added
//! is resynced without an exchange of bitmaps. Nothing is written there before the new size is on this node's disk.
//! Data in use never shrinks, unless the administrator named the size and nobody has the device open.

use crate::core::tags::AfterHandler;
use crate::core::{AdminError, Core};
use crate::io::{AdminId, Measured, Output, Resize};
use crate::ldev::relayout::{Due, layout_for};
use crate::params::has_data;
use crate::resync::state::Grown;
use crate::rule::Rule;
use crate::tables::refusal::{ConfigError, Refusal};
use crate::twopc::state::{Change, Operation, SizeChange, Transaction};
use crate::types::{NodeId, NodeMask, SECTOR, VolumeNr};
use palisade_metadata::{Geometry, LayoutError, PeerFlags};
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{DdsFlags, TwopcBody, TwopcFlags};

/// What a node without a disk has room for (`spec/wire-protocol.md` §5.4).
const DISKLESS_SECTORS: u64 = 1 << 41;
/// The smallest and the largest activity log, blocks of 4 KiB (`spec/metadata.md` §8.6).
const AL_BLOCKS_MIN: u64 = 8;
const AL_BLOCKS_MAX: u64 = 1 << 22;

/// The metadata with the activity log that a resize wants.
fn wanted_geometry(now: Geometry, r: &Resize) -> Geometry {
    let al_stripes = r.al_stripes.unwrap_or(now.al_stripes);
    let al_stripe_size_4k = r.al_stripe_size_4k.unwrap_or(now.al_stripe_size_4k);
    Geometry { al_stripes, al_stripe_size_4k, ..now }
}

// ----- what this node has room for -----

impl Core {
    /// An administrator's resize; it begins with a look at the devices.
    pub(crate) fn resize(&mut self, id: AdminId, r: Resize) -> Option<Result<(), AdminError>> {
        if let Err(e) = self.may_begin_resize(&r) {
            return Some(Err(e));
        }
        self.devs.get_mut(&r.vnr)?.resize = Some((Some(id), r));
        self.emit(Output::Measure(r.vnr));
        None
    }

    fn may_begin_resize(&self, r: &Resize) -> Result<(), AdminError> {
        let d = self.devs.get(&r.vnr).ok_or(ConfigError::MinorUnknown)?;
        if self.st.disk(r.vnr) < DiskState::Inconsistent {
            return Err(ConfigError::NoDiskConfig.into());
        }
        if self.st.peers_of(r.vnr).any(|(_, p)| p.repl > ReplState::Established) {
            return Err(ConfigError::ResizeDuringResync.into());
        }
        self.check_al(r)?;
        self.possible_with_84("a resize")?;
        if d.resize.is_some() { Err(Refusal::InTransientState.into()) } else { Ok(()) }
    }

    /// Another activity log has its own conditions (166 to 168).
    fn check_al(&self, r: &Resize) -> Result<(), ConfigError> {
        if r.al_stripes.is_none() && r.al_stripe_size_4k.is_none() {
            return Ok(());
        }
        let Some(l) = self.attached(r.vnr) else { return Ok(()) };
        let to = wanted_geometry(l.layout.geometry, r);
        let blocks = u64::from(to.al_stripes) * u64::from(to.al_stripe_size_4k);
        if blocks > AL_BLOCKS_MAX {
            return Err(ConfigError::AlTooBig);
        }
        if blocks < AL_BLOCKS_MIN {
            return Err(ConfigError::AlTooSmall);
        }
        if self.st.connected_mask().is_empty() && !r.assume_peer_has_space {
            return Err(ConfigError::AlLayoutNeedsConnection);
        }
        Ok(())
    }

    /// How large the devices are now: metadata that belongs elsewhere goes there first.
    pub(crate) fn measured(&mut self, v: VolumeNr, found: Option<Measured>) {
        let Some(d) = self.devs.get(&v) else { return };
        let Some(l) = &d.ldev else { return self.space_known(v) };
        let (now, size) = (l.layout, d.size);
        let geometry = d.resize.as_ref().map_or(now.geometry, |(_, r)| wanted_geometry(now.geometry, r));
        let other_log = geometry != now.geometry;
        let layout = found.map(|f| layout_for(&now, geometry, f.meta_bytes, f.data_sectors));
        let refused = match layout {
            Some(Ok(to)) if to == now => return self.space_known(v),
            Some(Ok(to)) if other_log && to.al_extents_max() < l.sb.al_nr_extents => ConfigError::AlTooSmall,
            Some(Ok(to)) if to.usable_sectors >= size => {
                return self.relay(v, Due { to: Some(to), size: false });
            }
            Some(Err(LayoutError::DeviceTooSmall { .. }) | Ok(_)) if other_log => ConfigError::AlDoesNotFit,
            _ => ConfigError::DiskTooSmall,
        };
        self.error(
            v,
            format!("Not enough space for the data at the current size of the backing devices: {refused}"),
        );
        self.looked(v, Err(refused));
    }

    /// The metadata is at the end of the devices: whoever waits for what there is room for goes on.
    pub(crate) fn space_known(&mut self, v: VolumeNr) {
        self.looked(v, Ok(self.room(v)));
    }

    /// An own resize and that of another node wait for a look at the devices. This is what there is room for.
    fn looked(&mut self, v: VolumeNr, room: Result<Option<u64>, ConfigError>) {
        if let Some((id, r)) = self.devs.get_mut(&v).and_then(|d| d.resize.take()) {
            let refused = match room {
                Err(why) => Some(why),
                Ok(None) => Some(ConfigError::NoDiskConfig),
                Ok(Some(room)) => (r.size_sectors > room).then_some(ConfigError::DiskTooSmall),
            };
            match refused {
                Some(why) => self.answer(id, Err(why.into())),
                None => self.queue_operation(Change::Resize(r), id, false),
            }
        }
        if let Some(t) = self.transaction.as_mut().filter(|t| t.vnr == Some(v))
            && let Some(size) = t.size.as_mut().filter(|s| s.measuring)
        {
            size.measuring = false;
            match room {
                Ok(room) => size.possible = size.possible.min(room.unwrap_or(DISKLESS_SECTORS)),
                Err(_) => t.progress.local_no = true,
            }
            self.phase_one();
        }
    }

    /// Everybody is here and UpToDate: a node with more room than is used asks whether the others have it, too
    /// (`spec/state-machine.md` §7.9, size at connect).
    pub(crate) fn offer_room(&mut self, v: VolumeNr) {
        let Some(d) = self.devs.get(&v) else { return };
        let Some(l) = d.ldev.as_ref().filter(|l| l.sb.effective_size_sectors > 0) else { return };
        let others = self.may_have_disk(v);
        let capped = d.cfg.size_sectors > 0 || d.resize.is_some() || l.layout.usable_sectors <= d.size;
        let queued = self.operations.iter().any(|o| matches!(o.change, Change::Resize(r) if r.vnr == v));
        let together = self.st.disk(v) == DiskState::UpToDate
            && others.and(self.current_peers(v).not()).is_empty()
            && !self.st.connected_mask().is_empty();
        if capped || queued || !together || self.possible_with_84("a resize").is_err() {
            return;
        }
        let all = Resize {
            vnr: v,
            size_sectors: 0,
            assume_peer_has_space: false,
            assume_clean: false,
            al_stripes: None,
            al_stripe_size_4k: None,
        };
        self.update_device(v, |d| d.resize = Some((None, all)));
        self.emit(Output::Measure(v));
    }

    /// Other nodes that had a disk when they were seen last.
    fn seen_with_disk(&self, v: VolumeNr) -> NodeMask {
        let seen = self.nodes_in_metadata(v, |p| p.flags.contains(PeerFlags::DEVICE_SEEN));
        NodeMask(seen).without(self.me)
    }

    /// The same, and those that are configured with one. A new disk has seen nobody.
    fn may_have_disk(&self, v: VolumeNr) -> NodeMask {
        self.conns.values().filter(|c| c.diskful).fold(self.seen_with_disk(v), |all, c| all.with(c.peer))
    }

    /// Sectors this node's disk has room for.
    fn room(&self, v: VolumeNr) -> Option<u64> {
        self.attached(v).map(|l| l.layout.usable_sectors)
    }

    /// Somebody has data behind that size in use.
    fn uses_more(&self, v: VolumeNr, size: u64) -> bool {
        self.devs
            .get(&v)
            .is_some_and(|d| size > 0 && size < d.size && d.openers_rw + d.openers_ro + d.app_pending > 0)
    }
}

// ----- the agreement -----

impl Core {
    /// What the initiator's transaction begins with; without a peer to ask it is decided here.
    pub(crate) fn size_change(&mut self, op: &Operation, r: Resize) -> Option<SizeChange> {
        let v = r.vnr;
        let Some(room) = self.room(v) else {
            self.answer(op.admin, Err(ConfigError::NoDiskConfig.into()));
            return None;
        };
        let mut flags = DdsFlags::empty();
        flags.set(DdsFlags::FORCED, r.assume_peer_has_space);
        flags.set(DdsFlags::NO_RESYNC, r.assume_clean);
        let change = SizeChange { possible: room, ..self.change_to(v, r.size_sectors, flags) };
        if !self.st.connected_mask().is_empty() {
            return Some(change);
        }
        let size = self.new_size(&r, &change, self.me.mask());
        let answer = size.map(|size| self.take_agreed_size(v, size, &change));
        self.answer(op.admin, answer);
        None
    }

    /// The size all of them have room for, or why there is none.
    fn new_size(&self, r: &Resize, c: &SizeChange, reachable: NodeMask) -> Result<u64, AdminError> {
        let v = r.vnr;
        let d = self.devs.get(&v).ok_or(ConfigError::MinorUnknown)?;
        let l = d.ldev.as_ref().ok_or(ConfigError::NoDiskConfig)?;
        let mut size = l.layout.usable_sectors.min(c.possible);
        let is_cautious = self.regime(v).has_owner() || self.st.disk(v) == DiskState::Inconsistent;
        let replicas = if is_cautious { self.may_have_disk(v) } else { self.seen_with_disk(v) };
        let absent = !reachable.contains(replicas);
        // A new disk has no size of its own, but its peers may have one.
        let peer_has_data = self.st.peers_of(v).any(|(n, p)| self.st.connected(n) && has_data(p.pdsk));
        let agreed = Some(l.sb.effective_size_sectors).filter(|sectors| *sectors > 0);
        if let Some(agreed) = agreed.or(peer_has_data.then_some(d.size))
            && absent
            && !r.assume_peer_has_space
        {
            size = size.min(agreed);
        }
        if r.size_sectors > size {
            return Err(ConfigError::DiskTooSmall.into());
        }
        if r.size_sectors > 0 {
            size = r.size_sectors;
        } else if size < d.size {
            return Err(ConfigError::ImplicitShrink.into());
        }
        if size < d.size && absent {
            // It would come back with more than there is room for.
            return Err(Refusal::NeedConnection.into());
        }
        if self.uses_more(v, size) {
            return Err(Refusal::DeviceInUse.into());
        }
        Ok(size)
    }

    /// Everybody has answered this node's resize.
    pub(crate) fn decide_size(&mut self, r: Resize) {
        let Some(mut t) = self.transaction.take() else { return };
        self.remember(t.initiator, t.tid);
        let Some(mut change) = t.size else { return };
        let decided = self.new_size(&r, &change, t.reply.reachable);
        let same = |d: &crate::device::Device, size| d.size == size && d.cfg.size_sectors == r.size_sectors;
        let news = decided.clone().ok().filter(|s| self.devs.get(&r.vnr).is_some_and(|d| !same(d, *s)));
        let verdict = if news.is_some() { "Committing" } else { "Aborting" };
        self.info(t.vnr, format!("{verdict} cluster-wide size change {}", t.number_and_time(self.now)));
        change.decided = news.unwrap_or(0);
        t.size = Some(change);
        self.send_verdict(&t, news.is_some(), TwopcFlags::empty());
        if let Some(size) = news {
            self.commit_size(&t, size, change.primaries);
        }
        if let Some(op) = self.take_running() {
            self.answer(op.admin, decided.map(|_| ()));
        }
    }

    /// What another node's P_TWOPC_PREP_RSZ asks for.
    pub(crate) fn asked_size(&self, volume: Option<u16>, body: &TwopcBody) -> Option<SizeChange> {
        let TwopcBody::Resize { user_size, dds_flags } = *body else { return None };
        let v = VolumeNr(volume?);
        let measuring = self.st.disk(v) >= DiskState::Inconsistent;
        Some(SizeChange { measuring, ..self.change_to(v, user_size, dds_flags) })
    }

    /// A change of the size as it begins, before anybody has named the room on its disk.
    fn change_to(&self, v: VolumeNr, wanted: u64, flags: DdsFlags) -> SizeChange {
        let primary = self.is_primary() && self.st.disk(v) >= DiskState::Inconsistent;
        SizeChange {
            wanted,
            flags,
            possible: DISKLESS_SECTORS,
            primaries: if primary { self.me.mask() } else { NodeMask::EMPTY },
            measuring: false,
            decided: 0,
            before: self.devs.get(&v).map_or(0, |d| d.size),
        }
    }

    /// Whether another node's resize has nothing against it here.
    pub(crate) fn may_resize(&self, t: &Transaction) -> Result<(), Refusal> {
        let (Some(size), Some(v)) = (&t.size, t.vnr) else { return Ok(()) };
        if matches!(self.st.disk(v), DiskState::Attaching | DiskState::Negotiating) {
            // The disk is being attached. The room on it counts, and a resync of it comes first.
            return Err(Refusal::InTransientState);
        }
        if self.st.peers_of(v).any(|(_, p)| p.repl > ReplState::Established) {
            return Err(Refusal::ResyncRunning);
        }
        if self.uses_more(v, size.wanted) {
            return Err(Refusal::DeviceInUse);
        }
        Ok(())
    }

    /// The new size is agreed.
    pub(crate) fn commit_size(&mut self, t: &Transaction, size: u64, primaries: NodeMask) {
        let (Some(v), Some(change)) = (t.vnr, t.size) else { return };
        self.take_agreed_size(v, size, &change);
        let others = self.st.connected_mask().and(t.told.or(t.parents).not());
        if t.own.is_none() && (self.is_primary() || self.follows(Rule::EveryNodeTellsSize)) {
            // They may get writes from here before the verdict of the initiator, or never hear of it because that dies.
            for n in others.iter() {
                self.send_sizes(n, v);
            }
        }
        // What these have said about their disks may precede the resize, and would be refused as too small.
        let linked: NodeMask = self.conns.values().filter(|c| c.link.is_up()).map(|c| c.peer).collect();
        let connecting = linked.and(self.st.connected_mask().not());
        for n in connecting.filter(|_| self.regime(v).has_owner()).iter() {
            self.connect_anew(n, "the volume was resized during the handshake");
        }
        if size > change.before && change.before > 0 && !change.flags.contains(DdsFlags::NO_RESYNC) {
            self.resync_grown(t, v, primaries, change.before);
        }
    }

    fn take_agreed_size(&mut self, v: VolumeNr, size: u64, change: &SizeChange) {
        for (_, p) in self.towards_peers(v).filter(|(_, p)| p.link.handshake.sizes_received) {
            if p.d_size > 0 {
                p.d_size = p.d_size.max(size);
            }
            p.c_size = size;
            p.u_size = change.wanted;
        }
        self.update_device(v, |d| d.cfg.size_sectors = change.wanted);
        self.take_size(v, size, !change.flags.contains(DdsFlags::NO_RESYNC));
    }

    /// A peer announces the size of a resize whose verdict has not come here yet.
    pub(crate) fn size_announced(&mut self, n: NodeId, v: VolumeNr, size: u64) {
        let known = !self.plays_kernel || self.st.peer_role(n) == palisade_wire::enums::Role::Primary;
        let Some(t) = self.transaction.as_ref().filter(|t| known && t.vnr == Some(v) && t.own.is_none())
        else {
            return;
        };
        let answered = t.progress.answered == Some(crate::twopc::state::Answer::Yes);
        if let Some(change) = t.size.filter(|c| answered && size > 0 && size <= c.possible) {
            self.take_agreed_size(v, size, &change);
        }
    }

    /// Gives the volume that size. Writes wait until it is on disk, and the bits of what was added (`fill`) before it.
    pub(crate) fn take_size(&mut self, v: VolumeNr, size: u64, fill: bool) {
        self.scrub_sees_size(v, size);
        if self
            .devs
            .get(&v)
            .is_some_and(|d| d.ldev.is_some() && !d.is_blank() && ![0, size].contains(&d.size))
            && !self.roster_takes_commands(v)
        {
            self.dissolve_roster(v, "the volume is being resized");
        }
        let up_to_date = self.st.disk(v) == DiskState::UpToDate
            || self.st.peers_of(v).any(|(n, p)| self.st.connected(n) && p.pdsk == DiskState::UpToDate);
        let Some(d) = self.devs.get_mut(&v) else { return };
        if d.ldev.as_ref().is_some_and(|l| size > l.layout.usable_sectors) {
            self.error(
                v,
                format!("The peers agreed on a size of {} KB, but the local disk is too small", size / 2),
            );
            return self.disk_error(v, true);
        }
        let before = std::mem::replace(&mut d.size, size);
        let mut longer = false;
        if let Some(l) = &mut d.ldev {
            let old = l.bitmap.sectors();
            if old != size {
                if l.bitmap.resize(size, fill).is_err() {
                    d.size = before;
                    self.error(v, "cannot resize the bitmap to cover the device");
                    return self.disk_error(v, true);
                }
                // What the disk has behind the old end is anybody's.
                for nr in l.bitmap.blocks_of_bits(l.bitmap.bits_touching(old..size.max(old))) {
                    l.bitmap.mark_dirty(nr);
                }
                longer = true;
            }
            if l.sb.effective_size_sectors != 0 || up_to_date {
                l.sb.effective_size_sectors = size;
            }
        }
        if longer {
            self.relay(v, Due { to: None, size: true });
            self.gate_writes_on_superblock(v);
        }
        self.superblock_changed(v);
        let bytes = size * SECTOR;
        if let Some(d) = self.devs.get_mut(&v).filter(|d| d.told_size != Some(bytes)) {
            d.told_size = Some(bytes);
            self.emit(Output::DeviceSize { vnr: v, size: bytes });
        }
        if before != size {
            self.roster_due(v);
            self.info(v, format!("size = {} KB", bytes / 1024));
            self.event(crate::io::Event::Device(v));
        }
    }
}

// ----- the resync of what was added -----

impl Core {
    /// Who gives what was added to whom (`spec/state-machine.md` §7.9).
    fn resync_grown(&mut self, t: &Transaction, v: VolumeNr, primaries: NodeMask, before: u64) {
        if self.st.disk(v) != DiskState::UpToDate {
            return;
        }
        for n in self.current_peers(v).iter() {
            let Some(source) = self.regime(v).sends_growth(self, n, v, t, primaries) else { continue };
            let serial = self.id();
            if let Some(p) = self.pds.get_mut(&(n, v)) {
                p.link.grown = Some(Grown::Waits { source, agreed: false, serial, before });
            }
            self.before_resync(n, v, source, AfterHandler::BeforeGrown { peer: n, vnr: v, serial });
        }
    }

    pub(crate) fn before_grown_done(&mut self, n: NodeId, v: VolumeNr, serial: u64, exit: Option<i32>) {
        let waits = self.pds.get(&(n, v)).and_then(|p| p.link.grown);
        let Some(Grown::Waits { source, serial: now, before, .. }) = waits else { return };
        if now != serial || self.resync_is_refused(n, v, source, exit) {
            return;
        }
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        p.link.grown = Some(Grown::Waits { source, agreed: true, serial, before });
        if source || p.link.peer_repl == ReplState::SyncSource {
            self.begin_grown(n, v, source);
        }
    }

    fn begin_grown(&mut self, n: NodeId, v: VolumeNr, source: bool) {
        // Either disk may have failed while the handler ran.
        let idle = self.st.repl(n, v) == ReplState::Established
            && self.st.disk(v).min(self.st.pdsk(n, v)) >= DiskState::Inconsistent;
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        let waited = std::mem::replace(&mut p.link.grown, (idle && source).then_some(Grown::Begun));
        if !idle {
            return;
        }
        if source {
            return self.force("resize", |s| s.set_repl(n, v, ReplState::SyncSource));
        }
        // While the handler ran the cluster may have gone on from this disk, without the peer that was to be the
        // source.
        if self.st.pdsk(n, v) < self.st.disk(v)
            || self.older_generation(n, v) && self.regime(v).compares_generations()
        {
            let why = "the sync source for the area added by the resize now has older data; reconnecting";
            return self.drop_link(n, ConnState::NetworkFailure, why);
        }
        self.resync_target_starts(n, v);
        if let Some(Grown::Waits { before, .. }) = waited
            && let Some(t) = self.target(n, v)
        {
            t.whole_up_to = before;
        }
        self.force("resize", |s| s.set_repl(n, v, ReplState::SyncTarget));
    }

    /// This disk gets what a resize added from the peer, and lacks nothing else. It had all data before, and has them if
    /// the peer is lost.
    ///
    /// The source has to begin a new generation if it goes on alone. A kernel does not: it takes this disk for
    /// Inconsistent.
    pub(crate) fn lacks_only_what_was_added(&self, n: NodeId, v: VolumeNr) -> bool {
        self.conns.get(&n).is_some_and(|c| c.alike)
            && self.gets_what_was_added(n, v)
            && self.follows(Rule::LacksOnlyGrowth)
    }

    pub(crate) fn gets_what_was_added(&self, n: NodeId, v: VolumeNr) -> bool {
        self.pds.get(&(n, v)).and_then(|p| p.link.target.as_ref()).is_some_and(|t| t.whole_up_to > 0)
    }

    /// The peer gets what a resize added. If it is lost, its disk counts as before, whatever it is taken for here.
    pub(crate) fn gives_what_was_added(&self, n: NodeId, v: VolumeNr) -> bool {
        self.pds.get(&(n, v)).is_some_and(|p| matches!(p.link.grown, Some(Grown::Begun | Grown::Runs)))
    }

    /// The peer tells its replication state. True if that is still the one from before the resync this node has begun.
    pub(crate) fn grown_peer_state(&mut self, n: NodeId, v: VolumeNr, conn: Option<ReplState>) -> bool {
        use ReplState as R;
        let Some(p) = self.pds.get_mut(&(n, v)) else { return false };
        match (p.link.grown, conn) {
            (Some(Grown::Begun), Some(R::SyncTarget | R::PausedSyncT)) => p.link.grown = Some(Grown::Runs),
            (Some(Grown::Begun), Some(R::Established)) => return true,
            (Some(Grown::Waits { source: true, .. }), Some(R::SyncTarget)) => {
                self.begin_grown(n, v, true);
                // This was the word that the peer has begun.
                if let Some(grown) = self.pds.get_mut(&(n, v)).and_then(|p| p.link.grown.as_mut()) {
                    *grown = Grown::Runs;
                }
            }
            (Some(Grown::Waits { source: false, agreed: true, .. }), Some(R::SyncSource)) => {
                self.begin_grown(n, v, false);
            }
            _ => {}
        }
        false
    }
}
