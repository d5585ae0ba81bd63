//! `palisade job`.

use anyhow::{Result, ensure};
use palisade_api::call;
use palisade_commands::manager::job::follow;
use palisade_node::manager;
use palisade_record::job::{State, Status};
use palisade_remote::catalog;
use palisade_ui::text::{local_time, table};
use palisade_ui::{outln, print};

use crate::commands::json;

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

pub fn run(command: &Command) -> Result<()> {
    ensure!(
        manager::is_set_up() || matches!(command, Command::List { .. }),
        "this node is in no group, and has no jobs"
    );
    match command {
        Command::List { all, json: is_json } => {
            let mut jobs = catalog::list(&call::jobs())?;
            jobs.retain(|job| *all || !job.state.is_final());
            print(&if *is_json { json(&jobs)? } else { overview(&jobs) });
        }
        Command::Show { id, json: true } => {
            print(&json(&manager::send(&call::job(id))?)?);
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
            outln!("{id}: done");
        }
        Command::Cancel { id } => {
            let job = follow(manager::send(&call::cancel_job(id))?)?;
            ensure!(
                !job.cancelling || job.state != State::Failed,
                "{id} has stopped, but was not rolled back; see 'palisade status'"
            );
            outln!("{id}: {}", job.state);
        }
    }
    Ok(())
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
