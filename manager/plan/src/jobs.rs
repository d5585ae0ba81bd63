//! Decides which jobs a node starts, resumes, takes over or ends. Every node does so, in a transaction, so none leads.

use std::collections::{BTreeMap, BTreeSet};

use palisade_conf::hostnames_equal;
use palisade_record::job::{self, Attempt, Job, Resume, Scope, State, Ticket};
use palisade_record::volume::{self, Volume};
use palisade_record::{Draft, Record, node};

/// A node starts no job while it runs this many.
pub const RUNNING_MAX: usize = 4;
/// The seconds before each further attempt.
const RETRY_SECONDS: [u64; 5] = [2, 10, 30, 120, 300];
/// When a node has been silent for this long, another one takes its jobs over.
const TAKEOVER_SECONDS: u64 = 45;
/// A job that no other node can run waits this long for its own. No job is resumed later, because a store that was
/// rolled back unnoticed has jobs that have long ended.
const GIVE_UP_SECONDS: u64 = 900;
/// How often a node notes that it still has a job.
const ATTEND_SECONDS: u64 = 60;

/// What one node sees.
#[derive(Debug, Default)]
pub struct Observed {
    /// Its name.
    pub node: String,
    /// Seconds on a clock that never jumps.
    pub now: u64,
    /// Seconds since 1970. It only ever stops a job.
    pub time: u64,
    /// What it has found in its store.
    pub inherited: Inherited,
    /// The attempts that the record had on this node when it looked, each with its last lines.
    pub attempts: BTreeMap<Ticket, (Attempt, Vec<String>)>,
    /// When it first saw each job queued.
    pub queued: BTreeMap<Ticket, u64>,
    /// For how many seconds each silent member has been so.
    pub silent: BTreeMap<String, u64>,
}

/// The jobs that were unfinished in a node's store when it was opened. Unlike later ones, they can be of any age.
#[derive(Clone, Debug, Default)]
pub struct Inherited {
    /// Their IDs.
    pub jobs: BTreeSet<String>,
    /// The store is from a backup.
    pub is_restored: bool,
}

impl Observed {
    /// Follows the unfinished jobs. `look` examines an attempt on this node.
    pub fn update(
        &mut self,
        now: u64,
        jobs: &[Job],
        mut look: impl FnMut(&Ticket) -> (Attempt, Vec<String>),
    ) {
        let own = |state| {
            jobs.iter()
                .filter(move |job| job.status.state == state)
                .filter(|job| job.status.node == self.node)
                .map(Job::ticket)
        };
        self.attempts = own(State::Running).map(|ticket| (ticket.clone(), look(&ticket))).collect();
        self.queued = own(State::Queued)
            .map(|ticket| (ticket.clone(), *self.queued.get(&ticket).unwrap_or(&now)))
            .collect();
        self.now = now;
    }
}

/// Updates the jobs. Returns those whose process this node has to start once that is committed.
pub fn reconcile(draft: &mut Draft<'_>, observed: &Observed) -> Vec<Job> {
    let running = observed.attempts.values().filter(|(attempt, _)| *attempt == Attempt::Running).count();
    let mut started = Vec::new();
    for old in job::unfinished(draft.record) {
        let mut job = old.clone();
        job.is_restored |= observed.inherited.is_restored && observed.inherited.jobs.contains(&job.status.id);
        if job.status.node != observed.node {
            take_over(&mut job, draft.record, observed);
        } else if let Some((attempt, output)) =
            observed.attempts.get(&job.ticket()).filter(|_| job.status.state == State::Running)
        {
            job.status.output.clone_from(output);
            job.status.state = state_after(&job, *attempt);
        }
        if job.status.state == State::Queued {
            job.status.state = state_after(&job, Attempt::Interrupted);
        }
        if job.status.node == observed.node {
            attend(&mut job, observed);
        }
        if is_due(&job, observed) && (job.scope == Scope::Service || running + started.len() < RUNNING_MAX) {
            (job.status.state, job.status.attempt) = (State::Running, job.status.attempt + 1);
            started.push(job.clone());
        }
        if job.status.state.is_final() {
            end(draft, job);
        } else if job != old {
            draft.put(&job);
        }
    }
    started
}

/// Fails a queued job that may come from a backup, and could undo what was done since.
fn attend(job: &mut Job, observed: &Observed) {
    // The time of its creation is from another clock, so it is the last resort.
    if job.attended == 0 && observed.inherited.jobs.contains(&job.status.id) {
        job.attended = job.status.time;
    }
    let age = observed.time.saturating_sub(job.attended);
    let is_stale = job.is_restored || job.attended > 0 && age > GIVE_UP_SECONDS;
    if is_stale && job.status.state == State::Queued {
        job.status.state = State::Failed;
        let why = "not resumed: it was interrupted too long ago, or the record was restored; repeat the command if it is still wanted";
        job.status.output.push(why.to_owned());
    } else if age >= ATTEND_SECONDS {
        job.attended = observed.time;
    }
}

