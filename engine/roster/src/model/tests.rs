//! The worlds that are explored, and a counterexample for each condition.

use super::batches::Batch::{self, Add, Level};
use super::state::{Budget, ids, mask};
use super::steps::Operation::{self, Admit, Ask, AskUnanswered, Elect, Reconnect, Remove, ToggleVoter};
use super::steps::Step;
use super::{Cluster, Focus, Outcome, explore, policy, replay};
use crate::NodeId;
use crate::condition::Condition;
use strum::IntoEnumIterator;

/// Two disks; every other node is a tiebreaker.
fn cluster(proposals: u8) -> Cluster {
    Cluster { disks: 2, budget: Budget { proposals, ..Budget::default() }, ..Cluster::default() }
}

impl Cluster {
    fn disks(self, disks: usize) -> Self {
        Self { disks, ..self }
    }

    fn focus(self, focus: Focus) -> Self {
        Self { focus, ..self }
    }

    fn crashes(self, crashes: u8) -> Self {
        Self { budget: Budget { crashes, ..self.budget }, ..self }
    }

    fn wipes(self, wipes: u8) -> Self {
        Self { budget: Budget { wipes, ..self.budget }, ..self }
    }

    fn failed_disk(self) -> Self {
        Self { budget: Budget { detaches: 1, ..self.budget }, ..self }
    }

    fn renewal(self) -> Self {
        Self { budget: Budget { renewals: 1, ..self.budget }, ..self }
    }

    fn membership(self, spares: usize) -> Self {
        Self { membership: true, spares, ..self }
    }

    fn fencing(self) -> Self {
        Self { fencing: true, ..self }
    }
}

#[track_caller]
fn holds(outcome: Outcome) {
    println!("{} states", outcome.states);
    assert!(outcome.counterexample.is_none(), "{}", outcome.counterexample.unwrap_or_default());
    assert!(outcome.has_failed_over, "nothing happens in this world");
}

/// Each line is a test: `<nodes, Primaries>` and the cluster.
macro_rules! worlds {
    ($($(#[$attribute:meta])* $name:ident: <$nodes:literal, $primaries:literal> $cluster:expr;)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $name() {
            holds(explore::<$nodes, $primaries>($cluster));
        }
    )*};
}

worlds! {
    two_replicas_and_a_tiebreaker: <3, 2> cluster(2);
    three_replicas: <3, 2> cluster(1).disks(3);
    three_primaries: <3, 3> cluster(0);
    a_lost_record: <3, 2> cluster(1).wipes(1);
    a_failed_disk: <3, 2> cluster(1).failed_disk();
    a_lost_cache: <3, 2> cluster(1).crashes(1).focus(Focus::Data);
    a_lost_cache_among_three_replicas: <3, 2> cluster(0).disks(3).crashes(1).focus(Focus::Data);
    a_renewed_term: <3, 2> cluster(0).renewal();
    a_voter_leaves: <3, 2> cluster(1).membership(0);
    a_voter_joins: <3, 2> cluster(2).membership(1);
    two_nodes_with_fencing: <2, 2> cluster(2).fencing();
    every_message_apart: <3, 2> cluster(0).focus(Focus::Both);

    #[ignore = "minutes: see ocf-tests/tiers.toml"]
    four_voters: <4, 2> cluster(1);
    #[ignore = "minutes: see ocf-tests/tiers.toml"]
    five_voters: <5, 2> cluster(0);
    #[ignore = "minutes: see ocf-tests/tiers.toml"]
    a_readmitted_voter_decides: <3, 2> cluster(2).wipes(1);
    #[ignore = "minutes: see ocf-tests/tiers.toml"]
    two_lost_caches: <3, 2> cluster(1).crashes(2).focus(Focus::Data);
}

#[test]
fn every_condition_is_needed() {
    for condition in Condition::iter() {
        assert!(counterexample(condition).is_some(), "nothing goes wrong without {condition:?}");
    }
}

