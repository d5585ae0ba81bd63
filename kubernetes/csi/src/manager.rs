//! The API of the manager on this host.

use std::time::Duration;

use palisade_api::action::Action;
use palisade_api::call::{self, Call};
use palisade_api::text::InvalidText;
use palisade_api::{Code, client};
use palisade_os::Deadline;
use palisade_record::job::{self, State};
use serde::de::DeserializeOwned;
use tonic::Status;
use tracing::info;

use crate::Result;

/// For the end of another job of the volume. A rebuild takes longer, and the caller then retries.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

pub fn send<T: DeserializeOwned>(call: &Call<T>) -> Result<T> {
    client::send(&palisade_api::socket(), call, client::TIMEOUT).map_err(|error| match error.code {
        Code::Conflict => Status::aborted(error.message),
        // As for a job that has failed.
        Code::Unprocessable => Status::internal(error.message),
        // After any final code, Kubernetes assumes that no job is left.
        _ => Status::unavailable(error.message),
    })
}

/// Fails while nodes are still joining.
pub fn check_members(count: usize) -> Result<()> {
    match send(&call::known_group())?.members.len() {
        joined if joined >= count => Ok(()),
        joined => Err(Status::unavailable(format!(
            "this node's group needs at least {count} members, and has {joined}; see 'palisade manager status'"
        ))),
    }
}

/// Runs a job to its end. The code is INTERNAL only if it has failed for good.
pub fn run(action: &Action) -> Result<()> {
    let deadline = Deadline::after(BUSY_TIMEOUT);
    let job::Status { id, state, command, output, .. } = loop {
        match send(&call::create_job(action)) {
            Err(busy) if busy.code() == tonic::Code::Aborted && !deadline.is_over() => {
                deadline.sleep(RETRY_INTERVAL);
            }
            queued => break wait(queued?)?,
        }
    };
    info!("job {id} {state}: {command}");
    if state == State::Done {
        return Ok(());
    }
    let lines: Vec<&str> = output
        .iter()
        .map(|line| line.trim().trim_start_matches("palisade volume: ").trim_end_matches('.'))
        .collect();
    Err(Status::internal(format!("{} (job {id} {state})", lines.join("; "))))
}

pub fn has_failed(status: &Status) -> bool {
    status.code() == tonic::Code::Internal
}

/// Waits for the jobs that a killed driver may have left.
pub fn wait_for_jobs(volume: &str) -> Result<()> {
    let mut jobs = send(&call::jobs())?.into_iter().filter(|job| job.volumes.contains(volume));
    jobs.try_for_each(|job| wait(job).map(drop))
}

/// A copy takes as long as its data needs, and the managers end a job that cannot continue.
fn wait(mut job: job::Status) -> Result<job::Status> {
    while !job.state.is_final() {
        job = send(&call::wait_for_job(&job.id))?;
    }
    Ok(job)
}

/// Converts a value to the type of an action's field.
pub fn field<T: TryFrom<String, Error = InvalidText>>(value: impl Into<String>) -> Result<T> {
    T::try_from(value.into()).map_err(|invalid| Status::invalid_argument(invalid.to_string()))
}
