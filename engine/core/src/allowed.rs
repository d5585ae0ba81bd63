//! Which changes of the states are allowed (`spec/state-machine.md` §3.2, §3.3).

use crate::config::Fencing;
use crate::rule::Rule;
use crate::state::{Facts, Options, PdFacts, PdStates, State, is_target, is_verify};
use crate::tables::refusal::Refusal;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use std::cmp::Ordering;

/// Rules that are never skipped (`spec/state-machine.md` §3.2).
pub(crate) fn check_hard(old: &State, new: &State) -> Result<(), Refusal> {
    use ConnState as C;
    for (n, c) in &new.conns {
        let from = old.cstate(*n);
        let to = c.cstate;
        if from == to {
            continue;
        }
        match from {
            C::StandAlone if to == C::Disconnecting => return Err(Refusal::AlreadyStandAlone),
            C::StandAlone if to != C::Unconnected => return Err(Refusal::NeedConnection),
            C::Disconnecting if to != C::StandAlone => return Err(Refusal::InTransientState),
            C::Timeout | C::BrokenPipe | C::NetworkFailure | C::ProtocolError | C::TearDown
                if to != C::Unconnected && to != C::Disconnecting =>
            {
                return Err(Refusal::InTransientState);
            }
            _ => {}
        }
    }
    for (v, d) in &new.devs {
        if old.disk(*v) == DiskState::Diskless && matches!(d.disk, DiskState::Failed | DiskState::Detaching) {
            return Err(Refusal::IsDiskless);
        }
    }
    Ok(())
}

pub(crate) fn may_verify(old: &State, wanted: &State, f: &Facts<'_>, o: Options) -> Result<(), Refusal> {
    let waits = |((n, v), p): (&(NodeId, VolumeNr), &PdStates)| {
        is_verify(p.repl)
            && !is_verify(old.repl(*n, *v))
            && (f.pd.get(&(*n, *v)).is_some_and(|x| x.reconciliation) || old.is_sync_target(*v))
    };
    let rule = f.rules.follows(Rule::NoVerifyWhileOthersDecide);
    if rule && !o.hard && wanted.pds.iter().any(waits) { Err(Refusal::InTransientState) } else { Ok(()) }
}

/// Rules for requests, with their numbers in `spec/state-machine.md` §3.3. The first one that objects gives the answer.
pub(crate) fn check_soft(old: &State, new: &State, f: &Facts<'_>, o: Options) -> Result<(), Refusal> {
    may_promote(old, new, f)?;
    may_connect(old, new, f)?;
    for v in new.devs.keys() {
        may_change_disk(old, new, f, o, *v)?;
    }
    for (n, v) in new.pds.keys() {
        let Some(x) = f.pd.get(&(*n, *v)) else { continue };
        may_leave_peer(old, new, o, *n, *v, x)?;
        may_resync(old, new, *n, *v)?;
        may_verify_with(old, new, *n, *v, x)?;
        may_attach_at_peer(old, new, *n, *v, x)?;
    }
    new.devs.keys().try_for_each(|v| may_be_outdated(old, new, f, *v))
}

fn promotes(old: &State, new: &State) -> bool {
    old.role != Role::Primary && new.role == Role::Primary
}

fn two_primaries(f: &Facts<'_>, n: NodeId) -> bool {
    f.pd.iter().any(|((m, _), x)| *m == n && x.two_primaries)
}

/// 1, 3: the own role.
fn may_promote(old: &State, new: &State, f: &Facts<'_>) -> Result<(), Refusal> {
    if !promotes(old, new) {
        return Ok(());
    }
    if new.conns.iter().any(|(n, c)| c.peer_role == Role::Primary && !two_primaries(f, *n)) {
        return Err(Refusal::TwoPrimaries);
    }
    if old.fail_io { Err(Refusal::DeviceInUse) } else { Ok(()) }
}

/// 4, 5, 7, 8: connections, and the role of a peer.
fn may_connect(old: &State, new: &State, f: &Facts<'_>) -> Result<(), Refusal> {
    use ConnState as C;
    for (n, c) in &new.conns {
        let from = old.cstate(*n);
        if c.cstate == C::Disconnecting && from == C::StandAlone {
            return Err(Refusal::AlreadyStandAlone);
        }
        if c.cstate == C::Connecting && from < C::Unconnected {
            return Err(Refusal::NoNetConfig);
        }
        let becomes_primary = c.peer_role == Role::Primary && old.peer_role(*n) != Role::Primary;
        if becomes_primary && !two_primaries(f, *n) {
            if new.role == Role::Primary {
                return Err(Refusal::TwoPrimaries);
            }
            if !new.fail_io && f.openers_ro.values().any(|x| *x > 0) {
                return Err(Refusal::PrimaryReader);
            }
        }
    }
    Ok(())
}

