//! `palisade job`.

use anyhow::{Result, bail, ensure};
use palisade_api::call;
use palisade_record::job::{State, Status};

use crate::journal::notice;
use crate::node::manager;
use crate::output::{local_time, print, table};
use crate::remote::outcome;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the unfinished jobs with their progress
    List {
        /// Also list the last 200 that have ended
        #[arg(long, short)]
        all: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a job and its last lines of output
    Show {
        /// ID of the job
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a job's progress until it ends, and fail unless it succeeds
    Wait {
        /// ID of the job
        id: String,
    },
    /// Stop a job, and wait until it has ended
    ///
    /// A new replica that is still resyncing is removed, unless it has replaced a lost one. A half-restored volume stays
    /// unavailable. Short steps are not interrupted, so the job may still succeed.
    Cancel {
        /// ID of the job
        id: String,
    },
}

/// Runs a command, and returns the exit status.
#[must_use]
pub fn run(command: &Command) -> i32 {
    outcome::exit_status("job", execute(command))
}

fn execute(command: &Command) -> Result<()> {
    ensure!(
        manager::is_set_up() || matches!(command, Command::List { .. }),
        "this node is in no group, and has no jobs"
    );
    match command {
        Command::List { all, json } => {
            let mut jobs = super::history::read(&call::jobs())?;
            jobs.retain(|job| *all || !job.state.is_final());
            print(&if *json { serde_json::to_string_pretty(&jobs)? + "\n" } else { overview(&jobs) });
        }
        Command::Show { id, json: true } => {
            print(&(serde_json::to_string_pretty(&manager::send(&call::job(id))?)? + "\n"));
        }
        Command::Show { id, json: false } => {
            let job = manager::send(&call::job(id))?;
            let Status { command, user, node, attempt, time, output, .. } = &job;
            print(&format!(
                "Command:  {command}\nCreated:  {} by {user}\nState:    {}\nAttempt:  {attempt}, on {node}\n",
                local_time(*time),
                state(&job)
            ));
            output.iter().for_each(|line| print(&format!("  {line}\n")));
        }
        Command::Wait { id } => {
            let job = follow(manager::send(&call::job(id))?)?;
            ensure!(job.state == State::Done, "{id}: {}", job.state);
            println!("{id}: done");
        }
        Command::Cancel { id } => {
            let job = follow(manager::send(&call::cancel_job(id))?)?;
            ensure!(
                !job.cancelling || job.state != State::Failed,
                "{id} has stopped, but was not rolled back; see 'palisade status'"
            );
            println!("{id}: {}", job.state);
        }
    }
    Ok(())
}

/// Returns the unfinished jobs that plan to change a chosen volume.
pub fn planned(is_chosen: impl Fn(&str) -> bool) -> Result<Vec<Status>> {
    let mut jobs = if manager::is_set_up() { super::history::read(&call::jobs())? } else { Vec::new() };
    jobs.retain(|job| !job.state.is_final() && job.planned.iter().any(|name| is_chosen(name)));
    Ok(jobs)
}

/// Waits until another command's job has ended, whatever its result. Fails as soon as its node is down.
pub fn await_end(job: Status) -> Result<()> {
    notice(&format!("waiting for '{}'; 'palisade job cancel {}' stops it", job.command, job.id));
    let refuse = |Status { id, command, node, .. }: &Status| {
        bail!(
            "'{command}' is unfinished on {node}, which is not responding; bring that node back, or run 'palisade job cancel {id}'"
        )
    };
    follow_with(job, refuse).map(drop)
}

/// Prints a job's output until it ends.
fn follow(job: Status) -> Result<Status> {
    follow_with(job, |job| {
        notice(&format!("waiting: the job is on {}, which is not responding", job.node));
        Ok(())
    })
}

/// `on_loss` is called whenever the job's node stops responding.
fn follow_with(mut job: Status, on_loss: impl Fn(&Status) -> Result<()>) -> Result<Status> {
    let (mut shown, mut was_down) = (Vec::new(), false);
    loop {
        job.output.iter().filter(|line| !shown.contains(*line)).for_each(|line| notice(line));
        if job.state.is_final() {
            return Ok(job);
        }
        let group = manager::send(&call::known_group())?;
        ensure!(
            group.writable,
            "cannot follow job {} without a majority; see 'palisade manager status'",
            job.id
        );
        let is_down = group.members.iter().any(|member| member.name == job.node && member.error.is_some());
        if is_down && !was_down {
            on_loss(&job)?;
        }
        was_down = is_down;
        (shown, job) = (job.output, manager::send(&call::wait_for_job(&job.id))?);
    }
}

fn state(job: &Status) -> String {
    if job.cancelling && !job.state.is_final() { "cancelling".to_owned() } else { job.state.to_string() }
}

fn overview(jobs: &[Status]) -> String {
    let row = |job: &Status| {
        // After the first error come only its consequences.
        let error =
            job.output.iter().find(|line| line.starts_with("palisade ") || line.starts_with("error: "));
        let last =
            error.or(job.output.last()).filter(|_| job.state != State::Done).cloned().unwrap_or_default();
        [
            job.id.clone(),
            job.user.clone(),
            job.node.clone(),
            state(job),
            job.command.replace(char::is_control, "?"),
            last,
        ]
    };
    table(["ID", "USER", "NODE", "STATE", "COMMAND", "PROGRESS"], jobs.iter().map(row))
}
