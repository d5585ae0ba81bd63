//! This process as one attempt of a [job](palisade_record::job).
//!
//! A manager starts the attempts of API requests, and all later ones. The first attempt of a command runs in its user's
//! process, which has the terminal and the ssh agent. It becomes a job with its first claim.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use palisade_api::call;
use palisade_api::journal::{self, Journal};
use palisade_node::manager;
use palisade_os::{Deadline, human};
use palisade_record::job::{Attempt, Job, Resume, Scope, State, Status, Ticket};
use palisade_record::operation::Operation;
use palisade_ui::journal::{CURRENT, Current, log};
use palisade_ui::progress::Counter;

use crate::process;

/// With the value `no`, an interrupted command is left to its caller.
const RESUME_VARIABLE: &str = "PALISADE_RESUME";
const LINE_INTERVAL: Duration = Duration::from_secs(5);
const CANCEL_INTERVAL: Duration = Duration::from_secs(1);

static RESUME: OnceLock<Continuation> = OnceLock::new();
static HAS_CLAIMED: AtomicBool = AtomicBool::new(false);
static HAS_GIVEN_UP: AtomicBool = AtomicBool::new(false);
static IS_CANCELLED: AtomicBool = AtomicBool::new(false);
static IS_STUCK: AtomicBool = AtomicBool::new(false);
static HAS_LOST_NODE: AtomicBool = AtomicBool::new(false);

/// How the managers repeat this command.
struct Continuation {
    resume: Resume,
    scope: Scope,
    /// `None` stands for the command line as it was typed.
    script: Option<Script>,
}

/// A command of several steps, in a form that needs neither a terminal nor the files that it has read.
pub struct Script {
    /// As the job shows it.
    pub command: String,
    pub args: Vec<String>,
    pub input: String,
    /// Those of all steps.
    pub volumes: BTreeSet<String>,
}

/// The error of long work whose job was cancelled.
#[derive(Debug, thiserror::Error)]
#[error("the job was cancelled")]
pub struct Cancelled;

/// The progress of a copy, for the terminal and for the job.
pub struct Meter {
    counter: Counter,
    about: String,
    bytes: u64,
    next_line: Deadline,
}

impl Meter {
    pub fn start(about: String, bytes: u64) -> Self {
        Self {
            counter: Counter::start(about.clone(), bytes),
            about,
            bytes,
            next_line: Deadline::after(LINE_INTERVAL),
        }
    }

    /// Fails with [`Cancelled`].
    pub fn set(&mut self, done: u64) -> Result<()> {
        self.counter.set(done);
        if self.next_line.is_over() {
            self.next_line = Deadline::after(LINE_INTERVAL);
            log(&format!("{}: {} of {}", self.about, human::size(done), human::size(self.bytes)));
        }
        check_cancelled()
    }
}

/// Takes over the journal, if a manager has started this process. Call it before any thread exists.
pub fn begin() -> Result<()> {
    if let Some(path) = process::take_variable(journal::VARIABLE).map(PathBuf::from) {
        let ticket = journal::ticket(&path).with_context(|| format!("invalid {}", journal::VARIABLE))?;
        let _ = CURRENT.set(Current { ticket, journal: Journal::lock(&path)?, is_unattended: true });
    }
    Ok(())
}

/// Declares that the command can be repeated on any node of its volume.
pub fn resume_anywhere() {
    let _ = RESUME.set(Continuation { resume: Resume::Anywhere, scope: Scope::Volumes, script: None });
}

/// Declares that the command can be repeated on this node.
pub fn resume_here() {
    let _ = RESUME.set(Continuation { resume: here(), scope: Scope::Volumes, script: None });
}

/// As [`resume_here`], for a command that changes which nodes there are. Any later change supersedes it.
pub fn resume_node_change() {
    let _ = RESUME.set(Continuation { resume: here(), scope: Scope::Node, script: None });
}

/// Declares that the command continues on this node as another one.
pub fn resume_here_as(script: Script) {
    // Any option may be in a later step.
    let _ = RESUME.set(Continuation { resume: here(), scope: Scope::Options, script: Some(script) });
}

fn here() -> Resume {
    Resume::Here(std::env::current_dir().unwrap_or_default().display().to_string())
}

