//! Observes this node's jobs, commits what [`palisade_plan::jobs`] decides, and starts their processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirEntry;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::memfd::{MFdFlags, memfd_create};
use palisade_api::journal;
use palisade_plan::jobs::{self, Observed};
use palisade_record::job::{self, Attempt, Job, Resume, Ticket};
use tokio::process::Child;
use tokio::time::timeout;
use tracing::info;

use crate::manager::Manager;
use crate::{agree, session};

const INTERVAL: Duration = Duration::from_secs(1);
/// Each change of a job's output is a transaction, so it is recorded at most this often.
const OUTPUT_SECONDS: u64 = 2;
/// A command creates its journal shortly before its job is in the record.
const JOURNAL_GRACE: Duration = Duration::from_secs(300);

/// What one pass remembers for the next.
#[derive(Default)]
pub struct Runner {
    observed: Observed,
    /// A process that has just started has not locked its journal yet.
    children: BTreeMap<Ticket, Child>,
    /// Since when this node has had a leader. Before that, the silence of others may have been its own.
    led: Option<Instant>,
    output_time: u64,
}

pub async fn maintain(manager: Arc<Manager>) {
    let mut record = manager.record.subscribe();
    loop {
        let is_busy = reconcile(&manager).await;
        let _ = timeout(if is_busy { INTERVAL } else { JOURNAL_GRACE }, record.changed()).await;
    }
}

/// Runs one pass. Returns whether any job or process is unfinished.
pub async fn reconcile(manager: &Manager) -> bool {
    let mut runner = manager.runner.lock().await;
    let unfinished = job::unfinished(&manager.record.borrow());
    runner.observe(manager, &unfinished);
    if runner.led.is_some() && !unfinished.is_empty() {
        // The next pass retries.
        let started =
            agree::commit_if_changed(manager, |draft| jobs::reconcile(draft, &runner.observed)).await;
        for job in started.unwrap_or_default() {
            info!(
                "job {}: starting attempt {} of '{}'",
                job.status.id, job.status.attempt, job.status.command
            );
            let child = start(manager, &job).map(|child| runner.children.insert(job.ticket(), child));
            manager.report(
                "jobs",
                child.map(drop).map_err(|why| format!("cannot start job {}: {why}", job.status.id)),
            );
        }
    } else if unfinished.is_empty() {
        // Until the next job, no pass would notice the loss of the leader.
        runner.led = None;
        manager.report("jobs", io::Result::Ok(()));
    }
    remove_journals(manager, &unfinished.iter().map(Job::ticket).collect());
    !unfinished.is_empty() || !runner.children.is_empty()
}

impl Runner {
    fn observe(&mut self, manager: &Manager, unfinished: &[Job]) {
        let has_leader = manager.store().is_ok_and(|store| store.view().leader.is_some());
        self.led = has_leader.then(|| self.led.unwrap_or_else(Instant::now));
        self.children.retain(|_, child| matches!(child.try_wait(), Ok(None)));
        let now = manager.uptime();
        let has_output = now >= self.output_time + OUTPUT_SECONDS;
        if has_output {
            self.output_time = now;
        }
        self.observed.node.clone_from(&manager.name);
        self.observed.inherited.clone_from(&manager.state().inherited);
        self.observed.update(now, unfinished, |ticket| {
            let recorded = unfinished.iter().find(|job| !has_output && job.status.id == ticket.job);
            match journal::read(&journal::path(&manager.directory, ticket)) {
                (Attempt::Interrupted, lines) if self.children.contains_key(ticket) => {
                    (Attempt::Running, lines)
                }
                (Attempt::Running, lines) => {
                    (Attempt::Running, recorded.map_or(lines, |job| job.status.output.clone()))
                }
                ended => ended,
            }
        });
        let silence =
            |(name, since): (String, Instant)| Some((name, since.max(self.led?).elapsed().as_secs()));
        self.observed.silent = manager.silent_members().into_iter().filter_map(silence).collect();
    }
}

fn start(manager: &Manager, job: &Job) -> io::Result<Child> {
    let path = journal::path(&manager.directory, &job.ticket());
    let (output, mut command) = (journal::open(&path)?, session::cli(&[])?);
    command
        .args(&job.args)
        .env(journal::VARIABLE, std::path::absolute(path)?)
        .env("SUDO_USER", &job.status.user);
    command.stdout(output.try_clone()?).stderr(output).process_group(0);
    if let Resume::Here(directory) = &job.resume {
        command.current_dir(if std::fs::exists(directory)? { directory } else { "/" });
    }
    if let Some(text) = &job.input {
        // It may not fit into a pipe, and a command must never read only a part of it.
        let input = std::fs::File::from(memfd_create("input", MFdFlags::MFD_CLOEXEC)?);
        input.write_all_at(text.as_bytes(), 0)?;
        command.stdin(input);
    }
    command.spawn()
}

/// Removes the journals of the attempts that the record is done with.
fn remove_journals(manager: &Manager, current: &BTreeSet<Ticket>) {
    for file in std::fs::read_dir(journal::directory(&manager.directory)).into_iter().flatten().flatten() {
        let Some(ticket) = journal::ticket(&file.path()).filter(|ticket| !current.contains(ticket)) else {
            continue;
        };
        let job = manager.record.borrow().get::<Job>(&ticket.job);
        if job.map_or_else(
            || manager.store().is_ok() && age(&file) > Some(JOURNAL_GRACE),
            |job| job.status.state.is_final(),
        ) {
            let _ = std::fs::remove_file(file.path());
        }
    }
}

fn age(file: &DirEntry) -> Option<Duration> {
    file.metadata().ok()?.modified().ok()?.elapsed().ok()
}
