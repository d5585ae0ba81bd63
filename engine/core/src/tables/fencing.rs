//! When the fence-peer handler runs, and what its exit code means.
//!
//! `spec/state-machine.md` §14.3 to §14.5, exit codes §1.5.

use palisade_wire::enums::{ConnState, DiskState, ReplState, Role, WireProtocol};

pub use crate::config::Fencing;

/// Whether the loss of a peer freezes I/O: with protocol A what is written locally is done anyway (§14.3).
pub fn freezes(policy: Fencing, protocol: WireProtocol) -> bool {
    policy == Fencing::ResourceAndStonith && protocol != WireProtocol::A
}

/// Whether a lost connection asks for fence-peer; `pdsk` are the peer's disks of all volumes after the loss (§14.3).
pub fn calls_on_loss(policy: Fencing, role: Role, pdsk: &[DiskState]) -> bool {
    let concerned = role == Role::Primary && pdsk.iter().any(|disk| *disk >= DiskState::DUnknown);
    concerned && policy >= Fencing::ResourceOnly
}

/// Whether a peer whose loss froze I/O needs no fencing: it is back, or known to be behind (§14.5).
pub fn settled(repl: ReplState, pdsk: DiskState) -> bool {
    repl >= ReplState::Established || pdsk <= DiskState::Outdated
}

/// The last look before the handler is started: not if the peer is back (§14.3). `protects`: some own disk is at least
/// Consistent, or meant not to be there, or UpToDate data can be reached elsewhere.
pub fn calls_now(cstate: ConnState, protects: bool) -> bool {
    cstate < ConnState::Connected && protects
}

/// How a handler ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandlerExit {
    /// It exited with this status.
    Code(u8),
    /// It was killed, could not be started, or took too long.
    Failed,
}

/// The change of state a fence-peer result asks for (§14.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The disks of this peer become so.
    PeerDisk(DiskState),
    /// The own disks become Outdated.
    OutdateSelf,
    /// Nothing.
    Nothing,
}

/// The meaning of a fence-peer result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceResult {
    /// What to change.
    pub change: Change,
    /// The peer is known not to go on with newer data.
    pub fenced: bool,
    /// `fenced` is only an assumption: the peer may still be running.
    pub is_assumed: bool,
    /// With `resource-and-stonith`: I/O stays frozen.
    pub stays_frozen: bool,
    /// To be logged as an error rather than as information.
    pub is_error: bool,
    /// Lines for the log.
    pub log: Vec<String>,
}

/// Interprets the end of a fence-peer handler (§14.4). `disk` is the best own disk.
///
/// If the peer has reconnected meanwhile the result is ignored: ask [`ignored_text`] instead.
pub fn fence_result(exit: HandlerExit, policy: Fencing, disk: DiskState) -> FenceResult {
    let HandlerExit::Code(code) = exit else {
        return broken("fence-peer helper broken, it did not exit".to_owned(), policy);
    };
    let outdated = Change::PeerDisk(DiskState::Outdated);
    let (change, explanation) = match code {
        3 => (Change::PeerDisk(DiskState::Inconsistent), "peer is inconsistent or worse"),
        4 => (outdated, "peer was fenced"),
        5 if disk == DiskState::UpToDate => (outdated, "peer is unreachable, assumed to be dead"),
        5 => (Change::Nothing, "peer unreachable, doing nothing since disk != UpToDate"),
        6 => (Change::OutdateSelf, "peer is active"),
        7 => (outdated, "peer was stonithed"),
        _ => return broken(format!("fence-peer helper broken, returned {code}"), policy),
    };
    let fenced = matches!(change, Change::PeerDisk(_));
    let unexpected = code == 7 && policy != Fencing::ResourceAndStonith;
    let mut log = vec![format!("fence-peer helper returned {code} ({explanation})")];
    if code == 6 {
        log.push("Peer is primary, outdating myself.".to_owned());
    }
    if unexpected {
        log.push("fence-peer() = 7 && fencing != Stonith !!!".to_owned());
    }
    let stays_frozen = !fenced && policy == Fencing::ResourceAndStonith;
    FenceResult { change, fenced, is_assumed: fenced && code == 5, stays_frozen, is_error: unexpected, log }
}

fn broken(text: String, policy: Fencing) -> FenceResult {
    FenceResult {
        change: Change::Nothing,
        fenced: false,
        is_assumed: false,
        stays_frozen: policy == Fencing::ResourceAndStonith,
        is_error: true,
        log: vec![text],
    }
}

/// The log text if the peer has reconnected while the handler ran (§14.3, §14.5).
pub fn ignored_text() -> &'static str {
    "Ignoring fence-peer exit code"
}

/// How a suspension for fencing ends (§14.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lift {
    /// Create the pending UUID, then resume; requests waiting for the lost peer are completed as lost.
    NewUuidAndResume,
    /// Drop the pending UUID, resume and send the requests again.
    ResumeAndResend,
}

