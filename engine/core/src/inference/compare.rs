//! Two disks are compared: gathers the facts for `tables::split_brain::negotiate`, and does what it says to bitmaps and
//! identifiers (`spec/state-machine.md` §9.5).

use super::told::PeerUuids;
use crate::connection::{Connection, HandshakeResult, Preparation, Veto};
use crate::core::Core;
use crate::core::tags::{AfterHandler, Todo};
use crate::handshake::{Occasion, Outcome};
use crate::rule::Rule;
use crate::state::Options;
use crate::tables::compare::{Compare, Side, by_bitmaps};
use crate::tables::quorum::QuorumOption;
use crate::tables::split_brain::{self, Action, LostPrimary, Negotiation, Phase, Policies, negotiate};
use crate::tables::strategy::Strategy;
use crate::tables::uuid::{UuidSet, same};
use crate::types::{NodeId, VolumeNr};
use palisade_metadata::DeviceFlags;
use palisade_wire::enums::{DiskState, ReplState, Role};
use palisade_wire::{StateWord, UuidFlags};

/// What the two sides show each other.
struct Shown {
    mine: UuidSet,
    flags: UuidFlags,
    bits: u64,
    theirs: PeerUuids,
}

impl Core {
    pub(crate) fn compare_and_go(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        pdsk: DiskState,
        occasion: Occasion,
        demoted: Option<bool>,
    ) -> Outcome {
        let Some((mine, flags, bits)) = self.presented(n, v) else {
            return Ok(HandshakeResult::established());
        };
        let Some(theirs) = self.told(n, v).cloned() else { return Err(Veto::Retry) };
        let shown = Shown { mine, flags, bits, theirs };
        let Some(negotiation) = self.negotiation(n, v, pdsk, occasion, &shown) else {
            return Err(Veto::Retry);
        };
        let negotiation = Negotiation { demoted, ..negotiation };
        let out = negotiate(&negotiation, &self.rules);
        self.note_negotiated(n, v, &shown, &out);
        match out.action {
            Action::Retry => Err(Veto::Retry),
            Action::Disconnect | Action::NoResult => Err(Veto::Disconnect),
            Action::BeginGeneration => {
                self.todo(Todo::NewGeneration(v));
                Err(Veto::Retry)
            }
            Action::Superseded => Err(self.give_way(v)),
            Action::Demote(tag) => {
                // The transaction of a connect holds the cluster's states: no role changes meanwhile, here or in the
                // kernel. The handler is called, and the administrator demotes the node that lost.
                let demotes = occasion == Occasion::Again;
                let ok =
                    demotes && self.change(tag, Options::default(), |s| s.role = Role::Secondary).is_ok();
                self.compare_and_go(n, v, pdsk, occasion, Some(ok))
            }
            Action::Go(_) if negotiation.policies.tentative => Err(Veto::Disconnect),
            Action::Go(repl) => self.go(n, v, repl, &negotiation, &shown, &out),
        }
    }

    /// Logs the result, calls the handlers that it names, and mends identifiers.
    fn note_negotiated(&mut self, n: NodeId, v: VolumeNr, shown: &Shown, out: &split_brain::Outcome) {
        let Shown { mine, flags, bits, theirs: u } = shown;
        self.update_peer_device(n, v, |p| p.awaits_survivor = out.awaited);
        if out.verdict.strategy == Strategy::UnrelatedData && !self.st.connected(n) {
            self.update_connection(n, |c| c.unrelated = true);
        }
        if out.verdict.strategy.is_source() {
            self.fills_a_replacement(v, u);
        }
        self.info((n, v), format!(
            "drbd_sync_handshake: self {:016X}:{:016X} bits:{bits} flags:{:X} peer {:016X}:{:016X} bits:{} flags:{:X}",
            mine.current, mine.bitmap[n.idx()], flags.bits(), u.set.current, u.set.bitmap[self.me.idx()], u.dirty_bits, u.flags.bits()
        ));
        for line in &out.log {
            self.info((n, v), line.clone());
        }
        if let Some(repair) = out.verdict.repair {
            self.repair_identifiers(n, v, repair);
        }
        for h in &out.handlers {
            self.call_handler(h, Some(v), Some(n), AfterHandler::Nothing);
        }
    }

