//! The decision tables of `spec/fence-peer.md` §3.3 and §3.4, as pure functions.

use palisade_pacemaker::cib::NodeState;

use crate::outcome::Outcome;

/// What is known of one peer that is to be fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// Known to be down.
    Fenced,
    /// Its controller answers: a constraint reaches it.
    Reachable,
    /// Kept from being promoted by a constraint that is there already.
    Banned,
    /// Not in the cluster, which is not going to shoot it.
    Unreachable,
    /// Not known when the time was over.
    Unknown,
    /// Not known, because the cluster has no controller.
    DcUnreachable,
}

impl PeerState {
    const fn counts_as_reachable(self) -> bool {
        matches!(self, Self::Reachable | Self::Banned)
    }

    const fn counts_as_fenced(self) -> bool {
        matches!(self, Self::Fenced | Self::Banned)
    }

    /// For the log.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fenced => "down",
            Self::Reachable => "reachable",
            Self::Banned => "already banned",
            Self::Unreachable => "unreachable",
            Self::Unknown => "unknown",
            Self::DcUnreachable => "unknown (the cluster has no DC)",
        }
    }
}

/// What matters besides the peer's own state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fencing {
    /// `fencing-enabled`, in releases before 3.0.2 `stonith-enabled`.
    pub stonith_enabled: bool,
    /// `startup-fencing`.
    pub startup_fencing: bool,
    /// A node without any state counts as reachable.
    pub cts_mode: bool,
}

/// What to do about a peer now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerCheck {
    /// It is known.
    Is(PeerState),
    /// Ask its controller; if it answers it is reachable, else wait.
    Ask,
    /// Look again later.
    Wait,
}

/// Whether the cluster is going to shoot this peer.
#[must_use]
pub fn will_fence(state: Option<&NodeState>, fencing: Fencing) -> bool {
    let Some(state) = state else { return fencing.stonith_enabled && fencing.startup_fencing };
    if !fencing.stonith_enabled {
        return false;
    }
    let member = state.in_ccm == Some(true);
    let online = state.controller_online == Some(true);
    let expected_down = state.expected.as_deref().is_none_or(|expected| expected == "down");
    let clean_down = expected_down && state.in_ccm == Some(false) && !online;
    let remote_member = state.remote && member;
    state.in_ccm.is_none()
        || state.join.as_deref() == Some("banned")
        || ((!member || !online) && !clean_down && !remote_member)
}

/// Table §3.4 for a peer of which this is known. A peer that is `banned` from joining is not reachable,
/// whatever its controller says. For a remote node the controller that holds its connection is asked.
#[must_use]
pub fn look(state: Option<&NodeState>, fencing: Fencing) -> PeerCheck {
    let Some(known) = state else {
        return match (fencing.cts_mode, will_fence(None, fencing)) {
            (true, _) => PeerCheck::Is(PeerState::Reachable),
            (false, true) => PeerCheck::Wait,
            (false, false) => PeerCheck::Is(PeerState::Unreachable),
        };
    };
    let dead = !fencing.stonith_enabled && known.ha_dead;
    let online = known.controller_online == Some(true) && !dead;
    if known.remote {
        return match known.in_ccm {
            Some(false) if known.fenced => PeerCheck::Is(PeerState::Fenced),
            Some(false) => PeerCheck::Is(PeerState::Unreachable),
            Some(true) => PeerCheck::Ask,
            None => PeerCheck::Wait,
        };
    }
    if online {
        return if known.join.as_deref() == Some("banned") { PeerCheck::Wait } else { PeerCheck::Ask };
    }
    if will_fence(state, fencing) {
        PeerCheck::Wait
    } else if known.expected.as_deref() == Some("down") && known.in_ccm == Some(false) {
        PeerCheck::Is(PeerState::Fenced)
    } else {
        PeerCheck::Is(PeerState::Unreachable)
    }
}

