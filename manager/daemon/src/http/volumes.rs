//! The routes that show volumes.

use std::time::Duration;

use axum::Json;
use palisade_api::{Code, Error};
use palisade_record::volume::{self, Volume};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::extract::{Name, Result, Shared};
use crate::{agree, session};

const TIMEOUT: Duration = Duration::from_secs(50);

/// Show all nodes, services and volumes
#[utoipa::path(get, path = "/v1/status", responses(
    (status = 200, description = "As 'palisade status --json' prints it", body = Object),
    (status = "default", description = "An error", body = Error),
))]
pub async fn status() -> Result<Json<Value>> {
    survey(&["status", "--json"]).await
}

/// List the volumes in the record
#[utoipa::path(get, path = "/v1/volumes", responses(
    (status = 200, description = "The volumes by name", body = [Volume]),
    (status = "default", description = "An error", body = Error),
))]
pub async fn list_volumes(manager: Shared) -> Json<Vec<Volume>> {
    agree::refresh(&manager).await;
    Json(manager.record.borrow().list().collect())
}

/// List the snapshots of a volume
#[utoipa::path(get, path = "/v1/volumes/{name}/snapshots", params(("name" = String, Path, description = "Name of the volume")), responses(
    (status = 200, description = "As 'palisade volume snapshots list --json' prints them", body = [Object]),
    (status = "default", description = "An error", body = Error),
))]
pub async fn list_snapshots(manager: Shared, Name(name): Name) -> Result<Json<Value>> {
    agree::refresh(&manager).await;
    if volume::named(&manager.record.borrow(), &name).is_empty() {
        return Err(Code::NotFound
            .with(format!("volume '{}' not found; see /v1/volumes", name.escape_debug()))
            .into());
    }
    survey(&["volume", "snapshots", "list", "--json", "--", &name]).await
}

/// Runs a command that asks the nodes, and returns its JSON.
async fn survey(args: &[&str]) -> Result<Json<Value>> {
    // Each run starts a process on every node.
    static RUNS: Semaphore = Semaphore::const_new(2);
    let _permit = RUNS.acquire().await;
    let output = timeout(TIMEOUT, session::cli(args)?.kill_on_drop(true).output())
        .await
        .map_err(|_| Code::Internal.with("timed out asking the nodes"))??;
    let failed = |_| Code::Internal.with(String::from_utf8_lossy(&output.stderr).trim());
    Ok(Json(serde_json::from_slice(&output.stdout).map_err(failed)?))
}
