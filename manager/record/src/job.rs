//! Commands that outlive their terminal, their process and their node.
//!
//! A job is stored as its command line, which later releases accept or translate. It is resumed by running that again. Two rules
//! keep this from undoing later work: only the latest attempt can claim a volume, and none can begin once another command has
//! claimed it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operation::{self, Request};
use crate::{Draft, Kind, Record, Refusal};

/// Of the finished jobs, so many are kept.
pub const FINISHED_MAX: usize = 200;
/// Of one volume, so that a rebuild that keeps failing does not push the other jobs out.
const REBUILDS_KEPT: usize = 3;
/// More unfinished jobs are refused.
pub const UNFINISHED_MAX: usize = 1000;

/// A job, as the API shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Job)]
pub struct Status {
    /// Random, and never reused.
    pub id: String,
    /// When it was created, in seconds since 1970.
    pub time: u64,
    /// A login name, `token:NAME`, or `manager`.
    pub user: String,
    /// The command, without secrets.
    pub command: String,
    /// The volumes that it changes.
    pub volumes: BTreeSet<String>,
    /// The volumes of all steps of `palisade config apply`.
    /// It does not block them, but is superseded if they change.
    #[serde(default)]
    pub planned: BTreeSet<String>,
    /// The node that runs it.
    pub node: String,
    /// How far it is.
    pub state: State,
    /// How often it was started.
    pub attempt: u32,
    /// It was asked to stop.
    pub cancelling: bool,
    /// The last lines that it has printed: its progress, and then its result or its errors.
    pub output: Vec<String>,
}

/// How far a job is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// It waits for its first attempt, or for the next one.
    #[default]
    Queued,
    /// An attempt is running.
    Running,
    /// It succeeded.
    Done,
    /// It failed, and is not retried.
    Failed,
    /// It was stopped on request.
    Cancelled,
    /// Another command has changed its volume while it was not running.
    Superseded,
}

/// Where an interrupted job continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resume {
    /// On any node of its volume.
    #[default]
    Anywhere,
    /// On its own node and in this directory, because its arguments may refer to them.
    Here(String),
    /// Nowhere, because it would not notice a later command, or would destroy data without knowing what it was meant for.
    Never,
}

/// What a job changes, and so which other work conflicts with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// Its volumes, but not the speed of their resyncs.
    #[default]
    Volumes,
    /// Any option of its volume.
    Options,
    /// Whichever volumes a node has.
    Node,
    /// Only whether and where services run. That waits for no other job.
    Service,
}

/// A stored job.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// What the API shows.
    pub status: Status,
    /// The arguments of `palisade`.
    pub args: Vec<String>,
    /// Its standard input, which may be a secret. It is erased when the job ends.
    pub input: Option<String>,
    /// Where it continues.
    pub resume: Resume,
    /// What it changes.
    pub scope: Scope,
    /// The ID of the volume, if a manager has created the job to rebuild it.
    pub rebuilds: Option<String>,
    /// Another command has claimed its volume since it last did.
    pub is_overtaken: bool,
    /// Orders the unfinished jobs by their creation, and the others by their end.
    pub number: u64,
}

/// Names one attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// The ID of the job.
    pub job: String,
    /// The first is 1.
    pub attempt: u32,
}

/// What a node sees of an attempt that it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Its process exists.
    Running,
    /// It succeeded.
    Done,
    /// It was refused, or its user has seen it fail.
    Failed,
    /// It got SIGINT or SIGTERM from its user.
    Stopped,
    /// It was cancelled, and its rollback has failed.
    Stuck,
    /// It was killed, or has failed in a way that may pass.
    Interrupted,
}

impl Kind for Job {
    const PREFIX: &'static str = "job/";

    fn id(&self) -> Cow<'_, str> {
        (&self.status.id).into()
    }
}

impl State {
    /// Whether it never changes again.
    #[must_use]
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Queued | Self::Running)
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Job {
    /// That of its latest attempt.
    #[must_use]
    pub fn ticket(&self) -> Ticket {
        Ticket { job: self.status.id.clone(), attempt: self.status.attempt }
    }

    pub(crate) fn unite(self, other: &Self) -> Self {
        let rank = |job: &Self| (job.status.state.is_final(), job.status.attempt);
        let mut later = if rank(&self) < rank(other) { other.clone() } else { self.clone() };
        later.is_overtaken = self.is_overtaken || other.is_overtaken;
        later.status.cancelling = self.status.cancelling || other.status.cancelling;
        later
    }
}

/// Returns all jobs, oldest first.
#[must_use]
pub fn all(record: &Record) -> Vec<Job> {
    let mut jobs: Vec<Job> = record.list().collect();
    jobs.sort_by_key(|job| job.number);
    jobs
}

/// Returns the jobs that are queued or running, oldest first.
#[must_use]
pub fn unfinished(record: &Record) -> Vec<Job> {
    let mut jobs: Vec<Job> = record
        .list_where(|job| State::deserialize(&job["status"]["state"]).is_ok_and(|state| !state.is_final()))
        .collect();
    jobs.sort_by_key(|job| job.number);
    jobs
}

/// Stores a job as the latest, and deletes old ones.
pub fn append(draft: &mut Draft<'_>, job: &Job) {
    let jobs = all(draft.record);
    let finished = || jobs.iter().rev().filter(|old| old.status.state.is_final());
    let repeats = finished().filter(|old| job.rebuilds.is_some() && old.rebuilds == job.rebuilds);
    for old in finished().skip(FINISHED_MAX - 1).chain(repeats.skip(REBUILDS_KEPT - 1)) {
        draft.delete::<Job>(&old.status.id);
    }
    draft.put(&Job { number: jobs.last().map_or(0, |last| last.number.saturating_add(1)), ..job.clone() });
}

