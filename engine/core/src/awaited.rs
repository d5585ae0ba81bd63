//! What is not in order between this node and a peer, and until when a packet of that peer may still put it right.
//!
//! The core looks after every input. Two nodes can disagree about a resync after packets crossed in an unlucky way, and
//! the reference leaves such states to the administrator. When the time of a pair is over, this node compares anew or
//! connects anew, by means every peer understands.

use crate::connection::pending::{Awaited, Passing};
use crate::connection::{AttachTalk, PeerDevice, Veto};
use crate::core::Core;
use crate::core::tags::AfterHandler;
use crate::inference::equal::EqualBits;
use crate::inference::told::PeerUuids;
use crate::resync::state::Grown;
use crate::rule::Rule;
use crate::state::PdStates;
use crate::twopc::state::Change;
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_wire::UuidFlags;
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use std::time::Duration;

/// Each attempt that changes nothing doubles the time until the next one, up to this.
const LONGEST: Duration = Duration::from_mins(1);

impl Core {
    /// Notes what has changed between this node and each peer.
    pub(crate) fn look(&mut self) {
        // An UpToDate disk lacks nothing.
        if self.devs.iter().any(|(v, d)| d.newer.is_some() || self.st.disk(*v) < DiskState::UpToDate) {
            self.note_newer();
        }
        self.forget_what_verify_found();
        self.store_what_verify_found();
        let changed: Vec<_> = self
            .pds
            .iter()
            .map(|((n, v), p)| ((*n, *v), p.link.awaited.map(|a| a.what), self.passing(*n, *v, p)))
            .filter(|(_, was, is)| was != is)
            .collect();
        for ((n, v), _, is) in changed {
            let awaited = is.map(|what| {
                let patience = what.patience();
                Awaited { what, patience, until: self.now + patience }
            });
            self.update_peer_device(n, v, |p| p.link.awaited = awaited);
        }
    }

    pub(crate) fn awaited_deadline(&self) -> Option<Time> {
        let helps = self.follows(Rule::HelpStatesOn);
        self.pds.values().filter(|_| helps).filter_map(|p| p.link.awaited.map(|a| a.until)).min()
    }

    pub(crate) fn awaited_timer(&mut self) {
        if !self.follows(Rule::HelpStatesOn) {
            return;
        }
        let due = |p: &PeerDevice| p.link.awaited.filter(|a| a.until <= self.now);
        let due: Vec<_> = self.pds.iter().filter_map(|(k, p)| Some((*k, due(p)?))).collect();
        for ((n, v), awaited @ Awaited { what, patience, .. }) in due {
            let patience = (patience * 2).min(LONGEST.max(patience));
            let next = Awaited { what, patience, until: self.now + patience };
            self.update_peer_device(n, v, |p| p.link.awaited = Some(next));
            self.move_on(n, v, what, awaited.is_overdue());
        }
    }

    /// The handler of the administrator takes its time (`spec/state-machine.md` §14.2).
    fn awaits_handler(&self, n: NodeId, v: VolumeNr) -> bool {
        self.handlers.values().any(|then| match then {
            AfterHandler::BeforeResync { peer, vnr, .. } | AfterHandler::BeforeGrown { peer, vnr, .. } => {
                (*peer, *vnr) == (n, v)
            }
            _ => false,
        })
    }

    fn peer_has_not_begun(&self, n: NodeId, v: VolumeNr) -> bool {
        let Some(p) = self.pds.get(&(n, v)) else { return false };
        match self.st.repl(n, v) {
            ReplState::SyncSource => {
                matches!(
                    p.link.peer_repl,
                    ReplState::StartingSyncT | ReplState::WFBitMapT | ReplState::Behind
                ) || matches!(p.link.grown, Some(Grown::Waits { .. } | Grown::Begun))
            }
            ReplState::SyncTarget => {
                matches!(p.link.peer_repl, ReplState::StartingSyncS | ReplState::WFBitMapS)
            }
            _ => false,
        }
    }