    /// The two may be connected, or resynced, as the comparison says: unless something is against it that only this node
    /// knows.
    fn go(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        repl: ReplState,
        negotiation: &Negotiation<'_>,
        shown: &Shown,
        out: &split_brain::Outcome,
    ) -> Outcome {
        let (own, pdsk, theirs) = (negotiation.compare.me.disk, negotiation.compare.peer.disk, &shown.theirs);
        let target = repl == ReplState::WFBitMapT;
        if target && self.has_served_newer(n, v) && self.follows(Rule::AttachedDiskTakesNoOlderData) {
            let text = "This Primary has served newer data than the peer has; treating the peer as Outdated";
            self.warn((n, v), text);
            let pdsk = Some(pdsk.min(DiskState::Outdated));
            return Ok(HandshakeResult { repl: ReplState::Established, pdsk, own_disk: None });
        }
        let serves_older = repl == ReplState::WFBitMapS
            && own < DiskState::UpToDate
            && !negotiation.alike
            && self.st.peer_role(n) == Role::Primary;
        if serves_older && self.follows(Rule::KernelPrimaryGetsNoOlderData) {
            self.warn(
                (n, v),
                "Not resyncing the Primary's new disk: the local disk lacks data that the Primary is using",
            );
            return Ok(HandshakeResult { repl: ReplState::Established, pdsk: Some(pdsk), own_disk: None });
        }
        let connecting = negotiation.phase == Phase::Connect;
        if target && let Some(objection) = self.objection_to_source(n, v, theirs, pdsk, connecting) {
            return Err(self.objects(n, v, objection));
        }
        if out.clear_slot
            && let Some(mut set) = self.uuid_set(v)
        {
            // Only the identifier: bits still say what one of the two lacks.
            set.clear_slot(self.me.get(), n.get());
            self.store_uuids(v, &set);
        }
        // A kernel that counts on a copied bitmap clears its own.
        let alike = self.conns.get(&n).is_some_and(|c| c.alike);
        let both_tell =
            (alike || out.verdict.copy_from.is_none()) && self.follows(Rule::BitmapsOfPastGenerations);
        let least = by_bitmaps(&negotiation.compare, &out.verdict).filter(|_| both_tell);
        if let Some(less) = least {
            self.info((n, v), format!("strategy = {less}: the two bitmaps cover all changes"));
        }
        // The handshake may still fail, and leaves the bitmap alone then.
        let preparation = Preparation::Compared {
            strategy: least.unwrap_or(out.verdict.strategy),
            copy_from: out.verdict.copy_from,
            theirs: theirs.set.current,
        };
        self.update_peer_device(n, v, |p| p.link.handshake.preparation = Some(preparation));
        // Generations that differ, left alone because one side is unstable: no attach makes such data current.
        let apart = repl == ReplState::Established && !same(shown.mine.current, theirs.set.current);
        let own_disk = (apart && negotiation.attaching).then_some(own.min(DiskState::Outdated));
        Ok(HandshakeResult { repl, pdsk: Some(pdsk), own_disk })
    }

