//! Whether the own disk is current, judged from the states of all peers (`spec/state-machine.md` §4.3, §4.6).
//!
//! Everything here is a pure function of two states and the facts beside them, as in `state.rs`.

use crate::disk_event::DiskEvent;
use crate::rule::Rule;
use crate::state::{Facts, PdFacts, PdStates, State};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};

/// Disk state by the metadata flags (`spec/state-machine.md` §4.3).
pub(crate) fn worth_by_metadata(s: &State, f: &Facts<'_>, v: VolumeNr) -> DiskState {
    match f.md_consistent.get(&v).copied().unwrap_or_default() {
        (false, _) => DiskState::Inconsistent,
        (true, false) => DiskState::Outdated,
        (true, true) if may_be_up_to_date(s, f, v) => DiskState::UpToDate,
        (true, true) => DiskState::Consistent,
    }
}

/// What an attached disk is worth beside the peers' (`spec/state-machine.md` §4.3). `None`: a connected peer with a disk has
/// not delivered its result.
pub(crate) fn worth_by_peers(s: &State, f: &Facts<'_>, v: VolumeNr) -> Option<DiskState> {
    use DiskState as D;
    use ReplState as R;
    let is_open = |(n, p): (NodeId, &PdStates)| {
        s.connected(n) && p.pdsk >= D::Negotiating && f.pd.get(&(n, v)).is_some_and(|x| x.negotiating)
    };
    if s.peers_of(v).any(is_open) {
        return None;
    }
    let is_current = |p: &PdStates| p.repl == R::Established && p.pdsk == D::UpToDate;
    let differs = |n| {
        f.pd.get(&(n, v)).is_some_and(|x| x.bits + x.peer_bits > 0)
            && f.rules.follows(Rule::CutOffIsNotUpToDate)
    };
    Some(match worth_by_metadata(s, f, v) {
        D::Inconsistent => D::Inconsistent,
        _ if s.peers_of(v).any(|(_, p)| p.repl == R::WFBitMapT) => D::Inconsistent,
        // The peer's data has been in service meanwhile, and this disk may have lost its cache.
        _ if s.peers_of(v).any(|(n, p)| is_current(p) && differs(n)) => D::Outdated,
        _ if s.peers_of(v).any(|(_, p)| is_current(p)) => D::UpToDate,
        worth => worth,
    })
}

/// The peer is a Primary whose data is not this disk's.
fn works_on_another_generation(s: &State, n: NodeId, p: &PdStates, x: &PdFacts) -> bool {
    s.connected(n)
        && s.peer_role(n) == Role::Primary
        && matches!(p.pdsk, DiskState::Diskless | DiskState::UpToDate)
        && x.uuids_received
        && !x.same_current
}

/// A connected Primary works on data that this disk does not have.
pub(crate) fn a_primary_works_on_other_data(s: &State, f: &Facts<'_>, v: VolumeNr) -> bool {
    s.peers_of(v).any(|(n, p)| f.pd.get(&(n, v)).is_some_and(|x| works_on_another_generation(s, n, p, x)))
}

/// `spec/state-machine.md` §4.6, "may be up to date".
pub(crate) fn may_be_up_to_date(s: &State, f: &Facts<'_>, v: VolumeNr) -> bool {
    let has_no_newer = |n: NodeId, p: &PdStates, x: &PdFacts| match p.pdsk {
        _ if !x.md_fencing => true,
        DiskState::Consistent | DiskState::UpToDate => s.connected(n),
        DiskState::Inconsistent | DiskState::Outdated => true,
        DiskState::Diskless => !x.md_seen || !x.diskful,
        _ => !x.diskful || x.md_outdated,
    };
    let allows = |(n, p): (NodeId, &PdStates)| {
        f.pd.get(&(n, v)).is_none_or(|x| {
            !x.reconciliation && !works_on_another_generation(s, n, p, x) && has_no_newer(n, p, x)
        })
    };
    s.peers_of(v).all(allows) && !f.unknown_fencing_peers.get(&v).copied().unwrap_or(false)
}

/// The connection ended, and not by a disconnect.
fn is_lost(c: ConnState) -> bool {
    use ConnState as C;
    matches!(c, C::Timeout | C::BrokenPipe | C::NetworkFailure | C::ProtocolError | C::Unconnected)
}

/// `spec/state-machine.md` §4.6.
pub(crate) fn raise_or_lower(old: &State, new: &mut State, f: &Facts<'_>, v: VolumeNr) {
    use DiskState as D;
    use ReplState as R;
    let mut disk = new.disk(v);
    // What others say does not make a sync target current.
    let target = new.is_sync_target(v);
    let facts = |n: NodeId| f.pd.get(&(n, v));
    let reconciles = new.peers_of(v).any(|(n, _)| facts(n).is_some_and(|x| x.reconciliation));
    for (n, p) in new.peers_of(v) {
        let Some(x) = facts(n) else { continue };
        let (old_repl, old_pdsk) = (old.repl(n, v), old.pdsk(n, v));
        let newly_established = p.repl == R::Established && old_repl < R::Established;
        let behind = disk == D::Outdated || disk == D::Consistent && !reconciles;
        if behind
            && !target
            && p.repl == R::Established
            && p.pdsk >= D::Consistent
            && x.peer_stable
            && x.same_current
            && (newly_established || x.got_stable || old_pdsk < p.pdsk)
            && (x.bits + x.peer_bits == 0 || !f.rules.follows(Rule::CutOffIsNotUpToDate))
            && !(a_primary_works_on_other_data(new, f, v) && f.rules.follows(Rule::NotCurrentBesideOtherData))
        {
            disk = p.pdsk;
        }
        // A disk that becomes the source of a resync counts as well: the comparison has found it better.
        let newly_source = x.md_fencing
            && matches!(p.repl, R::WFBitMapS | R::SyncSource | R::PausedSyncS)
            && old_repl <= R::Established;
        let raised = p.repl == R::Established && old_pdsk == D::Consistent && p.pdsk == D::UpToDate;
        let proven = (newly_established || newly_source) && may_be_up_to_date(new, f, v);
        if disk == D::Consistent && (raised && x.peer_stable && x.same_current || proven) {
            disk = D::UpToDate;
        }
        // A diskless Primary connects: its generation decides.
        if newly_established && new.peer_role(n) == Role::Primary && p.pdsk == D::Diskless && x.uuids_received
        {
            if x.same_current && disk >= D::Outdated && !target {
                disk = D::UpToDate;
            } else if !x.same_current && disk == D::UpToDate {
                disk = D::Consistent;
            }
        }
    }
    let may_have_crashed = old.primary_peers().iter().any(|n| is_lost(new.cstate(n)));
    if may_have_crashed
        && new.primary_peers().is_empty()
        && disk == D::UpToDate
        && new.role == Role::Secondary
    {
        // Sole authority (§4.6): the lost Primary had no usable data and nobody else has any.
        let had_data = |n: NodeId| !new.connected(n) && old.pdsk(n, v) > D::Outdated;
        if old.primary_peers().iter().any(had_data) || new.peers_of(v).any(|(_, p)| p.pdsk >= D::Consistent) {
            disk = D::Consistent;
        }
    }
    new.disk_event(v, DiskEvent::Judged(disk));
}
