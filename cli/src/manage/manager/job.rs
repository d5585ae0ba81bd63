//! `palisade job`.

use anyhow::{Result, ensure};
use palisade_api::call;
use palisade_record::job::{State, Status};

use crate::manage::notice;
use crate::manage::remote::node::manager;
use crate::output::{local_time, print, table};

/// List, follow and cancel the work that runs on any node
///
/// Commands that create, copy or move data are jobs, and so are API requests and automatic rebuilds. The managers resume a job
/// that loses its terminal, its process or its node. Ctrl-C stops it.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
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
    /// Print what is wrong with the arguments of a command, and run nothing; the manager calls this for each request
    #[command(hide = true)]
    Check {
        /// The command, without 'palisade'
        #[arg(last = true)]
        words: Vec<String>,
    },
}

/// Runs a command, and returns the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    crate::manage::exit_status("job", execute(&args.command))
}

/// In one line, and without the usage text.
fn syntax_error(words: &[String]) -> Option<String> {
    let words = std::iter::once("palisade").chain(words.iter().map(String::as_str));
    let text = crate::commands::describe().try_get_matches_from(words).err()?.to_string();
    let cause = text.trim_start_matches("error:").split("\n\n").next()?;
    Some(Vec::from_iter(cause.split_whitespace()).join(" "))
}

fn execute(command: &Command) -> Result<()> {
    ensure!(
        manager::is_set_up() || matches!(command, Command::List { .. } | Command::Check { .. }),
        "this node is in no group, and has no jobs"
    );
    match command {
        Command::Check { words } => print(&syntax_error(words).unwrap_or_default()),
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

/// Prints a job's output until it ends.
fn follow(mut job: Status) -> Result<Status> {
    let mut shown = Vec::new();
    loop {
        job.output.iter().filter(|line| !shown.contains(*line)).for_each(|line| notice(line));
        if job.state.is_final() {
            return Ok(job);
        }
        ensure!(
            manager::send(&call::known_group())?.writable,
            "cannot follow job {} without a majority; see 'palisade manager status'",
            job.id
        );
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
