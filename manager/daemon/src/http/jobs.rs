//! The routes below `/v1/jobs`.

use std::time::Duration;

use axum::http::StatusCode;
use axum::{Extension, Json};
use palisade_api::action::Action;
use palisade_api::{Code, Error};
use palisade_plan::jobs::runner;
use palisade_record::job::{self, Job, Status};
use palisade_record::{Record, Refusal, operation, volume};

use super::extract::{Body, Name, Result, Shared, User};
use crate::{agree, session};

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// All nodes store a job's arguments.
const COMMAND_BYTES_MAX: usize = 16 << 10;

/// List the jobs
#[utoipa::path(get, path = "/v1/jobs", responses(
    (status = 200, description = "The unfinished jobs and the last 200 others, oldest first", body = [Status]),
    (status = "default", description = "An error", body = Error),
))]
pub async fn list_jobs(manager: Shared) -> Json<Vec<Status>> {
    agree::refresh(&manager).await;
    Json(job::all(&manager.record.borrow()).into_iter().map(|job| job.status).collect())
}

/// Change a volume, a service or a node
#[utoipa::path(post, path = "/v1/jobs", request_body = Action, responses(
    (status = 202, description = "The new job, or the unfinished one of the same request", body = Status),
    (status = "default", description = "An error", body = Error),
))]
pub async fn create_job(
    manager: Shared,
    Extension(user): Extension<User>,
    Body(action): Body<serde_json::Map<String, serde_json::Value>>,
) -> Result<(StatusCode, Json<Status>)> {
    // serde would also accept the fields as an array.
    let action: Action = serde_json::from_value(action.into())?;
    let (job, silent) = (action.job(manager.job_status(&user.0)?)?, manager.silent_members());
    if job.status.command.len() > COMMAND_BYTES_MAX {
        return Err(Code::TooLarge.with("the arguments are longer than 16 KiB").into());
    }
    check_arguments(&job).await?;
    let submitted = agree::commit(&manager, |draft| {
        // A container engine's removal is bound to its volume by the node's own note.
        if let Action::DeleteVolume { name, id: None, removed_on: None, .. } = &action
            && !volume::named(draft.record, &name.to_string()).is_empty()
        {
            return Err(Refusal::IdRequired(name.to_string()));
        }
        let mut job = job.clone();
        job.status.node = runner(draft.record, &job, &manager.name, |node| !silent.contains_key(node))
            .unwrap_or(job.status.node);
        match job
            .status
            .volumes
            .iter()
            .find(|name| job.status.node != manager.name && volume::named(draft.record, name).len() > 1)
        {
            Some(name) => Err(Refusal::Ambiguous(name.clone())),
            None => job::submit(draft, &job),
        }
    });
    Ok((StatusCode::ACCEPTED, Json(submitted.await?)))
}

/// Asks the command's own parser, which alone knows the values and the combinations that it accepts.
async fn check_arguments(job: &Job) -> Result<()> {
    let output = session::cli(&["job", "check", "--"])?.args(&job.args).kill_on_drop(true).output();
    let output = tokio::time::timeout(CHECK_TIMEOUT, output)
        .await
        .map_err(|_| Code::Internal.with("timed out checking the request"))??;
    match String::from_utf8_lossy(&output.stdout).trim() {
        _ if !output.status.success() => {
            Err(Code::Internal.with(String::from_utf8_lossy(&output.stderr).trim()).into())
        }
        "" => Ok(()),
        why => Err(Code::Unprocessable.with(why).into()),
    }
}

/// Show a job
#[utoipa::path(get, path = "/v1/jobs/{id}", params(("id" = String, Path, description = "ID of the job")), responses(
    (status = 200, description = "The job", body = Status),
    (status = "default", description = "An error", body = Error),
))]
pub async fn show_job(manager: Shared, Name(id): Name) -> Result<Json<Status>> {
    agree::refresh(&manager).await;
    let job = manager.record.borrow().get::<Job>(&id);
    found(&id, job.map(|job| job.status))
}

/// Wait until a job has ended or changed, for at most 20 seconds
#[utoipa::path(get, path = "/v1/jobs/{id}/wait", params(("id" = String, Path, description = "ID of the job")), responses(
    (status = 200, description = "The job", body = Status),
    (status = "default", description = "An error", body = Error),
))]
pub async fn wait_for_job(manager: Shared, Name(id): Name) -> Result<Json<Status>> {
    let Json(before) = show_job(manager.clone(), Name(id.clone())).await?;
    let status = |record: &Record| Some(record.get::<Job>(&id)?.status);
    let mut record = manager.record.subscribe();
    let changed =
        record.wait_for(|record| before.state.is_final() || status(record).as_ref() != Some(&before));
    let _ = tokio::time::timeout(WAIT_TIMEOUT, changed).await;
    let now = status(&record.borrow());
    found(&id, now)
}

/// Ask a job to stop
#[utoipa::path(post, path = "/v1/jobs/{id}/cancel", params(("id" = String, Path, description = "ID of the job")), responses(
    (status = 202, description = "The job, which may still finish", body = Status),
    (status = "default", description = "An error", body = Error),
))]
pub async fn cancel_job(
    manager: Shared,
    Extension(user): Extension<User>,
    Name(id): Name,
) -> Result<(StatusCode, Json<Status>)> {
    let entry = manager.operation(&user.0, format!("job cancel {id}"))?;
    let cancelled = agree::commit(&manager, |draft| {
        let status = job::cancel(draft, &id);
        status.iter().filter(|status| !status.state.is_final()).for_each(|_| operation::begin(draft, &entry));
        Ok(status)
    });
    Ok((StatusCode::ACCEPTED, found(&id, cancelled.await?)?))
}

fn found(id: &str, status: Option<Status>) -> Result<Json<Status>> {
    Ok(Json(status.ok_or_else(|| {
        Code::NotFound.with(format!("job '{}' not found; see 'palisade job list --all'", id.escape_debug()))
    })?))
}
