//! The conditions that the guarantee rests on, by name.
//!
//! The names exist for one test: the model checker removes each condition in turn, and must find a counterexample. Outside
//! of this crate's tests every condition applies, and the names compile to nothing.

/// A condition of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(test, derive(strum::EnumIter))]
pub(crate) enum Condition {
    // A voter.
    PromiseOnlyHigherTerm,
    NoRosterOfLowerTerm,
    KeepNewerRoster,
    NoDataOfLowerTerm,
    NoDataBeforePromise,
    // An election.
    ElectByQuorum,
    ElectAloneOnlyIfDecided,
    ElectAloneOnlyByAllHolders,
    ElectOnlyHolders,
    RenewOnlyOwnRoster,
    // A decision.
    OldHolderRecordsFirst,
    NewHolderRecordsFirst,
    NewHolderHasDisk,
    CountOnlyRecords,
    CountVotesPerProposal,
    DecideByQuorum,
    DecideAloneOnlyIfDecided,
    DecideAloneOnlyByAllListed,
    // Voters that come and go.
    BlankVoterWaits,
    AskAgainAfterNewerRoster,
    AdmitByNewRoster,
    AdmitOnlyIfDecided,
    RestartCancelsAdmission,
    OneVoterAtATime,
    FenceOnlyOneOfTwo,
    UnfenceOnlyInformed,
    // Requests.
    ServeOnlyIfDecided,
    ServeOnlyIfAllCurrent,
    HoldersConfirmWrites,
    TargetsConfirmWrites,
    HoldersConfirmReads,
    MajorityConfirmsReads,
    ReadMajorityHasHolder,
    AgreeOnlyIfDecided,
    AgreeOnlyByAllHolders,
    // Caches and resyncs.
    RestartEndsCurrent,
    RestartAbortsResync,
    ResumeOnlyHolder,
    ResumeOnlyOne,
    ResumeAbortsResyncs,
    ResyncOnlyFromCurrent,
    AddOnlyResynced,
    // A leader.
    SurveyOnlySettled,
    CompareOnlySurveyed,
    CurrentOnlyIfEqual,
    OverwriteOnlyIfDecided,
    CloseOnlySettled,
}

impl Condition {
    /// True, unless a test has removed the condition.
    #[allow(clippy::needless_bool, reason = "only tests have the first branch")]
    pub(crate) fn applies(self) -> bool {
        #[cfg(test)]
        if crate::model::REMOVED.get() == Some(self) {
            return false;
        }
        true
    }

    /// `holds`, unless a test has removed the condition.
    pub(crate) fn met(self, holds: bool) -> bool {
        holds || !self.applies()
    }
}