/// Queues a job, unless its volume has one. A repeated request gets the job that it has created.
pub fn submit(draft: &mut Draft<'_>, job: &Job) -> Result<Status, Refusal> {
    let mut others = unfinished(draft.record);
    if others.len() >= UNFINISHED_MAX {
        return Err(Refusal::TooManyJobs);
    }
    others.retain(|other| !other.is_overtaken);
    let is_same =
        |other: &&Job| (&other.args, &other.input) == (&job.args, &job.input) && !other.status.cancelling;
    if let Some(same) = others.iter().find(is_same) {
        return Ok(same.status.clone());
    }
    others.retain(|other| (other.scope == Scope::Service) == (job.scope == Scope::Service));
    if let Some(other) =
        others.into_iter().find(|other| !other.status.volumes.is_disjoint(&job.status.volumes))
    {
        return Err(Refusal::Busy { job: other.status.id, command: other.status.command });
    }
    append(draft, job);
    Ok(job.status.clone())
}

/// Stores the job of a command that is running already, if its operation still has the claims.
pub fn register(draft: &mut Draft<'_>, job: &Job, operation: &str) -> Result<(), Refusal> {
    job.status.volumes.iter().try_for_each(|name| operation::check_claim(draft.record, operation, name))?;
    append(draft, job);
    Ok(())
}

/// Asks a job to stop. Returns `None` if there is no such job.
pub fn cancel(draft: &mut Draft<'_>, id: &str) -> Option<Status> {
    let mut job: Job = draft.record.get(id)?;
    if !job.status.state.is_final() {
        job.status.cancelling = true;
        draft.put(&job);
    }
    Some(job.status)
}

/// Lets an attempt claim volumes. One that `has_claimed` before has held their locks since, so no command came between.
pub(crate) fn admit(
    draft: &mut Draft<'_>,
    ticket: &Ticket,
    has_claimed: bool,
    volumes: &BTreeSet<String>,
) -> Result<(), Refusal> {
    let Some(mut job) = draft.record.get::<Job>(&ticket.job) else {
        // The nodes of a first attempt may still be in another group.
        return if ticket.attempt == 1 { Ok(()) } else { Err(Refusal::JobStopped(ticket.job.clone())) };
    };
    let is_current = job.ticket() == *ticket && job.status.state == State::Running;
    if !is_current || !has_claimed && (job.is_overtaken || job.status.cancelling) {
        return Err(Refusal::JobStopped(ticket.job.clone()));
    }
    job.status.volumes.extend(volumes.iter().cloned());
    draft.put(&job);
    Ok(())
}

/// Keeps all other jobs of the claimed volumes from beginning another attempt.
pub(crate) fn overtake(draft: &mut Draft<'_>, Request { operation, ticket, is_compatible, .. }: &Request) {
    for job in unfinished(draft.record) {
        let is_own = ticket.as_ref().is_some_and(|own| own.job == job.status.id);
        let overlaps = !(&job.status.volumes | &job.status.planned).is_disjoint(&operation.volumes);
        let is_overtaken = match job.scope {
            Scope::Options => overlaps,
            Scope::Volumes => overlaps && !is_compatible,
            Scope::Node => job.status.attempt > 0 && !is_compatible,
            Scope::Service => false,
        };
        if is_overtaken && !is_own {
            draft.put(&Job { is_overtaken, ..job });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::Operation;
    use crate::record::Version;

    #[test]
    fn a_new_resync_rate_supersedes_only_jobs_that_set_options() {
        for (scope, is_compatible, is_admitted) in
            [(Scope::Options, true, false), (Scope::Volumes, true, true), (Scope::Volumes, false, false)]
        {
            let (mut record, volumes) = (Record::default(), BTreeSet::from(["web".to_owned()]));
            let status =
                Status { volumes: volumes.clone(), state: State::Running, attempt: 2, ..Status::default() };
            let (job, version) =
                (Job { status, scope, ..Job::default() }, |counter| Version { writer: 1, counter });
            let later = Request {
                operation: Operation { volumes, ..Operation::default() },
                is_compatible,
                ..Request::default()
            };
            record.update(version(1), |draft| append(draft, &job));
            record.update(version(2), |draft| operation::claim(draft, &later)).unwrap();
            let resumed = Request { ticket: Some(job.ticket()), ..later };
            assert_eq!(
                operation::claim(&mut record.draft(version(3)), &resumed).is_ok(),
                is_admitted,
                "{scope:?}"
            );
        }
    }

    #[test]
    fn a_change_to_the_volume_of_a_later_step_supersedes_a_job() {
        for (name, is_overtaken) in [("mail", true), ("other", false)] {
            let status = Status { planned: ["mail".to_owned()].into(), ..Status::default() };
            let job = Job { status, ..Job::default() };
            let operation = Operation { volumes: [name.to_owned()].into(), ..Operation::default() };
            let (mut record, later) = (Record::default(), Request { operation, ..Request::default() });
            record.update(Version { writer: 1, counter: 1 }, |draft| append(draft, &job));
            record
                .update(Version { writer: 1, counter: 2 }, |draft| operation::claim(draft, &later))
                .unwrap();
            assert_eq!(all(&record)[0].is_overtaken, is_overtaken, "{name}");
        }
    }
}
