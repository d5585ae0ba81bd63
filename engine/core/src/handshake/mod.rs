//! Whether two nodes may be connected, and what that means for each volume (`spec/state-machine.md` §9).
//!
//! Where no roster is in force, [`crate::inference`] compares the two copies, and may object to the connection.

use crate::config::{OnNoQuorum, OnSuspendedPrimaryOutdated, QuorumOption};
use crate::connection::{HandshakeResult, PeerDevice, Veto};
use crate::core::Core;
use crate::disk_event::DiskEvent;
use crate::inference::objections::Objection;
use crate::io::LogLevel;
use crate::rule::Rule;
use crate::tables::uuid::{is_just_created, same};
use crate::twopc::state::{Change, Operation};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::StateWord;
use palisade_wire::enums::{DiskState, Role};

/// When two nodes compare their data of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Occasion {
    /// They connect. One of them may have been the source of a resync, and have missed its end.
    Connect { missed_end: Option<NodeId> },
    /// They are connected.
    Again,
}

/// The handshake of one volume comes to a result, or the connection has to wait or to end.
pub(crate) type Outcome = Result<HandshakeResult, Veto>;

impl Core {
    /// Compares and prepares; the caller makes the result the state of the volume.
    pub(crate) fn sync_handshake(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        pdsk: DiskState,
        occasion: Occasion,
    ) -> Outcome {
        let (own, connecting) = (self.st.disk(v), occasion != Occasion::Again);
        if let Some(l) = self.ldev(v).filter(|_| connecting) {
            l.passed_on_error = false;
        }
        if connecting && self.is_outvoted(n, v) {
            self.demote_if_frozen(v);
        }
        if connecting && (own == DiskState::Negotiating || self.is_rolling_back()) {
            return Err(Veto::Retry);
        }
        if connecting && self.is_deposed(v) {
            self.demote_if_frozen(v);
            return Err(Veto::Retry);
        }
        self.regime(v).handshake(self, n, v, pdsk, occasion)
    }

    /// Whether a node with this disk has no data apart from its only peer's.
    pub(crate) fn depends_on_only_peer(&self, disk: DiskState) -> bool {
        self.conns.len() == 1 && disk <= DiskState::Inconsistent
    }

    /// One of two rival Primaries cannot serve: it has no quorum, or no data apart from its only peer's. It will be demoted, so
    /// both ends of this connection must keep trying. A rival that is a third node does not tell, but only one can have quorum.
    /// A kernel gives up in that case, and so does this node towards it.
    pub(crate) fn one_primary_will_yield(&self, n: NodeId) -> bool {
        // A roster elects only one of them, even if both have quorum now.
        if self.is_engine(n) && self.vnrs_without_roster().is_empty() {
            return true;
        }
        let votes = self.cfg.resource.quorum != QuorumOption::Off;
        let no_data = |disk| self.depends_on_only_peer(disk);
        let peer_cannot = |(_, p): (_, &PeerDevice)| {
            p.link.handshake.heard.is_some_and(|w| votes && !w.quorum() || w.disk().is_some_and(no_data))
        };
        let cannot =
            votes && self.short_of_quorum(&self.st) || self.st.devs.values().any(|d| no_data(d.disk));
        let (here, there) = (self.is_primary(), self.connects_as_primary(n));
        let is_third = self.is_engine(n) && !(here && there);
        votes && is_third || here && cannot || there && self.peer_devices(n).any(peer_cannot)
    }

    /// Another Primary has quorum, and this one has none.
    fn is_outvoted(&self, n: NodeId, v: VolumeNr) -> bool {
        let single = self.conns.get(&n).is_some_and(|c| !c.net.two_primaries);
        single
            && self.is_primary()
            && !self.st.quorum(v)
            && self.connects_as_primary(n)
            && self.says_quorate(n, v)
    }

    /// A third node was Primary when it was lost. It may have left this disk behind, and go on.
    pub(crate) fn another_primary_is_away(&self, n: NodeId, v: VolumeNr) -> bool {
        let left = |((m, mv), p): (&(NodeId, VolumeNr), &PeerDevice)| {
            *mv == v && *m != n && !self.st.connected(*m) && p.left.is_some_and(|l| l.primary)
        };
        self.pds.iter().any(left) && self.follows(Rule::OutdatedWhilePrimaryIsAway)
    }

    /// Not now: the peer tries again later.
    pub(crate) fn not_yet(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        level: LogLevel,
        why: impl Into<String>,
    ) -> Veto {
        self.log(level, (n, v), why);
        Veto::Retry
    }