    fn passing(&self, n: NodeId, v: VolumeNr, p: &PeerDevice) -> Option<Passing> {
        use DiskState as D;
        use ReplState as R;
        let s = self.st.pds.get(&(n, v))?;
        if !self.st.connected(n) {
            return None;
        }
        let disk = self.st.disk(v);
        // A resync between two disks that are both Inconsistent rests until one of them has data from elsewhere.
        let rests = |p: &PdStates| {
            matches!(p.repl, R::PausedSyncS | R::PausedSyncT) && disk.max(p.pdsk) == D::Inconsistent
        };
        let resyncing = || self.st.peers_of(v).any(|(_, p)| p.repl > R::Established && !rests(p));
        let sources = [R::SyncSource, R::PausedSyncS, R::WFBitMapS, R::StartingSyncS];
        let two_sources = s.repl == R::SyncSource && sources.contains(&p.link.peer_repl);
        match s.repl {
            R::Off if p.link.handshake.veto == Some(Veto::Retry) => Some(Passing::Postponed),
            R::WFBitMapS | R::WFBitMapT | R::Established if self.awaits_handler(n, v) => None,
            R::WFBitMapS | R::WFBitMapT => Some(Passing::Exchange(p.link.bitmap.packets)),
            // Two sources that have gone different ways disagree about whose data counts: that is not for a new connection
            // to decide.
            _ if two_sources && !self.equal_generation(n, v) && !self.one_went_on(n, v) => None,
            R::SyncSource | R::SyncTarget if self.peer_has_not_begun(n, v) => Some(Passing::Begins),
            R::SyncSource | R::SyncTarget => {
                let l = self.attached(v)?;
                Some(Passing::Resync(l.bitmap.weight(l.slot(n)?), p.resync_done_sectors))
            }
            R::Established if disk == D::Negotiating && p.link.attach == AttachTalk::Open => {
                Some(Passing::Negotiating)
            }
            R::Established if matches!(p.link.peer_repl, R::WFBitMapS | R::WFBitMapT) => Some(Passing::Asked),
            // The verdict of a resize did not come here, and the Primary sends what was added.
            R::Established if p.link.peer_repl == R::SyncSource => Some(Passing::Asked),
            R::Established if self.regime(v).orders_resyncs() => None,
            R::Established
                if (D::Inconsistent..D::UpToDate).contains(&disk)
                    && s.pdsk == D::UpToDate
                    && !resyncing()
                    && !self.is_behind_unseen(n, v)
                    && !self.attached(v)?.passed_on_error =>
            {
                Some(Passing::Behind(disk))
            }
            R::Established
                if disk == D::UpToDate && matches!(s.pdsk, D::UpToDate | D::Consistent | D::Outdated) =>
            {
                let differ =
                    s.pdsk != D::UpToDate || self.unexplained_bits(n, v) || !self.equal_generation(n, v);
                // A target may be paused for ever, and this disk lack something meanwhile.
                let runs = |p: &PdStates| p.repl > R::Established && p.repl != R::PausedSyncS;
                let resyncs = self.st.peers_of(v).any(|(_, p)| runs(p));
                let writes = || self.writes.of(v).next().is_some();
                // Another node fills the peer, or has pulled ahead of it and fills it later.
                let filled = self.told(n, v).is_some_and(|u| u.flags.contains(UuidFlags::SYNC_TARGET));
                if !differ || filled || resyncs || writes() || self.misses_a_primary(n, v) {
                    return None;
                }
                let l = self.attached(v)?;
                Some(Passing::Bits(l.bitmap.weight(l.slot(n)?), self.their_bits(n, v)))
            }
            _ => None,
        }
    }

    /// What the peer can give is behind a Primary that this node does not reach. A kernel tells the end of that
    /// only in a handshake.
    fn is_behind_unseen(&self, n: NodeId, v: VolumeNr) -> bool {
        let told = self.told(n, v);
        let unseen = told.is_none_or(|u| u.primaries().iter().any(|m| !self.st.connected(m)));
        unseen && self.source_unstable(n, v)
    }

    /// One of the two disks has gone on from the other one.
    fn one_went_on(&self, n: NodeId, v: VolumeNr) -> bool {
        let (Some(own), Some(theirs)) = (self.uuid_set(v), self.told(n, v)) else { return false };
        own.knows(theirs.set.current) || theirs.set.knows(own.current)
    }

