//! P_STATE: a peer's states in a handshake and later, and comparing again in an established connection
//! (`spec/wire-protocol.md` §4.12, §5.2, `spec/state-machine.md` §9.6).
//!
//! In a handshake a state must never count before the peer's sizes are known and the generations are compared.

use crate::connection::{AttachTalk, HandshakeResult, OwnBitmap, PeerDevice, Veto};
use crate::core::Core;
use crate::core::tags::Todo;
use crate::disk_event::DiskEvent;
use crate::handshake::Occasion;
use crate::inference::told::PeerUuids;
use crate::rule::Rule;
use crate::state::{State, is_target};
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState, Role};
use palisade_wire::{StateWord, UuidFlags};
use std::time::Duration;

/// A peer sends the packets of all its volumes in one go. If nothing has come for a volume so long after the last
/// packet, the peer does not have it. If packets do come later, the volume counts as added.
const VOLUMES_WAIT: Duration = Duration::from_millis(500);

/// What a peer says of a volume.
#[derive(Clone, Copy)]
struct Said {
    repl: Option<ReplState>,
    disk: DiskState,
    /// What its disk is worth while it negotiates, or while this node knows better.
    real: DiskState,
}

impl Core {
    /// P_STATE of a volume.
    pub(crate) fn got_state(&mut self, n: NodeId, v: VolumeNr, w: StateWord) {
        let (Some(role), Some(disk)) = (w.role(), w.disk()) else { return };
        // A resync gave it what it missed.
        if disk == DiskState::UpToDate
            && self.st.pdsk(n, v) == DiskState::Inconsistent
            && self.attached(v).is_none()
        {
            self.update_peer_device(n, v, |p| p.lost_writes = false);
        }
        let real = self.real_peer_disk(n, v, disk);
        if !self.st.connected(n) {
            return self.handshake_state(n, v, w, real);
        }
        if self.st.repl(n, v) < ReplState::Established {
            // A volume that appeared here or there after the connect (`spec/wire-protocol.md` §4.12).
            return self.late_volume(n, v, w, real);
        }
        if real == DiskState::UpToDate {
            self.update_peer_device(n, v, |p| p.told.is_current());
        }
        let said = Said { repl: ReplState::from_u8(w.conn()), disk, real };
        let (before, old_pdsk) = (self.st.repl(n, v), self.st.pdsk(n, v));
        let not_begun = self.grown_peer_state(n, v, said.repl);
        let verified = self.peer_ended_verify(n, v, said.repl);
        // Writes may have waited for the peer to know of its resync.
        self.todo(Todo::Kick(v));
        self.note_peer_repl(n, v, said);
        // Another node has begun to resync it.
        if before == ReplState::Established && real == DiskState::Inconsistent && old_pdsk > real {
            self.update_peer_device(n, v, |p| p.link.filled_here = false);
        }
        let source = matches!(before, ReplState::SyncSource | ReplState::PausedSyncS);
        let ended = source && said.repl == Some(ReplState::Established) && !not_begun;
        let overwrites = source && !self.grows_holder(n, v);
        self.force("peer-state", |s| {
            if let Some(c) = s.conns.get_mut(&n) {
                c.peer_role = role;
            }
            if let Some(p) = s.pds.get_mut(&(n, v)) {
                p.disk_event(DiskEvent::Judged(real));
                p.pause.peer = w.aftr_isp() || w.user_isp();
                p.peer_quorum = w.quorum();
            }
            if said.repl == Some(ReplState::Ahead) {
                s.set_repl(n, v, ReplState::Behind);
            } else if ended
                || verified
                || before == ReplState::Behind && said.repl == Some(ReplState::Established)
            {
                s.set_repl(n, v, ReplState::Established);
            } else if overwrites && real > DiskState::Inconsistent {
                // The peer sent this before it knew of the resync: a target is Inconsistent.
                s.peer_disk_event(n, v, DiskEvent::LosesBlocks);
            }
        });
        // What it had does not tell what it attaches next. 8.4 says that after the state of the disk. A Primary without a
        // disk goes on with what it had.
        if self.speaks_84(n) && role == Role::Secondary && self.st.pdsk(n, v) <= DiskState::Failed {
            self.update_peer_device(n, v, |p| p.told.loses_disk());
        }
        if before == ReplState::Established {
            self.compare_after_state(n, v, said, old_pdsk);
        }
        if ended {
            self.source_finished(n, v);
        }
        let begins = before == ReplState::Behind && said.repl == Some(ReplState::SyncSource);
        if begins && self.target(n, v).is_none() {
            self.resync_what_was_noted(n, v, false);
        }
        let left =
            real == DiskState::Inconsistent && old_pdsk > real && said.repl == Some(ReplState::Established);
        if left && before == ReplState::WFBitMapT && self.follows(Rule::TargetOfIncompleteComparesAgain) {
            self.compare_connected(n, v);
            if self.st.repl(n, v) == ReplState::WFBitMapT {
                // Nothing has changed: the exchange of bitmaps that has begun goes on.
                self.update_peer_device(n, v, |p| p.link.handshake.preparation = None);
            }
        }
    }