/// 9 to 14: the own disk, who uses the volume, and its quorum.
fn may_change_disk(old: &State, new: &State, f: &Facts<'_>, o: Options, v: VolumeNr) -> Result<(), Refusal> {
    use DiskState as D;
    let demoting = old.role == Role::Primary && new.role != Role::Primary;
    if demoting && f.openers_rw.get(&v).is_some_and(|x| *x > 0) && !o.ignore_openers {
        return Err(Refusal::DeviceInUse);
    }
    let (from, to) = (old.disk(v), new.disk(v));
    if from == D::Diskless && to > D::Attaching {
        return Err(Refusal::IsDiskless);
    }
    let resync_ends = new
        .peers_of(v)
        .any(|(n, p)| old.repl(n, v) == ReplState::SyncTarget && p.repl == ReplState::Established);
    let attaches = matches!(from, D::Attaching | D::Negotiating);
    if to == D::Outdated && from < D::Outdated && !attaches && !resync_ends {
        return Err(Refusal::LowerThanOutdated);
    }
    let no_data = |s: &State| s.role == Role::Primary && !s.data_accessible(v);
    let is_read = f.openers_ro.get(&v).is_some_and(|x| *x > 0);
    let loses_data = old.data_accessible(v) && !new.data_accessible(v);
    if no_data(new) && !no_data(old) || is_read && loses_data {
        return Err(Refusal::NoUpToDateData);
    }
    // A Primary without data may learn from a new peer that it cannot continue. It has to connect to find that out.
    let learns = no_data(old) && !old.connected_mask().contains(new.connected_mask());
    let had_quorum = old.devs.get(&v).is_none_or(|x| x.quorum) && !learns;
    if new.role == Role::Primary && !new.quorum(v) && (promotes(old, new) || had_quorum) {
        return Err(Refusal::NoQuorum);
    }
    Ok(())
}

/// 16: a Primary goes on without a peer that is not fenced.
fn may_leave_peer(
    old: &State,
    new: &State,
    o: Options,
    n: NodeId,
    v: VolumeNr,
    x: &PdFacts,
) -> Result<(), Refusal> {
    let may_write = x.left_as_primary && !o.ignore_lost_primary;
    let unfenced = |s: &State| {
        let apart = s.role == Role::Primary && s.repl(n, v) < ReplState::Established;
        apart && (s.pds.get(&(n, v)).is_none_or(PdStates::needs_fencing) || may_write)
    };
    // A peer without its disk has nothing to outdate. It is fenced like a lost peer once it has left.
    let leaves_diskless =
        old.connected(n) && old.repl(n, v) >= ReplState::Established && old.pdsk(n, v) <= DiskState::Failed;
    let refused = x.fencing >= Fencing::ResourceOnly && unfenced(new) && !unfenced(old) && !leaves_diskless;
    if refused { Err(Refusal::PrimaryNeedsFencing) } else { Ok(()) }
}

/// 17, 18, 22, 23, 26, 27: a resync begins or goes on.
fn may_resync(old: &State, new: &State, n: NodeId, v: VolumeNr) -> Result<(), Refusal> {
    use ReplState as R;
    let (from, to) = (old.repl(n, v), new.repl(n, v));
    if to > R::Established && new.disk(v) < DiskState::Inconsistent {
        return Err(Refusal::NoLocalDisk);
    }
    if to > R::Established && new.pdsk(n, v) < DiskState::Inconsistent {
        return Err(Refusal::NoRemoteDisk);
    }
    // A resync would end the negotiation with the other peers, and leave a whole disk Inconsistent.
    if from == R::Established && to > from && old.disk(v) == DiskState::Negotiating {
        return Err(Refusal::InTransientState);
    }
    let begins = matches!(to, R::StartingSyncS | R::StartingSyncT) && from != to;
    if begins && from > R::Established {
        return Err(Refusal::ResyncRunning);
    }
    let runs = matches!(to, R::SyncSource | R::SyncTarget);
    if begins && from < R::Established || runs && from < R::Off {
        return Err(Refusal::NeedConnection);
    }
    Ok(())
}

/// 20, 24, 25: a verify begins.
fn may_verify_with(old: &State, new: &State, n: NodeId, v: VolumeNr, x: &PdFacts) -> Result<(), Refusal> {
    let (from, to) = (old.repl(n, v), new.repl(n, v));
    match from.cmp(&ReplState::Established) {
        _ if !is_verify(to) || from == to => Ok(()),
        _ if !x.verify_alg => Err(Refusal::NoVerifyAlg),
        Ordering::Less => Err(Refusal::NeedConnection),
        Ordering::Greater => Err(Refusal::ResyncRunning),
        Ordering::Equal => Ok(()),
    }
}

/// 28: a peer that is meant to have no disk attaches one.
fn may_attach_at_peer(old: &State, new: &State, n: NodeId, v: VolumeNr, x: &PdFacts) -> Result<(), Refusal> {
    let to = new.pdsk(n, v);
    let attaches = to > DiskState::Attaching && to != DiskState::DUnknown;
    let refused = !x.diskful && old.pdsk(n, v) == DiskState::Diskless && attaches;
    if refused { Err(Refusal::AttachNoBitmap) } else { Ok(()) }
}

/// 19: Outdated while connected (§3.4).
fn may_be_outdated(old: &State, new: &State, f: &Facts<'_>, v: VolumeNr) -> Result<(), Refusal> {
    use DiskState as D;
    use ReplState as R;
    if new.disk(v) != D::Outdated || old.disk(v) <= D::Outdated {
        return Ok(());
    }
    let has_no_disk = |n: NodeId| new.pdsk(n, v) == D::Diskless && old.repl(n, v) < R::Established;
    // Under a roster, the resync begins only after the connection is made.
    let resyncs_later = |n: NodeId| !old.connected(n) && (f.judge_by_roster)(&mut new.clone(), v);
    let ok = if new.role == Role::Primary {
        new.peers_of(v).any(|(_, p)| p.pdsk == D::UpToDate && p.repl == R::WFBitMapT)
    } else {
        new.primary_peers().is_empty()
            || new.peers_of(v).any(|(_, p)| is_target(p.repl) || p.repl == R::Behind)
            || new.primary_peers().iter().any(|n| has_no_disk(n) || resyncs_later(n))
    };
    if ok { Ok(()) } else { Err(Refusal::ConnectedOutdates) }
}