pub fn ticket() -> Option<Ticket> {
    Some(CURRENT.get()?.ticket.clone())
}

/// Whether an earlier attempt may have done some of the work, or all.
pub fn is_retry() -> bool {
    ticket().is_some_and(|ticket| ticket.attempt > 1)
}

/// Whether this node knows of an unfinished job with this command.
pub fn is_unfinished(command: &str) -> bool {
    let jobs = manager::peek(&call::known_jobs()).unwrap_or_default();
    jobs.iter().any(|job| job.command == command && !job.state.is_final())
}

pub fn has_claimed() -> bool {
    HAS_CLAIMED.load(Relaxed)
}

/// Notes a claim. With the first one, a command that can be repeated becomes a job.
pub fn claimed(operation: &Operation) {
    if !HAS_CLAIMED.swap(true, Relaxed) && CURRENT.get().is_none() && manager::is_set_up() {
        // It fails on a node outside the group, or with a full disk. The user can still repeat the command.
        let _ = RESUME.get().map(|resume| register(operation, resume));
    }
}

fn register(operation: &Operation, Continuation { resume, scope, script }: &Continuation) -> Result<()> {
    let args: Vec<String> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into()).collect();
    let mut job = Job {
        status: Status {
            command: operation.command.clone(),
            volumes: operation.volumes.clone(),
            state: State::Running,
            attempt: 1,
            ..palisade_api::new_job(&operation.node, &operation.user)?
        },
        resume: if std::env::var(RESUME_VARIABLE).is_ok_and(|value| value == "no") {
            Resume::Never
        } else {
            resume.clone()
        },
        scope: *scope,
        args,
        ..Job::default()
    };
    if let Some(Script { command, args, input, volumes }) = script {
        (job.status.command, job.args) = (command.clone(), args.clone());
        (job.input, job.status.planned) = (Some(input.clone()), volumes.clone());
    }
    let journal = Journal::lock(&journal::path(&palisade_api::directory(), &job.ticket()))?;
    // First, because a request that times out may still take effect.
    let current = CURRENT.get_or_init(|| Current { ticket: job.ticket(), journal, is_unattended: false });
    process::write_when_stopped(&current.journal.file, journal::STOPPED);
    manager::peek(&call::register_job(&job, &operation.id))
}

/// Fails with [`Cancelled`]. Long work calls it wherever it can stop.
pub fn check_cancelled() -> Result<()> {
    static NEXT: Mutex<Option<Deadline>> = Mutex::new(None);
    let mut next = NEXT.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(ticket) = ticket().filter(|_| next.as_ref().is_none_or(|next| next.is_over())) else {
        return Ok(());
    };
    let jobs = manager::peek(&call::known_jobs()).unwrap_or_default();
    *next = Some(Deadline::after(CANCEL_INTERVAL));
    IS_CANCELLED.fetch_or(jobs.iter().any(|job| job.id == ticket.job && job.cancelling), Relaxed);
    ensure!(!is_cancelled(), Cancelled);
    Ok(())
}

/// Whether [`check_cancelled`] has failed.
pub fn is_cancelled() -> bool {
    IS_CANCELLED.load(Relaxed)
}

/// Notes that a session has broken. If the command had begun and now fails, that is worth a retry.
pub fn lost_node() {
    HAS_LOST_NODE.fetch_or(has_claimed(), Relaxed);
}

/// Notes that no further attempt can succeed.
pub fn give_up() {
    HAS_GIVEN_UP.store(true, Relaxed);
}

/// Notes that cancelled work could not be rolled back.
pub fn stuck() {
    IS_STUCK.store(true, Relaxed);
}

/// Records the exit status.
pub fn end(status: i32) {
    let Some(current) = CURRENT.get() else { return };
    current.journal.end(match status {
        0 => Attempt::Done,
        _ if IS_STUCK.load(Relaxed) => Attempt::Stuck,
        _ if !current.is_unattended || HAS_GIVEN_UP.load(Relaxed) => Attempt::Failed,
        // A retry may find the nodes still booting or reconnecting.
        _ if is_retry() || HAS_LOST_NODE.load(Relaxed) => Attempt::Interrupted,
        _ => Attempt::Failed,
    });
    // So that the next request finds the volume free. The manager also looks by itself.
    let _ = manager::peek(&call::reconcile());
}