    fn negotiation<'a>(
        &self,
        n: NodeId,
        v: VolumeNr,
        pdsk: DiskState,
        occasion: Occasion,
        shown: &'a Shown,
    ) -> Option<Negotiation<'a>> {
        let c = self.conns.get(&n)?;
        let connecting = occasion != Occasion::Again;
        let attaching = self.st.disk(v) == DiskState::Negotiating;
        let served = |last: u64, current: u64| last != 0 && same(last, current);
        let (me, peer) = self.sides(n, v, pdsk, occasion, shown);
        let beside_its_primary =
            c.alike && !connecting && self.beside_its_primary(n, &me, &peer, &shown.theirs);
        Some(Negotiation {
            compare: Compare {
                me,
                peer,
                apv: c.apv,
                features: c.features,
                protocol: c.net.protocol,
                resolve_conflicts: c.resolve_conflicts,
                changed_since_sent: connecting && self.told_anything_else(n, v, shown),
            },
            policies: Policies {
                after_sb_0pri: c.net.after_sb_0pri,
                after_sb_1pri: c.net.after_sb_1pri,
                after_sb_2pri: c.net.after_sb_2pri,
                always_asbp: c.net.always_asbp,
                rr_conflict: c.net.rr_conflict,
                quorum_enabled: self.cfg.resource.quorum != QuorumOption::Off,
                tentative: c.tentative,
            },
            phase: match occasion {
                Occasion::Connect { .. } => Phase::Connect,
                Occasion::Again if attaching || pdsk == DiskState::Negotiating => Phase::Attach,
                Occasion::Again => Phase::Again,
            },
            attaching,
            alike: c.alike,
            beside_its_primary,
            works_on_peers: self.works_on_peers(v, &shown.theirs),
            served_with_quorum: self.devs.get(&v).is_some_and(|d| served(d.served_in, d.current_uuid()))
                && self.follows(Rule::TwoQuorateSidesAreSplit),
            roster_dissolved: self.roster_is_dissolved(v),
            lost_primary: if connecting { self.lost_by_both(c) } else { None },
            demoted: None,
        })
    }

    fn sides<'a>(
        &self,
        n: NodeId,
        v: VolumeNr,
        pdsk: DiskState,
        occasion: Occasion,
        shown: &'a Shown,
    ) -> (Side<'a>, Side<'a>) {
        let missed_end = match occasion {
            Occasion::Connect { missed_end } => missed_end,
            Occasion::Again => None,
        };
        let connecting = occasion != Occasion::Again;
        let whole = self.attached(v).is_some_and(|l| l.sb.flags.contains(DeviceFlags::CONSISTENT));
        let own = match self.st.disk(v) {
            _ if self.yields_to_84(n, v) => DiskState::Inconsistent,
            // The peer knows no more than that of a disk that is being attached, and has to come to the mirrored result.
            DiskState::Negotiating if whole => DiskState::Consistent,
            DiskState::Negotiating => DiskState::Inconsistent,
            disk => disk,
        };
        let handshake = self.pds.get(&(n, v)).map(|p| &p.link.handshake).filter(|_| connecting);
        let (quorate, peer_quorate) = match handshake.filter(|_| self.follows(Rule::QuorumAsTold)) {
            Some(h) => (h.told.is_some_and(StateWord::quorum), h.heard.is_some_and(StateWord::quorum)),
            None => (self.st.quorum(v), self.st.pds.get(&(n, v)).is_some_and(|p| p.peer_quorum)),
        };
        let hint = self.conns.get(&n).map_or(Role::Unknown, |c| c.peer_role_hint);
        let me = Side {
            node_id: self.me.get(),
            role: self.st.role,
            disk: own,
            uuids: &shown.mine,
            bits: shown.bits,
            flags: shown.flags,
            missed_end: missed_end == Some(self.me),
            quorate,
        };
        let peer = Side {
            node_id: n.get(),
            role: if connecting { hint } else { self.st.peer_role(n) },
            disk: pdsk,
            uuids: &shown.theirs.set,
            bits: shown.theirs.dirty_bits,
            flags: shown.theirs.flags,
            missed_end: missed_end == Some(n),
            quorate: peer_quorate,
        };
        (me, peer)
    }

    /// See [`Negotiation::beside_its_primary`]. Both sides come to the same answer.
    fn beside_its_primary(&self, n: NodeId, me: &Side<'_>, peer: &Side<'_>, theirs: &PeerUuids) -> bool {
        let (primary, secondary, only_that_one) = match self.is_primary() {
            true => (me, peer, theirs.primaries() == self.me.mask()),
            false => (peer, me, self.st.primary_peers() == n.mask()),
        };
        only_that_one
            && primary.disk == DiskState::UpToDate
            && secondary.disk < DiskState::UpToDate
            && !secondary.flags.contains(UuidFlags::SYNC_TARGET)
    }

    /// The peer judges by identifiers, bits or a disk state that have changed since.
    fn told_anything_else(&self, n: NodeId, v: VolumeNr, shown: &Shown) -> bool {
        let sent = self.pds.get(&(n, v)).and_then(|p| p.link.handshake.sent);
        let differs = |(current, slot, bits): (u64, u64, u64)| {
            !same(current, shown.mine.current)
                || !same(slot, shown.mine.bitmap[n.idx()])
                || bits != shown.bits
        };
        sent.is_some_and(differs) || self.told_another_disk(n, v)
    }

    /// The Primary that both have lost. Only what both have named makes both sides decide alike.
    fn lost_by_both(&self, c: &Connection) -> Option<LostPrimary> {
        let (lost, peer_position) = c.link.handshake.position_received?;
        let my_position = match c.link.handshake.position_named {
            Some((other, my_position)) => (other == lost).then_some(my_position)?,
            // For a kernel it is enough to be told a position.
            None if self.plays_kernel => self.conns.get(&lost).map_or(0, |c| c.received.dagtag),
            None => return None,
        };
        Some(LostPrimary { my_position, peer_position })
    }

    /// This Primary has worked on the data of a peer's disk, which is back: its users have seen nothing else.
    fn works_on_peers(&self, v: VolumeNr, u: &PeerUuids) -> bool {
        self.is_primary()
            && self.devs.get(&v).is_some_and(|d| !d.works_on_own_disk() && same(d.exposed(), u.set.current))
            && self.follows(Rule::ResyncedFromWhatItWorkedOn)
    }
}
