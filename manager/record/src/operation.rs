//! The history of commands, and their claims on volumes.
//!
//! A claim is a fencing token, not a lock: the latest command gets it, and earlier ones can no longer record a change. So a
//! command that was cut off cannot roll back what its successor has reported as done.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::job::{self, Ticket};
use crate::{Draft, Kind, Record, Refusal, volume};

/// Older operations are deleted.
pub const HISTORY_MAX: usize = 1000;

/// One run of a command that changes something.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Operation {
    /// Random, and never reused.
    pub id: String,
    /// Orders the history. It follows the time, but never decreases when a clock does.
    pub number: u64,
    /// When it began, in seconds since 1970 by the clock of its node.
    pub time: u64,
    /// Where it ran.
    pub node: String,
    /// A login name, or `token:NAME`.
    pub user: String,
    /// The command, without secrets.
    pub command: String,
    /// The volumes that it is about.
    pub volumes: BTreeSet<String>,
    /// How it ended.
    pub outcome: Outcome,
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// It is running, was interrupted, or lost the majority before its end.
    #[default]
    Unfinished,
    /// It succeeded.
    Done,
    /// It reported an error.
    Failed,
}

impl Kind for Operation {
    const PREFIX: &'static str = "operation/";

    fn id(&self) -> Cow<'_, str> {
        (&self.id).into()
    }
}

#[derive(Serialize, Deserialize)]
struct Claim {
    volume: String,
    operation: String,
}

impl Kind for Claim {
    const PREFIX: &'static str = "claim/";

    fn id(&self) -> Cow<'_, str> {
        (&self.volume).into()
    }
}

/// Returns the operations, oldest first.
#[must_use]
pub fn history(record: &Record) -> Vec<Operation> {
    let mut all: Vec<Operation> = record.list().collect();
    all.sort_by_key(|operation| (operation.number, operation.time));
    all
}

/// Adds an operation to the history, or more volumes to one that is there, and claims its volumes.
pub fn begin(draft: &mut Draft<'_>, operation: &Operation) {
    let stored = draft.record.get(&operation.id).unwrap_or_else(|| {
        let all = history(draft.record);
        all.iter().rev().skip(HISTORY_MAX - 1).for_each(|old| draft.delete::<Operation>(&old.id));
        Operation {
            number: all
                .last()
                .map_or(0, |last| last.number.saturating_add(1))
                .max(operation.time.saturating_mul(1000)),
            ..operation.clone()
        }
    });
    draft.put(&Operation { volumes: &stored.volumes | &operation.volumes, ..stored });
    for volume in &operation.volumes {
        draft.put(&Claim { volume: volume.clone(), operation: operation.id.clone() });
    }
}

/// What a command asks for before it changes anything.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Request {
    /// The command, and the volumes that it claims.
    pub operation: Operation,
    /// What it has found, or is about to create.
    pub volume: Option<volume::Update>,
    /// The attempt that it is.
    pub ticket: Option<Ticket>,
    /// An earlier request of this attempt was granted.
    pub has_claimed: bool,
    /// It may run beside a job, as a change of the resync rate does.
    pub is_compatible: bool,
}

/// As [`begin`], for a command.
pub fn claim(draft: &mut Draft<'_>, request: &Request) -> Result<(), Refusal> {
    let Request { operation, ticket, .. } = request;
    ticket
        .iter()
        .try_for_each(|ticket| job::admit(draft, ticket, request.has_claimed, &operation.volumes))?;
    job::overtake(draft, request);
    begin(draft, operation);
    request.volume.iter().try_for_each(|update| volume::update(draft, update))
}

/// Changes the entry of a volume, if the operation still has the claim on it.
pub fn update_volume(draft: &mut Draft<'_>, operation: &str, update: &volume::Update) -> Result<(), Refusal> {
    check_claim(draft.record, operation, &update.name).and_then(|()| volume::update(draft, update))
}

/// Records the outcome, and releases the claims that the operation still has.
pub fn end(draft: &mut Draft<'_>, id: &str, outcome: Outcome) {
    if let Some(operation) = draft.record.get(id) {
        draft.put(&Operation { outcome, ..operation });
    }
    for claim in draft.record.list::<Claim>().filter(|claim| claim.operation == id) {
        draft.delete::<Claim>(&claim.volume);
    }
}

pub(crate) fn check_claim(record: &Record, operation: &str, volume: &str) -> Result<(), Refusal> {
    let claim = record.get::<Claim>(volume).filter(|claim| claim.operation == operation);
    claim.map(drop).ok_or_else(|| Refusal::ClaimLost(volume.to_owned()))
}
