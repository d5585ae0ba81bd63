//! Two copies of one generation: does one of them lack blocks, and who sends them?
//!
//! Both nodes ask this for themselves and must come to mirrored answers, or nobody sends, or both do.

use crate::types::NodeId;
use palisade_wire::enums::{DiskState, Role};

/// One of the two copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Copy {
    pub node: NodeId,
    pub role: Role,
    pub disk: DiskState,
    /// Blocks that the other copy may lack.
    pub bits: u64,
    /// No Primary but its own node works on it.
    pub stable: bool,
    /// A crash may have taken completed writes from it.
    pub crashed: bool,
}

/// What the two have in common.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Writer {
    /// No Primary writes to both.
    None,
    /// The same Primary writes to both, has no current disk, and one of them may lack some of what it wrote.
    Shared,
    /// The same, but that Primary has a current disk: it is the source for whoever lacks something.
    Source,
    /// Both have all that the same Primary wrote. Bits that are left are writes whose peer-ack has not arrived.
    InSync,
}

/// What bits between two copies of one generation mean.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EqualBits {
    /// Not of one generation, or it is not for these two to decide.
    Unknown,
    /// Neither lacks anything.
    Settled,
    MineToSend,
    TheirsToSend,
}

/// The worst disk that is compared with another one. Beside an UpToDate disk, an Outdated one of the same generation was
/// cut off and lacks only the blocks whose bits are set.
fn least(other: DiskState) -> DiskState {
    if other == DiskState::UpToDate { DiskState::Outdated } else { DiskState::Consistent }
}

/// Who sends what the other one lacks.
pub(crate) fn compare(me: &Copy, peer: &Copy, writer: Writer) -> EqualBits {
    if peer.disk < least(me.disk) || me.disk < least(peer.disk) {
        return EqualBits::Unknown;
    }
    // While the same Primary writes to both, only a resync finds out what the one that was cut off lacks.
    let cut_off =
        writer != Writer::None && me.disk != peer.disk && me.disk.max(peer.disk) == DiskState::UpToDate;
    if writer == Writer::InSync || me.bits == 0 && peer.bits == 0 && !cut_off {
        return EqualBits::Settled;
    }
    let quiet = me.stable && peer.stable;
    // An Outdated disk that has every write of its generation is raised before (`is_better_than_crashed`).
    let whole = me.disk.min(peer.disk) >= DiskState::Consistent;
    let one_sided = me.bits == 0 || peer.bits == 0;
    let mine = match (me.role == Role::Primary, peer.role == Role::Primary) {
        // The Primary knows its writes best, unless it was cut off itself and works on the other's disk.
        (true, false) => me.disk == DiskState::UpToDate || peer.disk != DiskState::UpToDate,
        (false, true) => me.disk == DiskState::UpToDate && peer.disk != DiskState::UpToDate,
        (true, true) => return EqualBits::Unknown,
        (false, false) if writer == Writer::Source => return EqualBits::Unknown,
        (false, false) if quiet && whole && me.crashed != peer.crashed => peer.crashed,
        (false, false) if cut_off => me.disk > peer.disk,
        // One of them was cut off. The other knows what it lacks unless a Primary still writes.
        (false, false) if me.disk > peer.disk && me.stable => true,
        (false, false) if me.disk < peer.disk && peer.stable => false,
        (false, false) if me.disk != peer.disk => return EqualBits::Unknown,
        // Bits on one side only: the other lacks what was written there.
        (false, false) if one_sided => me.bits > 0,
        (false, false) => me.node < peer.node,
    };
    if mine { EqualBits::MineToSend } else { EqualBits::TheirsToSend }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITERS: [Writer; 4] = [Writer::None, Writer::Shared, Writer::Source, Writer::InSync];

    /// Every worth that a copy can have.
    fn copies(node: u8) -> Vec<Copy> {
        let node = NodeId::new(node).unwrap();
        let mut all = Vec::new();
        for disk in [DiskState::Inconsistent, DiskState::Outdated, DiskState::Consistent, DiskState::UpToDate]
        {
            for n in 0..16 {
                let role = if n & 1 == 0 { Role::Secondary } else { Role::Primary };
                let (bits, stable, crashed) = (u64::from(n & 2 != 0), n & 4 != 0, n & 8 != 0);
                all.push(Copy { node, role, disk, bits, stable, crashed });
            }
        }
        all
    }

    fn mirrored(x: EqualBits) -> EqualBits {
        match x {
            EqualBits::MineToSend => EqualBits::TheirsToSend,
            EqualBits::TheirsToSend => EqualBits::MineToSend,
            same => same,
        }
    }

    #[test]
    fn both_nodes_come_to_mirrored_answers() {
        for a in copies(0) {
            for b in copies(1) {
                for w in WRITERS {
                    assert_eq!(compare(&b, &a, w), mirrored(compare(&a, &b, w)), "{a:?} {b:?} {w:?}");
                }
            }
        }
    }

    /// Three resyncs that wait for one another would never end. All three nodes are connected, so they see the same
    /// Primary.
    #[test]
    fn three_nodes_never_send_in_a_circle() {
        for primary in [None, Some(0), Some(1), Some(2)] {
            let possible = |n: u8| -> Vec<Copy> {
                let fits = |c: &Copy| {
                    let is_primary = primary == Some(n);
                    (c.role == Role::Primary) == is_primary && c.stable == (is_primary || primary.is_none())
                };
                copies(n).into_iter().filter(fits).collect()
            };
            let sends = |a: &Copy, b: &Copy| {
                let apart = primary.is_none() || [a, b].iter().any(|c| c.role == Role::Primary);
                compare(a, b, if apart { Writer::None } else { Writer::Shared }) == EqualBits::MineToSend
            };
            let (first, second, third) = (possible(0), possible(1), possible(2));
            for a in &first {
                for b in &second {
                    for c in &third {
                        let circle = sends(a, b) && sends(b, c) && sends(c, a)
                            || sends(b, a) && sends(c, b) && sends(a, c);
                        assert!(!circle, "{a:?} {b:?} {c:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn who_has_the_bits_has_what_the_other_lacks() {
        let copy = |node, bits| Copy {
            node: NodeId::new(node).unwrap(),
            role: Role::Secondary,
            disk: DiskState::UpToDate,
            bits,
            stable: true,
            crashed: false,
        };
        for (bits, wanted) in [((3, 0), EqualBits::MineToSend), ((0, 3), EqualBits::TheirsToSend)] {
            assert_eq!(compare(&copy(0, bits.0), &copy(1, bits.1), Writer::None), wanted);
            assert_eq!(compare(&copy(1, bits.0), &copy(0, bits.1), Writer::None), wanted);
        }
    }

    #[test]
    fn a_survivor_gives_a_crashed_primary_what_the_crash_took() {
        let survivor = Copy {
            node: NodeId::new(1).unwrap(),
            role: Role::Secondary,
            disk: DiskState::UpToDate,
            bits: 3,
            stable: true,
            crashed: false,
        };
        let crashed = Copy { node: NodeId::new(0).unwrap(), crashed: true, ..survivor };
        assert_eq!(compare(&survivor, &crashed, Writer::None), EqualBits::MineToSend);
    }
}
