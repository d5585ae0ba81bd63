//! Runs an [action](crate::action) as a job of the local manager, and follows it to its end.

use std::time::Duration;

use palisade_os::Deadline;
use palisade_record::job::Status;

use crate::action::Action;
use crate::{Code, Error, call, client, socket};

/// For the end of another job of the volume. A rebuild takes longer, and the caller then retries.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the job once it has ended, with whatever result.
pub fn run(action: &Action) -> Result<Status, Error> {
    let deadline = Deadline::after(BUSY_TIMEOUT);
    loop {
        match client::send(&socket(), &call::create_job(action), client::TIMEOUT) {
            Err(busy) if busy.code == Code::Conflict && !deadline.is_over() => deadline.sleep(RETRY_INTERVAL),
            queued => return wait(queued?),
        }
    }
}

/// It has no timeout: a copy takes as long as its data needs, and the managers end a job that cannot continue.
pub fn wait(mut job: Status) -> Result<Status, Error> {
    while !job.state.is_final() {
        job = client::send(&socket(), &call::wait_for_job(&job.id), client::TIMEOUT)?;
    }
    Ok(job)
}

/// Describes a job that has not succeeded, in one line.
#[must_use]
pub fn failure(Status { id, state, output, .. }: &Status) -> String {
    let lines = output.iter().map(|line| line.trim().trim_start_matches("palisade volume: "));
    let reasons: Vec<&str> = lines.map(|line| line.trim_end_matches('.')).collect();
    format!("{} (job {id} {state})", reasons.join("; "))
}
