//! What a change of states implies: a pure function of the state before, the wanted one and the [`Facts`].

use crate::config::{OnNoData, OnNoQuorum};
use crate::disk_event::DiskEvent;
use crate::inference::own_disk::{raise_or_lower, worth_by_peers};
use crate::rule::Rule;
use crate::state::{Facts, Pause, PdStates, State, is_target, is_verify};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};

/// Adds what follows from a change (`spec/state-machine.md` §4). Each step sees the result of those before it.
pub(crate) fn sanitize(old: &State, new: &mut State, f: &Facts<'_>) {
    use DiskState as D;
    use ReplState as R;
    // 4.1
    for (_, c) in new.conns.iter_mut().filter(|(_, c)| c.cstate < ConnState::Connected) {
        c.peer_role = Role::Unknown;
    }
    // 4.4: a lost link.
    let connected = new.connected_mask();
    for ((n, v), p) in &mut new.pds {
        if !connected.has(*n) {
            p.repl = R::Off;
            p.peer_quorum = false;
            p.pause = Pause { user: p.pause.user, ..Pause::default() };
            let facts = f.pd.get(&(*n, *v));
            let unsure = old.connected(*n) && facts.is_some_and(|x| x.may_be_whole || x.unaware_of_removal);
            // A peer that is meant to have no disk has none that could fall behind.
            let client = facts.is_some_and(|x| !x.diskful);
            p.fenced_client |= client && matches!(p.pdsk, D::Inconsistent | D::Outdated);
            if unsure || client || !(D::Inconsistent..=D::DUnknown).contains(&p.pdsk) {
                p.disk_event(DiskEvent::Unreachable);
            }
        } else {
            p.fenced_client = false;
            p.pause.peer &= p.repl >= R::Established;
        }
    }

    for v in new.devs.keys().copied().collect::<Vec<_>>() {
        let mut disk = match new.disk(v) {
            // 4.2
            D::Detaching if old.disk(v) == D::Diskless => D::Diskless,
            D::Negotiating => worth_by_peers(new, f, v).unwrap_or(D::Negotiating),
            disk => disk,
        };
        // 4.4: no resync without disks; the best that the own disk and the peer's can be.
        for (n, p) in new.peers_of_mut(v) {
            if disk.min(p.pdsk) <= D::Failed {
                p.repl = p.repl.min(R::Established);
            }
            let (own_best, peer_best) = match p.repl {
                R::Off | R::Established => continue,
                _ if f.grows_holder(n, v) => continue,
                R::WFBitMapT | R::StartingSyncT | R::WFSyncUUID | R::Behind => (D::Outdated, D::UpToDate),
                R::SyncTarget | R::PausedSyncT => (D::Inconsistent, D::UpToDate),
                R::WFBitMapS | R::StartingSyncS | R::PausedSyncS | R::Ahead => (D::UpToDate, D::Consistent),
                R::SyncSource => (D::UpToDate, D::Inconsistent),
                R::VerifyS | R::VerifyT => (D::UpToDate, D::UpToDate),
            };
            disk = disk.clamp(D::Inconsistent, own_best);
            p.disk_event(DiskEvent::Judged(p.pdsk.clamp(D::Inconsistent, peer_best)));
        }
        new.disk_event(v, DiskEvent::Judged(disk));
        end_verify(old, new, f, v);
        select_sync_target(old, new, f, v);
        if !(f.judge_by_roster)(new, v) {
            raise_or_lower(old, new, f, v);
        }
    }

    freeze_for_fencing(old, new, f);

    // 4.8
    let quorum: Vec<bool> = new.devs.keys().map(|v| (f.quorum)(new, *v)).collect();
    for ((_, d), have) in new.devs.iter_mut().zip(quorum) {
        d.quorum = have;
    }
    new.susp_quorum =
        f.on_no_quorum == OnNoQuorum::SuspendIo && new.short_of_quorum(|v| f.new_volumes.contains(v));
    let loses_data = || new.devs.keys().any(|v| old.data_accessible(*v) && !new.data_accessible(*v));
    new.susp_nod = new.role == Role::Primary
        && f.on_no_data == OnNoData::SuspendIo
        && (loses_data() || new.susp_nod && !new.all_data_accessible());
    new.fail_io &= f.openers_rw.values().chain(f.openers_ro.values()).any(|n| *n > 0);
}

