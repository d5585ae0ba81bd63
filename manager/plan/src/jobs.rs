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
/// A job that no other node can run waits this long for its own.
const GIVE_UP_SECONDS: u64 = 900;

/// What one node sees.
#[derive(Debug, Default)]
pub struct Observed {
    /// Its name.
    pub node: String,
    /// Seconds on a clock that never jumps.
    pub now: u64,
    /// The jobs that were unfinished in its store when that was opened. If it was rolled back, they may have ended long ago.
    pub inherited: BTreeSet<String>,
    /// The attempts that the record had on this node when it looked, each with its last lines.
    pub attempts: BTreeMap<Ticket, (Attempt, Vec<String>)>,
    /// When it first saw each job queued.
    pub queued: BTreeMap<Ticket, u64>,
    /// For how many seconds each silent member has been so.
    pub silent: BTreeMap<String, u64>,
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
        let is_inherited = observed.inherited.contains(&job.status.id);
        // The record may have lost its first attempt. A later one destroys nothing without asking the disks.
        job.status.attempt = job.status.attempt.max(is_inherited.into());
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
        if is_inherited && job.status.state == State::Failed && job.resume == Resume::Never {
            let why = "not resumed after the restart of a manager; repeat the command if it is still wanted";
            job.status.output.push(why.to_owned());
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

    /// The state and the attempt of a queued job, once it could have started.
    fn outcome(resume: Resume, is_inherited: bool) -> (State, u32) {
        let (mut record, job) = (Record::default(), Job { resume, ..Job::default() });
        let inherited = is_inherited.then(String::new).into_iter().collect();
        let mut observed = Observed { inherited, ..Observed::default() };
        record.update(Version { writer: 1, counter: 1 }, |draft| job::append(draft, &job));
        for counter in 2..5 {
            observed.update(counter * 3600, &job::unfinished(&record), |_| (Attempt::Running, Vec::new()));
            record.update(Version { writer: 1, counter }, |draft| reconcile(draft, &observed));
        }
        let Status { state, attempt, .. } = job::all(&record).remove(0).status;
        (state, attempt)
    }

    #[test]
    fn a_job_from_before_a_restart_counts_as_interrupted() {
        assert_eq!(outcome(Resume::Never, false), (State::Running, 1));
        assert_eq!(outcome(Resume::Never, true), (State::Failed, 1));
        assert_eq!(outcome(Resume::Anywhere, false), (State::Running, 1));
        assert_eq!(outcome(Resume::Anywhere, true), (State::Running, 2));
    }
}