fn state_after(job: &Job, attempt: Attempt) -> State {
    let count = job.status.attempt as usize;
    let may_retry = count == 0 || job.resume != Resume::Never && count <= RETRY_SECONDS.len();
    match attempt {
        Attempt::Running => State::Running,
        Attempt::Done => State::Done,
        Attempt::Stopped => State::Cancelled,
        Attempt::Stuck => State::Failed,
        _ if job.status.cancelling => State::Cancelled,
        Attempt::Failed => State::Failed,
        _ if job.is_overtaken => State::Superseded,
        _ if may_retry => State::Queued,
        _ => State::Failed,
    }
}

fn is_due(job: &Job, observed: &Observed) -> bool {
    let delay =
        (job.status.attempt as usize).checked_sub(1).and_then(|index| RETRY_SECONDS.get(index)).unwrap_or(&0);
    let has_waited = observed.queued.get(&job.ticket()).is_some_and(|since| since + delay <= observed.now);
    job.status.state == State::Queued && job.status.node == observed.node && has_waited
}

fn take_over(job: &mut Job, record: &Record, observed: &Observed) {
    let old = job.status.node.clone();
    let is_member = node::members(record).any(|member| member.name == old);
    let seconds = if is_member { observed.silent.get(&old).copied().unwrap_or(0) } else { u64::MAX };
    if seconds < TAKEOVER_SECONDS {
        return;
    }
    job.status.state = match (state_after(job, Attempt::Interrupted), &job.resume) {
        (State::Queued, Resume::Anywhere) if runner(record, job, &observed.node, |_| false).is_some() => {
            job.status.node.clone_from(&observed.node);
            State::Queued
        }
        (State::Queued, Resume::Anywhere | Resume::Here(_)) if seconds < GIVE_UP_SECONDS => return,
        (State::Queued, _) => State::Failed,
        (state, _) => state,
    };
    job.status.output.push(format!("{old} was lost while it had this job"));
}

/// Chooses the node for a job: `local` if the volume is there or has no entry, or else one of its nodes that `is_up`.
pub fn runner(record: &Record, job: &Job, local: &str, is_up: impl Fn(&str) -> bool) -> Option<String> {
    let volumes = job.status.volumes.iter().flat_map(|name| volume::named(record, name));
    let nodes: Vec<String> = volumes.flat_map(|volume| volume.nodes).collect();
    if nodes.is_empty() || nodes.iter().any(|node| hostnames_equal(node, local)) {
        return Some(local.to_owned());
    }
    node::members(record)
        .map(|member| member.name)
        .find(|name| is_up(name) && nodes.iter().any(|node| hostnames_equal(node, name)))
}

fn end(draft: &mut Draft<'_>, job: Job) {
    if job.status.state == State::Done {
        let volumes = job.status.volumes.iter().flat_map(|name| volume::named(draft.record, name));
        if let Some(volume) = volumes.into_iter().find(|volume| Some(&volume.id) == job.rebuilds.as_ref()) {
            draft.put(&Volume { rebuilding: false, ..volume });
        }
    }
    job::append(draft, &Job { input: None, ..job });
}

#[cfg(test)]
mod tests {
    use palisade_record::job::Status;
    use palisade_record::record::Version;

    use super::*;

    #[test]
    fn a_job_from_a_backup_is_not_resumed() {
        const BEGIN: u64 = 1_000_000;
        for (running, down, is_restored, expected) in [
            (0, 800, false, State::Queued),
            (5000, 800, false, State::Queued),
            (0, 1000, false, State::Failed),
            (0, 1, true, State::Failed),
        ] {
            let status =
                Status { node: "a".to_owned(), state: State::Running, attempt: 1, ..Status::default() };
            let (mut record, job) = (Record::default(), Job { status, ..Job::default() });
            record.update(Version { writer: 1, counter: 1 }, |draft| job::append(draft, &job));
            let passes =
                [(0, Attempt::Running), (running, Attempt::Running), (running + down, Attempt::Interrupted)];
            for ((seconds, attempt), counter) in passes.into_iter().zip(2..) {
                let observed = Observed {
                    node: "a".to_owned(),
                    time: BEGIN + seconds,
                    inherited: Inherited {
                        jobs: is_restored.then(String::new).into_iter().collect(),
                        is_restored,
                    },
                    attempts: [(job.ticket(), (attempt, Vec::new()))].into(),
                    ..Observed::default()
                };
                record.update(Version { writer: 1, counter }, |draft| reconcile(draft, &observed));
            }
            assert_eq!(job::all(&record)[0].status.state, expected, "{running} {down} {is_restored}");
        }
    }

    #[test]
    fn a_job_that_its_node_never_saw_is_as_old_as_its_request() {
        for (is_inherited, expected) in [(false, State::Queued), (true, State::Failed)] {
            let job = Job { status: Status { time: 1, ..Status::default() }, ..Job::default() };
            let jobs = is_inherited.then(String::new).into_iter().collect();
            let inherited = Inherited { jobs, is_restored: false };
            let observed = Observed { time: 1000, inherited, ..Observed::default() };
            let mut record = Record::default();
            record.update(Version { writer: 1, counter: 1 }, |draft| job::append(draft, &job));
            record.update(Version { writer: 1, counter: 2 }, |draft| reconcile(draft, &observed));
            assert_eq!(job::all(&record)[0].status.state, expected, "{is_inherited}");
        }
    }
}
