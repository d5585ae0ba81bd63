//! The events by which the state of a disk changes.

use palisade_wire::enums::DiskState;

/// What can happen to a disk: the own one, or a peer's as this node sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskEvent {
    Attaches,
    /// The peers are asked what it is worth.
    Negotiates,
    /// What the metadata, a comparison with a peer or the states of all peers say.
    Judged(DiskState),
    /// It has the newest data: a current peer confirms that, no other node can have written, or it was forced.
    IsCurrent,
    /// It has what the source had. An unstable source was itself behind a Primary.
    Resynced {
        source: DiskState,
        unstable: bool,
    },
    /// The other nodes continue without it.
    LeftBehind,
    /// Some of its blocks are not what they were.
    LosesBlocks,
    Fails,
    Leaves,
    Released,
    /// The peer that has it is away.
    Unreachable,
}

impl DiskEvent {
    /// The state after the event.
    pub fn leads_to(self, disk: DiskState) -> DiskState {
        match self {
            Self::Attaches => DiskState::Attaching,
            Self::Negotiates => DiskState::Negotiating,
            Self::Judged(worth) => worth,
            Self::IsCurrent => DiskState::UpToDate,
            Self::Resynced { unstable: true, .. } => DiskState::Outdated,
            Self::Resynced { source, .. } => source.max(DiskState::Outdated),
            Self::LeftBehind => disk.min(DiskState::Outdated),
            Self::LosesBlocks => disk.min(DiskState::Inconsistent),
            Self::Fails => DiskState::Failed,
            Self::Leaves => DiskState::Detaching,
            Self::Released => DiskState::Diskless,
            Self::Unreachable => DiskState::DUnknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_left_behind_or_loses_blocks_is_never_raised() {
        use DiskState as D;
        let before = [D::Diskless, D::Failed, D::Negotiating, D::Inconsistent, D::Outdated, D::UpToDate];
        let left = [D::Diskless, D::Failed, D::Negotiating, D::Inconsistent, D::Outdated, D::Outdated];
        assert_eq!(before.map(|d| DiskEvent::LeftBehind.leads_to(d)), left);
        let damaged =
            [D::Diskless, D::Failed, D::Negotiating, D::Inconsistent, D::Inconsistent, D::Inconsistent];
        assert_eq!(before.map(|d| DiskEvent::LosesBlocks.leads_to(d)), damaged);
    }

    #[test]
    fn a_resync_makes_a_disk_as_good_as_its_source() {
        let after =
            |source, unstable| DiskEvent::Resynced { source, unstable }.leads_to(DiskState::Inconsistent);
        assert_eq!(after(DiskState::UpToDate, false), DiskState::UpToDate);
        assert_eq!(after(DiskState::Inconsistent, false), DiskState::Outdated);
        assert_eq!(after(DiskState::UpToDate, true), DiskState::Outdated);
    }
}