    /// How far the peer is in a resync with this node.
    fn note_peer_repl(&mut self, n: NodeId, v: VolumeNr, said: Said) {
        use ReplState as R;
        let before = self.st.repl(n, v);
        let distrusted = said.disk == DiskState::UpToDate && self.saw_newer(n, v);
        let kernel = !self.is_engine(n);
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        p.link.distrusted = distrusted;
        let was = std::mem::replace(&mut p.link.peer_repl, said.repl.unwrap_or(R::Off));
        // The end of a resync here has crossed with what a kernel told of it before. It does not tell of the end.
        let source = matches!(said.repl, Some(R::SyncSource | R::PausedSyncS));
        if kernel && p.link.was_filled && before == R::Established && source {
            p.link.peer_repl = R::Established;
        }
        if before == R::WFBitMapS {
            // A later P_STATE replaces the disk state that is remembered.
            let done = is_target(was) || p.link.target_done.is_some();
            if done && said.repl == Some(R::Established) {
                p.link.target_done = Some(said.real);
            }
            if p.link.bitmap.own == OwnBitmap::Whole && !is_target(was) && said.repl.is_some_and(is_target) {
                self.todo(Todo::BitmapDone(n, v));
            }
        }
        if matches!(was, R::StartingSyncS | R::WFBitMapS) {
            self.todo(Todo::CheckResyncEnd(n, v));
        }
    }

    /// Nothing was resynced with the peer: its new state may be a reason to.
    fn compare_after_state(&mut self, n: NodeId, v: VolumeNr, said: Said, old_pdsk: DiskState) {
        let waits = said.repl.is_some_and(|c| (ReplState::StartingSyncS..=ReplState::WFBitMapT).contains(&c));
        let attaches = said.disk == DiskState::Negotiating || self.st.disk(v) == DiskState::Negotiating;
        if said.disk == DiskState::Negotiating && old_pdsk <= DiskState::Negotiating {
            self.send_uuids(n, v, UuidFlags::empty(), 0);
            self.send_state(n, v);
        }
        // It has got data that went on without this disk. A promotion must not come before the comparison.
        let overtaken = old_pdsk < said.real
            && said.real.min(self.st.disk(v)) == DiskState::UpToDate
            && self.st.stable()
            && self.uuid_set(v).zip(self.told(n, v)).is_some_and(|(own, u)| {
                u.flags.contains(UuidFlags::STABLE) && u.set.went_on_from(own.current)
            })
            && self.follows(Rule::CompareWithWhoWentOn);
        if waits || attaches || overtaken {
            self.reconsider(n, v);
        }
    }