    pub(crate) fn objects(&mut self, n: NodeId, v: VolumeNr, objection: Objection) -> Veto {
        let (level, why) = self.told_as(objection);
        self.not_yet(n, v, level, why)
    }

    /// The peer says in this handshake that it has quorum.
    pub(crate) fn says_quorate(&self, n: NodeId, v: VolumeNr) -> bool {
        self.pds.get(&(n, v)).and_then(|p| p.link.handshake.heard).is_some_and(StateWord::quorum)
    }

    /// The peer says in this handshake that it is Primary.
    pub(crate) fn connects_as_primary(&self, n: NodeId) -> bool {
        self.conns.get(&n).is_some_and(|c| c.peer_role_hint == Role::Primary)
    }

    /// The peer, which is connecting, judges by a disk state that has changed since.
    pub(crate) fn told_another_disk(&self, n: NodeId, v: VolumeNr) -> bool {
        let told = self.pds.get(&(n, v)).and_then(|p| p.link.handshake.told?.disk());
        !self.speaks_84(n)
            && told.is_some_and(|told| told != self.st.disk(v))
            && self.follows(Rule::BeginAgainIfToldOtherwise)
    }

    /// The peer, which is connecting, judges by what was told of this disk, and that has changed since.
    pub(crate) fn told_otherwise(&self, n: NodeId, v: VolumeNr) -> bool {
        let told = self.pds.get(&(n, v)).and_then(|p| p.link.handshake.sent);
        // A disk that is being resynced shows the generation of its source.
        let shown = self.presented(n, v).map(|(shown, ..)| shown.current);
        let another_generation = told.zip(shown).is_some_and(|((told, ..), shown)| !same(told, shown));
        let changed =
            self.told_another_disk(n, v) || another_generation && self.st.disk(v) > DiskState::Failed;
        changed && self.regime(v).infers_by(self, Rule::BeginAgainIfToldOtherwise)
    }

    /// A connected or connecting node without a disk has seen data of a generation that this disk never heard of: a
    /// Primary would go on from old data. Only a Primary with quorum knows better.
    pub(crate) fn superseded_by(&self, n: NodeId, v: VolumeNr) -> bool {
        let seen = self.pds.get(&(n, v)).and_then(|p| p.told.exposed()).filter(|u| !is_just_created(*u));
        let decides = self.is_primary() && self.st.quorum(v);
        !decides && seen.is_some_and(|u| self.uuid_set(v).is_some_and(|own| !own.knows(u)))
    }

    /// This node is Primary, lost quorum, and meets data that went on without it (`spec/state-machine.md` §15.5). What
    /// it could not complete since then is given up where the options say so; the connection has to wait for its
    /// demotion.
    pub(crate) fn give_way(&mut self, v: VolumeNr) -> Veto {
        let options = &self.cfg.resource;

        match (options.on_no_quorum, options.on_suspended_primary_outdated) {
            (OnNoQuorum::IoError, _) if self.st.disk(v) > DiskState::Outdated => {
                let text = "The cluster continued without this Primary: its disk is Outdated and will be \
                    resynced after it is demoted";
                self.warn(v, text);
                self.force("superseded", |s| s.disk_event(v, DiskEvent::LeftBehind));
            }
            (OnNoQuorum::SuspendIo, OnSuspendedPrimaryOutdated::ForceSecondary) => self.demote_if_frozen(v),
            (OnNoQuorum::SuspendIo, OnSuspendedPrimaryOutdated::Disconnect) => {
                self.error(v, "The cluster continued without this Primary; demote it, then reconnect it");
                return Veto::Disconnect;
            }
            _ => {}
        }
        Veto::Retry
    }

    /// `on-suspended-primary-outdated force-secondary`, whatever the state of the own disk.
    pub(crate) fn demote_if_frozen(&mut self, v: VolumeNr) {
        let demotes = |o: &Operation| matches!(o.change, Change::Demote { .. });
        if self.cfg.resource.on_suspended_primary_outdated == OnSuspendedPrimaryOutdated::ForceSecondary
            && (self.st.susp_quorum || self.st.susp_nod)
            && !self.operations.iter().any(demotes)
        {
            self.warn(
                v,
                "The cluster continued without this Primary; demoting it and failing its suspended I/O",
            );
            self.queue_operation(Change::Demote { force: true }, None, true);
        }
    }
}