/// Freezes a Primary's I/O until the peer it lost is fenced (`spec/state-machine.md` §4.4), and thaws it (§14.5).
pub(crate) fn freeze_for_fencing(old: &State, new: &mut State, f: &Facts<'_>) {
    let protects = new.role == Role::Primary && something_to_protect(new, f);
    for ((n, v), p) in &mut new.pds {
        let freezes = f.pd.get(&(*n, *v)).is_some_and(|x| x.freezes);
        let lost = p.repl < ReplState::Established && p.pdsk == DiskState::DUnknown;
        let newly = lost && old.pdsk(*n, *v) != DiskState::DUnknown;
        p.awaits_fencing = protects && freezes && (newly || p.awaits_fencing) && p.needs_fencing();
    }
    new.susp_fen = new.pds.values().any(|p| p.awaits_fencing);
}

/// Whether fencing has a purpose: without usable data this node completes no writes, so no peer can fall behind it.
pub(crate) fn something_to_protect(s: &State, f: &Facts<'_>) -> bool {
    let elsewhere = |v| f.rules.follows(Rule::FrozenWhileDataElsewhere) && s.data_accessible(v);
    s.devs.iter().any(|(v, d)| d.disk >= DiskState::Consistent || f.clients.contains(v) || elsewhere(*v))
}

/// Ends a verify when either disk becomes Inconsistent (`spec/state-machine.md` §12.2), and when the two nodes have to
/// compare how far they got in a lost Primary's stream: a resync may have to follow.
pub(crate) fn end_verify(old: &State, new: &mut State, f: &Facts<'_>, v: VolumeNr) {
    let worse = |is: DiskState, was: DiskState| is == DiskState::Inconsistent && was > is;
    let own = worse(new.disk(v), old.disk(v));
    let ends = |(n, p): (NodeId, &PdStates)| {
        let reconciles = f.pd.get(&(n, v)).is_some_and(|x| x.reconciliation);
        (is_verify(p.repl) && (own || reconciles || worse(p.pdsk, old.pdsk(n, v)))).then_some(n)
    };
    for n in new.peers_of(v).filter_map(ends).collect::<Vec<_>>() {
        new.set_repl(n, v, ReplState::Established);
    }
}

/// One active target per volume (`spec/state-machine.md` §4.5).
pub(crate) fn select_sync_target(old: &State, new: &mut State, f: &Facts<'_>, v: VolumeNr) {
    use ReplState as R;
    let bits = |n: NodeId| f.pd.get(&(n, v)).map_or(0, |x| x.bits);
    let candidates: Vec<NodeId> = new
        .peers_of(v)
        .filter(|(_, p)| {
            matches!(p.repl, R::SyncTarget | R::PausedSyncT)
                && !p.pause.user
                && !p.pause.peer
                && p.pdsk >= DiskState::Outdated
        })
        .map(|(n, _)| n)
        .collect();
    let active = candidates.iter().copied().find(|n| old.repl(*n, v) == R::SyncTarget);
    let winding = f.pd.iter().any(|((n, pv), x)| {
        *pv == v && x.resync_active && !candidates.contains(n) && is_target(old.repl(*n, v))
    });
    let best = candidates.iter().copied().min_by_key(|n| bits(*n));
    let chosen = match (active, best) {
        // Switching costs a resync its momentum: only for an advantage of 256 bits.
        (Some(a), Some(b)) if bits(b) + 256 <= bits(a) => Some(b),
        (Some(a), _) => Some(a),
        (None, b) if !winding => b,
        _ => None,
    };
    let target_of_someone = new.is_sync_target(v);
    let incomplete = new.disk(v) <= DiskState::Inconsistent;
    let other_volume = new.devs.get(&v).is_some_and(|d| d.lets_other_volume_first);
    for (n, p) in new.peers_of_mut(v) {
        p.pause.other_volume = other_volume && p.repl > R::Off;
        (p.pause.other_connection, p.pause.inconsistent) = match p.repl {
            R::SyncTarget | R::PausedSyncT => (chosen.map_or(winding, |c| c != n), false),
            R::SyncSource | R::PausedSyncS => (target_of_someone, incomplete),
            _ => (false, false),
        };
        p.repl = match (p.repl, p.pause.any()) {
            (R::SyncTarget | R::PausedSyncT, true) => R::PausedSyncT,
            (R::SyncTarget | R::PausedSyncT, false) => R::SyncTarget,
            (R::SyncSource | R::PausedSyncS, true) => R::PausedSyncS,
            (R::SyncSource | R::PausedSyncS, false) => R::SyncSource,
            (other, _) => other,
        };
        if p.repl == R::SyncSource && !f.grows_holder(n, v) {
            p.disk_event(DiskEvent::Judged(DiskState::Inconsistent));
        }
    }
}
