//! The routes that show pools and volumes, and tag volumes.

use std::time::Duration;

use axum::Json;
use palisade_api::types::{Pool, TagChange};
use palisade_api::{Code, Error};
use palisade_record::volume::{self, Volume};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::extract::{Body, Name, Result, Shared};
use crate::{agree, session};

const TIMEOUT: Duration = Duration::from_secs(50);
const TAGS_MAX: usize = 64;

/// Show all nodes, services and volumes
#[utoipa::path(get, path = "/v1/status", responses(
    (status = 200, description = "As 'palisade status --json' prints it", body = Object),
    (status = "default", description = "An error", body = Error),
))]
pub async fn status() -> Result<Json<Value>> {
    survey(&["status", "--json"]).await
}

/// List the storage pools
#[utoipa::path(get, path = "/v1/pools", responses(
    (status = 200, description = "The pools of the members that are up", body = [Pool]),
    (status = "default", description = "An error", body = Error),
))]
pub async fn list_pools() -> Result<Json<Value>> {
    survey(&["volume", "pools", "--all-nodes", "--json"]).await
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

/// Find the volumes with a name, as a majority has them
#[utoipa::path(get, path = "/v1/volumes/{name}", params(("name" = String, Path, description = "Name of the volume")), responses(
    (status = 200, description = "None, one, or several that share no node", body = [Volume]),
    (status = "default", description = "An error", body = Error),
))]
pub async fn find_volumes(manager: Shared, Name(name): Name) -> Result<Json<Vec<Volume>>> {
    agree::confirm(&manager).await?;
    Ok(Json(volume::named(&manager.record.borrow(), &name)))
}

/// Replace the tags of a volume
#[utoipa::path(put, path = "/v1/volumes/{name}/tags", request_body = TagChange, params(("name" = String, Path, description = "Name of the volume")), responses(
    (status = 200, description = "The volume", body = Volume),
    (status = "default", description = "An error", body = Error),
))]
pub async fn set_tags(
    manager: Shared,
    Name(name): Name,
    Body(change): Body<serde_json::Map<String, Value>>,
) -> Result<Json<Volume>> {
    // serde would also accept the fields as an array.
    let TagChange { id, old, new } = serde_json::from_value(change.into())?;
    if new.len() > TAGS_MAX {
        return Err(Code::Invalid.with(format!("a volume can have at most {TAGS_MAX} tags")).into());
    }
    let (old, new) = (old.into_iter().collect(), new.iter().map(ToString::to_string).collect());
    let tagged = agree::commit(&manager, |draft| volume::set_tags(draft, &name, &id, &old, &new)).await?;
    Ok(Json(tagged.ok_or_else(|| Code::NotFound.with("no volume has this name and ID; see /v1/volumes"))?))
}

/// List the snapshots of a volume
#[utoipa::path(get, path = "/v1/volumes/{name}/snapshots", params(("name" = String, Path, description = "Name of the volume")), responses(
    (status = 200, description = "As 'palisade snapshots list --json' prints them", body = [Object]),
    (status = "default", description = "An error", body = Error),
))]
pub async fn list_snapshots(manager: Shared, Name(name): Name) -> Result<Json<Value>> {
    agree::refresh(&manager).await;
    if volume::named(&manager.record.borrow(), &name).is_empty() {
        return Err(Code::NotFound
            .with(format!("volume '{}' not found; see /v1/volumes", name.escape_debug()))
            .into());
    }
    survey(&["snapshots", "list", "--json", "--", &name]).await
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