    /// This node gets the writes of a Primary that the peer cannot reach. Its disk stays behind as long as that lasts.
    fn misses_a_primary(&self, n: NodeId, v: VolumeNr) -> bool {
        let seen = self.told(n, v).map_or(NodeMask::EMPTY, PeerUuids::primaries);
        !self.st.primary_peers().and(seen.with(n).not()).is_empty()
            && self.follows(Rule::LeaveAloneWhoMissesPrimary)
    }

    fn theirs_to_send(&self, n: NodeId, v: VolumeNr) -> bool {
        self.bits_between_equals(n, v) == EqualBits::TheirsToSend && !self.speaks_84(n)
    }

    /// The peer has data that this disk lacks, or keeps bits for it, and leaves them alone. So does a kernel.
    pub(crate) fn ask_for_data(&mut self, n: NodeId, v: VolumeNr) {
        if self.theirs_to_send(n, v) && self.follows(Rule::AskForWhatPeerLeavesAlone) {
            let change = Change::Resync { peer: n, vnr: v, to: ReplState::WFBitMapT };
            self.queue_operation(change, None, false);
        }
    }

    /// The peer is UpToDate, and the own disk is not.
    pub(crate) fn compare_again(&mut self, n: NodeId, v: VolumeNr) {
        self.info(
            (n, v),
            format!("local disk is {} but the peer is UpToDate; comparing UUIDs again", self.st.disk(v)),
        );
        self.stable_peer = Some((n, v));
        self.recalc("compare-again");
        self.stable_peer = None;
        if self.st.disk(v) < DiskState::UpToDate {
            self.send_uuids(n, v, UuidFlags::RESYNC, 0);
            self.reconsider(n, v);
            self.ask_for_data(n, v);
        }
    }

    /// What the two nodes could not settle is left to a new handshake.
    pub(crate) fn connect_anew(&mut self, n: NodeId, why: &str) {
        self.drop_link(n, ConnState::NetworkFailure, &format!("{why}; reconnecting"));
    }

    fn move_on(&mut self, n: NodeId, v: VolumeNr, p: Passing, again: bool) {
        match p {
            Passing::Exchange(_) | Passing::Asked => {
                self.connect_anew(n, "resync stalled while starting");
            }
            Passing::Begins | Passing::Resync(..) => {
                self.connect_anew(n, "resync stalled");
            }
            Passing::Negotiating => self.connect_anew(n, "attach negotiation stalled"),
            // A kernel may report only in a handshake that it no longer depends on a Primary.
            Passing::Behind(_) if !self.is_engine(n) && self.source_unstable(n, v) => {
                self.connect_anew(n, "the peer still reports a Secondary node as Primary");
            }
            Passing::Postponed => self.connect_anew(n, "replication of a volume has not started"),
            Passing::Behind(_) => self.compare_again(n, v),
            Passing::Bits(mine, theirs) => {
                let text =
                    format!("{mine} bits set locally and {theirs} on the peer, but no resync is running");
                self.info((n, v), text);
                match self.equal_generation(n, v) {
                    // A kernel reports some of its bits only in a handshake.
                    true if again && mine + theirs == 0 && !self.is_engine(n) => {
                        self.connect_anew(n, "the peer is still Outdated although no blocks are out of sync");
                    }
                    true => {
                        // Nobody has sent anything to a peer that restarted: it lacks nothing.
                        self.update_peer_device(n, v, |p| p.left = None);
                        self.recheck_stalled(n, v);
                        // Only one side may have them, and not be the one that starts the resync. A kernel that lacks
                        // nothing stays Outdated until a peer tells of a change.
                        let news =
                            if mine + theirs == 0 { UuidFlags::GOT_STABLE } else { UuidFlags::empty() };
                        self.send_uuids(n, v, news, 0);
                        self.settle_bits(n, v);
                        self.ask_for_data(n, v);
                    }
                    false if again => {
                        self.connect_anew(
                            n,
                            "the peer has older data but did not repeat the UUID comparison",
                        );
                    }
                    // They met while one of them depended on a Primary, and were left alone. A stable peer answers with
                    // its identifiers: both compare what is true now.
                    false => self.send_uuids(n, v, UuidFlags::GOT_STABLE, 0),
                }
            }
        }
    }
}
