//! Waits for the job of another command.

use anyhow::{Result, bail, ensure};
use palisade_api::call;
use palisade_node::manager;
use palisade_record::job::Status;
use palisade_remote::catalog;
use palisade_ui::notice;

/// Returns the unfinished jobs that plan to change a chosen volume.
pub fn planned(is_chosen: impl Fn(&str) -> bool) -> Result<Vec<Status>> {
    let mut jobs = if manager::is_set_up() { catalog::list(&call::jobs())? } else { Vec::new() };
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
pub fn follow(job: Status) -> Result<Status> {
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