/// How the suspension ends; `awaited` are the replication states of the peer devices it waited for.
pub fn lift(awaited: &[ReplState]) -> Lift {
    let back = !awaited.is_empty() && awaited.iter().all(|repl| *repl >= ReplState::Established);
    if back { Lift::ResumeAndResend } else { Lift::NewUuidAndResume }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DiskState::{Consistent, DUnknown, Inconsistent, Outdated, UpToDate};
    use Fencing::{DontCare, ResourceAndStonith, ResourceOnly};

    /// The table of §14.3.
    #[test]
    fn peer_lost() {
        let rows = [
            (DontCare, Role::Primary, DUnknown, false),
            (ResourceOnly, Role::Primary, DUnknown, true),
            (ResourceAndStonith, Role::Primary, DUnknown, true),
            (ResourceAndStonith, Role::Secondary, DUnknown, false),
            (ResourceAndStonith, Role::Primary, Outdated, false),
            (ResourceAndStonith, Role::Primary, Consistent, true),
        ];
        for (policy, role, pdsk, call) in rows {
            assert_eq!(calls_on_loss(policy, role, &[Outdated, pdsk]), call, "{policy:?} {role} {pdsk}");
        }
        assert!(!calls_on_loss(ResourceAndStonith, Role::Primary, &[]));
    }

    #[test]
    fn only_stonith_freezes_and_not_with_protocol_a() {
        use WireProtocol::{A, B, C};
        let rows =
            [(ResourceAndStonith, C, true), (ResourceAndStonith, B, true), (ResourceAndStonith, A, false)];
        for (policy, protocol, want) in rows {
            assert_eq!(freezes(policy, protocol), want, "{protocol:?}");
        }
        assert!(!freezes(ResourceOnly, C) && !freezes(DontCare, C));
    }

    #[test]
    fn before_the_call() {
        let gone = ConnState::NetworkFailure;
        assert!(calls_now(gone, true) && calls_now(ConnState::Connecting, true) && !calls_now(gone, false));
        assert!(!calls_now(ConnState::Connected, true) && !calls_now(ConnState::Connected, false));
    }

    /// The table of §14.4.
    #[test]
    fn exit_codes() {
        let stonith = ResourceAndStonith;
        let rows = [
            (3, ResourceOnly, UpToDate, Change::PeerDisk(Inconsistent), true, false, false),
            (4, ResourceOnly, Consistent, Change::PeerDisk(Outdated), true, false, false),
            (5, stonith, UpToDate, Change::PeerDisk(Outdated), true, false, false),
            (5, stonith, Consistent, Change::Nothing, false, true, false),
            (6, ResourceOnly, UpToDate, Change::OutdateSelf, false, false, false),
            (6, stonith, UpToDate, Change::OutdateSelf, false, true, false),
            (7, stonith, UpToDate, Change::PeerDisk(Outdated), true, false, false),
            (7, ResourceOnly, UpToDate, Change::PeerDisk(Outdated), true, false, true),
            (0, stonith, UpToDate, Change::Nothing, false, true, true),
            (1, ResourceOnly, UpToDate, Change::Nothing, false, false, true),
            (127, stonith, UpToDate, Change::Nothing, false, true, true),
        ];
        for (code, policy, disk, change, fenced, stays_frozen, is_error) in rows {
            let got = fence_result(HandlerExit::Code(code), policy, disk);
            let flags = (got.change, got.fenced, got.stays_frozen, got.is_error);
            assert_eq!(flags, (change, fenced, stays_frozen, is_error), "{code} {policy:?} {disk}");
        }
        let killed = fence_result(HandlerExit::Failed, stonith, UpToDate);
        assert_eq!((killed.change, killed.stays_frozen), (Change::Nothing, true));
    }

    #[test]
    fn texts() {
        let log = |code| fence_result(HandlerExit::Code(code), ResourceOnly, UpToDate).log;
        assert!(log(4)[0].starts_with("fence-peer helper returned 4 ("));
        assert_eq!(log(6)[1], "Peer is primary, outdating myself.");
        assert_eq!(log(9), ["fence-peer helper broken, returned 9"]);
        assert_eq!(ignored_text(), "Ignoring fence-peer exit code");
    }

    /// The table of §14.5.
    #[test]
    fn lifting() {
        use ReplState::{Established, Off, WFBitMapS};
        for (repl, pdsk, want) in [
            (Off, DUnknown, false),
            (Off, Outdated, true),
            (Off, Inconsistent, true),
            (Established, UpToDate, true),
            (WFBitMapS, Consistent, true),
        ] {
            assert_eq!(settled(repl, pdsk), want, "{repl} {pdsk}");
        }
        assert_eq!(lift(&[Established, WFBitMapS]), Lift::ResumeAndResend);
        assert_eq!(lift(&[Established, Off]), Lift::NewUuidAndResume);
        assert_eq!(lift(&[]), Lift::NewUuidAndResume);
    }
}