/// What a peer counts as whose state is still not known when the time is over.
#[must_use]
pub fn when_time_is_over(state: Option<&NodeState>) -> PeerState {
    match state {
        Some(state) if state.controller_online != Some(true) && !state.remote => PeerState::Unreachable,
        _ => PeerState::Unknown,
    }
}

/// How good data are, the worst of all volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LocalData {
    /// Worse than Consistent.
    Worse,
    /// Consistent or better.
    Consistent,
    /// UpToDate.
    UpToDate,
}

/// What table §3.3 depends on.
#[derive(Debug, Clone)]
pub struct Facts<'a> {
    /// If the resource is configured: how good the data are that this node reaches, on its own disks or through a
    /// connected peer, and whether all disks of all peers are UpToDate.
    pub data: Option<(LocalData, bool)>,
    /// The peers to fence.
    pub peers: &'a [PeerState],
    /// The administrator takes unreachable peers for outdated.
    pub unreachable_is_outdated: bool,
    /// `--require-confirmed-peer`: undecided unless every peer is known to be dead or reachable.
    pub require_confirmed: bool,
}

/// A row of table §3.3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decision {
    /// Its number.
    pub row: u8,
    /// Whether the constraint is placed. If that fails, the outcome is undecided.
    pub place: bool,
    /// The outcome.
    pub outcome: Outcome,
    /// Why, for the log.
    pub why: &'static str,
    /// Whether this deserves a warning.
    pub warn: bool,
}

/// Why `--require-confirmed-peer` fails.
pub const UNCONFIRMED: &str = "a peer is neither confirmed down nor reachable (--require-confirmed-peer)";

/// Whether each of these peers is known to be down or reachable.
#[must_use]
pub fn are_confirmed(peers: &[PeerState]) -> bool {
    !peers.is_empty() && peers.iter().all(|peer| peer.counts_as_reachable() || peer.counts_as_fenced())
}

/// Table §3.3.
#[must_use]
pub fn decide(facts: &Facts<'_>) -> Decision {
    let decision = |row, place, outcome, warn, why| Decision { row, place, outcome, why, warn };
    let Some((local, all_peers_up_to_date)) = facts.data else {
        return decision(2, false, Outcome::Undecided, true, "the resource is not configured");
    };
    if all_peers_up_to_date {
        return decision(1, false, Outcome::Undecided, true, "All peer disks are UpToDate!");
    }
    let any = !facts.peers.is_empty();
    let reachable = any && facts.peers.iter().all(|peer| peer.counts_as_reachable());
    let fenced = any && facts.peers.iter().all(|peer| peer.counts_as_fenced());
    if reachable && local >= LocalData::Consistent {
        return decision(3, true, Outcome::PeerFenced, false, "every peer is reachable or banned");
    }
    if fenced && local == LocalData::UpToDate {
        return decision(4, true, Outcome::PeerShot, false, "every peer is down");
    }
    if local == LocalData::UpToDate {
        return match (facts.require_confirmed, are_confirmed(facts.peers)) {
            (true, false) => decision(5, true, Outcome::Undecided, true, UNCONFIRMED),
            (_, true) => {
                decision(5, true, Outcome::PeerUnreachable, false, "some peers are down, others reachable")
            }
            (false, false) => decision(
                5,
                true,
                Outcome::PeerUnreachable,
                true,
                "some peer is still UNCLEAN, but the local data is UpToDate",
            ),
        };
    }
    if facts.unreachable_is_outdated && !reachable && local == LocalData::Consistent {
        return decision(
            6,
            true,
            Outcome::PeerUnreachable,
            true,
            "assuming unreachable peers are Outdated (--unreachable-peer-is-outdated); any newer data on them will \
             be lost",
        );
    }
    // The engine takes 5 for a fence if any one volume is UpToDate.
    let refusal = if facts.require_confirmed { Outcome::Undecided } else { Outcome::PeerUnreachable };
    decision(
        7,
        false,
        refusal,
        true,
        "the local data is not known to be UpToDate and not all peers are reachable; promotion will be refused",
    )
}