    /// P_STATE inside of the connect handshake completes it for this volume.
    fn handshake_state(&mut self, n: NodeId, v: VolumeNr, w: StateWord, real: DiskState) {
        let Some(c) = self.conns.get_mut(&n).filter(|c| c.link.handshake.params_sent) else { return };
        let diskful = c.diskful;
        if let Some(r) = w.role() {
            c.peer_role_hint = r;
            c.link.handshake.params_seen = self.now;
        }
        if !self.pds.get(&(n, v)).is_some_and(|p| p.link.handshake.sizes_received) {
            return self.veto(n, v, Veto::Retry, "the peer sent its state before its sizes");
        }
        if !diskful && real > DiskState::Diskless {
            let why = "the peer is configured as diskless here, but has a disk";
            return self.veto(n, v, Veto::Disconnect, why);
        }
        if let Some(why) = self.too_small_for(n, v, real) {
            return self.veto(n, v, self.size_veto(v), &why);
        }
        let missed_end = self.detect_finished(n, v, true);
        self.update_peer_device(n, v, |p| p.link.handshake.heard = Some(w));
        let negotiated = self.sync_handshake(n, v, real, Occasion::Connect { missed_end });
        let negotiated =
            negotiated.map(|outcome| HandshakeResult { pdsk: outcome.pdsk.or(Some(real)), ..outcome });
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            match negotiated {
                Ok(negotiated) => p.link.handshake.negotiated = Some(negotiated),
                Err(veto) => p.link.handshake.veto = Some(veto),
            }
        }
        self.phase_one();
    }

    /// Whether the handshake is complete for every volume that the peer has as well.
    pub(crate) fn handshake_ready(&self, n: NodeId) -> bool {
        let complete = self.peer_devices(n).all(|(_, p)| p.link.handshake.negotiated.is_some());
        complete || self.volumes_deadline(n).is_some_and(|t| self.now >= t)
    }

    /// When volumes of which the peer says nothing count as missing there.
    fn volumes_deadline(&self, n: NodeId) -> Option<Time> {
        let handshake = &self.conns.get(&n)?.link.handshake;
        let waits = handshake.params_sent && !self.st.connected(n) && !self.speaks_84(n);
        waits.then(|| handshake.params_seen + VOLUMES_WAIT)
    }

    /// The next time when that makes a handshake complete.
    pub(crate) fn handshake_deadline(&self) -> Option<Time> {
        let open = self.conns.keys().filter(|n| !self.handshake_ready(**n));
        open.filter_map(|n| self.volumes_deadline(*n)).min()
    }

    /// A volume that was added here or there while the nodes were connected, or whose packets came after [`VOLUMES_WAIT`].
    fn late_volume(&mut self, n: NodeId, v: VolumeNr, w: StateWord, real: DiskState) {
        if !self.pds.get(&(n, v)).is_some_and(|p| p.link.handshake.sizes_received) {
            return;
        }
        // The peer ignored what was sent when the volume was added here: it did not have the volume.
        self.send_volume_params(n, v);
        let result = self.sync_handshake(n, v, real, Occasion::Again);
        self.update_peer_device(n, v, |p| p.link.handshake.veto = result.err());
        if matches!(result, Err(Veto::Disconnect)) {
            return self.keep_apart(n, v);
        }
        if let Ok(outcome) = result {
            self.force("peer-state", |s| {
                if let (Some(c), Some(r)) = (s.conns.get_mut(&n), w.role()) {
                    c.peer_role = r;
                }
                if let Some(p) = s.pds.get_mut(&(n, v)) {
                    p.disk_event(DiskEvent::Judged(real));
                    p.peer_quorum = w.quorum();
                }
                take_outcome(s, n, v, outcome);
            });
        }
    }

    /// Runs the comparison again in an established connection (`spec/state-machine.md` §9.6).
    pub(crate) fn reconsider(&mut self, n: NodeId, v: VolumeNr) {
        if self.st.repl(n, v) == ReplState::Established {
            self.compare_connected(n, v);
        }
    }

    fn compare_connected(&mut self, n: NodeId, v: VolumeNr) {
        let pdsk = self.st.pdsk(n, v);
        let attaches = [self.st.disk(v), self.st.pdsk(n, v)].contains(&DiskState::Negotiating);
        if self.told(n, v).is_none()
            || pdsk < DiskState::Negotiating
            || !self.regime(v).compares_generations() && !attaches
        {
            return;
        }
        // Two Primaries with current data are not compared: a new generation of one may be on its way to the other.
        let both_primary = self.is_primary() && self.st.peer_role(n) == Role::Primary;
        if both_primary && self.st.disk(v).min(pdsk) == DiskState::UpToDate {
            return;
        }
        let negotiating = self.st.disk(v) == DiskState::Negotiating;
        match self.sync_handshake(n, v, pdsk, Occasion::Again) {
            Ok(mut o) => {
                let source_disk = match o.repl {
                    ReplState::WFBitMapS => self.st.disk(v),
                    ReplState::WFBitMapT => pdsk,
                    _ => DiskState::UpToDate,
                };
                if source_disk == DiskState::Inconsistent && self.share_a_primary(n, v) {
                    o.repl = ReplState::Established;
                    self.update_peer_device(n, v, |p| p.link.handshake.preparation = None);
                }
                let open = |m: NodeId, p: &PeerDevice| {
                    m != n && p.link.attach == AttachTalk::Open && self.st.connected(m)
                };
                let waits = negotiating
                    && o.repl == ReplState::WFBitMapS
                    && self.pds.iter().any(|((m, pv), p)| *pv == v && open(*m, p))
                    && self.follows(Rule::AttachedSourceWaitsForAll);
                let talk = if waits { AttachTalk::Source } else { AttachTalk::Over };
                self.update_peer_device(n, v, |p| p.link.attach = talk);
                if waits {
                    return;
                }
                self.force("reconsider", |s| take_outcome(s, n, v, o));
                self.level_peer(n, v);
            }
            Err(Veto::Retry) if !negotiating => {}
            Err(_) => self.keep_apart(n, v),
        }
    }

    /// The two disks of connected nodes must not replicate. One that is being attached leaves; otherwise the connection ends.
    fn keep_apart(&mut self, n: NodeId, v: VolumeNr) {
        if self.st.disk(v) == DiskState::Negotiating {
            self.error((n, v), "attach negotiation failed; detaching the disk");
            self.force("attach", |s| s.disk_event(v, DiskEvent::Leaves));
        } else {
            self.disconnect_now(n);
        }
    }
}

impl Core {
    /// A Primary with current data resyncs both nodes.
    fn share_a_primary(&self, n: NodeId, v: VolumeNr) -> bool {
        let seen = self.told(n, v).map_or(NodeMask::EMPTY, PeerUuids::primaries);
        let current = |p: NodeId| self.st.pdsk(p, v) == DiskState::UpToDate;
        self.is_engine(n)
            && self.st.primary_peers().and(seen).iter().any(current)
            && self.follows(Rule::IncompleteIsNoSourceBesidePrimary)
    }
}

/// Makes the result of a comparison the state of a connected volume.
fn take_outcome(s: &mut State, n: NodeId, v: VolumeNr, outcome: HandshakeResult) {
    s.set_repl(n, v, outcome.repl);
    if let Some(disk) = outcome.pdsk {
        s.peer_disk_event(n, v, DiskEvent::Judged(disk));
    }
    if let Some(disk) = outcome.own_disk {
        s.disk_event(v, DiskEvent::Judged(disk));
    }
}
