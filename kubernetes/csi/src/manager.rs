//! The API of the manager on this host.

use palisade_api::action::Action;
use palisade_api::call::{self, Call};
use palisade_api::text::InvalidText;
use palisade_api::{Code, Error, client, job};
use palisade_record::job::State;
use serde::de::DeserializeOwned;
use tonic::Status;
use tracing::info;

use crate::Result;

pub fn send<T: DeserializeOwned>(call: &Call<T>) -> Result<T> {
    client::send(&palisade_api::socket(), call, client::TIMEOUT).map_err(status)
}

fn status(error: Error) -> Status {
    match error.code {
        Code::Conflict => Status::aborted(error.message),
        // As for a job that has failed.
        Code::Unprocessable => Status::internal(error.message),
        // After any final code, Kubernetes assumes that no job is left.
        _ => Status::unavailable(error.message),
    }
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
    let ended = job::run(action).map_err(status)?;
    info!("job {} {}: {}", ended.id, ended.state, ended.command);
    if ended.state == State::Done { Ok(()) } else { Err(Status::internal(job::failure(&ended))) }
}

pub fn has_failed(status: &Status) -> bool {
    status.code() == tonic::Code::Internal
}

/// Waits for the jobs that a killed driver may have left.
pub fn wait_for_jobs(volume: &str) -> Result<()> {
    let mut jobs = send(&call::jobs())?.into_iter().filter(|job| job.volumes.contains(volume));
    jobs.try_for_each(|one| job::wait(one).map(drop).map_err(status))
}

/// Converts a value to the type of an action's field.
pub fn field<T: TryFrom<String, Error = InvalidText>>(value: impl Into<String>) -> Result<T> {
    T::try_from(value.into()).map_err(|invalid| Status::invalid_argument(invalid.to_string()))
}