/// Searches the smallest world that has a counterexample. The few that are too deep for a quick search are written down.
fn counterexample(condition: Condition) -> Option<String> {
    use Condition as C;
    let without = |cluster: Cluster| Cluster { removed: Some(condition), ..cluster };
    let search = |cluster| explore::<3, 2>(without(cluster)).counterexample;
    let caches = |proposals| cluster(proposals).crashes(1).focus(Focus::Data);
    let [a, b, c, d, e] = std::array::from_fn(|n| ids(5).nth(n).unwrap());
    let decide = |nodes: &[NodeId]| Batch::Decide(mask(nodes.iter().copied()));
    let by = |index, operations: &[Operation]| {
        operations.iter().map(|op| Step::By(index, *op)).collect::<Vec<_>>()
    };
    let serve = |index, nodes: &[NodeId]| vec![Step::Batch(index, decide(nodes)), Step::Batch(index, Level)];
    let wipe = |node| vec![Step::Wipe(node), Step::By(0, Reconnect(node))];
    match condition {
        C::PromiseOnlyHigherTerm
        | C::NoRosterOfLowerTerm
        | C::KeepNewerRoster
        | C::NoDataOfLowerTerm
        | C::NoDataBeforePromise
        | C::ElectByQuorum
        | C::ElectAloneOnlyByAllHolders
        | C::ElectOnlyHolders
        | C::NewHolderRecordsFirst
        | C::CountOnlyRecords
        | C::CountVotesPerProposal
        | C::DecideByQuorum
        | C::ServeOnlyIfDecided
        | C::HoldersConfirmWrites
        | C::HoldersConfirmReads
        | C::MajorityConfirmsReads
        | C::ReadMajorityHasHolder => search(cluster(1)),
        C::AgreeOnlyIfDecided | C::AgreeOnlyByAllHolders => search(cluster(1).focus(Focus::Both)),
        C::OldHolderRecordsFirst => search(cluster(2)),
        C::NewHolderHasDisk => search(cluster(1).failed_disk()),
        C::ElectAloneOnlyIfDecided | C::DecideAloneOnlyIfDecided => {
            explore::<3, 3>(without(cluster(0))).counterexample
        }
        C::RenewOnlyOwnRoster => search(cluster(0).renewal().focus(Focus::Data)),
        C::BlankVoterWaits => search(cluster(0).wipes(1)),
        C::AdmitByNewRoster | C::AdmitOnlyIfDecided => search(cluster(1).wipes(1)),
        C::FenceOnlyOneOfTwo => search(cluster(0).fencing()),
        C::UnfenceOnlyInformed => explore::<2, 2>(without(cluster(1).fencing())).counterexample,
        C::ServeOnlyIfAllCurrent
        | C::TargetsConfirmWrites
        | C::RestartEndsCurrent
        | C::RestartAbortsResync
        | C::ResumeOnlyHolder
        | C::ResumeOnlyOne
        | C::ResyncOnlyFromCurrent
        | C::AddOnlyResynced => search(caches(1)),
        C::ResumeAbortsResyncs => search(caches(0).disks(3)),
        C::CurrentOnlyIfEqual | C::OverwriteOnlyIfDecided | C::CloseOnlySettled => {
            policy::TIEBREAKER.counterexample(Some(condition))
        }
        C::SurveyOnlySettled | C::CompareOnlySurveyed => {
            policy::DISKLESS_PRIMARY.with(1, 2).counterexample(Some(condition))
        }
        // c promises, forgets that and is readmitted. Each Primary then has a majority with it.
        C::AskAgainAfterNewerRoster => replay::<3, 2>(
            without(cluster(2).wipes(1)),
            &[
                serve(0, &[a, b, c]),
                by(1, &[Ask(c)]),
                wipe(c),
                by(0, &[Admit(c), Ask(a), Ask(b), Ask(c)]),
                by(1, &[Ask(b), Elect]),
                by(0, &[Remove(b), Ask(a), Ask(c)]),
                by(1, &[Ask(b), Ask(c)]),
            ]
            .concat(),
        ),
        // The same, but c is admitted a second time by the same roster.
        C::RestartCancelsAdmission => replay::<3, 2>(
            without(cluster(2).wipes(2)),
            &[
                serve(0, &[a, b, c]),
                wipe(c),
                by(0, &[Admit(c), Ask(a), Ask(b), AskUnanswered(c)]),
                by(1, &[Ask(b), Ask(c), Elect]),
                wipe(c),
                by(0, &[Ask(c), Remove(b), Ask(a), Ask(c)]),
                by(1, &[Reconnect(c), Ask(b), Ask(c)]),
            ]
            .concat(),
        ),
        // c knows of a roster that adds it, which a and b alone have withdrawn.
        C::DecideAloneOnlyByAllListed => replay::<5, 2>(
            without(cluster(2).disks(3)),
            &[
                serve(0, &[a, b, d]),
                vec![Step::By(0, Ask(c)), Step::Batch(0, Add(c))],
                by(0, &[Ask(a), AskUnanswered(c), Remove(c), Ask(a), Ask(b)]),
                serve(1, &[c, d, e]),
            ]
            .concat(),
        ),
        // a and c are a majority of the new voters, and b, d and e one of the old.
        C::OneVoterAtATime => replay::<5, 2>(
            without(cluster(3).membership(0)),
            &[
                serve(0, &[a, b, c, d, e]),
                by(0, &[ToggleVoter(d), ToggleVoter(e), AskUnanswered(a)]),
                serve(1, &[a, c]),
                by(0, &[Remove(a), Ask(b), Ask(d), Ask(e)]),
            ]
            .concat(),
        ),
    }
}
